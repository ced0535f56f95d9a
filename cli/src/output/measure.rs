//! Main metric of a run: its loss, or its reward if it learns from rewards.

use fleetune_shared::chosen_by::ChosenBy;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::view::JobSummary;
use fleetune_shared::{RewardProgress, StepMetrics};

use super::sanitize_line;

/// Metric that tells whether a run learns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Measure {
    Loss,
    Reward,
}

impl Measure {
    /// Returns the measure of the run with these steps.
    pub(crate) fn of(steps: &[StepMetrics]) -> Self {
        let has_reward = steps.iter().any(|step| Self::Reward.training(step).is_some());
        if has_reward { Self::Reward } else { Self::Loss }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Loss => "loss",
            Self::Reward => "reward",
        }
    }

    /// Returns the value of a step on its training data.
    pub(crate) fn training(self, step: &StepMetrics) -> Option<f64> {
        match self {
            Self::Loss => Some(step.loss),
            Self::Reward => step.extra.get("reward").copied(),
        }
    }

    /// Returns the value on held-out data, if an evaluation followed the step.
    pub(crate) fn held_out(self, step: &StepMetrics) -> Option<f64> {
        match self {
            Self::Loss => step.extra.get("eval_loss").copied(),
            Self::Reward => step.extra.get("eval_reward").copied(),
        }
    }

    /// Returns the values on held-out data by step, with that of `eval_on_start` at step 0.
    pub(crate) fn held_out_curve(self, steps: &[StepMetrics]) -> Vec<(f64, f64)> {
        score_curve(steps, self.name())
    }
}

/// Returns the same as [`Measure::held_out_curve`] for any score, by its name without `eval_`.
pub(crate) fn score_curve(steps: &[StepMetrics], score: &str) -> Vec<(f64, f64)> {
    let mut initial = steps.iter().take(1).flat_map(initial_metrics);
    let first = initial.find(|(name, _)| *name == score).map(|(_, value)| (0.0, value));
    let key = format!("eval_{score}");
    first.into_iter().chain(points(steps, |step| step.extra.get(&key).copied())).collect()
}

/// Returns the finite values of a sweep's `metric` over the steps of a trial.
pub(crate) fn sweep_curve(metric: &str, steps: &[StepMetrics]) -> Vec<(f64, f64)> {
    let value = |it: &StepMetrics| {
        if metric == "loss" { Some(it.loss) } else { it.extra.get(metric).copied() }
    };
    points(steps, |step| value(step).filter(|it| it.is_finite()))
}

/// Returns the name of the main score if it has a curve of its own, beside that of the [`Measure`].
pub(crate) fn charted_score<'a>(
    steps: &[StepMetrics],
    main: Option<&'a MainScore>,
) -> Option<&'a str> {
    let name = main?.name();
    (name != Measure::of(steps).name() && score_curve(steps, name).len() > 1).then_some(name)
}

/// Iterates over the results of `eval_on_start`, which the first step has, by names such as `loss`.
pub(super) fn initial_metrics(step: &StepMetrics) -> impl Iterator<Item = (&str, f64)> {
    step.extra
        .iter()
        .filter_map(|(name, value)| Some((name.strip_prefix("initial_eval_")?, *value)))
}

/// Returns the steps that have a value, each with its number.
pub(crate) fn points(
    steps: &[StepMetrics],
    value: impl Fn(&StepMetrics) -> Option<f64>,
) -> Vec<(f64, f64)> {
    steps.iter().filter_map(|step| Some((step.step as f64, value(step)?))).collect()
}

/// Returns the KL divergence and the length of answers as far as they are known, each with two
/// spaces after it.
pub(crate) fn kl_and_length(progress: &RewardProgress) -> String {
    let kl = progress.kl.map(|kl| format!("KL {kl:.4}  "));
    let length = progress.completion_length.map(|tokens| format!("{tokens:.0} tok/answer  "));
    kl.into_iter().chain(length).collect()
}

/// Returns the score by which a job's result was chosen, such as `exact_match 0.6538`.
pub(crate) fn chosen_by(job: &JobSummary) -> Option<String> {
    let ChosenBy { metric, value } = job.chosen_by.as_ref()?;
    Some(format!("{} {value:.4}", sanitize_line(metric.strip_prefix("eval_").unwrap_or(metric))))
}

/// Heading and values of a column.
type Column = (&'static str, fn(&JobSummary) -> Option<f64>);

/// Columns of a table of jobs. Only those in which a job has a value are shown.
pub(super) struct MeasureColumns {
    numbers: Vec<Column>,
    /// Whether a first column has [`chosen_by`].
    has_chosen: bool,
}

impl MeasureColumns {
    const LOSS: Column = ("?>loss", |job| job.loss.filter(|_| job.rewards.is_none()));
    const ALL: [Column; 4] = [
        // A finished generation has the mean of all batches among its results.
        (">reward", |job| {
            let mean = job.results.get("reward").filter(|_| !job.kind().trains());
            job.rewards.map(|last| mean.copied().unwrap_or(last.reward))
        }),
        ("?>val reward", |job| job.rewards?.eval_reward),
        Self::LOSS,
        (">val loss", |job| job.eval_loss.filter(|_| job.rewards.is_none())),
    ];

    pub(super) fn of(jobs: &[JobSummary]) -> Self {
        let is_used = |(_, value): &Column| jobs.iter().any(|job| value(job).is_some());
        let found: Vec<_> = Self::ALL.into_iter().filter(is_used).collect();
        Self {
            numbers: if found.is_empty() { vec![Self::LOSS] } else { found },
            has_chosen: jobs.iter().any(|job| job.chosen_by.is_some()),
        }
    }

    pub(super) fn headings(&self) -> impl Iterator<Item = &'static str> {
        let chosen = self.has_chosen.then_some(">chosen by");
        // A narrow table keeps only the measure that ranks its jobs.
        let numbers = self.numbers.iter().map(move |(heading, _)| match *heading {
            ">val loss" if chosen.is_some() => "?>val loss",
            other => other,
        });
        chosen.into_iter().chain(numbers)
    }

    pub(super) fn cells(&self, job: &JobSummary) -> Vec<String> {
        let mut cells = Vec::from_iter(
            self.numbers.iter().map(|(_, value)| value(job).map(|it| format!("{it:.4}"))),
        );
        if self.has_chosen {
            cells.insert(0, chosen_by(job));
        }
        cells.into_iter().map(|cell| cell.unwrap_or_else(|| "–".into())).collect()
    }
}

/// Returns the point with the middle value; of two, the upper one. `points` must not be empty.
pub(crate) fn median(points: &[(f64, f64)]) -> (f64, f64) {
    *points.to_vec().select_nth_unstable_by(points.len() / 2, |a, b| a.1.total_cmp(&b.1)).1
}
