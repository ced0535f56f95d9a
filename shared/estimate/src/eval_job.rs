//! The job that evaluates some weights, for `fleetune eval`, a pipeline's stage and `POST /api/answers`.
//!
//! The callers store the files. This module decides the job's work, its inputs and its estimates.

use fleetune_shared::recipe::Quantization;
use fleetune_shared::recipe::defaults::Edition;
use fleetune_shared::view::JobView;
use fleetune_shared::vision::Vision;
use fleetune_shared::{
    Artifact, Device, Estimate, EvalSpec, Input, JobId, JobSpec, ModelSpec, Work,
};

use crate::streaming::Streaming;
use crate::tower::evaluation::{eval_tower, largest_tower, tower_bytes};
use crate::{EvalSizing, estimate_work};

/// Weights that an evaluation job measures.
#[derive(Clone, Debug)]
pub struct MeasuredWeights {
    /// Configuration of the model, or of an adapter's base.
    pub model: ModelSpec,
    /// Files of the weights that the coordinator has.
    pub stored: Vec<Input>,
    /// Job that made the weights.
    pub result_of: Option<JobId>,
    /// Storage of the base. The coordinator knows the storage of its own results.
    pub quantization: Option<Quantization>,
    /// Whether they are an adapter whose base is not measured.
    pub no_base: bool,
    /// Whether the training had `layer_offloading`. The coordinator knows that too.
    pub may_stream: bool,
    /// Towers that the weights may have, if the rows have images.
    pub visions: Vec<Vision>,
}

impl MeasuredWeights {
    /// Returns weights of `model` that no job of the fleet has made yet.
    #[must_use]
    pub fn of_model(model: ModelSpec) -> Self {
        Self {
            model,
            stored: Vec::new(),
            result_of: None,
            quantization: None,
            no_base: false,
            may_stream: false,
            visions: Vec::new(),
        }
    }

    /// Returns the `weights` of a job: its result, or the weights in its checkpoint.
    #[must_use]
    pub fn of_job(job: &JobView, weights: &Artifact) -> Self {
        let stored = weights.clone().without_report().as_inputs(&job.inputs);
        Self { stored, result_of: Some(job.id), ..Self::of_model(job.model.clone()) }
    }

    /// Returns the job, without a name. `inputs` follow the stored files, and have the options and the
    /// rows. `task_tokens` is the length of the longest row, if the caller knows it.
    #[must_use]
    pub fn job(self, inputs: Vec<Input>, max_new_tokens: u32, task_tokens: Option<u32>) -> JobSpec {
        let Self { model, mut stored, result_of, quantization, no_base, may_stream, visions } =
            self;
        stored.extend(inputs);
        let mut eval = EvalSpec {
            max_new_tokens,
            task_tokens,
            result_of,
            quantization,
            no_base,
            may_stream,
            tower: None,
            defaults_edition: Edition::NEWEST,
        };
        let towers = Vec::from_iter(visions.iter().map(|it| eval_tower(it, &eval, &model)));
        eval.tower = largest_tower(&towers, quantization);
        let work = Work::Eval(eval);
        let estimates = estimate_work(&work, &model);
        JobSpec { estimates, ..JobSpec::new(String::new(), work, stored, model) }
    }
}

/// Estimates an evaluation job with its tower. One that may stream counts only the weights that stay on the GPU.
pub(crate) fn estimate(model: &ModelSpec, eval: &EvalSpec, device: Device) -> Estimate {
    let mut all = EvalSizing::of_job(model, eval, device).estimate();
    all.workspace.0 += eval.tower.map_or(0, |tower| tower_bytes(tower, eval.quantization, device));
    if device == Device::Cuda
        && let Some(levels) = Streaming::of_evaluation(model, eval, all)
    {
        all.weights.0 = all.weights.0.saturating_sub(levels.least().saved.0);
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::known_config;

    #[test]
    fn a_job_streams_by_its_field_and_never_by_its_estimate() {
        let model = ModelSpec::from_hf_config(&known_config("qwen3-14b").unwrap()).unwrap();
        let weights = MeasuredWeights::of_model(model);
        let [mut plain, mut streaming] = [false, true].map(|may_stream| {
            MeasuredWeights { may_stream, ..weights.clone() }.job(Vec::new(), 64, Some(100))
        });
        let levels = Streaming::of_job(&streaming).unwrap();
        assert_eq!(Some(levels.resident().need), plain.vram_bytes_needed(Device::Cuda));
        assert_eq!(Some(levels.least().need), streaming.vram_bytes_needed(Device::Cuda));

        std::mem::swap(&mut plain.estimates, &mut streaming.estimates);
        assert_eq!([&plain, &streaming].map(Streaming::of_job), [None, Some(levels)]);
    }
}
