//! The key `eval_do_sample`: sampled completions, and their KL divergence from the initial weights.

use std::collections::BTreeSet;
use std::path::Path;

use fleetune_compute::Result;
use fleetune_data::batch::TokenRow;
use fleetune_data::{IGNORED, Row};
use fleetune_model::generate::{AdaptedModel, LoadedAdapter};
use fleetune_model::{Model, adapter};
use fleetune_shared::{RewardRequest, Scores, StepMetrics, TrainerEvent};
use fleetune_train::{Observer, train};
use serde_json::{Value, json};

use crate::{Scenario, fixture};

const KL: &str = "eval_objective/kl";
const PROMPTS: [&str; 4] = ["The sea", "A ship", "The wind", "A sail"];

/// Observer that keeps the tokens of the last evaluation's completions.
#[derive(Default)]
struct Samples {
    steps: Vec<StepMetrics>,
    ids: Vec<Vec<u32>>,
}

impl Observer for Samples {
    fn event(&mut self, event: TrainerEvent) {
        if let TrainerEvent::Step(metrics) = event {
            self.steps.push(metrics);
        }
    }

    fn external_scorers(&mut self, request: &RewardRequest) -> Result<Option<Vec<Scores>>> {
        self.ids = request.answers.iter().map(|it| it.completion_ids.clone()).collect();
        Ok(Some(vec![vec![Some(0.0); self.ids.len()]]))
    }
}

/// Returns two steps of DPO, each with an evaluation.
fn scenario(more: &Value) -> Scenario {
    let mut keys = json!({
        "task": "dpo", "dataset_format": null, "max_length": 64, "max_steps": 2,
        "learning_rate": 1e-2, "per_device_train_batch_size": 2, "eval_dataset": "rows.jsonl",
        "eval_steps": 1, "scorers": ["json"], "eval_max_new_tokens": 6, "eval_do_sample": true,
        "load_best_model_at_end": false,
    });
    keys.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let mut run = Scenario::new(&fixture("models/tiny-llama"), Path::new(""), keys);
    let pair = |prompt| json!({"prompt": prompt, "chosen": " is calm", "rejected": " no"});
    let path = run.out.path().join("rows.jsonl");
    std::fs::write(&path, PROMPTS.map(|prompt| pair(prompt).to_string()).join("\n")).unwrap();
    run.order.data = path.clone().into();
    run.order.data.held_out.push(path);
    run
}

#[test]
fn the_divergence_is_that_of_the_samples_from_the_initial_adapter() {
    let first = scenario(&json!({"eval_do_sample": null}));
    assert!(!first.steps()[1].extra.contains_key(KL));
    let scorers = json!([{"command": ["judge"], "name": "liked"}]);
    let mut run = scenario(&json!({"init_adapter": "first", "scorers": scorers}));
    run.order.init_adapter = Some(first.order.out.clone());
    let mut samples = Samples::default();
    train(&run.order, &mut samples).unwrap();
    assert_eq!(samples.steps[0].extra[&format!("initial_{KL}")], 0.0);
    assert_eq!(BTreeSet::from_iter(&samples.ids).len(), PROMPTS.len());

    let answers = String::from_utf8(run.bytes("eval_answers.jsonl")).unwrap();
    let rows = Vec::from_iter(answers.lines().zip(&samples.ids).map(|(line, ids)| {
        let answer: Value = line.parse().unwrap();
        let prompt: Vec<u32> = serde_json::from_value(answer["prompt_token_ids"].clone()).unwrap();
        let mut labels = vec![IGNORED; prompt.len()];
        labels.extend(ids.iter().copied().map(i64::from));
        TokenRow::from(Row { input_ids: [prompt, ids.clone()].concat(), labels })
    }));
    let model = Model::load(&run.order.model).unwrap();
    let [own, reference] = [&run, &first].map(|it| {
        let loaded = LoadedAdapter::new(&model, adapter::load(&it.order.out).unwrap()).unwrap();
        let weights = AdaptedModel { model: &model, adapter: Some(&loaded) };
        weights.log_likelihoods(&rows, 0).unwrap().iter().map(|it| it.sum).sum::<f64>()
    });
    let (found, expected) = (samples.steps[1].extra[KL], (own - reference) / rows.len() as f64);
    assert!(expected.abs() > 1e-3 && (found - expected).abs() < 1e-4, "{found} {expected}");
}

#[test]
fn sampling_changes_no_weight_and_a_resumed_run_keeps_its_reference() {
    for (use_peft, file) in [(true, "adapter_model.safetensors"), (false, "model.safetensors")] {
        let keys = json!({"use_peft": use_peft});
        let (whole, mut stopped) = (scenario(&keys), scenario(&keys));
        let greedy = scenario(&json!({"use_peft": use_peft, "eval_do_sample": false}));
        let expected = whole.steps()[1].extra[KL];
        assert_ne!(expected, 0.0);
        greedy.steps();
        assert_eq!(whole.bytes(file), greedy.bytes(file));
        assert_ne!(whole.bytes("eval_answers.jsonl"), greedy.bytes("eval_answers.jsonl"));

        stopped.order.resume_from = Some(stopped.order.out.clone());
        stopped.run_until(Some(1)).0.unwrap_err();
        assert_eq!(stopped.steps().last().unwrap().extra[KL], expected);
    }
}
