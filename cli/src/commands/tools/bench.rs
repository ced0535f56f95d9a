//! `fleetune bench`.

use std::path::PathBuf;

use clap::Args;
use fleetune_compute::threads;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::settings::scorer::HasScorers;
use fleetune_shared::recipe::settings::tools::HasTools;
use fleetune_shared::{FailureKind, TrainerEvent};
use fleetune_train::Observer;
use fleetune_train::bench::image_rows::write_image_rows;
use fleetune_train::bench::{bench, synthetic_size, write_rows};
use serde_json::{Map, Value, json};

use crate::Failure;
use crate::commands::options::device::DeviceArg;
use crate::commands::options::method::{Method, TASKS, complete_online};
use crate::context::Context;
use crate::fleet::scratch_folder;
use crate::output::{BenchResult, Output, Progress, sanitize};
use crate::recipe::{RecipeOnDisk, ResolvedRecipe, SetArgs, local_path};

/// Measure the speed of whole training steps.
///
/// It runs on this machine, and measures memory too. Rows come from --data, or are synthetic with
/// --seq tokens each, all of which are trained on. A task that generates completions gives half of
/// the tokens to the prompt, and rewards a completion's length.
#[derive(Debug, Args)]
pub(crate) struct Bench {
    /// Device to compute on
    #[arg(long, default_value = "auto")]
    device: DeviceArg,
    /// A whole model: a folder, a GGUF file, a name of the Hugging Face hub, or a result such as 7
    #[arg(value_name = "MODEL")]
    model: PathBuf,
    /// Training method
    #[arg(long, value_enum, default_value = "lora", value_name = "METHOD")]
    method: Method,
    /// Training objective [default: sft]
    #[arg(long, value_name = "TASK", value_parser = TASKS)]
    task: Option<String>,
    /// Maximum tokens in a row; longer rows are truncated
    #[arg(long, default_value = "512", value_name = "TOKENS")]
    seq: u64,
    /// Rows in a micro-batch
    #[arg(long, default_value = "4", value_name = "ROWS")]
    micro_batch: u64,
    /// Data type of the base weights: float32 or bfloat16 [default: the recipe's]
    #[arg(long)]
    dtype: Option<String>,
    /// Rank of the adapter
    #[arg(long, default_value = "16")]
    rank: u64,
    /// Training rows, as in a recipe's `dataset_name`
    #[arg(long, value_name = "FILE")]
    data: Option<String>,
    /// Give each synthetic row a few words and a square image with this side, instead of --seq tokens
    #[arg(long, value_name = "PIXELS", conflicts_with = "data", value_parser = clap::value_parser!(u16).range(1..=4096))]
    image_size: Option<u16>,
    /// Measured steps
    #[arg(long, default_value = "5", value_parser = clap::value_parser!(u64).range(1..1_000_000))]
    steps: u64,
    /// Warm-up steps before the measured ones
    #[arg(long, default_value = "1", value_name = "STEPS", value_parser = clap::value_parser!(u64).range(0..1_000_000))]
    warm: u64,
    #[command(flatten)]
    set: SetArgs,
}

impl Bench {
    pub(crate) fn run(mut self, context: &Context) -> Result<(), Failure> {
        self.model = local_path(context, &self.model)?;
        let work = scratch_folder()?;
        let synthetic = work.path().join("rows.jsonl");
        let data = match &self.data {
            Some(data) => data.clone(),
            None => synthetic.to_string_lossy().into_owned(),
        };
        let disk = RecipeOnDisk::in_memory(self.recipe(&data, &context.output)?);
        disk.file.require_standalone().map_err(Failure::usage)?;
        let recipe = disk.recipe()?;
        if !recipe.kind().trains() {
            return Err(Failure::usage(
                "bench measures training, and `task: generate` trains nothing",
            ));
        }
        if recipe.all_scorers().any(|it| it.is_relayed()) {
            return Err(Failure::usage(
                "bench calls no `command`, `http` or `judge` of `rewards` or `scorers`; leave them out, or use `fleetune train`",
            ));
        }
        if recipe.tools().is_some() {
            return Err(Failure::usage(
                "bench runs no `tools` and no `environment_factory`; leave them out, or use `fleetune train`",
            ));
        }
        if let Some(side) = self.image_size {
            let (rows, _) = synthetic_size(&recipe);
            write_image_rows(&synthetic, &recipe.objective, rows, side.into())?;
        } else if self.data.is_none() {
            // Every step trains on the same rows.
            let (rows, tokens) = synthetic_size(&recipe);
            let vocab_size = fleetune_model::spec_of(&self.model)?.head_rows();
            write_rows(&synthetic, &recipe.objective, rows, tokens, vocab_size)?;
        }
        let device = self.device.resolve(&context.output);
        let planned = ResolvedRecipe::new(&disk, recipe)?.for_device(device)?;
        let mut order = planned.order(work.path().join("out"), device)?;
        // A token cache from an earlier run would hide the time for tokenising.
        order.data.cache = None;
        let name = order.recipe.name.clone();
        let mut watcher = Watcher { progress: Progress::steps(&context.output, &name), total: 0 };
        threads::join_pool();
        let found = bench(&order, self.warm, context.begun, &mut watcher).map_err(|error| {
            match error.kind() {
                kind @ FailureKind::OutOfMemory => Failure::from_trainer(kind, error.to_string()),
                _ => error.into(),
            }
        })?;
        watcher.progress.clear();
        let keys = RecipeKeys { vision: None, ..order.recipe.keys().clone() };
        context.output.show(&BenchResult { recipe: &keys, found: &found })
    }

    /// Builds the recipe that the flags describe.
    fn recipe(&self, data: &str, output: &Output) -> Result<RecipeKeys, Failure> {
        let mut keys = Map::new();
        let mut set = |more: Value| {
            if let Value::Object(more) = more {
                keys.extend(more);
            }
        };
        set(json!({
            "name": "bench",
            "model_name_or_path": self.model,
            "dataset_name": data,
            "max_length": self.seq,
            "over_length": "truncate",
            "per_device_train_batch_size": self.micro_batch,
            "max_steps": self.warm + self.steps,
            "save_steps": 0,
            "allow_imprecise_gradient": true,
        }));
        if self.method.is_low_rank() {
            set(json!({"r": self.rank, "lora_alpha": 2 * self.rank}));
        }
        if let Some(dtype) = &self.dtype {
            set(json!({"dtype": dtype}));
        }
        set(self.method.keys_with(self.task.as_deref()));
        let file = RecipeKeys::from_value(Value::Object(keys))?;
        let mut file = self.set.changes()?.apply(&file)?.announced(output);
        complete_online(&mut file);
        let names_length = file.max_new_tokens.or(file.response_length).is_some();
        if file.task.unwrap_or_default().is_online() && !names_length {
            file.max_completion_length.get_or_insert(file.max_length.unwrap_or(self.seq) / 2);
        }
        Ok(file)
    }
}

/// Observer that shows the progress of a run.
struct Watcher {
    progress: Progress,
    total: u64,
}

impl Observer for Watcher {
    fn event(&mut self, event: TrainerEvent) {
        match event {
            TrainerEvent::Log { message } => self.progress.note(&sanitize(&message)),
            TrainerEvent::Started { steps_total, .. } => self.total = steps_total,
            TrainerEvent::Step(metrics) => {
                let speed = format!("{:.0} tokens/s", metrics.tokens_per_second);
                self.progress.at(metrics.step, self.total, &speed);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::{Parser, ValueEnum};
    use fleetune_shared::Recipe;
    use fleetune_shared::recipe::{Quantization, RecipeError};

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        bench: Bench,
    }

    fn recipe(flags: &str) -> Result<Recipe, Failure> {
        let words = "bench m".split(' ').chain(flags.split(' ').filter(|w| !w.is_empty()));
        let file = Line::try_parse_from(words)
            .unwrap()
            .bench
            .recipe("rows.jsonl", &Context::local().output)?;
        Recipe::try_from(file).map_err(|error: RecipeError| error.into())
    }

    #[test]
    fn flags_become_the_keys_of_a_recipe() {
        let recipe = recipe(
            "--method qlora --seq 256 --micro-batch 2 --rank 8 --steps 3 --warm 2 --set packing=true --set r=4",
        );
        let recipe = recipe.unwrap();
        assert!(matches!(recipe.quantization, Quantization::FourBit(four) if four.double));
        let file = recipe.keys();
        assert_eq!((file.max_length, file.per_device_train_batch_size), (Some(256), Some(2)));
        assert_eq!((file.max_steps, file.packing), (Some(5), Some(true)));
        assert_eq!((file.r, file.lora_alpha), (Some(4), Some(16.0)), "--set has the last word");
    }

    #[test]
    fn every_method_is_a_recipe() {
        for method in Method::value_variants() {
            let name = method.to_possible_value().unwrap();
            let found = recipe(&format!("--method {}", name.get_name()));
            assert!(found.is_ok(), "{method:?}: {found:?}");
        }
    }

    #[test]
    fn every_task_combines_with_a_method() {
        for task in TASKS {
            let found = recipe(&format!("--method qlora --task {task}")).unwrap();
            assert!(matches!(found.quantization, Quantization::FourBit(_)), "{task}");
            assert_eq!(json!(found.keys().task.unwrap_or_default()), task);
        }
    }

    #[test]
    fn a_mistake_is_the_recipes_own() {
        let message = |flags: &str| match recipe(flags) {
            Err(Failure::Error(report)) => report.message,
            other => panic!("{flags}: {other:?}"),
        };
        assert!(message("--set packin=true").contains("did you mean `packing`"));
        assert!(message("--dtype float17").contains("`dtype`"));
        assert!(message("--set packing").contains("expected KEY=VALUE"));
    }
}
