//! Merging an adapter into the weights of its base, one tensor at a time.

use std::ops::Range;
use std::path::Path;

use fleetune_compute::memory;
use fleetune_compute::optim::kept::HalfType;
use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices;
use fleetune_model::adapter::{Adapter, Layer};
use fleetune_model::tensor_file::TensorEntry;
use fleetune_model::{
    EMBEDDING, HEAD, ModelFile, SCORE, Weight, WeightFiles, mark_as_classifier, read_weight,
    save_config_and_tokenizer, stop_tokens_of, write_stop_tokens,
};
use fleetune_shared::model_spec::{ModuleRole, ModuleSpec};
use fleetune_shared::phase::Phase;
use fleetune_shared::{MergeOnto, MergeOrder, ModelSpec};
use safetensors::tensor::Dtype;

use super::layer::{into_bias, into_weight, of_expert};
use super::rounding::{MergeRounding, Place, Survey};
use super::towers::TowerChanges;
use crate::Result;
use crate::change::half_type;

/// Merges the changed tensors of 16 bits without writing them, and measures both roundings. It needs
/// no more memory than [`write()`].
pub(super) fn survey(
    base: &WeightFiles,
    (adapter, towers, score): (&Adapter, &TowerChanges, Option<&Tensor>),
    spec: &ModelSpec,
    onto: MergeOnto,
) -> Result<Survey> {
    let (_, modules) = layout(spec, adapter, score)?;
    let (mut survey, phase) =
        (Survey::default(), Phase::begin("measuring the change", modules.len()));
    for module in &modules {
        for (name, _) in module.tensors() {
            TensorMerge { base, onto, adapter, module, name: &name }.measure(&mut survey)?;
        }
        phase.advance();
    }
    towers.measure(base, &mut survey)?;
    Ok(survey)
}

/// Writes `model.safetensors` and its companion files to `folder`. Needs memory for one tensor of
/// the base or one expert, the adapter's change to it in the same size, and their serialised bytes.
/// `spec` is the
/// base's configuration with the adapter's vocabulary. A `score` takes the place of the head.
pub(super) fn write(
    folder: &Path,
    base: &WeightFiles,
    (adapter, towers, score): (&Adapter, &TowerChanges, Option<&Tensor>),
    spec: &ModelSpec,
    order: &MergeOrder,
    rounding: MergeRounding,
) -> Result<()> {
    let onto = order.onto;
    let (spec, modules) = layout(spec, adapter, score)?;
    let tensors = modules.iter().flat_map(ModuleSpec::tensors);
    let tensors = tensors.chain(score.map(|score| (SCORE.to_owned(), score.dims().to_vec())));
    let entries = tensors.map(|(name, shape)| TensorEntry {
        dtype: dtype_of(base, onto, &name),
        name,
        shape,
    });
    let mut file = ModelFile::create(folder, &spec, Some(base), &entries.collect::<Vec<_>>())?;
    let phase =
        Phase::begin("merging weights", modules.iter().flat_map(ModuleSpec::tensors).count());
    for module in &modules {
        for (name, _) in module.tensors() {
            TensorMerge { base, onto, adapter, module, name: &name }.write(&mut file, rounding)?;
            phase.advance();
        }
    }
    score.map_or(Ok(()), |score| file.put(score))?;
    let dtype = file.finish_with(&|name| towers.rounded(base, name, rounding))?;
    save_config_and_tokenizer(folder, &spec, &order.model, dtype)?;
    if score.is_some() {
        mark_as_classifier(folder)?;
    }
    super::format::write(folder, &order.model, &order.adapter)?;
    write_stop_tokens(folder, &stop_tokens_of(folder, &spec))
}

/// Returns the configuration and the stored modules of the merged model.
fn layout(
    spec: &ModelSpec,
    adapter: &Adapter,
    score: Option<&Tensor>,
) -> Result<(ModelSpec, Vec<ModuleSpec>)> {
    let spec = ModelSpec {
        tie_word_embeddings: spec.tie_word_embeddings && keeps_tie(adapter)?,
        ..spec.clone()
    };
    let mut modules = spec.stored_modules();
    modules.retain(|module| module.role != ModuleRole::Head || score.is_none());
    Ok((spec, modules))
}

/// Returns the dtype of the merged tensor `name`.
fn dtype_of(base: &WeightFiles, onto: MergeOnto, name: &str) -> Dtype {
    match onto {
        MergeOnto::AsStored | MergeOnto::Dequantized4bit { .. } => base.dtype(name),
        MergeOnto::Float32 => Dtype::F32,
        MergeOnto::Bfloat16 => Dtype::BF16,
    }
}

/// Returns whether the adapter leaves embedding and head alone, or replaces both by the same table.
fn keeps_tie(adapter: &Adapter) -> Result<bool> {
    let saved = |name| adapter.saved_modules().find(|(whole, _)| *whole == name);
    match (saved(EMBEDDING), saved(HEAD)) {
        (Some((_, embedding)), Some((_, head))) => {
            Ok(*slices::view(embedding)? == *slices::view(head)?)
        }
        _ => Ok(!adapter.changes_tables()),
    }
}

/// Values of a tensor to which a layer is added.
pub(crate) enum Unmerged<'a> {
    /// The tensor of this name in the files.
    Stored(&'a WeightFiles, &'a str),
    /// Its quantised form, or the adapter's replacement.
    Held(Weight),
}

impl<'a> Unmerged<'a> {
    /// Returns the tensor `name` of `module` in `base`, as `onto` takes it.
    pub(crate) fn of_base(
        base: &'a WeightFiles,
        onto: MergeOnto,
        module: &ModuleSpec,
        name: &'a str,
    ) -> Result<Self> {
        let how = onto.quantization();
        if how.quantizes() && module.quantizes() && module.is_matrix(name) {
            return read_weight(base, name, how).map(Self::Held);
        }
        Ok(Self::Stored(base, name))
    }

    /// Returns a copy of some rows, in f32.
    pub(crate) fn rows(&self, rows: &Range<usize>) -> Result<Tensor> {
        match self {
            Self::Stored(base, name) => base.read_rows(name, rows.clone()),
            Self::Held(whole) => rows_of(whole, rows),
        }
    }
}

/// Merge of the adapter into the tensor `name` of `module`.
struct TensorMerge<'a> {
    base: &'a WeightFiles,
    onto: MergeOnto,
    adapter: &'a Adapter,
    module: &'a ModuleSpec,
    name: &'a str,
}

impl TensorMerge<'_> {
    fn replacement(&self) -> Option<&Tensor> {
        let saved = self.adapter.saved_modules().find(|(whole, _)| *whole == self.name);
        saved.map(|(_, it)| it).or_else(|| self.adapter.tables().get(self.name))
    }

    fn layer(&self) -> Option<&Layer> {
        self.adapter.layer(&self.module.name)
    }

    /// Returns the type of the result if that has 16 bits and the adapter changes it.
    fn changed_half(&self) -> Option<HalfType> {
        let is_changed = self.layer().is_some() || self.replacement().is_some();
        half_type(dtype_of(self.base, self.onto, self.name)).filter(|_| is_changed)
    }

    fn unmerged(&self) -> Result<Unmerged<'_>> {
        match self.replacement() {
            Some(whole) => Ok(Unmerged::Held(Weight::F32(whole.clone()))),
            None => Unmerged::of_base(self.base, self.onto, self.module, self.name),
        }
    }

    /// Returns the merged values of one of the `pieces`, in f32.
    fn merged(
        &self,
        unmerged: &Unmerged<'_>,
        pieces: &[Range<usize>],
        index: usize,
    ) -> Result<Tensor> {
        memory::check()?;
        let tensor = match unmerged {
            // The adapter's embedding and head may have more rows than those of the base.
            Unmerged::Held(Weight::F32(whole)) if pieces.len() == 1 => whole.copy()?,
            _ => unmerged.rows(&pieces[index])?,
        };
        match (self.layer(), self.module.role) {
            (None, _) => {}
            (Some(layer), _) if self.name != self.module.weight_name() => {
                into_bias(layer, &tensor)?;
            }
            (Some(Layer::Lora(all)), ModuleRole::Experts(_)) => {
                into_weight(&Layer::Lora(of_expert(all, index)?), &tensor)?;
            }
            (Some(layer), _) => into_weight(layer, &tensor)?,
        }
        Ok(tensor)
    }

    fn measure(&self, survey: &mut Survey) -> Result<()> {
        let Some(half) = self.changed_half() else { return Ok(()) };
        let (unmerged, pieces) = (self.unmerged()?, self.base.pieces(self.name)?);
        let replacement = self.replacement();
        for (index, rows) in pieces.iter().enumerate() {
            let new = match replacement {
                Some(whole) if pieces.len() == 1 && self.layer().is_none() => whole.clone(),
                _ => self.merged(&unmerged, &pieces, index)?,
            };
            // The old values are read again only now, when the layer's product is freed.
            let old = match replacement {
                Some(_) => self.base.read_rows(self.name, rows.clone())?,
                None => unmerged.rows(rows)?,
            };
            survey.add(Place::new(half, self.name, index), [&old, &new], replacement.is_some())?;
        }
        Ok(())
    }

    fn write(&self, file: &mut ModelFile<'_>, rounding: MergeRounding) -> Result<()> {
        let (unmerged, pieces) = (self.unmerged()?, self.base.pieces(self.name)?);
        for index in 0..pieces.len() {
            let tensor = self.merged(&unmerged, &pieces, index)?;
            if let Some(half) = self.changed_half() {
                Place::new(half, self.name, index).round(&tensor, rounding)?;
            }
            file.put(&tensor)?;
        }
        Ok(())
    }
}

/// Returns a copy of some rows of a matrix, in f32.
fn rows_of(matrix: &Weight, rows: &Range<usize>) -> Result<Tensor> {
    let width = matrix.dims()[1];
    let mut elements = vec![0.0; rows.len() * width];
    match matrix {
        Weight::F32(all) => {
            elements.copy_from_slice(&slices::view(all)?[rows.start * width..rows.end * width]);
        }
        Weight::Quantized(all) => {
            all.storage().dequantize_into(rows.start * width, &mut elements)?;
        }
    }
    slices::tensor(elements, &[rows.len(), width])
}
