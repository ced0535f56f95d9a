//! Runs of models with real shapes behind the dry stand-in, which allocates but does not compute.

use fleetune_compute::memory;
use fleetune_data::chat::tokenizer::image_format::vision_in;
use fleetune_estimate::model_shape::known_image_files;
use fleetune_estimate::run_plan::{PlanLimits, RunPlan, estimate_undivided};
use fleetune_estimate::streaming::Streaming;
use fleetune_estimate::{Headroom, Sizer, estimate_training, known_config};
use fleetune_shared::model_spec::packed::blocks::has_packed_weights;
use fleetune_shared::owner_room::owner_room;
use fleetune_shared::vision::{Vision, VisionSpec};
use fleetune_shared::{ByteSize, Device, EvalOrder, FailureKind, Gpu, ModelSpec};
use fleetune_test_support::sparse::{QWEN2_5_0_5B, SMOLLM2_135M};
use fleetune_train::bench::image_rows::write_image_rows;
use fleetune_train::bench::{synthetic_size, write_rows};
use fleetune_train::tasks::{Candidate, EvalOptions, Evaluator};
use serde_json::{Value, json};

use crate::gpus::behind_stand_in;
use crate::sparse_model::write_sparse_model;
use crate::{Scenario, Watch, fixture};

const DRY: &str = "FLEETUNE_STAND_IN_DRY=1";
/// The dry stand-in touches no page-locked memory.
const HOST: &str = "FLEETUNE_HOST_MEMORY=64GiB";
/// The driver locks 16 MiB, which is enough for the buffer of uploads and for the self-check.
const LOCKS_LITTLE: &str = "FLEETUNE_STAND_IN_LOCKABLE=16777216";

/// Returns `object` with the keys of `more`.
pub(crate) fn with(mut object: Value, more: Value) -> Value {
    object.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    object
}

/// Two steps of LoRA in bf16 on batches of eight rows of 1,024 tokens, unless `keys` say otherwise.
struct FullSize {
    scenario: Scenario,
    spec: ModelSpec,
    _inputs: tempfile::TempDir,
}

impl FullSize {
    fn new(config: &Value, keys: Value) -> Self {
        let inputs = tempfile::tempdir().unwrap();
        let spec = write_sparse_model(inputs.path(), config);
        let rows = inputs.path().join("rows.jsonl");
        let recipe = json!({
            "dtype": "bfloat16", "r": 16, "max_steps": 2, "max_length": 1024, "save_steps": 0,
            "per_device_train_batch_size": 8, "gradient_checkpointing": "auto",
        });
        let scenario = Scenario::new(inputs.path(), &rows, with(recipe, keys));
        let recipe = &scenario.order.recipe;
        let length = synthetic_size(recipe).1;
        // Two steps need only two rows if these are so long that a batch has one.
        let count = if length > 2048 { 2 } else { 16 };
        write_rows(&rows, &recipe.objective, count, length, spec.vocab_size).unwrap();
        Self { scenario, spec, _inputs: inputs }
    }

    fn estimate(&self, budget: Option<ByteSize>) -> ByteSize {
        let (spec, recipe) = (&self.spec, &self.scenario.order.recipe);
        let limits = PlanLimits { budget, lockable: ByteSize(16 << 30), ..PlanLimits::default() };
        let plan = RunPlan::fastest(spec, recipe, Device::Cuda, limits);
        plan.estimate(spec, recipe, Device::Cuda).total()
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn gaps_between_tensors_fit_in_a_reservation_of_the_estimate() {
    behind_stand_in(&[DRY], || {
        let mut run =
            FullSize::new(&QWEN2_5_0_5B.config(), json!({"gradient_checkpointing": "block"}));
        let least = run.estimate(Some(ByteSize(0)));
        run.scenario.order.memory_bytes_limit = Some(least);
        let peak = run.scenario.run().0.unwrap().memory_bytes_peak;
        assert!(peak <= least && peak.0 > least.0 / 10 * 9, "{peak} of {least}");
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_run_without_a_limit_plans_for_the_free_memory() {
    let memory = ByteSize(3 << 30);
    behind_stand_in(&[DRY, &format!("FLEETUNE_STAND_IN_MEMORY={}", memory.0)], || {
        let run = FullSize::new(&SMOLLM2_135M.config(), json!({}));
        let [least, fitting, useful] =
            [Some(ByteSize(0)), Some(memory), None].map(|budget| run.estimate(budget));
        assert!(least < fitting && fitting <= memory && memory < useful);
        let (summary, watch) = run.scenario.run();
        assert_eq!(summary.unwrap().estimate.unwrap().total(), fitting);
        assert!(watch.logged(&format!("and may use {memory}")));
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_run_plans_for_the_rank_of_the_adapter_that_it_continues() {
    behind_stand_in(&[DRY], || {
        let config = with(SMOLLM2_135M.config(), json!({"num_hidden_layers": 4}));
        let first = FullSize::new(&config, json!({"r": 64, "max_steps": 1}));
        let expected = first.scenario.run().0.unwrap().estimate.unwrap();
        memory::set_counter(None);

        let mut run =
            FullSize::new(&config, json!({"r": null, "max_steps": 1, "init_adapter": "a"}));
        run.scenario.order.init_adapter = Some(first.scenario.order.out);
        let (summary, watch) = run.scenario.run();
        assert_eq!(summary.unwrap().estimate.unwrap(), expected);
        assert!(watch.logged("init_adapter raises the estimate"));
    });
}

/// Returns a run of two long rows on a model whose embedding can move to host memory.
fn with_untied_embedding(keys: Value) -> FullSize {
    let more = json!({"tie_word_embeddings": false, "num_hidden_layers": 16});
    let usual = json!({"per_device_train_batch_size": 2, "max_length": 2048, "save_steps": 1, "save_total_limit": 2});
    FullSize::new(&with(SMOLLM2_135M.config(), more), with(usual, keys))
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_tight_run_locks_no_spare_memory_of_a_slurm_allocation() {
    behind_stand_in(&[DRY, "SLURM_MEM_PER_NODE=2048"], || {
        let mut run = with_untied_embedding(json!({}));
        run.scenario.order.memory_bytes_limit = Some(run.estimate(Some(ByteSize(0))));
        let (summary, watch) = run.scenario.run();
        summary.unwrap();
        assert!(watch.logged("in passes of up to 2048 tokens"));
        assert!(!watch.logged("with the embedding in host memory"));
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_tight_run_keeps_an_embedding_that_the_driver_cannot_lock() {
    behind_stand_in(&[DRY, HOST, LOCKS_LITTLE], || {
        let mut run = with_untied_embedding(json!({}));
        let least = estimate_training(&run.spec, &run.scenario.order.recipe, Device::Cuda).total();
        run.scenario.order.memory_bytes_limit = Some(least);
        let (summary, watch) = run.scenario.run();
        let summary = summary.unwrap();
        assert!(watch.logged("the embedding stays on the GPU"));
        let (peak, planned) = (summary.memory_bytes_peak, summary.estimate.unwrap().total());
        assert!(peak <= planned && planned <= least, "{peak} of {planned} under {least}");
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_run_that_needs_more_than_the_driver_locks_names_the_remedy() {
    behind_stand_in(&[DRY, HOST, LOCKS_LITTLE], || {
        let offloads = json!({"activation_offloading": true, "gradient_checkpointing": "block"});
        let paged = json!({"optim": "paged_adamw_32bit", "r": 128});
        for (is_tied, keys, part, remedy) in [
            (false, &offloads, "embedding", "set activation_offloading: false"),
            (true, &offloads, "activations", "lower per_device_train_batch_size"),
            (true, &paged, "paged optimizer", "an optimizer that is not paged"),
        ] {
            let more = json!({"tie_word_embeddings": is_tied, "num_hidden_layers": 2});
            let run = FullSize::new(&with(SMOLLM2_135M.config(), more), keys.clone());
            let error = run.scenario.run().0.unwrap_err();
            for words in ["the driver cannot lock", "in page-locked host memory", part, remedy] {
                assert!(error.to_string().contains(words), "{words}: {error}");
            }
            assert_eq!(error.kind(), FailureKind::Machine);
            // The counter keeps the GPU of the last run, with its locked buffer.
            memory::set_counter(None);
        }
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn an_embedding_leaves_what_the_driver_locks_to_a_paged_optimizer() {
    check_embedding_beside_paged_optimizer(70, true);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn an_embedding_moves_beside_a_paged_optimizer_if_the_driver_locks_both() {
    check_embedding_beside_paged_optimizer(90, false);
}

/// Checks whether an embedding of 54 MiB `stays` on the GPU, if the optimizer needs 20 of `lockable_mib`.
fn check_embedding_beside_paged_optimizer(lockable_mib: u64, stays: bool) {
    let lockable = format!("FLEETUNE_STAND_IN_LOCKABLE={}", lockable_mib << 20);
    behind_stand_in(&[DRY, HOST, &lockable], || {
        let mut run = with_untied_embedding(json!({"optim": "paged_adamw_32bit"}));
        let least = estimate_training(&run.spec, &run.scenario.order.recipe, Device::Cuda).total();
        run.scenario.order.memory_bytes_limit = Some(least);
        let (summary, watch) = run.scenario.run();
        assert!(summary.unwrap().memory_bytes_peak <= least);
        assert!(watch.logged("with the embedding in host memory"));
        assert_eq!(watch.logged("the embedding stays on the GPU"), stays);
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_tight_run_splits_its_passes_for_good_and_moves_its_embedding() {
    behind_stand_in(&[DRY, HOST], || {
        let mut run = with_untied_embedding(json!({}));
        let least = run.estimate(Some(ByteSize(0)));
        let scenario = &mut run.scenario;
        let outcome = |scenario: &Scenario| {
            let (summary, watch) = scenario.run();
            let summary = summary.unwrap();
            let (peak, estimate) = (summary.memory_bytes_peak, summary.estimate.unwrap().total());
            assert!(peak <= estimate && peak.0 > estimate.0 / 10 * 9, "{peak} of {estimate}");
            let measured = summary.measured_batch.unwrap();
            assert_eq!(measured.estimate.total(), estimate);
            (measured.tokens, watch.logged("with the embedding in host memory"))
        };
        scenario.order.memory_bytes_limit = Some(least);
        assert_eq!(outcome(scenario), (2048, true));

        // A new run would not split its passes with so much memory.
        scenario.order.memory_bytes_limit = None;
        scenario.order.resume_from = Some(scenario.order.out.join("checkpoint-1"));
        scenario.order.out = scenario.out.path().join("larger");
        assert_eq!(outcome(scenario), (2048, false));

        // A fleet does not count the embedding against the owner's limit of host memory.
        scenario.order.memory_bytes_limit = Some(least);
        scenario.order.memory_bytes_budget = Some(least);
        scenario.order.out = scenario.out.path().join("in-a-fleet");
        assert_eq!(outcome(scenario), (2048, false));
    });
}

/// Checks that QLoRA with `keys` on a published model fits a GPU of `gib` GiB, and that a run takes no more
/// than its estimate. The run has the model's widths but the few blocks and the vocabulary of `cut`;
/// `FLEETUNE_TEST_WHOLE` runs the whole model and gives the figures of the manual: with `least` memory, or
/// with all that is `useful` on that GPU.
fn qlora_fits(name: &str, gib: u64, cut: Value, keys: Value) {
    // Files in 4 bits load in a fraction of the time that quantising takes.
    fits_in_format(name, &nf4(), gib, cut, keys);
}

fn nf4() -> Value {
    json!({"load_in_4bit": true, "bnb_4bit_use_double_quant": true})
}

/// The packed format that takes the most memory.
fn awq() -> Value {
    json!({"quant_method": "awq", "group_size": 128})
}

/// Returns the keys of a recipe that keep a base with the `quantization_config` `format` as it is stored.
fn keys_for(format: &Value) -> Value {
    match format {
        Value::Null => json!({}),
        _ if *format == awq() => json!({"dtype": null, "compute_dtype": "bfloat16"}),
        _ => format.clone(),
    }
}

/// Checks that this process has never held half of a packed model in 16 bits. The dry stand-in touches no
/// memory, so the peak is that of loading.
fn check_loading(model: &ModelSpec) {
    if !has_packed_weights(model) || model.features.experts.is_some() {
        return;
    }
    let peak = memory::resident_peak().unwrap();
    eprintln!("the process has held at most {peak}");
    assert!(peak.0 < model.parameters(), "{peak}");
}

/// Runs [`qlora_fits`] on a file with the `quantization_config` `format`.
fn fits_in_format(name: &str, format: &Value, gib: u64, cut: Value, keys: Value) {
    behind_stand_in(&[DRY, HOST, &format!("FLEETUNE_STAND_IN_MEMORY={}", gib << 30)], || {
        let published = serde_json::from_str(&known_config(name).unwrap()).unwrap();
        let whole = with(json!({"quantization_config": format}), published);
        let model = Box::new(ModelSpec::from_hf_config(&whole.to_string()).unwrap());
        let size = std::env::var("FLEETUNE_TEST_WHOLE").ok();
        let config = if size.is_some() { whole } else { with(whole, cut) };
        let mut run = FullSize::new(&config, with(keys_for(format), keys));
        let online = run.scenario.order.recipe.objective.online().cloned();
        let reward_model = online.as_ref().and_then(|it| it.reward_models().next()).map(|_| {
            let keys = json!({"task": "reward", "max_length": 8, "max_steps": 1});
            let reward_model = FullSize::new(&config, with(keys_for(format), keys));
            reward_model.scenario.steps();
            // The counter keeps the GPU of the last run, with its memory.
            memory::set_counter(None);
            reward_model
        });
        run.scenario
            .order
            .reward_models
            .extend(reward_model.iter().map(|it| it.scenario.order.out.clone()));

        // The driver keeps 256 MiB.
        let vram_bytes_total = ByteSize((gib << 30) - (256 << 20));
        let device = Device::Cuda;
        let gpu = Gpu { name: "a GPU".into(), vram_bytes_total, compute_capability: None, device };
        let need = Sizer::Fleetune { model, device }.size(&run.scenario.order.recipe);
        assert_ne!(Headroom::of(&need, &gpu), Headroom::No, "{need:?}");

        let budget = if size.as_deref() == Some("useful") { gpu.usable() } else { ByteSize(0) };
        let mut estimate = run.estimate(Some(budget));
        if online.is_some() {
            // The smallest passes have whole rows, and so fewer tokens than a job's estimate counts.
            estimate = estimate
                .max(estimate_training(&run.spec, &run.scenario.order.recipe, device).total());
        }
        run.scenario.order.memory_bytes_limit = Some(estimate);
        let (summary, watch) = run.scenario.run();
        let summary = summary.unwrap();
        // The plan can need less than its limit, as when the embedding moves.
        let (peak, planned) = (summary.memory_bytes_peak, summary.estimate.unwrap().total());
        eprintln!("{name}: peak {peak} of {estimate}");
        check_loading(&run.spec);
        if let Some(online) = online {
            // All logits are 0, so answers are random, and the model has no token that ends them.
            let shortest = watch.steps()[0].extra["completions/min_length"];
            assert_eq!(shortest, online.generation.max_completion_length as f64);
        }
        // The peak does not count the gaps between tensors, which are larger with offloading.
        let tenths = if run.scenario.order.recipe.offloads(device) { 8 } else { 9 };
        assert!(peak <= estimate && peak.0 > planned.0 / 10 * tenths, "{peak} of {planned}");
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn blocks_that_the_driver_cannot_lock_fail_the_machine() {
    behind_stand_in(&[DRY, HOST, LOCKS_LITTLE], || {
        let mut run = with_untied_embedding(json!({"layer_offloading": true}));
        run.scenario.order.memory_bytes_budget = Some(ByteSize(0));
        let error = run.scenario.run().0.unwrap_err();
        for words in ["the driver cannot lock", "blocks", "a larger GPU"] {
            assert!(error.to_string().contains(words), "{words}: {error}");
        }
        assert_eq!(error.kind(), FailureKind::Machine);
    });
}

/// Checks that a published model with `layer_offloading` fits an RTX 3080 and 20 GiB of host memory at 2,048
/// tokens. A run with the few blocks of `cut` then streams them all within its estimates, and the driver locks
/// no more. `FLEETUNE_TEST_WHOLE` runs the whole model, and gives the figures of the manual.
fn streamed_fits(name: &str, format: &Value, cut: &Value) {
    let storage = if format.is_null() { json!({}) } else { json!({"quantization_config": format}) };
    let whole = with(storage, serde_json::from_str(&known_config(name).unwrap()).unwrap());
    let keys = json!({
        "layer_offloading": true, "per_device_train_batch_size": 1, "max_length": 2048,
        "gradient_accumulation_steps": 2, "max_steps": 1,
    });
    let keys = with(keys, keys_for(format));
    let is_whole = std::env::var_os("FLEETUNE_TEST_WHOLE").is_some();
    let cut = with(whole.clone(), cut.clone());
    let mut run = FullSize::new(if is_whole { &whole } else { &cut }, keys);
    let (recipe, device) = (&run.scenario.order.recipe, Device::Cuda);
    let vram_bytes_total = ByteSize(9875 << 20);
    let gpu =
        Gpu { name: "RTX 3080".into(), vram_bytes_total, compute_capability: Some((8, 6)), device };
    let published = ModelSpec::from_hf_config(&whole.to_string()).unwrap();
    let on_gpu =
        Streaming::of_run(&published, &recipe.clone().with_layer_offloading(), Device::Cuda)
            .unwrap()
            .on_gpu(gpu.usable(), owner_room(&gpu));
    assert!(on_gpu.host.needed() <= ByteSize(20 << 30), "{on_gpu:?}");

    let level = if is_whole {
        on_gpu
    } else {
        Streaming::of_run(&run.spec, recipe, device).unwrap().least()
    };
    // The buffer of uploads and the self-check lock a little too.
    let lockable = format!("FLEETUNE_STAND_IN_LOCKABLE={}", level.host.locked().0 + (16 << 20));
    let memory = format!("FLEETUNE_STAND_IN_MEMORY={}", 10_u64 << 30);
    behind_stand_in(&[DRY, HOST, &lockable, &memory], || {
        run.scenario.order.memory_bytes_limit = Some(level.need);
        let (summary, watch) = run.scenario.run();
        let peak = summary.unwrap().memory_bytes_peak;
        eprintln!(
            "{name}: peak {peak} of {}; {}",
            level.need,
            level.describe(run.spec.num_hidden_layers)
        );
        assert!(watch.logged(&format!("streams {} of", level.blocks)));
        check_loading(&run.spec);
        // The peak does not count the gaps between tensors, which weigh more in a small run.
        let percent = if is_whole { 95 } else { 75 };
        assert!(
            peak <= level.need && peak.0 > level.need.0 / 100 * percent,
            "{peak} of {}",
            level.need
        );
    });
}

fn few_blocks() -> Value {
    json!({"num_hidden_layers": 3, "vocab_size": 8192})
}

#[test]
#[ignore = "needs a C++ compiler"]
fn streamed_qwen3_14b_fits_10_gb() {
    streamed_fits("qwen3-14b", &nf4(), &few_blocks());
}

#[test]
#[ignore = "needs a C++ compiler"]
fn streamed_qwen3_32b_fits_10_gb() {
    streamed_fits("qwen3-32b", &nf4(), &few_blocks());
}

#[test]
#[ignore = "needs a C++ compiler"]
fn streamed_qwen3_6_27b_fits_10_gb() {
    streamed_fits(
        "qwen3.6-27b",
        &nf4(),
        &with(few_blocks(), json!({"full_attention_interval": 2})),
    );
}

#[test]
#[ignore = "needs a C++ compiler"]
fn streamed_qwen3_5_35b_a3b_fits_10_gb() {
    let cut = json!({"full_attention_interval": 2, "num_experts": 16});
    streamed_fits("qwen3.5-35b-a3b", &nf4(), &with(few_blocks(), cut));
}

#[test]
#[ignore = "needs a C++ compiler"]
fn streamed_gpt_oss_20b_fits_10_gb() {
    streamed_fits("gpt-oss-20b", &nf4(), &with(few_blocks(), json!({"num_local_experts": 8})));
}

#[test]
#[ignore = "needs a C++ compiler"]
fn streamed_7b_in_bf16_fits_10_gb() {
    streamed_fits("qwen2.5-7b", &Value::Null, &few_blocks());
}

#[test]
#[ignore = "needs a C++ compiler"]
fn streamed_qwen3_6_27b_in_awq_fits_10_gb() {
    streamed_fits(
        "qwen3.6-27b",
        &awq(),
        &with(few_blocks(), json!({"full_attention_interval": 2})),
    );
}

#[test]
#[ignore = "needs a C++ compiler"]
fn streamed_experts_in_awq_fit_10_gb() {
    let cut = json!({"full_attention_interval": 2, "num_experts": 16});
    streamed_fits("qwen3.5-35b-a3b", &awq(), &with(few_blocks(), cut));
}

#[test]
#[ignore = "needs a C++ compiler"]
fn llama_8b_in_awq_fits_10_gb() {
    fits_in_format("llama-3.1-8b", &awq(), 10, few_blocks(), two_rows());
}

fn two_rows() -> Value {
    json!({"per_device_train_batch_size": 2})
}

#[test]
#[ignore = "needs a C++ compiler"]
fn qwen3_5_4b_fits_10_gb() {
    let cut = json!({"num_hidden_layers": 2, "full_attention_interval": 2, "vocab_size": 8192});
    qlora_fits("qwen3.5-4b", 10, cut, two_rows());
}

#[test]
#[ignore = "needs a C++ compiler"]
fn gemma_4_e4b_fits_10_gb() {
    let cut = json!({
        "num_hidden_layers": 3, "layer_types": ["sliding_attention", "full_attention", "full_attention"],
        "num_kv_shared_layers": 1, "vocab_size": 8192, "vocab_size_per_layer_input": 8192,
    });
    qlora_fits("gemma-4-e4b", 10, cut, two_rows());
}

#[test]
#[ignore = "needs a C++ compiler"]
fn gpt_oss_20b_fits_16_gb() {
    let cut = json!({"num_hidden_layers": 2, "num_local_experts": 8, "vocab_size": 8192});
    qlora_fits("gpt-oss-20b", 16, cut, two_rows());
}

/// Checks as [`qlora_fits`] for LoRA in tower and projector too, and an image of one megapixel. The run has
/// the tokenizer of the tiny model `family`, and two blocks in the tower.
fn qlora_on_images_fits(name: &str, family: &str, gib: u64, cut: Value) {
    behind_stand_in(&[DRY, HOST, &format!("FLEETUNE_STAND_IN_MEMORY={}", gib << 30)], || {
        let in_nf4 = json!({"load_in_4bit": true, "bnb_4bit_use_double_quant": true});
        let [published, settings] = known_image_files(name).unwrap();
        let whole = with(published, json!({"quantization_config": in_nf4, "image_token_id": 316}));
        let mut config = whole.clone();
        if std::env::var_os("FLEETUNE_TEST_WHOLE").is_none() {
            config["text_config"] = with(config["text_config"].take(), cut);
            let few = json!({"depth": 2, "deepstack_visual_indexes": [0]});
            config["vision_config"] = with(config["vision_config"].take(), few);
        }
        let folder = tempfile::tempdir().unwrap();
        let spec = write_sparse_model(folder.path(), &config);
        for file in ["tokenizer.json", "tokenizer_config.json", "chat_template.jinja"] {
            let tiny = fixture(&format!("vision/{family}/model/{file}"));
            std::fs::copy(tiny, folder.path().join(file)).unwrap();
        }
        std::fs::write(folder.path().join("preprocessor_config.json"), settings.to_string())
            .unwrap();
        let keys = json!({
            "dtype": "bfloat16", "r": 16, "max_steps": 1, "max_length": 1088, "save_steps": 0,
            "per_device_train_batch_size": 1, "gradient_checkpointing": "auto", "dataset_format": "auto",
            "freeze_vision_tower": false, "freeze_multi_modal_projector": false,
        });
        let rows = folder.path().join("rows.jsonl");
        let mut scenario = Scenario::new(folder.path(), &rows, with(in_nf4, keys));
        write_image_rows(&rows, &scenario.order.recipe.objective, 1, 1024).unwrap();
        let vision = vision_in(folder.path(), None).unwrap();

        // The driver keeps 256 MiB.
        let vram_bytes_total = ByteSize((gib << 30) - (256 << 20));
        let device = Device::Cuda;
        let gpu = Gpu { name: "a GPU".into(), vram_bytes_total, compute_capability: None, device };
        let model = Box::new(ModelSpec::from_hf_config(&whole.to_string()).unwrap());
        let tower = VisionSpec::from_hf_config(&whole.to_string()).unwrap().unwrap();
        let of_whole = Vision { tower, processor: vision.processor.clone() };
        let recipe = scenario.order.recipe.clone().with_vision(Some(of_whole));
        let need = Sizer::Fleetune { model, device }.size(&recipe);
        assert_ne!(Headroom::of(&need, &gpu), Headroom::No, "{need:?}");

        scenario.order.recipe = recipe.with_vision(Some(vision));
        let estimate = estimate_training(&spec, &scenario.order.recipe, device).total();
        scenario.order.memory_bytes_limit = Some(estimate);
        let (summary, watch) = scenario.run();
        let summary = summary.unwrap();
        let (peak, planned) = (summary.memory_bytes_peak, summary.estimate.unwrap().total());
        eprintln!("{name} with images: peak {peak} of {estimate}");
        assert!(watch.logged("the largest has 1024"));
        assert!(peak <= estimate && peak.0 > planned.0 / 10 * 8, "{peak} of {planned}");
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn qwen3_5_4b_with_its_tower_fits_10_gb() {
    let cut = json!({"num_hidden_layers": 2, "full_attention_interval": 2, "vocab_size": 8192});
    qlora_on_images_fits("qwen3.5-4b", "qwen3_5", 10, cut);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn qwen3_vl_8b_with_its_tower_fits_20_gb() {
    let cut = json!({"num_hidden_layers": 2, "vocab_size": 8192});
    qlora_on_images_fits("qwen3-vl-8b", "qwen3_vl", 20, cut);
}

/// Checks that Llama-3.1-8B trains on a row of `tokens` with offloading, as in Unsloth's table.
fn long_row_fits(tokens: u64, gib: u64) {
    let keys = json!({
        "r": 32, "optim": "adamw_8bit", "per_device_train_batch_size": 1, "max_length": tokens,
        "activation_offloading": true,
    });
    qlora_fits("llama-3.1-8b", gib, json!({"num_hidden_layers": 4, "vocab_size": 8192}), keys);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_row_of_4000_tokens_fits_8_gb() {
    long_row_fits(4_000, 8);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_row_of_24000_tokens_fits_12_gb() {
    long_row_fits(24_000, 12);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_row_of_80000_tokens_fits_24_gb() {
    long_row_fits(80_000, 24);
}

/// Checks that a 7B model trains on eight answers of 512 tokens to prompts of 512 on an RTX 3080.
fn learns_from_rewards(name: &str, keys: Value) {
    let cut = json!({"num_hidden_layers": 1, "vocab_size": 512});
    qlora_fits(name, 10, cut, with(json!({"max_completion_length": 512}), keys));
}

/// Returns GRPO in which every answer has a gradient, on micro-batches of `answers`.
fn grpo(answers: usize) -> Value {
    json!({
        "task": "grpo", "beta": 0.04, "rewards": [{"expression": "completion_ids | sum"}],
        "per_device_train_batch_size": answers, "gradient_accumulation_steps": 8 / answers,
    })
}

#[test]
#[ignore = "needs a C++ compiler"]
fn grpo_on_7b_fits_an_rtx_3080() {
    // A prompt and three such answers fill a pass of 2,048 tokens, as the estimate assumes.
    learns_from_rewards("mistral-7b", with(grpo(8), json!({"max_completion_length": 511})));
}

#[test]
#[ignore = "needs a C++ compiler"]
fn the_recipe_of_the_guide_on_8b_fits_an_rtx_3080() {
    let keys = json!({
        "beta": 0, "per_device_train_batch_size": 32, "gradient_accumulation_steps": 1,
        "max_length": 576, "max_completion_length": 512, "max_steps": 1,
    });
    // These answers cannot fill a pass. With one layer, the unused part is a tenth of the estimate.
    let cut = json!({"num_hidden_layers": 3, "vocab_size": 512});
    qlora_fits("qwen3-8b", 10, cut, with(grpo(8), keys));
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_large_cache_on_7b_fits_an_rtx_3080() {
    learns_from_rewards("llama-2-7b", grpo(1));
}

/// Returns a small model whose KV cache takes 64 KiB a token.
fn wide_cache() -> Value {
    let keys = json!({
        "num_hidden_layers": 8, "vocab_size": 2048, "hidden_size": 128, "intermediate_size": 128,
        "num_attention_heads": 16, "num_key_value_heads": 16, "head_dim": 128,
    });
    with(SMOLLM2_135M.config(), keys)
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_rollout_shrinks_to_the_free_memory() {
    let memory = ByteSize(1 << 30);
    behind_stand_in(&[DRY, &format!("FLEETUNE_STAND_IN_MEMORY={}", memory.0)], || {
        let keys = json!({
            "gradient_accumulation_steps": 32, "num_generations": 2, "max_completion_length": 32,
            "max_length": 512, "max_steps": 1, "beta": 0,
        });
        let run = FullSize::new(&wide_cache(), with(grpo(1), keys));
        let whole = estimate_undivided(&run.spec, &run.scenario.order.recipe, Device::Cuda).total();
        assert!(run.estimate(Some(memory)) <= memory && memory < whole);
        let (summary, watch) = run.scenario.run();
        let summary = summary.unwrap();
        let (peak, estimate) = (summary.memory_bytes_peak, summary.estimate.unwrap().total());
        assert!(peak <= estimate && estimate <= memory && peak.0 > memory.0 / 10 * 9, "{peak}");
        assert!(watch.logged("memory is short"));
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_resumed_rollout_keeps_its_decoder_while_that_fits() {
    behind_stand_in(&[DRY], || {
        let keys = json!({
            "gradient_accumulation_steps": 16, "num_generations": 2, "max_completion_length": 4,
            "max_length": 512, "max_steps": 3, "beta": 0, "save_steps": 1,
        });
        let mut run = FullSize::new(&wide_cache(), with(grpo(1), keys));
        let least = run.estimate(Some(ByteSize(0))).0;
        let attempts = [(1, 64 << 20), (2, 4 << 30), (3, 0)].map(|(step, more)| {
            run.scenario.order.memory_bytes_budget = Some(ByteSize(least + more));
            let (_, watch) = run.scenario.run_until(Some(step));
            run.scenario.order.resume_from = Some(run.scenario.order.out.clone());
            let state = run.scenario.bytes(&format!("checkpoint-{step}/state.json"));
            let state: Value = serde_json::from_slice(&state).unwrap();
            let cache = state["rollouts"]["decoder"]["cache_tokens"].as_u64().unwrap();
            (cache, watch.logged("a smaller KV cache"))
        });
        let [(first, _), kept, (last, has_shrunk)] = attempts;
        assert!(kept == (first, false) && last < first && has_shrunk, "{attempts:?}");
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn an_evaluation_fills_its_reservation_or_the_free_memory() {
    const MEMORY: u64 = 2 << 30;
    behind_stand_in(&[DRY, &format!("FLEETUNE_STAND_IN_MEMORY={MEMORY}")], || {
        let folder = tempfile::tempdir().unwrap();
        let (model, data) = (folder.path().to_owned(), folder.path().join("tasks.jsonl"));
        write_sparse_model(&model, &wide_cache());
        for name in ["tokenizer.json", "tokenizer_config.json"] {
            std::fs::copy(fixture("models/tiny-llama").join(name), model.join(name)).unwrap();
        }
        let row = |at: usize| {
            let prompt = format!("{at:02}{}", "7 ".repeat(299));
            format!("{}\n", json!({"prompt": prompt, "completion": "a"}))
        };
        std::fs::write(&data, (0..64).map(row).collect::<String>()).unwrap();
        for limit in [None, Some(MEMORY / 8 * 7)] {
            let order = EvalOrder {
                model: model.clone(),
                adapter: None,
                data: data.clone(),
                max_new_tokens: 2,
                out: model.clone(),
                device: Device::Cuda,
                quantization: None,
                memory_bytes_limit: limit.map(ByteSize),
            };
            let options = EvalOptions::default();
            let mut evaluator = Evaluator::load(&order, &options).unwrap();
            for candidate in Candidate::read_all(&order, &options, &[None, None]).unwrap() {
                evaluator
                    .measure(
                        candidate,
                        std::io::Cursor::new(Vec::new()),
                        &mut Watch::default(),
                        &mut |_, _| {},
                    )
                    .unwrap();
            }
            let percent = 100 * memory::peak().0 / limit.unwrap_or(MEMORY);
            assert!((75..=90).contains(&percent), "{percent} % of {limit:?}");
            drop(evaluator);
            memory::set_counter(None);
        }
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn ppo_on_7b_fits_an_rtx_3080() {
    let keys = json!({
        "task": "ppo", "rewards": [{"model": "reward"}],
        "per_device_train_batch_size": 4, "gradient_accumulation_steps": 2,
    });
    learns_from_rewards("mistral-7b", keys);
}
