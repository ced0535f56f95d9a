//! The key `scorers`: in training, in checks and in `fleetune eval`.

use std::io::Cursor;
use std::path::{Path, PathBuf};

use fleetune_compute::Result;
use fleetune_shared::recipe::validate::scorers::ScorerList;
use fleetune_shared::{Device, EvalOrder, RewardRequest, Scores, StepMetrics, TrainerEvent};
use fleetune_train::preflight::Preflight;
use fleetune_train::tasks::options::set_scorers;
use fleetune_train::tasks::{Candidate, EvalOptions, Evaluator};
use fleetune_train::{EngineError, Observer, train};
use serde_json::{Value, json};

use crate::{Scenario, fixture};

/// Observer whose external scorer likes step 2, and whose external reward is the first token.
#[derive(Default)]
pub(crate) struct Judge {
    pub(crate) steps: Vec<StepMetrics>,
    log: String,
    fails_at: Option<u64>,
}

impl Observer for Judge {
    fn event(&mut self, event: TrainerEvent) {
        match event {
            TrainerEvent::Step(metrics) => self.steps.push(metrics),
            TrainerEvent::Log { message } => self.log += &message,
            _ => {}
        }
    }

    fn external_rewards(&mut self, request: &RewardRequest) -> Result<Option<Vec<Scores>>> {
        let first = request.answers.iter().map(|it| Some(f64::from(it.completion_ids[0])));
        Ok(Some(vec![first.collect()]))
    }

    fn external_scorers(&mut self, request: &RewardRequest) -> Result<Option<Vec<Scores>>> {
        if self.fails_at == Some(request.step) {
            return Err(EngineError::input("scorer `liked`: no luck"));
        }
        Ok(Some(vec![vec![Some(f64::from(request.step == 2)); request.answers.len()]]))
    }
}

fn file(rows: impl IntoIterator<Item = Value>) -> (tempfile::TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("rows.jsonl");
    let text: String = rows.into_iter().map(|row| format!("{row}\n")).collect();
    std::fs::write(&path, text).unwrap();
    (folder, path)
}

/// Returns a run that evaluates after each step.
fn scenario(rows: &Path, more: Value) -> Scenario {
    let mut keys = json!({
        "dataset_format": "auto", "eval_steps": 1, "max_steps": 1, "max_length": 96,
        "learning_rate": 1e-2, "eval_max_new_tokens": 6, "per_device_train_batch_size": 2,
    });
    keys.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let mut run = Scenario::new(&fixture("models/tiny-llama"), rows, keys);
    run.order.data.held_out.extend(more.get("eval_dataset").map(|_| rows.to_owned()));
    run
}

fn lines(bytes: &[u8]) -> Vec<Value> {
    std::str::from_utf8(bytes).unwrap().lines().map(|line| line.parse().unwrap()).collect()
}

/// Returns the metrics and the answers that `fleetune eval` has for a run's result.
fn evaluated(run: &Scenario, rows: &Path, scorers: Vec<Value>) -> (Vec<(String, f64)>, Vec<Value>) {
    let order = EvalOrder {
        model: run.order.model.clone(),
        adapter: None,
        data: rows.into(),
        max_new_tokens: 6,
        out: PathBuf::new(),
        device: Device::Cpu,
        quantization: None,
        memory_bytes_limit: None,
    };
    let mut options = EvalOptions::default();
    set_scorers(&mut options, ScorerList::read(scorers).unwrap());
    let adapters = [Some(run.order.out.clone())];
    let candidate = Candidate::read_all(&order, &options, &adapters).unwrap().remove(0);
    let mut evaluator = Evaluator::load(&order, &options).unwrap();
    let mut answers = Cursor::new(Vec::new());
    let report = evaluator.measure(candidate, &mut answers, &mut Judge::default(), &mut |_, _| {});
    (report.unwrap().values, lines(answers.get_ref()))
}

#[test]
fn the_first_scorer_selects_the_weights_and_eval_gives_the_same_values() {
    let row = |output: &str| json!({"instruction": "Calm?", "output": output, "Depth": 7});
    let (_folder, rows) = file([row("Yes"), row(&"No, ".repeat(8))]);
    let builtins = vec![
        json!({"expression": "completion_ids | sum", "name": "tokenSum"}),
        json!({"expression": "1 if answer | trim == output | trim and Depth == 7 else 0", "name": "columns"}),
        json!("exact_match"),
    ];
    let scorers = [vec![json!({"command": ["judge"], "name": "liked"})], builtins.clone()].concat();
    let keys = json!({
        "eval_dataset": "rows.jsonl", "scorers": scorers, "max_steps": 3,
        "load_best_model_at_end": true,
    });
    let (run, mut judge) = (scenario(&rows, keys.clone()), Judge::default());
    let best = train(&run.order, &mut judge).unwrap().best.unwrap();
    assert_eq!((best.step, best.metric.as_str(), best.value), (2, "eval_liked", 1.0));
    assert_eq!(judge.steps[0].extra["initial_eval_columns"], 1.0);
    assert!(judge.log.contains("count as wrong: 1 of 2"), "{}", judge.log);

    let (values, answers) = evaluated(&run, &rows, builtins);
    for (at, name) in ["tokenSum", "columns", "exact_match"].into_iter().enumerate() {
        assert_eq!(values[at], (name.to_owned(), judge.steps[1].extra[&format!("eval_{name}")]));
    }
    let kept = lines(&run.bytes("eval_answers.jsonl"));
    let names = Vec::from_iter(kept[1]["scores"].as_object().unwrap().keys());
    assert_eq!(names, ["liked", "tokenSum", "columns", "exact_match"]);
    assert_eq!(kept[1]["scores"]["tokenSum"], answers[1]["scores"]["tokenSum"]);
    // The long row counts as wrong, and scorers change no other metric.
    assert!(answers[0]["correct"].is_boolean() && answers[1]["correct"] == false);
    let (plain, plain_answers) = evaluated(&run, &rows, Vec::new());
    assert!(plain_answers.len() == 2 && plain.iter().all(|it| values.contains(it)), "{plain:?}");

    let run = scenario(&rows, keys);
    let mut judge = Judge { fails_at: Some(1), ..Judge::default() };
    let error = train(&run.order, &mut judge).unwrap_err().to_string();
    assert!(error.contains("no luck") && run.has("checkpoint-1") && judge.steps.is_empty());
}

#[test]
fn every_task_scores_its_own_held_out_rows() {
    let online = json!({
        "task": "grpo", "rewards": [{"command": ["reward"]}], "num_generations": 2,
        "max_completion_length": 4,
    });
    let pair =
        |n: u64| json!({"prompt": format!("{n}?"), "chosen": " a", "rejected": " b", "n": n});
    let vote =
        |n: u64| json!({"prompt": format!("{n}?"), "completion": " a", "label": true, "n": n});
    let question = |n: u64| json!({"prompt": format!("{n}?"), "answer": "a", "n": n});
    for (mut keys, rows) in [
        (json!({"task": "dpo"}), Vec::from_iter((0..6).map(pair))),
        (json!({"task": "kto"}), Vec::from_iter((0..6).map(vote))),
        (online, Vec::from_iter((0..6).map(question))),
    ] {
        let (_folder, rows) = file(rows);
        keys["test_split_size"] = json!(3);
        keys["scorers"] = json!([
            {"expression": "n if answer | trim == 'a' else -1", "name": "number"},
            {"command": ["judge"], "name": "liked"},
        ]);
        let (run, mut judge) = (scenario(&rows, keys.clone()), Judge::default());
        train(&run.order, &mut judge).unwrap();
        let kept = lines(&run.bytes("eval_answers.jsonl"));
        assert_eq!((kept.len(), judge.steps[0].extra["eval_liked"]), (3, 0.0), "{keys}");
        for line in kept {
            let number = line["scores"]["number"].as_f64().unwrap();
            assert_eq!(line["question"], format!("{number}?"), "{keys}");
        }
    }
}

#[test]
fn a_check_finds_a_missing_column() {
    let (_folder, rows) = file([json!({"instruction": "Calm?", "output": "Yes"})]);
    let scorers = json!([{"exact_match": "sql", "name": "same"}]);
    let run = scenario(&rows, json!({"eval_dataset": "rows.jsonl", "scorers": scorers}));
    let error = Preflight::default().training(&run.order).unwrap_err().to_string();
    assert!(error.contains("scorer `same`: the data has no column `sql`"), "{error}");
}
