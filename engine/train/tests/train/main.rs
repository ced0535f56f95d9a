//! Complete runs through the public `train`, compared with other libraries and with interrupted
//! runs.

mod bf16;
mod curves;
mod custom_loop;
mod ends;
mod evaluation;
mod experts;
mod families;
mod fp16;
mod full_size;
mod generation;
mod gpu_passes;
mod gpus;
mod image_answers;
mod images;
mod int8;
mod interruption;
mod leakage;
mod lookup_tool;
mod marked_templates;
mod memory_savers;
mod names;
mod objective;
mod offloading;
mod online;
mod online_parity;
mod online_passes;
mod precision;
mod preference;
mod preflight;
mod quantised_bases;
mod references;
mod run;
mod sampled_evaluation;
mod scorers;
mod shared_prompts;
mod smollm2;
mod sparse_model;
mod starts;
mod streaming;
mod tasks;
mod text_scores;
mod text_tokens;
mod tool_formats;
mod tool_runs;
mod weights;
mod whole_scores;
mod workers;

use std::path::{Path, PathBuf};

use fleetune_compute::{EngineError, Result};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::known_metrics::KnownMetric;
use fleetune_shared::{
    Artifact, BasicError, BlobHash, ByteSize, Device, Recipe, StepMetrics, TrainOrder,
    TrainSummary, TrainerEvent,
};
use fleetune_train::{Observer, train};
use serde_json::{Value, json};

/// All values of `optim`.
const OPTIMIZERS: [&str; 9] = [
    "adamw_torch",
    "adamw_anyprecision",
    "adamw_8bit",
    "paged_adamw_32bit",
    "paged_adamw_8bit",
    "adafactor",
    "lion_32bit",
    "lion_8bit",
    "sgd",
];

/// Returns the path of a file or folder in `tests/fixtures`.
fn fixture(path: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "../..", "tests", "fixtures", path].iter().collect()
}

/// Returns the device of all runs. `FLEETUNE_TEST_DEVICE=cuda` selects a GPU, or the
/// stand-in of `scripts/stand-in-driver`.
fn device() -> Device {
    match std::env::var("FLEETUNE_TEST_DEVICE").as_deref() {
        Ok("cuda") => Device::Cuda,
        _ => Device::Cpu,
    }
}

/// Observer that records all events and requests a stop after the step `stop_after`.
#[derive(Default)]
struct Watch {
    events: Vec<TrainerEvent>,
    stop_after: Option<u64>,
}

/// Fails for a metric that the manual would lack.
fn assert_known(metrics: &StepMetrics) {
    for name in json!(metrics).as_object().unwrap().keys() {
        // The manual has one entry for all scorers, and these tests use only `json`.
        let name = &name.replace("eval_json", "eval_NAME");
        assert!(KnownMetric::named(name).is_some(), "add `{name}` to `METRIC_GROUPS`");
    }
}

impl Observer for Watch {
    fn event(&mut self, event: TrainerEvent) {
        if let TrainerEvent::Step(metrics) = &event {
            assert_known(metrics);
        }
        self.events.push(event);
    }

    fn stop_requested(&self) -> bool {
        self.stop_after.is_some_and(|step| self.steps().last().is_some_and(|m| m.step >= step))
    }
}

impl Watch {
    fn steps(&self) -> Vec<&StepMetrics> {
        let steps = self.events.iter().filter_map(|event| match event {
            TrainerEvent::Step(metrics) => Some(metrics),
            _ => None,
        });
        steps.collect()
    }

    fn logged(&self, part: &str) -> bool {
        let has = |e: &_| matches!(e, TrainerEvent::Log { message } if message.contains(part));
        self.events.iter().any(has)
    }
}

/// Training run in a temporary folder, on tokenised rows in file order.
struct Scenario {
    out: tempfile::TempDir,
    order: TrainOrder,
}

impl Scenario {
    fn new(model: &Path, rows: &Path, recipe: Value) -> Self {
        let mut keys = json!({
            "model_name_or_path": "base",
            "dataset_name": "rows.jsonl",
            "dataset_format": "tokenized",
            "train_sampling_strategy": "sequential",
            "max_length": 512,
        });
        let keys_of_story = keys.as_object_mut().unwrap();
        keys_of_story.extend(recipe.as_object().unwrap().clone());
        let out = tempfile::tempdir().unwrap();
        let order = TrainOrder {
            recipe: Recipe::read(&keys.to_string()).unwrap(),
            model: model.into(),
            data: rows.to_path_buf().into(),
            init_adapter: None,
            out: out.path().join("out"),
            resume_from: None,
            device: device(),
            memory_bytes_limit: None,
            memory_bytes_budget: None,
            pause_at: None,
            reward_models: Vec::new(),
        };
        Self { out, order }
    }

    /// Returns a run of tiny Llama on the twenty rows of the reference runs.
    fn tiny(recipe: Value) -> Self {
        let rows = fixture("train/tiny-llama/rows.jsonl");
        Self::new(&fixture("models/tiny-llama"), &rows, recipe)
    }

    /// Ends the run after `steps` steps, with a checkpoint. The learning rate must not depend on
    /// the number of steps.
    fn shorten(&mut self, steps: u64) {
        let (max_steps, save_steps) = (Some(steps as i64), Some(steps));
        let file = RecipeKeys { max_steps, save_steps, ..self.order.recipe.keys().clone() };
        self.order.recipe = file.try_into().unwrap();
    }

    /// Removes `key` from the state of the first checkpoint, as if an older version had written it.
    fn forget(&self, key: &str) {
        let checkpoint = self.order.out.join("checkpoint-1");
        let mut state: Value =
            serde_json::from_slice(&self.bytes("checkpoint-1/state.json")).unwrap();
        state.as_object_mut().unwrap().remove(key).unwrap();
        let text = state.to_string();
        std::fs::write(checkpoint.join("state.json"), &text).unwrap();
        let mut manifest: Artifact =
            serde_json::from_slice(&self.bytes("checkpoint-1/manifest.json")).unwrap();
        for file in manifest.files.iter_mut().filter(|it| it.name.as_str() == "state.json") {
            file.blob = BlobHash(*blake3::hash(text.as_bytes()).as_bytes());
            file.bytes = ByteSize(text.len() as u64);
        }
        std::fs::write(checkpoint.join("manifest.json"), json!(manifest).to_string()).unwrap();
    }

    fn run(&self) -> (Result<TrainSummary>, Watch) {
        self.run_until(None)
    }

    fn run_until(&self, stop_after: Option<u64>) -> (Result<TrainSummary>, Watch) {
        let mut watch = Watch { stop_after, ..Watch::default() };
        (train(&self.order, &mut watch), watch)
    }

    /// Runs to the end and returns the metrics of all steps.
    fn steps(&self) -> Vec<StepMetrics> {
        let (summary, watch) = self.run();
        summary.unwrap();
        watch.steps().into_iter().cloned().collect()
    }

    fn refusal(&self) -> String {
        let error = self.run().0.unwrap_err();
        assert!(matches!(error, EngineError::Basic(BasicError::Input(_))), "{error}");
        error.to_string()
    }

    fn bytes(&self, file: &str) -> Vec<u8> {
        std::fs::read(self.order.out.join(file)).unwrap()
    }

    fn has(&self, file: &str) -> bool {
        self.order.out.join(file).exists()
    }
}
