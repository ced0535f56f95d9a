//! Values that a job's details take from its steps.

use std::collections::BTreeMap;

use fleetune_shared::result_check::INT8_GRADIENT_ERROR;
use fleetune_shared::tool_use::{ToolUse, is_tool_metric};
use fleetune_shared::view::JobSummary;
use fleetune_shared::{ResultScores, Samples, StepMetrics};

use crate::output::idle_gpus::GpuUse;
use crate::output::measure::{Measure, initial_metrics};

/// Course of a job, step by step.
#[derive(Debug, Default)]
pub(crate) struct JobHistory {
    pub(super) losses: Vec<f64>,
    /// Mean reward of each step; `None` for a step without one.
    pub(super) rewards: Vec<Option<f64>>,
    /// Results of `eval_on_start`.
    pub(super) initial: BTreeMap<String, f64>,
    /// Step and metrics of the last evaluation.
    pub(super) evaluation: Option<(u64, BTreeMap<String, f64>)>,
    /// Steps that an evaluation followed.
    pub(super) evaluated: Vec<StepMetrics>,
    /// Step and value of the lowest loss on held-out rows.
    pub(super) best: Option<(u64, f64)>,
    /// Last step that has sampled with tools, and its use of them.
    pub(super) tool_use: Option<(u64, ToolUse)>,
    /// First step that multiplied in INT8, and the relative error of the gradient.
    pub(super) int8_error: Option<(u64, f64)>,
    /// Effect of workers, if the job has `use_idle_gpus`.
    pub(super) gpu_use: Option<GpuUse>,
    /// Latest sample answers.
    pub(crate) samples: Option<Samples>,
}

impl JobHistory {
    pub(crate) fn new(steps: &[StepMetrics], samples: Option<Samples>) -> Self {
        let mut history = Self { samples, gpu_use: GpuUse::of(steps), ..Self::default() };
        steps.iter().for_each(|step| history.push(step));
        history
    }

    pub(crate) fn push(&mut self, step: &StepMetrics) {
        self.losses.push(step.loss);
        self.rewards.push(Measure::Reward.training(step));
        self.initial.extend(initial_metrics(step).map(|(name, it)| (format!("eval_{name}"), it)));
        self.tool_use = ToolUse::of(&step.extra).map(|it| (step.step, it)).or(self.tool_use);
        let int8_error = step.extra.get(INT8_GRADIENT_ERROR);
        self.int8_error = self.int8_error.or(int8_error.map(|it| (step.step, *it)));
        let metrics = eval_metrics(step);
        if !metrics.is_empty() {
            self.evaluation = Some((step.step, metrics));
            self.evaluated.push(step.clone());
        }
        if let Some(loss) = Measure::Loss.held_out(step)
            && self.best.is_none_or(|(_, best)| loss < best)
        {
            self.best = Some((step.step, loss));
        }
    }

    /// Returns the results of `eval_on_start`; of the many of sampled answers, only the reward.
    pub(super) fn at_start(&self) -> BTreeMap<String, f64> {
        let mut shown = self.initial.clone();
        shown.retain(|name, _| !is_tool_metric(name));
        if shown.contains_key("eval_reward") {
            shown.retain(|name, _| name == "eval_reward");
        }
        shown
    }

    /// Describes the use of tools in the validation of the `result`, else in the last validation, else in the
    /// last step.
    pub(super) fn tools_line(&self, result: Option<&ResultScores>) -> Option<String> {
        let last = self.evaluation.as_ref().map(|(_, metrics)| metrics);
        let mut validations = result.map(|it| &it.metrics).into_iter().chain(last);
        match validations.find_map(ToolUse::of_validation) {
            Some(tool_use) => Some(format!("{tool_use} (validation)")),
            None => self.tool_use.map(|(step, tool_use)| format!("{tool_use} (step {step})")),
        }
    }

    /// Describes the first check of INT8 products.
    pub(super) fn int8_line(&self) -> Option<String> {
        let (step, error) = self.int8_error?;
        Some(format!(
            "used at step {step}, where the gradient is {:.0} % off that with floats",
            100.0 * error
        ))
    }

    /// Adds the losses on held-out rows to a job. Its totals, if it has them, describe its result.
    pub(super) fn complete(&self, job: &mut JobSummary, has_totals: bool) {
        let last = self.evaluation.as_ref().and_then(|(_, it)| it.get("eval_loss").copied());
        if !has_totals {
            job.eval_loss = last;
        }
        job.eval_loss_best = self.best.map(|(_, loss)| loss).or(job.eval_loss_best);
    }
}

fn eval_metrics(step: &StepMetrics) -> BTreeMap<String, f64> {
    let metrics = step.extra.iter().filter(|(name, _)| name.starts_with("eval_"));
    metrics.map(|(name, value)| (name.clone(), *value)).collect()
}
