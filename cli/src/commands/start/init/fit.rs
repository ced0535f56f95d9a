//! Choice of the method, the row length and the micro-batch among the answers of placement.

use fleetune_estimate::advice::micro_batch_min;
use fleetune_estimate::{EstimateInterval, Headroom, Sizer};
use fleetune_scheduler::placement::idle_gpus::{ExpectedGain, expected_gain};
use fleetune_scheduler::state::Obstacle;
use fleetune_scheduler::state::idle_fleet::GpuAnswer;
use fleetune_scheduler::state::queue::int8::int8_notes;
use fleetune_shared::recipe::HeldOut;
use fleetune_shared::{ByteSize, Device, ModelSpec, Recipe};

use super::draft::Draft;
use super::online::group_size;
use super::rows::{Rows, length_for};
use super::summary::{self, method_name};
use super::target::Target;
use crate::Failure;
use crate::recipe::keys_of;

/// Rank of the adapter.
const RANK: usize = 16;
/// Tokens below which rows are not shortened to fit, and the step in which they are.
const LENGTH_MIN: u64 = 256;
/// Host memory that shortened rows leave to the programs of a desktop. A job that fills its machine would wait
/// until the owner closes them.
const PROGRAMS_BYTES: ByteSize = ByteSize(4 << 30);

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

/// Key with which a recipe keeps a part of the run in host memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HostKey {
    /// Without this key, a job offloads only if it fits no GPU of the fleet otherwise.
    ActivationOffloading,
    LayerOffloading,
}

/// How well a GPU takes a candidate, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Ease {
    Comfortable,
    Tight,
    /// Only by offloading or streaming more than the recipe demands.
    WithHostMemory,
}

/// Result of the choice.
#[derive(Debug)]
pub(super) struct Fitted {
    /// Method, memory and GPUs, in a few lines.
    pub(super) summary: String,
    /// The estimate, or the memory on the largest GPU if even that streams blocks.
    pub(super) need: ByteSize,
    /// Factor by which streamed blocks slow generated answers more than steps, on the slowest GPU.
    pub(super) answer_factor: f64,
    /// Note on the GPUs where the job would now wait for other programs.
    pub(super) wait: Option<String>,
    /// Notes on the GPUs where a given `int8_matmul` has no effect.
    pub(super) int8: Vec<String>,
    /// Number of GPUs that take the recipe.
    pub(super) gpus: usize,
    /// Number of those that the user may have at a time.
    pub(super) gpus_at_once: usize,
    /// Effect of `use_idle_gpus`, if the recipe can have that key.
    pub(super) gain: Option<ExpectedGain>,
}

impl Fitted {
    /// Returns whether `use_idle_gpus` is worthwhile.
    pub(super) fn would_gain(&self) -> bool {
        self.gain.as_ref().is_some_and(ExpectedGain::is_worthwhile)
    }
}

/// Keys that a candidate differs in.
#[derive(Clone, Copy)]
struct Shape {
    storage: Storage,
    length: u64,
    batch: u64,
    evaluations: Evaluations,
    host_key: Option<HostKey>,
}

/// Recipe with its estimate, and with the answer of each GPU.
struct Candidate {
    shape: Shape,
    draft: Draft,
    recipe: Recipe,
    need: EstimateInterval,
    answers: Vec<GpuAnswer>,
}

struct Search<'a> {
    draft: &'a Draft,
    model: &'a ModelSpec,
    rows: &'a Rows,
    target: &'a Target,
    rows_per_step: u64,
    /// Smallest micro-batch.
    batch_min: u64,
}

/// Adds the keys that decide the memory. Prefers whole rows to all else, and an exact base to a large
/// micro-batch. The base is quantised if the recipe then fits more than twice as many GPUs. No GPU is given up
/// for a larger micro-batch, or to spare it offloading. Blocks stream only if nothing else fits.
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
    rows.put_length(draft, rows.max_length, "");
    let mut batch_min = micro_batch_min(&draft.recipe()?);
    if draft.is_given(&["gradient_accumulation_steps"]) {
        // No accumulation can be added to complete a group.
        batch_min = batch_min.max(group_size(&draft.written()?));
    }
    let mut search = Search { draft, model, rows, target, rows_per_step, batch_min };
    // No image and no sampled completion is cut.
    let length_min = LENGTH_MIN.max(length_for(rows.images)) + rows.completion_tokens();
    let length_min = length_min.min(rows.max_length);
    // An agent with the right label, version or permission may still join, so the recipe is written for these GPUs.
    let (excluded, any_agents) = (search.exclusion(length_min)?, target.with_any_agents());
    if excluded.is_some() {
        search.target = &any_agents;
    }
    let Some(found) = search.longest(length_min, rows.max_length)? else {
        return Err(search.refusal(length_min, rows)?);
    };
    let Candidate { recipe, need, answers, .. } = &found;
    let summary = summary::describe(model, recipe, need.total(), answers, target, excluded);
    let plans = || answers.iter().filter_map(|it| it.plan.ok());
    let factors =
        plans().filter_map(|it| it.level).map(|it| it.slowdown_of_answers() / it.slowdown());
    let streamed = plans().next_back().and_then(|it| it.level).filter(|it| it.blocks > 0);
    let int8_uses = answers.iter().filter_map(GpuAnswer::int8_use);
    let fitted = Fitted {
        summary,
        need: streamed.map_or(need.total(), |level| level.need),
        answer_factor: factors.fold(1.0, f64::max),
        wait: target.agents.programs_note(model, recipe, ByteSize(0)),
        int8: int8_notes(model, recipe, target.device(), int8_uses),
        gpus: plans().count(),
        gpus_at_once: target.agents.within_limit(plans().count()),
        gain: expected_gain(&target.agents, model, recipe, Some(rows.validation.row_tokens)),
    };
    *draft = found.draft;
    rows.describe_length(draft, found.recipe.data.max_length as u64);
    Ok(fitted)
}

impl Candidate {
    /// Returns the number of GPUs that take the candidate at least this well.
    fn reach(&self, worst: Ease) -> usize {
        self.answers.iter().filter_map(|it| self.ease(it)).filter(|ease| *ease <= worst).count()
    }

    fn ease(&self, answer: &GpuAnswer) -> Option<Ease> {
        answer.plan.ok()?;
        Some(match Headroom::of(&self.need, &answer.gpu) {
            _ if answer.uses_host_memory() => Ease::WithHostMemory,
            Headroom::Comfortable => Ease::Comfortable,
            Headroom::Tight | Headroom::No => Ease::Tight,
        })
    }
}

impl Search<'_> {
    /// Returns a sentence if no agent takes even the smallest recipe, and some for another reason than memory.
    fn exclusion(&self, length: u64) -> Result<Option<String>, Failure> {
        let smallest = self.sized(self.smallest(self.least_storage(), length))?;
        let is_excluded =
            |it: &&GpuAnswer| matches!(it.plan, Err(Obstacle::Requirements | Obstacle::Rewards));
        let Some(largest) = smallest.answers.iter().rfind(is_excluded) else { return Ok(None) };
        let sentence = summary::exclusion(largest, &smallest.answers, self.target);
        Ok(if self.with_host_memory(smallest)?.is_some() { None } else { sentence })
    }

    /// Returns the best candidate with the longest rows that some GPU holds, from `least` to `most` tokens.
    fn longest(&self, least: u64, most: u64) -> Result<Option<Candidate>, Failure> {
        if let Some(whole) = self.best(most)? {
            return Ok(Some(whole));
        }
        let lengths = Vec::from_iter((least..most).step_by(LENGTH_MIN as usize));
        for spare in [PROGRAMS_BYTES, ByteSize(0)] {
            if let Some(length) = self.longest_of(&lengths, spare)? {
                return self.best(length);
            }
        }
        Ok(None)
    }

    /// Returns the last of rising `lengths` that some GPU holds, and that leaves `spare` of its machine.
    /// Unless `spare` is 0, the length also leaves what other programs use now.
    fn longest_of(&self, lengths: &[u64], spare: ByteSize) -> Result<Option<u64>, Failure> {
        let is_roomy = |it: &GpuAnswer| {
            let is_short =
                it.waits_for_programs || it.host_bytes_left.is_some_and(|left| left < spare);
            it.plan.is_ok() && (spare.0 == 0 || !is_short)
        };
        let (mut fitting, mut open) = (None, lengths);
        while let Some(middle) = open.get(open.len() / 2) {
            let found = self.with_host_memory(self.least(self.least_storage(), *middle)?)?;
            let holds = found.is_some_and(|it| it.answers.iter().any(is_roomy));
            fitting = if holds { Some(*middle) } else { fitting };
            open = if holds { &open[open.len() / 2 + 1..] } else { &open[..open.len() / 2] };
        }
        Ok(fitting)
    }

    /// Returns the best candidate with rows of `length` tokens; `None` if none fits any GPU.
    fn best(&self, length: u64) -> Result<Option<Candidate>, Failure> {
        let plain = match self.storage(length)? {
            Some(smallest) => self.with_largest_batch(smallest)?,
            None => self.least(self.least_storage(), length)?,
        };
        self.with_host_memory(plain)
    }

    /// Returns a candidate with the largest micro-batch that costs it no GPU and no margin, or with a
    /// whole step of RL if that costs it no GPU and its size does not decide its memory.
    fn with_largest_batch(&self, smallest: Candidate) -> Result<Candidate, Failure> {
        let (gpus, evaluations) = (smallest.reach(Ease::Tight), Evaluations::Default);
        let mut batch = self.rows_per_step;
        if self.rows.sampling.is_some() && batch.is_multiple_of(2) && batch / 2 >= self.batch_min {
            let whole = self.sized(Shape { batch, evaluations, ..smallest.shape })?;
            let half = self.sized(Shape { batch: batch / 2, ..whole.shape })?;
            // Such a run divides a step by the memory that it finds, and fills a larger GPU.
            if whole.need.total() <= half.need.total() && whole.reach(Ease::Tight) >= gpus {
                return Ok(whole);
            }
        }
        while batch > self.batch_min && self.rows_per_step.is_multiple_of(batch) {
            let sized = self.sized(Shape { batch, evaluations, ..smallest.shape })?;
            if sized.reach(Ease::Comfortable) >= gpus {
                return Ok(sized);
            }
            batch /= 2;
        }
        self.with_default_evaluations(smallest)
    }

    /// Returns a candidate, or its twin with `activation_offloading` if more GPUs hold that, or with
    /// `layer_offloading` if only that fits. `None` if none fits.
    fn with_host_memory(&self, plain: Candidate) -> Result<Option<Candidate>, Failure> {
        let mut best = plain;
        for (key, ease, enough) in [
            (HostKey::ActivationOffloading, Ease::Tight, best.answers.len()),
            (HostKey::LayerOffloading, Ease::WithHostMemory, 1),
        ] {
            if best.reach(ease) >= enough || !self.is_open(key, &best.recipe) {
                continue;
            }
            let smallest = self.smallest(best.shape.storage, best.shape.length);
            let twin = self.sized(Shape { host_key: Some(key), ..smallest })?;
            if twin.reach(ease) > best.reach(ease) {
                best = self.with_default_evaluations(twin)?;
            }
        }
        Ok((best.reach(Ease::WithHostMemory) > 0).then_some(best))
    }

    /// Returns whether a recipe leaves a key open, and could use it.
    fn is_open(&self, key: HostKey, recipe: &Recipe) -> bool {
        let device = self.target.device();
        match key {
            HostKey::ActivationOffloading => recipe.offloaded_by_auto(device).is_some(),
            HostKey::LayerOffloading => {
                recipe.keys().layer_offloading.is_none()
                    && recipe.clone().with_layer_offloading().may_stream(self.model, device)
            }
        }
    }

    /// Lets the run size the evaluations of a candidate, unless a GPU would then take it less well.
    fn with_default_evaluations(&self, small: Candidate) -> Result<Candidate, Failure> {
        let sized = self.sized(Shape { evaluations: Evaluations::Default, ..small.shape })?;
        let eases = [Ease::Tight, Ease::WithHostMemory];
        Ok(if eases.iter().all(|it| sized.reach(*it) >= small.reach(*it)) { sized } else { small })
    }

    /// Returns the smallest candidate of the most exact storage that half as many GPUs hold as any. A storage
    /// that leaves a margin on those GPUs comes first.
    fn storage(&self, length: u64) -> Result<Option<Candidate>, Failure> {
        let mut smallest = Vec::new();
        for storage in self.storages() {
            smallest.push(self.sized(self.smallest(storage, length))?);
        }
        let most = smallest.iter().map(|it| it.reach(Ease::Tight)).max();
        let half = most.unwrap_or(0).div_ceil(2).max(1);
        for ease in [Ease::Comfortable, Ease::Tight] {
            if let Some(at) = smallest.iter().position(|it| it.reach(ease) >= half) {
                return Ok(Some(smallest.swap_remove(at)));
            }
        }
        Ok(None)
    }

    fn storages(&self) -> Vec<Storage> {
        match self.target.device() {
            // A quantised file stays as it is.
            _ if self.model.stored.is_some() => vec![Storage::Default],
            Device::Cpu => vec![Storage::Default, Storage::Bfloat16, Storage::FourBit],
            Device::Cuda => vec![Storage::Default, Storage::FourBit],
        }
    }

    fn least_storage(&self) -> Storage {
        self.storages().pop().unwrap_or(Storage::Default)
    }

    /// Returns the candidate with the smallest micro-batch.
    fn least(&self, storage: Storage, length: u64) -> Result<Candidate, Failure> {
        self.with_default_evaluations(self.sized(self.smallest(storage, length))?)
    }

    fn smallest(&self, storage: Storage, length: u64) -> Shape {
        let evaluations = Evaluations::AsTraining;
        Shape { storage, length, batch: self.batch_min, evaluations, host_key: None }
    }

    /// Returns the error for a model that fits no GPU, even with rows of `length` tokens.
    fn refusal(&self, length: u64, rows: &Rows) -> Result<Failure, Failure> {
        let plain = self.sized(self.smallest(self.least_storage(), length))?;
        let host_key = Some(HostKey::LayerOffloading).filter(|it| self.is_open(*it, &plain.recipe));
        let answers = self.sized(Shape { host_key, ..plain.shape })?.answers;
        let largest = &answers[answers.len() - 1];
        let host = match largest.reason.as_ref().filter(|_| host_key.is_some()) {
            Some(reason) => format!("; for `layer_offloading`, its agent {reason}"),
            None => largest.reason.iter().map(|reason| format!("; its agent {reason}")).collect(),
        };
        let message = format!(
            "the model does not fit {}: {} with rows of {} tokens needs {}{host}",
            self.target.title(&largest.gpu),
            method_name(&plain.recipe),
            plain.recipe.data.max_length,
            plain.need.total(),
        );
        let size_key = rows.images.and_then(|it| it.size_key);
        let shrink =
            size_key.map(|key| format!("shrink the images with `{key}`, ")).unwrap_or_default();
        Ok(Failure::new("refused", message)
            .hint(format!("{shrink}choose a smaller model, or name a larger GPU with --vram")))
    }

    /// Adds a micro-batch, and the accumulation that fills a step. Returns the micro-batch, or the user's.
    fn describe_batch(&self, draft: &mut Draft, batch: u64) -> Result<u64, Failure> {
        let (rows, comment) = match self.rows.sampling {
            Some(_) => ("completions", "completions of a micro-batch"),
            None => ("rows", "rows of max_length in memory at a time"),
        };
        draft.put("per_device_train_batch_size", batch, comment);
        let batch = draft.recipe()?.batching.micro_batch as u64;
        let (mut steps, group) =
            ((self.rows_per_step / batch).max(1), group_size(&draft.written()?));
        while !(steps * batch).is_multiple_of(group) {
            steps += 1;
        }
        if steps > 1 || batch < self.rows_per_step {
            let comment = format!("{} {rows} in a step", steps * batch);
            draft.put("gradient_accumulation_steps", steps, &comment);
        } else {
            draft.remove("gradient_accumulation_steps");
        }
        Ok(batch)
    }

    fn sized(&self, shape: Shape) -> Result<Candidate, Failure> {
        let Shape { storage, length, batch, evaluations, host_key } = shape;
        let mut draft = self.draft.clone();
        self.rows.put_length(&mut draft, length, "");
        match storage {
            Storage::Default => {}
            Storage::Bfloat16 => draft.put("dtype", "bfloat16", "float32 needs too much memory"),
            Storage::FourBit => {
                draft.put("load_in_4bit", true, "QLoRA: 16-bit weights need too much memory");
                draft.put("bnb_4bit_use_double_quant", true, "");
            }
        }
        let batch = self.describe_batch(&mut draft, batch)?;
        let before = draft.recipe()?;
        // A loss that compares rows takes whole micro-batches, and the estimate covers those of training.
        let is_limited = evaluations == Evaluations::AsTraining || before.objective.couples_rows();
        if is_limited
            && before.data.held_out != HeldOut::None
            && batch < before.evaluation.micro_batch as u64
        {
            draft.put("per_device_eval_batch_size", batch, "more could exceed the memory");
        }
        match host_key {
            Some(HostKey::ActivationOffloading) => {
                draft.put("activation_offloading", true, "lets smaller GPUs hold the rows");
            }
            Some(HostKey::LayerOffloading) => {
                draft.put(
                    "layer_offloading",
                    true,
                    "what the GPU cannot hold stays in host memory",
                );
            }
            None => {}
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
        let recipe = recipe.with_vision(self.rows.vision.clone());
        let need = Sizer::Fleetune { model: Box::new(self.model.clone()), device }.size(&recipe);
        let answers = self.target.agents.answers(self.model, &recipe, ByteSize(0));
        Ok(Candidate { shape, draft, recipe, need, answers })
    }
}
