//! The passes of GPT-2, GPT-NeoX and Phi-2: LayerNorm, learned positions, parallel blocks and the bias of
//! the head. `families` compares them with transformers.

use fleetune_model::score::last_tokens;
use fleetune_model::{Model, adapter, save_adapter};
use fleetune_spec::recipe::{LoraBias, Quantization};
use fleetune_spec::{AdapterConfig, DecodeLimits};
use serde_json::json;

use crate::decoding::{
    ROOMY, alone, assert_as_in_training, decode, prepare, prompt, scoring, with_three_more_tokens,
};
use crate::gradients::{agrees_with_finite_differences, attach, examples_of, lora, noise_like};
use crate::pairs::assert_the_same;
use crate::passes::Passes;
use crate::{Host, norm};

const FAMILIES: [&str; 3] = ["gpt2", "gpt_neox", "phi"];
/// Odd, as that of GPT-2.
const VOCAB: usize = 67;
const CONTEXT: u32 = 448;

fn random(family: &str, how: Quantization) -> Model {
    let mut config = match family {
        "gpt2" => json!({"n_embd": 32, "n_layer": 2, "n_head": 2, "n_positions": CONTEXT}),
        _ => json!({
            "hidden_size": 32, "intermediate_size": 64, "num_hidden_layers": 2,
            "num_attention_heads": 2, "max_position_embeddings": CONTEXT,
        }),
    };
    config["model_type"] = family.into();
    config["vocab_size"] = VOCAB.into();
    config["bos_token_id"] = 0.into();
    config["eos_token_id"] = 0.into();
    config["initializer_range"] = json!(0.1);
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("config.json"), config.to_string()).unwrap();
    Model::random_as(folder.path(), 3, how).unwrap()
}

/// Returns a fully trainable model whose norms and biases differ from their initial values.
fn trainable(family: &str) -> Model {
    let mut model = random(family, Quantization::Float32);
    model.train_full();
    for (seed, it) in (1..).zip(model.trainables_mut().filter(|it| it.value.rank() == 1)) {
        it.value = (it.value.host() + noise_like(seed, &it.value, 0.5)).unwrap().into();
    }
    model
}

#[test]
#[ignore = "slow"]
fn every_gradient_agrees_with_finite_differences() {
    for family in FAMILIES {
        agrees_with_finite_differences(trainable(family));
    }
}

#[test]
fn positions_continue_after_a_shared_prompt() {
    assert_the_same("gpt2", &mut trainable("gpt2"), (2e-5, 1e-4));
}

#[test]
fn the_context_limits_each_example_and_not_the_packed_row() {
    let model = random("gpt2", Quantization::Float32);
    let (ids, context) = (prompt(CONTEXT + 1), CONTEXT as usize);
    model.packed_logits(&ids, &[0, context, context + 1]).unwrap();
    let error = model.logits(&ids).unwrap_err().to_string();
    assert!(error.contains("449 tokens") && error.contains("448 positions"), "{error}");
}

#[test]
fn adapters_with_their_own_norms_and_biases_decode_as_they_train() {
    for (family, saved) in [
        ("gpt2", ["ln_1", "ln_f"]),
        ("gpt_neox", ["post_attention_layernorm", "final_layer_norm"]),
        ("phi", ["input_layernorm", "lm_head"]),
    ] {
        let shared = random(family, Quantization::Float32);
        let (mut trained, mut requests) = (Vec::new(), vec![scoring(prompt(9), None)]);
        for config in [
            lora(&[]),
            AdapterConfig { bias: LoraBias::All, ..lora(&[]) },
            AdapterConfig { modules_to_save: Some(saved.map(String::from).into()), ..lora(&[]) },
        ] {
            let mut model = random(family, Quantization::Float32);
            attach(&mut model, &config);
            let out = tempfile::tempdir().unwrap();
            save_adapter(out.path(), &model, &config).unwrap();
            let adapter = prepare(&shared, adapter::load(out.path()).unwrap());
            requests.push(scoring(prompt(9), Some(&adapter)));
            trained.push(model);
        }
        // Passes end within prompts, and mix adapters.
        let (heard, _) = decode(&shared, DecodeLimits { batch_tokens: 15, ..ROOMY }, requests);
        assert_eq!(heard[0], alone(&shared, scoring(prompt(9), None)));
        for (model, heard) in std::iter::once(&shared).chain(&trained).zip(&heard) {
            assert_as_in_training(model, &prompt(9), &heard.prompt, family);
        }
    }
}

#[test]
fn a_reward_model_in_bf16_trains_all_but_the_head() {
    for family in FAMILIES {
        let mut model = random(family, Quantization::Bfloat16);
        model.train_full_bf16().unwrap();
        model.add_score_head(None, 1).unwrap();
        let sum = |scores: &[f64]| Ok(((), vec![1.0; scores.len()]));
        let batch = examples_of(VOCAB);
        model.forward_backward_scored_at(&batch, &last_tokens(&batch), sum).unwrap();
        for it in model.trainables() {
            assert!(norm(it.grad.as_ref().expect(&it.name)) > 0.0, "{family}: {}", it.name);
        }
    }
}

#[test]
fn only_a_reward_adapter_may_lack_the_bias_of_the_head() {
    let mut model = random("phi", Quantization::Float32);
    let mut config = AdapterConfig { bias: LoraBias::All, ..lora(&[]) };
    attach(&mut model, &config);
    let mut without_bias = |task: &str| {
        config.task_type = Some(task.into());
        let out = tempfile::tempdir().unwrap();
        save_adapter(out.path(), &model, &config).unwrap();
        let mut loaded = adapter::load(out.path()).unwrap();
        loaded.take_saved_module("lm_head.bias", "lm_head").unwrap();
        loaded
    };
    let refused = random("phi", Quantization::Float32).attach(without_bias("CAUSAL_LM"));
    assert!(refused.unwrap_err().to_string().contains("bias asks for `lm_head.bias`"));
    let mut again = random("phi", Quantization::Float32);
    again.attach(without_bias("SEQ_CLS")).unwrap();
    let [found, expected] = [again, model].map(|mut it| {
        it.add_score_head(None, 1).unwrap();
        it.scores(&examples_of(VOCAB)).unwrap()
    });
    assert_eq!(found, expected);
}

#[test]
fn a_reward_adapter_saves_no_bias_of_the_head() {
    let mut model = random("phi", Quantization::Float32);
    let mut config = AdapterConfig { bias: LoraBias::All, ..lora(&[]) };
    attach(&mut model, &config);
    model.add_score_head(None, 1).unwrap();
    config.task_type = Some("SEQ_CLS".into());
    config.modules_to_save = Some(vec!["score".into()]);
    let out = tempfile::tempdir().unwrap();
    save_adapter(out.path(), &model, &config).unwrap();
    let loaded = adapter::load(out.path()).unwrap();
    let is_saved = |tensor: &str| loaded.saved_modules().any(|(name, _)| name == tensor);
    assert_eq!(["model.final_layernorm.bias", "lm_head.bias"].map(is_saved), [true, false]);
}

#[test]
fn a_head_with_a_bias_keeps_its_vocabulary() {
    let mut model = random("phi", Quantization::Float32);
    let adapter = with_three_more_tokens(&model, true);
    let error = model.attach(adapter).unwrap_err().to_string();
    assert!(error.contains("from 67 to 70 tokens, because the bias of its head"), "{error}");
}

#[test]
fn norms_and_biases_have_no_weight_decay() {
    for family in FAMILIES {
        for it in trainable(family).trainables() {
            assert_eq!(it.decay, it.value.rank() == 2, "{family}: {}", it.name);
        }
    }
}
