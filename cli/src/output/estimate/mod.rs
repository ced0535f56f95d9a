//! `fleetune estimate`: memory of a job by category, and the GPUs on which it fits.

pub(super) mod json;
mod row;

use fleetune_estimate::int8::least_with_int8;
use fleetune_estimate::{
    EstimateInterval, Fit, Headroom, HostMemory, Rollout, Sizer, longest_length,
};
use fleetune_scheduler::state::queue::int8::int8_notes;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::{ByteSize, Device, Estimate, Gpu, GpuTier, Recipe};
use serde_json::Value;

use self::json::{EstimatesJson, ReportJson};
pub(crate) use self::row::Placed;
use self::row::{Row, Way};
use super::bar::bar;
use super::phase::estimated_for;
use super::prediction::Prediction;
use super::table::Field;
use super::{Colour, Show, Style, Table, sanitize_line, to_json};

/// Result of `estimate`. People see the fleet's report; scripts get the same values with any fleet.
pub(crate) struct Estimates {
    /// Depends on the flags alone.
    pub(crate) report: EstimateReport,
    /// The same for the device and the GPUs of the fleet.
    pub(crate) fleet: Option<EstimateReport>,
    pub(crate) prediction: Prediction,
}

impl Show for Estimates {
    fn table(&self, style: Style) -> String {
        let report = self.fleet.as_ref().unwrap_or(&self.report).table(style);
        Vec::from_iter([report].into_iter().chain(self.prediction.text())).join("\n\n")
    }

    fn json(&self) -> Value {
        to_json(&EstimatesJson {
            report: ReportJson::of(&self.report),
            fleet: self.fleet.as_ref().map(ReportJson::of),
            durations: self.prediction.durations.json(),
            idle_gpus: self.prediction.gain_json(),
        })
    }

    fn quiet(&self) -> String {
        self.report.quiet()
    }
}

/// Estimate, and its comparison with GPUs.
pub(crate) struct EstimateReport {
    pub(crate) name: String,
    /// Recipe that the changes of `fits` apply to.
    pub(crate) keys: RecipeKeys,
    /// Model, runtime and micro-batch in one line.
    pub(crate) about: String,
    pub(crate) device: Device,
    pub(crate) need: EstimateInterval,
    /// Maximum memory that the job can use. Larger than the estimate if the job keeps more
    /// activations when memory is available.
    pub(crate) useful: ByteSize,
    /// Rollout and the peak of all other phases, if the task generates answers.
    pub(crate) phases: Option<(Rollout, ByteSize)>,
    pub(crate) fits: Vec<Fit>,
    /// Memory that the job locks on the GPU's machine.
    pub(crate) host: HostMemory,
    pub(crate) offloaded: Option<Offloaded>,
    /// Blocks of the model.
    pub(crate) blocks: usize,
    /// What `int8_matmul` needs, and where it has no effect.
    pub(crate) int8: Int8Report,
    /// Answers of placement for each of `fits`.
    pub(crate) placed: Vec<Option<Placed>>,
}

/// The job with `int8_matmul`; empty without the key.
#[derive(Default)]
pub(crate) struct Int8Report {
    /// Least memory with which the key has an effect.
    need: Option<ByteSize>,
    notes: Vec<String>,
}

impl Int8Report {
    /// Collects the answers of the GPUs that can run the job.
    pub(crate) fn of(sizer: &Sizer, recipe: &Recipe, placed: &[Option<Placed>]) -> Self {
        let Sizer::Fleetune { model, device } = sizer else {
            let note = "`int8_matmul` has no effect outside Fleetune's own runtime";
            let notes = Vec::from_iter(recipe.asks_for_int8().then(|| note.to_owned()));
            return Self { need: None, notes };
        };
        let uses = placed.iter().flatten().filter_map(|it| it.answer.int8_use());
        let notes = int8_notes(model, recipe, *device, uses);
        Self { need: least_with_int8(model, recipe, *device), notes }
    }
}

/// The job at the last level of `gradient_checkpointing: auto`.
pub(crate) struct Offloaded {
    need: EstimateInterval,
    host: HostMemory,
    /// Longest rows on each GPU of the report.
    lengths: Vec<Option<u64>>,
}

impl Offloaded {
    /// Sizes that level, if the recipe has it.
    pub(crate) fn of(sizer: &Sizer, recipe: &Recipe, gpus: &[Gpu]) -> Option<Self> {
        let recipe = sizer.offloaded_by_auto(recipe)?;
        let longest = |gpu: &Gpu| {
            longest_length(sizer, &recipe, gpu.usable()).filter(|_| gpu.tier() != GpuTier::Unusable)
        };
        Some(Self {
            need: sizer.size(&recipe),
            host: sizer.host(&recipe),
            lengths: gpus.iter().map(longest).collect(),
        })
    }
}

impl EstimateReport {
    fn rows(&self) -> Vec<Row<'_>> {
        let (plain, offloaded) = (self.need.total(), self.offloaded.as_ref());
        let gpus = self.fits.iter().zip(&self.placed);
        gpus.map(|(fit, placed)| Row::of(fit, placed.as_ref(), plain, offloaded)).collect()
    }

    /// Returns the longest row with offloading on the GPU at `index`.
    fn length_offloaded(&self, index: usize) -> Option<u64> {
        self.offloaded.as_ref()?.lengths[index]
    }

    /// Returns the table of categories and the lines below it.
    fn memory(&self, rows: &[Row<'_>], style: Style) -> String {
        let mut memory = breakdown(&self.need.estimate, style);
        if let Some((rollout, step)) = &self.phases {
            memory += &format!("\n\n{}", phases(rollout, *step));
        }
        memory += &format!("\n\nexpected range: {} to {}", self.need.low, self.need.high);
        let with_int8 = self.int8.need.unwrap_or(self.need.total());
        if with_int8 > self.need.total() {
            let more = ByteSize(with_int8.0 - self.need.total().0);
            memory += &format!(
                "\n`int8_matmul` takes {more} more; with less room, the job runs without it"
            );
        } else if self.int8.need.is_some() {
            memory += "\n`int8_matmul` takes no more memory";
        }
        memory.extend(self.int8.notes.iter().map(|note| format!("\n{}", sanitize_line(note))));
        if self.useful > with_int8 {
            memory += &format!(
                "\nthe total is the minimum; with more memory, the job recomputes less and uses up to {}",
                self.useful
            );
        }
        if self.host.locked().0 > 0 {
            memory += &format!("\nthe job also locks {}", self.host);
        }
        if let Some(Offloaded { need, host, .. }) = &self.offloaded
            && rows.iter().any(|row| {
                row.way == Way::Offloads
                    || (row.fit.headroom == Headroom::No && row.needed < self.need.total())
            })
        {
            memory += &format!(
                "\non a GPU with less than the total it offloads: it then needs {}, and locks {host}",
                need.total()
            );
        }
        memory
    }

    /// Returns a paragraph about the GPUs that fit only with `layer_offloading`, if there are any.
    fn streaming(&self, rows: &[Row<'_>]) -> Option<String> {
        let line = |row: &Row<'_>| {
            let text = match (row.streamed, row.streaming_obstacle) {
                (Some(level), _) => level.describe(self.blocks),
                (None, obstacle) => format!("not on this agent, which {}", obstacle?),
            };
            Some(format!("\n{}", sanitize_line(&format!("{}: {text}", row.fit.gpu.name))))
        };
        let lines: String = rows.iter().filter_map(line).collect();
        let verb = if self.keys.layer_offloading.is_some() { "keeps" } else { "would keep" };
        (!lines.is_empty()).then(|| {
            format!("\n\n`layer_offloading: true` {verb} frozen blocks in host memory, so that the job fits as it is:{lines}")
        })
    }
}

/// Returns one row per category, with a bar for its share.
pub(super) fn breakdown(estimate: &Estimate, style: Style) -> String {
    let total = estimate.total();
    let share = |bytes: ByteSize| bytes.0 as f64 / total.0.max(1) as f64;
    let mut table = Table::new(style, &["memory", ">bytes", ">share", "?"]);
    for (name, bytes) in estimate.parts().into_iter().filter(|(_, bytes)| bytes.0 > 0) {
        table.row([
            name.into(),
            bytes.to_string().into(),
            match share(bytes) * 100.0 {
                percent if percent < 0.5 => "<1 %".into(),
                percent => format!("{percent:.0} %").into(),
            },
            Field::new(bar(share(bytes), 24), Colour::Active),
        ]);
    }
    table.row([
        Field::new("total", Colour::Strong),
        Field::new(total.to_string(), Colour::Strong),
        "".into(),
        "".into(),
    ]);
    table.text("")
}

/// Describes the two phases of a task that generates answers.
fn phases(rollout: &Rollout, step: ByteSize) -> String {
    let (total, answers) = (rollout.estimate.total(), rollout.sequences);
    format!(
        "rollout: {total}, with a cache of {} for {answers} answer{} at a time\nstep: {step}\n\
         the table shows the {}, which is the larger phase",
        rollout.cache,
        if answers == 1 { "" } else { "s" },
        if total >= step { "rollout" } else { "step" },
    )
}

impl Show for EstimateReport {
    fn table(&self, style: Style) -> String {
        let rows = self.rows();
        let any_longer = (0..rows.len()).any(|at| self.length_offloaded(at) > rows[at].fit.length);
        let any_too_small = rows.iter().any(|row| row.fit.headroom == Headroom::No);
        let mut columns =
            vec!["GPU", "?>memory", "?>usable", ">left", "verdict", "?>longest", "?>rows"];
        if any_longer {
            columns.push("?>offloaded");
        }
        if any_too_small {
            columns.push("to make it fit");
        }
        let mut gpus = Table::new(style, &columns);
        let most = |count: Option<u64>| count.map_or_else(|| "–".into(), |count| count.to_string());
        for (index, row @ Row { fit, .. }) in rows.iter().enumerate() {
            let colour = match fit.headroom {
                Headroom::Comfortable => Colour::Good,
                Headroom::Tight => Colour::Waiting,
                Headroom::No => Colour::Bad,
            };
            let mut fields = vec![
                sanitize_line(&fit.gpu.name).into(),
                fit.gpu.vram_bytes_total.to_string().into(),
                fit.gpu.usable().to_string().into(),
                row.left().into(),
                Field::new(row.verdict(), colour),
                most(fit.length).into(),
                most(fit.rows).into(),
            ];
            if any_longer {
                fields.push(most(self.length_offloaded(index)).into());
            }
            if any_too_small {
                fields.push(sanitize_line(&row.changes(&self.keys)).into());
            }
            gpus.row_of(fields);
        }
        let memory = self.memory(&rows, style);
        let mut caption = "longest: tokens of a row; rows: of a micro-batch; each with all other settings unchanged".to_owned();
        if any_longer {
            caption += "\noffloaded: longest row with activations in host memory, where the job moves them if it must";
        }
        if self.fits.iter().any(|fit| fit.gpu.tier() == GpuTier::Slow) {
            caption +=
                "\nslow: computes without tensor cores; expect steps to take several times as long";
        }
        let figure = format!("{} {}", self.need.total(), estimated_for(Some(self.device)));
        format!(
            "{}\n{}\n{}\n\n{memory}\n\n{}{}\n\n{}",
            style.paint(Colour::Strong, &sanitize_line(&self.name)),
            style.paint(Colour::Strong, &figure),
            style.paint(Colour::Quiet, &sanitize_line(&self.about)),
            gpus.text("no GPUs"),
            self.streaming(&rows).unwrap_or_default(),
            style.paint(Colour::Quiet, &caption)
        )
    }

    fn json(&self) -> Value {
        to_json(&ReportJson::of(self))
    }

    fn quiet(&self) -> String {
        self.need.total().0.to_string()
    }
}
