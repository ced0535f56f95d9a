//! DPO and KTO compute the reference of each row once, and only as far as a run goes.

use std::cell::Cell;
use std::path::Path;

use fleetune_compute::EngineError;
use fleetune_shared::{BlobHash, TrainerEvent};
use fleetune_train::result_cache::KnownHashes;
use fleetune_train::run::train_with;
use fleetune_train::{Observer, train};
use serde_json::{Value, json};

use crate::gpus::behind_stand_in;
use crate::preference::{preferences, tiny};
use crate::{Scenario, Watch, fixture};

const ADAPTER: &str = "adapter_model.safetensors";

/// Returns a run of eight steps in random order, with five steps in an epoch and four held-out rows.
pub(crate) fn trial(keys: &Value) -> Scenario {
    let mut recipe = json!({
        "task": "dpo",
        "train_sampling_strategy": "random",
        "per_device_train_batch_size": 4,
        "gradient_accumulation_steps": 2,
        "max_steps": 8,
        "learning_rate": 1e-3,
        "eval_dataset": "held_out.jsonl",
    });
    recipe.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    let rows = format!("train/tiny-llama/{}.rows.jsonl", recipe["task"].as_str().unwrap());
    let rows = std::fs::read_to_string(fixture(&rows)).unwrap();
    let mut scenario = preferences(recipe);
    let held_out = scenario.out.path().join("held_out.jsonl");
    std::fs::write(&held_out, Vec::from_iter(rows.lines().take(4)).join("\n")).unwrap();
    scenario.order.data.held_out = vec![held_out];
    scenario
}

/// Runs or resumes up to a `part` of all steps.
fn attempt(scenario: &mut Scenario, part: f64) -> Watch {
    scenario.order.pause_at = Some(part);
    scenario.order.resume_from = Some(scenario.order.out.clone());
    let (summary, watch) = scenario.run();
    summary.unwrap();
    watch
}

/// Returns the rows whose references were computed in advance, as the log names them.
fn computed(watch: &Watch) -> Vec<&str> {
    let rows = watch.events.iter().filter_map(|event| {
        let TrainerEvent::Log { message } = event else { return None };
        Some(message.strip_prefix("reference log-probabilities of ")?.split_once(" took")?.0)
    });
    rows.collect()
}

/// Returns the number of rows whose reference is in the file at `path`.
fn stored(scenario: &Scenario, path: &str) -> usize {
    let file = scenario.bytes(path);
    let tensors = candle_core::safetensors::load_buffer(&file, &candle_core::Device::Cpu).unwrap();
    let rows = tensors["reference_logps"].to_vec2::<f64>().unwrap();
    rows.iter().filter(|row| !row[0].is_nan()).count()
}

#[test]
fn a_trial_computes_only_the_references_of_its_rung() {
    let mut scenario = trial(&json!({"use_peft": false}));
    assert_eq!(computed(&attempt(&mut scenario, 0.125)), ["4 validation rows", "8 rows"]);
    assert_eq!(stored(&scenario, "checkpoint-1/partial_reference.safetensors"), 8);
    assert!(!scenario.has("checkpoint-1/reference.safetensors"), "older agents must not resume it");

    scenario.order.pause_at = Some(0.375);
    let (preempted, watch) = scenario.run_until(Some(2));
    assert!(matches!(preempted, Err(EngineError::Stopped { step: 2 })));
    assert_eq!(computed(&watch), ["16 rows"]);
    assert!(computed(&attempt(&mut scenario, 0.375)).is_empty());
    assert_eq!(computed(&attempt(&mut scenario, 0.75)), ["16 rows"], "none in the second epoch");
    assert_eq!(stored(&scenario, "checkpoint-6/reference.safetensors"), 40);
    assert!(!scenario.has("checkpoint-6/partial_reference.safetensors"), "any agent resumes it");
}

#[test]
fn references_end_at_max_steps_in_the_format_of_releases() {
    for (in_advance, rows) in [(true, 16), (false, 8)] {
        let scenario = trial(&json!({"max_steps": 2, "precompute_ref_log_probs": in_advance}));
        scenario.run_until(Some(1)).0.unwrap_err();
        assert_eq!(stored(&scenario, "checkpoint-1/reference.safetensors"), rows);
    }
}

#[test]
#[ignore = "slow"]
fn a_trial_that_paused_twice_follows_trl() {
    for name in ["dpo_sigmoid", "kto"] {
        let (mut scenario, expected) = tiny(name);
        let watches = [0.15, 0.45, 1.0].map(|part| attempt(&mut scenario, part));
        assert_eq!(watches.each_ref().map(computed), [["8 rows"], ["12 rows"], ["20 rows"]]);
        let steps = Vec::from_iter(watches.iter().flat_map(Watch::steps));
        assert_eq!(steps.len(), expected.len());
        for (found, expected) in steps.iter().zip(&expected) {
            assert!((found.loss / expected.loss - 1.0).abs() < 1e-4, "{name}: {found:?}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_trial_that_paused_twice_has_the_bits_of_one_that_did_not() {
    for task in ["dpo", "kto"] {
        let earlier = trial(&json!({"task": task, "max_steps": 2}));
        earlier.steps();
        for (keys, adapter, file) in [
            (json!({"task": task}), None, ADAPTER),
            (json!({"task": task}), Some(&earlier.order.out), ADAPTER),
            (json!({"task": task, "init_lora_weights": "pissa"}), None, ADAPTER),
            (json!({"task": task, "use_peft": false}), None, "model.safetensors"),
        ] {
            let end = |parts: &[f64]| {
                let mut scenario = trial(&keys);
                scenario.order.init_adapter = adapter.cloned();
                let watches = Vec::from_iter(parts.iter().map(|it| attempt(&mut scenario, *it)));
                let steps = Vec::from_iter(watches.iter().flat_map(Watch::steps));
                let losses = Vec::from_iter(steps.iter().map(|step| step.loss));
                (losses, steps[7].extra["eval_loss"], blake3::hash(&scenario.bytes(file)))
            };
            assert_eq!(end(&[0.125, 0.375, 1.0]), end(&[1.0]), "{keys} {adapter:?}");
        }
    }
}

#[test]
fn kto_computes_its_references_again_for_other_micro_batches() {
    let mut keys = json!({"task": "kto", "use_peft": false, "max_steps": 2});
    let mut scenario = trial(&keys);
    scenario.run_until(Some(1)).0.unwrap_err();
    keys["per_device_train_batch_size"] = 2.into();
    keys["gradient_accumulation_steps"] = 4.into();
    scenario.order.recipe = trial(&keys).order.recipe;
    assert_eq!(computed(&attempt(&mut scenario, 1.0)), ["4 validation rows", "8 rows"]);
}

/// Returns a trial of two steps with a `cache`.
fn cached(keys: &Value, cache: Option<&Path>) -> Scenario {
    let mut keys = keys.clone();
    keys["max_steps"] = 2.into();
    keys["gradient_accumulation_steps"] = 1.into();
    let mut scenario = trial(&keys);
    scenario.order.data.cache = cache.map(Path::to_owned);
    scenario
}

/// Runs a trial. Returns its events, and the bits of its evaluations and its adapter.
fn outcome(scenario: &Scenario) -> (Watch, (Vec<u64>, blake3::Hash)) {
    let (summary, watch) = scenario.run();
    summary.unwrap();
    let mut bits = Vec::new();
    for step in watch.steps() {
        let names = ["initial_eval_loss", "initial_eval_logps/chosen", "eval_loss"];
        bits.extend(names.iter().filter_map(|name| step.extra.get(*name)).map(|it| it.to_bits()));
    }
    (watch, (bits, blake3::hash(&scenario.bytes(ADAPTER))))
}

#[test]
#[ignore = "slow"]
fn a_known_hash_stands_for_the_content_of_its_file() {
    let (cache, keys) = (tempfile::tempdir().unwrap(), json!({"precompute_ref_log_probs": true}));
    let first = cached(&keys, Some(cache.path()));
    first.steps();
    let weights = first.order.model.join("model.safetensors");
    let own = BlobHash(blake3::hash(&std::fs::read(&weights).unwrap()).into());
    for (hash, hits) in [(own, true), (BlobHash([0; 32]), false)] {
        let known: KnownHashes = std::iter::once((weights.clone(), hash)).collect();
        let (scenario, mut watch) = (cached(&keys, Some(cache.path())), Watch::default());
        train_with(&scenario.order, &known, None, &mut watch).unwrap();
        assert_eq!(watch.logged("from the cache"), hits);
    }
}

#[test]
fn a_second_trial_takes_its_references_from_the_cache() {
    let cache = tempfile::tempdir().unwrap();
    let [first, second] = [0.1, 0.2].map(|it| {
        let keys = json!({"precompute_ref_log_probs": true, "beta": it, "learning_rate": it / 1e3});
        outcome(&cached(&keys, Some(cache.path()))).0
    });
    assert!(!first.logged("from the cache"));
    assert!(second.logged(", 4 from the cache") && second.logged(", 8 from the cache"));
}

#[test]
#[ignore = "slow"]
fn hits_and_damaged_entries_give_the_bits_of_a_run_without_a_cache() {
    for keys in [
        json!({"task": "dpo"}),
        json!({"task": "kto", "eval_on_start": true}),
        json!({"task": "dpo", "init_lora_weights": "pissa", "eval_on_start": true}),
        json!({"task": "kto", "precompute_ref_log_probs": true}),
        json!({"task": "dpo", "bias": "all", "modules_to_save": ["lm_head"]}),
    ] {
        let cache = tempfile::tempdir().unwrap();
        let expected = outcome(&cached(&keys, None)).1;
        let mut faster = keys.clone();
        faster["learning_rate"] = 1e-2.into();
        outcome(&cached(&faster, Some(cache.path())));
        for is_damaged in [false, true, false] {
            for file in std::fs::read_dir(cache.path()).unwrap() {
                let path = file.unwrap().path();
                if is_damaged && path.extension().is_some() {
                    let mut bytes = std::fs::read(&path).unwrap();
                    bytes.iter_mut().skip(50).step_by(64).for_each(|byte| *byte ^= 1);
                    std::fs::write(&path, bytes).unwrap();
                }
            }
            let (watch, found) = outcome(&cached(&keys, Some(cache.path())));
            assert_eq!(found, expected, "{keys}");
            assert_eq!(watch.logged("a cached result is damaged"), is_damaged, "{keys}");
            let has_metrics = !is_damaged && keys.get("eval_on_start").is_some();
            assert_eq!(watch.logged("`eval_on_start` are from the cache"), has_metrics, "{keys}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn other_weights_and_settings_miss_the_cache() {
    let (cache, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let hits = |mut keys: Value, model: Option<&Path>, adapter: Option<&Path>| {
        keys["precompute_ref_log_probs"] = true.into();
        let mut scenario = cached(&keys, Some(cache.path()));
        scenario.order.init_adapter = adapter.map(Path::to_owned);
        if let Some(model) = model {
            scenario.order.model = model.into();
        }
        outcome(&scenario).0.logged("from the cache")
    };
    for keys in [
        json!({}),
        json!({"ld_alpha": 0.5}),
        json!({"dtype": "bfloat16"}),
        json!({"per_device_train_batch_size": 2}),
    ] {
        assert!(!hits(keys.clone(), None, None), "{keys}");
    }
    for rate in [1e-3, 1e-2] {
        let earlier = cached(&json!({"learning_rate": rate}), None);
        earlier.steps();
        let adapter = Some(earlier.order.out.as_path());
        assert_eq!([(); 2].map(|()| hits(json!({}), None, adapter)), [false, true]);
    }

    for file in fleetune_model::files_of(&trial(&json!({})).order.model).unwrap() {
        std::fs::copy(&file, copy.path().join(file.file_name().unwrap())).unwrap();
    }
    assert!(hits(json!({}), Some(copy.path()), None), "the path does not count");
    let weights = copy.path().join("model.safetensors");
    let mut bytes = std::fs::read(&weights).unwrap();
    *bytes.iter_mut().nth_back(3).unwrap() ^= 1;
    std::fs::write(&weights, bytes).unwrap();
    assert!(!hits(json!({}), Some(copy.path()), None), "each bit of the weights counts");
}

#[test]
#[ignore = "needs a C++ compiler"]
fn equal_gpus_share_no_cached_results() {
    let run = || {
        let [cache, hits] = ["TEST_CACHE", "TEST_HITS"].map(|name| std::env::var(name).unwrap());
        let scenario = cached(&json!({"precompute_ref_log_probs": true}), Some(Path::new(&cache)));
        assert_eq!(outcome(&scenario).0.logged("from the cache"), hits == "true");
    };
    // Each child process makes one run.
    if std::env::var_os("TEST_HITS").is_some() {
        behind_stand_in(&[], run);
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let cache = format!("TEST_CACHE={}", folder.path().display());
    for (gpu, hits) in [(0, false), (1, false), (0, true)] {
        let (gpu, hits) = (format!("CUDA_VISIBLE_DEVICES={gpu}"), format!("TEST_HITS={hits}"));
        behind_stand_in(&["FLEETUNE_STAND_IN_GPUS=twin,twin", &gpu, &cache, &hits], run);
    }
}

/// Counts the checks for a stop, of which each pass of an evaluation has one.
#[derive(Default)]
struct StopChecks {
    watch: Watch,
    count: Cell<usize>,
}

impl Observer for StopChecks {
    fn event(&mut self, event: TrainerEvent) {
        self.watch.event(event);
    }

    fn stop_requested(&self) -> bool {
        self.count.set(self.count.get() + 1);
        false
    }
}

#[test]
fn the_evaluation_before_the_first_step_takes_no_further_pass() {
    for (task, loss) in [("dpo", std::f64::consts::LN_2), ("kto", 0.5)] {
        let [without, with] = [false, true].map(|on_start| {
            let keys =
                json!({"task": task, "use_peft": false, "max_steps": 1, "eval_on_start": on_start});
            let (scenario, mut checks) = (trial(&keys), StopChecks::default());
            train(&scenario.order, &mut checks).unwrap();
            checks
        });
        assert_eq!(with.count, without.count, "{task}");
        assert!((with.watch.steps()[0].extra["initial_eval_loss"] - loss).abs() < 1e-9, "{task}");
    }
}
