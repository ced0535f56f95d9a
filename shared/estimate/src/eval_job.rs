//! The job that evaluates some weights, for `fleetune eval`, a pipeline's stage and `POST /api/answers`.
//!
//! The callers store the files. This module decides the job's work, its inputs and its estimates.

use fleetune_shared::recipe::Quantization;
use fleetune_shared::view::JobView;
use fleetune_shared::vision::Vision;
use fleetune_shared::{Artifact, EvalSpec, Input, JobId, JobSpec, ModelSpec, Work};

use crate::streaming::with_streamed_estimate;
use crate::tower::EvalTower;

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
        let Self { model, mut stored, result_of, quantization, may_stream, visions } = self;
        stored.extend(inputs);
        let eval = EvalSpec { max_new_tokens, task_tokens, result_of, quantization };
        let towers = Vec::from_iter(visions.iter().map(|it| EvalTower::new(it, &eval, &model)));
        let estimates = EvalTower::estimates(&towers, &eval, &model);
        let spec =
            JobSpec { estimates, ..JobSpec::new(String::new(), Work::Eval(eval), stored, model) };
        may_stream.then(|| with_streamed_estimate(&spec)).flatten().unwrap_or(spec)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::streaming::has_streamed_estimate;
    use crate::{estimate_work, known_config};

    #[test]
    fn a_job_has_the_usual_estimates_unless_its_weights_may_stream() {
        let model = ModelSpec::from_hf_config(&known_config("qwen3-14b").unwrap()).unwrap();
        let weights = MeasuredWeights::of_model(model);
        let plain = weights.clone().job(Vec::new(), 64, Some(100));
        assert_eq!(plain.estimates, estimate_work(&plain.work, &plain.model));
        assert!(!has_streamed_estimate(&plain));
        let streaming = MeasuredWeights { may_stream: true, ..weights };
        assert!(has_streamed_estimate(&streaming.job(Vec::new(), 64, Some(100))));
    }
}
