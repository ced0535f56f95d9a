//! `fleetune estimate`: memory of a job by category, and the GPUs on which it fits.

use fleetune_estimate::internal::{StreamingLevel, advised_keys, level_to_fit};
use fleetune_estimate::{
    EstimateInterval, Fit, Headroom, HostMemory, Rollout, Sizer, longest_length,
};
use fleetune_shared::internal::{HasKeys, RecipeKeys};
use fleetune_shared::{ByteSize, Device, Estimate, Gpu, GpuTier, Recipe};
use serde_json::{Value, json};

use super::bar::bar;
use super::durations::Durations;
use super::phase::estimated_for;
use super::table::Field;
use super::{Colour, Show, Style, Table, sanitize_line};

/// Result of `estimate`. People see the fleet's report; scripts get the same values with any fleet.
pub(crate) struct Estimates {
    /// Depends on the flags alone.
    pub(crate) report: EstimateReport,
    /// The same for the device and the GPUs of the fleet.
    pub(crate) fleet: Option<EstimateReport>,
    pub(crate) durations: Durations,
}

impl Show for Estimates {
    fn table(&self, style: Style) -> String {
        let report = self.fleet.as_ref().unwrap_or(&self.report).table(style);
        Vec::from_iter([report].into_iter().chain(self.durations.text())).join("\n\n")
    }

    fn json(&self) -> Value {
        let mut json = self.report.json();
        json["fleet"] = json!(self.fleet.as_ref().map(EstimateReport::json));
        json["durations"] = self.durations.json();
        json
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
    pub(crate) streamed: Option<Streamed>,
}

/// The job with `layer_offloading`.
pub(crate) struct Streamed {
    /// Whether the recipe has the key.
    is_set: bool,
    blocks: usize,
    /// Level on each GPU of the report that needs one, and that it fits.
    levels: Vec<Option<StreamingLevel>>,
}

impl Streamed {
    /// Sizes it, unless the recipe forbids it.
    pub(crate) fn of(sizer: &Sizer, recipe: &Recipe, gpus: &[Gpu]) -> Option<Self> {
        let Sizer::Fleetune { model, device: Device::Cuda } = sizer else { return None };
        let (key, need) = (recipe.keys().layer_offloading, sizer.size(recipe).total());
        let level = |gpu: &Gpu| (need > gpu.usable()).then(|| level_to_fit(model, recipe, gpu))?;
        (key != Some(false)).then(|| Self {
            is_set: key.is_some(),
            blocks: model.num_hidden_layers,
            levels: gpus.iter().map(level).collect(),
        })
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

/// A GPU with the job as it would run there.
struct Row<'a> {
    fit: Fit,
    /// `None` unless the job fits only at that level.
    offloaded: Option<&'a Offloaded>,
    length_offloaded: Option<u64>,
    /// Level of `layer_offloading`, if the job needs that or is refused without it.
    streamed: Option<StreamingLevel>,
    /// Whether the job runs at that level.
    streams: bool,
    /// Memory at the level that the job takes, even if that is not enough.
    needed: ByteSize,
}

impl EstimateReport {
    fn rows(&self) -> Vec<Row<'_>> {
        let row = |(index, fit): (usize, &Fit)| {
            let headroom = |it: &Offloaded| Headroom::of(&it.need, &fit.gpu);
            let level = self.offloaded.as_ref();
            let offloaded =
                level.filter(|it| fit.headroom == Headroom::No && headroom(it) != Headroom::No);
            let fit = match offloaded {
                Some(it) => Fit { headroom: headroom(it), changes: None, ..fit.clone() },
                None => fit.clone(),
            };
            let plain = self.need.total();
            let taken = level.filter(|_| plain > fit.gpu.usable());
            let needed = taken.map_or(plain, |it| it.need.total().min(plain));
            let length_offloaded = level.and_then(|it| it.lengths[index]);
            let is_set = self.streamed.as_ref().is_some_and(|it| it.is_set);
            let streamed = self.streamed.as_ref().and_then(|it| it.levels[index]);
            // Where `auto` offloads, the key's level without blocks is the same.
            let streamed =
                streamed.filter(|it| fit.headroom == Headroom::No || (is_set && it.blocks > 0));
            let row = Row { fit, offloaded, length_offloaded, streamed, streams: false, needed };
            match streamed.filter(|_| is_set) {
                Some(level) => Row {
                    fit: Fit { headroom: Headroom::Tight, changes: None, ..row.fit },
                    offloaded: None,
                    streams: true,
                    needed: level.need,
                    ..row
                },
                None => row,
            }
        };
        self.fits.iter().enumerate().map(row).collect()
    }

    /// Returns the table of categories and the lines below it.
    fn memory(&self, rows: &[Row<'_>], style: Style) -> String {
        let mut memory = breakdown(&self.need.estimate, style);
        if let Some((rollout, step)) = &self.phases {
            memory += &format!("\n\n{}", phases(rollout, *step));
        }
        memory += &format!("\n\nexpected range: {} to {}", self.need.low, self.need.high);
        if self.useful > self.need.total() {
            memory += &format!(
                "\nthe total is the minimum; with more memory, the job recomputes less and uses up to {}",
                self.useful
            );
        }
        if self.host.locked().0 > 0 {
            memory += &format!("\nthe job also locks {}", self.host);
        }
        if let Some(Offloaded { need, host, .. }) = &self.offloaded
            && rows.iter().any(|row| !row.streams && row.needed < self.need.total())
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
        let Streamed { is_set, blocks, .. } = self.streamed.as_ref()?;
        let line = |row: &Row<'_>| {
            Some(format!(
                "\n{}: {}",
                sanitize_line(&row.fit.gpu.name),
                row.streamed?.describe(*blocks)
            ))
        };
        let lines: String = rows.iter().filter_map(line).collect();
        let verb = if *is_set { "keeps" } else { "would keep" };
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

/// Returns the remaining memory of a GPU, or the missing memory as a negative number.
fn left(fit: &Fit, needed: ByteSize) -> String {
    let usable = fit.gpu.usable();
    match usable.0.checked_sub(needed.0) {
        Some(left) => ByteSize(left).to_string(),
        None => format!("−{}", ByteSize(needed.0 - usable.0)),
    }
}

fn verdict(Row { fit, offloaded, streams, .. }: &Row<'_>) -> String {
    let is_slow = fit.headroom != Headroom::No && fit.gpu.tier() == GpuTier::Slow;
    let how = if offloaded.is_some() { ", offloads" } else { "" };
    let how = if *streams { ", streams" } else { how };
    format!("{}{how}{}", fit.headroom.as_str(), if is_slow { ", slow" } else { "" })
}

/// Returns the changes of the recipe `keys` that make it fit.
fn advice(fit: &Fit, keys: &RecipeKeys) -> Option<Vec<String>> {
    Some(fit.changes.as_ref()?.iter().map(|change| advised_keys(*change, keys)).collect())
}

/// Returns the recipe keys to change, or what is left if none is sufficient.
fn changes(Row { fit, streamed, .. }: &Row<'_>, keys: &RecipeKeys) -> String {
    match (advice(fit, keys), fit.headroom) {
        _ if fit.gpu.tier() == GpuTier::Unusable => "none: the GPU is too old".into(),
        (_, Headroom::Comfortable | Headroom::Tight) => String::new(),
        (None, Headroom::No) if streamed.is_some() => "layer_offloading: true".into(),
        (None, Headroom::No) => "a smaller model or adapter".into(),
        (Some(changes), Headroom::No) => changes.join(", "),
    }
}

impl Show for EstimateReport {
    fn table(&self, style: Style) -> String {
        let rows = self.rows();
        let any_longer = rows.iter().any(|row| row.length_offloaded > row.fit.length);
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
        for row @ Row { fit, .. } in &rows {
            let colour = match fit.headroom {
                Headroom::Comfortable => Colour::Good,
                Headroom::Tight => Colour::Waiting,
                Headroom::No => Colour::Bad,
            };
            let mut fields = vec![
                sanitize_line(&fit.gpu.name).into(),
                fit.gpu.vram_bytes_total.to_string().into(),
                fit.gpu.usable().to_string().into(),
                left(fit, row.needed).into(),
                Field::new(verdict(row), colour),
                most(fit.length).into(),
                most(fit.rows).into(),
            ];
            if any_longer {
                fields.push(most(row.length_offloaded).into());
            }
            if any_too_small {
                fields.push(changes(row, &self.keys).into());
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
        let gpu = |Row { fit, offloaded, length_offloaded, streamed, streams, .. }: &Row<'_>| {
            json!({
                "name": fit.gpu.name,
                "vram_bytes_total": fit.gpu.vram_bytes_total,
                "vram_bytes_usable": fit.gpu.usable(),
                "fits": fit.headroom != Headroom::No,
                "verdict": fit.headroom,
                "tier": fit.gpu.tier(),
                "max_length_fits": fit.length,
                "max_length_fits_offloaded": length_offloaded,
                "offloads": offloaded.is_some(),
                "streams": streams,
                "layer_offloading": streamed.map(|level| json!({
                    "blocks": level.blocks,
                    "vram_bytes_needed": level.need,
                    "host_bytes_locked": level.host.locked(),
                    "added_time_percent": level.added_percent,
                })),
                "micro_batch_fits": fit.rows,
                "changes_to_fit": advice(fit, &self.keys),
            })
        };
        let mut report = json!({
            "name": self.name,
            "about": self.about,
            "estimate": self.need.estimate,
            "vram_bytes_needed": self.need.total(),
            "vram_bytes_low": self.need.low,
            "vram_bytes_high": self.need.high,
            "vram_bytes_useful": self.useful,
            "host": self.host,
            "host_bytes_locked": self.host.locked(),
            "device": self.device,
            "gpus": self.rows().iter().map(gpu).collect::<Vec<_>>(),
        });
        if let Some((rollout, step)) = &self.phases {
            report["vram_bytes_step"] = json!(step);
            report["vram_bytes_rollout"] = json!(rollout.estimate.total());
            report["rollout"] = json!({
                "estimate": rollout.estimate,
                "cache_bytes": rollout.cache,
                "max_num_seqs": rollout.sequences,
            });
        }
        if let Some(Offloaded { need, host, .. }) = &self.offloaded {
            report["offloaded"] = json!({
                "vram_bytes_needed": need.total(),
                "host": host,
                "host_bytes_locked": host.locked(),
            });
        }
        report
    }

    fn quiet(&self) -> String {
        self.need.total().0.to_string()
    }
}

/// Section of [the JSON reference](super::json_keys).
pub(super) const JSON_KEYS: &str = "\
## Memory estimates

`estimate` prints one object.

- `name`, `about`: The job's name, and its model, runtime and micro-batch in one line.
- `estimate`, `vram_bytes_needed`: [The parts of the estimate](#parts-of-an-estimate), and their
    sum.
- `vram_bytes_low`, `vram_bytes_high`: The interval around it.
- `vram_bytes_useful`: The most memory that the job can use, if it keeps more activations where
    memory is free.
- `vram_bytes_rollout`, `vram_bytes_step`: For a task that generates completions, the memory of
    the rollout and of the training step.
- `rollout.estimate`, `rollout.cache_bytes`, `rollout.max_num_seqs`: The parts of the rollout, its
    KV cache, and the completions that it decodes at a time.
- `host_bytes_locked`: The host memory that offloading and paged optimizers lock.
- `host.activations`, `host.embedding`, `host.optimizer`, `host.layers`: The parts of that memory.
- `offloaded.vram_bytes_needed`, `offloaded.host`, `offloaded.host_bytes_locked`: The same for the
    last level of `gradient_checkpointing: auto`.
- `gpus.name`, `gpus.vram_bytes_total`, `gpus.vram_bytes_usable`: Each GPU, with its memory and
    the part that jobs can use.
- `gpus.fits`, `gpus.verdict`: Whether the job fits, and `comfortable`, `tight` or `no`.
- `gpus.tier`: `fast`, `slow` (no tensor cores) or `unusable` (too old).
- `gpus.offloads`: Whether the job fits only by offloading.
- `gpus.streams`: Whether it fits only by streaming blocks, with `layer_offloading`.
- `gpus.layer_offloading.blocks`, `gpus.layer_offloading.vram_bytes_needed`,
    `gpus.layer_offloading.host_bytes_locked`, `gpus.layer_offloading.added_time_percent`: What the
    job streams there, or would stream with that key, and what that costs. `gpus.layer_offloading`
    is `null` if the job fits without streaming, or not even with it.
- `gpus.max_length_fits`, `gpus.max_length_fits_offloaded`, `gpus.micro_batch_fits`: The longest
    row that fits, the longest with offloading, and the most rows at a time.
- `gpus.changes_to_fit`: The changes of the recipe that would make it fit.
- `device`: `cuda` or `cpu`, for which the estimate holds.
- `fleet`: The keys above for the fleet's own device and GPUs, or `null`. Only this key and the next
    depend on a fleet.
- `durations`: [How long the job would take](#durations).";
