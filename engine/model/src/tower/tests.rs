//! The towers of the nine fixtures beside transformers.

use std::path::{Path, PathBuf};

use fleetune_compute::gpu::Gpu;
use fleetune_compute::ops::{Bf16Cpu, Cuda, F32Cpu};
use fleetune_compute::tensor::DType;
use fleetune_compute::tensor::slices::{tensor, view};
use fleetune_images::image::Image;
use fleetune_spec::vision::ImageProcessor;
use fleetune_test_support::{VISION_FAMILIES, in_child_process, stand_in_driver};
use serde_json::Value;

use super::*;
use crate::adapter::set::AdapterSet;
use crate::base::ModuleId;
use crate::frozen_tower::LazyTower;
use crate::weights::shards::Shards;

fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures")
}

fn file(family: &str, name: &str) -> PathBuf {
    fixtures().join("vision").join(family).join(name)
}

fn load(family: &str, ops: &dyn Backend) -> Arc<Tower> {
    let tower = LazyTower::at(&file(family, "model")).get(ops);
    tower.unwrap_or_else(|error| panic!("{family}: {error}"))
}

/// Returns the images of each row.
fn images(family: &str, tower: &Tower) -> Vec<Vec<Arc<ModelImage>>> {
    let folder = file(family, "model");
    let texts = ImageProcessor::FILES.map(|name| std::fs::read_to_string(folder.join(name)).ok());
    let processor = ImageProcessor::read(&tower.spec, texts.each_ref().map(Option::as_deref));
    let processor = Arc::new(processor.unwrap());
    let image = |path: &Value| {
        let bytes = std::fs::read(file(family, path.as_str().unwrap())).unwrap();
        Arc::new(ModelImage::new(Image::of_bytes(bytes).unwrap(), processor.clone()).unwrap())
    };
    let mut all = Vec::new();
    for line in std::fs::read_to_string(file(family, "rows.jsonl")).unwrap().lines() {
        let row: Value = serde_json::from_str(line).unwrap();
        all.push(row["images"].as_array().unwrap().iter().map(image).collect());
    }
    all
}

fn frozen_rows(tower: &Tower, ops: &dyn Backend, images: &[Arc<ModelImage>]) -> ImageRows {
    tower.rows(ops, Weights { base: &tower.base, adapter: None }, images).unwrap()
}

fn elements(rows: &ImageRows) -> Vec<f32> {
    let all = std::iter::once(&rows.rows).chain(&rows.deepstack);
    all.flat_map(|rows| rows.flatten_all().unwrap().to_vec1::<f32>().unwrap()).collect()
}

fn dot(a: &[f32], b: &[f32]) -> f64 {
    assert_eq!(a.len(), b.len());
    a.iter().zip(b).map(|(a, b)| f64::from(*a) * f64::from(*b)).sum()
}

fn assert_close(found: &[f32], expected: &[f32], tolerance: f32, what: &str) {
    assert_eq!(found.len(), expected.len(), "{what}");
    for (at, (found, expected)) in found.iter().zip(expected).enumerate() {
        assert!((found - expected).abs() <= tolerance, "{what}: {found} at {at}, not {expected}");
    }
}

#[test]
fn rows_are_those_of_transformers() {
    for family in VISION_FAMILIES {
        let tower = load(family, &F32Cpu);
        let reference = Shards::open_file(&file(family, "reference.safetensors")).unwrap();
        let all = images(family, &tower);
        for row in [0, 2, 3, 4] {
            let ImageRows { rows, deepstack } = frozen_rows(&tower, &F32Cpu, &all[row]);
            assert_eq!(deepstack.len(), if family == "qwen3_vl" { 2 } else { 0 }, "{family}");
            let mut outputs = vec![(format!("rows.{row}.image_features"), rows)];
            for (level, rows) in deepstack.into_iter().enumerate() {
                outputs.push((format!("rows.{row}.deepstack.{level}"), rows));
            }
            for (key, found) in outputs {
                let expected = reference.read(&key).unwrap();
                let what = format!("{family}, {key}");
                assert_close(&view(&found).unwrap(), &view(&expected).unwrap(), 2e-4, &what);
            }
        }
    }
}

#[test]
fn rows_in_bf16_are_near_those_in_f32() {
    for family in VISION_FAMILIES {
        let [exact, rounded] = [&F32Cpu as &dyn Backend, &Bf16Cpu::default()].map(|ops| {
            let tower = load(family, ops);
            elements(&frozen_rows(&tower, ops, &images(family, &tower)[0]))
        });
        let cosine = dot(&exact, &rounded) / (dot(&exact, &exact) * dot(&rounded, &rounded)).sqrt();
        assert!(cosine > 0.98, "{family}: {cosine}");
    }
}

/// Tensor cores of compute capability 7.5 multiply in fp16, which ends at 65,504. Gemma 4's published
/// towers go beyond that; here the inputs of the MLPs, the residual stream and the pooled rows do.
#[test]
#[ignore = "needs a C++ compiler"]
fn a_tower_with_large_activations_does_not_overflow_in_fp16() {
    in_child_process(&["FLEETUNE_STAND_IN_CAPABILITY=7.5"], || {
        let gpu = Cuda::new(Arc::new(Gpu::open(0, Some(stand_in_driver())).unwrap()), DType::BF16);
        let [expected, found] = [&F32Cpu as &dyn Backend, &gpu].map(|ops| {
            let mut tower = Arc::into_inner(load("gemma4_large", ops)).unwrap();
            let modules = tower.base.modules.iter_mut();
            for norm in modules.filter(|it| it.name().ends_with("_feedforward_layernorm")) {
                let larger = (norm.weight.value() * 262_144.0_f64).unwrap();
                norm.replace(larger);
            }
            elements(&frozen_rows(&tower, ops, &images("gemma4_large", &tower)[0]))
        });
        let sizes = dot(&expected, &expected) * dot(&found, &found);
        let cosine = dot(&expected, &found) / sizes.sqrt();
        assert!(cosine > 0.98, "{cosine}");
    });
}

#[test]
fn adaptable_modules_are_those_that_peft_adapts() {
    for family in VISION_FAMILIES {
        let graph = LazyTower::at(&file(family, "model")).spec().unwrap().graph();
        let mut found = Vec::new();
        for (id, module) in graph.modules().iter().enumerate() {
            if graph.is_adaptable(ModuleId(id)) {
                found.push(format!("base_model.model.{}.lora_A.weight", module.name));
            }
        }
        found.sort();
        let [all, text] = ["tower.init", "frozen.init"].map(|folder| {
            Shards::open_file(&file(family, folder).join("adapter_model.safetensors")).unwrap()
        });
        let keys = all.shapes().map(|(key, ..)| key);
        let expected = Vec::from_iter(keys.filter(|key| key.contains("lora_A") && !text.has(key)));
        assert_eq!(found, expected, "{family}");
    }
}

/// The first module is below all operations, so its gradient depends on the backward pass of each.
#[test]
#[ignore = "slow"]
fn the_first_gradient_is_the_slope_at_each_level_of_checkpointing() {
    let parts = TowerParts { tower: true, projector: true };
    for family in VISION_FAMILIES {
        let tower = load(family, &F32Cpu);
        let images = &images(family, &tower)[2];
        let ids = || (0..tower.graph.modules().len()).map(ModuleId);
        let first = ids().find(|id| tower.graph.modules()[id.0].quantizes()).unwrap();
        let adapter = AdapterSet::empty(ids().next_back().unwrap());
        let mut parameters = Parameters { base: tower.base.shared(), adapter };
        parameters.base.get_mut(first).weight.unfreeze();

        // The loss is the product of the rows with constants, for which the first rows serve.
        let constants = frozen_rows(&tower, &F32Cpu, images);
        let pass = TowerPass::new(&tower, &F32Cpu, images, None).unwrap();
        let levels =
            [SavedActivations::Everything, SavedActivations::AllButGates, SavedActivations::Input];
        let gradients = levels.map(|kept| {
            let (rows, tape) = pass.forward(&parameters, parts, kept).unwrap();
            assert_close(&elements(&rows), &elements(&constants), 2e-4, family);
            tape.backward(&mut parameters, constants.clone()).unwrap();
            let weight = parameters.base.get_mut(first).weight.trained_mut().unwrap();
            let gradient = weight.grad.take().unwrap();
            gradient.flatten_all().unwrap().to_vec1::<f32>().unwrap()
        });
        assert!(gradients.iter().all(|it| *it == gradients[0]), "{family}");

        let norm = dot(&gradients[0], &gradients[0]).sqrt();
        let weight = tower.base.get(first).weight.value();
        let [above, below] = [1e-3, -1e-3].map(|step: f64| {
            let mut moved = view(weight).unwrap().to_vec();
            moved.iter_mut().zip(&gradients[0]).for_each(|(w, g)| *w += (step / norm) as f32 * g);
            let trained = parameters.base.get_mut(first).weight.trained_mut().unwrap();
            trained.value = tensor(moved, weight.dims()).unwrap();
            let rows = tower.rows(&F32Cpu, parameters.weights(), images).unwrap();
            dot(&elements(&rows), &elements(&constants))
        });
        let slope = (above - below) / 2e-3;
        assert!((slope / norm - 1.0).abs() < 0.03, "{family}: slope {slope}, gradient {norm}");
    }
}

#[test]
fn a_model_without_a_tower_says_so() {
    let folder = fixtures().join("models/tiny-llama");
    for model in [crate::Model::load(&folder), crate::Model::random(&folder, 1)] {
        let error = model.unwrap().vision().unwrap_err().to_string();
        assert!(error.contains("has no vision tower"), "{error}");
    }
}

#[test]
fn a_tensor_that_does_not_fit_the_configuration_is_named() {
    for (key, value, expected) in [
        (
            "intermediate_size",
            44,
            "tensor `model.visual.blocks.0.mlp.linear_fc1.weight` is [40, 24]",
        ),
        ("depth", 3, "no tensor `model.visual.blocks.2.norm1.weight`"),
    ] {
        let (from, to) = (file("qwen3_5", "model"), tempfile::tempdir().unwrap());
        std::fs::copy(from.join("model.safetensors"), to.path().join("model.safetensors")).unwrap();
        let text = std::fs::read_to_string(from.join("config.json")).unwrap();
        let mut config: Value = serde_json::from_str(&text).unwrap();
        config["vision_config"][key] = Value::from(value);
        std::fs::write(to.path().join("config.json"), config.to_string()).unwrap();
        let error = LazyTower::at(to.path()).get(&F32Cpu).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
