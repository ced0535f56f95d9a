//! Duration of a job, a sweep or a pipeline on each kind of the fleet's GPUs.

use fleetune_scheduler::ends::planned::GpuDuration;
use fleetune_shared::Device;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::text::sanitize_line;
use super::time::time_until;
use super::{Section, to_json};

/// Durations, or why there are none.
#[derive(Debug, Default)]
pub(crate) enum Durations {
    /// No fleet was asked.
    #[default]
    Absent,
    /// Reason why the fleet tells none, as a clause.
    Unknown(String),
    ByGpu {
        kinds: Vec<GpuDuration>,
        /// Rows that an epoch is taken to have, because they were not counted.
        rows_assumed: Option<u64>,
    },
}

impl Durations {
    /// Returns the paragraph about them, if there is anything to say.
    pub(super) fn text_under(&self, title: &str) -> Option<String> {
        let (kinds, rows_assumed) = match self {
            Self::Absent => return None,
            Self::Unknown(why) => return Some(no_duration(why)),
            Self::ByGpu { kinds, rows_assumed } => (kinds, rows_assumed),
        };
        if kinds.iter().all(|kind| kind.forecast.end.is_none()) {
            let mut notes =
                Vec::from_iter(kinds.iter().filter_map(|it| it.forecast.note.as_deref()));
            notes.dedup();
            return (!notes.is_empty()).then(|| no_duration(&notes.join("; ")));
        }
        let rows =
            rows_assumed.map_or_else(String::new, |it| format!(" for each {it} rows of data"));
        let mut lines = vec![format!("{title}{rows} on the fleet's GPUs:")];
        lines.extend(kinds.iter().map(line));
        lines.push(
            "if rows are as long as in similar jobs on these GPUs; for one GPU a job, without waiting and loading"
                .into(),
        );
        Some(lines.join("\n"))
    }

    pub(crate) fn json(&self) -> Value {
        let Self::ByGpu { kinds, rows_assumed } = self else { return Value::Array(Vec::new()) };
        let rows = kinds.iter().map(|GpuDuration { gpu, count, forecast }| DurationJson {
            gpu: gpu.as_ref().map(|gpu| gpu.name.as_str()),
            count: *count,
            duration_ms: forecast.end.map(|end| end.at_ms),
            low_ms: forecast.end.map(|end| end.earliest_ms),
            high_ms: forecast.end.map(|end| end.latest_ms),
            rows_assumed: *rows_assumed,
            note: forecast.note.as_deref(),
        });
        to_json(&Vec::from_iter(rows))
    }
}

fn no_duration(why: &str) -> String {
    format!("no duration: {}", sanitize_line(why))
}

fn line(GpuDuration { gpu, count, forecast }: &GpuDuration) -> String {
    let place = match gpu {
        Some(gpu) if gpu.device == Device::Cpu => format!("{count} × {}, on a CPU", gpu.name),
        Some(gpu) => format!("{count} × {}", gpu.name),
        None => format!("these {count} together"),
    };
    let time = forecast.end.map_or_else(|| "unknown".to_owned(), |end| time_until(&end, 0));
    let note = forecast.note.as_ref().map_or_else(String::new, |note| format!("; {note}"));
    format!("  {}", sanitize_line(&format!("{place}: {time}{note}")))
}

pub(crate) const DURATIONS: Section = Section::of::<DurationJson<'_>>("### Durations");

/// `durations` has an object for each kind of the fleet's GPUs that the recipe allows, and is empty
/// if no fleet was asked.
#[derive(Serialize, JsonSchema)]
struct DurationJson<'a> {
    /// `gpu`, `count`: The name of the GPUs, and how many of them the user may have at a time.
    gpu: Option<&'a str>,
    count: usize,
    /// `duration_ms`, `low_ms`, `high_ms`: The duration and its range, by the speed of similar jobs
    /// on these GPUs.
    duration_ms: Option<u64>,
    low_ms: Option<u64>,
    high_ms: Option<u64>,
    /// The rows for which the duration holds, if the recipe counts epochs and the data was not
    /// counted.
    rows_assumed: Option<u64>,
    /// Why the duration is `null`.
    note: Option<&'a str>,
}

#[cfg(test)]
mod tests {
    use fleetune_scheduler::ends::outcomes::EndForecast;
    use fleetune_shared::expected_end::ExpectedEnd;
    use fleetune_shared::{ByteSize, Gpu};

    use super::*;

    #[test]
    fn a_gpu_without_a_measured_speed_has_no_figure() {
        let kind = |name: &str, end, note: Option<&str>| GpuDuration {
            gpu: Some(Gpu {
                name: name.into(),
                vram_bytes_total: ByteSize(1),
                compute_capability: None,
                device: Device::Cuda,
            }),
            count: 2,
            forecast: EndForecast { end, note: note.map(Into::into) },
        };
        let end = ExpectedEnd { at_ms: 600_000, earliest_ms: 420_000, latest_ms: 900_000 };
        let kinds = vec![kind("A", Some(end), None), kind("B", None, Some("not measured"))];
        let durations = Durations::ByGpu { kinds, rows_assumed: None };
        let text = durations.text_under("duration").unwrap();
        let expected = ":\n  2 × A: 10 min (7 to 15 min)\n  2 × B: unknown; not measured\n";
        assert!(text.contains(expected), "{text}");
        assert_eq!(durations.json()[1]["duration_ms"], Value::Null);

        let kinds = ["A", "B"].map(|name| kind(name, None, Some("not measured"))).into();
        let unknown = Durations::ByGpu { kinds, rows_assumed: None };
        assert_eq!(unknown.text_under("duration").unwrap(), "no duration: not measured");
    }
}
