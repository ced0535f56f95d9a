//! Choice of the method, the row length and the micro-batch by the memory estimate.

use fleetune_estimate::internal::{level_to_fit, micro_batch_min};
use fleetune_estimate::{EstimateInterval, Headroom, Sizer};
use fleetune_shared::internal::HasKeys;
use fleetune_shared::internal::vision::{HasVision, Vision};
use fleetune_shared::recipe::{HeldOut, Quantization};
use fleetune_shared::{ByteSize, Device, Gpu, ModelSpec, Recipe};

use super::draft::Draft;
use super::rows::{Rows, length_for};
use super::target::Target;
use crate::Failure;
use crate::output::estimated_for;
use crate::recipe::keys_of;

/// Rank of the adapter.
const RANK: usize = 16;
/// Tokens below which rows are not shortened to fit.
const LENGTH_MIN: u64 = 256;

/// Storage of the base model, from the most exact to the smallest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Storage {
    Default,
    Bfloat16,
    FourBit,
}

/// Size of the passes of evaluations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Evaluations {
    /// The run chooses it, on a GPU by its memory.
    Default,
    /// That of a micro-batch of training. Answers are then decoded that few at a time.
    AsTraining,
}

/// Result of the choice.
#[derive(Debug)]
pub(super) struct Fitted {
    /// Method, memory and GPUs, in two lines.
    pub(super) summary: String,
    pub(super) need: ByteSize,
}

/// Candidate with its estimate.
struct Candidate {
    draft: Draft,
    recipe: Recipe,
    need: EstimateInterval,
}

struct Search<'a> {
    draft: &'a Draft,
    model: &'a ModelSpec,
    vision: Option<&'a Vision>,
    target: &'a Target,
    rows_per_step: u64,
    /// Smallest micro-batch.
    batch_min: u64,
}

/// Adds the keys that decide the memory. Prefers whole rows to an exact base, and that to a large
/// micro-batch. The base is quantised if the recipe then fits more than twice as many GPUs. No GPU is
/// given up for a larger micro-batch. Blocks stream from host memory only if nothing else fits.
pub(super) fn choose(
    draft: &mut Draft,
    model: &ModelSpec,
    target: &Target,
    rows: &Rows,
    rows_per_step: u64,
) -> Result<Fitted, Failure> {
    if draft.written()?.init_adapter.is_none() {
        let rank = RANK.min(model.hidden_size);
        draft.put("r", rank, "rank of the LoRA adapter");
        draft.put("lora_alpha", 2 * rank, "");
    }
    draft.put("max_length", rows.max_length, "");
    let batch_min = micro_batch_min(&draft.recipe()?);
    let vision = rows.vision.as_ref();
    let search = Search { draft, model, vision, target, rows_per_step, batch_min };
    // No image is cut.
    let length_min = LENGTH_MIN.max(length_for(rows.images));
    let halved = |length: &u64| (*length > length_min).then(|| (length / 2).max(length_min));
    let lengths: Vec<u64> = std::iter::successors(Some(rows.max_length), halved).collect();
    for length in &lengths {
        let Some(found) = search.best(*length)? else { continue };
        let fitted = Fitted { summary: summary(&found, target), need: found.need.total() };
        *draft = found.draft;
        rows.describe_length(draft, found.recipe.data.max_length as u64);
        return Ok(fitted);
    }
    for length in &lengths {
        let Some((found, fitted)) = search.streamed(*length)? else { continue };
        *draft = found.draft;
        rows.describe_length(draft, found.recipe.data.max_length as u64);
        return Ok(fitted);
    }
    let smallest = search.smallest(Storage::FourBit, lengths[lengths.len() - 1])?;
    let message = format!(
        "the model does not fit {}: {} with rows of {} tokens needs {}",
        target.title(&target.gpus[target.gpus.len() - 1]),
        method_name(&smallest.recipe),
        smallest.recipe.data.max_length,
        smallest.need.total(),
    );
    let size_key = rows.images.and_then(|it| it.size_key);
    let shrink =
        size_key.map(|key| format!("shrink the images with `{key}`, ")).unwrap_or_default();
    Err(Failure::new("refused", message)
        .hint(format!("{shrink}choose a smaller model, or name a larger GPU with --vram")))
}

impl Search<'_> {
    /// Returns the best candidate with rows of `length` tokens; `None` if none fits any GPU.
    fn best(&self, length: u64) -> Result<Option<Candidate>, Failure> {
        let Some((storage, least)) = self.storage(length)? else { return Ok(None) };
        let gpus = self.reach(&least, Headroom::Tight);
        let mut batch = self.rows_per_step;
        while batch > self.batch_min {
            let sized = self.sized(storage, length, batch, Evaluations::Default)?;
            if self.reach(&sized, Headroom::Comfortable) >= gpus {
                return Ok(Some(sized));
            }
            batch /= 2;
        }
        let sized = self.sized(storage, length, self.batch_min, Evaluations::Default)?;
        Ok(Some(if self.reach(&sized, Headroom::Tight) >= gpus { sized } else { least }))
    }

    /// Returns the smallest candidate with `layer_offloading`, if that makes it fit the largest GPU.
    fn streamed(&self, length: u64) -> Result<Option<(Candidate, Fitted)>, Failure> {
        let storage = if self.model.stored.is_none() { Storage::FourBit } else { Storage::Default };
        let mut found = self.smallest(storage, length)?;
        let gpu = &self.target.gpus[self.target.gpus.len() - 1];
        let is_allowed = found.recipe.keys().layer_offloading != Some(false);
        let level = level_to_fit(self.model, &found.recipe, gpu).filter(|_| is_allowed);
        let Some(level) = level else { return Ok(None) };
        found.draft.put("layer_offloading", true, "what the GPU cannot hold stays in host memory");
        let summary = format!(
            "{} needs {}, which no GPU has.\nOn {} it {}.",
            method_name(&found.recipe),
            found.need.total(),
            self.target.title(gpu),
            level.describe(self.model.num_hidden_layers),
        );
        Ok(Some((found, Fitted { summary, need: level.need })))
    }

    /// Returns the most exact storage that fits half as many GPUs as any, with its smallest candidate. One
    /// that leaves a margin on them comes first.
    fn storage(&self, length: u64) -> Result<Option<(Storage, Candidate)>, Failure> {
        let mut storages = vec![Storage::Default];
        // A quantised file stays as it is.
        if self.model.stored.is_none() {
            storages.extend((self.target.device() == Device::Cpu).then_some(Storage::Bfloat16));
            storages.push(Storage::FourBit);
        }
        let mut smallest = Vec::new();
        for storage in storages {
            smallest.push((storage, self.smallest(storage, length)?));
        }
        let most = smallest.iter().map(|(_, it)| self.reach(it, Headroom::Tight)).max();
        let half = most.unwrap_or(0).div_ceil(2).max(1);
        for headroom in [Headroom::Comfortable, Headroom::Tight] {
            if let Some(at) = smallest.iter().position(|(_, it)| self.reach(it, headroom) >= half) {
                return Ok(Some(smallest.swap_remove(at)));
            }
        }
        Ok(None)
    }

    /// Returns the number of GPUs that a candidate fits with at least this headroom.
    fn reach(&self, sized: &Candidate, headroom: Headroom) -> usize {
        fitting(sized, self.target, headroom).count()
    }

    fn smallest(&self, storage: Storage, length: u64) -> Result<Candidate, Failure> {
        self.sized(storage, length, self.batch_min, Evaluations::AsTraining)
    }

    fn sized(
        &self,
        storage: Storage,
        length: u64,
        batch: u64,
        evaluations: Evaluations,
    ) -> Result<Candidate, Failure> {
        let mut draft = self.draft.clone();
        draft.put("max_length", length, "");
        match storage {
            Storage::Default => {}
            Storage::Bfloat16 => draft.put("dtype", "bfloat16", "float32 needs too much memory"),
            Storage::FourBit => {
                draft.put("load_in_4bit", true, "QLoRA: 16-bit weights need too much memory");
                draft.put("bnb_4bit_use_double_quant", true, "");
            }
        }
        draft.put("per_device_train_batch_size", batch, "rows of max_length in memory at a time");
        let batch = draft.recipe()?.batching.micro_batch as u64;
        if batch < self.rows_per_step {
            let steps = self.rows_per_step / batch;
            let comment = format!("{} rows in a step", steps * batch);
            draft.put("gradient_accumulation_steps", steps, &comment);
        }
        let before = draft.recipe()?;
        // A loss that compares rows takes whole micro-batches, and the estimate covers those of training.
        let is_limited = evaluations == Evaluations::AsTraining || before.objective.couples_rows();
        if is_limited
            && before.data.held_out != HeldOut::None
            && batch < before.evaluation.micro_batch as u64
        {
            draft.put("per_device_eval_batch_size", batch, "more could exceed the memory");
        }
        let device = self.target.device();
        let recipe = draft.recipe()?.with_default_dtype(self.model, device)?;
        if !before.keys().names_dtype() {
            let chosen = keys_of(recipe.keys()).into_iter();
            for (key, value) in
                chosen.filter(|(key, _)| ["dtype", "compute_dtype"].contains(&&key[..]))
            {
                draft.put(&key, value, "");
            }
        }
        let recipe = recipe.with_vision(self.vision.cloned());
        let need = Sizer::Fleetune { model: Box::new(self.model.clone()), device }.size(&recipe);
        Ok(Candidate { draft, recipe, need })
    }
}

/// Iterates over the GPUs that a candidate fits with at least this headroom, smallest first.
fn fitting<'a>(
    sized: &'a Candidate,
    target: &'a Target,
    headroom: Headroom,
) -> impl Iterator<Item = &'a Gpu> {
    target.gpus.iter().filter(move |gpu| Headroom::of(&sized.need, gpu) <= headroom)
}

fn method_name(recipe: &Recipe) -> &'static str {
    match recipe.quantization {
        _ if !recipe.method.makes_adapter() => "Fine-tuning without an adapter",
        Quantization::FourBit(_) => "QLoRA",
        _ if recipe.keys().peft_type.is_some() => "The adapter",
        _ => "LoRA",
    }
}

fn summary(found: &Candidate, target: &Target) -> String {
    let gpus: Vec<&Gpu> = fitting(found, target, Headroom::Tight).collect();
    let smallest = gpus.first().map(|gpu| target.title(gpu)).unwrap_or_default();
    let place = match (target.is_fleet, gpus.len(), target.gpus.len()) {
        (false, ..) => smallest,
        (true, _, 1) => format!("the fleet's GPU, {smallest}"),
        (true, some, all) => format!("{some} of the fleet's {all} GPUs, from {smallest} up"),
    };
    let (method, need) = (method_name(&found.recipe), found.need.total());
    format!("{method} needs {need}, {}.\nIt fits {place}.", estimated_for(Some(target.device())))
}
