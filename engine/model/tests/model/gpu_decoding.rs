//! The batched decoder on a GPU, behind the stand-in driver.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use fleetune_compute::gpu::{Account, Gpu};
use fleetune_compute::open_backend;
use fleetune_compute::ops::{Backend, Cuda, F32Cpu};
use fleetune_compute::tensor::{self, DType};
use fleetune_estimate::estimate_serving;
use fleetune_model::decode::{Decoder, Event, Request, ResidentAdapter, Sampling, Token};
use fleetune_model::{Model, adapter, expected_tensors, spec_of};
use fleetune_spec::model_spec::ModuleRole;
use fleetune_spec::recipe::{Dtype, FourBit, FourBitType, Quantization};
use fleetune_spec::{DecodeLimits, Device, ModelSpec};
use fleetune_test_support::{in_child_process, stand_in_driver};
use serde_json::{Map, Value, json};

use crate::fixture;

const NF4: Quantization =
    Quantization::FourBit(FourBit { kind: FourBitType::Nf4, double: true, bfloat16: true });

/// Returns the log-probabilities of a prompt for the base and each adapter, and of the three
/// tokens of its answer. Prompts take several passes, which they share with answers.
fn decode(
    ops: Arc<dyn Backend>,
    (name, how): (&str, Option<Quantization>),
    adapters: &[&str],
) -> Vec<Token> {
    let model = Model::load_for_decoding(&fixture(&format!("models/{name}")), how, ops).unwrap();
    let limits =
        DecodeLimits { context_tokens: 32, cache_tokens: 512, batch_tokens: 24, sequences: 8 };
    let mut decoder = Decoder::new(&model, limits).unwrap();
    let resident = |path: &&str| {
        Arc::new(ResidentAdapter::new(&model, adapter::load(&fixture(path)).unwrap()).unwrap())
    };
    let mut heard = BTreeMap::new();
    for adapter in [None].into_iter().chain(adapters.iter().map(resident).map(Some)) {
        let request = Request {
            prompt: (0..18).map(|i| 1 + (i * i * 7 + 3 * i) % 60).collect(),
            adapter,
            max_new_tokens: 3,
            logprobs: Some(0),
            prompt_logprobs: Some(0),
            // Rounding must not choose another token.
            sampling: Sampling { logit_bias: vec![(5, 100.0)], ..Sampling::default() },
            ..Request::default()
        };
        heard.insert(decoder.submit(&model, request).unwrap(), Vec::new());
    }
    while !decoder.is_idle() {
        for (id, event) in decoder.step(&model) {
            match event {
                Event::Prompt(tokens) => heard.get_mut(&id).unwrap().extend(tokens),
                Event::Token(token) => heard.get_mut(&id).unwrap().push(token),
                Event::Failed(error) => panic!("{name}: {error}"),
                Event::Started { .. } | Event::Finished(_) => {}
            }
        }
    }
    heard.into_values().flatten().collect()
}

#[test]
#[ignore = "needs a C++ compiler"]
fn tiny_models_with_mixed_adapters_decode_as_on_the_cpu() {
    let mixed: &[_] = &["merge/lora.adapter", "adapters/dora", "adapters/ia3"];
    let nf4 = FourBit { kind: FourBitType::Nf4, double: true, bfloat16: false };
    for (model, adapters, activations, tolerance) in [
        (("tiny-llama", None), mixed, DType::F32, 1e-4),
        (("tiny-llama", Some(Quantization::FourBit(nf4))), mixed, DType::F32, 1e-4),
        (("tiny-llama", Some(NF4)), mixed, DType::BF16, 0.05),
        (("../families/gpt_oss/model", None), &["families/gpt_oss/adapter"], DType::F32, 2e-4),
        (("tiny-gemma2.gguf", None), &[], DType::F32, 1e-4),
        (("tiny-gemma3", None), &[], DType::F32, 1e-4),
        (("../families/gemma4/model", None), &[], DType::F32, 2e-4),
        (("../families/gpt2/model", None), &[], DType::F32, 2e-4),
        (("../families/gpt_neox/model", None), &[], DType::F32, 2e-4),
        (("../families/phi/model", None), &[], DType::F32, 2e-4),
        (("../families/gpt2/model", Some(Quantization::Bfloat16)), &[], DType::BF16, 0.05),
        (("../families/granite/model", None), &[], DType::F32, 2e-4),
        (("../families/olmo3/model", None), &[], DType::F32, 2e-4),
        (("../families/qwen3_5/model", None), &[], DType::F32, 2e-4),
        (("tiny-phi3", None), &[], DType::F32, 1e-4),
        (("tiny-qwen2-windowed", None), &[], DType::F32, 1e-4),
    ] {
        let gpu = Arc::new(Gpu::open(0, Some(stand_in_driver())).unwrap());
        let found = decode(Arc::new(Cuda::new(gpu, activations)), model, adapters);
        let expected = decode(Arc::new(F32Cpu), model, adapters);
        assert_eq!([found.len(), expected.len()], [20 * (1 + adapters.len()); 2]);
        let errors = found.iter().zip(&expected).map(|(found, expected)| {
            assert_eq!(found.id, expected.id);
            (found.logprob.unwrap() - expected.logprob.unwrap()).abs()
        });
        let error = errors.max_by(f32::total_cmp).unwrap();
        eprintln!("{model:?} in {activations:?}: off by {error:e}");
        assert!(error < tolerance, "{model:?} in {activations:?}");
    }
}

/// Writes tensors of zeros in bf16, which take no space on disk.
pub(crate) fn write_zeros(path: &Path, tensors: Vec<(String, Vec<usize>)>) {
    let (mut header, mut end) = (Map::new(), 0);
    for (name, dims) in tensors {
        let start = end;
        end += 2 * dims.iter().product::<usize>();
        header.insert(name, json!({"dtype": "BF16", "shape": dims, "data_offsets": [start, end]}));
    }
    let mut header = Value::from(header).to_string().into_bytes();
    header.resize(header.len().next_multiple_of(8), b' ');
    let mut file = File::create(path).unwrap();
    file.write_all(&[&(header.len() as u64).to_le_bytes()[..], &header].concat()).unwrap();
    file.set_len((8 + header.len() + end) as u64).unwrap();
}

/// Writes a model with the layers of Mistral-7B.
fn write_7b(folder: &Path, layers: usize) -> ModelSpec {
    let config = json!({
        "model_type": "llama", "hidden_size": 4096, "intermediate_size": 14_336,
        "num_hidden_layers": layers, "num_attention_heads": 32, "num_key_value_heads": 8,
        "vocab_size": 32_000, "max_position_embeddings": 8192, "rms_norm_eps": 1e-5,
        "tie_word_embeddings": false,
    });
    write_model(folder, &config)
}

/// Writes a model of zeros, and in `adapter` LoRA of rank 16 on all its linear layers.
fn write_model(folder: &Path, config: &Value) -> ModelSpec {
    fs::write(folder.join("config.json"), config.to_string()).unwrap();
    let spec = spec_of(folder).unwrap();
    write_zeros(&folder.join("model.safetensors"), expected_tensors(&spec));
    let mut factors = Vec::new();
    for module in spec.modules().into_iter().filter(|it| it.role == ModuleRole::Linear) {
        let name = format!("base_model.model.{}", module.name);
        factors.push((format!("{name}.lora_A.weight"), vec![16, module.shape[1]]));
        factors.push((format!("{name}.lora_B.weight"), vec![module.shape[0], 16]));
    }
    let targets = spec.linear_names();
    let config = json!({"peft_type": "LORA", "r": 16, "lora_alpha": 32, "target_modules": targets});
    fs::create_dir(folder.join("adapter")).unwrap();
    fs::write(folder.join("adapter/adapter_config.json"), config.to_string()).unwrap();
    write_zeros(&folder.join("adapter/adapter_model.safetensors"), factors);
    spec
}

/// Runs `test` with a backend in bf16 whose kernels are not executed.
fn dry(capability: &str, test: fn(&Arc<dyn Backend>)) {
    let driver = format!("LD_LIBRARY_PATH={}", stand_in_driver().parent().unwrap().display());
    let capability = format!("FLEETUNE_STAND_IN_CAPABILITY={capability}");
    in_child_process(&[&driver, &capability, "FLEETUNE_STAND_IN_DRY=1"], || {
        test(&open_backend(Device::Cuda, 0, Dtype::Bfloat16).unwrap());
    });
}

/// Returns the work of two passes with an adapter: a prompt of 300 tokens, and the next token beside
/// another prompt.
fn two_passes(ops: &Arc<dyn Backend>, family: &str, layers: usize) -> [Account; 2] {
    let folder = tempfile::tempdir().unwrap();
    let config = json!({
        "model_type": family, "hidden_size": 256, "intermediate_size": 512, "head_dim": 64,
        "num_hidden_layers": layers, "num_attention_heads": 4, "num_key_value_heads": 2,
        "vocab_size": 64, "max_position_embeddings": 512, "rms_norm_eps": 1e-5,
    });
    write_model(folder.path(), &config);
    let tensor::Device::Gpu(gpu) = ops.device() else { panic!("the backend of a CPU") };
    let model = Model::load_for_decoding(folder.path(), Some(NF4), ops.clone()).unwrap();
    let adapter = adapter::load(&folder.path().join("adapter")).unwrap();
    let adapter = Some(Arc::new(ResidentAdapter::new(&model, adapter).unwrap()));
    let limits =
        DecodeLimits { context_tokens: 512, cache_tokens: 512, batch_tokens: 512, sequences: 2 };
    let mut decoder = Decoder::new(&model, limits).unwrap();
    [vec![1; 300], vec![2; 16]].map(|prompt| {
        let adapter = adapter.clone();
        let request = Request { prompt, adapter, max_new_tokens: 3, ..Request::default() };
        decoder.submit(&model, request).unwrap();
        gpu.account(true);
        let events = decoder.step(&model);
        assert!(!events.iter().any(|(_, event)| matches!(event, Event::Failed(_))), "{events:?}");
        gpu.account(false).unwrap()
    })
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_block_with_an_adapter_takes_10_launches_and_no_wait() {
    dry("8.6", |ops| {
        // A norm after a layer takes a launch, which also adds the residual.
        for (family, launches) in [("llama", 10), ("qwen3", 10), ("phi3", 10), ("gemma3_text", 12)]
        {
            let [one, two] = [1, 2].map(|layers| two_passes(ops, family, layers));
            // The second pass has both kernels of attention, and joins the parts of a long sequence.
            let found = [0, 1].map(|pass| two[pass].launches() - one[pass].launches());
            assert_eq!(found, [launches, launches + 2], "{family}: {:#?}", two[1].kernels);
            assert!(two.iter().all(|pass| pass.waits() <= 2), "{family}");
        }
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn tensor_cores_compute_a_prompt_with_compute_capability_7_5() {
    dry("7.5", |ops| {
        let [prompt, _] = two_passes(ops, "llama", 1);
        assert!(prompt.tensor_core_flops() >= 9 * prompt.f32_flops(), "{:#?}", prompt.kernels);
    });
}

/// Runs `layers` of the 32 layers. The manual's figures are for one, which is the test's default.
fn serve_100_adapters(layers: usize) {
    const PROMPT: usize = 64;
    let folder = tempfile::tempdir().unwrap();
    let spec = write_7b(folder.path(), layers);
    let limits = DecodeLimits::for_serving(&spec, Device::Cuda);
    let budget = |layers: usize| 3_500_000_000 * layers as u64 / 32;
    let estimate_of = |spec: &ModelSpec| {
        estimate_serving(spec, Some(NF4), &limits, budget(spec.num_hidden_layers), Device::Cuda)
    };
    let whole = estimate_of(&ModelSpec { num_hidden_layers: 32, ..spec.clone() });
    assert!(whole.total().0 <= 10_000_000_000, "{whole:?}");
    let estimate = estimate_of(&spec);

    let ops = open_backend(Device::Cuda, 0, Dtype::Bfloat16).unwrap();
    let tensor::Device::Gpu(gpu) = ops.device() else { panic!("the backend of a CPU") };
    let counter = ops.counter().unwrap();
    ops.reserve(estimate.total().0).unwrap();
    let model = Model::load_for_decoding(folder.path(), Some(NF4), ops).unwrap();
    let mut decoder = Decoder::new(&model, limits).unwrap();
    decoder.allocate_cache(&model).unwrap();
    let read = || adapter::load(&folder.path().join("adapter")).unwrap();
    let adapter_bytes = ResidentAdapter::bytes_of(&model, &read());
    let resident_max = (budget(layers) / adapter_bytes) as usize;
    // A pass reads only some rows of the embedding.
    let weight_bytes = estimate.weights.0 - (2 * spec.vocab_size * spec.hidden_size) as u64;
    let token_bytes = 2 * 2 * spec.key_value_width() * layers;

    let (mut answers, mut fullest, mut worst) = (0, 0, [0.0f64; 2]);
    for first in (0..100).step_by(resident_max) {
        let load = |_| Arc::new(ResidentAdapter::new(&model, read()).unwrap());
        let resident: Vec<_> = (first..100).take(resident_max).map(load).collect();
        // The adapter and the tokens of each sequence.
        let mut running = BTreeMap::new();
        for number in 0..limits.sequences {
            let (prompt, index) = (vec![number as u32; PROMPT], number % resident.len());
            let adapter = Some(resident[index].clone());
            let request = Request { prompt, adapter, max_new_tokens: 32, ..Request::default() };
            running.insert(decoder.submit(&model, request).unwrap(), (index, PROMPT));
        }
        while !decoder.is_idle() {
            let only_decodes = running.values().all(|(_, tokens)| *tokens > PROMPT);
            let adapters: BTreeMap<_, _> = running.values().copied().collect();
            let cache_bytes = token_bytes * running.values().map(|it| it.1).sum::<usize>();
            let least = weight_bytes + adapters.len() as u64 * adapter_bytes + cache_bytes as u64;
            gpu.account(true);
            let events = decoder.step(&model);
            let account = gpu.account(false).unwrap();
            if only_decodes {
                let moved: u64 = account.kernels.values().map(|work| work.bytes).sum();
                let written: u64 = account.kernels.values().map(|work| work.bytes_written).sum();
                let ratios = [moved - written, moved].map(|bytes| bytes as f64 / least as f64);
                assert!(ratios[0] >= 1.0, "{ratios:?} {:#?}", account.kernels);
                if running.len() > fullest {
                    fullest = running.len();
                    let (launches, adapters) = (account.launches(), adapters.len());
                    eprintln!(
                        "{fullest} rows, {adapters} adapters: {launches} launches, {least} bytes"
                    );
                }
                worst = [0, 1].map(|i| worst[i].max(ratios[i]));
            }
            for (id, event) in events {
                match event {
                    Event::Token(_) => running.get_mut(&id).unwrap().1 += 1,
                    Event::Finished(_) => answers += usize::from(running.remove(&id).is_some()),
                    Event::Failed(error) => panic!("{error}"),
                    Event::Started { .. } | Event::Prompt(_) => {}
                }
            }
        }
    }
    let (peak, estimated) = (counter.peak(), estimate.total().0);
    eprintln!("{resident_max} resident adapters of {adapter_bytes} bytes, {answers} answers");
    eprintln!("peak {peak} of {estimated} bytes; reads, and with writes: {worst:.3?}");
    assert_eq!((answers, fullest), (3 * limits.sequences, limits.sequences));
    assert!(peak <= estimated && peak > estimated / 5 * 4);
    assert!(worst[0] <= 1.2, "a pass reads {:.3} times the least", worst[0]);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_7b_base_in_nf4_serves_100_adapters_within_its_estimate() {
    let driver = format!("LD_LIBRARY_PATH={}", stand_in_driver().parent().unwrap().display());
    in_child_process(&[&driver, "FLEETUNE_STAND_IN_DRY=1"], || {
        let layers = std::env::var_os("FLEETUNE_TEST_LAYERS");
        serve_100_adapters(layers.map_or(1, |it| it.to_str().unwrap().parse().unwrap()));
    });
}
