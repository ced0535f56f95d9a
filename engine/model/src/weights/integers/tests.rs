//! Files that are written here code by code. Those of the libraries themselves are compared with
//! transformers in the tests of training.

use std::collections::BTreeMap;

use fleetune_compute::quant::Weight;
use fleetune_spec::model_spec::ModuleRole;
use fleetune_spec::model_spec::packed::blocks::PackedSizes;
use fleetune_spec::recipe::{Quantization, TargetModules};
use fleetune_spec::{AdapterConfig, StoredWeights};
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;
use crate::adapter::{Adapter, OtherBase, disk};
use crate::weights::quantize::read_weight;
use crate::weights::source::{HEAD, head_warning, spec_of};
use crate::weights::tensor_file::{TensorEntry, TensorFile};
use crate::weights::weight_files::WeightFiles;

/// The widths 32 and 160 end in a part of such a group.
const GROUP: usize = 64;
/// A word with 1 in each of its eight places.
const ONES: u32 = 0x1111_1111;
const DOWN: &str = "model.layers.0.mlp.down_proj";
const AS_STORED: Quantization = Quantization::AsStored { bfloat16: false };

fn code(row: usize, input: usize) -> u32 {
    ((5 * row + input * input / 3 + row * input / 7) % 16) as u32
}

fn zero(row: usize, group: usize) -> u32 {
    ((3 * row + 7 * group) % 16) as u32
}

/// Returns a scale whose products with zero points are exact in f16.
fn scale(row: usize, group: usize) -> f32 {
    (1 + (row + 5 * group) % 31) as f32 / 1024.0
}

/// Packs eight numbers, from the lowest bits.
fn word(number: impl Fn(usize) -> u32) -> u32 {
    (0..8).map(|place| number(place) << (4 * place)).sum()
}

type Tensor = (Dtype, Vec<usize>, Vec<u8>);

fn matrix(dtype: Dtype, [rows, width]: [usize; 2], at: impl Fn(usize, usize) -> u32) -> Tensor {
    let bytes = (0..rows * width).flat_map(|index| at(index / width, index % width).to_le_bytes());
    (dtype, vec![rows, width], bytes.collect())
}

fn floats(shape: &[usize], value: f32) -> Tensor {
    (Dtype::F32, shape.to_vec(), value.to_le_bytes().repeat(shape.iter().product()))
}

#[derive(Clone)]
struct Files {
    config: Value,
    tensors: BTreeMap<String, Tensor>,
    symmetric: bool,
}

impl Files {
    /// Returns a block of Llama with all linear layers in `format`: awq, gptq, gptq_v2 or pack-quantized.
    fn new(format: &str, symmetric: bool) -> Self {
        let weights = json!({"num_bits": 4, "group_size": GROUP, "symmetric": symmetric});
        let quantization = match format {
            "awq" => json!({"quant_method": "awq", "group_size": GROUP, "zero_point": !symmetric}),
            "pack-quantized" => json!({
                "quant_method": "compressed-tensors", "format": format,
                "config_groups": {"g": {"targets": ["Linear"], "weights": weights}},
            }),
            _ => {
                json!({"quant_method": "gptq", "group_size": GROUP, "sym": symmetric, "format": format})
            }
        };
        let config = json!({
            "model_type": "llama", "hidden_size": 32, "intermediate_size": 160, "num_hidden_layers": 1,
            "num_attention_heads": 2, "vocab_size": 16, "max_position_embeddings": 8, "rms_norm_eps": 1e-5,
            "tie_word_embeddings": false, "quantization_config": quantization,
        });
        let spec = fleetune_spec::ModelSpec::from_hf_config(&config.to_string()).unwrap();
        let mut files = Self { config, tensors: BTreeMap::new(), symmetric };
        for module in spec.modules() {
            if module.role == ModuleRole::Linear {
                files.pack(&module.name, format, [module.shape[0], module.shape[1]]);
            } else {
                files.tensors.insert(module.weight_name(), floats(&module.shape, 1.0));
            }
        }
        files
    }

    fn zero(&self, row: usize, group: usize) -> u32 {
        if self.symmetric { 8 } else { zero(row, group) }
    }

    fn pack(&mut self, module: &str, format: &str, [rows, width]: [usize; 2]) {
        let (groups, order) = (width.div_ceil(GROUP), [0, 2, 4, 6, 1, 3, 5, 7]);
        let (ints, bits) = (Dtype::I32, |row, group| scale(row, group).to_bits());
        let scales = matrix(Dtype::F32, [groups, rows], |group, row| bits(row, group));
        let less = if format == "gptq" { ONES } else { 0 };
        let all = match format {
            "awq" => vec![
                (
                    "qweight",
                    matrix(ints, [width, rows / 8], |k, w| word(|i| code(8 * w + order[i], k))),
                ),
                (
                    "qzeros",
                    matrix(ints, [groups, rows / 8], |g, w| {
                        word(|i| self.zero(8 * w + order[i], g))
                    }),
                ),
                ("scales", scales),
            ],
            "pack-quantized" => vec![
                (
                    "weight_packed",
                    matrix(ints, [rows, width / 8], |row, w| word(|i| code(row, 8 * w + i))),
                ),
                (
                    "weight_zero_point",
                    matrix(ints, [rows / 8, groups], |w, g| word(|i| self.zero(8 * w + i, g))),
                ),
                ("weight_scale", matrix(Dtype::F32, [rows, groups], bits)),
                ("weight_shape", matrix(ints, [1, 2], |_, at| [rows, width][at] as u32)),
                ("input_scale", floats(&[1], 3.0)),
            ],
            _ => vec![
                (
                    "qweight",
                    matrix(ints, [width / 8, rows], |w, row| word(|i| code(row, 8 * w + i))),
                ),
                (
                    "qzeros",
                    matrix(ints, [groups, rows / 8], |g, w| {
                        word(|i| self.zero(8 * w + i, g)).wrapping_sub(less)
                    }),
                ),
                ("scales", scales),
                ("g_idx", matrix(ints, [1, width], |_, input| (input / GROUP) as u32)),
                ("bias", floats(&[rows], 0.0)),
            ],
        };
        self.tensors.retain(|name, _| !name.starts_with(module));
        self.tensors.extend(all.into_iter().map(|(leaf, it)| (format!("{module}.{leaf}"), it)));
    }

    /// Returns the files with another tensor `leaf` of [`DOWN`], or without it.
    fn with(mut self, leaf: &str, tensor: Option<Tensor>) -> Self {
        let name = format!("{DOWN}.{leaf}");
        self.tensors.remove(&name);
        self.tensors.extend(tensor.map(|tensor| (name, tensor)));
        self
    }

    fn write(&self) -> TempDir {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("config.json"), self.config.to_string()).unwrap();
        let entry = |(name, (dtype, shape, _)): (&String, &Tensor)| TensorEntry {
            name: name.clone(),
            dtype: *dtype,
            shape: shape.clone(),
        };
        let entries = Vec::from_iter(self.tensors.iter().map(entry));
        let mut file =
            TensorFile::create(&folder.path().join("model.safetensors"), &entries).unwrap();
        self.tensors.values().for_each(|(.., bytes)| file.write(bytes).unwrap());
        file.finish().unwrap();
        folder
    }

    /// Loads all tensors as stored, and returns the weight of `module`.
    fn load(&self, module: &str) -> Result<Weight> {
        let folder = self.write();
        let files = WeightFiles::open(folder.path())?;
        files.check_formats()?;
        for (name, _) in files.tensors() {
            read_weight(&files, &name, AS_STORED)?;
        }
        read_weight(&files, &format!("{module}.weight"), AS_STORED)
    }

    fn assert_values(&self, weight: &Weight) {
        let (values, width) = (weight.to_f32().unwrap(), weight.dims()[1]);
        for (at, found) in view(&values).unwrap().iter().enumerate() {
            let (row, input) = (at / width, at % width);
            let steps = code(row, input) as f32 - self.zero(row, input / GROUP) as f32;
            assert_eq!(
                *found,
                steps * scale(row, input / GROUP),
                "{row}, {input} of {}",
                self.config
            );
        }
    }
}

#[test]
fn every_layout_keeps_its_values_in_blocks_of_the_estimated_size() {
    for format in ["awq", "gptq", "gptq_v2", "pack-quantized"] {
        for (symmetric, bytes) in [(true, 18), (false, 20)] {
            let files = Files::new(format, symmetric);
            let folder = files.write();
            let opened = WeightFiles::open(folder.path()).unwrap();
            let sizes = PackedSizes::of(opened.spec()).unwrap();
            for module in opened.spec().modules().iter().filter(|it| it.name.contains("mlp")) {
                let eight_bits = Quantization::EightBit { bfloat16: false };
                let weight = read_weight(&opened, &module.weight_name(), eight_bits).unwrap();
                files.assert_values(&weight);
                let Weight::Quantized(matrix) = weight else { panic!("{format} gives floats") };
                assert_eq!(matrix.bytes(), 160 * bytes);
                assert_eq!(sizes.bytes_of(module), Some(matrix.bytes() as u64));
            }
        }
    }
}

#[test]
fn the_variants_of_published_files_have_the_same_values() {
    let eights = matrix(Dtype::I32, [3, 4], |_, _| 8 * ONES);
    let signed = (0..32 * 3).map(|at| (zero(at / 3, at % 3) as u8).wrapping_sub(8)).collect();
    let unset = matrix(Dtype::I32, [1, 160], |_, _| u32::MAX);
    for files in [
        Files::new("gptq", true).with("qzeros", Some(eights)),
        Files::new("gptq", false).with("g_idx", None),
        Files::new("pack-quantized", true).with("weight_zero_point", None),
        Files::new("pack-quantized", true).with("weight_g_idx", Some(unset)),
        Files::new("pack-quantized", false)
            .with("weight_zero_point", Some((Dtype::I8, vec![32, 3], signed))),
    ] {
        files.assert_values(&files.load(DOWN).unwrap());
    }
}

#[test]
fn permuted_groups_become_floats_that_can_be_quantised() {
    let group_of = |input: usize| input % 3;
    let groups = matrix(Dtype::I32, [1, 160], |_, input| group_of(input) as u32);
    for (format, leaf, pointer) in
        [("gptq", "g_idx", ""), ("pack-quantized", "weight_g_idx", "/config_groups/g/weights")]
    {
        let mut files = Files::new(format, false).with(leaf, Some(groups.clone()));
        let keys = files.config["quantization_config"].pointer_mut(pointer).unwrap();
        (keys["desc_act"], keys["actorder"]) = (true.into(), "group".into());
        let folder = files.write();
        let (opened, name) = (WeightFiles::open(folder.path()).unwrap(), format!("{DOWN}.weight"));
        assert!(opened.spec().stored.is_none() && opened.can_be_quantized());
        let weight = read_weight(&opened, &name, AS_STORED).unwrap();
        for (at, found) in view(weight.as_dense().unwrap()).unwrap().iter().enumerate() {
            let (row, group) = (at / 160, group_of(at % 160));
            let steps = code(row, at % 160) as f32 - zero(row, group) as f32;
            assert_eq!(*found, steps * scale(row, group), "{format}, {at}");
        }
        let eight_bits = Quantization::EightBit { bfloat16: false };
        assert!(read_weight(&opened, &name, eight_bits).unwrap().as_dense().is_none());
        for (tensor, why) in [
            (None, "since config.json permutes its groups"),
            (Some(matrix(Dtype::I32, [1, 160], |_, _| 3)), "one of 3 groups"),
        ] {
            let folder = files.clone().with(leaf, tensor).write();
            let error = WeightFiles::open(folder.path()).unwrap().read(&name).unwrap_err();
            assert!(error.to_string().contains(why), "{error}");
        }
    }
}

#[test]
fn the_factors_of_a_scaled_activation_divide_the_next_layer() {
    const NEXT: &str = "model.layers.0.mlp.dense_4h_to_h";
    let mut files = Files::new("awq", false);
    (files.config["model_type"], files.config["layer_norm_eps"]) = ("gpt_neox".into(), 1e-5.into());
    let predicted = fleetune_spec::ModelSpec::from_hf_config(&files.config.to_string()).unwrap();
    files.tensors.clear();
    for module in predicted.modules() {
        if module.role == ModuleRole::Linear {
            files.pack(&module.name, "awq", [module.shape[0], module.shape[1]]);
        }
        let others = module.tensors().skip(usize::from(module.role == ModuleRole::Linear));
        files.tensors.extend(others.map(|(name, shape)| (name, floats(&shape, 1.0))));
    }
    let undivided = files.load(NEXT).unwrap();
    assert!(undivided.as_dense().is_none());

    let divisor = |input: usize| 0.25 + input as f32;
    let (dtype, _, bytes) = matrix(Dtype::F32, [1, 160], |_, input| divisor(input).to_bits());
    files.tensors.insert("model.layers.0.mlp.act.scales".into(), (dtype, vec![160], bytes));
    let (divided, undivided) = (files.load(NEXT).unwrap(), undivided.to_f32().unwrap());
    let expected = view(&undivided).unwrap();
    for (at, found) in view(divided.as_dense().unwrap()).unwrap().iter().enumerate() {
        assert_eq!(*found, expected[at] / divisor(at % 160));
    }
    let folder = files.write();
    assert_eq!(spec_of(folder.path()).unwrap(), predicted);

    // An adapter without a fingerprint is one of PEFT.
    let adapter = tempfile::tempdir().unwrap();
    for (target, expected) in
        [("dense", None), ("dense_4h_to_h", Some(OtherBase::ScaledActivation))]
    {
        let target_modules = TargetModules::Names(vec![target.into()]);
        let config = AdapterConfig { r: 2, target_modules, ..AdapterConfig::default() };
        disk::write(adapter.path(), &Adapter::initialize(&predicted, config, 1).unwrap()).unwrap();
        let found = disk::load(adapter.path()).unwrap().other_base(folder.path(), &mut None);
        assert_eq!(found.unwrap(), expected);
    }

    // PEFT divides the input of A, and a checkpoint keeps every bit.
    let mut model = crate::Model::load(folder.path()).unwrap();
    let target_modules = TargetModules::Names(vec!["dense_4h_to_h".into()]);
    let config = AdapterConfig { r: 2, target_modules, ..AdapterConfig::default() };
    let new = Adapter::initialize(&predicted, config.clone(), 1).unwrap();
    let a_of = |adapter: &Adapter| match adapter.layer(NEXT) {
        Some(crate::adapter::Layer::Lora(layer)) => view(&layer.a).unwrap().to_vec(),
        other => panic!("{other:?}"),
    };
    let own = a_of(&new);
    model.attach(new).unwrap();
    crate::save_adapter(adapter.path(), &model, &config).unwrap();
    for _ in ["as trained", "as a combination writes it"] {
        let file = crate::read_all(&adapter.path().join("adapter_model.safetensors")).unwrap();
        let in_file =
            view(&file["base_model.model.gpt_neox.layers.0.mlp.dense_4h_to_h.lora_A.weight"])
                .unwrap();
        let for_peft = own.iter().enumerate().map(|(at, it)| it * divisor(at % 160));
        assert_eq!(in_file.to_vec(), Vec::from_iter(for_peft));
        let read = disk::load(adapter.path()).unwrap();
        assert_eq!(a_of(&read), own);
        assert_eq!(read.other_base(folder.path(), &mut None).unwrap(), None);
        disk::load_shapes(adapter.path()).unwrap();
        disk::write(adapter.path(), &read).unwrap();
    }
}

#[test]
fn a_layer_that_the_configuration_does_not_exclude_may_be_floats_and_stays_so() {
    let mut files = Files::new("awq", false);
    files.tensors.retain(|name, _| !name.starts_with(DOWN));
    let folder = files.with("weight", Some(floats(&[32, 160], 0.3))).write();
    let spec = spec_of(folder.path()).unwrap();
    assert_eq!(json!(spec.dense_linears), json!({"embed_tokens": 1, "mlp.down_proj": 1}));
    assert_eq!(spec.stored, Some(StoredWeights::Blocks { bytes: (4 * 32 + 2 * 160) * 20 }));
    let (opened, how) =
        (WeightFiles::open(folder.path()).unwrap(), Quantization::EightBit { bfloat16: false });
    assert!(read_weight(&opened, &format!("{DOWN}.weight"), how).unwrap().as_dense().is_some());
}

#[test]
fn a_packed_head_becomes_floats() {
    let (mut files, head) = (Files::new("gptq", true), HEAD.trim_end_matches(".weight"));
    files.pack(head, "gptq", [16, 32]);
    for is_tied in [false, true] {
        files.config["tie_word_embeddings"] = is_tied.into();
        let weight = files.load(head).unwrap();
        assert!(weight.as_dense().is_some());
        files.assert_values(&weight);
        let folder = files.write();
        let warning = head_warning(folder.path(), &spec_of(folder.path()).unwrap()).unwrap();
        assert_eq!(warning.is_some(), is_tied);
    }
}

#[test]
fn codes_and_scales_may_lie_in_different_shards() {
    for format in ["awq", "gptq", "pack-quantized"] {
        let (files, mut places) = (Files::new(format, false), BTreeMap::new());
        let folder = files.write();
        let whole = folder.path().join("model.safetensors");
        std::fs::remove_file(&whole).unwrap();
        for (shard, has_scales) in [("a.safetensors", false), ("b.safetensors", true)] {
            let mut part = files.clone();
            part.tensors.retain(|name, _| name.contains("scale") == has_scales);
            let written = part.write();
            std::fs::copy(written.path().join("model.safetensors"), folder.path().join(shard))
                .unwrap();
            places.extend(part.tensors.into_keys().map(|name| (name, shard)));
        }
        let index = json!({"weight_map": places}).to_string();
        std::fs::write(whole.with_extension("safetensors.index.json"), index).unwrap();
        let opened = WeightFiles::open(folder.path()).unwrap();
        files.assert_values(&read_weight(&opened, &format!("{DOWN}.weight"), AS_STORED).unwrap());
    }
}

#[test]
fn a_dead_row_may_underflow() {
    let scales =
        matrix(Dtype::F32, [3, 32], |_, row| if row == 0 { 1e-20_f32 } else { 0.01 }.to_bits());
    let weight = Files::new("awq", false).with("scales", Some(scales)).load(DOWN).unwrap();
    assert_eq!(view(&weight.to_f32().unwrap()).unwrap()[..160], [0.0; 160]);
}

#[test]
fn an_inconsistent_file_is_refused_by_its_tensor() {
    let gptq = |leaf, tensor| Files::new("gptq", true).with(leaf, tensor);
    let ints = |shape, value: u32| Some(matrix(Dtype::I32, shape, |_, _| value));
    let permuted = matrix(Dtype::I32, [1, 160], |_, input| (input % 3) as u32);
    let mut undescribed = Files::new("awq", false);
    undescribed.config["quantization_config"] = Value::Null;
    for (files, words) in [
        (
            gptq("g_idx", Some(permuted)),
            "g_idx` does not put the 160 inputs into consecutive groups of 64",
        ),
        (gptq("qzeros", ints([3, 4], 0x7777_7677)), "qzeros` has zero points other than 8"),
        (gptq("scales", None), "down_proj.scales`, which is missing"),
        (gptq("scales", Some(floats(&[5, 32], 1.0))), "scales` is [5, 32], expected [3, 32]"),
        (
            gptq("scales", Some(floats(&[3, 32], 1e-7))),
            "scales` has scales beyond the range of f16",
        ),
        (gptq("scales", Some(floats(&[3, 32], 1e5))), "scales` has scales beyond the range of f16"),
        (gptq("scales", Some(floats(&[3, 32], f32::NAN))), "scales` holds NaN"),
        (gptq("qweight", Some(floats(&[20, 32], 0.0))), "qweight` has dtype F32, expected I32"),
        (gptq("bias", Some(floats(&[32], 0.5))), "bias` is not zero"),
        (gptq("weight", Some(floats(&[32, 160], 0.5))), "occurs twice"),
        (Files::new("awq", false).with("qzeros", None), "qzeros`, which is missing"),
        (
            Files::new("awq", false).with("scales", Some(floats(&[3, 32], 6e4))),
            "beyond the range of f16",
        ),
        (
            Files::new("pack-quantized", true).with("weight_shape", ints([1, 2], 32)),
            "is not [32, 160]",
        ),
        (undescribed, "`quantization_config` in config.json does not describe"),
    ] {
        let error = files.load(DOWN).unwrap_err().to_string();
        assert!(error.contains("model.safetensors") && error.contains(words), "{words}: {error}");
    }
}

#[test]
fn a_damaged_tensor_is_read_or_blamed_on_the_files() {
    let all =
        ["awq", "gptq", "pack-quantized"].map(|it| [true, false].map(|sym| Files::new(it, sym)));
    let mut refused = 0;
    for seed in 0..120 {
        let rng = &mut ChaCha12Rng::seed_from_u64(seed);
        let mut files = all.as_flattened().choose(rng).unwrap().clone();
        let own = files.tensors.iter_mut().filter(|(name, _)| name.starts_with(DOWN));
        let (_, (dtype, shape, bytes)) = own.choose(rng).unwrap();
        let at = rng.random_range(0..shape.len());
        match rng.random_range(0..5) {
            0 => shape[at] = *[0, 1, 4, 19, 24, 64].choose(rng).unwrap(),
            1 => shape.reverse(),
            2 => shape.truncate(at),
            3 => *dtype = *[Dtype::I8, Dtype::I64, Dtype::F16, Dtype::U32].choose(rng).unwrap(),
            _ => *bytes.iter_mut().choose(rng).unwrap() = rng.random(),
        }
        bytes.resize(shape.iter().product::<usize>() * dtype.bitsize() / 8, 0x7f);
        if let Err(error) = files.load(DOWN) {
            assert_eq!(error.kind(), EngineError::input("").kind(), "seed {seed}: {error}");
            assert!(error.to_string().contains(DOWN), "seed {seed}: {error}");
            refused += 1;
        }
    }
    assert!((40..110).contains(&refused), "{refused}");
}

#[test]
fn a_refused_folder_names_the_original_in_its_card() {
    let mut files = Files::new("gptq", true);
    files.config["quantization_config"]["bits"] = 6.into();
    let folder = files.write();
    std::fs::write(folder.path().join("README.md"), "---\nbase_model: lab/whole\n---\n").unwrap();
    let error = spec_of(folder.path()).unwrap_err().to_string();
    assert!(error.contains("bits` is 6") && error.contains("names lab/whole as"), "{error}");
}
