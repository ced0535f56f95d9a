//! Names, layouts and number formats of published files: reading them, and writing them again.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use fleetune_compute::ops::F32Cpu;
use fleetune_compute::quant::{Absmax, FourBit, FourBitKind};
use fleetune_model::{
    Model, ModelFingerprint, save, save_checkpoint, spec_of, write_quantized_base,
};
use fleetune_spec::recipe::{self, FourBitType, Freeze, Quantization};
use half::bf16;
use safetensors::tensor::{Dtype, SafeTensors, TensorView};
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};

use crate::passes::Passes;
use crate::{fixture, max_abs, rows, tensors};

/// One family for each way to name and to split tensors.
const LAYOUTS: [&str; 16] = [
    "apertus",
    "apertus1p5",
    "lfm3_vl",
    "muse_glimmer",
    "gemma3",
    "gemma4",
    "gpt2-untied",
    "gpt_neox-tied",
    "gpt_oss",
    "granite_hybrid",
    "lfm2_moe",
    "lfm3",
    "nemotron_h",
    "phi",
    "qwen3_moe",
    "qwen4_moe",
];
const FORMATS: [&str; 3] =
    ["formats/gpt_oss-mxfp4", "formats/ministral3-fp8", "formats/qwen3_5-fp8"];
const AS_STORED: Quantization = Quantization::AsStored { bfloat16: false };

/// Dtype, shape and bytes by name.
type Tensors = BTreeMap<String, (Dtype, Vec<usize>, Vec<u8>)>;

const fn nf4(double: bool) -> Quantization {
    Quantization::FourBit(recipe::FourBit { kind: FourBitType::Nf4, double, bfloat16: false })
}

fn path(family: &str) -> PathBuf {
    fixture(&format!("families/{family}/model"))
}

fn read(folder: &Path) -> Tensors {
    let bytes = fs::read(folder.join("model.safetensors")).unwrap();
    let all = SafeTensors::deserialize(&bytes).unwrap().tensors().into_iter();
    all.map(|(name, it)| (name, (it.dtype(), it.shape().to_vec(), it.data().to_vec()))).collect()
}

fn config_text(folder: &Path) -> String {
    fs::read_to_string(folder.join("config.json")).unwrap()
}

/// Returns a copy of a family's model with edited tensors.
fn edited(family: &str, edit: impl FnOnce(&mut Tensors)) -> TempDir {
    let (folder, mut all) = (tempdir().unwrap(), read(&path(family)));
    edit(&mut all);
    let views = all.iter().map(|(name, (dtype, shape, bytes))| {
        (name, TensorView::new(*dtype, shape.clone(), bytes).unwrap())
    });
    let bytes = safetensors::serialize(views, None).unwrap();
    fs::write(folder.path().join("model.safetensors"), bytes).unwrap();
    fs::write(folder.path().join("config.json"), config_text(&path(family))).unwrap();
    folder
}

fn edit_config(folder: &Path, edit: impl FnOnce(&mut Value)) {
    let mut config = serde_json::from_str(&config_text(folder)).unwrap();
    edit(&mut config);
    fs::write(folder.join("config.json"), config.to_string()).unwrap();
}

fn floats(bytes: &[u8]) -> Vec<f32> {
    bytes.as_chunks().0.iter().map(|it| f32::from_le_bytes(*it)).collect()
}

fn logits(model: &Model) -> candle_core::Tensor {
    model.logits(&[1, 17, 50, 3, 9, 22]).unwrap().to_cpu().unwrap()
}

fn logits_as(path: &Path, how: Quantization) -> candle_core::Tensor {
    logits(&Model::load_as(path, how).unwrap())
}

fn saved(model: &Model, base: &Path) -> TempDir {
    let folder = tempdir().unwrap();
    save(folder.path(), model, base).unwrap();
    folder
}

#[test]
fn a_saved_model_has_the_tensors_and_the_configuration_of_its_base() {
    for family in LAYOUTS {
        let base = path(family);
        let out = saved(&Model::load(&base).unwrap(), &base);
        assert!(read(out.path()) == read(&base), "{family}");
        assert_eq!(spec_of(out.path()).unwrap(), spec_of(&base).unwrap(), "{family}");
    }
}

#[test]
fn results_have_the_usual_prefix_and_no_stale_buffers() {
    for (family, buffers) in [("gpt2", 2), ("gpt_neox", 3)] {
        // OpenAI's own files have no prefix.
        let base = edited(family, |all| {
            let named = std::mem::take(all).into_iter();
            *all = named.map(|(name, it)| (name.replace("transformer.", ""), it)).collect();
        });
        let out = saved(&Model::load(base.path()).unwrap(), base.path());
        let (old, new) = (read(&path(family)), read(out.path()));
        assert_eq!(old.len(), new.len() + buffers, "{family}");
        assert!(new.iter().all(|(name, it)| old[name] == *it), "{family}");
    }
}

#[test]
fn bitsandbytes_does_not_transpose_the_layers_of_gpt2() {
    for how in [nf4(false), Quantization::EightBit { bfloat16: false }] {
        let canonical = tempdir().unwrap();
        write_quantized_base(&path("gpt2"), how, &canonical.path().join("model.safetensors"))
            .unwrap();
        let spec = spec_of(&path("gpt2")).unwrap();
        let base = edited("gpt2", |all| {
            let named = read(canonical.path()).into_iter();
            *all = named.map(|(name, it)| (spec.published_name(&name), it)).collect();
        });
        assert_eq!(max_abs(&logits_as(base.path(), how), &logits_as(&path("gpt2"), how)), 0.0);
        let model = Model::load(base.path()).unwrap();
        let again = Model::load(saved(&model, base.path()).path()).unwrap();
        assert_eq!(max_abs(&logits(&again), &logits(&model)), 0.0);
    }
}

#[test]
fn whole_reward_models_name_their_class_and_keep_their_scores() {
    for (family, class) in [("gpt2", "GPT2"), ("gpt_neox", "GPTNeoX"), ("phi", "Phi")] {
        let mut model = Model::load(&path(family)).unwrap();
        model.add_score_head(None, 1).unwrap();
        let out = saved(&model, &path(family));
        assert!(config_text(out.path()).contains(&format!("\"{class}ForSequenceClassification\"")));
        let reference = tensors(&format!("families/{family}/reference.safetensors"));
        let batch = crate::batch(&rows(&reference, ""));
        let [expected, found] = [model, Model::open_reward_model(out.path()).unwrap()]
            .map(|it| it.scores(&batch).unwrap());
        assert!(expected.iter().zip(found).all(|(a, b)| (a - b).abs() < 1e-5), "{family}");
    }
}

#[test]
fn an_infinite_number_keeps_its_spelling() {
    for (infinity, is_bare) in [("Infinity", true), (r#"{"__float__": "Infinity"}"#, false)] {
        let base = edited("nemotron_h", |_| ());
        let key = format!(r#"{{"time_step_limit": [0.0, {infinity}],"#);
        let config = config_text(base.path()).replacen('{', &key, 1);
        fs::write(base.path().join("config.json"), config).unwrap();
        let out = saved(&Model::load(base.path()).unwrap(), base.path());
        let text: String = config_text(out.path()).split_whitespace().collect();
        assert_eq!(text.contains("[0.0,Infinity]"), is_bare, "{text}");
        assert_eq!(spec_of(out.path()).unwrap(), spec_of(base.path()).unwrap());
    }
}

#[test]
fn a_checkpoint_loads_and_is_saved_in_the_layout_of_transformers() {
    for family in LAYOUTS {
        let (base, checkpoint) = (path(family), tempdir().unwrap());
        let model = Model::load(&base).unwrap();
        save_checkpoint(checkpoint.path(), &model, &base).unwrap();
        let out = saved(&Model::load(checkpoint.path()).unwrap(), checkpoint.path());
        assert_eq!(max_abs(&logits_as(out.path(), AS_STORED), &logits(&model)), 0.0, "{family}");
        let stacked =
            read(out.path()).into_iter().filter(|(name, _)| name.ends_with("experts.down_proj"));
        assert!(stacked.into_iter().all(|(_, (_, shape, _))| shape.len() == 3), "{family}");
    }
}

#[test]
fn bf16_files_give_the_same_model_mapped_copied_and_unread() {
    for family in ["gemma4", "gpt2", "gpt_oss", "granite_hybrid", "qwen3_moe", "qwen4_moe"] {
        let halved = edited(family, |all| {
            for (dtype, shape, bytes) in all.values_mut() {
                if *dtype == Dtype::F32 && shape.len() > 1 {
                    let narrow = floats(bytes).into_iter().map(bf16::from_f32);
                    (*dtype, *bytes) = (Dtype::BF16, narrow.flat_map(bf16::to_le_bytes).collect());
                }
            }
        });
        let (base, model) = (halved.path(), Model::load(halved.path()).unwrap());
        assert!(
            max_abs(&logits(&Model::open_unread(base).unwrap()), &logits(&model)) < 1e-4,
            "{family}"
        );
        let out = saved(&Model::load_as(base, Quantization::Bfloat16).unwrap(), base);
        assert_eq!(max_abs(&logits_as(out.path(), AS_STORED), &logits(&model)), 0.0, "{family}");
    }
}

#[test]
fn a_table_stays_in_its_file_unless_it_is_trained() {
    const TABLE: &str = "model.embed_tokens_per_layer.weight";
    let base = path("gemma4");
    let load = |base: &Path| Model::load_onto(base, Quantization::Float32, &F32Cpu, &|_| true);
    for (pattern, is_trained) in [("norm", false), ("tokens_per_layer", true)] {
        let mut model = load(&base).unwrap();
        model.unfreeze_selected(&Freeze { layers: 0, patterns: vec![pattern.into()] }).unwrap();
        assert_eq!(model.weights().any(|(name, _)| name == TABLE), is_trained);
        assert_eq!(model.trainables().any(|it| it.name == TABLE), is_trained);
        assert!(read(saved(&model, &base).path()) == read(&base));
    }
    let damaged = edited("gemma4", |all| {
        let (.., bytes) =
            all.get_mut("model.language_model.embed_tokens_per_layer.weight").unwrap();
        bytes[..4].copy_from_slice(&f32::NAN.to_le_bytes());
    });
    assert!(load(damaged.path()).is_ok(), "the table is not scanned");
}

#[test]
fn a_quantised_base_has_the_bits_and_the_identity_of_its_original() {
    let families =
        ["gemma4", "gpt_oss", "nemotron_h", "qwen4_moe", "formats/qwen3_5-fp8", "gpt2", "gpt_neox"];
    for (family, how) in families
        .into_iter()
        .zip([nf4(true), Quantization::EightBit { bfloat16: true }].into_iter().cycle())
    {
        let (base, copy) = (path(family), edited(family, |_| ()));
        write_quantized_base(&base, how, &copy.path().join("model.safetensors")).unwrap();
        assert_eq!(max_abs(&logits_as(copy.path(), how), &logits_as(&base, how)), 0.0, "{family}");
        assert_eq!(
            ModelFingerprint::of(copy.path()).unwrap(),
            ModelFingerprint::of(&base).unwrap()
        );
    }
}

#[test]
fn fp8_and_mxfp4_have_the_logits_of_transformers() {
    for family in FORMATS {
        let (base, reference) =
            (path(family), tensors(&format!("families/{family}/reference.safetensors")));
        let exact = Model::load(&base).unwrap();
        let out = saved(&exact, &base);
        assert!(!config_text(out.path()).contains("quantization_config"), "{family}");
        assert!(
            read(out.path()).values().all(|(dtype, ..)| matches!(dtype, Dtype::F32 | Dtype::BF16))
        );
        let others =
            [Model::load_as(&base, AS_STORED), Model::open_unread(&base), Model::load(out.path())];
        let (ids, expected) =
            (&rows(&reference, "")[0].input_ids, reference["logits"].to_vec2::<f32>().unwrap());
        for model in others.map(Result::unwrap).into_iter().chain([exact]) {
            let found = model.logits(ids).unwrap().to_cpu().unwrap().to_vec2::<f32>().unwrap();
            for (at, (found, expected)) in found.iter().zip(&expected).enumerate() {
                let mut pairs = found.iter().skip(at % 8).step_by(8).zip(expected);
                assert!(pairs.all(|(a, b)| (a - b).abs() < 2e-4), "{family}, token {at}");
            }
        }
    }
}

#[test]
fn four_bits_keep_mxfp4_experts_and_convert_fp8() {
    let quantised = |family: &str, how| {
        let model = Model::load_as(&path(family), how).unwrap();
        let has = |part| model.quantized_names().any(|name| name.contains(part));
        [has("experts"), has("q_proj")]
    };
    let [mxfp4, fp8, _] = FORMATS;
    assert_eq!(quantised(mxfp4, AS_STORED), [true, false]);
    assert_eq!(quantised(mxfp4, Quantization::Bfloat16), [false, false]);
    assert_eq!(quantised(fp8, AS_STORED), [false, false]);
    assert_eq!(quantised(fp8, nf4(true)), [false, true]);
    let files = fleetune_model::WeightFiles::open(&path(mxfp4)).unwrap();
    let experts =
        fleetune_model::read_weight(&files, "model.layers.0.mlp.experts.down_proj", nf4(true));
    let fleetune_model::Weight::Quantized(experts) = experts.unwrap() else { panic!("floats") };
    assert!(experts.storage().as_mxfp4().is_some());
    assert_eq!(quantised(mxfp4, nf4(true)), [true, true]);
}

/// Quantises the linear layers in the blocks and the vision tower of a file as bitsandbytes does.
fn with_nf4(all: &mut Tensors) {
    let bytes_of =
        |values: &[f32]| values.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<_>>();
    for (name, (_, shape, bytes)) in all.clone() {
        if shape.len() != 2
            || !name.contains("layers.") && !name.contains("blocks.")
            || !name.ends_with(".weight")
            || name.contains("mlp.gate.")
        {
            continue;
        }
        let four = FourBit::encode(&floats(&bytes), FourBitKind::Nf4, false);
        let Absmax::Plain(absmax) = four.absmax() else { unreachable!() };
        let state =
            json!({"quant_type": "nf4", "blocksize": 64, "dtype": "float32", "shape": shape});
        for (suffix, dtype, bytes) in [
            ("", Dtype::U8, four.codes().to_vec()),
            (".absmax", Dtype::F32, bytes_of(absmax)),
            (".quant_map", Dtype::F32, bytes_of(FourBitKind::Nf4.codebook().values())),
            (".quant_state.bitsandbytes__nf4", Dtype::U8, state.to_string().into_bytes()),
        ] {
            all.insert(
                format!("{name}{suffix}"),
                (dtype, vec![8 * bytes.len() / dtype.bitsize()], bytes),
            );
        }
    }
}

#[test]
fn checkpoints_of_bitsandbytes_load_with_wrappers_and_experts() {
    // The experts of the first are quantised one by one; those of the second are floats.
    for family in ["qwen3_moe", "qwen3_5_moe"] {
        let folder = edited(family, with_nf4);
        let expected = logits_as(&path(family), nf4(false));
        assert_eq!(max_abs(&logits_as(folder.path(), nf4(false)), &expected), 0.0, "{family}");
        let out = saved(&Model::load(folder.path()).unwrap(), folder.path());
        let shapes =
            |all: Tensors| all.into_iter().map(|(name, it)| (name, it.0, it.1)).collect::<Vec<_>>();
        assert_eq!(shapes(read(out.path())), shapes(read(&path(family))));
    }
}

#[test]
fn other_names_of_the_same_tensors_load() {
    let expected = logits_as(&path("gemma3"), AS_STORED);
    let renamed = edited("gemma3", |all| {
        let rename = |name: String| name.replace("language_model.model.", "model.language_model.");
        *all = std::mem::take(all).into_iter().map(|(name, it)| (rename(name), it)).collect();
    });
    assert_eq!(max_abs(&logits_as(renamed.path(), AS_STORED), &expected), 0.0);
    edit_config(renamed.path(), |config| *config = config["text_config"].clone());
    assert_eq!(max_abs(&logits_as(renamed.path(), AS_STORED), &expected), 0.0);

    let with_head = edited("gemma3", |all| {
        let mut head = all["language_model.model.embed_tokens.weight"].clone();
        head.2[0] ^= 1;
        all.insert("language_model.lm_head.weight".into(), head);
    });
    assert!(!spec_of(with_head.path()).unwrap().tie_word_embeddings);
}

#[test]
fn only_blocks_that_reuse_keys_may_have_unused_projections() {
    let with_keys = |block: usize| {
        let folder = edited("gemma4", |all| {
            let name =
                |block| format!("model.language_model.layers.{block}.self_attn.k_proj.weight");
            all.insert(name(block), all[&name(0)].clone());
        });
        Model::load(folder.path()).map(drop).map_err(|error| error.to_string())
    };
    assert_eq!(with_keys(5), Ok(()));
    assert!(with_keys(6).unwrap_err().contains("is not part of this architecture"));
}

#[test]
fn damaged_files_are_refused_by_the_name_of_the_tensor() {
    let cases: [(&str, &str, bool, &str); 7] = [
        ("qwen4_moe", "layer_multipliers", false, "the configuration implies"),
        ("qwen4_moe", "shard_2.weight", true, "no tensor"),
        ("qwen3_moe", "experts.1.up_proj.weight", true, "no tensor"),
        ("nemotron_h", "backbone.norm_f.weight", true, "no tensor"),
        ("formats/gpt_oss-mxfp4", "down_proj_scales", true, "no tensor"),
        ("formats/qwen3_5-fp8", "q_proj.weight_scale_inv", true, "_scale_inv"),
        ("formats/ministral3-fp8", "q_proj.weight", false, "holds NaN"),
    ];
    for (family, end, removes, why) in cases {
        let folder = edited(family, |all| {
            let name = all
                .keys()
                .find(|name| name.ends_with(end) && !name.contains("vis"))
                .unwrap()
                .clone();
            all.get_mut(&name).unwrap().2[0] = 0x7f;
            all.retain(|other, _| !removes || *other != name);
        });
        let error = Model::load(folder.path()).unwrap_err().to_string();
        assert!(
            error.contains(why) && error.contains(end.trim_end_matches("_scale_inv")),
            "{error}"
        );
    }
    let folder = edited("formats/qwen3_5-fp8", |_| ());
    edit_config(folder.path(), |it| {
        it["quantization_config"]["weight_block_size"] = json!([32, 16]);
    });
    assert!(Model::load(folder.path()).unwrap_err().to_string().contains("weight_block_size"));
}
