//! `fleetune selftest --report`: measured beside predicted speed and memory.

use fleetune_shared::ByteSize;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use super::{Colour, Field, Show, Style, Table, sanitize_line, thousands};

#[derive(Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Status {
    Measured,
    Skipped,
    Failed,
}

/// `cases` has an object for each case.
///
/// `context_bytes_estimated` covers the context and up to 320 MiB for gaps between tensors, which
/// `memory_bytes_allocated` includes.
/// The process therefore really holds `memory_bytes_allocated` and `context_bytes`; the verdict
/// does not compare that sum with the estimate.
/// The predictions come from the clocks of the tested GPU, and are
/// [more optimistic than those of the manual](../../bench/reports/gpu-speed.md).
///
/// `case`, `status`, `reason`: The case, whether it was `measured`, `skipped` or `failed`, and why.
/// Only a measured case has the other keys.
///
/// `tokens`, `seconds`: The tokens of a step or pass, and the time of each timed one.
///
/// `tokens_per_second`, `tokens_per_second_predicted`, `scale`: The speed by the median, and the
/// prediction. Both are divided by `scale`, which is 6 for a sixth of a model; its memory is not
/// scaled.
///
/// `launches`, `waits`, `bytes_up`, `bytes_down`, `kernels`: The counts of one more step or pass.
/// Each kernel has `seconds` from CUDA events and `seconds_predicted`.
///
/// `memory_bytes_peak`, `memory_bytes_estimated`: Both include `context_bytes_estimated`. A peer's
/// peak is what PyTorch reserved.
///
/// `memory_bytes_allocated`, `memory_bytes_used`: The memory that this process took from the
/// driver, and the memory in use on the whole GPU.
///
/// `banned_kernels`: The kernels that failed a check, with the reasons.
///
/// `rows`, `loss_first`, `loss_last`, `seconds_to_first_step`, `log`: The figures and the log of a
/// training.
///
/// `int8_speedup`, `int8_pays`: In `train/MODEL/int8`, its speed divided by that of `train/MODEL`,
/// and whether that is at least 1.1, or `null` with `--quick`. The case is skipped where
/// `int8_matmul` has no effect.
///
/// `launch_seconds`, `launch_seconds_host`, `wait_seconds`, `memory_bytes_per_second`, `products`:
/// The figures of the case `costs`.
///
/// `device`, `gradient_checkpointing`, `versions`: The setup of a peer, which is TRL or Unsloth.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Outcome {
    pub(crate) case: String,
    /// Whether Fleetune ran it. Another program's failure does not fail the report.
    #[serde(skip)]
    pub(crate) is_own: bool,
    pub(crate) status: Status,
    pub(crate) reason: Option<String>,
    /// An object, whose keys depend on the kind of case.
    #[serde(flatten)]
    pub(crate) figures: Value,
}

#[derive(Default)]
pub(crate) struct Outcomes(pub(crate) Vec<Outcome>);

impl Outcome {
    /// Returns the result for a line of progress.
    pub(crate) fn line(&self) -> String {
        match self.speed("tokens_per_second") {
            Some(speed) => {
                format!("{}: {speed} tokens/s {}", self.case, self.remark()).trim_end().into()
            }
            None => self.remark(),
        }
    }

    fn speed(&self, key: &str) -> Option<String> {
        self.figures[key].as_f64().map(|speed| thousands(speed.round() as u64))
    }

    fn bytes(&self, key: &str) -> Option<String> {
        self.figures[key].as_u64().map(|bytes| ByteSize(bytes).to_string())
    }

    fn int8_verdict(&self) -> Option<String> {
        let speedup = self.figures["int8_speedup"].as_f64()?;
        let verdict = match self.figures["int8_pays"].as_bool() {
            Some(true) => "pays",
            Some(false) => "does not pay",
            None => "is not judged on a tiny model",
        };
        Some(format!("`int8_matmul` {verdict}: {speedup:.2} times as fast"))
    }

    fn remark(&self) -> String {
        let figures = &self.figures;
        let reason = self.reason.as_deref().unwrap_or_default();
        let number = |value: &Value| value.as_f64().unwrap_or(f64::NAN);
        match self.status {
            Status::Skipped => format!("skipped: {}", sanitize_line(reason)),
            Status::Failed => format!("failed: {}", sanitize_line(reason)),
            Status::Measured if figures["products"].is_array() => format!(
                "launch {:.1} µs, wait {:.1} µs, product {:.1} TFLOP/s",
                number(&figures["launch_seconds"]) * 1e6,
                number(&figures["wait_seconds"]) * 1e6,
                number(&figures["products"][0]["flops_per_second"]) / 1e12,
            ),
            Status::Measured => {
                let verdict = self.int8_verdict();
                let remarks = [
                    (verdict.is_some(), verdict.as_deref().unwrap_or_default()),
                    (figures["device"] == "cpu", "on the CPU"),
                    (figures["rows"] == 1, "in single rows"),
                    (
                        number(&figures["scale"]) > 1.0,
                        "a part of the model; only speeds are scaled up",
                    ),
                ];
                let true_ones = remarks.into_iter().filter(|(applies, _)| *applies);
                true_ones.map(|(_, remark)| remark).collect::<Vec<_>>().join(", ")
            }
        }
    }
}

impl Outcomes {
    pub(crate) fn passed(&self) -> bool {
        self.failed().next().is_none()
    }

    pub(crate) fn figures_of(&self, case: &str) -> Option<&Value> {
        self.0.iter().find(|outcome| outcome.case == case).map(|outcome| &outcome.figures)
    }

    fn failed(&self) -> impl Iterator<Item = &Outcome> {
        self.0.iter().filter(|outcome| outcome.is_own && outcome.status == Status::Failed)
    }
}

impl Show for Outcomes {
    fn table(&self, style: Style) -> String {
        let columns = ["case", ">tokens/s", ">predicted", ">peak", ">estimate", "remark"];
        let mut table = Table::new(style, &columns);
        for outcome in &self.0 {
            let field = |text: Option<String>| Field::from(text.unwrap_or_else(|| "–".into()));
            let colour = if outcome.status == Status::Failed { Colour::Bad } else { Colour::Quiet };
            table.row([
                outcome.case.clone().into(),
                field(outcome.speed("tokens_per_second")),
                field(outcome.speed("tokens_per_second_predicted")),
                field(outcome.bytes("memory_bytes_peak")),
                field(outcome.bytes("memory_bytes_estimated")),
                Field::new(outcome.remark(), colour),
            ]);
        }
        format!("\n{}", table.text("no case was measured"))
    }

    fn json(&self) -> Value {
        json!(self.0)
    }

    /// Returns the names of the failed cases.
    fn quiet(&self) -> String {
        self.failed().map(|outcome| outcome.case.as_str()).collect::<Vec<_>>().join("\n")
    }
}
