//! Adapters of the models in `tests/fixtures/families`, both ways with `tests/interop/families_in_peft.py`.
//! A case is a folder `FAMILY.KIND` with `adapter/` and `logits.safetensors`.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

use candle_core::{Device, Tensor};
use fleetune_model::adapter::{self, Adapter};
use fleetune_model::{Model, save_adapter};
use fleetune_shared::{AdapterConfig, Recipe};

use crate::interop::{apart, fixture};

/// Cases beside the default LoRA of each family, with their recipe keys.
const SPECIAL: [(&str, &str); 24] = [
    ("gemma3.excluded", "exclude_modules: [o_proj]\nlayers_to_transform: [1]"),
    ("gemma4.tables", "target_modules: [embed_tokens, q_proj]\nmodules_to_save: [norm]"),
    ("gemma4_moe.dora", "use_dora: true"),
    ("gemma4_moe.experts", "target_modules: []\ntarget_parameters: [experts.gate_up_proj]"),
    ("gpt2.dora", "use_dora: true\nlayers_to_transform: [1]"),
    ("gpt2.ia3", "peft_type: IA3"),
    ("gpt2.tables", "target_modules: [wte, c_attn]\nmodules_to_save: [ln_f]"),
    ("gpt_neox.ia3", "peft_type: IA3"),
    ("gpt_neox.tables", "use_dora: true\nmodules_to_save: [embed_in, embed_out]"),
    ("phi.biases", "bias: all"),
    ("phi.ia3", "peft_type: IA3"),
    ("gpt_oss.experts", "target_parameters: [gate_up_proj, down_proj, router.weight]\nbias: all"),
    ("granite_hybrid.experts", "target_parameters: [experts.down_proj, router.weight]"),
    ("lfm2.ia3", "peft_type: IA3"),
    ("ministral3.ia3", "peft_type: IA3"),
    ("gpt_oss.ia3", "peft_type: IA3"),
    ("nemotron_h.experts", "target_parameters: [up_proj, down_proj, gate.weight]"),
    ("nemotron_h.tables", "modules_to_save: [embed_tokens, lm_head]"),
    ("qwen3_5.wide", r"target_modules: '.*\.0\..*'"),
    ("qwen3_5_moe.saved", "target_modules: [q_proj]\nmodules_to_save: [norm, gate]"),
    ("qwen3_moe.dense", "target_modules: [q_proj, mlp.up_proj]\nuse_dora: true"),
    ("qwen3_moe.regex", r"target_modules: '.*\.[12]\..*_proj'"),
    (
        "qwen4_moe.experts",
        "target_parameters: [gate_up_proj, down_proj]\nrank_pattern: {experts.down_proj: 3}",
    ),
    ("qwen4_moe.regex", "target_modules: '.*proj'"),
];

fn base(case: &str) -> Model {
    let family = case.split('.').next().unwrap_or_default();
    Model::load(&fixture(&format!("families/{family}/model"))).expect("the base")
}

fn logits(model: &Model, ids: &[u32]) -> Tensor {
    model.logits(ids).expect("logits").to_cpu().expect("a tensor")
}

fn names_in(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).expect("a folder").map(|it| it.expect("an entry"));
    let folders = entries.filter(|entry| entry.path().is_dir());
    folders.map(|entry| entry.file_name().display().to_string()).collect()
}

fn folder(variable: &str) -> PathBuf {
    std::env::var_os(variable).expect("the folder of tests/interop/run").into()
}

/// Writes an adapter none of whose tensors has its initial value, with its logits.
fn make(case: &str, keys: &str, out: &Path) {
    let mut model = base(case);
    let recipe = Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}"));
    let config = AdapterConfig::of(&recipe.expect(case).method, model.spec(), "m").expect(case);
    model.attach(Adapter::initialize(model.spec(), config.clone(), 1).expect(case)).expect(case);
    for (i, trainable) in model.trainables_mut().enumerate() {
        let value = trainable.value.to_cpu().expect("a tensor");
        let wave = (0..value.elem_count()).map(|j| ((i + j * j) as f64).sin() as f32 * 0.05);
        let wave = Tensor::from_vec(wave.collect(), value.shape(), &Device::Cpu);
        trainable.value = (value + wave).expect("a sum").into();
    }
    fs::create_dir_all(out.join("adapter")).expect("a folder");
    save_adapter(&out.join("adapter"), &model, &config).expect(case);
    let ids: Vec<u32> = (0..8).map(|i| 20 + (i * i * 7 + 3 * i) % 41).collect();
    let found = logits(&model, &ids);
    let ids = Tensor::from_iter(ids, &Device::Cpu).expect("ids");
    let tensors = HashMap::from([("input_ids", ids), ("logits", found)]);
    candle_core::safetensors::save(&tensors, out.join("logits.safetensors")).expect("a file");
}

#[test]
#[ignore = "needs PEFT; tests/interop/run starts it"]
fn adapters_of_all_families_are_made_for_peft_to_open() {
    let out = folder("FLEETUNE_INTEROP_FAMILIES_OUT");
    // Of the variants only the text-only exports have other names.
    let is_model = |name: &String| {
        (!name.contains('-') || name.ends_with("-text"))
            && fixture("families").join(name).join("model").exists()
    };
    for family in names_in(&fixture("families")).into_iter().filter(is_model) {
        make(&family, "", &out.join(format!("{family}.lora")));
    }
    SPECIAL.into_iter().for_each(|(case, keys)| make(case, keys, &out.join(case)));
}

#[test]
#[ignore = "needs PEFT; tests/interop/run starts it"]
fn peft_adapters_of_all_families_give_its_logits() {
    let all = folder("FLEETUNE_INTEROP_FAMILIES_IN");
    let cases = names_in(&all);
    assert!(!cases.is_empty(), "{} is empty", all.display());
    for case in cases {
        let path = all.join(&case);
        let read = candle_core::safetensors::load(path.join("logits.safetensors"), &Device::Cpu);
        let (read, mut model) = (read.expect("logits"), base(&case));
        model.attach(adapter::load(&path.join("adapter")).expect(&case)).expect(&case);
        let ids = read["input_ids"].to_vec1::<i64>().expect("ids");
        let ids: Vec<u32> = ids.into_iter().map(|id| id as u32).collect();
        let error = apart(&logits(&model, &ids), &read["logits"]);
        eprintln!("{case}: logits within {error:.1e} of PEFT's");
        assert!(error < 2e-4, "{case}: {error:e}");
    }
}
