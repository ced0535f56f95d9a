//! Reason why a job waits or was refused, with the memory of every GPU.

mod brief;

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::view::{Explanation, GpuVerdict, JobPhase, JobSummary, Verdict};
use fleetune_shared::{AgentName, JobId, JobLimit};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::phase::gpu_name;
use super::table::Field;
use super::{
    Colour, Section, Show, Style, Table, estimate, estimated_for, local_time, oom_retry,
    sanitize_line, to_json,
};

/// Explanation of one job by the scheduler.
pub(crate) struct ExplanationReport<'a> {
    explanation: &'a Explanation,
    /// Agents whose GPUs the job has: several with `use_idle_gpus`.
    placed_on: BTreeSet<&'a AgentName>,
    /// The explained job; absent for a job that was not submitted.
    job: Option<(JobId, JobPhase)>,
    /// Jobs on the GPU of each agent.
    holders: BTreeMap<AgentName, Vec<JobSummary>>,
}

impl<'a> ExplanationReport<'a> {
    pub(crate) fn new(
        explanation: &'a Explanation,
        placed_on: impl IntoIterator<Item = &'a AgentName>,
    ) -> Self {
        let placed_on = BTreeSet::from_iter(placed_on);
        Self { explanation, placed_on, job: None, holders: BTreeMap::new() }
    }

    /// Adds the explained job, and the jobs that hold each agent's GPU.
    pub(crate) fn about(
        self,
        job: &JobSummary,
        holders: BTreeMap<AgentName, Vec<JobSummary>>,
    ) -> Self {
        Self { job: Some((job.id, job.phase)), holders, ..self }
    }
}

fn label(verdict: Verdict) -> (&'static str, Colour) {
    match verdict {
        Verdict::Fits => ("fits", Colour::Good),
        Verdict::Busy => ("busy", Colour::Waiting),
        Verdict::Full => ("full", Colour::Waiting),
        Verdict::Unsuitable => ("unsuitable", Colour::Bad),
        Verdict::TooSmall => ("too small", Colour::Bad),
        Verdict::Disconnected => ("away", Colour::Bad),
        Verdict::Draining => ("draining", Colour::Waiting),
        Verdict::Unavailable => ("unavailable", Colour::Waiting),
    }
}

fn gpus(explained: &ExplanationReport<'_>, style: Style) -> String {
    let columns = [
        "agent",
        "GPU",
        ">memory",
        "?>reserved",
        "?>others",
        "?>margin",
        ">available",
        ">needed",
        "verdict",
    ];
    let mut table = Table::new(style, &columns);
    let has_it = |gpu: &GpuVerdict| explained.placed_on.contains(&gpu.agent);
    for gpu in &explained.explanation.gpus {
        let (word, colour) =
            if has_it(gpu) { ("has it", Colour::Good) } else { label(gpu.verdict) };
        table.row([
            gpu.agent.as_str().into(),
            gpu_name(&gpu.gpu, 28).into(),
            gpu.gpu.vram_bytes_total.to_string().into(),
            gpu.vram_bytes_reserved.to_string().into(),
            gpu.vram_bytes_foreign.to_string().into(),
            gpu.vram_bytes_margin.to_string().into(),
            gpu.vram_bytes_available.to_string().into(),
            gpu.vram_bytes_needed.to_string().into(),
            Field::new(word, colour),
        ]);
    }
    let text = table.text("no agents in the fleet");
    let has_reason =
        |c: &&GpuVerdict| matches!(c.verdict, Verdict::Unavailable | Verdict::Unsuitable);
    let unavailable = explained.explanation.gpus.iter().filter(has_reason);
    let unavailable = unavailable.filter(|c| !has_it(c));
    let why =
        |c: &GpuVerdict| Some(format!("\n{}: {}", c.agent, sanitize_line(c.reason.as_ref()?)));
    let held = |c: &GpuVerdict| Some(format!("\n{}: {}", c.agent, explained.holders_of(c)?));
    let held = explained.explanation.gpus.iter().filter(|c| !has_it(c)).filter_map(held);
    let remarks: String = unavailable.filter_map(why).chain(held).collect();
    if remarks.is_empty() { text } else { format!("{text}\n{remarks}") }
}

impl ExplanationReport<'_> {
    /// Returns the explanation without its summary, for an error whose message is the summary.
    pub(crate) fn numbers(&self, style: Style) -> String {
        let Explanation { estimate, gpus: verdicts, oom_retry, .. } = self.explanation;
        let plain = verdicts.iter().all(|gpu| gpu.vram_bytes_needed == estimate.total());
        let note = match oom_retry {
            None if !plain => {
                "\n\nneeded: the estimate for the device, corrected by earlier measurements"
            }
            Some(_) if !plain => "\n\nneeded: more than the attempts that ran out of memory had",
            _ => "",
        };
        if estimate.total().0 == 0 {
            return format!("it needs no GPU memory\n\n{}{note}", gpus(self, style));
        }
        // The coordinator estimates for the device of its first agent.
        let label = estimated_for(verdicts.first().map(|verdict| verdict.gpu.device));
        let breakdown = estimate::breakdown(estimate, style);
        format!("memory {label}:\n{breakdown}\n\n{}{note}", gpus(self, style))
    }
}

impl Show for ExplanationReport<'_> {
    fn table(&self, style: Style) -> String {
        let mut text = format!("{}\n\n", sanitize_line(&self.explanation.summary));
        if let Some(tried) = &self.explanation.oom_retry {
            text += &format!("retry {}\n\n", oom_retry::oom_retry(tried));
        }
        if !self.explanation.limits.is_empty() {
            let line = |limit: &JobLimit| format!("limit: {limit}\n");
            text += &(self.explanation.limits.iter().map(line).collect::<String>() + "\n");
        }
        if !self.explanation.ahead.is_empty() {
            let ahead: Vec<String> =
                self.explanation.ahead.iter().map(ToString::to_string).collect();
            text += &format!("ahead of it: {}\n\n", ahead.join(" "));
        }
        if let Some(ms) = self.explanation.expected_start_ms {
            text += &format!("expected to start by {}\n\n", local_time(ms));
        }
        match (&self.explanation.start_note, self.explanation.expected_start_ms) {
            (Some(note), Some(_)) => text += &format!("({})\n\n", sanitize_line(note)),
            (Some(note), None) => {
                text += &format!("expected start unknown: {}\n\n", sanitize_line(note));
            }
            (None, _) => {}
        }
        text += &self.numbers(style);
        if let Some(hint) = &self.explanation.hint {
            text +=
                &format!("\n\n{} {}", style.paint(Colour::Active, "hint:"), sanitize_line(hint));
        }
        text
    }

    fn brief(&self, style: Style) -> String {
        match self.job {
            Some((id, JobPhase::Queued)) => self.of_waiting(&format!("job {id} waits"), style),
            Some((id, _)) => format!("job {id}: {}", sanitize_line(&self.explanation.summary)),
            None => self.table(style),
        }
    }

    fn json(&self) -> Value {
        to_json(&ExplanationJson::of(self.explanation, self.placed_on.first().copied()))
    }

    fn quiet(&self) -> String {
        sanitize_line(&self.explanation.summary)
    }
}

/// Jobs refused at submission, with their names.
pub(crate) struct Refusals<'a>(pub(crate) &'a [(String, Explanation)]);

impl Refusals<'_> {
    pub(crate) fn text(&self, style: Style) -> String {
        let one = |(name, why): &(String, Explanation)| {
            // Memory is no part of a refusal for a limit.
            if !why.limits.is_empty() {
                if self.0.len() == 1 { String::new() } else { sanitize_line(&why.summary) }
            } else if self.0.len() == 1 {
                ExplanationReport::new(why, None).numbers(style)
            } else {
                format!(
                    "{}: {}\n{}",
                    sanitize_line(name),
                    sanitize_line(&why.summary),
                    ExplanationReport::new(why, None).numbers(style)
                )
            }
        };
        self.0.iter().map(one).collect::<Vec<_>>().join("\n\n")
    }

    pub(crate) fn json(&self) -> Value {
        let all = self
            .0
            .iter()
            .map(|(name, why)| RefusalJson { why: ExplanationJson::of(why, None), name });
        to_json(&Vec::from_iter(all))
    }
}

pub(crate) const EXPLANATION: Section = Section::of::<ExplanationJson<'_>>("## Why a job waits");

/// `job explain` prints one object.
#[derive(Serialize, JsonSchema)]
struct ExplanationJson<'a> {
    #[serde(flatten)]
    explanation: &'a Explanation,
    /// The agent of a job that has one already; of several, the first by name.
    placed_on: Option<&'a AgentName>,
    /// The sum of the parts of `estimate`.
    vram_bytes_needed: u64,
}

impl<'a> ExplanationJson<'a> {
    fn of(explanation: &'a Explanation, placed_on: Option<&'a AgentName>) -> Self {
        Self { explanation, placed_on, vram_bytes_needed: explanation.estimate.total().0 }
    }
}

/// Explanation of a refused job, with that job's name.
#[derive(Serialize)]
struct RefusalJson<'a> {
    #[serde(flatten)]
    why: ExplanationJson<'a>,
    name: &'a str,
}

#[cfg(test)]
mod tests {
    use fleetune_shared::Estimate;
    use serde_json::json;

    use super::*;
    use crate::output::tests::views::explanation;

    #[test]
    fn every_gpu_of_a_job_has_it() {
        let why = explanation();
        let mut agents = [&why.gpus[0].agent, &why.gpus[1].agent];
        agents.sort_by(|a, b| b.cmp(a));
        let report = ExplanationReport::new(&why, agents);
        assert_eq!(report.numbers(Style::PLAIN).matches("has it").count(), 2);
        assert_eq!(report.json()["placed_on"], json!(agents[1]), "the first by name");
    }

    #[test]
    fn a_refusal_is_an_explanation_with_a_name() {
        let mut expected = ExplanationReport::new(&explanation(), None).json();
        expected["name"] = json!("tone");
        assert_eq!(Refusals(&[("tone".into(), explanation())]).json(), json!([expected]));
    }

    #[test]
    fn a_merge_on_a_gpu_has_no_table_of_zeros() {
        let merge = Explanation { estimate: Estimate::default(), ..explanation() };
        let text = ExplanationReport::new(&merge, None).numbers(Style::PLAIN);
        assert!(text.starts_with("it needs no GPU memory\n\n"), "{text}");
        assert!(text.contains("bench-4") && !text.contains("total"), "{text}");
    }
}
