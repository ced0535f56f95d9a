//! Memory of a loop on a model with real shapes, behind the dry stand-in.

use fleetune_estimate::{Headroom, Sizer, estimate_training, known_config};
use fleetune_shared::{ByteSize, Device, Gpu, ModelSpec, TrainSummary};

use super::*;
use crate::gpus::behind_stand_in;
use crate::sparse_model::write_sparse_model;

/// Trains on the longest rows, and samples from three snapshots beside open gradients. The run has one
/// block and a small vocabulary, unless `FLEETUNE_TEST_WHOLE` is set.
fn trains_and_samples_within_10_gb(name: &str, max_num_seqs: usize) {
    let memory = format!("FLEETUNE_STAND_IN_MEMORY={}", 10_u64 << 30);
    behind_stand_in(&["FLEETUNE_STAND_IN_DRY=1", &memory], || {
        let in_nf4 = json!({"load_in_4bit": true, "bnb_4bit_use_double_quant": true});
        let published = serde_json::from_str(&known_config(name).unwrap()).unwrap();
        let mut config = with(json!({"quantization_config": in_nf4}), published);
        let model = Box::new(ModelSpec::from_hf_config(&config.to_string()).unwrap());
        if std::env::var_os("FLEETUNE_TEST_WHOLE").is_none() {
            config = with(config, json!({"num_hidden_layers": 1, "vocab_size": 8192}));
        }
        let folder = tempfile::tempdir().unwrap();
        let spec = write_sparse_model(folder.path(), &config);
        let keys = json!({
            "dtype": "bfloat16", "r": 32, "max_length": 2048, "target_modules": ".*(_proj|lm_head)",
            "max_num_seqs": max_num_seqs,
        });
        let mut attempt = Attempt::new(folder.path(), with(in_nf4, keys));

        // The driver keeps 256 MiB.
        let (device, vram_bytes_total) = (Device::Cuda, ByteSize((10 << 30) - (256 << 20)));
        let gpu = Gpu { name: "a GPU".into(), vram_bytes_total, compute_capability: None, device };
        let need = Sizer::Fleetune { model, device }.size(&attempt.0.order.recipe);
        assert_ne!(Headroom::of(&need, &gpu), Headroom::No, "{need:?}");
        let estimate = estimate_training(&spec, &attempt.0.order.recipe, device).total();
        attempt.0.order.memory_bytes_limit = Some(estimate);

        let batch = || backward(vec![row(0, 2048)]);
        let snapshots = [snapshot(&[]), snapshot(&[1]), snapshot(&[1, 2])];
        let mut requests = numbered(snapshots.into_iter().chain([batch(), batch(), STEP, batch()]));
        requests.insert(6, Request::Sample(sample(Some(3))));
        for (id, count, tokens) in [(3, 1, 2040), (2, 32, 600), (1, 32, 20)] {
            let prompt = row(0, tokens).tokens;
            let asked = Sample { prompt, count, prompt_logprobs: true, ..sample(Some(id)) };
            requests.insert(4, Request::Sample(asked));
        }
        let replies = attempt.answer(&requests);
        assert_eq!(replies.iter().find(|reply| matches!(reply, Reply::Refused(_))), None);
        let summary: TrainSummary = serde_json::from_slice(&attempt.saved("report.json")).unwrap();
        // The plan can need less than its limit, as when the embedding moves.
        let (peak, planned) = (summary.memory_bytes_peak, summary.estimate.unwrap().total());
        eprintln!("{name}: peak {peak} of {estimate}");
        assert!(peak <= estimate && peak.0 > planned.0 / 10 * 9, "{peak} of {planned}");
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_loop_on_7b_fits_an_rtx_3080() {
    trains_and_samples_within_10_gb("mistral-7b", 64);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_loop_on_7b_with_a_small_cache_fits_the_estimate_of_its_passes() {
    trains_and_samples_within_10_gb("qwen2.5-7b", 16);
}
