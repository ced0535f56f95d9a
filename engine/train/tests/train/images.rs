//! Runs on rows with images, compared with transformers and PEFT (`tests/fixtures/vision`).

use std::collections::HashMap;
use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::interruption::{recipe, resumes};
use crate::{Scenario, fixture};

const ADAPTER: &str = "adapter_model.safetensors";

/// Returns a run of a family's model on `rows`.
fn scenario_on(family: &str, rows: &Path, more: &Value) -> Scenario {
    let mut keys = json!({"dataset_format": "auto", "lr_scheduler_type": "constant", "warmup_steps": 0, "weight_decay": 0.0});
    keys.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    Scenario::new(&fixture(&format!("vision/{family}/model")), rows, keys)
}

/// Returns a run of a preference method on pairs about two images, whose files are in `folder`.
pub(crate) fn preferences(folder: &Path, keys: &Value) -> Scenario {
    let images = ["rows-0.png", "rows-1.png"];
    let task = keys["task"].as_str().unwrap();
    let rows = (0..8).map(|at| preference_row(folder, task, images[at / 2 % 2], at % 3 > 0));
    let path = folder.join("rows.jsonl");
    fs::write(&path, rows.map(|row| format!("{row}\n")).collect::<String>()).unwrap();
    scenario_on("qwen3_vl", &path, keys)
}

/// Returns a row that prefers the good or the bad answer, and copies its image into `folder`.
fn preference_row(folder: &Path, task: &str, image: &str, is_good: bool) -> Value {
    let from = fixture(&format!("vision/qwen3_vl/images/{image}"));
    fs::write(folder.join(image), fs::read(from).unwrap()).unwrap();
    let prompt = json!([{"role": "user", "content": "What is in the picture?"}]);
    let [good, bad] =
        ["A triangle.", "Red and blue."].map(|it| json!([{"role": "assistant", "content": it}]));
    let (first, second) = if is_good { (good, bad) } else { (bad, good) };
    match task {
        "kto" => {
            json!({"prompt": prompt, "completion": first, "label": is_good, "images": [image]})
        }
        _ => json!({"prompt": prompt, "chosen": first, "rejected": second, "images": [image]}),
    }
}

/// Returns a run on the six rows of a family.
pub(crate) fn scenario(family: &str, mut keys: Value) -> Scenario {
    keys["assistant_only_loss"] = true.into();
    scenario_on(family, &fixture(&format!("vision/{family}/rows.jsonl")), &keys)
}

fn reference(family: &str) -> Value {
    let path = fixture(&format!("vision/{family}/reference.json"));
    serde_json::from_str(&fs::read_to_string(path).unwrap()).unwrap()
}

fn tensors(scenario: &Scenario) -> HashMap<String, candle_core::Tensor> {
    let path = scenario.order.out.join(ADAPTER);
    candle_core::safetensors::load(path, &candle_core::Device::Cpu).unwrap()
}

fn elements(tensor: &candle_core::Tensor) -> Vec<f32> {
    tensor.flatten_all().unwrap().to_vec1().unwrap()
}

/// Compares the nine steps of the curve `frozen` or `tower`.
fn follows(family: &str, curve: &str) {
    let reference = reference(family);
    let mut scenario = scenario(family, reference["training"].clone());
    scenario.order.init_adapter = Some(fixture(&format!("vision/{family}/{curve}.init")));
    let steps = scenario.steps();
    assert_eq!(steps.len(), 9, "{family}, {curve}");
    for (index, step) in steps.iter().enumerate() {
        // This step amplifies rounding: changing the weights by 1e-7 moves PEFT's own norm by up to
        // 2.2e-3, and by 3e-4 in the other steps. It does so too if the same elements stay clamped.
        let is_sensitive = (family, curve, index + 1) == ("gemma4", "tower", 9);
        let norm_off = if is_sensitive { 5e-3 } else { 1e-3 };
        for (name, found, off) in
            [("loss", step.loss, 1e-4), ("grad_norm", step.grad_norm, norm_off)]
        {
            let expected = reference[curve][name][index].as_f64().unwrap();
            let at = format!("{family}, {curve}, step {}", step.step);
            assert!((found / expected - 1.0).abs() < off, "{at}: {name} {found}, not {expected}");
        }
    }
}

macro_rules! families {
    ($($(#[$tier:meta])? $name:ident)*) => {$(
        #[test]
        $(#[$tier])?
        fn $name() {
            follows(stringify!($name), "frozen");
            follows(stringify!($name), "tower");
        }
    )*};
}

families!(qwen3_5 qwen3_vl qwen2_5_vl gemma4_unified gemma3 mistral3);
families!(#[ignore = "slow"] gemma4 #[ignore = "slow"] gemma4_large);

#[test]
fn idefics3_frozen() {
    follows("idefics3", "frozen");
}

/// `.ci/run all` also runs it behind the stand-in for a GPU.
#[test]
fn idefics3_with_its_tower() {
    follows("idefics3", "tower");
}

#[test]
#[ignore = "slow"]
fn packed_rows_train_like_rows_apart() {
    // Positions of three axes, and a mask that opens an image.
    for family in ["qwen3_vl", "gemma3"] {
        let [apart, packed] = [false, true].map(|packing| {
            let keys =
                json!({"max_steps": 1, "per_device_train_batch_size": 6, "packing": packing});
            let mut scenario = scenario(family, keys);
            scenario.order.init_adapter = Some(fixture(&format!("vision/{family}/tower.init")));
            scenario.steps().remove(0)
        });
        assert_eq!(packed.supervised_tokens, apart.supervised_tokens, "{family}");
        let losses = (packed.loss / apart.loss - 1.0).abs();
        let norms = (packed.grad_norm / apart.grad_norm - 1.0).abs();
        assert!(losses < 1e-5 && norms < 1e-4, "{family}: {packed:?}, not {apart:?}");
    }
}

/// A third of the steps have no image, and so give the tower no gradient.
#[test]
#[ignore = "slow"]
fn a_run_that_trains_a_tower_resumes_bit_for_bit() {
    let keys = recipe(json!({
        "freeze_vision_tower": false, "freeze_multi_modal_projector": false, "r": 2, "use_dora": true,
        "lora_dropout": 0.1, "per_device_train_batch_size": 1, "gradient_accumulation_steps": 1,
        "warmup_ratio": null,
    }));
    resumes(|| scenario("qwen3_vl", keys.clone()), ADAPTER);
}

#[test]
fn new_pairs_of_a_tower_leave_those_of_the_text_and_load_again() {
    let [frozen, mut trained] = [true, false].map(|is_frozen| {
        let keys = json!({"max_steps": 1, "per_device_train_batch_size": 1, "freeze_vision_tower": is_frozen, "image_max_pixels": 1 << 20});
        scenario("qwen3_vl", keys)
    });
    frozen.steps();
    let (summary, watch) = trained.run();
    summary.unwrap();
    assert!(
        watch.logged("images: 7 in 4 of the rows") && watch.logged("the vision tower gets LoRA")
    );
    let settings = String::from_utf8(trained.bytes("preprocessor_config.json")).unwrap();
    assert!(settings.contains("1048576"), "{settings}");

    // A has no gradient while B is 0.
    let (text, all) = (tensors(&frozen), tensors(&trained));
    for (key, value) in &all {
        match text.get(key) {
            Some(other) if key.contains("lora_A") => {
                assert!(elements(value) == elements(other), "{key}");
            }
            Some(_) => {}
            None => {
                assert!(key.starts_with("base_model.model.model.visual.blocks."), "{key}");
                assert!(elements(value).iter().any(|x| *x != 0.0), "{key} is not trained");
            }
        }
    }
    assert!(all.len() > text.len());

    trained.order.init_adapter = Some(trained.order.out.clone());
    trained.order.out = trained.out.path().join("second");
    let (summary, watch) = trained.run();
    summary.unwrap();
    assert!(watch.logged("in the vision tower train too"));
    assert_eq!(tensors(&trained).len(), all.len());
}

#[test]
fn the_text_model_trains_in_full_or_in_part_beside_a_frozen_tower() {
    let expected = reference("idefics3")["rows"][0]["loss"].as_f64().unwrap();
    for layers in [Value::Null, json!(1)] {
        let keys = json!({"use_peft": false, "freeze_trainable_layers": layers, "max_steps": 1, "per_device_train_batch_size": 1});
        let loss = scenario("idefics3", keys).steps()[0].loss;
        assert!((loss / expected - 1.0).abs() < 1e-4, "{layers} layers: {loss}, not {expected}");
    }
}

#[test]
#[ignore = "slow"]
fn every_objective_sees_the_image_that_its_answers_share() {
    let folder = tempfile::tempdir().unwrap();
    let rows = folder.path().join("rows.jsonl");
    for task in ["dpo", "kto", "orpo", "cpo", "reward"] {
        let [one, other] = ["rows-0.png", "rows-1.png"].map(|image| {
            let row = |is_good| preference_row(folder.path(), task, image, is_good);
            fs::write(&rows, format!("{}\n{}\n", row(true), row(task != "kto"))).unwrap();
            let keys = json!({
                "task": task, "max_steps": 2, "per_device_train_batch_size": 2, "learning_rate": 1e-3,
                "freeze_vision_tower": false,
            });
            let scenario = scenario_on("qwen3_vl", &rows, &keys);
            let steps = scenario.steps();
            let trains = |(key, value): (&String, &candle_core::Tensor)| {
                key.contains(".visual.") && key.contains("lora_B") && elements(value).iter().any(|x| *x != 0.0)
            };
            assert!(tensors(&scenario).iter().any(trains), "{task}: the tower did not train");
            steps
        });
        assert!(one[0].grad_norm != other[0].grad_norm, "{task}: the image changes nothing");
        if task == "dpo" {
            assert!((one[0].loss - 2_f64.ln()).abs() < 1e-4, "the reference differs: {:?}", one[0]);
            assert!(one[1].loss < one[0].loss, "{one:?}");
        }
    }
}

#[test]
fn keys_for_images_warn_on_rows_of_text() {
    let folder = tempfile::tempdir().unwrap();
    let rows = folder.path().join("rows.jsonl");
    fs::write(&rows, "{\"text\": \"Red and blue are two colours.\"}\n").unwrap();
    let keys =
        json!({"max_steps": 1, "per_device_train_batch_size": 1, "freeze_vision_tower": false});
    let scenario = scenario_on("qwen3_vl", &rows, &keys);
    let (summary, watch) = scenario.run();
    summary.unwrap();
    assert!(watch.logged("`freeze_vision_tower: false` has no effect"));
    assert!(tensors(&scenario).keys().all(|key| !key.contains("visual")));
    assert!(!scenario.has("preprocessor_config.json"));
}

#[test]
fn the_announced_parameters_include_those_of_the_tower() {
    let keys =
        json!({"max_steps": 1, "per_device_train_batch_size": 1, "freeze_vision_tower": false});
    let run = scenario("qwen3_vl", keys);
    run.steps();
    let vision =
        fleetune_data::chat::tokenizer::image_format::vision_in(&run.order.model, None).unwrap();
    let recipe = run.order.recipe.clone().with_vision(Some(vision));
    let spec = fleetune_model::spec_of(&run.order.model).unwrap();
    let announced = fleetune_train::TrainedPart::of(&recipe, &spec, None).unwrap().parameters;
    let saved: usize = tensors(&run).values().map(candle_core::Tensor::elem_count).sum();
    assert_eq!(announced, saved as u64);
}
