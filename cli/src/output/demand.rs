//! Demand for further GPUs, and what an autoscaler does about it.

use fleetune_shared::demand::Demand;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::{
    Section, Show, Style, Table, iso, local_time, quantity, sanitize_line, thousands, to_json,
};

const UNKNOWN_SIZE: &str = "the fleet knows of no GPU this large, and refuses work that needs \
     one until an agent brings it or a submitter's `fleetune autoscale` announces it";

pub(crate) struct DemandTable(pub(crate) Demand);

impl Show for DemandTable {
    fn table(&self, style: Style) -> String {
        let Demand { gpus, jobs, new_trials, left_out, capped, unknown_size } = self.0;
        let mut table = Table::new(style, &[">gpus", ">jobs", ">new trials", ">left out"]);
        table.row([gpus, jobs, new_trials, left_out].map(|count| thousands(count.into()).into()));
        let mut lines = vec![table.text("")];
        if capped {
            lines.push("the count has stopped at its limit; there may be more work".into());
        }
        if left_out > 0 {
            lines.push(
                "jobs are left out if they need another GPU, or a limit or a retry delay holds them"
                    .into(),
            );
        }
        if unknown_size {
            lines.push(UNKNOWN_SIZE.into());
        }
        lines.join("\n")
    }

    fn json(&self) -> Value {
        to_json(&self.0)
    }

    fn quiet(&self) -> String {
        self.0.gpus.to_string()
    }
}

/// Observations and actions of one round of an autoscaler.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct ScalingRound {
    /// The fleet's [demand](#demand).
    pub(crate) demand: Demand,
    /// `running`, `pending`: The number of its allocations before the round.
    pub(crate) running: u32,
    pub(crate) pending: u32,
    /// `submitted`, `cancelled`: The number of allocations that the round has submitted and
    /// cancelled.
    pub(crate) submitted: u32,
    pub(crate) cancelled: u32,
    /// Why allocations are pending, or why no more are submitted.
    pub(crate) notes: Vec<String>,
    /// Whether it has only pretended to submit and cancel.
    pub(crate) dry_run: bool,
}

impl ScalingRound {
    pub(crate) fn line(&self, now_ms: u64) -> String {
        let Self { demand, running, pending, .. } = self;
        let wanted = quantity(demand.gpus.into(), "more GPU");
        let mut parts = vec![format!("work for {wanted}; {running} running, {pending} pending")];
        let (submit, cancel) = if self.dry_run {
            ("would submit", "would cancel")
        } else {
            ("submitted", "cancelled")
        };
        for (verb, count) in [(submit, self.submitted), (cancel, self.cancelled)] {
            if count > 0 {
                parts.push(format!("{verb} {}", quantity(count.into(), "allocation")));
            }
        }
        if demand.left_out > 0 {
            let jobs = quantity(demand.left_out.into(), "queued job");
            parts.push(format!("{jobs} could not start on such a GPU"));
        }
        if demand.unknown_size {
            parts.push(UNKNOWN_SIZE.into());
        }
        parts.extend(self.notes.iter().map(|note| sanitize_line(note)));
        format!("{}  {}", local_time(now_ms), parts.join("; "))
    }

    pub(crate) fn json(&self, now_ms: u64) -> Value {
        to_json(&RoundJson { time: iso(now_ms), round: self })
    }
}

pub(crate) const DEMAND: Section = Section::of::<Demand>("### Demand");
pub(crate) const AUTOSCALING: Section = Section::of::<RoundJson<'_>>("### Autoscaling");

/// `autoscale` prints one line for each round that differs from the previous one.
#[derive(Serialize, JsonSchema)]
struct RoundJson<'a> {
    /// The time of the round.
    time: String,
    #[serde(flatten)]
    round: &'a ScalingRound,
}
