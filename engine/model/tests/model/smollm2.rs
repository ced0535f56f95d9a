//! The real SmolLM2-135M-Instruct model from its GGUF file (`scripts/fetch-smollm2`).

use std::collections::BTreeMap;

use fleetune_data::{Conversation, Question};
use fleetune_model::generate::generator::load_generator_by;
use fleetune_model::generate::{ConversationCache, End, Settings};
use fleetune_model::{KvCache, Model};
use fleetune_test_support::smollm2;
use serde::Deserialize;

use crate::fixture;

#[derive(Deserialize)]
struct Reference {
    ids: Vec<u32>,
    /// Logits of every 768th vocabulary entry.
    logits: Vec<Vec<f64>>,
    log_sum_exp: Vec<f64>,
    best: Vec<usize>,
}

#[test]
#[ignore = "needs scripts/fetch-smollm2"]
fn smollm2_gives_the_logits_of_transformers() {
    let path = smollm2();
    let model = Model::load(&path).unwrap();
    let text = std::fs::read_to_string(fixture("logits/smollm2.json")).unwrap();
    let prompts: BTreeMap<String, Reference> = serde_json::from_str(&text).unwrap();
    let mut worst = 0.0_f64;
    for (prompt, expected) in prompts {
        let logits =
            model.logits(&expected.ids).unwrap().to_cpu().unwrap().to_vec2::<f32>().unwrap();
        for (t, row) in logits.iter().enumerate() {
            for (i, x) in expected.logits[t].iter().enumerate() {
                worst = worst.max((f64::from(row[i * 768]) - x).abs());
            }
            let max = row.iter().copied().fold(f32::MIN, f32::max);
            let sum: f64 = row.iter().map(|x| f64::from(x - max).exp()).sum();
            worst = worst.max((f64::from(max) + sum.ln() - expected.log_sum_exp[t]).abs());
            assert_eq!(row.iter().position(|x| *x == max), Some(expected.best[t]), "{prompt} {t}");
        }
    }
    eprintln!("largest difference of a logit: {worst:e}");
    assert!(worst < 1e-4, "logits are off by {worst:e}");
}

#[test]
#[ignore = "needs scripts/fetch-smollm2"]
fn the_model_answers_as_in_transformers() {
    let path = smollm2();
    let generator = load_generator_by(&path, None, false, || Model::load(&path)).unwrap();
    assert_eq!(generator.stop_ids(), [2]);
    let mut told = String::new();
    let question = Question::Chat(Conversation::question("What is the capital of France?"));
    let settings = Settings { max_new_tokens: 24, ..Settings::default() };
    let mut memory = ConversationCache::default();
    let answer = generator
        .respond(&question, &settings, &mut memory, |parts| told += &parts.content)
        .unwrap();
    assert_eq!(answer.reply.content, "The capital of France is Paris.");
    assert_eq!(answer.ids, [504, 3575, 282, 4649, 314, 7042, 30, 2]);
    assert_eq!((told, answer.end), (answer.reply.content, End::Stop));
}

#[test]
#[ignore = "needs scripts/fetch-smollm2"]
fn rounded_inputs_keep_the_logits_near_those_of_transformers() {
    let model = Model::load_for_generation(&smollm2()).unwrap();
    let text = std::fs::read_to_string(fixture("logits/smollm2.json")).unwrap();
    let mut errors = Vec::new();
    for expected in serde_json::from_str::<BTreeMap<String, Reference>>(&text).unwrap().values() {
        let mut cache = KvCache::new();
        for (id, logits) in expected.ids.iter().zip(&expected.logits) {
            let found: Vec<f32> = model.step(&[*id], &mut cache).unwrap().to_vec1().unwrap();
            let found = found.iter().step_by(768).map(|logit| f64::from(*logit));
            errors.extend(found.zip(logits).map(|(found, expected)| (found - expected).abs()));
        }
    }
    let mean = errors.iter().sum::<f64>() / errors.len() as f64;
    eprintln!("mean difference of a logit: {mean}");
    assert!(mean < 0.3, "logits are off by {mean} on average");
}
