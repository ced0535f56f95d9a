//! Completions with a common prompt. The shared part is computed once, and the results are the same
//! as for separate rows.

use crate::Host;
use candle_core::Tensor;
use fleetune_compute::ops::int8::Products;
use fleetune_data::batch::{TokenBatch, TokenRow};
use fleetune_data::{IGNORED, Row};
use fleetune_model::score::last_tokens;
use fleetune_model::{Model, Policy};
use fleetune_spec::recipe::Quantization;

use crate::gradients::{adapted, attach, lora, noise_like};
use crate::passes::Passes;
use crate::{fixture, norm, relative};

/// Returns a row with `prompt` tokens that depend on `seed`, then `answer` tokens that depend on
/// `seed` and `which`.
fn row(seed: u32, which: u32, prompt: usize, answer: usize) -> Row {
    let id = |mixed: u32| 1 + (mixed.wrapping_mul(2_654_435_761) >> 7) % 61;
    let prompt = (0..prompt as u32).map(|i| (id(1000 * seed + i), IGNORED));
    let answer = (0..answer as u32).map(|i| id(1000 * seed + 300 * (which + 1) + i));
    let (input_ids, labels) = prompt.chain(answer.map(|id| (id, i64::from(id)))).unzip();
    Row { input_ids, labels }
}

/// Returns four pairs of rows:
///
/// - a prompt and completions that are longer than a query tile
/// - a short prompt
/// - no common prefix
/// - completions that start with the same tokens
fn answers() -> Vec<Row> {
    let mut rows = vec![
        row(1, 0, 210, 130),
        row(1, 1, 210, 220),
        row(2, 0, 2, 7),
        row(2, 1, 2, 3),
        row(3, 0, 5, 4),
        row(4, 0, 9, 4),
        row(5, 0, 30, 12),
        row(5, 1, 30, 9),
    ];
    let (alike, with) = (rows[7].input_ids[30..33].to_vec(), 30..33);
    rows[6].input_ids.splice(with.clone(), alike.clone());
    rows[6].labels.splice(with, alike.into_iter().map(i64::from));
    rows
}

/// Returns the same pairs without and with a shared prefix.
fn layouts() -> [TokenBatch; 2] {
    let rows: Vec<_> = answers().into_iter().map(TokenRow::from).collect();
    let [difference, once] = [TokenBatch::of(&rows), TokenBatch::from_groups(rows.chunks(2))];
    assert_eq!((once.supervised(), once.tokens()), (difference.supervised(), difference.tokens()));
    assert_eq!(difference.tokens_computed() - once.tokens_computed(), 209 + 1 + 29);
    [difference, once]
}

fn gradients(model: &mut Model) -> Vec<(String, Tensor)> {
    let of = |t: &fleetune_model::Trainable| Some((t.name.clone(), t.grad.as_ref()?.host()));
    let gradients = model.trainables().filter_map(of).collect();
    model.clear_gradients();
    gradients
}

/// Checks that both layouts give the same results. `limits` are the absolute limit for
/// log-probabilities, in nats, and the relative limit for gradients.
pub(crate) fn assert_the_same(what: &str, model: &mut Model, limits: (f64, f64)) {
    let near = |a: &[f64], b: &[f64]| {
        assert_eq!(a.len(), b.len());
        for (a, b) in a.iter().zip(b) {
            assert!((a - b).abs() < limits.0, "{what}: {a} {b}");
        }
    };
    let [difference, once] = layouts();
    for policy in [Policy::Learning, Policy::Base] {
        let [a, b] = [&difference, &once]
            .map(|batch| model.token_logps(batch, policy, Products::Float, true).unwrap());
        near(&a.logps, &b.logps);
        near(&a.collisions, &b.collisions);
    }
    let pull = |i: usize| if i.is_multiple_of(3) { -0.5 } else { 0.1 + i as f64 / 1e3 };
    let mut pulled = |batch| {
        let told = |tokens: fleetune_model::TokenLogps| {
            let pulls = (0..tokens.logps.len()).map(pull).collect();
            Ok((tokens.logps, pulls))
        };
        let logps = model.forward_backward_logps(batch, false, told).unwrap();
        (logps, gradients(model))
    };
    let [(a, expected), (b, found)] = [&difference, &once].map(&mut pulled);
    near(&a, &b);
    for ((name, expected), (_, found)) in expected.iter().zip(&found) {
        assert!(norm(expected) > 0.0, "{name}");
        let error = relative(found, expected);
        assert!(error < limits.1, "{what}: gradient of {name} is off by {error:e}");
    }
}

#[test]
#[ignore = "slow"]
fn a_prompt_that_answers_share_is_computed_once() {
    for name in ["tiny-llama", "tiny-mistral", "tiny-qwen2-windowed", "tiny-gemma2", "tiny-gemma3"]
    {
        assert_the_same(name, &mut adapted(name, &lora(&[])), (1e-5, 1e-5));
    }
    let mut full = Model::load(&fixture("models/tiny-llama-tied")).unwrap();
    full.train_full();
    assert_the_same("full", &mut full, (1e-5, 1e-5));
}

/// Full training also compares the gradients of the recurrences' own parameters.
#[test]
#[ignore = "slow"]
fn recurrent_layers_continue_from_a_shared_prompt() {
    for name in ["qwen3_5-text", "lfm2-untied", "nemotron_h-dense", "granite_hybrid-dense"] {
        let mut model = Model::load(&fixture(&format!("families/{name}/model"))).unwrap();
        model.train_full();
        assert_the_same(name, &mut model, (1e-4, 1e-4));
    }
}

#[test]
fn recurrent_layers_share_a_prompt_in_bf16() {
    let base = fixture("families/qwen3_5-text/model");
    let mut model = Model::load_as(&base, Quantization::Bfloat16).unwrap();
    attach(&mut model, &lora(&[]));
    assert_the_same("bf16", &mut model, (1e-2, 2e-2));
}

/// The gradient of a shared prompt has one more rounding step, at another position.
#[test]
fn and_in_bf16_to_the_precision_of_its_numbers() {
    let base = fixture("models/tiny-llama");
    let mut model = Model::load_as(&base, Quantization::Bfloat16).unwrap();
    attach(&mut model, &lora(&[]));
    assert_the_same("bf16", &mut model, (1e-2, 2e-2));
}

#[test]
fn scores_of_answers_that_share_a_prompt_are_their_own() {
    let mut model = adapted("tiny-llama", &lora(&[]));
    model.add_score_head(None, 3).unwrap();
    for (i, trainable) in model.trainables_mut().enumerate() {
        let noise = noise_like(i as u64 + 90, &trainable.value, 0.2);
        trainable.value = (trainable.value.host() + noise).unwrap().into();
    }
    let pulls = [0.7, -0.4, 1.1, 0.2, -0.9, 0.3, 0.5, -0.6];
    let [(a, expected), (b, found)] = layouts().map(|batch| {
        let told = |scores: &[f64]| Ok((scores.to_vec(), pulls.to_vec()));
        let scores = model.forward_backward_scored_at(&batch, &last_tokens(&batch), told).unwrap();
        assert_eq!(scores, model.scores(&batch).unwrap());
        (scores, gradients(&mut model))
    });
    for (a, b) in a.iter().zip(&b) {
        assert!((a - b).abs() < 1e-5, "{a} {b}");
    }
    for ((name, expected), (_, found)) in expected.iter().zip(&found) {
        let error = relative(found, expected);
        assert!(error < 1e-5, "gradient of {name} is off by {error:e}");
    }
}
