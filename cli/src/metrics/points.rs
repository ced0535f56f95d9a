//! Steps as the points of a tracker's curves, and which of them an earlier export lacks.

use std::hash::{DefaultHasher, Hash, Hasher};

use fleetune_shared::StepMetrics;
use fleetune_shared::job_kind::JobKind;
use fleetune_shared::view::JobView;

/// Curves that always differ when a job repeats a step.
const TIMINGS: [&str; 2] = ["train/tokens_per_second", "train/step_time"];

/// Values of all curves at one step.
pub(super) struct Point {
    pub(super) step: u64,
    pub(super) values: Vec<(String, f64)>,
}

/// Point that a tracker's file has.
#[derive(Clone, Copy)]
pub(super) struct Logged {
    pub(super) step: u64,
    /// Unix time.
    pub(super) at_ms: u64,
    /// Result of [`fingerprint`].
    pub(super) fingerprint: u64,
}

/// Steps of a job so far, with the Unix times of its start and its end.
#[derive(Clone, Copy)]
pub(crate) struct Course<'a> {
    pub(super) kind: JobKind,
    pub(super) steps: &'a [StepMetrics],
    pub(super) start_ms: u64,
    /// The present, unless the job has ended.
    pub(super) end_ms: u64,
    pub(super) has_ended: bool,
}

impl<'a> Course<'a> {
    pub(crate) fn new(job: &JobView, steps: &'a [StepMetrics], now_ms: u64) -> Self {
        Self {
            kind: job.kind(),
            steps,
            start_ms: job.started_ms.unwrap_or(job.submitted_ms),
            end_ms: job.ended_ms.unwrap_or(now_ms),
            has_ended: job.phase.is_final(),
        }
    }

    /// Returns `count` times after that of the point `last`. Jobs have no time for each step, so
    /// these are spread evenly up to the end.
    pub(super) fn times(&self, last: Option<&Logged>, count: usize) -> Vec<u64> {
        let start = last.map_or(self.start_ms, |it| it.at_ms);
        let (span, count) = (self.end_ms.saturating_sub(start), count as u64);
        (1..=count).map(|index| start + span * index / count).collect()
    }
}

/// Returns a point for each step, and one at step 0 for an evaluation before the first step.
pub(super) fn points(kind: JobKind, steps: &[StepMetrics]) -> Vec<Point> {
    let mut points = Vec::with_capacity(steps.len() + 1);
    if let Some(first) = steps.first().filter(|first| first.step == 1) {
        let values = Vec::from_iter(first.extra.iter().filter_map(|(name, value)| {
            Some((format!("eval/{}", name.strip_prefix("initial_eval_")?), *value))
        }));
        if !values.is_empty() {
            points.push(Point { step: 0, values });
        }
    }
    points.extend(
        steps.iter().map(|it| Point { step: it.step, values: scalars(kind, it).collect() }),
    );
    points
}

/// Returns a hash of a point's values but its [`TIMINGS`], in the precision that every format keeps.
pub(super) fn fingerprint<'a>(values: impl Iterator<Item = (&'a str, f64)>) -> u64 {
    let mut hasher = DefaultHasher::new();
    for (name, value) in values.filter(|(name, _)| !TIMINGS.contains(name)) {
        let value = value as f32;
        (name, value.is_finite().then_some(value.to_bits())).hash(&mut hasher);
    }
    hasher.finish()
}

/// Returns how many of the first points a file has. Later ones are new, or have other values since
/// the job went back to a checkpoint.
pub(super) fn count_logged(logged: &[Logged], points: &[Point]) -> usize {
    let is_same = |(logged, point): &(&Logged, &Point)| {
        let values = point.values.iter().map(|(name, value)| (name.as_str(), *value));
        (logged.step, logged.fingerprint) == (point.step, fingerprint(values))
    };
    logged.iter().zip(points).take_while(is_same).count()
}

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

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::metrics) fn steps(count: u64) -> Vec<StepMetrics> {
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

    /// Returns the course of a training that began at 1 s and still runs.
    pub(in crate::metrics) fn course(steps: &[StepMetrics], now_ms: u64) -> Course<'_> {
        Course { kind: JobKind::Train, steps, start_ms: 1000, end_ms: now_ms, has_ended: false }
    }

    #[test]
    fn an_evaluation_before_training_begins_its_curve() {
        let mut steps = steps(2);
        assert_eq!(points(JobKind::Train, &steps).len(), 2);
        steps[0].extra.insert("initial_eval_loss".into(), 3.0);
        let points = points(JobKind::Train, &steps);
        assert_eq!(Vec::from_iter(points.iter().map(|it| it.step)), [0, 1, 2]);
        assert_eq!(points[0].values, [("eval/loss".to_owned(), 3.0)]);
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
