//! Adapters on families with experts, recurrent layers or a multimodal wrapper. `make_adapters.py` in
//! `tests/fixtures/families` makes those of PEFT.

use std::collections::HashMap;
use std::path::Path;

use candle_core::{Device, Tensor};
use fleetune_data::Row;
use fleetune_data::batch::TokenBatch;
use fleetune_model::adapter::{self, Adapter};
use fleetune_model::{Model, save_adapter, save_plain_adapter};
use fleetune_spec::recipe::Quantization;
use fleetune_spec::{AdapterConfig, Recipe};
use serde_json::{Value, json};

use crate::decoding::{ROOMY, alone, assert_as_in_training, decode, prepare, prompt, scoring};
use crate::gradients::{attach, noise_like};
use crate::passes::Passes;
use crate::{Host, batch, fixture, max_abs, relative, tensors};

const TENSORS: &str = "adapter_model.safetensors";
const CONFIG: &str = "adapter_config.json";
const EXPERTS: &str = "target_parameters: [experts.gate_up_proj, experts.down_proj]";

fn base(family: &str) -> Model {
    Model::load(&fixture(&format!("families/{family}/model"))).unwrap()
}

fn config(model: &Model, keys: &str) -> AdapterConfig {
    let rank = if keys.contains("IA3") { "" } else { "r: 2\nlora_alpha: 3" };
    let text = format!("model_name_or_path: m\ndataset_name: d\n{rank}\n{keys}");
    AdapterConfig::of(&Recipe::read(&text).unwrap().method, model.spec(), "m").unwrap()
}

fn with_folder(family: &str, folder: &Path) -> Model {
    let mut model = base(family);
    model.attach(adapter::load(folder).unwrap()).unwrap();
    model
}

fn logits(model: &Model) -> Tensor {
    model.logits(&prompt(12)).unwrap().host()
}

fn peft_folder(family: &str) -> std::path::PathBuf {
    fixture(&format!("families/{family}/adapter"))
}

/// Returns a copy of PEFT's adapter after `edit`.
fn edited(
    family: &str,
    edit: impl FnOnce(&mut Value, &mut HashMap<String, Tensor>),
) -> tempfile::TempDir {
    let text = std::fs::read_to_string(peft_folder(family).join(CONFIG)).unwrap();
    let mut config = serde_json::from_str(&text).unwrap();
    let mut weights = tensors(&format!("families/{family}/adapter/{TENSORS}"));
    edit(&mut config, &mut weights);
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join(CONFIG), config.to_string()).unwrap();
    candle_core::safetensors::save(&weights, folder.path().join(TENSORS)).unwrap();
    folder
}

/// Asserts that the adapter in `folder` decodes as `trained` computes.
fn assert_decodes(family: &str, folder: &Path, trained: &Model) {
    let shared = base(family);
    let adapter = prepare(&shared, adapter::load(folder).unwrap());
    let heard = alone(&shared, scoring(prompt(12), Some(&adapter)));
    assert_as_in_training(trained, &prompt(12), &heard.prompt[1..], family);
}

#[test]
fn adapters_of_peft_give_its_logits_and_are_saved_as_it_saves_them() {
    for family in ["qwen3_5", "qwen3_moe", "gpt_oss", "gpt2", "gpt_neox", "phi"] {
        let reference = tensors(&format!("families/{family}/adapter/logits.safetensors"));
        let ids = reference["input_ids"].to_vec1::<i64>().unwrap();
        let ids: Vec<_> = ids.into_iter().map(|id| id as u32).collect();
        let model = with_folder(family, &peft_folder(family));
        let rows = model.logits(&ids).unwrap().host().to_vec2::<f32>().unwrap();
        let kept =
            |(position, row): (usize, Vec<f32>)| row.into_iter().skip(position % 8).step_by(8);
        let found =
            Tensor::from_iter(rows.into_iter().enumerate().flat_map(kept), &Device::Cpu).unwrap();
        let error = max_abs(&found, &reference["logits"].flatten_all().unwrap());
        assert!(error < 2e-4, "{family}: off by {error:e}");
        assert_decodes(family, &peft_folder(family), &model);

        let (out, loaded) =
            (tempfile::tempdir().unwrap(), adapter::load(&peft_folder(family)).unwrap());
        save_adapter(out.path(), &model, loaded.config()).unwrap();
        let saved = candle_core::safetensors::load(out.path().join(TENSORS), &Device::Cpu).unwrap();
        let expected = tensors(&format!("families/{family}/adapter/{TENSORS}"));
        assert_eq!(saved.len(), expected.len());
        assert!(
            expected.iter().all(|(key, tensor)| max_abs(&saved[key], tensor) == 0.0),
            "{family}"
        );
    }
}

#[test]
fn a_rewritten_adapter_keeps_the_names_and_the_orientation_of_its_base() {
    let keys = |folder: &Path| {
        let config: Value =
            serde_json::from_slice(&std::fs::read(folder.join(CONFIG)).unwrap()).unwrap();
        ["fan_in_fan_out", "target_modules", "rank_pattern"].map(|key| config[key].clone())
    };
    for (family, wrong) in [("gpt2", false), ("gpt_neox", true)] {
        // PEFT corrects the key too.
        let folder = edited(family, |config, _| config["fan_in_fan_out"] = wrong.into());
        let out = tempfile::tempdir().unwrap();
        adapter::write(out.path(), &adapter::load(folder.path()).unwrap()).unwrap();
        assert_eq!(keys(out.path()), keys(&peft_folder(family)));
        let resumed = adapter::trained_tensors(out.path()).unwrap();
        assert!(
            with_folder(family, out.path()).trainables().all(|it| resumed.contains_key(&it.name))
        );
    }
}

/// Saves an adapter with these recipe keys and loads it for training and for decoding.
fn round_trip(family: &str, keys: &str) {
    eprintln!("{family}: {keys}");
    let mut model = base(family);
    let (plain, config) = (logits(&model), config(&model, keys));
    attach(&mut model, &config);
    assert!(max_abs(&logits(&model), &plain) > 1e-2);
    let layout = config.layout(model.spec()).unwrap();
    assert_eq!(
        model.trainables().map(|it| it.value.elem_count() as u64).sum::<u64>(),
        layout.parameters
    );
    model.forward_backward(&batch(&[row(prompt(5))]), 1.0).unwrap();
    assert!(model.trainables().all(|it| it.grad.is_some()));

    let out = tempfile::tempdir().unwrap();
    save_plain_adapter(out.path(), &model, &config).unwrap();
    let error = max_abs(&logits(&with_folder(family, out.path())), &logits(&model));
    assert!(error <= if config.init_lora_weights.changes_base() { 5e-4 } else { 0.0 }, "{error:e}");
    assert_decodes(family, out.path(), &with_folder(family, out.path()));
    let unmatched = adapter::config_of(out.path()).unwrap().unmatched_names(model.spec());
    assert_eq!(unmatched.unwrap(), []);
}

const FAMILIES: [&str; 28] = [
    "apertus",
    "apertus1p5",
    "gemma3",
    "gemma4",
    "gemma4_moe",
    "gemma4_unified",
    "gpt2",
    "gpt_neox",
    "gpt_oss",
    "granite",
    "granite_hybrid",
    "lfm2",
    "lfm2_moe",
    "lfm2_vl",
    "lfm3",
    "lfm3_vl",
    "mellum",
    "ministral3",
    "muse_glimmer",
    "nemotron_h",
    "olmo2",
    "olmo3",
    "phi",
    "qwen3_5",
    "qwen3_5_moe",
    "qwen3_moe",
    "qwen4_moe",
    "smollm3",
];

#[test]
#[ignore = "slow"]
fn the_default_lora_of_every_family_survives_saving() {
    FAMILIES.into_iter().for_each(|family| round_trip(family, ""));
}

#[test]
fn the_default_ia3_of_every_family_survives_saving() {
    FAMILIES.into_iter().for_each(|family| round_trip(family, "peft_type: IA3"));
}

#[test]
#[ignore = "slow"]
fn other_kinds_of_adapters_survive_saving() {
    for (family, keys) in [
        ("apertus1p5", "target_modules: [embed_tokens, lm_head]"),
        ("apertus1p5", "modules_to_save: [embed_tokens, lm_head]"),
        ("muse_glimmer", "modules_to_save: [embed_tokens, norm]"),
        ("gemma4_moe", "use_dora: true"),
        ("gemma4_moe", "init_lora_weights: pissa"),
        ("qwen3_5_moe", "init_lora_weights: pissa"),
        ("gpt2", "init_lora_weights: pissa"),
        ("gpt2", "target_modules: [wte, c_attn]\nmodules_to_save: [ln_f]"),
        ("gpt_neox", "use_dora: true\nbias: all"),
        ("gpt_neox", "modules_to_save: [embed_in, embed_out]"),
        ("phi", "modules_to_save: [lm_head]"),
        ("qwen4_moe", EXPERTS),
        ("gemma4_moe", "target_modules: []\ntarget_parameters: [experts.gate_up_proj]"),
        ("granite_hybrid", "target_parameters: [experts.down_proj, router.weight]"),
        ("gpt_oss", "target_parameters: [experts.down_proj, router.weight]\nbias: all"),
        ("nemotron_h", "target_modules: [embeddings]\ntarget_parameters: [up_proj, down_proj]"),
        ("qwen3_5_moe", "target_modules: [q_proj]\nmodules_to_save: [norm, gate, lm_head]"),
        ("qwen3_5", r"target_modules: '.*language.*\.0\..*'"),
    ] {
        round_trip(family, keys);
    }
}

#[test]
fn an_adapter_knows_the_rows_of_a_short_head() {
    let model = base("apertus1p5");
    let config = config(&model, "target_modules: [embed_tokens, lm_head]");
    let adapter = Adapter::initialize(model.spec(), config, 1).unwrap();
    assert_eq!(adapter.table_rows().unwrap(), [Some(560), Some(512)]);
    assert_eq!(adapter.vocabulary_on(model.spec()).unwrap(), 560);
    let error = adapter.vocabulary_on(base("apertus").spec()).unwrap_err().to_string();
    assert!(error.contains("vocabularies of 512 and 560"), "{error}");
}

#[test]
fn a_normalised_embedding_takes_neither_lora_nor_noise() {
    let model = base("muse_glimmer");
    for (keys, why) in [
        ("target_modules: [embed_tokens]", "name it in `modules_to_save`"),
        ("neftune_noise_alpha: 5", "normalises its embeddings"),
    ] {
        let recipe = format!("model_name_or_path: m\ndataset_name: d\n{keys}");
        let error =
            fleetune_spec::Recipe::read(&recipe).unwrap().fit_model(model.spec()).unwrap_err();
        assert!(error.to_string().contains(why), "{error}");
    }
    let (feed_forward, mixer) = model.spec().feed_forward_and_mixer_targets();
    assert!(feed_forward.contains(&"mlp.gate_proj".into()), "{feed_forward:?}");
    assert!(mixer.contains(&"self_attn.gate_proj".into()), "{mixer:?}");
}

fn row(ids: Vec<u32>) -> Row {
    Row { labels: ids.iter().map(|id| i64::from(*id)).collect(), input_ids: ids }
}

fn examples() -> TokenBatch {
    batch(&[row(prompt(9)), row(vec![70, 300, 411, 95])])
}

#[test]
fn gradients_of_experts_and_routers_agree_with_finite_differences() {
    let gpt_oss = "target_modules: []\ntarget_parameters: [gate_up_proj, down_proj, router.weight]";
    for (family, keys) in [
        ("qwen3_moe", "target_modules: [gate, gate_proj, up_proj, down_proj]"),
        ("gpt_oss", gpt_oss),
    ] {
        let (mut model, batch) = (base(family), examples());
        let config = config(&model, keys);
        attach(&mut model, &config);
        model.forward_backward(&batch, 1.0).unwrap();
        let all = model
            .trainables()
            .map(|it| (it.name.clone(), it.value.host(), it.grad.as_ref().unwrap().host()));
        for (index, (name, start, grad)) in all.collect::<Vec<_>>().into_iter().enumerate() {
            // Half of the direction is the gradient, so that the derivative is never near 0.
            let unit = |x: &Tensor| (x / crate::norm(x)).unwrap();
            let direction =
                (unit(&grad) + unit(&noise_like(index as u64 + 40, &start, 1.0))).unwrap();
            let derivative =
                (grad * &direction).unwrap().sum_all().unwrap().to_scalar::<f32>().unwrap();
            let mut at = |step: f64| {
                let moved = (&start + (&direction * step).unwrap()).unwrap();
                model.trainables_mut().nth(index).unwrap().value = moved.into();
                model.smoothed_loss(&batch, 0.0).unwrap()
            };
            let difference = (at(1e-3) - at(-1e-3)) / 2e-3;
            at(0.0);
            let error = (difference - f64::from(derivative)).abs();
            assert!(
                error < 0.02 * difference.abs() + 0.01,
                "{name}: {difference} by differences, {derivative}"
            );
        }
    }
}

#[test]
fn gradients_of_experts_in_bf16_are_near_those_in_f32() {
    let gradients = |how| {
        let mut model = Model::load_as(&fixture("families/qwen3_5_moe/model"), how).unwrap();
        let config = config(&model, &format!("target_modules: []\n{EXPERTS}"));
        attach(&mut model, &config);
        model.forward_backward(&examples(), 1.0).unwrap();
        let flat =
            model.trainables().map(|it| it.grad.as_ref().unwrap().host().flatten_all().unwrap());
        Tensor::cat(&flat.collect::<Vec<_>>(), 0).unwrap()
    };
    let error = relative(&gradients(Quantization::Bfloat16), &gradients(Quantization::Float32));
    assert!(error < 0.3, "{error}");
}

#[test]
fn rows_with_different_adapters_on_experts_answer_as_they_do_alone() {
    let model = base("gpt_oss");
    let other = config(&model, "target_parameters: [down_proj]\ninit_lora_weights: false");
    let adapters = [
        Some(prepare(&model, adapter::load(&peft_folder("gpt_oss")).unwrap())),
        None,
        Some(prepare(&model, Adapter::initialize(model.spec(), other, 1).unwrap())),
    ];
    let requests = || adapters.iter().map(|adapter| scoring(prompt(7), adapter.as_ref()));
    let apart: Vec<_> = requests().map(|request| alone(&model, request)).collect();
    assert_eq!(decode(&model, ROOMY, requests().collect()).0, apart);
    assert!(apart[0] != apart[1] && apart[1] != apart[2]);
}

#[test]
fn other_spellings_and_tensors_of_towers_change_nothing() {
    let expected = logits(&with_folder("qwen3_5", &peft_folder("qwen3_5")));
    for (stem, targets) in [
        ("model.language_model.", r"(?:.*?(?:visual|language).*?(?:attn|mlp).*?(?:_proj|qkv).*?)"),
        ("language_model.model.", r"language_model\.model\..*_proj.*|.*qkv"),
        ("model.", r"model\.layers\..*_proj.*"),
    ] {
        let folder = edited("qwen3_5", |config, weights| {
            let renamed =
                weights.drain().map(|(key, it)| (key.replace("model.language_model.", stem), it));
            *weights = renamed.collect();
            let any = weights.values().next().unwrap().clone();
            for name in ["blocks.0.attn.qkv.lora_A.weight", "merger.norm.weight"] {
                weights.insert(format!("base_model.model.model.visual.{name}"), any.clone());
            }
            (config["target_modules"], config["modules_to_save"]) =
                (json!(targets), json!(["merger"]));
        });
        assert_eq!(
            max_abs(&logits(&with_folder("qwen3_5", folder.path())), &expected),
            0.0,
            "{stem}"
        );
    }
}

#[test]
fn pairs_of_single_experts_are_stacked() {
    // The same pairs of rank 2, as transformers 4 and as transformers 5 has them.
    let noise = |seed, shape: (usize, usize)| {
        noise_like(seed, &Tensor::zeros(shape, candle_core::DType::F32, &Device::Cpu).unwrap(), 0.5)
    };
    let pair = |expert: u64, layer: u64| {
        let (out, width) = if layer == 2 { (64, 24) } else { (24, 64) };
        [noise(10 * expert + layer + 1, (2, width)), noise(10 * expert + layer + 4, (out, 2))]
    };
    let key = |block: usize, module: &str, half: &str| {
        format!("base_model.model.model.layers.{block}.mlp.experts{module}.lora_{half}.weight")
    };
    let single = edited("qwen3_moe", |config, weights| {
        weights.retain(|key, _| !key.contains("experts"));
        for (block, expert) in
            [0, 2].into_iter().flat_map(|block| (0..4).map(move |expert| (block, expert)))
        {
            for (layer, name) in (0..).zip(["gate_proj", "up_proj", "down_proj"]) {
                let keys = ["A", "B"].map(|half| key(block, &format!(".{expert}.{name}"), half));
                weights.extend(keys.into_iter().zip(pair(expert, layer)));
            }
        }
        config["target_modules"].as_array_mut().unwrap().push("gate".into());
        ["target_parameters", "rank_pattern", "alpha_pattern"]
            .into_iter()
            .for_each(|key| config[key] = Value::Null);
    });
    let stacked = edited("qwen3_moe", |_, weights| {
        let fused = |expert| {
            let ([a0, b0], [a1, b1]) = (pair(expert, 0), pair(expert, 1));
            let halves = [b0.pad_with_zeros(1, 0, 2).unwrap(), b1.pad_with_zeros(1, 2, 0).unwrap()];
            [Tensor::cat(&[a0, a1], 0).unwrap(), Tensor::cat(&halves, 0).unwrap()]
        };
        for (module, pairs) in
            [(".base_layer", [0, 1, 2, 3].map(fused)), ("", [0, 1, 2, 3].map(|it| pair(it, 2)))]
        {
            let a = Tensor::cat(&pairs.clone().map(|[a, _]| a), 0).unwrap();
            let b = Tensor::stack(&pairs.map(|[_, b]| b), 2).unwrap().flatten_from(1).unwrap();
            for block in [0, 2] {
                weights.extend([
                    (key(block, module, "A"), a.clone()),
                    (key(block, module, "B"), b.clone()),
                ]);
            }
        }
    });
    let [single, stacked] =
        [single, stacked].map(|it| logits(&with_folder("qwen3_moe", it.path())));
    assert_eq!(max_abs(&single, &stacked), 0.0);
}

#[test]
fn damaged_pairs_of_experts_are_named() {
    let key = "base_model.model.model.layers.0.mlp.experts.lora_B.weight";
    let refusal = |folder: tempfile::TempDir| adapter::load(folder.path()).unwrap_err().to_string();
    let message = refusal(edited("gpt_oss", |_, weights| drop(weights.remove(key))));
    assert!(message.contains("layers.0.mlp.experts") && message.contains("lora_B"), "{message}");
    let message = refusal(edited("gpt_oss", |config, _| config["r"] = 3.into()));
    assert!(message.contains("expected [experts·3, in]"), "{message}");
    let message = refusal(edited("gpt_oss", |config, _| config["target_parameters"] = Value::Null));
    assert!(message.contains("experts.base_layer.lora_A.weight` is of a module"), "{message}");
}

#[test]
fn what_peft_refuses_is_refused_by_name() {
    for (family, keys, part) in [
        (
            "qwen3_moe",
            "use_dora: true",
            "`use_dora` is true, expected false where `model.layers.0.mlp.gate`",
        ),
        ("qwen3_moe", "lora_dropout: 0.1", "`lora_dropout` is 0.1"),
        ("qwen3_moe", "init_lora_weights: pissa", "`init_lora_weights` is \"pissa\""),
        ("qwen3_moe", "target_modules: [up_proj]", "is only up_proj"),
        ("gpt_oss", "target_parameters: [down_proj]\nlora_bias: true", "`lora_bias` is true"),
        (
            "gpt_oss",
            "target_parameters: [up_proj]",
            "(mlp.router.weight, mlp.experts.gate_up_proj,",
        ),
        ("gpt_oss", "target_parameters: [q_proj.weight]", "no weight of `target_modules`"),
        ("gpt_oss", "target_modules: [router]", "`target_parameters`"),
        ("lfm2", "target_parameters: [down_proj]", "without experts"),
        ("nemotron_h", "target_modules: [out_proj]", "no out_proj of a Mamba layer"),
        ("nemotron_h", "target_modules: [conv1d]", "`target_modules` is conv1d"),
        ("nemotron_h", "modules_to_save: [gate]", "`modules_to_save` is gate"),
        ("granite_hybrid", "bias: all", "the convolution `model.layers.0.mamba.conv1d`"),
        ("qwen3_5", r"target_modules: 'model\.layers.*'", "in `model.language_model`"),
    ] {
        let model = base(family);
        let message =
            Adapter::initialize(model.spec(), config(&model, keys), 0).unwrap_err().to_string();
        assert!(message.contains(part), "{keys}: {message}");
    }
}

#[test]
fn a_reward_head_keeps_its_name_beside_a_wrapper() {
    let mut model = base("qwen4_moe");
    let mut config = config(&model, "");
    attach(&mut model, &config);
    model.add_score_head(None, 1).unwrap();
    config.modules_to_save = Some(vec!["score".into()]);
    let out = tempfile::tempdir().unwrap();
    save_adapter(out.path(), &model, &config).unwrap();
    let (mut again, mut loaded) = (base("qwen4_moe"), adapter::load(out.path()).unwrap());
    let score = loaded.take_saved_module("score.weight", "score");
    again.attach(loaded).unwrap();
    again.add_score_head(score, 2).unwrap();
    assert_eq!(again.scores(&examples()).unwrap(), model.scores(&examples()).unwrap());
}

#[test]
fn names_of_other_families_are_passed_over_with_a_remark() {
    let seven = "target_modules: [q_proj, k_proj, v_proj, o_proj, gate_proj, up_proj, down_proj]";
    for (family, keys, parts) in [
        (
            "gpt_oss",
            seven,
            &["has gate_proj, up_proj, down_proj,", "[mlp.experts.gate_up_proj,"][..],
        ),
        ("lfm2", seven, &["has o_proj, gate_proj,", "self_attn.out_proj"]),
        ("nemotron_h", seven, &["has gate_proj,", "adapter: mixer.in_proj;", "the experts"]),
        ("phi", seven, &["has o_proj,", "adapter: self_attn.dense, mlp.fc1, mlp.fc2;"]),
        ("qwen3_5", seven, &["adapter: linear_attn.in_proj_qkv,"]),
        ("qwen3_5", "", &[]),
        ("smollm3", "target_modules: [q_proj]", &[]),
        ("qwen3_moe", "", &["every expert"]),
        ("gemma4", "", &["`exclude_modules: [per_layer_model_projection]`"]),
        ("gemma4", "exclude_modules: [per_layer_model_projection]", &[]),
    ] {
        let model = base(family);
        let config = config(&model, keys);
        let notices = config.notices(model.spec()).unwrap();
        let remarks: Vec<_> = notices.iter().map(ToString::to_string).collect();
        assert_eq!(remarks.len(), parts.len(), "{family}: {remarks:?}");
        assert!(remarks.iter().zip(parts).all(|(it, part)| it.contains(part)), "{remarks:?}");
        Adapter::initialize(model.spec(), config, 0).unwrap();
    }
    let model = base("gpt_oss");
    for names in ["q_proj, gate_prj", "q_proj, self_atn.v_proj", "gate_proj, up_proj"] {
        let config = config(&model, &format!("target_modules: [{names}]"));
        assert!(Adapter::initialize(model.spec(), config, 0).is_err(), "{names}");
    }
}
