//! Measurement of a training. Its first step warms up and its last is profiled; the others are timed.

use std::path::PathBuf;
use std::time::Instant;

use fleetune_compute::gpu::profile::{start_profile, take_profile};
use fleetune_compute::{EngineError, threads};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::{Device, TrainerEvent};
use fleetune_train::{Observer, train};
use serde_json::{Value, json};

use super::cases::extend;
use super::figures;
use crate::Failure;
use crate::recipe::{RecipeOnDisk, ResolvedRecipe};

/// Returns the run that the keys of a recipe describe on a GPU.
pub(super) fn resolve(keys: Value) -> Result<ResolvedRecipe, Failure> {
    let disk = RecipeOnDisk::in_memory(RecipeKeys::from_value(keys)?);
    ResolvedRecipe::new(&disk, disk.recipe()?)?.for_device(Device::Cuda)
}

/// Trains by a recipe whose steps have `tokens` tokens.
pub(super) fn measure(keys: Value, tokens: usize, out: PathBuf) -> Result<Value, Failure> {
    let mut order = resolve(keys)?.order(out, Device::Cuda)?;
    order.data.cache = None;
    let mut laps = Laps { tokens, steps: 0, ends: Vec::new(), log: Vec::new(), figures: None };
    threads::join_pool();
    let summary = train(&order, &mut laps)?;
    let mut figures = laps.figures.ok_or_else(|| EngineError::internal("a run lacks steps"))??;
    let more = json!({
        "rows": order.recipe.batching.micro_batch,
        "loss_first": summary.loss_first,
        "loss_last": summary.loss_last,
        "seconds_to_first_step": summary.seconds_to_first_step,
        "memory_bytes_peak": summary.memory_bytes_peak.0,
        "memory_bytes_estimated": summary.estimate.map(|estimate| estimate.total().0),
        "log": laps.log,
    });
    extend(&mut figures, &more);
    Ok(figures)
}

struct Laps {
    tokens: usize,
    steps: u64,
    ends: Vec<Instant>,
    /// It tells which activations the run kept.
    log: Vec<String>,
    figures: Option<Result<Value, EngineError>>,
}

impl Laps {
    fn end(&self) -> Result<Value, EngineError> {
        let gpu = figures::gpu()?;
        let seconds = self.ends.windows(2).map(|pair| (pair[1] - pair[0]).as_secs_f64());
        figures::of(&gpu, self.tokens, seconds.collect(), &take_profile(&gpu)?)
    }
}

impl Observer for Laps {
    fn event(&mut self, event: TrainerEvent) {
        match event {
            TrainerEvent::Log { message } => self.log.push(message),
            TrainerEvent::Started { steps_total, .. } => self.steps = steps_total,
            TrainerEvent::Step(metrics) if metrics.step == self.steps => {
                self.figures = Some(self.end());
            }
            TrainerEvent::Step(metrics) => {
                self.ends.push(Instant::now());
                // Without a GPU, `end` fails.
                if metrics.step + 1 == self.steps
                    && let Ok(gpu) = figures::gpu()
                {
                    start_profile(&gpu);
                }
            }
            _ => {}
        }
    }
}
