use fleetune_shared::MemoryPlan;
use fleetune_shared::vision::{ImageMask, ImageProcessor, VisionSpec};

use super::*;
use crate::advice::smaller_images;
use crate::model_shape::known_image_files;
use crate::{Sizer, SizingSpec, estimate_training, estimate_with_plan, plan_within};

const TRAINED: &str = "freeze_vision_tower: false\nfreeze_multi_modal_projector: false";

/// Returns a published model, and QLoRA with images and `keys` on it.
fn sized(name: &str, keys: &str) -> (ModelSpec, Recipe) {
    let [config, settings] = known_image_files(name).unwrap().map(|it| it.to_string());
    let tower = VisionSpec::from_hf_config(&config).unwrap().unwrap();
    let processor = ImageProcessor::read(&tower, [Some(settings.as_str()), None]).unwrap();
    let rows = if keys == "task: loop" { "" } else { "dataset_name: d\n" };
    let text = format!(
        "model_name_or_path: m\n{rows}max_length: 1088\nload_in_4bit: true\n\
         dtype: bfloat16\n{keys}"
    );
    let recipe = Recipe::read(&text).unwrap().with_vision(Some(Vision { tower, processor }));
    (ModelSpec::from_hf_config(&config).unwrap(), recipe)
}

fn on_gpu(keys: &str) -> Estimate {
    let (model, recipe) = sized("qwen3.5-4b", keys);
    estimate_training(&model, &recipe, Device::Cuda)
}

#[test]
fn every_task_counts_a_tower_in_16_bits() {
    let reward = "max_completion_length: 16\nrewards: [{expression: completion | length}]";
    let online = ["grpo", "ppo", "generate"].map(|task| format!("{task}\n{reward}"));
    for task in ["sft", "dpo", "loop"].into_iter().chain(online.iter().map(String::as_str)) {
        let (model, recipe) = sized("qwen3.5-4b", &format!("task: {task}"));
        let with = estimate_training(&model, &recipe, Device::Cuda);
        let without = estimate_training(&model, &recipe.with_vision(None), Device::Cuda);
        // The tower has 0.33 billion weights.
        let more = with.weights.0 - without.weights.0;
        assert!((640_000_000..680_000_000).contains(&more), "{task}: {more}");
        assert!(with.total().0 >= without.total().0 + more, "{task}");
    }
}

#[test]
fn a_trained_tower_adds_its_pairs_and_its_tape() {
    let (frozen, trained) = (on_gpu("r: 16"), on_gpu(&format!("r: 16\n{TRAINED}")));
    let pairs = 16 * (24 * (4096 + 2048 + 2 * 5120) + 8192 + 4096 + 2560);
    assert_eq!(trained.adapter.0 - frozen.adapter.0, F32 * pairs);
    assert_eq!(trained.optimizer.0 - frozen.optimizer.0, 2 * F32 * pairs);
    // Each of 24 blocks keeps the inputs of four patches a token.
    assert!(trained.total().0 - frozen.total().0 > 1088 * 24 * 4 * 1024 * F32);
    let continued = "r: 16\ninit_adapter: a";
    assert_eq!(on_gpu(continued).total(), trained.total());
    let both_frozen = format!("{continued}\n{}", TRAINED.replace("false", "true"));
    assert_eq!(on_gpu(&both_frozen).optimizer, frozen.optimizer);
}

#[test]
fn a_larger_budget_never_keeps_less() {
    let (model, recipe) = sized("qwen3-vl-8b", TRAINED);
    let total =
        |plan: MemoryPlan| estimate_with_plan(&model, &recipe, Device::Cuda, &plan).total().0;
    let within = |bytes| total(plan_within(&model, &recipe, Device::Cuda, Some(ByteSize(bytes))));
    let (least, most) = (within(0), total(MemoryPlan::default()));
    let mut before = least;
    for step in 0..=12 {
        let budget = least + (most - least) * step / 12;
        let held = within(budget);
        assert!((before..=budget).contains(&held), "{held} of {budget}");
        before = held;
    }
    assert_eq!(before, most);
}

#[test]
fn smaller_images_take_less_and_their_key_is_named() {
    let bytes = |keys: &str| {
        let (model, recipe) = sized("qwen3.5-9b", keys);
        assert!(smaller_images(&recipe).unwrap().contains("`image_max_pixels`"));
        tower_inference_bytes(&model, recipe.vision().unwrap(), 4096, None, Device::Cuda)
    };
    assert!(bytes("image_max_pixels: 262144") < bytes(""));
}

#[test]
fn a_gpu_that_computes_in_float32_needs_more_for_a_tower() {
    let (model, recipe) = sized("qwen3.5-4b", "");
    let bytes =
        |how| tower_inference_bytes(&model, recipe.vision().unwrap(), 64, how, Device::Cuda).0;
    assert!(bytes(Some(Quantization::Float32)) > bytes(None) + 600_000_000);
}

#[test]
fn decoders_have_memory_for_a_pass_that_finishes_two_images() {
    let keys =
        "task: grpo\nmax_completion_length: 16\nrewards: [{expression: completion | length}]";
    let (model, recipe) = sized("qwen3-vl-8b", keys);
    let base = Base::of(&model);
    let limits =
        DecodeLimits { context_tokens: 1088, cache_tokens: 4352, batch_tokens: 128, sequences: 4 };
    let pass = |tokens| serving::decoding(&base, Device::Cuda, tokens, 1088);
    let needed = pass(128 + 2 * 1087) - pass(128);
    let [causal, two_way] = [ImageMask::Causal, ImageMask::AllBlocks].map(|mask| {
        let mut vision = recipe.vision().unwrap().clone();
        vision.tower.mask = mask;
        let rollout = Tower::frozen(&vision, Device::Cuda, BF16, 1088).decoding(&base, &limits);
        let server = tower_inference_bytes(&model, &vision, 1088, None, Device::Cuda);
        [rollout, server.0]
    });
    for (causal, two_way) in causal.into_iter().zip(two_way) {
        assert!((needed..2 * needed).contains(&(two_way - causal)), "{causal} {two_way} {needed}");
    }
}

#[test]
fn pytorch_is_not_sized_with_images() {
    let (model, recipe) = sized("qwen3.5-4b", "");
    let setting = crate::TorchSetting::default();
    let sizer = Sizer::Torch { shape: Box::new(SizingSpec::of(&model)), setting };
    let error = sizer.prepare(recipe).unwrap_err().to_string();
    assert!(error.contains("images are estimated only"), "{error}");
}
