//! `layer_offloading` behind the stand-in: equal bits, and the host memory.

use fleetune_estimate::int8::least_with_int8;
use fleetune_estimate::streaming::Streaming;
use fleetune_shared::{ByteSize, Device, EvalOrder, FailureKind};
use fleetune_train::tasks::options::set_streaming;
use fleetune_train::tasks::{EvalOptions, evaluate_with};
use serde_json::json;

use crate::full_size::with;
use crate::gpus::behind_stand_in;
use crate::offloading::{tiny, two_steps};
use crate::{Scenario, Watch, families};

const STREAMS: &str = "layer_offloading: streams";

/// Gives a run the key, and the least memory that it then needs.
fn stream(scenario: &mut Scenario) {
    let order = &mut scenario.order;
    order.recipe = order.recipe.clone().with_layer_offloading();
    let spec = fleetune_model::spec_of(&order.model).unwrap();
    let least = Streaming::of_run(&spec, &order.recipe, Device::Cuda).map(|it| it.least());
    let sized = least.unwrap_or_default().applied_to(&spec, &order.recipe);
    // A budget below every level takes the last, but has no room for INT8.
    order.memory_bytes_budget = least_with_int8(&spec, &sized, Device::Cuda).or(Some(ByteSize(0)));
}

/// Checks that a run of two steps has the losses, gradient norms and weights of the resident run: if it
/// streams from its start, and if it resumes so after the first step.
pub(crate) fn assert_equal_bits(mut scenario: Scenario, label: &str) {
    let outcome = |scenario: &Scenario, streams: bool| {
        let (summary, watch) = scenario.run();
        summary.expect(label);
        assert_eq!(watch.logged(STREAMS), streams, "{label}");
        let steps = watch.steps();
        assert!(steps[0].grad_norm > 0.0, "{label}");
        let last = steps.last().unwrap();
        (last.loss.to_bits(), last.grad_norm.to_bits(), scenario.bytes("adapter_model.safetensors"))
    };
    let expected = outcome(&scenario, false);
    let first_step = scenario.order.out.join("checkpoint-1");
    stream(&mut scenario);
    for (name, from) in [("streamed", None), ("resumed", Some(first_step))] {
        (scenario.order.out, scenario.order.resume_from) = (scenario.out.path().join(name), from);
        assert!(outcome(&scenario, true) == expected, "{label}: {name}");
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn every_method_and_storage_keeps_its_bits() {
    behind_stand_in(&[], || {
        let in_4_bits =
            json!({"load_in_4bit": true, "bnb_4bit_use_double_quant": true, "dtype": "bfloat16"});
        for keys in [
            in_4_bits.clone(),
            with(in_4_bits.clone(), json!({"use_dora": true, "lora_dropout": 0.2})),
            with(in_4_bits, json!({"task": "dpo", "test_split_size": 0.25})),
            json!({"dtype": "bfloat16", "gradient_checkpointing": false}),
            json!({"load_in_8bit": true, "task": "kto"}),
            json!({"layers_to_transform": [1], "modules_to_save": ["down_proj"], "target_modules": ["q_proj"]}),
        ] {
            assert_equal_bits(tiny(keys.clone()), &keys.to_string());
        }
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn every_kind_of_layer_keeps_its_bits() {
    behind_stand_in(&[], || {
        let keys = two_steps(json!({"per_device_train_batch_size": 1, "max_length": 32}));
        let folder = tempfile::tempdir().unwrap();
        for name in families::MODELS {
            assert_equal_bits(families::scenario(name, &folder, &keys), name);
        }
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_result_gives_the_same_answers_if_its_blocks_stream() {
    behind_stand_in(&[], || {
        let scenario = tiny(json!({"use_dora": true, "load_in_4bit": true, "learning_rate": 0.05}));
        scenario.steps();
        let (order, out) = (&scenario.order, scenario.out.path());
        let data = out.join("tasks.jsonl");
        std::fs::write(&data, json!({"question": "one two", "answer": "three"}).to_string())
            .unwrap();
        let how = Some(order.recipe.quantization);
        let levels = Streaming::of_answers(&fleetune_model::spec_of(&order.model).unwrap(), how);
        let levels = levels.unwrap();
        let [resident, streamed] = [levels.resident(), levels.least()].map(|level| {
            let order = EvalOrder {
                model: order.model.clone(),
                adapter: Some(order.out.clone()),
                data: data.clone(),
                max_new_tokens: 6,
                out: out.join(format!("answers-{}", level.blocks)),
                device: Device::Cuda,
                quantization: how,
                memory_bytes_limit: None,
            };
            let (mut options, mut watch) = (EvalOptions::default(), Watch::default());
            set_streaming(&mut options, level);
            evaluate_with(&order, &options, &mut watch).unwrap();
            assert_eq!(watch.logged("generation is slow"), level.blocks > 0);
            std::fs::read_to_string(order.out.join(fleetune_shared::Artifact::ANSWERS)).unwrap()
        });
        assert_eq!(streamed, resident);
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_run_that_fits_or_cannot_use_the_key_streams_nothing() {
    behind_stand_in(&["FLEETUNE_STAND_IN_DRY=1"], || {
        let (summary, watch) = tiny(json!({"layer_offloading": true})).run();
        summary.unwrap();
        assert!(!watch.logged("offloading"));
        let mut full = tiny(json!({"use_peft": false}));
        stream(&mut full);
        let (summary, watch) = full.run();
        summary.unwrap();
        assert!(watch.logged("`layer_offloading` has no effect without an adapter"));
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_lack_of_host_memory_shows_before_anything_is_loaded() {
    behind_stand_in(&["FLEETUNE_STAND_IN_DRY=1", "FLEETUNE_HOST_MEMORY=1KiB"], || {
        let mut scenario = tiny(json!({}));
        stream(&mut scenario);
        let (result, watch) = scenario.run();
        let error = result.unwrap_err();
        assert!(error.to_string().contains("of host memory (blocks"), "{error}");
        assert!(error.to_string().contains("a larger GPU") && !watch.logged("rows"), "{error}");
        assert_eq!(error.kind(), FailureKind::Machine);
    });
}
