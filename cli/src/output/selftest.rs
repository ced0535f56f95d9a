//! `fleetune selftest`: difference of each operation from its reference, and its speed.

use std::path::PathBuf;

use fleetune_compute::gpu::Properties;
use fleetune_compute::selftest::{Report, Unit};
use fleetune_shared::host_link::HostLink;
use fleetune_shared::{ByteSize, Device, TrainSummary};
use serde_json::{Value, json};

use super::table::Field;
use super::{Colour, Show, Style, Table, sanitize_line};

/// Results of a self-test on one device.
pub(crate) struct SelftestReport {
    /// Absent for the CPU.
    pub(crate) gpu: Option<GpuFacts>,
    pub(crate) operations: Vec<Operations>,
}

/// Results with one dtype of activations.
pub(crate) struct Operations {
    pub(crate) dtype: &'static str,
    pub(crate) reports: Vec<Report>,
}

/// A GPU and its libraries.
pub(crate) struct GpuFacts {
    pub(crate) properties: Properties,
    /// Memory of this process's context and of all other processes.
    pub(crate) used: ByteSize,
    pub(crate) cublas: Option<PathBuf>,
    pub(crate) host: HostFindings,
}

/// Result of measuring the bus and the lockable memory. By default, nothing is measured.
#[derive(Default)]
pub(crate) struct HostFindings {
    pub(crate) link: HostLink,
    /// Why a measurement failed.
    pub(crate) error: Option<String>,
}

impl HostFindings {
    pub(crate) fn line(&self) -> String {
        let text = match (&self.error, self.link.describe()) {
            (Some(error), None) => format!("not measured: {}", sanitize_line(error)),
            (Some(error), Some(text)) => format!("{text}; not measured: {}", sanitize_line(error)),
            (None, None) => "not measured".into(),
            (None, Some(text)) if self.link.lockable_bytes.is_some() => text,
            (None, Some(text)) => format!("{text}, met no limit of locked memory"),
        };
        format!("host memory: {text}")
    }
}

impl GpuFacts {
    fn text(&self) -> String {
        let Properties { name, capability, cuda_version, memory_bytes_total, .. } =
            &self.properties;
        let version = |(major, minor): &(u32, u32)| format!("{major}.{minor}");
        format!(
            "{}, compute capability {}, driver for CUDA {}\n{} of memory, {} of it taken by the context and other \
             processes\ncuBLAS: {}\n{}\n\n",
            sanitize_line(name),
            version(capability),
            version(cuda_version),
            ByteSize(*memory_bytes_total),
            self.used,
            self.cublas.as_ref().map_or("not used".into(), |path| path.to_string_lossy()),
            self.host.line(),
        )
    }

    fn json(&self) -> Value {
        let mut facts = json!(self.properties);
        facts["memory_bytes_used"] = self.used.0.into();
        facts["cublas"] = json!(self.cublas.as_ref().map(|path| path.to_string_lossy()));
        facts["host_link"] = json!(self.host.link);
        facts["host_link_error"] = json!(self.host.error);
        facts
    }
}

impl SelftestReport {
    pub(crate) fn passed(&self) -> bool {
        self.failed().next().is_none()
    }

    /// Returns all reports with their dtypes.
    fn reports(&self) -> impl Iterator<Item = (&'static str, &Report)> {
        self.operations.iter().flat_map(|all| all.reports.iter().map(|report| (all.dtype, report)))
    }

    fn failed(&self) -> impl Iterator<Item = &Report> {
        self.reports().map(|(_, report)| report).filter(|report| !report.passed())
    }
}

/// Results of the job of `--report`.
pub(crate) struct Training {
    pub(crate) summary: TrainSummary,
    /// Median of the steps after the first.
    pub(crate) tokens_per_second: f64,
    pub(crate) tokens_per_second_predicted: Option<f64>,
}

impl Training {
    /// Returns whether the model learned its rows within the estimated memory.
    pub(crate) fn passed(&self) -> bool {
        let TrainSummary { loss_first, loss_last, memory_bytes_peak, .. } = self.summary;
        loss_last < loss_first && memory_bytes_peak <= self.estimate()
    }

    fn estimate(&self) -> ByteSize {
        self.summary.estimate.as_ref().map_or(ByteSize(0), |estimate| estimate.total())
    }
}

impl Show for Training {
    fn table(&self, _: Style) -> String {
        let TrainSummary { steps, loss_first, loss_last, .. } = self.summary;
        format!(
            "\nthe job's {steps} steps took the loss from {loss_first:.3} to {loss_last:.3}; training {}",
            if self.passed() { "works" } else { "does not work as expected" },
        )
    }

    fn json(&self) -> Value {
        json!({
            "passed": self.passed(),
            "steps": self.summary.steps,
            "loss_first": self.summary.loss_first,
            "loss_last": self.summary.loss_last,
            "memory_bytes_estimated": self.estimate().0,
            "memory_bytes_peak": self.summary.memory_bytes_peak.0,
            "tokens_per_second_predicted": self.tokens_per_second_predicted,
            "tokens_per_second": self.tokens_per_second,
        })
    }

    fn quiet(&self) -> String {
        if self.passed() { String::new() } else { "training".into() }
    }
}

fn speed(unit: Unit, per_second: f64) -> String {
    let unit = match unit {
        Unit::Flops => "GFLOP/s",
        Unit::Bytes => "GB/s",
    };
    format!("{:.1} {unit}", per_second / 1e9)
}

impl Show for SelftestReport {
    fn table(&self, style: Style) -> String {
        let columns = ["operation", ">difference", ">allowed", ">speed", "verdict"];
        let mut table = Table::new(style, &columns);
        for (dtype, report) in self.reports() {
            let (difference, speed, verdict) = match &report.outcome {
                Ok(measured) => (
                    format!("{:.1e}", measured.difference),
                    speed(report.unit, measured.per_second),
                    match report.passed() {
                        true => Field::new("agrees", Colour::Good),
                        false => Field::new("differs", Colour::Bad),
                    },
                ),
                Err(error) => {
                    ("–".into(), "–".into(), Field::new(sanitize_line(error), Colour::Bad))
                }
            };
            table.row([
                match self.operations.len() {
                    1 => report.op.into(),
                    _ => format!("{} ({dtype})", report.op).into(),
                },
                difference.into(),
                format!("{:.0e}", report.tolerance).into(),
                speed.into(),
                verdict,
            ]);
        }
        let count = self.reports().count();
        let verdict = match self.failed().count() {
            0 => format!("all {count} operations agree"),
            failed => format!("{failed} of {count} operations do not agree"),
        };
        let gpu = self.gpu.as_ref().map(GpuFacts::text).unwrap_or_default();
        format!("{gpu}{}\n\n{verdict}", table.text(""))
    }

    fn json(&self) -> Value {
        let one = |(dtype, report): (&str, &Report)| {
            let measured = report.outcome.as_ref().ok();
            json!({
                "op": report.op,
                "dtype": dtype,
                "passed": report.passed(),
                "difference": measured.map(|m| m.difference),
                "tolerance": report.tolerance,
                "per_second": measured.map(|m| m.per_second),
                "unit": report.unit,
                "error": report.outcome.as_ref().err(),
            })
        };
        json!({
            "device": if self.gpu.is_some() { Device::Cuda } else { Device::Cpu },
            "gpu": self.gpu.as_ref().map(GpuFacts::json),
            "passed": self.passed(),
            "ops": self.reports().map(one).collect::<Value>(),
        })
    }

    /// Returns the names of the failed operations.
    fn quiet(&self) -> String {
        self.failed().map(|report| report.op).collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use fleetune_compute::selftest::Measured;
    use insta::assert_snapshot;

    use super::*;

    #[test]
    fn report_shows_passes_differences_and_errors() {
        let report = |op, unit, outcome| Report { op, tolerance: 1e-5, unit, outcome };
        let reports = [
            report("project", Unit::Flops, Ok(Measured { difference: 3e-7, per_second: 5.43e10 })),
            report("add", Unit::Bytes, Ok(Measured { difference: 0.5, per_second: 1.2e10 })),
            report("rotate", Unit::Bytes, Err("the device\nfell off".into())),
        ];
        let on_cpu = |reports: &[Report]| {
            let operations = vec![Operations { dtype: "float32", reports: reports.to_vec() }];
            SelftestReport { gpu: None, operations }
        };
        let tested = on_cpu(&reports);
        assert_snapshot!(tested.table(Style::PLAIN));
        assert_eq!(tested.quiet(), "add\nrotate");
        let json = tested.json();
        assert_eq!(json["passed"], false);
        assert_eq!(json["ops"][0]["passed"], true);
        assert_eq!(json["ops"][1]["unit"], "byte/s");
        assert_eq!(json["ops"][2]["error"], "the device\nfell off");
        let fine = on_cpu(&reports[..1]);
        assert_eq!(fine.json()["passed"], true);
        assert_eq!(fine.quiet(), "");
    }
}
