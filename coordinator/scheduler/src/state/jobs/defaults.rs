//! Settings that a new job takes from the fleet: its data type, and the quantisation of an
//! evaluation. They are decided once and stored in the job.

use std::collections::BTreeMap;

use fleetune_estimate::internal::tower_inference_bytes;
use fleetune_shared::internal::is_image_pack;
use fleetune_shared::recipe::{FourBit, Quantization, RecipeError};
use fleetune_shared::{
    ByteSize, Device, Estimate, EvalSpec, JobId, JobSpec, MergeSpec, ModelSpec, Recent,
    Requirements, StoredWeights, Work,
};

use super::stored_spec::{OwnKeys, StoredSpec};
use crate::state::State;

/// Memory for a tower that neither a client nor a training describes: 0.7 billion weights in f32, and
/// a pass.
const UNKNOWN_TOWER_BYTES: ByteSize = ByteSize(3 << 30);
/// More than any GPU has, and too little to overflow a sum.
const STATED_TOWER_BYTES_MAX: u64 = 1 << 44;

type Estimates = BTreeMap<Device, Estimate>;

thread_local! {
    /// Estimates of the latest jobs, by their work without the keys that estimates ignore.
    static ESTIMATED: Recent<(Work, ModelSpec), Estimates, 4> = Recent::default();
}

/// Returns the estimates of work that fits its model.
fn estimates(work: &Work, model: &ModelSpec) -> Estimates {
    let mut common = work.clone();
    if let Work::Train { recipe } = &mut common {
        OwnKeys::take_from(recipe);
    }
    let matches = |key: &(Work, ModelSpec)| (&key.0, &key.1) == (&common, model);
    let estimate =
        || ((common.clone(), model.clone()), fleetune_estimate::estimate_work(work, model));
    ESTIMATED.with(|estimated| estimated.get(matches, estimate))
}

/// Returns the memory of an evaluation's tower, which a client that has read the model's files states
/// as the workspace of an estimate without weights.
fn stated_tower(estimates: &Estimates, device: Device) -> Option<ByteSize> {
    let stated = estimates.get(&device).filter(|it| it.weights.0 == 0)?;
    Some(ByteSize(stated.workspace.0.min(STATED_TOWER_BYTES_MAX)))
}

impl State {
    /// Returns the device whose default data type a new job with these requirements gets.
    #[must_use]
    pub fn default_device(&self, requirements: &Requirements) -> Device {
        requirements.device_among(self.known_gpus().map(|agent| &agent.offer))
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
                (Work::Eval(eval), model)
            }
            Work::Merge(_) | Work::Serve(_) => (work, model),
        };
        let mut estimates = estimates(&work, &model);
        if let Work::Eval(eval) = &work
            && spec.inputs.iter().any(|input| is_image_pack(input.file.name.as_str()))
        {
            let vision = self.training_behind(eval).0.and_then(|it| it.training()?.vision());
            let tokens = eval.task_tokens.map_or(model.max_position_embeddings, |it| it as usize);
            let tokens = tokens.min(model.max_position_embeddings);
            for (device, estimate) in &mut estimates {
                let tower = stated_tower(&spec.estimates, *device).or_else(|| {
                    vision.map(|it| tower_inference_bytes(it, tokens, eval.quantization, *device))
                });
                estimate.workspace.0 += tower.unwrap_or(UNKNOWN_TOWER_BYTES).0;
            }
        }
        Ok(self.offloaded_if_needed(JobSpec { work, model, estimates, ..spec }))
    }

    /// Returns an evaluation with the quantisation of the training that led to the result, and the
    /// configuration of the evaluated model.
    pub(crate) fn as_trained(&self, eval: EvalSpec, model: ModelSpec) -> (EvalSpec, ModelSpec) {
        let (trained, is_merged) = self.training_behind(&eval);
        let recipe = trained.and_then(|it| it.training());
        let how = recipe.map(|it| it.quantization()).or(eval.quantization);
        evaluated_as(eval, model, how, is_merged)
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
    // The weights of a merged model are dense, also if those of its base were not.
    let quantization = how.map(|how| match (how, model.stored) {
        (Quantization::AsStored { bfloat16 }, Some(StoredWeights::FourBit { double })) => {
            Quantization::FourBit(FourBit { kind: Default::default(), double, bfloat16 })
        }
        (Quantization::AsStored { bfloat16 }, Some(StoredWeights::EightBit)) => {
            Quantization::EightBit { bfloat16 }
        }
        _ => how,
    });
    (EvalSpec { quantization, ..eval }, ModelSpec { stored: None, ..model })
}

#[cfg(test)]
mod tests {
    use fleetune_shared::internal::IMAGE_PACK_ENDING;
    use fleetune_shared::{ArtifactFile, BlobHash, Input, InputRole};

    use super::*;
    use crate::state::ResourceRequest;

    #[test]
    fn only_an_evaluation_with_images_gets_memory_for_a_tower() {
        let config = fleetune_estimate::known_config("qwen3.5-4b").unwrap();
        let model = ModelSpec::from_hf_config(&config).unwrap();
        let job = |ending: &str| {
            let name = format!("rows.{ending}").try_into().unwrap();
            let file = ArtifactFile { name, blob: BlobHash([1; 32]), bytes: ByteSize(1) };
            let inputs = vec![Input { role: InputRole::Data, file }];
            let work = Work::Eval(EvalSpec::default());
            JobSpec::new("eval".into(), work, inputs, model.clone())
        };
        let bytes = |spec: JobSpec| {
            State::default().with_defaults(spec).unwrap().estimates[&Device::Cuda].total().0
        };
        assert_eq!(bytes(job(IMAGE_PACK_ENDING)) - bytes(job("jsonl")), UNKNOWN_TOWER_BYTES.0);
        let tower = Estimate { workspace: ByteSize(1000), ..Estimate::default() };
        let stated =
            JobSpec { estimates: [(Device::Cuda, tower)].into(), ..job(IMAGE_PACK_ENDING) };
        assert_eq!(bytes(stated) - bytes(job("jsonl")), 1000);
        let is_corrected = |ending| ResourceRequest::of(&job(ending)).estimate_key.is_some();
        assert_eq!(["jsonl", IMAGE_PACK_ENDING].map(is_corrected), [true, false]);
    }
}
