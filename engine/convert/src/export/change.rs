//! Share of an adapter's change that an exported file keeps.

use std::path::{Path, PathBuf};

use fleetune_compute::memory;
use fleetune_compute::optim::kept::ChangeSums;
use fleetune_compute::tensor::slices;
use fleetune_model::WeightFiles;
use fleetune_shared::MergeOnto;
use fleetune_shared::model_spec::ModuleRole;
use fleetune_shared::phase::Phase;

use super::adapter::{Factor, exportable, tensors};
use super::file_type::{FileType, TensorPlace, TensorType};
use super::layout::parts;
use super::limits;
use super::rows::in_chunks;
use crate::change::{KeptChange, half_type};
use crate::merge::{AdapterMerge, Unmerged};
use crate::{EngineError, Result};

/// Elements of each matrix or expert of a model that are measured. For 200 matrices, the share that
/// is kept is then accurate to about 1 %.
const SAMPLE_ELEMENTS: usize = 1 << 16;

/// Part of an adapter's change that a GGUF file keeps.
#[derive(Clone, Debug)]
pub struct ExportedChange {
    /// For a merged model, it includes the rounding of the merge.
    pub change: KeptChange,
    /// If the file's type is too coarse, it names one that is not.
    pub warning: Option<String>,
    /// Whether the file's own type loses most of the change.
    is_mostly_lost: bool,
}

impl ExportedChange {
    /// Measures the export of the adapter in `folder`, by the product of the shares of all A and all B.
    ///
    /// # Errors
    /// If the adapter cannot be exported for `base`.
    pub fn of_adapter(folder: &Path, base: &Path, kind: FileType) -> Result<Self> {
        let (adapter, spec) = exportable(folder, base)?;
        let factors = tensors(&adapter, &spec)?;
        Self::of(kind, &|kind| {
            let mut sides = [ChangeSums::default(); 2];
            for Factor { name, shape, matrix, orders } in &factors {
                let sums = &mut sides[usize::from(name.ends_with(".lora_b"))];
                in_chunks(matrix, *orders, |chunk| {
                    *sums += sums_of(kind.for_adapter(shape), &vec![0.0; chunk.len()], chunk)?;
                    Ok(())
                })?;
            }
            let [a, b] = sides.map(KeptChange::of);
            Ok(a.then(b))
        })
    }

    /// Measures the export of `model`; `None` unless it is the merge of an adapter. `base` is called
    /// only if the base is needed, and may replace the path that the merge recorded.
    ///
    /// # Errors
    /// Those of `base`, if the base of the merge is not found, or either model cannot be read.
    pub fn of_model<E: From<EngineError>>(
        model: &Path,
        base: impl FnOnce() -> Result<Option<PathBuf>, E>,
        kind: FileType,
    ) -> Result<Option<Self>, E> {
        let Some(merge) = AdapterMerge::read(model)? else { return Ok(None) };
        let merged = merge.change()?;
        if kind == FileType::F32 {
            return Ok(Some(Self { change: merged.change, warning: None, is_mostly_lost: false }));
        }
        let files = WeightFiles::open(model)?;
        limits::check(model, files.spec())?;
        let base = WeightFiles::open(&merge.find_base(model, base()?.as_deref())?)?;
        let own = Self::of(kind, &|kind| {
            let own = KeptChange::of(sample(&files, &base, merge.onto, kind)?);
            Ok(KeptChange { noise: own.noise * merged.stored_norm, ..own })
        })?;
        Ok(Some(Self { change: merged.change.then(own.change), ..own }))
    }

    /// Refuses a file that would be closer to the base than to the trained model.
    ///
    /// # Errors
    /// [`EngineError::input`] with a type that keeps the change.
    pub fn require_most(&self) -> Result<()> {
        let refusal = self.warning.as_ref().filter(|_| self.is_mostly_lost);
        refusal.map_or(Ok(()), |why| Err(EngineError::input(why.clone())))
    }

    /// Measures `kind`, and if that fails the change, finer types until one keeps it.
    fn of(kind: FileType, measure: &dyn Fn(FileType) -> Result<KeptChange>) -> Result<Self> {
        let change = measure(kind)?;
        let Some(fault) = change.fault() else {
            return Ok(Self { change, warning: None, is_mostly_lost: false });
        };
        let finer: &[FileType] = match kind {
            FileType::F32 | FileType::F16 => &[],
            FileType::Bf16 | FileType::Q8_0 => &[FileType::F16],
            _ => &[FileType::Q8_0, FileType::F16],
        };
        let mut remedy = FileType::F32;
        for &other in finer {
            if measure(other)?.fault().is_none() {
                remedy = other;
                break;
            }
        }
        let warning = format!(
            "rounding to {} {fault}; to keep it, export with `--type {}`",
            kind.name(),
            remedy.name()
        );
        Ok(Self { change, warning: Some(warning), is_mostly_lost: change.is_mostly_lost() })
    }
}

/// Measures the difference of `files` from `base` in the first rows of each linear layer and expert.
fn sample(
    files: &WeightFiles,
    base: &WeightFiles,
    onto: MergeOnto,
    kind: FileType,
) -> Result<ChangeSums> {
    let (spec, mut sums) = (files.spec(), ChangeSums::default());
    let (layers, is_tied) = (spec.num_hidden_layers, spec.tie_word_embeddings);
    let mut modules = spec.stored_modules();
    modules.retain(|module| matches!(module.role, ModuleRole::Linear | ModuleRole::Experts(_)));
    let phase = Phase::begin("measuring the change", modules.len());
    for module in &modules {
        memory::check()?;
        // Both parts of a fused module have one type.
        let (name, shape) = parts(spec, module)[0].tensors(spec).swap_remove(0);
        let place = TensorPlace { name: &name, shape: &shape, role: module.role, layers, is_tied };
        let (stored, weight) = (kind.for_tensor(&place), module.weight_name());
        let unmerged = Unmerged::of_base(base, onto, module, &weight)?;
        for piece in files.pieces(&weight)? {
            let count = SAMPLE_ELEMENTS.div_ceil(module.shape[1]).min(piece.len());
            let rows = piece.start..piece.start + count;
            let (old, new) = (unmerged.rows(&rows)?, files.read_rows(&weight, rows)?);
            // A merge rounds unchanged weights too.
            if let Some(half) = half_type(files.dtype(&weight)) {
                slices::edit(&old, |values| half.round(values, None))?;
            }
            sums += sums_of(stored, &slices::view(&old)?, &slices::view(&new)?)?;
        }
        phase.advance();
    }
    Ok(sums)
}

/// Measures the change of whole rows from `old` to `new`, if both are stored as `kind`.
fn sums_of(kind: TensorType, old: &[f32], new: &[f32]) -> Result<ChangeSums> {
    if old.len() != new.len() {
        return Err(EngineError::input("the model has other shapes than its base"));
    }
    if old == new {
        return Ok(ChangeSums::default());
    }
    let (stored_old, stored_new) = rayon::join(|| kind.stored(old), || kind.stored(new));
    Ok(ChangeSums::of([old, new], [stored_old?.as_slice(), stored_new?.as_slice()]))
}
