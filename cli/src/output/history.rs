//! `fleetune estimate --history`: accuracy of the estimates, and the corrections that were learned
//! from measurements.

use fleetune_shared::view::HistoryView;
use fleetune_shared::{Accuracy, AttemptEnd, AttemptRecord, Device, PeakSource, Ratio};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::{Colour, Field, Section, Show, Style, Table, to_json};

/// Accuracy and corrections of the fleet's estimates.
pub(crate) struct CalibrationReport<'a>(pub(crate) &'a HistoryView);

/// Formats a ratio in percent.
pub(super) fn percent(ratio: Option<Ratio>) -> String {
    ratio.map_or_else(|| "–".into(), |ratio| format!("{:.1} %", ratio.as_f64() * 100.0))
}

/// Returns the percentage of attempts that ran out of memory.
fn out_of_memory(accuracy: &Accuracy) -> String {
    let rate = accuracy.out_of_memory_rate();
    rate.map_or_else(|| "–".into(), |rate| format!("{:.1} %", rate * 100.0))
}

/// Describes an ended attempt in one line.
pub(super) fn attempt(record: &AttemptRecord) -> String {
    let end = match record.end {
        AttemptEnd::Finished => "finished",
        AttemptEnd::OutOfMemory => "out of memory",
        AttemptEnd::Failed => "failed",
        AttemptEnd::Released => "released",
    };
    let corrected = if record.correction == Ratio::ONE {
        String::new()
    } else {
        format!(" × {}", record.correction)
    };
    let by = match record.peak_source {
        PeakSource::Trainer => "",
        PeakSource::Driver => " (reported by the driver)",
    };
    let peak = record
        .vram_bytes_peak
        .map_or_else(String::new, |peak| format!(", {peak} measured peak{by}"));
    let cpu = if record.family.device == Device::Cpu { " (CPU)" } else { "" };
    format!(
        "{end} on {}{cpu}: {}{corrected} estimated, {} reserved{peak}",
        record.agent, record.vram_bytes_estimated, record.vram_bytes_reserved
    )
}

impl Show for CalibrationReport<'_> {
    fn table(&self, style: Style) -> String {
        let HistoryView { fleet, agents, corrections } = self.0;
        let line = |name: &str, text: String| {
            format!("{} {text}", style.paint(Colour::Quiet, &format!("{name:<16}")))
        };
        let summary = [
            line("attempts", fleet.attempts.to_string()),
            line("out of memory", format!("{}, {}", fleet.out_of_memory, out_of_memory(fleet))),
            line(
                "error",
                format!(
                    "median {}, 90 % within {}, of {} that can be compared",
                    percent(fleet.error_median),
                    percent(fleet.error_p90),
                    fleet.compared
                ),
            ),
            line("wasted", format!("{:.2} GiB·h reserved and not used", fleet.wasted_gib_h())),
        ];
        let columns = ["agent", ">attempts", ">out of memory", ">error", ">p90", ">wasted"];
        let mut by_agent = Table::new(style, &columns);
        for history in agents {
            let accuracy = &history.accuracy;
            by_agent.row([
                history.agent.as_str().into(),
                accuracy.attempts.to_string().into(),
                out_of_memory(accuracy).into(),
                percent(accuracy.error_median).into(),
                percent(accuracy.error_p90).into(),
                format!("{:.2} GiB·h", accuracy.wasted_gib_h()).into(),
            ]);
        }
        let columns = [
            "GPU",
            "method",
            "dtype",
            "?attention",
            ">tokens",
            "?measured by",
            "?>runs",
            "?>median",
            "?>most",
            ">estimates ×",
        ];
        let mut learned = Table::new(style, &columns);
        for one in corrections {
            learned.row([
                one.family.to_string().into(),
                one.method.as_str().into(),
                one.dtype.as_str().into(),
                one.attention.as_str().into(),
                format!("≤ {}", one.tokens_max).into(),
                one.peak_source.as_str().into(),
                one.samples.to_string().into(),
                one.ratio_median.to_string().into(),
                one.ratio_max.to_string().into(),
                Field::new(one.correction.to_string(), Colour::Strong),
            ]);
        }
        format!(
            "{}\n\n{}\n\n{}",
            summary.join("\n"),
            by_agent.text("no attempt has ended yet"),
            learned.text("no corrections yet: estimates are used unchanged")
        )
    }

    fn json(&self) -> Value {
        let HistoryView { fleet, agents, corrections } = self.0;
        let agents = agents.iter().map(|it| AgentAccuracy {
            agent: it.agent.as_str(),
            accuracy: AccuracyJson::of(&it.accuracy),
        });
        let corrections = corrections.iter().map(|one| CorrectionJson {
            gpu: one.family.name(),
            device: one.family.device,
            method: &one.method,
            dtype: &one.dtype,
            attention: &one.attention,
            tokens_max: one.tokens_max,
            peak_source: one.peak_source,
            samples: one.samples,
            ratio_median: one.ratio_median.as_f64(),
            ratio_max: one.ratio_max.as_f64(),
            correction: one.correction.as_f64(),
        });
        to_json(&CalibrationJson {
            fleet: AccuracyJson::of(fleet),
            agents: agents.collect(),
            corrections: corrections.collect(),
        })
    }

    fn quiet(&self) -> String {
        self.0.fleet.error_p90.map(|ratio| ratio.as_f64().to_string()).unwrap_or_default()
    }
}

pub(crate) const CORRECTIONS: Section =
    Section::of::<CalibrationJson<'_>>("### Corrections of estimates");
pub(crate) const ACCURACY: Section = Section::of::<AccuracyJson>("### Accuracy of estimates");

/// `estimate --history` prints one object.
#[derive(Serialize, JsonSchema)]
struct CalibrationJson<'a> {
    /// [The accuracy](#accuracy-of-estimates) in the whole fleet.
    fleet: AccuracyJson,
    agents: Vec<AgentAccuracy<'a>>,
    corrections: Vec<CorrectionJson<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct AgentAccuracy<'a> {
    /// `agent`, `accuracy`: [The same](#accuracy-of-estimates) for each agent.
    agent: &'a str,
    accuracy: AccuracyJson,
}

#[derive(Serialize, JsonSchema)]
struct CorrectionJson<'a> {
    /// `gpu`, `device`, `method`, `dtype`, `attention`, `tokens_max`, `peak_source`: The kind of
    /// attempts that a correction is for.
    gpu: &'a str,
    #[schemars(with = "Value")]
    device: Device,
    method: &'a str,
    dtype: &'a str,
    attention: &'a str,
    tokens_max: u64,
    #[schemars(with = "Value")]
    peak_source: PeakSource,
    /// `samples`, `ratio_median`, `ratio_max`: Their number, and the median and the highest ratio
    /// of peak to estimate.
    samples: u64,
    ratio_median: f64,
    ratio_max: f64,
    /// The factor that new estimates get.
    correction: f64,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct AccuracyJson {
    /// `attempts`, `out_of_memory`, `out_of_memory_rate`: The attempts that finished or ran out of
    /// memory, and the number and share of the latter.
    attempts: u64,
    out_of_memory: u64,
    out_of_memory_rate: Option<f64>,
    /// `compared`, `error_median`, `error_p90`: The attempts with a known error, and the median and
    /// 90th percentile of that error.
    compared: u64,
    error_median: Option<f64>,
    error_p90: Option<f64>,
    /// The memory that was reserved and not used, in GiB times hours.
    wasted_gib_h: f64,
}

impl AccuracyJson {
    pub(super) fn of(accuracy: &Accuracy) -> Self {
        Self {
            attempts: accuracy.attempts,
            out_of_memory: accuracy.out_of_memory,
            out_of_memory_rate: accuracy.out_of_memory_rate(),
            compared: accuracy.compared,
            error_median: accuracy.error_median.map(Ratio::as_f64),
            error_p90: accuracy.error_p90.map(Ratio::as_f64),
            wasted_gib_h: accuracy.wasted_gib_h(),
        }
    }
}
