//! Moving a model from the CPU, where it is loaded, to the device that trains it.

use std::sync::Arc;

use fleetune_compute::ops::Backend;

use super::Model;
use crate::Result;

impl Model {
    /// Makes `ops` the backend and moves all tensors to its device.
    ///
    /// # Errors
    /// If the device fails or is out of memory.
    pub fn move_to_device(&mut self, ops: Arc<dyn Backend>) -> Result<()> {
        self.begin_streaming(&*ops)?;
        self.parameters.base.move_to_device(&*ops)?;
        self.parameters.adapter.move_to_device(&*ops)?;
        self.tower.move_to_device(&*ops)?;
        self.ops = ops;
        Ok(())
    }
}
#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use fleetune_compute::tensor::{DType, Device, Tensor};
    use fleetune_spec::AdapterConfig;
    use fleetune_spec::model_spec::ModuleSpec;
    use fleetune_spec::recipe::{
        self, FourBit, FourBitType, LoraInit, PeftType, Quantization, TargetModules,
    };

    use super::*;
    use crate::adapter::Adapter;
    use crate::{DropoutState, Policy};
    use fleetune_compute::gpu::{Account, Gpu, Rates};
    use fleetune_compute::ops::Cuda;
    use fleetune_compute::ops::int8::Products;
    use fleetune_compute::optim::{AdamW, ElementRule, Rounding, Step, TensorUpdate};
    use fleetune_compute::quant::{
        self, Absmax, Bf16Tensor, FourBitKind, QuantizedMatrix, QuantizedStorage, Weight,
    };
    use fleetune_data::batch::TokenBatch;
    use fleetune_data::{IGNORED, Row};
    use fleetune_test_support::stand_in_driver;

    fn folder(name: &str) -> PathBuf {
        let path = if name.starts_with("tiny-") {
            format!("models/{name}")
        } else {
            format!("families/{name}/model")
        };
        [env!("CARGO_MANIFEST_DIR"), "../../tests/fixtures", &path].iter().collect()
    }

    fn model(name: &str, how: Quantization) -> Model {
        Model::load_as(&folder(name), how).unwrap()
    }

    /// Returns two examples; the longer one has more than one tile of queries.
    fn batch() -> TokenBatch {
        let row = |tokens: u32| {
            let input_ids: Vec<u32> = (0..tokens).map(|i| 1 + (i * i * 7 + 3 * i) % 60).collect();
            let label = |(i, id): (usize, &u32)| if i % 5 < 2 { IGNORED } else { i64::from(*id) };
            Row { labels: input_ids.iter().enumerate().map(label).collect(), input_ids }
        };
        TokenBatch::of(&[row(9).into(), row(40).into()])
    }

    fn lora() -> AdapterConfig {
        AdapterConfig {
            r: 3,
            lora_alpha: 5.0,
            target_modules: TargetModules::Word("all-linear".into()),
            ..AdapterConfig::default()
        }
    }

    /// Attaches an adapter and changes all its tensors, so that none has its initial value.
    fn attach(model: &mut Model, config: AdapterConfig) {
        model.attach(Adapter::initialize(model.spec(), config, 7).unwrap()).unwrap();
        for (i, trainable) in model.trainables_mut().enumerate() {
            let count = trainable.value.elem_count();
            let wave: Vec<f32> = (0..count).map(|j| ((i + j * j) as f32).sin() * 0.1).collect();
            let wave = Tensor::from_vec(wave, trainable.value.shape(), &Device::Cpu).unwrap();
            trainable.value = (&trainable.value + wave).unwrap();
        }
    }

    /// Returns the loss and the gradients by name, with dropout if the adapter has it.
    fn pass(model: &mut Model) -> (f64, Vec<(String, Vec<f32>)>) {
        model.noise = Some(DropoutState { seed: 1, step: 2, micro_batch: 0 });
        let (loss, _) =
            model.forward_backward_losses(&batch(), 0.25, 0.0, &mut |_| Ok(())).unwrap();
        let elements = |grad: &Tensor| grad.flatten_all().unwrap().to_vec1::<f32>().unwrap();
        let each = model.trainables().map(|t| (t.name.clone(), elements(t.grad.as_ref().unwrap())));
        (loss, each.collect())
    }

    /// Returns the norm of the difference, relative to the norm of `expected`.
    fn difference(found: &[f32], expected: &[f32]) -> f64 {
        let square = |x: f32| f64::from(x) * f64::from(x);
        let difference: f64 = found.iter().zip(expected).map(|(f, e)| square(f - e)).sum();
        (difference / expected.iter().map(|e| square(*e)).sum::<f64>().max(1e-12)).sqrt()
    }

    fn stand_in() -> Gpu {
        Gpu::open(0, Some(stand_in_driver())).unwrap()
    }

    /// Compares a pass on the GPU with one on the CPU; `off` is the relative error allowed.
    fn same(name: &str, how: Quantization, off: f64, learn: &dyn Fn(&mut Model)) {
        let gpu = stand_in();
        let [mut here, mut there] = [(); 2].map(|()| {
            let mut model = model(name, how);
            learn(&mut model);
            model
        });
        let activations = here.ops.activations();
        there.move_to_device(Arc::new(Cuda::new(Arc::new(gpu), activations))).unwrap();
        let ((expected, gradients), (found, on_gpu)) = (pass(&mut here), pass(&mut there));
        assert!((found / expected - 1.0).abs() < off, "{name}: {found}, {expected} on the CPU");
        assert!(!gradients.is_empty() && gradients.len() == on_gpu.len());
        for ((key, expected), (_, found)) in gradients.iter().zip(&on_gpu) {
            let difference = difference(found, expected);
            assert!(difference < off, "{name}: the gradient of {key} is off by {difference:e}");
        }
        let base = |model: &Model| {
            model.token_logps(&batch(), Policy::Base, Products::Float, true).unwrap()
        };
        let (expected, found) = (base(&here), base(&there));
        for (expected, found) in expected.logps.iter().zip(&found.logps) {
            assert!((expected - found).abs() < off * 10.0, "{name}: {found}, {expected}");
        }
    }

    const EXACT: f64 = 2e-5;

    #[test]
    #[ignore = "needs a C++ compiler"]
    fn offloading_copies_each_input_twice_and_never_waits() {
        let (tokens, spec) =
            (batch().tokens_computed(), crate::spec_of(&folder("tiny-llama")).unwrap());
        let [(kept, expected), (offloaded, found)] = [false, true].map(|offloads| {
            let (gpu, mut model) =
                (Arc::new(stand_in()), model("tiny-llama", Quantization::Float32));
            attach(&mut model, lora());
            model.memory_plan =
                fleetune_spec::MemoryPlan::uniform(recipe::CheckpointingLevel::Block);
            model.move_to_device(Arc::new(Cuda::new(gpu.clone(), DType::F32))).unwrap();
            if offloads {
                model.offload_activations(tokens).unwrap();
            }
            gpu.account(true);
            let results = pass(&mut model);
            (gpu.account(false).unwrap(), results)
        });
        let inputs = (4 * tokens * spec.hidden_size * spec.num_hidden_layers) as u64;
        assert!(found == expected);
        assert_eq!(offloaded.waits(), kept.waits());
        assert_eq!(offloaded.bytes_down(), kept.bytes_down() + inputs);
        assert_eq!(offloaded.bytes_up(), kept.bytes_up() + inputs);
        // A buffer that is allocated is also cleared.
        let launches = |it: &Account| it.kernels.values().map(|work| work.launches).sum::<u64>();
        assert_eq!(launches(&offloaded), launches(&kept) + 2 * spec.num_hidden_layers as u64);
    }

    #[test]
    #[ignore = "needs a C++ compiler"]
    fn a_pass_copies_each_streamed_block_at_most_twice_and_never_waits() {
        let (path, how) = (folder("tiny-llama"), Quantization::Bfloat16);
        let blocks = crate::spec_of(&path).unwrap().num_hidden_layers;
        let [(kept, expected), (streamed, found)] = [0, blocks].map(|streamed| {
            let gpu = Arc::new(stand_in());
            let ops = Arc::new(Cuda::new(gpu.clone(), DType::BF16));
            let stays = |name: &str| crate::attach_reads(&lora(), name);
            let mut model =
                crate::load::load_for_adapter(&path, how, &*ops, &stays, streamed).unwrap();
            attach(&mut model, lora());
            model.memory_plan =
                fleetune_spec::MemoryPlan::uniform(recipe::CheckpointingLevel::Block);
            model.move_to_device(ops).unwrap();
            pass(&mut model);
            gpu.account(true);
            let results = pass(&mut model);
            (gpu.account(false).unwrap(), results)
        });
        assert!(found == expected);
        assert_eq!((streamed.waits(), streamed.bytes_down()), (kept.waits(), kept.bytes_down()));
        let modules = crate::spec_of(&path).unwrap().modules();
        let bytes: u64 =
            modules.iter().filter(|it| it.quantizes()).map(|it| 2 * it.elements()).sum();
        // The slot already has the first block of the forward pass and of the backward pass.
        let block = bytes / blocks as u64;
        assert_eq!(streamed.bytes_up() - kept.bytes_up(), 2 * (bytes - block));
    }

    #[test]
    #[ignore = "needs a C++ compiler"]
    fn a_recomputed_block_leaves_out_its_last_product_unless_dora_scales_it() {
        use recipe::CheckpointingLevel::{Block, None};
        let gpu = Arc::new(stand_in());
        let flops = |use_dora, level| {
            let mut model = model("tiny-llama", Quantization::Float32);
            attach(&mut model, AdapterConfig { use_dora, ..lora() });
            model.memory_plan = fleetune_spec::MemoryPlan::uniform(level);
            model.move_to_device(Arc::new(Cuda::new(gpu.clone(), DType::F32))).unwrap();
            gpu.account(true);
            pass(&mut model);
            gpu.account(false).unwrap().kernels.values().map(|work| work.flops).sum::<u64>()
        };
        let [lora, dora] = [false, true].map(|dora| flops(dora, Block) - flops(dora, None));
        let spec = crate::spec_of(&folder("tiny-llama")).unwrap();
        let weights = spec.num_hidden_layers * spec.hidden_size * spec.intermediate_size;
        let down = (2 * batch().tokens_computed() * weights) as u64;
        // LoRA's B adds a little.
        assert!((down..down + down / 10).contains(&(dora - lora)), "{dora} - {lora}, {down}");
    }

    #[test]
    #[ignore = "needs a C++ compiler"]
    fn no_level_of_checkpointing_computes_the_activation_of_an_mlp_twice() {
        use recipe::CheckpointingLevel::{Block, None, Selective};
        let gpu = Arc::new(stand_in());
        let four = FourBit { kind: FourBitType::Nf4, double: true, bfloat16: true };
        let [kept, selective, block] = [None, Selective, Block].map(|level| {
            let mut model = model("tiny-llama", Quantization::FourBit(four));
            attach(&mut model, lora());
            model.memory_plan = fleetune_spec::MemoryPlan::uniform(level);
            model.move_to_device(Arc::new(Cuda::new(gpu.clone(), DType::BF16))).unwrap();
            gpu.account(true);
            let results = pass(&mut model);
            let kernels = gpu.account(false).unwrap().kernels;
            let launches = ["gated", "gemm_nt_gated_four_bit", "gemm_nn_gated_four_bit"]
                .map(|it| kernels.get(it).map_or(0, |work| work.launches as usize));
            let layers = model.spec().num_hidden_layers;
            assert_eq!(launches, [0, layers, layers], "{level:?}");
            results
        });
        assert!(selective == kept && block == kept);
    }

    #[test]
    #[ignore = "needs a C++ compiler"]
    fn a_model_loaded_onto_a_gpu_generates_the_logits_of_the_cpu() {
        let four = FourBit { kind: FourBitType::Nf4, double: true, bfloat16: true };
        let eight = Quantization::EightBit { bfloat16: true };
        for (how, off) in
            [(Quantization::Float32, EXACT), (Quantization::FourBit(four), 3e-2), (eight, 3e-2)]
        {
            let mut here = model("tiny-llama", how);
            let ops = Arc::new(Cuda::new(Arc::new(stand_in()), here.ops.activations()));
            let stays = |name: &str| crate::attach_reads(&lora(), name);
            let mut there = Model::load_onto(&folder("tiny-llama"), how, &*ops, &stays).unwrap();
            attach(&mut here, lora());
            attach(&mut there, lora());
            there.move_to_device(ops).unwrap();
            // The cache grows at its 65th token.
            let parts = [(1..61).collect::<Vec<u32>>(), vec![7, 8, 9, 10], vec![11], vec![12]];
            let [expected, found] = [&here, &there].map(|model| {
                let mut cache = crate::KvCache::new();
                let next =
                    |tokens| model.step(tokens, &mut cache).unwrap().to_vec1::<f32>().unwrap();
                parts.iter().map(Vec::as_slice).flat_map(next).collect::<Vec<_>>()
            });
            let difference = difference(&found, &expected);
            assert!(difference < off, "{how:?}: off by {difference:e}");
        }
    }

    #[test]
    #[ignore = "needs a C++ compiler"]
    fn adapter_training_matches_on_gpu_and_cpu() {
        let f32 = Quantization::Float32;
        let dora = AdapterConfig { use_dora: true, lora_dropout: 0.25, ..lora() };
        let pissa = AdapterConfig { init_lora_weights: LoraInit::Pissa { niter: None }, ..lora() };
        let ia3 = AdapterConfig { peft_type: PeftType::Ia3, ..lora() };
        let whole = AdapterConfig { modules_to_save: Some(vec!["embed_tokens".into()]), ..lora() };
        for (name, config) in [
            ("tiny-llama", lora()),
            ("tiny-gemma2", lora()),
            ("tiny-phi3", lora()),
            ("tiny-qwen3", dora),
            ("tiny-llama-tied", pissa),
            ("tiny-mistral", ia3),
            ("tiny-llama-tied", whole),
            ("qwen3_moe", lora()),
        ] {
            same(name, f32, EXACT, &|model| attach(model, config.clone()));
        }
    }

    #[test]
    #[ignore = "needs a C++ compiler"]
    fn recurrent_layers_and_experts_match_on_gpu_and_cpu() {
        let four = FourBit { kind: FourBitType::Nf4, double: true, bfloat16: true };
        for name in
            ["qwen4_moe-text", "gemma4-text", "gpt_oss-tied", "granite_hybrid-dense", "lfm2_moe"]
        {
            same(name, Quantization::Float32, 5e-4, &Model::train_full);
            let on_gpu = |how: Quantization| {
                let ops = Arc::new(Cuda::new(Arc::new(stand_in()), DType::F32));
                let mut model = Model::load_onto(&folder(name), how, &*ops, &|_| false).unwrap();
                model.move_to_device(ops).map(|()| model).unwrap()
            };
            let [expected, found] =
                [model(name, Quantization::Float32), on_gpu(Quantization::Float32)].map(|model| {
                    let mut cache = crate::KvCache::new();
                    let next = |ids: &[u32]| {
                        model.step(ids, &mut cache).unwrap().to_vec1::<f32>().unwrap()
                    };
                    [&[5, 9, 3, 7][..], &[8], &[4]].into_iter().flat_map(next).collect::<Vec<_>>()
                });
            assert!(difference(&found, &expected) < 1e-4, "{name} decodes differently");

            // Rounding sends some tokens to other experts, so only the sum of all gradients is close.
            let how = Quantization::FourBit(four);
            let [expected, found] = [false, true].map(|moves| {
                let mut model = model(name, how);
                attach(&mut model, lora());
                if moves {
                    model
                        .move_to_device(Arc::new(Cuda::new(Arc::new(stand_in()), DType::BF16)))
                        .unwrap();
                }
                pass(&mut model)
                    .1
                    .into_iter()
                    .flat_map(|(_, gradient)| gradient)
                    .collect::<Vec<_>>()
            });
            let off = difference(&found, &expected);
            assert!(off < 0.3, "{name}: gradients of QLoRA are off by {off}");
        }
    }

    #[test]
    #[ignore = "needs a C++ compiler"]
    fn full_training_matches_on_gpu_and_cpu() {
        for name in ["tiny-llama", "tiny-gemma3", "tiny-qwen2"] {
            same(name, Quantization::Float32, EXACT, &Model::train_full);
        }
        // On the CPU activations are bf16 too, on the GPU only weights are.
        let bf16 = |model: &mut Model| model.train_full_bf16().unwrap();
        same("tiny-llama", Quantization::Bfloat16, 3e-2, &bf16);
    }

    #[test]
    #[ignore = "needs a C++ compiler"]
    fn families_with_layer_norm_match_on_gpu_and_cpu() {
        let four = FourBit { kind: FourBitType::Nf4, double: true, bfloat16: true };
        let bf16 = |model: &mut Model| model.train_full_bf16().unwrap();
        for name in ["gpt2", "gpt_neox", "phi"] {
            same(name, Quantization::Float32, 1e-4, &Model::train_full);
            same(name, Quantization::Bfloat16, 0.05, &bf16);
            same(name, Quantization::FourBit(four), 0.05, &|model| attach(model, lora()));
        }
    }

    #[test]
    #[ignore = "needs a C++ compiler"]
    fn packed_weights_are_unpacked_on_a_gpu_as_on_the_cpu() {
        for double in [false, true] {
            let four = FourBit { kind: FourBitType::Nf4, double, bfloat16: false };
            let how = Quantization::FourBit(four);
            same("tiny-llama", how, EXACT, &|model| attach(model, lora()));
        }
        same("tiny-llama", Quantization::EightBit { bfloat16: false }, EXACT, &|model| {
            attach(model, lora());
        });
    }

    /// Hidden size, MLP width, heads, key heads and vocabulary.
    type Shape = [usize; 5];
    const LLAMA_3_1_8B: Shape = [4096, 14_336, 32, 8, 128_256];
    const QWEN2_5_0_5B: Shape = [896, 4864, 14, 2, 151_936];

    /// Returns the work of a step with `layers` layers, without cuBLAS: NF4, LoRA of rank `r` on all
    /// linear layers, two rows of 2,048 tokens, AdamW.
    fn work_of(shape: Shape, layers: usize, r: usize) -> Account {
        work_with(shape, layers, r, |model, batch| {
            model.forward_backward_losses(batch, 1.0, 0.0, &mut |_| Ok(())).map(drop)
        })
    }

    /// Like [`work_of`], with another `pass`.
    fn work_with(
        shape: Shape,
        layers: usize,
        r: usize,
        pass: impl Fn(&mut Model, &TokenBatch) -> Result<()>,
    ) -> Account {
        let [hidden, inner, heads, kv_heads, vocab] = shape;
        let mut gpu = stand_in();
        gpu.disabled = Some(fleetune_compute::gpu::ALL);
        let gpu = Arc::new(gpu);
        let cuda: Arc<dyn Backend> = Arc::new(Cuda::new(gpu.clone(), DType::BF16));
        let folder = tempfile::tempdir().unwrap();
        let config = serde_json::json!({
            "model_type": "llama", "hidden_size": hidden, "intermediate_size": inner,
            "num_hidden_layers": layers, "num_attention_heads": heads, "num_key_value_heads": kv_heads,
            "vocab_size": vocab, "max_position_embeddings": 131_072, "rms_norm_eps": 1e-5,
            "tie_word_embeddings": false, "rope_theta": 500_000.0,
        });
        std::fs::write(folder.path().join("config.json"), config.to_string()).unwrap();
        let spec = crate::spec_of(folder.path()).unwrap();
        let shapes: std::collections::BTreeMap<_, _> =
            crate::expected_tensors(&spec).into_iter().collect();
        let place = cuda.device();
        let weight = |module: &ModuleSpec, name: &str| -> Result<Weight> {
            let &[rows, width] = &shapes[name][..] else {
                return Ok(Weight::F32(Tensor::zeros(&shapes[name][..], DType::F32, &place)?));
            };
            let count = rows * width;
            let elements: Arc<dyn QuantizedStorage> = if module.quantizes() {
                let absmax = Absmax::Plain(vec![0.0; count / 64]);
                let codes = vec![0; count / 2];
                Arc::new(quant::FourBit::from_parts(FourBitKind::Nf4, 64, count, codes, absmax)?)
            } else {
                let table = Tensor::zeros((rows, width), DType::BF16, &place)?;
                return Ok(Weight::Quantized(QuantizedMatrix::new(
                    Arc::new(Bf16Tensor(table)),
                    width,
                )));
            };
            cuda.on_device(&Weight::Quantized(QuantizedMatrix::new(elements, width)))
        };
        let mut model = crate::load::assemble(spec, cuda.clone(), &weight).unwrap();
        let config = AdapterConfig { r, ..lora() };
        model.attach(Adapter::initialize(model.spec(), config, 7).unwrap()).unwrap();
        model.trainables_mut().try_for_each(|t| t.move_to_device(&*cuda)).unwrap();
        let row = Row { input_ids: vec![1; 2048], labels: vec![1; 2048] };
        let settings = recipe::AdamW { beta1: 0.9, beta2: 0.999, epsilon: 1e-8, weight_decay: 0.0 };
        let step = Step { number: 1, learning_rate: 1e-4, weight_decay: 0.0, grad_factor: 1.0 };
        let rule = ElementRule::AdamW(AdamW::new(settings, &step));
        let moments: Vec<_> = model
            .trainables()
            .map(|t| [0, 1].map(|_| vec![t.value.flatten_all().unwrap().zeros_like().unwrap()]))
            .collect();
        gpu.account(true);
        pass(&mut model, &TokenBatch::of(&[row.clone().into(), row.into()])).unwrap();
        let grads: Vec<_> = model.trainables().filter_map(|t| t.grad.as_ref()).collect();
        cuda.sum_of_squares(&grads).unwrap();
        let updates =
            model.trainables_mut().zip(moments).map(|(trainable, moments)| TensorUpdate {
                rule,
                rounding: Rounding::new(1, 1, &trainable.name),
                values: trainable.value.clone(),
                grads: trainable.grad.take().unwrap(),
                moments: moments.into(),
            });
        cuda.update(&updates.collect::<Vec<_>>()).unwrap();
        gpu.account(false).unwrap()
    }

    /// Returns the rates of a GPU whose kernels reach 80 % of the peak of its tensor cores and 85 % of
    /// its bandwidth.
    fn rates(tera_flops: f64, giga_bytes: f64, multiprocessors: u32) -> Rates {
        let (flops_per_second, bytes_per_second) = (0.8e12 * tera_flops, 0.85e9 * giga_bytes);
        Rates { flops_per_second, bytes_per_second, launch_seconds: 2e-6, multiprocessors }
    }

    /// Returns a function that extrapolates a measure of a step to all layers, which do the same work.
    fn step_of(shape: Shape, layers: usize) -> impl Fn(&dyn Fn(&Account) -> f64) -> f64 {
        let (one, two) = (work_of(shape, 1, 16), work_of(shape, 2, 16));
        move |of| of(&one) + (layers - 1) as f64 * (of(&two) - of(&one))
    }

    /// The numbers of this test and the next are printed for `docs/benchmarks`.
    #[test]
    #[ignore = "needs a C++ compiler"]
    fn a_step_of_an_8b_model_is_predicted_from_its_launches() {
        let step = step_of(LLAMA_3_1_8B, 32);
        let launches = step(&|account| account.launches() as f64);
        let [rtx_4090, rtx_3080] =
            [rates(165.0, 1008.0, 128), rates(59.5, 760.0, 68)].map(|rates| {
                4096.0 / step(&|account| account.seconds_by_kernel(&rates).values().sum())
            });
        eprintln!("{launches} launches");
        // The loss and the norm of the gradients.
        assert_eq!(step(&|account| account.waits() as f64), 2.0);
        let [up, down] =
            [Account::bytes_up, Account::bytes_down].map(|of| step(&|it| of(it) as f64));
        assert!(up < 2.5e6 && down < 5e4, "{up} bytes up, {down} down");
        eprintln!("predicted tokens/s: RTX 4090 {rtx_4090:.0}, RTX 3080 {rtx_3080:.0}");
        assert!(launches <= 3800.0 && rtx_4090 >= 3250.0 && rtx_3080 >= 1200.0);
        let gigabytes =
            step(&|account| account.kernels.values().map(|work| work.bytes as f64 / 1e9).sum());
        eprintln!("{gigabytes:.1} GB moved");
        assert!(gigabytes <= 240.0);
        // Both passes leave the MLP's activation function to a product.
        let kernels =
            ["gated", "gated_backward", "gemm_nt_gated_four_bit", "gemm_nn_gated_four_bit"];
        let gated = kernels.map(|kernel| {
            step(&|account| account.kernels.get(kernel).map_or(0.0, |work| work.launches as f64))
        });
        assert_eq!(gated, [0.0, 0.0, 32.0, 32.0]);
    }

    #[test]
    #[ignore = "needs a C++ compiler"]
    fn each_pass_of_a_step_on_log_probabilities_waits_once() {
        let account = work_with(QWEN2_5_0_5B, 2, 16, |model, batch| {
            model.policy(batch, 0.7, false)?;
            model.forward_backward_policy(batch, 0.7, |tokens| {
                ((), crate::PolicyGradient { logps: tokens.logps, entropies: tokens.entropies })
            })?;
            model.forward_backward_logps(batch, true, |tokens| Ok(((), tokens.logps)))
        });
        assert_eq!(account.waits(), 3 + 1, "the last is for the norm of the gradients");
        assert!(account.bytes_down() < 170_000, "{}", account.bytes_down());
    }

    #[test]
    #[ignore = "needs a C++ compiler"]
    fn the_products_of_a_small_model_are_predicted_to_fill_a_large_gpu() {
        let ms = step_of(QWEN2_5_0_5B, 24)(&|account| {
            let mut seconds = account.seconds_by_kernel(&rates(165.0, 1008.0, 128));
            seconds.retain(|kernel, _| kernel.starts_with("gemm") || *kernel == "sum_parts");
            1e3 * seconds.values().sum::<f64>()
        });
        eprintln!("predicted products of a step: RTX 4090 {ms:.0} ms");
        // The arithmetic alone takes 60 ms.
        assert!((60.0..=100.0).contains(&ms));
    }

    #[test]
    #[ignore = "needs a C++ compiler"]
    fn odd_ranks_vocabularies_and_heads_use_tensor_cores() {
        for (head_dim, flash) in [(96, "flash_128"), (256, "flash_256")] {
            let kernels = work_of([4 * head_dim, 1024, 4, 2, 4097], 1, 4).kernels;
            let in_f32 = ["gemm", "gemm_small", "attention"];
            assert!(kernels.contains_key(flash), "{kernels:?}");
            assert!(!in_f32.iter().any(|kernel| kernels.contains_key(kernel)), "{kernels:?}");
        }
    }
}
