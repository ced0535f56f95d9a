//! Merging of whole models as in mergekit: tensor by tensor, so no model has to fit into memory.
//!
//! ```text
//!   base ─┐
//!   model ┼─ one tensor of each ─▶ method ─▶ model.safetensors
//!   model ┘
//! ```
//!
//! Memory is needed for at most four tensors in f32, for any number of models. Each expert counts as a
//! tensor, and so does each part of a large table, see [`WeightFiles::pieces`].

mod method;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Instant;

use fleetune_compute::memory;
use fleetune_compute::tensor::Tensor;
use fleetune_model::{
    WeightFiles, expected_tensors, head_warning, save_config_and_tokenizer, stop_tokens_of,
    write_stop_tokens,
};
use fleetune_shared::{
    ByteSize, MergeDtype, ModelMerge, ModelMergeMethod, ModelSpec, TrainerEvent,
};
use fleetune_train::trained_prompts::TrainedPrompts;
use fleetune_train::{Observer, publish};
use safetensors::tensor::Dtype;
use serde::Serialize;

use super::origin::{Origin, Parent};
use super::write::create_model_file;
use super::{format, verify};
use crate::{EngineError, Result};

/// Settings of a merge of whole models.
#[derive(Clone, Debug)]
pub struct ModelMergeOrder {
    /// Method and models; relative paths are relative to the working directory.
    pub merge: ModelMerge,
    /// Random seed of DARE.
    pub seed: u64,
    /// Output folder.
    pub out: PathBuf,
    /// Loads the merged model and its inputs, one at a time, and compares their logits. Without it,
    /// no model has to fit into memory.
    pub compare: bool,
}

/// Result of a merge of models.
#[derive(Clone, Debug, Serialize)]
pub struct ModelMergeSummary {
    /// Number of merged tensors.
    pub tensors: usize,
    /// Duration in seconds.
    pub seconds: f64,
    /// Peak memory of the merge, without the comparison.
    pub memory_bytes_peak: ByteSize,
    /// Difference of the logits to those of each input, for a fixed prompt.
    pub logit_differences: Vec<LogitDifference>,
}

/// Difference between the logits of the merged model and another one.
#[derive(Clone, Debug, Serialize)]
pub struct LogitDifference {
    /// Path of the other model.
    pub model: String,
    /// Largest absolute difference of a logit.
    pub difference: f64,
}

/// Open models of a merge.
struct Sources {
    /// The base, or the first model if there is no base.
    first: WeightFiles,
    /// The models without the base, in the order of the merge.
    models: Vec<WeightFiles>,
    /// Configuration of the merged model. Its head is tied if that of all models is.
    spec: ModelSpec,
}

impl Sources {
    fn open(merge: &ModelMerge) -> Result<Self> {
        let models = merge.models.iter().map(|m| WeightFiles::open(Path::new(&m.path)));
        let models = models.collect::<Result<Vec<_>>>()?;
        let first_path = first_of(merge);
        let first = WeightFiles::open(Path::new(first_path))?;
        let tie_word_embeddings =
            models.iter().chain([&first]).all(|files| files.spec().tie_word_embeddings);
        // For a tied model, the embedding is also read as its head.
        let tensors = |files: &WeightFiles| {
            expected_tensors(&ModelSpec { tie_word_embeddings, ..files.spec().clone() })
        };
        let wanted = tensors(&first);
        for (files, model) in models.iter().zip(&merge.models) {
            let found = tensors(files);
            let differs = found
                .iter()
                .zip(&wanted)
                .find(|(found, expected)| found != expected)
                .map(|((name, shape), (other, expected))| {
                    format!(
                        "tensor `{name}` {shape:?}, where {first_path} has `{other}` {expected:?}"
                    )
                });
            let differs = differs.or_else(|| {
                let counts = (found.len(), wanted.len());
                let why = format!("{} tensors, where {first_path} has {}", counts.0, counts.1);
                (counts.0 != counts.1).then_some(why)
            });
            if let Some(why) = differs {
                return Err(EngineError::input(format!(
                    "{}: {why}; only models of one architecture and size can be merged",
                    model.path
                )));
            }
        }
        let spec = ModelSpec { tie_word_embeddings, ..first.spec().clone() };
        Ok(Self { first, models, spec })
    }

    /// Returns the relative depth of a tensor: 0 for the embedding and the first block, 1 for the
    /// last block and everything after it.
    fn depth(&self, name: &str) -> f64 {
        let blocks = self.spec.num_hidden_layers;
        match ModelSpec::block_of(name) {
            Some(block) if blocks > 1 => block as f64 / (blocks - 1) as f64,
            Some(_) => 1.0,
            None if name.starts_with("model.embed_tokens") || name == "model.wpe.weight" => 0.0,
            None => 1.0,
        }
    }
}

fn first_of(merge: &ModelMerge) -> &str {
    merge.base.as_ref().unwrap_or(&merge.models[0].path)
}

/// Returns the model whose format the result gets: the first if it records its prompts, or else the
/// base, as in mergekit. The base of slerp is one of two equals, and comes first.
fn format_source(merge: &ModelMerge) -> Result<&str> {
    let equal = merge.base.iter().filter(|_| merge.method == ModelMergeMethod::Slerp);
    for path in equal.chain([&merge.models[0].path]) {
        if format::usable(Path::new(path)).is_some_and(|it| it.prompting().style.is_some()) {
            return Ok(path);
        }
    }
    Ok(first_of(merge))
}

/// Merges whole models.
///
/// # Errors
/// [`EngineError::input`] if the models have different shapes or no filter of a setting matches a
/// tensor. The output folder is then empty.
pub fn merge_models(
    order: &ModelMergeOrder,
    observer: &mut dyn Observer,
) -> Result<ModelMergeSummary> {
    let begun = Instant::now();
    let merge = &order.merge;
    std::fs::create_dir_all(&order.out).map_err(|e| EngineError::io(&order.out, e))?;
    let sources = Sources::open(merge)?;
    let mut log = |message| observer.event(TrainerEvent::Log { message });
    let paths = || merge.base.iter().chain(merge.models.iter().map(|m| &m.path)).map(Path::new);
    let files = merge.base.iter().map(|_| &sources.first).chain(&sources.models);
    for (path, files) in paths().zip(files) {
        fleetune_model::stop_tokens_warning(path).map(&mut log);
        head_warning(path, files.spec())?.map(&mut log);
        if files.spec().tie_word_embeddings && !sources.spec.tie_word_embeddings {
            let path = path.display();
            log(format!(
                "{path}: its head is tied to its embedding; the merged model has separate ones"
            ));
        }
    }
    let prompted_as = format_source(merge)?;
    let models = merge.models.iter().map(|model| Path::new(&model.path));
    if let Some(warning) = format::models_warning(Path::new(prompted_as), models) {
        observer.notice(warning);
    }
    let mut log = |message| observer.event(TrainerEvent::Log { message });
    let tensors = expected_tensors(&sources.spec).len();
    log(format!("merging {tensors} tensors of {} models", merge.models.len()));
    publish(&order.out, |folder| {
        memory::reset_peak();
        TrainedPrompts::read(paths())?.write(folder)?;
        write(folder, order, &sources, prompted_as)?;
        let mut summary = ModelMergeSummary {
            tensors,
            seconds: begun.elapsed().as_secs_f64(),
            memory_bytes_peak: memory::peak(),
            logit_differences: Vec::new(),
        };
        origin_of(order)?.save(folder)?;
        if order.compare {
            log("comparing logits with those of the input models".into());
            let paths: Vec<&Path> = paths().collect();
            for (path, difference) in paths.iter().zip(verify::logit_differences(folder, &paths)?) {
                let model = path.display().to_string();
                summary.logit_differences.push(LogitDifference { model, difference });
            }
        }
        Ok(summary)
    })
}

fn write(
    folder: &Path,
    order: &ModelMergeOrder,
    sources: &Sources,
    prompted_as: &str,
) -> Result<()> {
    let Sources { first, spec, .. } = sources;
    let dtype_of = |name: &str| match order.merge.dtype {
        None => first.dtype(name),
        Some(MergeDtype::Float32) => Dtype::F32,
        Some(MergeDtype::Float16) => Dtype::F16,
        Some(MergeDtype::Bfloat16) => Dtype::BF16,
    };
    let mut file = create_model_file(folder, spec, first, dtype_of)?;
    for (index, (name, _)) in (0_u64..).zip(expected_tensors(spec)) {
        for (piece, rows) in (0_u64..).zip(first.pieces(&name)?) {
            memory::check()?;
            file.put(&tensor(order, sources, (&name, rows), piece << 24 | index)?)?;
        }
    }
    let dtype = file.finish()?;
    save_config_and_tokenizer(folder, spec, Path::new(first_of(&order.merge)), dtype)?;
    format::write(folder, Path::new(first_of(&order.merge)), Path::new(prompted_as))?;
    // The stop tokens of all models are stop tokens of the merged model.
    let models = order.merge.models.iter().zip(&sources.models);
    let ends =
        models.flat_map(|(model, files)| stop_tokens_of(Path::new(&model.path), files.spec()));
    let ends: Vec<u32> = ends.chain(stop_tokens_of(folder, spec)).collect();
    write_stop_tokens(folder, &ends)
}

/// Merges some rows of a tensor. `index` selects their random streams.
fn tensor(
    order: &ModelMergeOrder,
    sources: &Sources,
    (name, rows): (&str, Range<usize>),
    index: u64,
) -> Result<Tensor> {
    let depth = sources.depth(name);
    let merge = &order.merge;
    let value = |key: &str, setting: &fleetune_shared::Setting| {
        setting.at(name, depth).ok_or_else(|| {
            EngineError::input(format!(
                "merge file: no filter of `{key}` fits tensor `{name}`; add an entry without a filter"
            ))
        })
    };
    let models = sources.models.iter().zip(&merge.models).zip(0..);
    let changes = models.map(|((files, model), at)| {
        Ok(method::TaskVector {
            files,
            weight: value("weight", &model.weight)?,
            density: value("density", &model.density)?,
            stream: index << 16 | at,
        })
    });
    let changes = changes.collect::<Result<Vec<_>>>()?;
    method::TensorMerge {
        merge,
        name,
        rows,
        base: &sources.first,
        changes: &changes,
        seed: order.seed,
    }
    .run(value("t", &merge.t)?)
}

fn origin_of(order: &ModelMergeOrder) -> Result<Origin> {
    let merge = &order.merge;
    let mut parents = Vec::new();
    if let Some(base) = &merge.base {
        parents.push(Parent::model("base", Path::new(base))?);
    }
    for model in &merge.models {
        parents.push(Parent::model("model", Path::new(&model.path))?);
    }
    let parameters = serde_json::json!({
        "models": merge.models.iter().map(|model| serde_json::json!({
            "model": model.path,
            "weight": model.weight,
            "density": model.density,
        })).collect::<Vec<_>>(),
        "t": merge.t,
        "normalize": merge.normalize,
        "lambda": merge.lambda,
        "dtype": merge.dtype.map(MergeDtype::name),
        "seed": merge.method.is_random().then_some(order.seed),
    });
    Ok(Origin { method: merge.method.name().into(), parameters, parents })
}
