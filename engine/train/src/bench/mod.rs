//! Benchmark of whole training steps.
//!
//! ```text
//!   TrainOrder ─▶ train ─▶ events ─▶ Stopwatch ─▶ Bench
//!     rows: the user's, or synthetic ones (`rows`, `image_rows`)
//! ```
//!
//! The benchmark runs the same [`train`] as a normal job, from reading rows to the optimizer step.

pub mod image_rows;
mod rows;
mod stopwatch;

use std::time::Instant;

use fleetune_shared::{ByteSize, Estimate, TrainOrder};
use serde::Serialize;

pub use rows::{synthetic_size, write as write_rows};

use self::stopwatch::Stopwatch;
use crate::{EngineError, Result};
use crate::{Observer, train};

/// Results of a benchmark run.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Bench {
    /// Measured optimizer steps.
    pub steps: u64,
    /// Warm-up steps, which are not measured.
    pub warm: u64,
    /// Median tokens per second of the measured steps.
    pub tokens_per_second: f64,
    /// Tokens per second of the fastest step.
    pub tokens_per_second_best: f64,
    /// Median labelled tokens per second.
    pub supervised_tokens_per_second: f64,
    /// Median duration of a step in seconds.
    pub step_seconds: f64,
    /// Seconds from process start to the first step. They include reading and tokenising rows,
    /// loading weights and the memory probe with the longest micro-batch.
    pub seconds_to_start: f64,
    /// Seconds from process start to the end of the first optimizer step.
    pub seconds_to_first_step: f64,
    /// Seconds that all steps, including warm-up steps, waited for rows.
    pub seconds_waited_for_data: f64,
    /// Peak heap use in bytes up to the last step; 0 without a counting allocator.
    pub heap_bytes_peak: ByteSize,
    /// Peak resident memory up to the last step, including mapped files. `None` if the operating
    /// system does not report it.
    pub rss_bytes_peak: Option<ByteSize>,
    /// Memory estimate of the run.
    pub estimate: Option<Estimate>,
    /// Number of trainable parameters.
    pub trainable_parameters: u64,
    /// Loss of the first step, including warm-up steps.
    pub loss_first: f64,
    /// Loss of the last step.
    pub loss_last: f64,
}

/// Runs `order` and measures all steps after the first `warm`.
///
/// `begun` is the time at which the process started. `observer` receives the same events as in
/// [`train`].
///
/// # Errors
/// Those of [`train`], and [`EngineError::input`] for a run without a step after its warm-up.
pub fn bench(
    order: &TrainOrder,
    warm: u64,
    begun: Instant,
    observer: &mut dyn Observer,
) -> Result<Bench> {
    let mut stopwatch = Stopwatch::new(begun, observer);
    let summary = train(order, &mut stopwatch)?;
    let measured = stopwatch.measured(warm).ok_or_else(|| {
        EngineError::input(format!(
            "the run has {} steps and {warm} of them warm up, so none is left to measure; raise `max_steps`",
            summary.steps
        ))
    })?;
    Ok(Bench {
        estimate: summary.estimate,
        trainable_parameters: summary.trainable_parameters,
        loss_first: summary.loss_first,
        loss_last: summary.loss_last,
        seconds_waited_for_data: summary.seconds_waited_for_data,
        ..measured
    })
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use fleetune_shared::{Device, Recipe, StepMetrics, TrainerEvent};

    use super::*;

    struct SilentObserver;

    impl Observer for SilentObserver {
        fn event(&mut self, _: TrainerEvent) {}
    }

    fn model() -> PathBuf {
        [env!("CARGO_MANIFEST_DIR"), "../..", "tests/fixtures/models/tiny-llama"].iter().collect()
    }

    /// Returns an order with two rows of 16 tokens a step.
    fn order(folder: &Path, keys: &str) -> TrainOrder {
        let rows = folder.join("rows.jsonl");
        let recipe = Recipe::read(&format!(
            "model_name_or_path: m\ndataset_name: d\nper_device_train_batch_size: 2\nmax_length: 16\nsave_steps: 0\n\
             learning_rate: 1e-2\n{keys}"
        ));
        let recipe = recipe.unwrap();
        let (count, length) = synthetic_size(&recipe);
        write_rows(&rows, &recipe.objective, count, length, 512).unwrap();
        TrainOrder {
            recipe,
            model: model(),
            data: rows.into(),
            init_adapter: None,
            out: folder.join("out"),
            resume_from: None,
            device: Device::Cpu,
            memory_bytes_limit: None,
            memory_bytes_budget: None,
            pause_at: None,
            reward_models: Vec::new(),
        }
    }

    #[test]
    fn the_steps_after_the_warm_up_are_measured() {
        let folder = tempfile::tempdir().unwrap();
        let order = order(folder.path(), "max_steps: 4\nuse_peft: false");
        let found = bench(&order, 1, Instant::now(), &mut SilentObserver).unwrap();
        assert_eq!((found.steps, found.warm), (3, 1));

        let log = std::fs::read_to_string(order.out.join("metrics.jsonl")).unwrap();
        let steps: Vec<StepMetrics> =
            log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let mut speeds: Vec<f64> = steps[1..].iter().map(|m| m.tokens_per_second).collect();
        speeds.sort_by(f64::total_cmp);
        assert_eq!((found.tokens_per_second, found.tokens_per_second_best), (speeds[1], speeds[2]));
        // The first token of a row is not predicted, so it has no label.
        assert!(steps.iter().all(|m| m.supervised_tokens == 2 * 15));
        assert!(found.supervised_tokens_per_second < found.tokens_per_second);
        assert!(found.seconds_waited_for_data > 0.0);
        assert!(found.seconds_to_first_step > found.seconds_to_start);
        assert!(found.loss_last < found.loss_first, "the same two rows are learned");
    }

    #[test]
    fn every_objective_has_synthetic_rows() {
        let online = ["grpo\nnum_generations: 2", "rloo", "online_dpo", "ppo"].map(|task| {
            format!(
                "{task}\nmax_completion_length: 8\nrewards: [{{expression: completion | length}}]"
            )
        });
        let tasks = ["sft", "dpo", "kto", "orpo", "cpo", "reward"];
        for task in tasks.into_iter().chain(online.iter().map(String::as_str)) {
            let folder = tempfile::tempdir().unwrap();
            let order = order(folder.path(), &format!("max_steps: 1\ntask: {task}"));
            let found = bench(&order, 0, Instant::now(), &mut SilentObserver);
            assert!(found.is_ok_and(|found| found.loss_last.is_finite()), "{task}");
        }
    }

    #[test]
    fn a_run_that_only_warms_up_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let order = order(folder.path(), "max_steps: 2");
        let error = bench(&order, 2, Instant::now(), &mut SilentObserver).unwrap_err();
        assert!(error.to_string().contains("2 of them warm up"), "{error}");
    }
}
