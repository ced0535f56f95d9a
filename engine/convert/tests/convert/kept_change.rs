//! Merges and exports of an adapter whose change is below the steps of their number format.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

use candle_core::{DType, Device, Tensor};
use fleetune_compute::tensor::slices;
use fleetune_convert::export::change::ExportedChange;
use fleetune_convert::export::{FileType, export_model};
use fleetune_convert::merge::rounding::{MergeRounding, MergedChange};
use fleetune_convert::merge::run::merge_with_rounding;
use fleetune_model::WeightFiles;
use fleetune_shared::{MergeOnto, MergeOrder, TrainerEvent};
use fleetune_train::Observer;
use tempfile::TempDir;

use crate::fixture;

const WEIGHTS: &str = "model.safetensors";
/// Factor of the adapter's B at which bf16 loses most of it.
const FAINT: f64 = 2e-3;

struct Log(String);

impl Observer for Log {
    fn event(&mut self, event: TrainerEvent) {
        if let TrainerEvent::Log { message } = event {
            self.0 += &message;
        }
    }
}

/// Copies a fixture's folder, and changes each tensor of its `file`.
fn copy(from: &str, to: &Path, file: &str, change: impl Fn(&str, &Tensor) -> Tensor) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(fixture(from)).unwrap().map(Result::unwrap) {
        fs::write(to.join(entry.file_name()), fs::read(entry.path()).unwrap()).unwrap();
    }
    let tensors = candle_core::safetensors::load(to.join(file), &Device::Cpu).unwrap();
    let changed: HashMap<_, _> =
        tensors.iter().map(|(name, it)| (name.clone(), change(name, it))).collect();
    candle_core::safetensors::save(&changed, to.join(file)).unwrap();
}

/// Folder with a `base` and an `adapter`.
struct Inputs(TempDir);

impl Inputs {
    fn new(dtype: DType, factor: f64) -> Self {
        Self::of(["models/tiny-llama", "merge/lora.adapter"], dtype, factor)
    }

    fn of([base, adapter]: [&str; 2], dtype: DType, factor: f64) -> Self {
        let inputs = Self(tempfile::tempdir().unwrap());
        copy(base, &inputs.at("base"), WEIGHTS, |_, it| it.to_dtype(dtype).unwrap());
        copy(adapter, &inputs.at("adapter"), "adapter_model.safetensors", |name, it| {
            it.affine(if name.contains("lora_B") { factor } else { 1.0 }, 0.0).unwrap()
        });
        inputs
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn merge_onto(
        &self,
        [base, out]: [&str; 2],
        onto: MergeOnto,
        forced: Option<MergeRounding>,
    ) -> (MergedChange, String) {
        let [model, adapter, out] = [base, "adapter", out].map(|name| self.at(name));
        let (order, mut log) =
            (MergeOrder { model, adapter, out, onto, other_base: false }, Log(String::new()));
        (merge_with_rounding(&order, forced, &mut log).unwrap().1, log.0)
    }

    fn merge(&self, out: &str, forced: Option<MergeRounding>) -> (MergedChange, String) {
        self.merge_onto(["base", out], MergeOnto::AsStored, forced)
    }

    /// Returns the elements of the tensors of `model` whose names contain `part`.
    fn values(&self, model: &str, part: &str) -> Vec<f64> {
        let tensors =
            candle_core::safetensors::load(self.at(model).join(WEIGHTS), &Device::Cpu).unwrap();
        let mut names = Vec::from_iter(tensors.keys().filter(|name| name.contains(part)));
        names.sort();
        let flat =
            |name: &String| tensors[name].flatten_all().unwrap().to_dtype(DType::F64).unwrap();
        names.into_iter().flat_map(|name| flat(name).to_vec1::<f64>().unwrap()).collect()
    }

    /// Computes from the files what `model` keeps of the change in the model `exact`.
    fn kept_in(&self, model: &str) -> f64 {
        let [old, exact, found] = ["base", "exact", model].map(|it| self.values(it, "_proj"));
        let along = |new: &[f64]| -> f64 {
            old.iter()
                .zip(&exact)
                .zip(new)
                .map(|((old, exact), new)| (exact - old) * (new - old))
                .sum()
        };
        along(&found) / along(&exact)
    }

    fn export(&self, model: &str, kind: FileType) -> ExportedChange {
        let recorded = || Ok::<_, fleetune_convert::EngineError>(None);
        ExportedChange::of_model(&self.at(model), recorded, kind).unwrap().unwrap()
    }
}

#[test]
fn a_faint_adapter_is_kept_in_16_bits() {
    for (dtype, factor) in [(DType::BF16, FAINT), (DType::F16, FAINT / 8.0)] {
        let inputs = Inputs::new(dtype, factor);
        inputs.merge_onto(["base", "exact"], MergeOnto::Float32, None);
        let (merged, log) = inputs.merge("merged", None);
        assert_eq!(merged.rounding, MergeRounding::Stochastic);
        assert!((merged.change.kept - 1.0).abs() < 0.05, "{merged:?}");
        assert!((merged.change.kept - inputs.kept_in("merged")).abs() < 1e-4, "{merged:?}");
        assert!(log.contains("rounding stochastically") && !log.contains("keeps only"), "{log}");

        let (nearest, log) = inputs.merge("nearest", Some(MergeRounding::Nearest));
        assert!((nearest.change.kept - inputs.kept_in("nearest")).abs() < 1e-4, "{nearest:?}");
        assert!(log.contains("keeps only") && log.contains("--rounding stochastic"), "{log}");
    }
}

#[test]
fn a_strong_adapter_is_rounded_to_the_nearest_values_unless_forced() {
    let inputs = Inputs::new(DType::BF16, 0.1);
    inputs.merge_onto(["base", "exact"], MergeOnto::Float32, None);
    let nearest = |x: f64| half::bf16::from_f32(x as f32).to_f64();
    let expected = Vec::from_iter(inputs.values("exact", "").into_iter().map(nearest));
    assert_eq!(inputs.merge("merged", None).0.rounding, MergeRounding::Nearest);
    assert!(inputs.values("merged", "") == expected);
    inputs.merge("forced", Some(MergeRounding::Stochastic));
    assert!(inputs.values("forced", "") != expected);
}

#[test]
fn a_merge_has_equal_bytes_on_any_number_of_threads() {
    let inputs = Inputs::new(DType::BF16, FAINT);
    let [one, two, five] = [1usize, 2, 5].map(|threads| {
        let pool = rayon::ThreadPoolBuilder::new().num_threads(threads).build().unwrap();
        let out = threads.to_string();
        assert_eq!(pool.install(|| inputs.merge(&out, None)).0.rounding, MergeRounding::Stochastic);
        [WEIGHTS, "origin.json"].map(|file| fs::read(inputs.at(&out).join(file)).unwrap())
    });
    assert!(one == two && one == five);
}

#[test]
#[ignore = "slow"]
fn a_tower_is_measured_and_rounded_too() {
    let inputs =
        Inputs::of(["vision/qwen3_5/model", "vision/qwen3_5/tower.init"], DType::BF16, FAINT);
    // Only the tower keeps its 16 bits.
    let (merged, _) = inputs.merge_onto(["base", "merged"], MergeOnto::Float32, None);
    assert_eq!(merged.rounding, MergeRounding::Stochastic);
    inputs.merge_onto(["base", "nearest"], MergeOnto::Float32, Some(MergeRounding::Nearest));
    assert!(inputs.values("merged", "visual") != inputs.values("nearest", "visual"));
}

#[test]
fn an_export_names_a_type_that_keeps_the_change() {
    let inputs = Inputs::new(DType::BF16, FAINT);
    inputs.merge_onto(["base", "exact"], MergeOnto::Float32, None);
    let (nearest, _) = inputs.merge("nearest", Some(MergeRounding::Nearest));
    let halved = inputs.export("exact", FileType::Bf16);
    assert!((halved.change.kept - nearest.change.kept).abs() < 1e-6, "{halved:?}");
    assert!(halved.warning.unwrap().contains("--type f16"));
    // The merge's loss counts for the file, but no type restores it.
    let same = inputs.export("nearest", FileType::Bf16);
    assert!((same.change.kept - nearest.change.kept).abs() < 1e-6, "{same:?}");
    assert_eq!(same.warning, None);
}

#[test]
fn noise_of_an_export_is_relative_to_the_adapter_however_it_was_merged() {
    let inputs = Inputs::new(DType::BF16, FAINT);
    inputs.merge_onto(["base", "exact"], MergeOnto::Float32, None);
    inputs.merge("merged", None);
    let [exact, merged] = ["exact", "merged"].map(|it| inputs.export(it, FileType::Q4_0));
    assert!((merged.change.noise / exact.change.noise - 1.0).abs() < 0.01, "{exact:?} {merged:?}");
    assert!(merged.change.noise > 100.0 && merged.warning.is_some(), "{merged:?}");
    merged.require_most().unwrap();
}

#[test]
fn a_quantised_base_swallows_the_change_in_its_own_type() {
    let inputs = Inputs::new(DType::F32, FAINT);
    export_model(&inputs.at("base"), &inputs.at("base.gguf"), FileType::Q4_0).unwrap();
    inputs.merge_onto(["base.gguf", "merged"], MergeOnto::AsStored, None);
    let again = inputs.export("merged", FileType::Q4_0);
    assert!(again.change.kept < 0.2, "{again:?}");
    assert!(again.require_most().unwrap_err().to_string().contains("rounding to q4_0 keeps only"));
}

#[test]
fn factors_of_an_adapter_can_be_too_small_for_f16() {
    let inputs = Inputs::new(DType::F32, 1e-8);
    let measure =
        |kind| ExportedChange::of_adapter(&inputs.at("adapter"), &inputs.at("base"), kind).unwrap();
    assert!((measure(FileType::Bf16).change.kept - 1.0).abs() < 1e-3);
    assert!(measure(FileType::F16).warning.unwrap().contains("--type f32"));
}

#[test]
fn rows_of_a_gguf_base_are_those_of_its_whole_tensors() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("base.gguf");
    export_model(&fixture("models/tiny-llama"), &path, FileType::Q4_0).unwrap();
    let files = WeightFiles::open(&path).unwrap();
    for (name, shape) in files.tensors() {
        let width: usize = shape[1..].iter().product();
        let [whole, part] = [files.read(&name).unwrap(), files.read_rows(&name, 3..7).unwrap()];
        let [whole, part] = [&whole, &part].map(|it| slices::view(it).unwrap().to_vec());
        assert_eq!(part, whole[3 * width..7 * width].to_vec(), "{name}");
    }
}
