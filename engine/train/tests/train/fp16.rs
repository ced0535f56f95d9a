//! Compute capability 7.5 behind the stand-in, whose tensor cores multiply in fp16.

use fleetune_compute::gpu::Account;
use fleetune_compute::{open_backend, tensor};
use fleetune_data::Row;
use fleetune_data::batch::TokenBatch;
use fleetune_model::Model;
use fleetune_model::adapter::Adapter;
use fleetune_model::decode::{Decoder, Request};
use fleetune_shared::recipe::{Dtype, Quantization, RecipeKeys, TargetModules};
use fleetune_shared::{AdapterConfig, DecodeLimits, Device};
use serde_json::json;

use crate::gpus::behind_stand_in;
use crate::sparse_model::write_sparse_model;
use crate::{curves, fixture};

const TURING: &str = "FLEETUNE_STAND_IN_CAPABILITY=7.5";

/// The run begins without scaled factors, as those of earlier releases did on these GPUs.
#[test]
#[ignore = "needs a C++ compiler"]
fn a_resumed_run_follows_peft() {
    behind_stand_in(&[TURING], || {
        let (mut run, expected) =
            curves::reference(&fixture("models/tiny-llama"), "tiny-llama", "lora");
        let file = RecipeKeys { dtype: Some(Dtype::Bfloat16), ..run.order.recipe.keys().clone() };
        run.order.recipe = file.try_into().unwrap();
        run.order.device = Device::Cpu;
        let _ = run.run_until(Some(2));
        run.order.device = Device::Cuda;
        run.order.resume_from = Some(run.order.out.clone());
        let found: Vec<_> = run.run_until(Some(6)).1.steps().into_iter().cloned().collect();
        let (loss, norm) = curves::furthest(&found, &expected[2..6]);
        eprintln!("loss within {loss:.1e}, gradient norm within {norm:.1e}");
        assert!(loss < 5e-3 && norm < 5e-2);
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn tensor_cores_compute_nearly_all_of_a_step_and_of_a_prompt() {
    behind_stand_in(&[TURING, "FLEETUNE_STAND_IN_DRY=1"], || {
        // A block of Llama-3.1-8B, with its share of the vocabulary.
        let config = json!({
            "model_type": "llama", "hidden_size": 4096, "intermediate_size": 14_336,
            "num_hidden_layers": 1, "num_attention_heads": 32, "num_key_value_heads": 8,
            "vocab_size": 4008, "max_position_embeddings": 8192, "rms_norm_eps": 1e-5,
            "quantization_config": {"load_in_4bit": true, "bnb_4bit_use_double_quant": true},
        });
        let folder = tempfile::tempdir().unwrap();
        let spec = write_sparse_model(folder.path(), &config);
        let ops = open_backend(Device::Cuda, 0, Dtype::Bfloat16).unwrap();
        let tensor::Device::Gpu(gpu) = ops.device() else { panic!("the backend of a CPU") };
        let check = |account: Account| {
            let (fast, slow) = (account.tensor_core_flops(), account.f32_flops());
            eprintln!("{fast} operations on tensor cores, {slow} in f32");
            assert!(fast > 32 * slow, "{:#?}", account.kernels);
        };

        let model = Model::load_for_decoding(folder.path(), None, ops.clone()).unwrap();
        let limits = DecodeLimits::for_serving(&spec, Device::Cuda);
        let mut decoder = Decoder::new(&model, limits).unwrap();
        let request = Request { prompt: vec![1; 4000], max_new_tokens: 1, ..Request::default() };
        decoder.submit(&model, request).unwrap();
        gpu.account(true);
        while !decoder.is_idle() {
            decoder.step(&model);
        }
        check(gpu.account(false).unwrap());

        let how = Quantization::AsStored { bfloat16: true };
        let mut model = Model::load_onto(folder.path(), how, &*ops, &|_| false).unwrap();
        let target_modules = TargetModules::Word("all-linear".into());
        let lora = AdapterConfig { r: 16, target_modules, ..AdapterConfig::default() };
        model.attach(Adapter::initialize(&spec, lora, 7).unwrap()).unwrap();
        model.move_to_device(ops).unwrap();
        let row = Row { input_ids: vec![1; 2048], labels: vec![1; 2048] };
        let batch = TokenBatch::of(&[row.clone().into(), row.into()]);
        gpu.account(true);
        model.forward_backward_losses(&batch, 1.0, 0.0, &mut |_| Ok(())).unwrap();
        check(gpu.account(false).unwrap());
    });
}
