//! Runs of two steps with tools and given turns: tokens, masks, metrics and gradients.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;

use fleetune_compute::Result;
use fleetune_data::Tokenizer;
use fleetune_shared::{RewardInput, RewardRequest, Scores, StepMetrics, TrainerEvent};
use fleetune_train::Observer;
use fleetune_train::result_cache::KnownHashes;
use fleetune_train::run::train_with;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::ids;
use super::online_fixture::{Fixture, assert_metrics, assert_near, read_tensors};
use crate::lookup_tool::{LOOKUP, toolbox};
use crate::{Scenario, fixture};

const TOLERANCE: f64 = 1e-4;
/// Tokens that ` Be brief.` adds to a prompt.
const OBSERVATION_TOKENS: u64 = 9;

#[derive(Deserialize)]
struct Case {
    name: String,
    args: Map<String, Value>,
    rows: Vec<Value>,
    /// Contents of the messages of tools, for each completion.
    results: Vec<Vec<String>>,
    /// Metrics of each step.
    logs: Vec<Value>,
}

impl Case {
    fn has_environment(&self) -> bool {
        self.name == "environment"
    }

    /// Returns the keys of the run, with `changes`.
    fn recipe(&self, changes: &Value) -> Value {
        let mut keys = json!({
            "task": if self.name == "rloo" { "rloo" } else { "grpo" }, "dataset_format": "auto",
            "rewards": [{"command": ["score"], "name": "reward"}], "use_peft": false,
            "gradient_accumulation_steps": 1,
        });
        match self.has_environment() {
            true => keys["environment_factory"] = "lookup.py:Shelf".into(),
            false => keys["tools"] = json!(["lookup.py:lookup"]),
        }
        keys.as_object_mut().unwrap().extend(self.args.clone());
        keys.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        if self.has_environment() {
            // TRL counts an observation as part of the prompt.
            let limit = keys["max_completion_length"].as_u64().unwrap();
            keys["max_completion_length"] = (limit + OBSERVATION_TOKENS).into();
        }
        keys
    }

    fn run(&self, completions: &[Completion], changes: &Value) -> (Scenario, Replay) {
        let folder = tempfile::tempdir().unwrap();
        let rows = folder.path().join("rows.jsonl");
        std::fs::write(&rows, String::from_iter(self.rows.iter().map(|row| format!("{row}\n"))))
            .unwrap();
        let run = Scenario::new(&fixture("tools/model"), &rows, self.recipe(changes));
        let iterations_max = self.args.get("max_tool_calling_iterations").and_then(Value::as_u64);
        let tools = toolbox(LOOKUP, self.has_environment(), iterations_max.map(|it| it as usize));
        let mut replay = Replay::new(completions);
        train_with(&run.order, &KnownHashes::default(), Some(&tools), &mut replay).unwrap();
        (run, replay)
    }
}

/// A completion in TRL's run.
struct Completion {
    prompt: Vec<u32>,
    ids: Vec<u32>,
    /// TRL's `tool_mask`: 1 for the model's tokens, 0 for those of results.
    mask: Vec<u32>,
}

impl Completion {
    fn all_of(trl: &Fixture, case: &str) -> Vec<Self> {
        let [prompts, completions, masks] = ["prompts", "completions", "masks"].map(|part| {
            let [tokens, lengths] =
                ["completions", "lengths"].map(|it| &trl.tensors[&format!("{case}.{part}.{it}.0")]);
            let mut rest = &tokens[..];
            Vec::from_iter(lengths.iter().map(|it| ids(rest.split_off(..*it as usize).unwrap())))
        });
        let parts = prompts.into_iter().zip(completions).zip(masks);
        parts.map(|((prompt, ids), mask)| Self { prompt, ids, mask }).collect()
    }

    /// Returns the runs of tokens with this value of the mask.
    fn runs(&self, value: u32) -> Vec<Range<usize>> {
        let (mut runs, mut end) = (Vec::new(), 0);
        for run in self.mask.chunk_by(PartialEq::eq) {
            end += run.len();
            runs.extend((run[0] == value).then_some(end - run.len()..end));
        }
        runs
    }
}

/// Observer that gives the turns and rewards of TRL's run, and refuses any context that TRL did not have.
struct Replay {
    tokenizer: Tokenizer,
    /// Turns by the tokens before them, in the order of the completions.
    turns: HashMap<Vec<u32>, VecDeque<Vec<u32>>>,
    /// Completions of the last generation, as the reward got them.
    rewarded: Vec<RewardInput>,
    steps: Vec<StepMetrics>,
}

impl Replay {
    fn new(completions: &[Completion]) -> Self {
        let mut turns = HashMap::<_, VecDeque<_>>::new();
        for it in completions {
            for turn in it.runs(1) {
                let context = [&it.prompt, &it.ids[..turn.start]].concat();
                turns.entry(context).or_default().push_back(it.ids[turn].to_vec());
            }
        }
        let tokenizer = Tokenizer::load(&fixture("tools/model")).unwrap();
        Self { tokenizer, turns, rewarded: Vec::new(), steps: Vec::new() }
    }

    fn turn_after(&mut self, context: &[u32]) -> Vec<u32> {
        let Some(turns) = self.turns.get_mut(context) else {
            panic!("TRL has no turn after {:?}", self.tokenizer.decode(context))
        };
        // Each generation has the same turns.
        turns.rotate_left(1);
        turns.back().unwrap().clone()
    }
}

impl Observer for Replay {
    fn event(&mut self, event: TrainerEvent) {
        if let TrainerEvent::Step(metrics) = event {
            crate::assert_known(&metrics);
            self.steps.push(metrics);
        }
    }

    fn external_rewards(&mut self, request: &RewardRequest) -> Result<Option<Vec<Scores>>> {
        let judged = |answer: &RewardInput| {
            let ids = &answer.completion_ids;
            let count = ids.len() as f64;
            Some(-0.02 * count - f64::from(ids.iter().sum::<u32>()) / count / 512.0)
        };
        self.rewarded.clone_from(&request.answers);
        Ok(Some(vec![request.answers.iter().map(judged).collect()]))
    }

    fn answers(&mut self, contexts: &[&[u32]]) -> Option<Vec<Vec<u32>>> {
        Some(contexts.iter().map(|context| self.turn_after(context)).collect())
    }
}

/// Adds the one malformed call among the `completions` to the metrics of TRL, which counts neither it nor its failure.
fn with_malformed_call(mut log: Value, completions: usize) -> Value {
    let [calls, failures] = ["tools/call_frequency", "tools/failure_frequency"];
    if let Some((frequency, share)) = log[calls].as_f64().zip(log[failures].as_f64()) {
        let run = frequency * completions as f64;
        log[calls] = ((run + 1.0) / completions as f64).into();
        log[failures] = ((share * run + 1.0) / (run + 1.0)).into();
    }
    log
}

/// Repeats the run `name`. Metrics that begin with one of `others` are not compared.
fn assert_follows(name: &str, others: &[&str]) {
    let trl = Fixture::read("tools");
    let case = Case::deserialize(trl.cases.iter().find(|it| it["name"] == name).unwrap()).unwrap();
    let completions = Completion::all_of(&trl, name);
    let (_, replay) = case.run(&completions, &json!({}));
    assert_eq!((replay.rewarded.len(), replay.steps.len()), (completions.len(), case.logs.len()));

    for ((ours, theirs), results) in replay.rewarded.iter().zip(&completions).zip(&case.results) {
        let episode = ours.episode().unwrap();
        assert_eq!(ours.completion_ids, theirs.ids, "{episode:?}");
        assert_eq!(episode.result_tokens, theirs.runs(0), "{episode:?}");
        let of_tools = episode.messages.iter().filter(|it| it["role"] == "tool");
        assert!(of_tools.map(|it| it["content"].as_str().unwrap()).eq(results), "{episode:?}");
    }
    for (step, log) in replay.steps.iter().zip(&case.logs) {
        let mut found = step.extra.clone();
        let own = [
            ("step", step.step as f64),
            ("loss", step.loss),
            ("grad_norm", step.grad_norm),
            ("learning_rate", step.learning_rate),
        ];
        found.extend(own.map(|(name, value)| (name.to_owned(), value)));
        let log = with_malformed_call(log.clone(), completions.len());
        assert_metrics(&format!("{name}, step {}", step.step), &found, &log, others, TOLERANCE);
    }
    // One step of SGD at the rate 1 moves each parameter by its gradient.
    let (run, _) = case.run(&completions, &json!({"max_steps": 1, "learning_rate": 1.0}));
    let [first, last] =
        [&run.order.model, &run.order.out].map(|it| read_tensors(&it.join("model.safetensors")));
    for (parameter, expected) in trl.below(&format!("{name}.grad.")) {
        let found =
            Vec::from_iter(first[parameter].iter().zip(&last[parameter]).map(|(a, b)| a - b));
        assert_near(&format!("{name}: {parameter}"), &found, expected, TOLERANCE);
    }
}

#[test]
fn grpo_with_tools_follows_trl() {
    assert_follows("dapo", &[]);
}

#[test]
fn results_have_no_kl_penalty() {
    assert_follows("kl", &[]);
}

#[test]
fn calls_beyond_the_iterations_end_an_episode_as_in_trl() {
    assert_follows("one_iteration", &[]);
}

#[test]
fn results_that_fill_a_completion_truncate_it_as_in_trl() {
    assert_follows("filled", &[]);
}

#[test]
fn an_environment_observes_and_rewards_as_in_trl() {
    assert_follows("environment", &[]);
}

#[test]
fn rloo_with_tools_follows_trl_on_the_same_tokens_with_unlabelled_results() {
    // TRL's RLOO knows no results, so these metrics count their tokens.
    assert_follows("rloo", &["completions/", "entropy", "kl", "num_tokens"]);
}
