//! Settings that a new job takes from the fleet: its data type, and the quantisation, the tower
//! and the streaming of an evaluation. They are decided once and stored in the job.

use std::collections::BTreeMap;

use fleetune_estimate::inference::with_least_decoder;
use fleetune_estimate::tower::evaluation::{UNKNOWN_TOWER, eval_tower, largest_tower};
use fleetune_estimate::tower::tower_inference_bytes;
use fleetune_shared::inputs::{InputKind, JobInputs};
use fleetune_shared::job::EvalTower;
use fleetune_shared::model_spec::packed::blocks::dequantized_model;
use fleetune_shared::recipe::{FourBit, Quantization, RecipeError};
use fleetune_shared::registry::{ModelFileSet, WeightsKey};
use fleetune_shared::vision::Vision;
use fleetune_shared::{
    Device, Estimate, EvalSpec, Input, JobId, JobSpec, MergeSpec, ModelSpec, Recent, Requirements,
    StoredWeights, Work,
};

use super::stored_spec::{OwnKeys, StoredSpec};
use crate::state::State;

/// Tokens of the image that a merge draws. Gemma 3 has the most, unless a recipe enlarges images.
const MERGE_IMAGE_TOKENS: usize = 256;

type Estimates = BTreeMap<Device, Estimate>;

thread_local! {
    /// Estimates of the latest jobs, by their work without the keys that estimates ignore.
    static ESTIMATED: Recent<(Work, ModelSpec), Estimates, 16> = Recent::default();
}

/// Returns the estimates of work that fits its model.
pub(crate) fn estimates(work: &Work, model: &ModelSpec) -> Estimates {
    let mut common = work.clone();
    if let Work::Train { recipe } = &mut common {
        OwnKeys::take_from(recipe);
    }
    let matches = |key: &(Work, ModelSpec)| (&key.0, &key.1) == (&common, model);
    let estimate =
        || ((common.clone(), model.clone()), fleetune_estimate::estimate_work(work, model));
    ESTIMATED.with(|estimated| estimated.get(matches, estimate))
}

/// Adds the tower to the estimates of a merge. The adapter of a run with images can have layers for them,
/// which the merge checks with an image.
pub(crate) fn add_tower_of_merge(estimates: &mut Estimates, model: &ModelSpec, vision: &Vision) {
    if let Some(estimate) = estimates.get_mut(&Device::Cpu) {
        let tower = tower_inference_bytes(model, vision, MERGE_IMAGE_TOKENS, None, Device::Cpu);
        estimate.workspace.0 += tower.0;
    }
}

impl State {
    /// Returns the device whose default data type a new job with these requirements gets.
    #[must_use]
    pub fn default_device(&self, requirements: &Requirements) -> Device {
        let supply = self.supply();
        // Any submitter can announce GPUs, which must not change the results of work for real ones.
        if supply.joined().any(|agent| requirements.unmet(&agent.offer).is_none()) {
            requirements.device_among(supply.joined().map(|agent| &agent.offer))
        } else {
            requirements.device_among(supply.gpus().map(|agent| &agent.offer))
        }
    }

    /// Returns a new job with its defaults and its estimates.
    ///
    /// # Errors
    /// The recipe does not fit its model.
    pub fn with_defaults(&self, spec: JobSpec) -> Result<JobSpec, RecipeError> {
        let JobSpec { work, model, .. } = spec;
        let (work, model) = match work {
            Work::Train { recipe } => {
                let device = self.default_device(&recipe.requirements);
                let recipe = Box::new(recipe.with_default_dtype(&model, device)?);
                (Work::Train { recipe }, model)
            }
            Work::Eval(eval) => {
                let (eval, model) = self.as_trained(eval, model);
                let may_stream = eval.may_stream || self.was_trained_streaming(&eval);
                let tower = self.tower_of(&eval, &model, &spec.inputs);
                (Work::Eval(EvalSpec { may_stream, tower, ..eval }), model)
            }
            Work::Merge(_) | Work::Serve(_) => (work, model),
        };
        let mut estimates = estimates(&work, &model);
        if let Work::Merge(merge) = &work
            && let Some(vision) = self.vision_of_merge(merge, &spec.inputs)
        {
            add_tower_of_merge(&mut estimates, &model, vision);
        }
        let spec = self.streamed_if_useful(JobSpec { work, model, estimates, ..spec });
        Ok(self.shrunk_if_needed(spec))
    }

    /// Returns whether `eval` measures the result of a training with `layer_offloading`.
    fn was_trained_streaming(&self, eval: &EvalSpec) -> bool {
        let recipe = self.training_behind(eval).0.and_then(StoredSpec::to_recipe);
        recipe.is_some_and(|it| it.keys().layer_offloading == Some(true))
    }

    /// Returns the tower of an evaluation with these `inputs`; `None` if its rows have no images.
    fn tower_of(&self, eval: &EvalSpec, model: &ModelSpec, inputs: &[Input]) -> Option<EvalTower> {
        if !JobInputs(inputs).has(InputKind::ImagePack) {
            return None;
        }
        // A client that skips its checks does not know the sizes of images in the training.
        let vision = self.training_behind(eval).0.and_then(|it| it.vision());
        let trained = vision.map(|it| eval_tower(it, eval, model));
        let first = eval.tower.or(trained).unwrap_or(UNKNOWN_TOWER);
        largest_tower(&[first, trained.unwrap_or(first)], eval.quantization)
    }

    /// Returns a new job in the slower form that needs less memory, if only that lets it run. A training
    /// then offloads its activations, and an evaluation decodes fewer answers at a time. The refusal
    /// of an evaluation thus names the least that it needs.
    pub(crate) fn shrunk_if_needed(&self, spec: JobSpec) -> JobSpec {
        match with_least_decoder(&spec) {
            Some(least) if self.refuses_as_unfit(&spec) => least,
            _ => self.offloaded_if_needed(spec),
        }
    }

    /// Returns an evaluation with the quantisation of the training that led to the result, and the
    /// configuration of the evaluated model.
    pub(crate) fn as_trained(&self, eval: EvalSpec, model: ModelSpec) -> (EvalSpec, ModelSpec) {
        let (trained, is_merged) = self.training_behind(&eval);
        let recipe = trained.and_then(|it| it.training());
        let of_version = || {
            let merge = &self.job(eval.result_of.filter(|_| is_merged)?)?.spec;
            self.merged_version(merge.inputs())?.quantization
        };
        let how = recipe.map(|it| it.quantization()).or_else(of_version).or(eval.quantization);
        evaluated_as(eval, model, how, is_merged)
    }

    /// Returns the tower with which the adapter of a merge with these `inputs` was trained.
    pub(crate) fn vision_of_merge(&self, merge: &MergeSpec, inputs: &[Input]) -> Option<&Vision> {
        match merge.adapter_of.and_then(|id| self.job(id)) {
            Some(training) => training.spec.vision(),
            None => self.merged_version(inputs)?.vision.as_deref(),
        }
    }

    /// Returns the registered adapter among the `inputs` of a merge. It stands in for a job that was
    /// removed, or that the merge's user may not read.
    fn merged_version(&self, inputs: &[Input]) -> Option<&ModelFileSet> {
        Some(&self.registry.with_weights(&WeightsKey::of_inputs(inputs))?.weights)
    }

    /// Returns the job that led to an evaluated result, and whether its adapter was merged since.
    fn training_behind(&self, eval: &EvalSpec) -> (Option<&StoredSpec>, bool) {
        let spec_of = |id: Option<JobId>| Some(&self.job(id?)?.spec);
        let (trained, is_merged) = match spec_of(eval.result_of).and_then(|it| it.other_work()) {
            Some(Work::Merge(MergeSpec { adapter_of })) => (*adapter_of, true),
            _ => (eval.result_of, false),
        };
        (spec_of(trained), is_merged)
    }
}

/// Returns the evaluation of a result whose training stored its base `how`, and the configuration of
/// the evaluated model.
pub(crate) fn evaluated_as(
    eval: EvalSpec,
    model: ModelSpec,
    how: Option<Quantization>,
    is_merged: bool,
) -> (EvalSpec, ModelSpec) {
    if !is_merged {
        return (EvalSpec { quantization: how, ..eval }, model);
    }
    let quantization = how.map(|how| storage_after_merge(how, &model));
    (EvalSpec { quantization, ..eval }, dequantized_model(model))
}

/// Returns the storage of a merged model that matches a training which stored its `base` `how`. The
/// weights of a merged model are dense, also if those of its base were not.
#[must_use]
pub fn storage_after_merge(how: Quantization, base: &ModelSpec) -> Quantization {
    match (how, base.stored) {
        (Quantization::AsStored { bfloat16 }, Some(StoredWeights::FourBit { double })) => {
            Quantization::FourBit(FourBit { kind: Default::default(), double, bfloat16 })
        }
        (Quantization::AsStored { bfloat16 }, Some(StoredWeights::EightBit)) => {
            Quantization::EightBit { bfloat16 }
        }
        _ => how,
    }
}

#[cfg(test)]
mod tests {
    use fleetune_estimate::model_shape::known_image_files;
    use fleetune_shared::vision::{ImageProcessor, VisionSpec};
    use fleetune_shared::{ArtifactFile, BlobHash, ByteSize, InputRole};

    use super::*;

    #[test]
    fn an_evaluation_with_images_keeps_the_tower_of_its_client() {
        let [config, settings] = known_image_files("qwen3.5-4b").unwrap().map(|it| it.to_string());
        let tower = VisionSpec::from_hf_config(&config).unwrap().unwrap();
        let processor = ImageProcessor::read(&tower, [Some(settings.as_str()), None]).unwrap();
        let vision = Vision { tower, processor };
        let model = ModelSpec::from_hf_config(&config).unwrap();
        let eval = EvalSpec { task_tokens: Some(300), ..EvalSpec::default() };
        let job = |ending: &str, tower: Option<EvalTower>| {
            let name = format!("rows.{ending}").try_into().unwrap();
            let file = ArtifactFile { name, blob: BlobHash([1; 32]), bytes: ByteSize(1) };
            let inputs = vec![Input { role: InputRole::Data, file }];
            let work = Work::Eval(EvalSpec { tower, ..eval });
            let spec = JobSpec::new("eval".into(), work, inputs, model.clone());
            State::default().with_defaults(spec).unwrap()
        };
        let bytes = |estimates: &Estimates| estimates[&Device::Cuda].total().0;
        let tower = eval_tower(&vision, &eval, &model);
        let text = bytes(&job("jsonl", Some(tower)).estimates);
        assert_eq!(bytes(&job("imagepack", None).estimates) - text, 3 << 30);
        let stated = job("imagepack", Some(tower));
        // The tower has 0.33 billion weights.
        assert!((660_000_000..1 << 30).contains(&(bytes(&stated.estimates) - text)));
        // A stage of a pipeline gets its defaults again when it begins.
        assert_eq!(State::default().with_defaults(stated.clone()).unwrap(), stated);

        let in_f32 = EvalSpec { quantization: Some(Quantization::Float32), ..eval };
        let [scaled, exact] = [tower, eval_tower(&vision, &in_f32, &model)].map(|tower| {
            bytes(&estimates(&Work::Eval(EvalSpec { tower: Some(tower), ..in_f32 }), &model))
        });
        assert!(scaled >= exact, "{scaled} of {exact}");
    }
}
