//! Passes with images, compared with transformers and PEFT (`tests/fixtures/vision`).

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;

use fleetune_compute::gpu::Gpu;
use fleetune_compute::ops::{Backend, Bf16Cpu, Cuda};
use fleetune_compute::tensor::{DType, Device, Tensor};
use fleetune_data::batch::TokenBatch;
use fleetune_data::{Dataset, IGNORED, ModelFormat, RecipeData, RowRules};
use fleetune_spec::peft::Spelling;
use fleetune_spec::peft::tower::TowerTraining;
use fleetune_spec::recipe::{CheckpointingLevel, Quantization};
use fleetune_spec::vision::TowerParts;
use fleetune_spec::{DataFiles, MemoryPlan, Recipe};
use fleetune_test_support::stand_in_driver;
use serde_json::Value;

use super::{adapted_parts, train_tower};
use crate::adapter::{self, Adapter};
use crate::base::ModuleId;
use crate::{Model, save_adapter};

struct Family {
    name: &'static str,
    folder: PathBuf,
    model: Model,
    tensors: HashMap<String, candle_core::Tensor>,
}

impl Family {
    fn load(name: &'static str) -> Self {
        let folder =
            PathBuf::from_iter([env!("CARGO_MANIFEST_DIR"), "../../tests/fixtures/vision", name]);
        let path = folder.join("reference.safetensors");
        let tensors = candle_core::safetensors::load(path, &candle_core::Device::Cpu).unwrap();
        Self { name, model: Model::load(&folder.join("model")).unwrap(), folder, tensors }
    }

    /// Reads `rows` or `resized`.
    fn rows(&self, file: &str) -> Dataset {
        let keys =
            "model_name_or_path: m\ndataset_name: d\nassistant_only_loss: true\nmax_length: 512";
        let recipe = Recipe::read(keys).unwrap();
        let format = ModelFormat::resolve(&self.folder.join("model"), None, None).unwrap();
        let files = DataFiles::from(self.folder.join(format!("{file}.jsonl")));
        let data = RecipeData::new(&files, &recipe, self.model.spec(), Some(&format));
        data.rows(RowRules::Current, None).unwrap().train
    }

    /// Returns the batch of the first step.
    fn batch(&self) -> TokenBatch {
        self.rows("rows").batch(&[0, 1]).unwrap()
    }

    fn tower_init(&self) -> Adapter {
        adapter::load(&self.folder.join("tower.init")).unwrap()
    }

    /// Attaches `tower.init`, and trains `parts` of it; by default all that it has.
    fn train(&mut self, parts: Option<TowerParts>) {
        let adapter = self.tower_init();
        let adapted = adapted_parts(&adapter, &self.model.vision().unwrap().graph()).unwrap();
        self.model.attach(adapter).unwrap();
        let plan = TowerTraining { parts: parts.unwrap_or(adapted), ..TowerTraining::default() };
        train_tower(&mut self.model, &plan, 0).unwrap();
    }

    /// Returns the gradients of the mean loss by their names.
    fn gradients(&mut self, batch: &TokenBatch) -> BTreeMap<String, Vec<f32>> {
        let scale = 1.0 / batch.supervised() as f64;
        self.model.clear_gradients();
        self.model.forward_backward_losses(batch, scale, 0.0, &mut |_| Ok(())).unwrap();
        let all = self.model.trainables();
        all.filter_map(|it| Some((it.name.clone(), elements(it.grad.as_ref()?)))).collect()
    }

    fn expected<T: candle_core::WithDType>(&self, key: &str) -> Vec<T> {
        self.tensors[key].flatten_all().unwrap().to_vec1().unwrap()
    }

    /// Compares the tokens, the labelled logits and the loss of each row of `file`. The names of
    /// the reference's logits and loss end in `variant`.
    fn assert_rows(&self, file: &str, variant: &str, logits_off: f32) {
        let (model, rows) = (&self.model, self.rows(file));
        let text = std::fs::read_to_string(self.folder.join("reference.json")).unwrap();
        let reference: Value = serde_json::from_str(&text).unwrap();
        let reference = reference[file].as_array().unwrap();
        assert_eq!(rows.len(), reference.len(), "{} {file}", self.name);
        for (row, facts) in reference.iter().enumerate() {
            let (at, batch) = (format!("{} {file}.{row}", self.name), rows.batch(&[row]).unwrap());
            let key = |stage: &str| format!("{file}.{row}.{stage}");
            let ids = Vec::from_iter(batch.input_ids.iter().map(|id| i64::from(*id)));
            assert_eq!(ids, self.expected::<i64>(&key("input_ids")), "{at}: ids");
            let labels = self.expected::<i64>(&key("labels"));
            assert_eq!(batch.targets[..ids.len() - 1], labels[1..], "{at}: labels");

            let hidden = model.hidden(model.active(), &batch).unwrap();
            let logits = elements(&model.head_logits(model.active(), &hidden).unwrap());
            let each = logits.chunks_exact(model.spec().vocab_size).zip(&batch.targets);
            let labelled = each.filter(|(_, target)| **target != IGNORED).flat_map(|(row, _)| row);
            let expected = self.expected::<f32>(&key(&format!("logits{variant}")));
            let off = labelled.zip(&expected).map(|(a, b)| (a - b).abs()).max_by(f32::total_cmp);
            assert!(off.unwrap() < logits_off, "{at}: logits are off by {off:?}");

            let loss = model.smoothed_loss(&batch, 0.0).unwrap() / batch.supervised() as f64;
            let expected = facts[format!("loss{variant}")].as_f64().unwrap();
            assert!((loss / expected - 1.0).abs() < 1e-4, "{at}: loss {loss}, not {expected}");
        }
    }

    /// Compares the gradients of the first step of `tower.init` at each level of checkpointing.
    fn assert_gradients(&mut self) {
        let batch = self.batch();
        self.train(None);
        for level in
            [CheckpointingLevel::None, CheckpointingLevel::Selective, CheckpointingLevel::Block]
        {
            self.model.memory_plan = MemoryPlan::uniform(level);
            let mut found = self.gradients(&batch);
            for key in self.tensors.keys() {
                let Some(name) = key.strip_prefix("tower.grad.") else { continue };
                let name = name.replace(".language_model.", ".").replace(".text_model.", ".");
                let at =
                    format!("{} with checkpointing {level:?}: the gradient of {name}", self.name);
                let own = found.remove(&name).unwrap_or_else(|| panic!("{at} is missing"));
                let expected = self.expected::<f32>(key);
                let off = norm(own.iter().zip(&expected).map(|(a, b)| a - b));
                let size = norm(expected.iter().copied());
                assert!(off <= 2e-4 * size + 1e-8, "{at} is off by {off:e} of {size:e}");
            }
            found.retain(|name, _| Spelling::passes_over(name));
            assert!(found.is_empty(), "{}: PEFT has no {:?}", self.name, found.keys());
        }
    }
}

fn elements(tensor: &Tensor) -> Vec<f32> {
    tensor.flatten_all().unwrap().to_vec1().unwrap()
}

fn norm(elements: impl Iterator<Item = f32>) -> f64 {
    elements.map(|x| f64::from(x).powi(2)).sum::<f64>().sqrt()
}

macro_rules! families {
    ($($name:ident)*) => {$(
        mod $name {
            use super::Family;

            #[test]
            fn rows_follow_transformers() {
                let family = Family::load(stringify!($name));
                family.assert_rows("rows", "", 2e-4);
                // We resize as Pillow does; torchvision's pixels move logits by up to 0.035. Two builds
                // of torch differ by 1.5e-4 on Qwen3.5's second row, and by 6e-6 in other families.
                let off = if family.name == "qwen3_5" { 1e-3 } else { 2e-4 };
                family.assert_rows("resized", "_with_pillow", off);
            }

            #[test]
            fn gradients_follow_peft() {
                Family::load(stringify!($name)).assert_gradients();
            }
        }
    )*};
}

families!(qwen3_5 qwen3_vl qwen2_5_vl gemma4 gemma4_large gemma4_unified gemma3 idefics3 mistral3);

/// Returns by how much the tower's gradients on `ops` differ from PEFT's, relative to their norm.
fn gradients_off_on(name: &'static str, how: Quantization, ops: Arc<dyn Backend>) -> f64 {
    let mut family = Family::load(name);
    let (batch, adapter) = (family.batch(), family.tower_init());
    family.model = Model::load_as(&family.folder.join("model"), how).unwrap();
    let parts = adapted_parts(&adapter, &family.model.vision().unwrap().graph()).unwrap();
    family.model.attach(adapter).unwrap();
    // The adapter now shares the tower, and must let go of it when the model moves.
    family.model.smoothed_loss(&batch, 0.0).unwrap();
    family.model.move_to_device(ops).unwrap();
    let images = Vec::from_iter(batch.images().cloned());
    family.model.image_rows(Some(&family.model.parameters.adapter.tower), &images).unwrap();

    let plan = TowerTraining { parts, ..TowerTraining::default() };
    train_tower(&mut family.model, &plan, 0).unwrap();
    let (mut found, mut expected) = (Vec::new(), Vec::new());
    for (key, gradient) in family.gradients(&batch) {
        if Spelling::passes_over(&key) {
            found.extend(gradient);
            expected.extend(family.expected::<f32>(&format!("tower.grad.{key}")));
        }
    }
    norm(found.iter().zip(&expected).map(|(a, b)| a - b)) / norm(expected.iter().copied())
}

/// These have all operations of towers between them.
const UNLIKE: [&str; 5] = ["qwen3_vl", "gemma4", "gemma4_large", "idefics3", "mistral3"];

#[test]
fn gradients_in_bf16_are_near_those_of_peft() {
    for name in UNLIKE {
        let off = gradients_off_on(name, Quantization::Bfloat16, Arc::new(Bf16Cpu::default()));
        assert!(off < 0.5, "{name}: off by {off}");
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn gradients_on_a_gpu_follow_peft() {
    let gpu = Arc::new(Gpu::open(0, Some(stand_in_driver())).unwrap());
    let in_f32 = UNLIKE.map(|name| (name, Quantization::Float32, DType::F32, 5e-4));
    let in_bf16 = ("qwen3_vl", Quantization::Bfloat16, DType::BF16, 0.5);
    for (name, how, dtype, most) in in_f32.into_iter().chain([in_bf16]) {
        let off = gradients_off_on(name, how, Arc::new(Cuda::new(gpu.clone(), dtype)));
        assert!(off < most, "{name} in {dtype:?}: off by {off}");
    }
}

#[test]
fn a_frozen_projector_passes_the_gradient_on_and_keeps_none() {
    let [mut whole, mut part] = ["qwen3_vl"; 2].map(Family::load);
    let batch = whole.batch();
    whole.train(None);
    part.train(Some(TowerParts { tower: true, projector: false }));
    let mut expected = whole.gradients(&batch);
    expected.retain(|name, _| !name.contains("merger"));
    assert!(part.gradients(&batch) == expected);
    let tower = part.model.parameters.adapter.tower.trained().unwrap();
    assert!(tower.trainables().all(|it| it.grad.is_none() == it.name.contains("merger")));
}

#[test]
fn the_embedding_of_the_image_token_gets_no_gradient() {
    // Its head has weights of its own.
    let mut family = Family::load("qwen2_5_vl");
    let batch = family.batch();
    let image = family.model.vision().unwrap().image_token_id;
    assert!(batch.input_ids.contains(&image));
    let table = &mut family.model.parameters.base.modules[ModuleId::EMBEDDING.0].weight;
    table.unfreeze_as_stored().unwrap();
    let name = table.name().to_owned();
    let gradient = family.gradients(&batch).remove(&name).unwrap();
    let rows = Vec::from_iter(gradient.chunks_exact(family.model.spec().hidden_size));
    let learns = |id: u32| rows[id as usize].iter().any(|x| *x != 0.0);
    assert_eq!([batch.input_ids[0], image].map(learns), [true, false]);
}

#[test]
fn layers_of_a_tower_apply_with_their_adapter_and_are_saved() {
    let mut family = Family::load("idefics3");
    let batch = family.batch();
    let loss = |model: &Model| model.smoothed_loss(&batch, 0.0).unwrap();
    let base = loss(&family.model);
    family.train(None);
    family.model.set_adapters(false);
    assert_eq!(loss(&family.model), base);
    family.model.set_adapters(true);

    let images = Vec::from_iter(batch.images().cloned());
    let (initial, snapshot) = (loss(&family.model), family.model.attached().unwrap());
    let own = Some(&family.model.parameters.adapter.tower);
    let rows = elements(&family.model.image_rows(own, &images).unwrap().rows);
    for trainable in family.model.parameters.adapter.tower.trainables_mut() {
        trainable.value.overwrite(&vec![0.05_f32; trainable.value.elem_count()]).unwrap();
    }
    let changed = loss(&family.model);
    assert!((changed - initial).abs() > 1e-4, "{initial} stays {changed}");
    let kept = family.model.image_rows(Some(&snapshot.tower), &images).unwrap();
    assert!(elements(&kept.rows) == rows, "the snapshot changed");
    assert!(snapshot.bytes() > snapshot.terms.bytes());

    let folder = tempfile::tempdir().unwrap();
    save_adapter(folder.path(), &family.model, family.tower_init().config()).unwrap();
    let mut frozen = Family::load("idefics3").model;
    frozen.attach(adapter::load(folder.path()).unwrap()).unwrap();
    assert_eq!(loss(&frozen), changed);
}

/// Returns `tower.init` of a family with other tensors.
fn edited(family: &Family, edit: impl FnOnce(&mut BTreeMap<String, Tensor>)) -> Adapter {
    let (from, folder) = (family.folder.join("tower.init"), tempfile::tempdir().unwrap());
    let [config, weights] = ["adapter_config.json", "adapter_model.safetensors"];
    std::fs::copy(from.join(config), folder.path().join(config)).unwrap();
    let mut tensors = crate::read_all(&from.join(weights)).unwrap();
    edit(&mut tensors);
    let named = tensors.iter().map(|(key, it)| (key.clone(), it.on_cpu().unwrap().clone()));
    let named: HashMap<String, candle_core::Tensor> = named.collect();
    candle_core::safetensors::save(&named, folder.path().join(weights)).unwrap();
    adapter::load(folder.path()).unwrap()
}

#[test]
fn older_names_of_a_tower_apply_too() {
    let [mut new, mut old] = ["gemma3"; 2].map(Family::load);
    let renamed = edited(&old, |tensors| {
        let rename = |key: String| key.replace(".vision_tower.", ".vision_tower.vision_model.");
        *tensors = std::mem::take(tensors).into_iter().map(|(key, it)| (rename(key), it)).collect();
    });
    let (batch, adapter) = (new.batch(), new.tower_init());
    new.model.attach(adapter).unwrap();
    old.model.attach(renamed).unwrap();
    let [expected, found] = [new, old].map(|it| it.model.smoothed_loss(&batch, 0.0).unwrap());
    assert_eq!(found, expected);
}

#[test]
fn tensors_that_cannot_be_applied_are_refused_when_an_image_arrives() {
    for (name, why) in [
        ("patch_embed.proj.lora_A.weight", "a convolution"),
        ("merger.norm.weight", "modules_to_save"),
        ("blocks.99.attn.qkv.lora_A.weight", "another base"),
    ] {
        let mut family = Family::load("qwen3_vl");
        let adapter = edited(&family, |tensors| {
            let zeros = Tensor::zeros((4, 4), DType::F32, &Device::Cpu).unwrap();
            tensors.insert(format!("base_model.model.model.visual.{name}"), zeros);
        });
        family.model.attach(adapter).unwrap();
        let text = family.rows("rows").batch(&[1]).unwrap();
        family.model.smoothed_loss(&text, 0.0).unwrap();
        let message = family.model.smoothed_loss(&family.batch(), 0.0).unwrap_err().to_string();
        assert!(message.contains(name) && message.contains(why), "{message}");
    }
}
