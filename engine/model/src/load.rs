//! Construction of a model from its files.

use std::path::Path;
use std::sync::Arc;

use fleetune_compute::open_backend;
use fleetune_compute::ops::int8::Products;
use fleetune_compute::ops::{Backend, F32Cpu};
use fleetune_compute::quant::Weight;
use fleetune_compute::tensor::DType;
use fleetune_spec::model_spec::graph::live::Graph;
use fleetune_spec::model_spec::{ModuleRole, ModuleSpec, Rope};
use fleetune_spec::phase::Phase;
use fleetune_spec::recipe::Quantization;
use fleetune_spec::vision::VisionSpec;
use fleetune_spec::{Device, MemoryPlan, ModelSpec};

use super::decoder::Model;
use crate::Result;
use crate::adapter::InputDivisors;
use crate::adapter::set::AdapterSet;
use crate::base::{Base, Module};
use crate::final_norm::FinalNorm;
use crate::frozen_tower::{LazyTower, Tower};
use crate::layers::linear::Linear;
use crate::layers::norm::Norm;
use crate::parameters::Parameters;
use crate::streaming::Destinations;
use crate::trainable::Parameter;
use crate::weights::quantize;
use crate::weights::slabs::{Storage, rows_of};
use crate::weights::source::is_classifier;
use crate::weights::unread::Joined;
use crate::weights::weight_files::WeightFiles;

impl Model {
    /// Loads a safetensors folder or a GGUF file. All weights are frozen.
    ///
    /// # Errors
    /// [`crate::EngineError::input`] naming the file and tensor if anything is missing, damaged, or does
    /// not match the configuration.
    pub fn load(path: &Path) -> Result<Self> {
        Self::load_as(path, Quantization::Float32)
    }

    /// Loads a model for decoding on the CPU, with its weights as the files store them.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn load_for_generation(path: &Path) -> Result<Self> {
        Self::load_for_decoding(path, None, Arc::new(F32Cpu))
    }

    /// Loads a model that only generates onto the device of `ops`, with weights in the format `how`.
    /// With `None` they keep the size that they have in the files, because generating a token reads
    /// every weight once. Products with blocks of a GGUF file may round their inputs to 8 bits, see
    /// [`DecodeOps::repack`](fleetune_compute::ops::DecodeOps::repack).
    ///
    /// # Errors
    /// As [`Self::load`]; also if the device fails or is out of memory.
    pub fn load_for_decoding(
        path: &Path,
        how: Option<Quantization>,
        ops: Arc<dyn Backend>,
    ) -> Result<Self> {
        load_streamed_for_decoding(path, how, &ops, 0)
    }

    /// Loads a model as [`Self::load_for_decoding`] does, and also takes a whole reward model.
    ///
    /// # Errors
    /// As [`Self::load_for_decoding`].
    pub fn load_for_serving(
        path: &Path,
        how: Option<Quantization>,
        ops: Arc<dyn Backend>,
    ) -> Result<Self> {
        if !is_classifier(path)? {
            return Self::load_for_decoding(path, how, ops);
        }
        let (files, score) = WeightFiles::open_with_score(path)?;
        let mut model = Self::for_decoding(&files, how, &ops, 0)?.read_from(path);
        model.add_score_head(Some(score), 0)?;
        Ok(model)
    }

    fn for_decoding(
        files: &WeightFiles,
        how: Option<Quantization>,
        ops: &Arc<dyn Backend>,
        blocks_to_stream: usize,
    ) -> Result<Self> {
        let destinations = Destinations::new(&**ops, files.spec(), blocks_to_stream);
        let as_stored = Quantization::AsStored { bfloat16: ops.activations() == DType::BF16 };
        let weight = |module: &ModuleSpec, name: &str| {
            let is_table = module.role == ModuleRole::Table;
            let maps = how.is_none() && module.is_matrix(name) && !is_table;
            let mapped = if maps { files.mapped(name)? } else { None };
            let weight = match mapped.filter(|_| ops.device().is_cpu()) {
                Some(matrix) => Weight::Quantized(matrix),
                None => quantize::read_tensor(files, module, name, how.unwrap_or(as_stored))?,
            };
            if is_table {
                Ok(weight)
            } else {
                ops.decoding().repack(destinations.place(name, &weight)?)
            }
        };
        let model = assemble(files.spec().clone(), ops.clone(), &weight)?;
        let mut model = Self { blocks_to_stream, ..model };
        model.begin_streaming(&**ops)?;
        Ok(model)
    }

    /// Loads a model as [`Self::load`] does, with weights in the format `how`. Weights are
    /// quantised one at a time while they are read. GEMMs dequantise them tile by tile, so no
    /// quantised weight ever exists completely in f32. If `how` is bf16, activations are bf16 too
    /// and GEMMs multiply bf16, see [`Bf16Cpu`](fleetune_compute::ops::Bf16Cpu).
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn load_as(path: &Path, how: Quantization) -> Result<Self> {
        let cpu = open_backend(Device::Cpu, 0, how.activations())?;
        let mut model = Self::load_onto(path, how, &*cpu, &|_| true)?;
        model.read_tables(&|_| how == Quantization::Float32)?;
        Ok(model)
    }

    /// Loads a model as [`Self::load_as`] does, and moves each weight to the device of `ops` as soon
    /// as it is read, so that host memory holds one at a time. The weights whose name `stays` accepts
    /// remain on the CPU, and tables in their files, see [`Self::read_tables`].
    /// [`Self::move_to_device`] must follow before the model computes.
    ///
    /// # Errors
    /// As [`Self::load`]; also if the device fails or is out of memory.
    pub fn load_onto(
        path: &Path,
        how: Quantization,
        ops: &dyn Backend,
        stays: &dyn Fn(&str) -> bool,
    ) -> Result<Self> {
        Self::load_mapping(path, how, ops, stays, &|_| false, 0)
    }

    /// Runs [`Self::load_onto`], and tries [`quantize::map_upcast`] for the weights that `maps` accepts.
    fn load_mapping(
        path: &Path,
        how: Quantization,
        ops: &dyn Backend,
        stays: &dyn Fn(&str) -> bool,
        maps: &dyn Fn(&str) -> bool,
        blocks_to_stream: usize,
    ) -> Result<Self> {
        let files = WeightFiles::open(path)?;
        let destinations = Destinations::new(ops, files.spec(), blocks_to_stream);
        let weight = |module: &ModuleSpec, name: &str| {
            if maps(name)
                && let Some(weight) = quantize::map_upcast(&files, module, name, how)?
            {
                return Ok(weight);
            }
            let weight = quantize::read_tensor(&files, module, name, how)?;
            if module.role == ModuleRole::Table || stays(name) {
                Ok(weight)
            } else {
                destinations.place(name, &weight)
            }
        };
        let cpu = open_backend(Device::Cpu, 0, how.activations())?;
        let model = assemble(files.spec().clone(), cpu, &weight)?.read_from(path);
        let divisors = files.checkpoint().map(|it| it.input_divisors(files.spec())).transpose()?;
        Ok(Self {
            blocks_to_stream,
            input_divisors: InputDivisors(divisors.unwrap_or_default()),
            ..model
        })
    }

    /// Opens a model whose matrices stay in their files and are read again by every pass, which
    /// computes in f32. Matrices of GGUF and bitsandbytes are held in memory as they are stored.
    ///
    /// # Errors
    /// As [`Self::load`], but values that are not finite only show in the results.
    pub fn open_unread(path: &Path) -> Result<Self> {
        Ok(Self::unread(&WeightFiles::open(path)?)?.read_from(path))
    }

    /// Opens a whole reward model as [`Self::open_unread`] does. Only its scores have a meaning.
    ///
    /// # Errors
    /// As [`Self::open_unread`]; also if the model has no score.
    pub fn open_reward_model(path: &Path) -> Result<Self> {
        let (files, score) = WeightFiles::open_with_score(path)?;
        let mut model = Self::unread(&files)?.read_from(path);
        model.add_score_head(Some(score), 0)?;
        Ok(model)
    }

    fn unread(files: &WeightFiles) -> Result<Self> {
        let how = Quantization::AsStored { bfloat16: false };
        let weight = |module: &ModuleSpec, name: &str| {
            let stays = module.is_matrix(name)
                && !(files.has_bitsandbytes() && files.float_dtype(name).is_none());
            match if stays { files.unread(name)? } else { None } {
                Some(matrix) => Ok(Weight::Quantized(matrix)),
                None => quantize::read_tensor(files, module, name, how),
            }
        };
        assemble(files.spec().clone(), open_backend(Device::Cpu, 0, how.activations())?, &weight)
    }

    /// Records the path of the weights, where [`Self::tower`] looks for more.
    pub(crate) fn read_from(self, path: &Path) -> Self {
        Self { tower: LazyTower::at(path), ..self }
    }

    /// Returns the configuration of the vision tower, which the first call reads.
    ///
    /// # Errors
    /// [`crate::EngineError::input`] if there is no tower, or its family is not supported.
    pub(crate) fn vision(&self) -> Result<&VisionSpec> {
        self.tower.spec()
    }

    /// Returns the vision tower. The first call loads it onto the model's device.
    ///
    /// # Errors
    /// As [`Self::vision`] and [`Self::load_onto`].
    pub(crate) fn tower(&self) -> Result<Arc<Tower>> {
        self.tower.get(&*self.ops)
    }

    /// Reads the tables whose name `wanted` accepts from their files into memory, in the dtype of
    /// activations, so that [`Self::train_full`] can train them.
    ///
    /// # Errors
    /// If a file cannot be read, or memory runs out.
    pub fn read_tables(&mut self, wanted: &dyn Fn(&str) -> bool) -> Result<()> {
        let storage =
            if self.ops.activations() == DType::BF16 { Storage::Bf16 } else { Storage::F32 };
        for module in
            self.parameters.base.modules.iter_mut().filter(|it| it.role == ModuleRole::Table)
        {
            if let Parameter::Frozen(name, weight) = &mut module.weight
                && let Weight::Quantized(matrix) = &*weight
                && Joined::of(matrix).is_some()
                && wanted(name)
            {
                *weight =
                    storage.encode_slabs(matrix.dims2().into(), &|rows| rows_of(matrix, rows))?;
            }
        }
        Ok(())
    }
}

/// Loads a base as [`Model::load_onto`] does, for a run that trains only an adapter. On the CPU, linear
/// layers, embedding and head may remain in bf16, with the results of f32, unless `stays` accepts them.
/// On a GPU, the lowest `streamed_blocks` keep their weights in host memory.
///
/// # Errors
/// As [`Model::load_onto`].
pub fn load_for_adapter(
    path: &Path,
    how: Quantization,
    ops: &dyn Backend,
    stays: &dyn Fn(&str) -> bool,
    streamed_blocks: usize,
) -> Result<Model> {
    let maps = |name: &str| ops.device().is_cpu() && !stays(name);
    Model::load_mapping(path, how, ops, stays, &maps, streamed_blocks)
}

/// Loads a model as [`Model::load_for_decoding`] does. The lowest `streamed_blocks` keep their weights in
/// host memory, which needs a GPU. Passes of such a model must not overlap.
///
/// # Errors
/// As that function; also if the driver refuses the memory.
pub fn load_streamed_for_decoding(
    path: &Path,
    how: Option<Quantization>,
    ops: &Arc<dyn Backend>,
    streamed_blocks: usize,
) -> Result<Model> {
    Ok(Model::for_decoding(&WeightFiles::open(path)?, how, ops, streamed_blocks)?.read_from(path))
}

/// Creates a frozen model; `weight` returns a tensor of a module by its name.
pub(super) fn assemble(
    spec: ModelSpec,
    ops: Arc<dyn Backend>,
    weight: &dyn Fn(&ModuleSpec, &str) -> Result<Weight>,
) -> Result<Model> {
    let (graph, stored) = (Graph::of(&spec), spec.stored_modules());
    let phase =
        Phase::begin("loading weights", stored.iter().flat_map(ModuleSpec::tensors).count());
    let read = |module: &ModuleSpec, name: String| -> Result<Parameter> {
        fleetune_compute::memory::check()?;
        let weight = weight(module, &name)?;
        phase.advance();
        Ok(Parameter::Frozen(name, weight))
    };
    let module = |module: &ModuleSpec| {
        let bias = module.bias_tensor().map(|(name, _)| read(module, name)).transpose()?;
        Module::new(module.role, read(module, module.weight_name())?, bias).with_number()
    };
    let base = Base { modules: stored.iter().map(module).collect::<Result<_>>()? };
    let (group, eps) = (spec.hidden_size, spec.rms_norm_eps);
    Ok(Model {
        parameters: Parameters { base, adapter: AdapterSet::empty(graph.head()) },
        norm: FinalNorm(graph.final_norm.map(|id| Norm { module: Some(id), group, eps })),
        head: Linear(graph.head()),
        frequencies: graph.ropes.iter().map(Rope::frequencies).collect(),
        graph: Arc::new(graph),
        tower: LazyTower::default(),
        adapters: true,
        training_products: Products::Float,
        noise: None,
        disable_dropout: false,
        memory_plan: MemoryPlan::default(),
        host_inputs: None,
        blocks_to_stream: 0,
        neftune_noise_alpha: None,
        router_aux_loss_coef: None,
        fingerprint: None,
        input_divisors: InputDivisors::default(),
        ops,
        spec,
    })
}

#[cfg(test)]
mod tests {
    use fleetune_compute::ops::cpu_f32::upcast::Upcast;
    use fleetune_compute::tensor::slices::view;

    use super::*;
    use crate::weights::noise_files::write_noise_weights;
    use crate::weights::source::spec_of;

    #[test]
    fn an_adapters_base_maps_its_matrices_and_keeps_its_logits() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        let config = r#"{"model_type":"llama","hidden_size":96,"intermediate_size":160,"num_hidden_layers":1,
            "num_attention_heads":3,"vocab_size":128,"max_position_embeddings":64,"rms_norm_eps":1e-5,
            "tie_word_embeddings":false}"#;
        std::fs::write(path.join("config.json"), config).unwrap();
        write_noise_weights(&spec_of(path).unwrap(), path).unwrap();
        let stays = |name: &str| name.contains("q_proj");
        let mapped = load_for_adapter(path, Quantization::Float32, &F32Cpu, &stays, 0).unwrap();
        let copied = Model::load(path).unwrap();
        let spared = copied.weights().count() - mapped.weights().count();
        assert_eq!(spared, if Upcast::suits(&[96, 96]) { 8 } else { 0 });
        let logits =
            |model: &Model| view(&model.logits(&[1, 2, 3, 4, 5]).unwrap()).unwrap().to_vec();
        assert_eq!(logits(&mapped), logits(&copied));
    }
}
