//! Metrics of a job as records, and in the file formats of TensorBoard and Weights & Biases.

mod feed;
mod records;
mod tensorboard;
mod wandb;
mod wandb_live;

use fleetune_shared::StepMetrics;
use fleetune_shared::internal::{JobDetails, JobKind};

pub(crate) use feed::StepFeed;
pub(crate) use records::{columns, record};
pub(crate) use tensorboard::Events;
pub(crate) use wandb::offline_run;
pub(crate) use wandb_live::LiveRuns;

/// Step with the time at which it was completed, in Unix milliseconds.
pub(crate) type Timed<'a> = (u64, &'a StepMetrics);

/// Returns the metrics of a step under the names that transformers' callbacks use: `train/loss`,
/// `eval/loss`. A generation reports zeros for the first three, which are left out.
fn scalars(kind: JobKind, metrics: &StepMetrics) -> impl Iterator<Item = (String, f64)> {
    let StepMetrics { loss, grad_norm, learning_rate, tokens_per_second, epoch, .. } = *metrics;
    let mut own = Vec::new();
    if !kind.makes_rows() {
        own.extend([("loss", loss), ("grad_norm", grad_norm), ("learning_rate", learning_rate)]);
    }
    own.extend([("tokens_per_second", tokens_per_second), ("epoch", epoch)]);
    let own = own.into_iter().map(|(name, value)| (format!("train/{name}"), value));
    let extra = metrics.extra.iter().map(|(name, value)| match name.strip_prefix("eval_") {
        Some(name) => (format!("eval/{name}"), *value),
        None => (format!("train/{name}"), *value),
    });
    own.chain(extra)
}

/// Adds times to steps. Jobs have no time for each step, so the steps are spread evenly over the run.
pub(crate) fn timed<'a>(job: &JobDetails, steps: &'a [StepMetrics], now_ms: u64) -> Vec<Timed<'a>> {
    let start = job.started_ms.unwrap_or(job.submitted_ms);
    let end = job.ended_ms.unwrap_or(now_ms).max(start);
    let count = steps.len().max(1) as u64;
    let time = |index: u64| start + (end - start) * (index + 1) / count;
    (0..).map(time).zip(steps).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn steps(count: u64) -> Vec<StepMetrics> {
        let step = |step: u64| StepMetrics {
            step,
            loss: 1.0 / step as f64,
            grad_norm: 0.5,
            learning_rate: 1e-3,
            supervised_tokens: 10,
            tokens_per_second: 100.0,
            epoch: step as f64 / 10.0,
            extra: if step.is_multiple_of(5) {
                [("eval_loss".into(), 0.25)].into()
            } else {
                [].into()
            },
        };
        (1..=count).map(step).collect()
    }

    #[test]
    fn names_follow_transformers() {
        let steps = steps(5);
        let names: Vec<String> = scalars(JobKind::Train, &steps[4]).map(|(name, _)| name).collect();
        assert_eq!(names[0], "train/loss");
        assert_eq!(names.last().unwrap(), "eval/loss");
    }

    #[test]
    fn only_a_job_that_trains_has_curves_of_an_optimizer() {
        let step = steps(1).remove(0);
        let names = |kind| Vec::from_iter(scalars(kind, &step).map(|(name, _)| name));
        assert_eq!(names(JobKind::Generate), ["train/tokens_per_second", "train/epoch"]);
        let of_loop = names(JobKind::Loop);
        assert_eq!(of_loop[..3], ["train/loss", "train/grad_norm", "train/learning_rate"]);
    }

    #[test]
    fn names_of_trl_keep_their_slashes() {
        let names = ["clip_ratio/low_mean", "eval_rewards/my json/mean", "rewards/eval_x/std"];
        let extra = names.map(|name| (name.to_owned(), 1.0)).into();
        let step = StepMetrics { extra, ..steps(1).remove(0) };
        let names: Vec<String> =
            scalars(JobKind::Train, &step).skip(5).map(|(name, _)| name).collect();
        let expected =
            ["train/clip_ratio/low_mean", "eval/rewards/my json/mean", "train/rewards/eval_x/std"];
        assert_eq!(names, expected);
    }
}
