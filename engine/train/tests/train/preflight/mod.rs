//! The preflight against the trainer: both refuse the same orders.

mod drawn;
mod images;
mod large;
mod mistakes;
mod reports;
mod resumed;
mod unused_rows;

use std::fs;
use std::path::{Path, PathBuf};

use fleetune_shared::{BasicError, DataFiles, Device, EvalOrder, Recipe, TrainOrder};
use fleetune_train::preflight::Preflight;
use fleetune_train::{EngineError, Result, train};
use serde_json::{Value, json};

use crate::{Watch, fixture};

/// Folder with rows of every layout. The paths of recipes are relative to it.
struct Files(tempfile::TempDir);

impl Files {
    fn new() -> Self {
        let files = Self(tempfile::tempdir().unwrap());
        let turn = |role: &str, i: usize| json!({"role": role, "content": "sea ".repeat(i + 1)});
        let layouts: [(&str, &dyn Fn(usize) -> Value); 14] = [
            ("chats", &|i| json!({"messages": [turn("user", i), turn("assistant", 0)]})),
            ("texts", &|i| json!({"text": "The sea. ".repeat(i + 1)})),
            ("classes", &|i| json!({"text": "Calm?", "category": i})),
            (
                "pairs",
                &|i| json!({"prompt": format!("{i} is"), "chosen": " wet", "rejected": " dry"}),
            ),
            (
                "judged",
                &|i| json!({"prompt": format!("{i} is"), "completion": " wet", "label": i < 3}),
            ),
            ("questions", &|i| json!({"question": format!("{i} + 0?"), "answer": i})),
            ("unanswered", &|i| json!({"question": format!("{i}?"), "answer": null})),
            (
                "choices",
                &|i| json!({"question": "It is", "choices": ["wet", "dry"], "answer": i % 2}),
            ),
            ("long", &|_| json!({"question": "sea ".repeat(600), "answer": "wet"})),
            ("ids", &|i| json!({"input_ids": vec![5 + i; 3 + 2 * i]})),
            ("high_ids", &|i| json!({"input_ids": [5, 6, 100 * i]})),
            (
                "pair_ids",
                &|i| json!({"prompt_ids": [5, 6 + i], "chosen_ids": [7, 8], "rejected_ids": [9]}),
            ),
            (
                "judged_ids",
                &|i| json!({"prompt_ids": [5, 6 + i], "completion_ids": [7], "label": i < 3}),
            ),
            ("prompt_ids", &|i| json!({"prompt_ids": [5, 6 + i], "answer": i})),
        ];
        for (name, row) in layouts {
            files.write(name, (0..6).map(row));
        }
        files
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, rows: impl Iterator<Item = Value>) {
        let lines = Vec::from_iter(rows.map(|row| row.to_string()));
        fs::write(self.path(name), lines.join("\n")).unwrap();
    }

    /// Returns a folder that no other order has.
    fn fresh(&self) -> PathBuf {
        tempfile::tempdir_in(&self.0).unwrap().keep()
    }

    fn copy(&self, folder: &Path) -> PathBuf {
        let copy = self.fresh();
        for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
            fs::copy(entry.path(), copy.join(entry.file_name())).unwrap();
        }
        copy
    }

    /// Returns the order for one step of tiny Llama on chats, with other `keys`.
    fn order(&self, keys: &Value) -> Result<TrainOrder> {
        let usual = json!({"model_name_or_path": tiny(), "dataset_name": "chats", "max_steps": 1});
        let keys = with(usual, keys);
        let recipe =
            Recipe::read(&keys.to_string()).map_err(|e| EngineError::input(e.to_string()))?;
        let path = |key: &str| keys[key].as_str().map(|name| self.path(name));
        let scorers = recipe.objective.online().into_iter().flat_map(|it| it.reward_models());
        let reward_models = scorers.map(|name| self.path(name)).collect();
        Ok(TrainOrder {
            model: self.path(&recipe.model),
            data: DataFiles {
                sets: recipe.data.paths.iter().map(|name| vec![self.path(name)]).collect(),
                held_out: Vec::from_iter(path("eval_dataset")),
                tasks: path("eval_tasks"),
                ..DataFiles::default()
            },
            init_adapter: path("init_adapter"),
            reward_models,
            out: self.fresh(),
            resume_from: None,
            device: Device::Cpu,
            memory_bytes_limit: None,
            memory_bytes_budget: None,
            pause_at: None,
            recipe,
        })
    }

    fn evaluation(&self, model: PathBuf, adapter: Option<PathBuf>, rows: &str) -> EvalOrder {
        EvalOrder {
            model,
            adapter,
            data: self.path(rows),
            max_new_tokens: 2,
            out: self.fresh(),
            device: Device::Cpu,
            quantization: None,
            memory_bytes_limit: None,
        }
    }

    /// Runs a recipe, and returns the folder of its result.
    fn trained(&self, keys: &Value) -> PathBuf {
        let order = self.order(keys).unwrap();
        train(&order, &mut Watch::default()).unwrap();
        order.out
    }

    /// Returns the notes of a recipe that the preflight accepts.
    fn notes(&self, keys: &Value) -> String {
        Preflight::default().training(&self.order(keys).unwrap()).unwrap().notes().join("\n")
    }

    /// Asserts that preflight and trainer both refuse a recipe with `cause`.
    #[track_caller]
    fn refuses(&self, keys: &Value, cause: &str) {
        let order = self.order(keys).unwrap();
        assert_refused(Preflight::default().training(&order), cause);
        assert_refused(train(&order, &mut Watch::default()), cause);
    }
}

fn tiny() -> PathBuf {
    fixture("models/tiny-llama")
}

fn with(mut keys: Value, others: &Value) -> Value {
    keys.as_object_mut().unwrap().extend(others.as_object().unwrap().clone());
    keys
}

fn grpo(keys: &Value) -> Value {
    let usual = json!({
        "task": "grpo", "dataset_name": "questions", "rewards": [{"exact_match": "answer"}],
        "num_generations": 2, "per_device_train_batch_size": 2, "max_completion_length": 2,
    });
    with(usual, keys)
}

#[track_caller]
fn assert_refused<T>(verdict: Result<T>, cause: &str) {
    let error = verdict.err();
    let is_it =
        matches!(&error, Some(EngineError::Basic(BasicError::Input(it))) if it.contains(cause));
    assert!(is_it, "expected {cause:?}, found {error:?}");
}
