//! Waits for the GPU in the passes of every family, at two depths, behind the stand-in driver.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use fleetune_compute::open_backend;
use fleetune_compute::ops::Backend;
use fleetune_compute::tensor;
use fleetune_data::Row;
use fleetune_model::adapter::Adapter;
use fleetune_model::decode::{Decoder, Event, Request, ResidentAdapter};
use fleetune_model::{Model, expected_tensors, spec_of};
use fleetune_spec::recipe::{Dtype, Quantization, TargetModules};
use fleetune_spec::{AdapterConfig, DecodeLimits, Device};
use fleetune_test_support::{in_child_process, stand_in_driver};
use serde_json::Value;

use crate::gpu_decoding::write_zeros;
use crate::passes::Passes;
use crate::{batch, fixture};

/// More than the budget of every indexer.
const TOKENS: usize = 40;

/// Writes a model of zeros that has the blocks of the one in `from` this number of times.
fn write_repeated(from: &Path, times: usize, to: &Path) {
    let text = fs::read_to_string(from.join("config.json")).unwrap();
    let mut config: Value = serde_json::from_str(&text.replace(" Infinity", " 1e30")).unwrap();
    let blocks = spec_of(from).unwrap().num_hidden_layers;
    let place = if config["text_config"].is_object() { "/text_config" } else { "" };
    for (key, value) in config.pointer_mut(place).unwrap().as_object_mut().unwrap() {
        let copies = |block: usize| (0..times).map(move |copy| block + copy * blocks);
        *value = match (key.as_str(), &*value) {
            ("num_hidden_layers" | "n_layer", _) => (times * blocks).into(),
            ("hybrid_override_pattern", Value::String(pattern)) => pattern.repeat(times).into(),
            (
                "layer_types" | "layers_block_type" | "no_rope_layers" | "mlp_layer_types"
                | "layer_rope_theta",
                Value::Array(all),
            ) => vec![&all[..]; times].concat().into(),
            ("per_layer_config", Value::Object(all)) => all
                .iter()
                .flat_map(|(at, it)| {
                    copies(at.parse().unwrap()).map(|at| (at.to_string(), it.clone()))
                })
                .collect(),
            _ => continue,
        };
    }
    fs::write(to.join("config.json"), config.to_string()).unwrap();
    let spec = spec_of(to).unwrap();
    assert_eq!(spec.num_hidden_layers, times * blocks);
    write_zeros(&to.join("model.safetensors"), expected_tensors(&spec));
}

fn lora(model: &Model) -> Adapter {
    let target_modules = TargetModules::Word("all-linear".into());
    let config = AdapterConfig { r: 2, target_modules, ..AdapterConfig::default() };
    Adapter::initialize(model.spec(), config, 7).unwrap()
}

fn waits<T>(ops: &dyn Backend, pass: impl FnOnce() -> T) -> u64 {
    let tensor::Device::Gpu(gpu) = ops.device() else { panic!("the backend of a CPU") };
    gpu.synchronize().unwrap();
    gpu.account(true);
    pass();
    gpu.account(false).unwrap().waits()
}

/// Returns the waits of a pass of two prompts, one with an adapter, and of the pass of their next tokens.
fn decoding(ops: &Arc<dyn Backend>, folder: &Path) -> [u64; 2] {
    let model = Model::load_for_decoding(folder, None, ops.clone()).unwrap();
    let limits =
        DecodeLimits { context_tokens: 48, cache_tokens: 512, batch_tokens: 96, sequences: 2 };
    let mut decoder = Decoder::new(&model, limits).unwrap();
    decoder.allocate_cache(&model).unwrap();
    for adapter in [None, Some(Arc::new(ResidentAdapter::new(&model, lora(&model)).unwrap()))] {
        let prompt = vec![3; TOKENS];
        let request = Request { prompt, adapter, max_new_tokens: 3, ..Request::default() };
        decoder.submit(&model, request).unwrap();
    }
    [(); 2].map(|()| {
        waits(&**ops, || {
            let events = decoder.step(&model);
            assert!(events.iter().any(|it| matches!(it.1, Event::Token(_))), "{events:?}");
        })
    })
}

/// Returns the waits of a training pass and an evaluation, with LoRA and with all weights trained.
fn training(ops: &Arc<dyn Backend>, folder: &Path) -> [u64; 2] {
    let batch = batch(&[Row { input_ids: vec![3; TOKENS], labels: vec![3; TOKENS] }]);
    [false, true].map(|is_full| {
        let mut model = Model::load_as(folder, Quantization::Float32).unwrap();
        if is_full {
            model.train_full();
        } else {
            model.attach(lora(&model)).unwrap();
        }
        model.router_aux_loss_coef = Some(0.01);
        model.move_to_device(ops.clone()).unwrap();
        waits(&**ops, || {
            [model.forward_backward(&batch, 1.0), model.smoothed_loss(&batch, 0.0)]
                .map(Result::unwrap)
        })
    })
}

#[test]
#[ignore = "needs a C++ compiler"]
fn waits_do_not_grow_with_the_blocks_of_any_family() {
    let driver = format!("LD_LIBRARY_PATH={}", stand_in_driver().parent().unwrap().display());
    in_child_process(&[&driver, "FLEETUNE_STAND_IN_DRY=1"], || {
        let ops = open_backend(Device::Cuda, 0, Dtype::Bfloat16).unwrap();
        let within = |folder| fs::read_dir(fixture(folder)).unwrap().map(|it| it.unwrap().path());
        let all = within("models").chain(within("families").map(|it| it.join("model")));
        let models: Vec<_> = all.filter(|it| it.join("config.json").exists()).collect();
        assert!(models.len() >= 45);
        for model in models {
            eprintln!("{}", model.display());
            let [shallow, deep] = [1, 2].map(|times| {
                let folder = tempfile::tempdir().unwrap();
                write_repeated(&model, times, folder.path());
                (decoding(&ops, folder.path()), training(&ops, folder.path()))
            });
            assert_eq!(shallow, deep);
            assert!(deep.0.iter().all(|waits| (1..=2).contains(waits)), "{deep:?}");
        }
    });
}
