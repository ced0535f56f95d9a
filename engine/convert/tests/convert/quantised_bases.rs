//! New tokens, merges and exports for a base that is an AWQ, GPTQ or compressed-tensors checkpoint.
//! `tests/interop/run_quantised.py` runs the exports of all those fixtures in llama.cpp.

use std::path::Path;

use fleetune_convert::export::{FileType, export_model};
use fleetune_convert::merge::merge;
use fleetune_convert::vocabulary::{SpareRows, add_tokens};
use fleetune_model::adapter::{MERGE_RECORD, OtherBase};
use fleetune_model::{EMBEDDING, Model, ModelFingerprint, WeightFiles, adapter, spec_of};
use fleetune_shared::model_spec::packed::blocks::is_packed_checkpoint;
use fleetune_shared::{MergeOnto, MergeOrder, ModelSpec};
use tempfile::tempdir;

use crate::fixture;
use crate::layouts::SilentObserver;
use crate::peft_files::{json_of, merged};

fn logits(model: &Path, adapter: Option<&Path>) -> Vec<Vec<f32>> {
    let mut model = Model::load(model).unwrap();
    if let Some(folder) = adapter {
        model.attach(adapter::load(folder).unwrap()).unwrap();
    }
    let ids = Vec::from_iter((1..16).map(|i| i * 37 % 500));
    model.logits(&ids).unwrap().to_cpu().unwrap().to_vec2().unwrap()
}

/// Returns the median over tokens of the largest difference, because rounding sends a few tokens to
/// other experts.
fn distance(a: &[Vec<f32>], b: &[Vec<f32>]) -> f32 {
    let largest = |(a, b): (&Vec<f32>, &Vec<f32>)| {
        a.iter().zip(b).map(|(a, b)| (a - b).abs()).fold(0.0, f32::max)
    };
    let mut all = Vec::from_iter(a.iter().zip(b).map(largest));
    all.sort_by(f32::total_cmp);
    all[all.len() / 2]
}

fn assert_keeps_logits(model: &str, format: &str) {
    let base = fixture(&format!("quantised/{model}-{format}/model"));
    let adapter = fixture(&format!("quantised/{model}.init"));
    let expected = logits(&base, Some(&adapter));
    let moved = distance(&logits(&base, None), &expected);
    assert!(moved > 0.1, "{model}-{format}: the adapter changes the logits by only {moved}");

    for (onto, bound) in [(MergeOnto::Float32, 1e-4), (MergeOnto::AsStored, 0.15 * moved)] {
        let folder = tempdir().unwrap();
        let out = folder.path().join("merged");
        let (base, adapter) = (base.clone(), adapter.clone());
        // One adapter of PEFT serves all formats.
        let order = MergeOrder { model: base, adapter, out: out.clone(), onto, other_base: true };
        merge(&order, &mut SilentObserver).unwrap();
        assert_eq!(spec_of(&out).unwrap().stored, None);
        assert_eq!(json_of(&out.join("config.json")).get("quantization_config"), None);
        assert!(!out.join("quantize_config.json").exists(), "vLLM would read it");
        let found = distance(&logits(&out, None), &expected);
        assert!(found < bound, "{model}-{format} onto {onto:?}: {found}");

        // Of these families, only Llama is read from GGUF.
        if model == "dense" {
            let file = folder.path().join("merged.gguf");
            export_model(&out, &file, FileType::F32).unwrap();
            let found = distance(&logits(&file, None), &expected);
            assert!(found < bound, "{model}-{format} onto {onto:?}, exported: {found}");
        }
    }
}

#[test]
fn a_merge_and_its_export_keep_the_logits() {
    assert_keeps_logits("dense", "gptq-asym");
    assert_keeps_logits("dense", "gptq-permuted");
}

#[test]
#[ignore = "slow"]
fn merges_of_all_formats_keep_the_logits() {
    for model in ["dense", "hybrid", "experts"] {
        for format in
            ["ct-sym", "ct-asym", "ct-fp8", "awq-sym", "awq-asym", "gptq-sym", "gptq-asym"]
        {
            assert_keeps_logits(model, format);
        }
    }
}

#[test]
fn new_tokens_keep_the_integers_of_the_base() {
    let tokens = ["[unit]".to_owned()];
    for name in ["dense-awq-asym", "hybrid-ct-sym", "experts-gptq-sym", "dense-ct-w8a8"] {
        let (base, folder) = (fixture(&format!("quantised/{name}/model")), tempdir().unwrap());
        let copy = folder.path();
        add_tokens(&base, (&tokens, &[]), SpareRows::Replaced, copy).unwrap();
        let [old, new] = [&*base, copy].map(|it| spec_of(it).unwrap());
        assert!(is_packed_checkpoint(&new) && new.vocab_size > old.vocab_size, "{name}");
        assert_eq!(ModelSpec { vocab_size: old.vocab_size, ..new.clone() }, old, "{name}");
        let [of_base, of_copy] = [&*base, copy].map(|it| ModelFingerprint::of(it).unwrap());
        assert!(of_base.is_identical(&of_copy), "{name}");
        let embedding = WeightFiles::open(copy).unwrap().read(EMBEDDING).unwrap();
        assert_eq!(embedding.dims(), [new.vocab_size, new.hidden_size], "{name}");
        // The distance covers the logits of the tokens that both have.
        let [before, after] = [&*base, copy].map(|it| logits(it, None));
        assert!(distance(&before, &after) < 1e-5, "{name}");
    }
}

#[test]
fn new_tokens_keep_the_format_of_a_base_without_weights() {
    let (base, copy) = (tempdir().unwrap(), tempdir().unwrap());
    for name in ["config.json", "tokenizer.json", "tokenizer_config.json"] {
        let file = fixture("quantised/dense-awq-asym/model").join(name);
        std::fs::copy(file, base.path().join(name)).unwrap();
    }
    add_tokens(base.path(), (&["[unit]".into()], &[]), SpareRows::Replaced, copy.path()).unwrap();
    let [old, new] = [&base, &copy].map(|it| spec_of(it.path()).unwrap().stored);
    assert!(old.is_some() && old == new, "{old:?}, {new:?}");
}

#[test]
fn an_adapter_of_a_gptq_base_does_not_fit_its_own_merge() {
    let base = fixture("quantised/dense-gptq-sym/model");
    let of_peft = fixture("quantised/dense.init");
    let identity = Some(ModelFingerprint::of(&base).unwrap());
    let folder = tempdir().unwrap();
    adapter::write(folder.path(), &adapter::load(&of_peft).unwrap().with_base(identity)).unwrap();
    for trained in [of_peft.as_path(), folder.path()] {
        let once = merged(&base, trained).unwrap();
        let twice = merged(once.path(), trained).unwrap_err().to_string();
        assert!(twice.contains("would apply it twice"), "{twice}");
    }

    // A job gets no record of the merge.
    let once = merged(&base, folder.path()).unwrap();
    std::fs::remove_file(once.path().join(MERGE_RECORD)).unwrap();
    let trained = adapter::load(folder.path()).unwrap();
    assert_eq!(trained.other_base(once.path(), &mut None).unwrap(), Some(OtherBase::OwnMerge));
    let copy = fixture("quantised/dense-ct-fp8/model");
    assert_eq!(trained.other_base(&copy, &mut None).unwrap(), None);
}

#[test]
fn an_adapter_of_peft_does_not_cross_from_an_original_to_awq() {
    let of_peft = fixture("quantised/dense.init");
    let refused = merged(&fixture("quantised/dense-awq-sym/model"), &of_peft);
    assert!(refused.unwrap_err().to_string().contains("only one is in AWQ"));

    let (trained, folder) = (adapter::load(&of_peft).unwrap(), tempdir().unwrap());
    for (format, is_other) in [("awq", true), ("gptq", false)] {
        let config = fixture(&format!("quantised/dense-{format}-sym/model/config.json"));
        std::fs::write(folder.path().join("config.json"), std::fs::read(config).unwrap()).unwrap();
        assert_eq!(trained.configured_base_mismatch(folder.path()).unwrap().is_some(), is_other);
    }
}

#[test]
fn a_base_that_may_be_rescaled_matches_only_itself() {
    let of = |format: &str| {
        ModelFingerprint::of(&fixture(&format!("quantised/dense-{format}/model"))).unwrap()
    };
    // All are made from one model, which FP8 rounds least.
    let floats = of("ct-fp8");
    for (format, is_a_copy) in [("gptq-asym", true), ("awq-asym", false), ("ct-asym", false)] {
        let stored = serde_json::to_string(&of(format)).unwrap();
        assert_eq!(stored.contains("may_be_rescaled"), !is_a_copy, "{format}");
        let packed: ModelFingerprint = serde_json::from_str(&stored).unwrap();
        assert!(packed.matches(&of(format)), "{format}");
        assert_eq!([packed.matches(&floats), floats.matches(&packed)], [is_a_copy; 2], "{format}");
    }
}
