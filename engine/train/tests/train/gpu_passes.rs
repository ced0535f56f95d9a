//! Sizes that a run takes from the memory of its GPU: tokens of a training pass, and answers of a decoding
//! pass.

use std::fs;

use fleetune_shared::{ByteSize, Device, TrainerEvent};
use serde_json::{Value, json};

use crate::gpus::behind_stand_in;
use crate::tasks::answering;
use crate::{Scenario, Watch, fixture};

/// Returns a run whose steps have 8 rows of 20 tokens, and whose micro-batch is one row of up to 64.
fn short_rows(more: &Value) -> Scenario {
    let mut keys = json!({
        "max_steps": 2, "max_length": 64, "per_device_train_batch_size": 1,
        "gradient_accumulation_steps": 8, "learning_rate": 1e-2, "dtype": "float32",
    });
    keys.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let mut scenario = Scenario::tiny(keys);
    let row = |first: i64| json!({"input_ids": Vec::from_iter(first..first + 20)}).to_string();
    let rows = scenario.out.path().join("rows.jsonl");
    fs::write(&rows, Vec::from_iter((3..19).map(row)).join("\n")).unwrap();
    scenario.order.data = rows.into();
    scenario
}

const FILLED: &str = "longest micro-batch: 3 rows, 60 tokens";
const SINGLE: &str = "longest micro-batch: 1 rows, 20 tokens";

#[test]
#[ignore = "needs a C++ compiler"]
fn a_gpu_fills_its_passes_by_tokens_and_learns_what_the_cpu_does() {
    behind_stand_in(&[], || {
        let (summary, watch) = short_rows(&json!({})).run();
        let summary = summary.unwrap();
        assert!(watch.logged(FILLED), "{:?}", watch.events);
        assert!(summary.memory_bytes_peak <= summary.estimate.unwrap().total());
        let mut on_cpu = short_rows(&json!({}));
        on_cpu.order.device = Device::Cpu;
        let expected = on_cpu.steps();
        assert_eq!((watch.steps().len(), expected.len()), (2, 2));
        for (found, expected) in watch.steps().into_iter().zip(&expected) {
            assert_eq!(found.supervised_tokens, expected.supervised_tokens);
            assert!((found.loss / expected.loss - 1.0).abs() < 1e-4, "{found:?}, {expected:?}");
            assert!((found.grad_norm / expected.grad_norm - 1.0).abs() < 1e-3, "{found:?}");
        }
        for keys in [json!({"lora_dropout": 0.1}), json!({"neftune_noise_alpha": 5})] {
            assert!(short_rows(&keys).run_until(Some(1)).1.logged(SINGLE), "{keys}");
        }
    });
}

/// A checkpoint of the CPU lacks the record, as those of earlier versions do.
#[test]
#[ignore = "needs a C++ compiler"]
fn a_resumed_run_keeps_the_passes_that_it_began_with() {
    behind_stand_in(&[], || {
        let whole = short_rows(&json!({}));
        whole.steps();
        for (first, budget, expected) in [
            (Device::Cuda, None, FILLED),
            (Device::Cpu, None, SINGLE),
            // The estimate no longer fits.
            (Device::Cuda, Some(ByteSize(1)), SINGLE),
        ] {
            let mut scenario = short_rows(&json!({}));
            (scenario.order.device, scenario.order.pause_at) = (first, Some(0.5));
            assert_eq!(scenario.steps().len(), 1);
            (scenario.order.device, scenario.order.pause_at) = (Device::Cuda, None);
            scenario.order.memory_bytes_budget = budget;
            scenario.order.resume_from = Some(scenario.order.out.clone());
            let (summary, watch) = scenario.run();
            assert_eq!(summary.unwrap().steps, 2);
            assert!(watch.logged(expected), "{first:?}: {:?}", watch.events);
            let adapter = "adapter_model.safetensors";
            assert!(expected == SINGLE || scenario.bytes(adapter) == whole.bytes(adapter));
        }
    });
}

/// Returns the answers of a pass and the tokens of the cache, if the log names them.
fn decoder(watch: &Watch) -> Option<[usize; 2]> {
    watch.events.iter().find_map(|event| {
        let TrainerEvent::Log { message } = event else { return None };
        let words = message.strip_prefix("evaluations decode up to ")?.split(' ');
        let numbers = Vec::from_iter(words.filter_map(|word| word.parse().ok()));
        Some([numbers[0], numbers[1]])
    })
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_gpu_decodes_as_many_answers_as_fit_unless_the_recipe_has_a_number() {
    behind_stand_in(&[], || {
        let open = answering(40, &json!({}));
        let (summary, watch) = open.run();
        let summary = summary.unwrap();
        assert_eq!(decoder(&watch).unwrap()[0], 40);
        assert!(summary.memory_bytes_peak <= summary.estimate.unwrap().total());

        let given = answering(40, &json!({"per_device_eval_batch_size": 2}));
        let (summary, watch) = given.run();
        assert_eq!((summary.unwrap().steps, decoder(&watch)), (2, None));
        assert_eq!(open.bytes("base_answers.jsonl"), given.bytes("base_answers.jsonl"));
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_resumed_run_keeps_its_decoder_while_that_fits() {
    behind_stand_in(&[], || {
        let spec = fleetune_model::spec_of(&fixture("models/tiny-llama")).unwrap();
        let recipe = answering(64, &json!({})).order.recipe;
        let least = fleetune_estimate::estimate_training(&spec, &recipe, Device::Cuda).total();
        let decoders = |attempts: [(Device, ByteSize); 2]| {
            let mut scenario = answering(64, &json!({}));
            scenario.order.pause_at = Some(0.5);
            attempts.map(|(device, budget)| {
                (scenario.order.device, scenario.order.memory_bytes_budget) =
                    (device, Some(budget));
                let (summary, watch) = scenario.run();
                summary.unwrap();
                scenario.order.pause_at = None;
                scenario.order.resume_from = Some(scenario.order.out.clone());
                decoder(&watch)
            })
        };
        let [small, large] = [least, ByteSize(8 << 30)].map(|budget| (Device::Cuda, budget));
        let [first, kept] = decoders([small, large]).map(Option::unwrap);
        let [grown, shrunk] = decoders([large, small]).map(Option::unwrap);
        assert!(first[1] < grown[1], "{first:?}, {grown:?}");
        assert_eq!([kept, shrunk], [first; 2]);
        assert_eq!(decoders([(Device::Cpu, large.1), large]), [None; 2]);
    });
}
