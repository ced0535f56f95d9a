//! Images in evaluations, in `task: generate` and in rollouts.

use std::fs;
use std::io::Cursor;
use std::path::{Path, PathBuf};

use fleetune_compute::Result;
use fleetune_images::encode::png;
use fleetune_shared::recipe::Prompting;
use fleetune_shared::vision::Size;
use fleetune_shared::{
    Artifact, Device, EvalOrder, FileName, Recipe, RewardRequest, Scores, TrainSummary,
    TrainerEvent,
};
use fleetune_train::tasks::images::task_tokens;
use fleetune_train::tasks::{Candidate, EvalOptions, Evaluator, TaskSet, evaluate_with};
use fleetune_train::{Observer, train};
use serde_json::{Value, json};

use crate::{Scenario, Watch, fixture};

const ADAPTER: &str = "adapter_model.safetensors";

fn qwen(path: &str) -> PathBuf {
    fixture(&format!("vision/qwen3_5/{path}"))
}

fn json_in(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

fn lines_in(path: &Path) -> Vec<Value> {
    let text = fs::read_to_string(path).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn write_rows(folder: &Path, rows: &[Value]) -> PathBuf {
    let path = folder.join("rows.jsonl");
    fs::write(&path, Vec::from_iter(rows.iter().map(Value::to_string)).join("\n")).unwrap();
    path
}

/// Returns the order to evaluate the base on the rows at `data`, into the folder `out` in `folder`.
fn eval_order(data: &Path, folder: &Path) -> EvalOrder {
    EvalOrder {
        model: qwen("model"),
        adapter: None,
        data: data.into(),
        max_new_tokens: 2,
        out: folder.join("out"),
        device: Device::Cpu,
        quantization: None,
        memory_bytes_limit: None,
    }
}

fn evaluated(data: &Path, options: &EvalOptions, folder: &Path) -> Result<TrainSummary> {
    evaluate_with(&eval_order(data, folder), options, &mut Watch::default())
}

fn saved_answers(rows: &[Value], options: &EvalOptions) -> Vec<Value> {
    let folder = tempfile::tempdir().unwrap();
    evaluated(&write_rows(folder.path(), rows), options, folder.path()).unwrap();
    lines_in(&folder.path().join("out").join(Artifact::ANSWERS))
}

#[test]
fn the_loss_of_an_evaluated_row_is_that_of_transformers() {
    let folder = tempfile::tempdir().unwrap();
    let mut options = EvalOptions::default();
    options.limit = Some(1);
    let found = evaluated(&qwen("rows.jsonl"), &options, folder.path()).unwrap().results["loss"];
    let wanted = json_in(&qwen("reference.json"))["rows"][0]["loss"].as_f64().unwrap();
    assert!((found / wanted - 1.0).abs() < 1e-4, "{found} and {wanted}");
}

#[test]
fn choices_that_differ_only_in_their_image_have_other_likelihoods_and_hashes() {
    let folder = tempfile::tempdir().unwrap();
    let paths = [0_u8, 255].map(|level| {
        let path = folder.path().join(format!("{level}.png"));
        let file = png(Size { width: 16, height: 16 }, &[level; 16 * 16 * 3]).unwrap();
        fs::write(&path, file).unwrap();
        path
    });
    let rows = paths.each_ref().map(
        |path| json!({"question": "Which?", "choices": ["red", "blue"], "answer": 0, "image": path}),
    );
    let saved = saved_answers(&rows, &EvalOptions::default());
    assert_ne!(saved[0]["log_likelihoods"], saved[1]["log_likelihoods"]);
    assert_ne!(saved[0]["row_hash"], saved[1]["row_hash"]);
    let hash = blake3::hash(&fs::read(&paths[1]).unwrap()).to_string();
    assert_eq!(saved[1]["images"], json!([{"blake3": hash, "path": paths[1]}]));
}

/// Only the first choice runs the tower.
#[test]
fn the_likelihood_of_a_choice_does_not_depend_on_its_place() {
    let image = qwen("images/rows-0.png");
    let rows = [["red", "blue"], ["blue", "red"]].map(
        |choices| json!({"question": "Which?", "choices": choices, "answer": 0, "image": image}),
    );
    let saved = saved_answers(&rows, &EvalOptions::default());
    let of = |row: usize, choice: usize| saved[row]["log_likelihoods"][choice].as_f64().unwrap();
    assert_eq!([of(0, 0), of(0, 1)], [of(1, 1), of(1, 0)]);
}

#[test]
fn progress_moves_before_an_answer_ends() {
    let folder = tempfile::tempdir().unwrap();
    let image = qwen("images/rows-0.png");
    let rows =
        ["Which?", "Which!"].map(|it| json!({"question": it, "answer": "a", "image": image}));
    let order = eval_order(&write_rows(folder.path(), &rows), folder.path());
    let (options, lines, mut seen) = (EvalOptions::default(), Cursor::new(Vec::new()), Vec::new());
    let candidate = Candidate::read_all(&order, &options, &[None]).unwrap().remove(0);
    let mut evaluator = Evaluator::load(&order, &options).unwrap();
    let mut on_progress = |done: usize, total: usize| seen.push((done, total));
    evaluator.measure(candidate, lines, &mut Watch::default(), &mut on_progress).unwrap();
    seen.retain(|(done, _)| *done > 0);
    seen.dedup();
    // The total is the number of rows, whose answers end together.
    assert_eq!(seen, [(1, 2), (2, 2)]);
}

#[test]
fn a_recipe_sizes_the_images_of_an_evaluation() {
    let rows = [json!({"question": "Which?", "answer": "a", "image": qwen("images/rows-0.png")})];
    let mut options = EvalOptions::default();
    let usual = saved_answers(&rows, &options).remove(0);
    assert_eq!(usual["prompt"].as_str().unwrap().matches("<|image_pad|>").count(), 1);
    let recipe = "model_name_or_path: m\ndataset_name: d\nimage_max_pixels: 512";
    options.recipe = Some(Recipe::read(recipe).unwrap());
    let smaller = saved_answers(&rows, &options).remove(0);
    let tokens = |answer: &Value| answer["prompt_token_ids"].as_array().unwrap().len();
    assert!(tokens(&smaller) < tokens(&usual));
}

#[test]
fn a_preview_counts_images() {
    let (rows, options) = (qwen("rows.jsonl"), EvalOptions::default());
    let tasks = TaskSet::preview(&rows, &Prompting::default(), &options).unwrap();
    assert!(task_tokens(&tasks, &options, None).unwrap() > 3 * 1_120);
}

#[test]
fn a_cut_image_is_named_before_any_answer() {
    let folder = tempfile::tempdir().unwrap();
    let image = "cut-short.jpg";
    fs::copy(fixture("vision/pixels/cut-short.jpg"), folder.path().join(image)).unwrap();
    let rows =
        write_rows(folder.path(), &[json!({"question": "?", "answer": "a", "image": image})]);
    let refusal = evaluated(&rows, &EvalOptions::default(), folder.path()).unwrap_err().to_string();
    assert!(refusal.contains("line 1") && refusal.contains("cut-short.jpg"), "{refusal}");
}

#[test]
fn generated_rows_name_their_images_from_any_folder() {
    let keys = json!({"task": "generate", "dataset_format": null, "train_sampling_strategy": null,
        "max_length": null, "max_completion_length": 2});
    let run = Scenario::new(&qwen("model"), &qwen("rows.jsonl"), keys);
    run.run().0.unwrap();
    let mut row = lines_in(&run.order.out.join(FileName::of_rows(0).as_str())).remove(0);
    let path = Path::new(row["images"][0].as_str().unwrap());
    assert!(path.is_absolute());
    assert_eq!(fs::read(path).unwrap(), fs::read(qwen("images/rows-0.png")).unwrap());
    assert_eq!(row["messages"][0]["content"][0]["image"], row["images"][0]);

    // A random model does not end its answers.
    row["finish_reason"] = json!("stop");
    row["completion"] = json!("a");
    row["messages"][1] = json!({"role": "assistant", "content": "a"});
    let rows = write_rows(run.out.path(), &[row]);
    let keys = json!({"dataset_format": "auto", "max_steps": 1, "per_device_train_batch_size": 1});
    let summary = Scenario::new(&qwen("model"), &rows, keys).run().0.unwrap();
    assert!(summary.tokens > 15, "{}", summary.tokens);
}

/// Observer that scores an answer by its place, and can give the answers itself.
#[derive(Default)]
struct Places {
    watch: Watch,
    requests: Vec<RewardRequest>,
    answer: Option<Vec<u32>>,
}

impl Observer for Places {
    fn event(&mut self, event: TrainerEvent) {
        self.watch.event(event);
    }

    fn stop_requested(&self) -> bool {
        self.watch.stop_requested()
    }

    fn external_rewards(&mut self, request: &RewardRequest) -> Result<Option<Vec<Scores>>> {
        self.requests.push(request.clone());
        Ok(Some(vec![(0..request.answers.len()).map(|at| Some(at as f64)).collect()]))
    }

    fn answers(&mut self, prompts: &[&[u32]]) -> Option<Vec<Vec<u32>>> {
        Some(vec![self.answer.clone()?; prompts.len()])
    }
}

fn rollout(own: &Value) -> Scenario {
    let mut keys = json!({"dataset_format": "auto", "rewards": [{"command": ["score"]}], "max_steps": 1,
        "max_length": 160, "max_completion_length": 3, "per_device_train_batch_size": 2, "temperature": 1.0});
    keys.as_object_mut().unwrap().extend(own.as_object().unwrap().clone());
    Scenario::new(&qwen("model"), &qwen("rows.jsonl"), keys)
}

#[test]
fn sampling_learning_and_rewards_all_get_the_images() {
    for keys in [
        json!({"task": "grpo", "num_generations": 2, "beta": 0.1}),
        json!({"task": "rloo", "num_generations": 2}),
        json!({"task": "online_dpo"}),
        json!({"task": "ppo", "num_ppo_epochs": 1}),
    ] {
        let mut observer = Places::default();
        let run = rollout(&keys);
        train(&run.order, &mut observer).unwrap();
        let difference = observer.watch.steps()[0].extra["sampling/sampling_logp_difference/max"];
        assert!(difference < 1e-3, "{keys}: {difference}");
        let input = &observer.requests[0];
        let first = &input.answers[0];
        let hash = first.columns["images"][0]["blake3"].as_str().unwrap();
        let url = input.images[hash].as_str().unwrap();
        assert!(url.starts_with("data:image/png;base64,"), "{keys}");
    }
}

/// Returns GRPO that trains the tower, and takes two steps on each prompt.
fn tower_rollout(steps: u64) -> Scenario {
    rollout(&json!({
        "task": "grpo", "num_generations": 2, "num_iterations": 2, "max_steps": steps, "save_steps": 1, "save_total_limit": 3,
        "freeze_vision_tower": false, "learning_rate": 1e-2, "lr_scheduler_type": "constant",
        "warmup_steps": 0,
    }))
}

#[test]
fn a_step_without_images_leaves_the_tower_as_it_is() {
    // The first prompt has an image, and the second has none.
    let run = tower_rollout(3);
    train(&run.order, &mut Places::default()).unwrap();
    let [first, second, third] = ["checkpoint-1", "checkpoint-2", "."].map(|folder| {
        let path = run.order.out.join(folder).join(ADAPTER);
        let all = candle_core::safetensors::load(path, &candle_core::Device::Cpu).unwrap();
        let pair = &all["base_model.model.model.visual.blocks.0.attn.qkv.lora_B.weight"];
        pair.to_vec2::<f32>().unwrap()
    });
    assert_ne!(first, second);
    assert_eq!(second, third);
}

#[test]
fn a_rollout_resumes_between_two_steps_on_the_same_images() {
    let whole = tower_rollout(2);
    train(&whole.order, &mut Places::default()).unwrap();
    let mut run = tower_rollout(2);
    let mut stopping = Places::default();
    stopping.watch.stop_after = Some(1);
    train(&run.order, &mut stopping).unwrap_err();
    run.order.resume_from = Some(run.order.out.clone());
    let mut resumed = Places::default();
    train(&run.order, &mut resumed).unwrap();
    assert_eq!(resumed.watch.steps().len(), 1);
    assert!(run.bytes(ADAPTER) == whole.bytes(ADAPTER));
}

#[test]
fn tasks_with_images_are_measured_in_a_training_on_text() {
    let folder = tempfile::tempdir().unwrap();
    let mut task = lines_in(&qwen("rows.jsonl")).remove(0);
    task["images"] = json!([qwen("images/rows-0.png")]);
    let tasks = folder.path().join("tasks.jsonl");
    fs::write(&tasks, task.to_string()).unwrap();
    let rows = write_rows(folder.path(), &[json!({"text": "Red and blue are two colours."})]);
    // The only step hardly changes the model.
    let keys = json!({
        "dataset_format": "auto", "eval_dataset": "rows.jsonl", "eval_tasks": "tasks.jsonl",
        "eval_max_new_tokens": 2, "eval_steps": 1, "max_steps": 1, "per_device_train_batch_size": 1,
        "learning_rate": 1e-8,
    });
    let mut run = Scenario::new(&qwen("model"), &rows, keys);
    (run.order.data.held_out, run.order.data.tasks) = (vec![rows], Some(tasks));
    let found = run.steps()[0].extra["eval_tasks_loss"];
    let wanted = json_in(&qwen("reference.json"))["rows"][0]["loss"].as_f64().unwrap();
    assert!((found / wanted - 1.0).abs() < 1e-4, "{found} and {wanted}");
}

#[test]
fn an_image_token_in_an_answer_stays_text() {
    let id = json_in(&qwen("model/config.json"))["image_token_id"].as_u64().unwrap() as u32;
    let mut observer = Places { answer: Some(vec![id, id]), ..Places::default() };
    let run = rollout(&json!({"task": "grpo", "num_generations": 2}));
    train(&run.order, &mut observer).unwrap();
    assert_eq!(observer.watch.steps()[0].supervised_tokens, 4);
}

#[test]
fn a_reward_model_is_refused_before_any_answer() {
    let run =
        rollout(&json!({"task": "grpo", "num_generations": 2, "rewards": [{"model": "scorer"}]}));
    let refusal = run.refusal();
    assert!(
        refusal.contains("reward model scorer: it cannot score prompts with images"),
        "{refusal}"
    );
}
