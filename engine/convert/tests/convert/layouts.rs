//! Merges and larger vocabularies of the families whose files have layouts of their own.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use fleetune_convert::merge::{ModelMergeOrder, merge, merge_models};
use fleetune_convert::vocabulary::{SpareRows, add_tokens};
use fleetune_model::{Model, spec_of};
use fleetune_shared::{MergeOnto, MergeOrder, ModelMerge, TrainerEvent};
use fleetune_train::Observer;
use safetensors::SafeTensors;
use serde_json::Value;
use tempfile::{TempDir, tempdir};

use crate::fixture;

pub(crate) struct SilentObserver;

impl Observer for SilentObserver {
    fn event(&mut self, _: TrainerEvent) {}
}

/// Returns a copy of a family's model with a tokenizer and the file of a processor.
pub(crate) fn model(family: &str) -> TempDir {
    let (folder, from) = (tempdir().unwrap(), fixture(&format!("families/{family}/model")));
    let tokenizer = fixture("models/tiny-llama/tokenizer.json");
    for file in [from.join("config.json"), from.join("model.safetensors"), tokenizer] {
        fs::copy(&file, folder.path().join(file.file_name().unwrap())).unwrap();
    }
    fs::write(folder.path().join("processor_config.json"), "{}").unwrap();
    folder
}

/// Returns shape and bytes by name.
fn tensors(folder: &Path) -> BTreeMap<String, (Vec<usize>, Vec<u8>)> {
    let bytes = fs::read(folder.join("model.safetensors")).unwrap();
    let all = SafeTensors::deserialize(&bytes).unwrap().tensors().into_iter();
    all.map(|(name, it)| (name, (it.shape().to_vec(), it.data().to_vec()))).collect()
}

/// Merges the adapter of `family` into `base`, and returns the largest difference of a logit.
fn merged(base: &Path, family: &str, onto: MergeOnto) -> (TempDir, f64) {
    merged_with(base, fixture(&format!("families/{family}/adapter")), onto)
}

fn merged_with(base: &Path, adapter: PathBuf, onto: MergeOnto) -> (TempDir, f64) {
    let out = tempdir().unwrap();
    let order =
        MergeOrder { model: base.into(), adapter, out: out.path().into(), onto, other_base: false };
    let difference = merge(&order, &mut SilentObserver).unwrap().merge_logit_difference;
    (out, difference.unwrap())
}

#[test]
fn a_merged_model_has_the_layout_of_its_base() {
    for (family, adapted) in
        [("gpt_oss", "experts"), ("qwen3_moe", "experts"), ("qwen3_5", "in_proj")]
    {
        let base = model(family);
        let (out, difference) = merged(base.path(), family, MergeOnto::AsStored);
        assert!(difference < 2e-4, "{family}: {difference}");
        assert!(out.path().join("processor_config.json").is_file());
        let (old, new) = (tensors(base.path()), tensors(out.path()));
        assert!(
            old.iter()
                .map(|(name, it)| (name, &it.0))
                .eq(new.iter().map(|(name, it)| (name, &it.0)))
        );
        let changed: Vec<_> = old.keys().filter(|name| old[*name] != new[*name]).collect();
        assert!(changed.iter().any(|name| name.contains(adapted)), "{family}: {changed:?}");
        assert!(!changed.iter().any(|name| name.contains("mtp")), "{family}: {changed:?}");
    }
}

#[test]
fn transposed_and_fused_layers_are_merged() {
    for family in ["gpt2", "gpt_neox", "phi"] {
        let base = model(family);
        let (out, difference) = merged(base.path(), family, MergeOnto::AsStored);
        assert!(difference < 2e-4, "{family}: {difference}");
        let old = tensors(base.path());
        assert!(tensors(out.path()).iter().all(|(name, it)| old[name].0 == it.0), "{family}");
    }
}

#[test]
fn scalars_short_heads_and_unused_towers_survive_a_merge() {
    for family in ["apertus", "apertus1p5", "lfm2_vl", "lfm3_vl", "mellum", "muse_glimmer"] {
        let (base, adapter) = (model(family), fixture(&format!("families/{family}/lora.init")));
        let (out, difference) = merged_with(base.path(), adapter, MergeOnto::AsStored);
        assert!(difference < 2e-4, "{family}: {difference}");
        let shapes = |folder: &Path| {
            Vec::from_iter(tensors(folder).into_iter().map(|(name, it)| (name, it.0)))
        };
        assert_eq!(shapes(out.path()), shapes(base.path()), "{family}");
    }
}

#[test]
fn quantised_bases_are_merged_into_floats() {
    let four = MergeOnto::Dequantized4bit { fp4: false, double: true };
    for (base, family, onto, bound) in [
        ("qwen3_moe", "qwen3_moe", four, 2e-4),
        ("formats/gpt_oss-mxfp4", "gpt_oss", MergeOnto::Float32, 2e-4),
        ("formats/gpt_oss-mxfp4", "gpt_oss", MergeOnto::AsStored, f64::INFINITY),
        ("formats/qwen3_5-fp8", "qwen3_5", MergeOnto::Float32, 2e-4),
    ] {
        let (out, difference) = merged(model(base).path(), family, onto);
        assert!(difference < bound, "{base}: {difference}");
        assert_eq!(spec_of(out.path()).unwrap().stored, None);
        assert!(tensors(out.path()).keys().eq(tensors(model(family).path()).keys()), "{base}");
    }
}

#[test]
fn the_mean_of_a_model_and_itself_has_its_tensors() {
    for family in ["apertus1p5", "gpt_oss", "nemotron_h", "phi", "qwen4_moe"] {
        let (base, out) = (model(family), tempdir().unwrap());
        let entry = format!("{{model: {}, parameters: {{weight: 0.5}}}}", base.path().display());
        let merge =
            ModelMerge::read(&format!("merge_method: linear\nmodels: [{entry}, {entry}]")).unwrap();
        let order = ModelMergeOrder { merge, seed: 0, out: out.path().into(), compare: false };
        merge_models(&order, &mut SilentObserver).unwrap();
        assert!(tensors(out.path()) == tensors(base.path()), "{family}");
    }
}

#[test]
fn a_vocabulary_grows_unless_other_tables_depend_on_it() {
    let grown = |family| {
        let out = tempdir().unwrap();
        add_tokens(model(family).path(), (&["[unit]".into()], &[]), SpareRows::Replaced, out.path())
            .map(|()| out)
    };
    for family in ["gpt2", "gpt_neox"] {
        assert_eq!(Model::load(grown(family).unwrap().path()).unwrap().spec().vocab_size, 513);
    }
    let out = grown("qwen3_5_moe").unwrap();
    assert_eq!(Model::load(out.path()).unwrap().spec().vocab_size, 513);
    assert!(tensors(out.path()).keys().eq(tensors(model("qwen3_5_moe").path()).keys()));
    let config: Value =
        serde_json::from_slice(&fs::read(out.path().join("config.json")).unwrap()).unwrap();
    assert_eq!(
        (&config["text_config"]["vocab_size"], config.get("vocab_size")),
        (&513.into(), None)
    );
    for (family, why) in [
        ("gemma4", "per-layer embeddings"),
        ("qwen4_moe", "n-grams"),
        ("phi", "bias"),
        ("apertus1p5", "its head ends before"),
    ] {
        assert!(grown(family).unwrap_err().to_string().contains(why));
    }
}
