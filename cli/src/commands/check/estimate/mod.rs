//! `fleetune estimate`.

mod fleet;
mod gpus;
mod images;
mod keys;
mod model;
mod targets;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args, ValueEnum};
use fleetune_estimate::advice::smaller_images;
use fleetune_estimate::{Attention, Fit, GpuClass, Sizer, TorchSetting};
use fleetune_scheduler::calibration::DtypeKind;
use fleetune_shared::fit_model::unused_quantization_note;
use fleetune_shared::model_spec::packed::blocks::has_packed_weights;
use fleetune_shared::recipe::keys::Key;
use fleetune_shared::recipe::settings::images::first_image_key;
use fleetune_shared::recipe::{Dtype, OneOrMany, RecipeKeys};
use fleetune_shared::{ByteSize, Device, Gpu, Recipe, Requirements};
use fleetune_train::continued_size::ContinuedSize;

use self::fleet::{Fleet, note_absence};
pub(crate) use self::gpus::{gpu, known_gpu, known_gpus, nominal_memory};
use self::keys::Keys;
use self::model::{Model, RuntimeArg};
pub(crate) use self::targets::Targets;
use super::history;
use crate::Failure;
use crate::commands::options::device::DeviceArg;
use crate::commands::options::method::complete_online;
use crate::context::{Context, block_on, block_on_to_the_end};
use crate::hub::ModelFiles;
use crate::output::{EstimateReport, Estimates, Int8Report, Mode, Offloaded, Output, Prediction};
use crate::recipe::{
    QuantizedTraining, RecipeOnDisk, has_known_sizes, memory_of_encoders, named_path,
};

/// Estimate the memory that a recipe needs, and list GPUs it fits on.
///
/// It lists the parts of the estimate, and the largest micro-batch and row length on each GPU. It
/// reads no weights.
///
/// Without --gpu and --vram, the table lists the fleet's GPUs if a coordinator answers, and else
/// common ones. JSON always lists common ones, and has the fleet under `fleet`. For each kind of the
/// fleet's GPUs on which a similar job has succeeded, it gives a duration. It counts no rows, so for
/// a recipe with epochs that is the duration for 1,000 rows. The fleet's rows give the answers of
/// placement, so the labels, versions and host memory of agents count.
///
/// With a recipe, the options override its keys: --rank is `r`, --target is `target_modules`, --seq
/// is `max_length`, and --micro-batch is `per_device_train_batch_size`. A recipe without `dtype` is
/// sized in bfloat16 for a GPU, and in float32 with `--device cpu`. Without a recipe, a micro-batch
/// has one row of 1,024 tokens, or of the model's limit if that is lower, and the weights are in
/// bfloat16.
///
/// Under `gradient_checkpointing: auto`, LEFT counts offloading where the job would offload, and an
/// advised `max_length` is one that fits with offloading. For a task that generates completions,
/// LONGEST keeps the length of the completion, and ROWS counts whole groups or a part of one, in a
/// generation of one step.
///
/// Gemma 4's per-layer embeddings and Qwen4's n-gram table count only if they are trained. A
/// bitsandbytes checkpoint does not say whether its experts are quantised, so they count as floats
/// unless the recipe has `load_in_4bit`. NCCL's buffers and multi-GPU training are not counted.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("what").required(true).args(["recipe", "model", "history"]))]
pub(crate) struct Estimate {
    /// The recipe, or - for standard input; paths in it are relative to its folder
    recipe: Option<PathBuf>,
    /// Model to use instead of a recipe: a known name such as llama-3.2-1b, a name on the Hugging
    /// Face hub, a model folder or a config.json
    #[arg(long, value_name = "MODEL")]
    model: Option<String>,
    #[command(flatten)]
    keys: Keys,
    /// Count images and the vision tower [default: if the recipe's rows have images]
    ///
    /// Without rows on this machine, a key about images also counts them. All tokens of a row count
    /// as those of images. The hf runtime refuses images.
    #[arg(long)]
    images: bool,
    /// Runtime for training [default: fleetune, or hf for a model that the engine cannot train]
    ///
    /// Both runtimes count the same parameters, which for a multimodal model are those of its text
    /// part. Under hf, a note lists what the estimate simplifies, such as counting a recurrent
    /// layer as attention and experts as linear layers. hf does not count evaluation with larger
    /// batches than training, and refuses tasks that generate completions.
    #[arg(long, value_enum)]
    runtime: Option<RuntimeArg>,
    /// Attention implementation of the hf runtime
    #[arg(long, value_enum, default_value = "sdpa")]
    attention: AttentionArg,
    /// Check whether it fits on this GPU, such as "RTX 3080"; may be given several times
    ///
    /// The memory of a named GPU is CUDA's total in public logs from Linux, or is derived from a
    /// related GPU. It varies by about 200 MiB with the driver's version, so an agent asks its own
    /// driver. ECC takes a sixteenth on the T4, P40, A10, L4, A40 and L40S, so a T4 has 14.74 GiB.
    #[arg(long, value_name = "NAME")]
    gpu: Vec<String>,
    /// Check whether it fits on a GPU with this memory size, such as 10GiB
    ///
    /// The size counts as CUDA's total, which is usually 0.3 to 0.5 GiB less than a GPU is sold with.
    #[arg(long, value_name = "SIZE")]
    vram: Option<ByteSize>,
    /// Device of the fleetune runtime; auto is a GPU, but the table follows a fleet of only CPUs
    #[arg(long, default_value = "auto")]
    device: DeviceArg,
    /// Show how accurate the fleet's estimates were, and the corrections learned from earlier runs
    ///
    /// `error` is how far the corrected estimates were off, as a share of the memory used;
    /// `out of memory` is the share of attempts that ended with an OOM; `wasted` is memory × time
    /// that was reserved and not used, in GiB·h.
    #[arg(long, conflicts_with_all = ["gpu", "vram", "device"])]
    history: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum AttentionArg {
    Eager,
    Sdpa,
    #[value(alias = "fa2", alias = "flash_attention_2")]
    Flash,
}

impl Estimate {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        if self.history {
            return block_on(history::show(context));
        }
        context
            .output
            .show(&self.estimates(context, |device, asked| Fleet::find(context, device, asked))?)
    }

    /// Sizes the job by the flags alone, and again for the fleet that `find` gives for a device.
    fn estimates(
        &self,
        context: &Context,
        find: impl FnOnce(Option<Device>, &Requirements) -> Option<Fleet>,
    ) -> Result<Estimates, Failure> {
        let chosen = match self.device {
            DeviceArg::Cpu => Some(Device::Cpu),
            DeviceArg::Cuda => Some(Device::Cuda),
            DeviceArg::Auto => None,
        };
        let gpus = match (self.gpu.as_slice(), self.vram) {
            ([], None) => known_gpus(),
            ([], Some(vram)) => vec![gpu("a GPU", vram)],
            ([name], Some(vram)) => vec![gpu(name, vram)],
            (_, Some(_)) => return Err(Failure::usage("--vram can be used with only one --gpu")),
            (names, None) => names.iter().map(|name| known_gpu(name)).collect::<Result<_, _>>()?,
        };
        let (mut disk, model) = self.source(context)?;
        let has_sweep = disk.file.sweep.is_some();
        let device = chosen.unwrap_or(Device::Cuda);
        let (sizer, note) = self.sizer(&mut disk, model, device, self.setting(&gpus))?;
        let mut fallback = block_on_to_the_end(Box::pin(disk.fallback_storage(context)))?;
        let cards = Targets::Cards(gpus);
        self.fit_storage(&mut disk, &sizer, &cards, &mut fallback, &context.output)?;
        let (recipe, of_adapter) = self.prepared(&mut disk, &sizer)?;
        let encoders = memory_of_encoders(&context.output, &disk.folder, &recipe)?;
        let of_encoders = (encoders.0 > 0)
            .then(|| format!("the job also reserves {encoders} of host memory for text encoders"));
        for note in note.into_iter().chain(of_adapter).chain(of_encoders) {
            context.output.note(&note);
        }
        if has_sweep {
            context.output.note(
                "this is one run of the recipe without its `sweep`; `fleetune sweep RECIPE --dry-run` \
                 gives the memory of each trial and the duration of all",
            );
        }
        if let Sizer::Fleetune { model, device } = &sizer {
            unused_quantization_note(&disk.recipe()?, model).inspect(|it| context.output.note(it));
            recipe.unused_streaming_note(model, *device).inspect(|it| context.output.note(it));
        }
        if let Some(warning) = length_warning(&sizer, &recipe) {
            context.output.warn(&warning);
        }
        let report = report_of(&sizer, &recipe, &cards, encoders);
        let mut estimates = Estimates { report, fleet: None, prediction: Prediction::default() };
        if !self.gpu.is_empty() || self.vram.is_some() || context.output.mode == Mode::Quiet {
            return Ok(estimates);
        }
        let is_torch = matches!(sizer, Sizer::Torch { .. });
        if let Some(fleet) =
            find(if is_torch { Some(Device::Cuda) } else { chosen }, &recipe.requirements)
        {
            match self.on_fleet(&mut disk, sizer, &fleet, &mut fallback, encoders, &context.output)
            {
                Ok((report, prediction)) => {
                    estimates.fleet = Some(report);
                    estimates.prediction = prediction;
                }
                Err(failure) => note_absence(context, &failure),
            }
        }
        Ok(estimates)
    }

    /// Selects an estimator that takes the model, the recipe and the flags, with a note about it.
    fn sizer(
        &self,
        disk: &mut RecipeOnDisk,
        model: Model,
        device: Device,
        setting: TorchSetting,
    ) -> Result<(Sizer, Option<String>), Failure> {
        let fallback = model.fallback(setting).filter(|_| self.runtime.is_none());
        let mut check = |sizer: &Sizer| -> Result<Recipe, Failure> {
            if self.keys.is_gptq() && matches!(sizer, Sizer::Fleetune { .. }) {
                return Err(Failure::usage("--quantization gptq requires --runtime hf"));
            }
            // Each runtime completes the recipe with its own defaults.
            let given = disk.file.clone();
            let recipe = self.recipe_of(disk, sizer);
            disk.file = given;
            Ok(sizer.prepare(recipe?)?)
        };
        let chosen = model.sizer(self.runtime, device, setting);
        let chosen = chosen.and_then(|it| check(&it.0).map(|_| it));
        if let (Err(Failure::Error(why)), Some(sizer)) = (&chosen, fallback)
            && let Ok(recipe) = check(&sizer)
        {
            let note = format!("{}; sized with `--runtime hf` instead", why.message);
            // The warning already says why Fleetune's runtime refuses such rows.
            let note = length_warning(&sizer, &recipe).is_none().then_some(note);
            return Ok((sizer, note));
        }
        chosen
    }

    /// Sizes the job for the device and the GPUs of a fleet.
    fn on_fleet(
        &self,
        disk: &mut RecipeOnDisk,
        mut sizer: Sizer,
        fleet: &Fleet,
        fallback: &mut Option<QuantizedTraining>,
        encoders: ByteSize,
        output: &Output,
    ) -> Result<(EstimateReport, Prediction), Failure> {
        let agents = Targets::Fleet(Box::new(fleet.measured.idle()));
        match &mut sizer {
            Sizer::Fleetune { device, .. } => *device = fleet.device,
            Sizer::Torch { setting, .. } => *setting = self.setting(&agents.gpus()),
        }
        self.fit_storage(disk, &sizer, &agents, fallback, output)?;
        let (recipe, _) = self.prepared(disk, &sizer)?;
        let prediction = match &sizer {
            Sizer::Fleetune { model, .. } => {
                let waits = fleet.measured.idle().programs_note(model, &recipe, encoders);
                waits.inspect(|note| output.note(note));
                fleet.prediction(&recipe, model)
            }
            Sizer::Torch { .. } => Prediction::default(),
        };
        Ok((report_of(&sizer, &recipe, &agents, encoders), prediction))
    }

    /// Takes the `fallback` if the run fits none of the `targets` without it, as a submission does.
    fn fit_storage(
        &self,
        disk: &mut RecipeOnDisk,
        sizer: &Sizer,
        targets: &Targets,
        fallback: &mut Option<QuantizedTraining>,
        output: &Output,
    ) -> Result<(), Failure> {
        let (Some(_), Sizer::Fleetune { model, device }) = (&fallback, sizer) else {
            return Ok(());
        };
        let is_placed = targets.accepts(model, *device, &self.prepared(disk, sizer)?.0);
        if let Some(trained) = fallback.take_if(|_| !is_placed) {
            let reason = "with its base as stored, the run fits none of these GPUs";
            trained.apply(&mut disk.file, reason, output);
        }
        Ok(())
    }

    /// Reads the recipe, applies the flags, and reads its model. For `--model`, creates a minimal recipe.
    fn source(&self, context: &Context) -> Result<(RecipeOnDisk, Model), Failure> {
        let Some(name) = &self.model else {
            let mut disk = read_recipe(self.recipe.as_deref().unwrap_or(Path::new("")))?;
            self.keys.apply_to(&mut disk, &context.output)?;
            block_on_to_the_end(disk.fetch(context, ModelFiles::Configuration))?;
            let name = disk.file.model_name_or_path.clone().unwrap_or_default();
            let path = disk.resolve(&name);
            return self.with_model(context, disk, &name, &path);
        };
        let title: String = name.chars().filter(|c| !c.is_control()).take(100).collect();
        let file = RecipeKeys {
            name: Some(title),
            model_name_or_path: Some(name.clone()),
            dataset_name: Some(OneOrMany::One("-".into())),
            ..RecipeKeys::default()
        };
        let path = if has_known_sizes(name) {
            Path::new(name).to_owned()
        } else {
            named_path(context, Path::new(""), name.as_ref(), ModelFiles::Configuration)?
        };
        let mut disk = RecipeOnDisk::in_memory(file);
        self.keys.apply_to(&mut disk, &context.output)?;
        self.with_model(context, disk, name, &path)
    }

    /// Reads the model `name` at `path`, with its tower if the run has images.
    fn with_model(
        &self,
        context: &Context,
        mut disk: RecipeOnDisk,
        name: &str,
        path: &Path,
    ) -> Result<(RecipeOnDisk, Model), Failure> {
        let model = Model::read(name, path)?;
        // A known name stands for the text part, which takes no key about images.
        let has_key = first_image_key(&disk.file).is_some();
        let has_images = match &self.model {
            _ if self.images => true,
            _ if !images::can_see(name, path, &model) => false,
            _ if has_key && !path.exists() => true,
            Some(_) => has_key,
            None => images::has_images(context, &disk),
        };
        let model =
            if has_images { images::with_tower(context, &mut disk, name, path)? } else { model };
        Ok((disk, model))
    }

    /// Returns the recipe as `sizer` sizes it, and a note about the size of its `init_adapter`.
    fn prepared(
        &self,
        disk: &mut RecipeOnDisk,
        sizer: &Sizer,
    ) -> Result<(Recipe, Option<String>), Failure> {
        let recipe = sizer.prepare(self.recipe_of(disk, sizer)?)?;
        let Some(name) = &disk.file.init_adapter else { return Ok((recipe, None)) };
        let continued = ContinuedSize::of(sizer, &recipe, &disk.resolve(name));
        Ok((continued.recipe, continued.note))
    }

    /// Completes the recipe and validates it.
    fn recipe_of(&self, disk: &mut RecipeOnDisk, sizer: &Sizer) -> Result<Recipe, Failure> {
        if self.model.is_some() && !disk.file.kind().is_scripted() {
            disk.file.per_device_train_batch_size.get_or_insert(1);
            complete_online(&mut disk.file);
        }
        let full = disk.file.use_peft == Some(false);
        let ours = matches!(sizer, Sizer::Fleetune { .. });
        if self.model.is_some() && !disk.file.names_dtype() && (ours || !full) {
            // `dtype` alone would ask for floats.
            let is_packed =
                matches!(sizer, Sizer::Fleetune { model, .. } if has_packed_weights(model));
            let file = &mut disk.file;
            let asks_for_bits = [file.load_in_4bit, file.load_in_8bit].contains(&Some(true));
            let keeps_blocks = is_packed && !full && !asks_for_bits;
            *if keeps_blocks { &mut file.compute_dtype } else { &mut file.dtype } =
                Some(Dtype::Bfloat16);
        }
        match sizer {
            Sizer::Fleetune { model, device } => {
                Ok(disk.recipe()?.with_default_dtype(model, *device)?)
            }
            Sizer::Torch { .. } => disk.recipe(),
        }
    }

    fn setting(&self, gpus: &[Gpu]) -> TorchSetting {
        TorchSetting {
            attention: match self.attention {
                AttentionArg::Eager => Attention::Eager,
                AttentionArg::Sdpa => Attention::Sdpa,
                AttentionArg::Flash => Attention::Flash,
            },
            gptq: self.keys.is_gptq(),
            family: gpus.first().map_or_else(GpuClass::default, |gpu| GpuClass::of(&gpu.name)),
        }
    }
}

/// Reads a recipe. The error suggests `--model` if `path` may name a model.
fn read_recipe(path: &Path) -> Result<RecipeOnDisk, Failure> {
    let is_yaml = path.extension().is_some_and(|end| end == "yaml" || end == "yml");
    RecipeOnDisk::read(path).map_err(|failure| {
        if path.is_dir() || !(is_yaml || path.exists() || path == Path::new("-")) {
            failure.hint("check the path of the recipe, or give a model with --model")
        } else {
            failure
        }
    })
}

/// Returns a warning if rows exceed a model's learned positions. The estimate for transformers
/// accepts such rows.
fn length_warning(sizer: &Sizer, recipe: &Recipe) -> Option<String> {
    let Sizer::Torch { shape, .. } = sizer else { return None };
    let limit = shape.max_position_embeddings.filter(|_| shape.position_rows > 0)?;
    let length = recipe.data.max_length as u64;
    (length > limit).then(|| {
        format!(
            "no runtime can train this model on rows of {length} tokens, even if they fit in \
             memory; lower `max_length` to its {limit} positions"
        )
    })
}

/// Estimates a prepared recipe and compares it with `targets`. Its text `encoders` take that much host
/// memory.
pub(crate) fn report_of(
    sizer: &Sizer,
    recipe: &Recipe,
    targets: &Targets,
    encoders: ByteSize,
) -> EstimateReport {
    let (gpus, placed): (Vec<_>, Vec<_>) =
        targets.placed(sizer, recipe, encoders).into_iter().unzip();
    let need = sizer.size(recipe);
    let fit = |gpu| Fit::of(sizer, recipe, &need, gpu);
    let (device, useful) = match sizer {
        Sizer::Fleetune { device, .. } => (*device, sizer.useful(recipe)),
        Sizer::Torch { .. } => (Device::Cuda, need.total()),
    };
    EstimateReport {
        device,
        name: recipe.name.clone(),
        keys: recipe.keys().clone(),
        about: describe(sizer, recipe),
        need,
        useful,
        phases: sizer.phases(recipe),
        host: sizer.host(recipe),
        offloaded: Offloaded::of(sizer, recipe, &gpus),
        blocks: match sizer {
            Sizer::Fleetune { model, .. } => model.num_hidden_layers,
            Sizer::Torch { .. } => 0,
        },
        int8: Int8Report::of(sizer, recipe, &placed),
        placed,
        fits: gpus.into_iter().map(fit).collect(),
    }
}

/// Describes the model's size, the runtime, the micro-batch and the rank on one line.
fn describe(sizer: &Sizer, recipe: &Recipe) -> String {
    let (parameters, runtime) = match sizer {
        Sizer::Fleetune { model, device } => {
            let device = match device {
                Device::Cpu => "the CPU",
                Device::Cuda => "CUDA",
            };
            (model.parameters(), format!("fleetune on {device}"))
        }
        Sizer::Torch { shape, .. } => (shape.parameters(), "transformers and PEFT".to_owned()),
    };
    let rows = recipe.batching.micro_batch;
    let parameters = match parameters as f64 {
        many if many >= 1e9 => format!("{:.2} billion", many / 1e9),
        few => format!("{:.1} million", few / 1e6),
    };
    let length = recipe.data.max_length;
    let (rows, unit, tokens) = match recipe.objective.online() {
        None => (rows, "row", format!("{length} tokens")),
        Some(online) => {
            let answer = online.generation.max_completion_length;
            let tokens = format!("{answer} tokens to prompts of {}", length - answer);
            let rows = if recipe.kind().makes_rows() { online.generation.wave } else { rows };
            (rows * online.algorithm.answers_per_row(), "answer", tokens)
        }
    };
    let plural = if rows == 1 { "" } else { "s" };
    let dtype = match sizer {
        Sizer::Fleetune { model, .. } => {
            let kind = DtypeKind::of(recipe.clone().as_run_on(model).quantization);
            format!("; data type {}", kind.as_str())
        }
        Sizer::Torch { .. } => String::new(),
    };
    let rank = Key::named("r").and_then(|key| key.effective(recipe));
    let rank = rank.map(|rank| format!("; rank {rank}")).unwrap_or_default();
    let images = smaller_images(recipe).map(|text| format!("; {text}")).unwrap_or_default();
    let part = if images.is_empty() { "" } else { " besides the vision tower" };
    format!(
        "{parameters} parameters{part}, {runtime}, {rows} {unit}{plural} of {tokens} at a time{dtype}{rank}{images}"
    )
}
