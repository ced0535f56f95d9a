//! Models with additional tokens.

use std::fs;
use std::ops::Range;
use std::path::Path;

use fleetune_compute::memory;
use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices;
use fleetune_data::Tokenizer;
use fleetune_data::chat::tokenizer::prompt_file::{complete_prompting, has_prompt_hashes};
use fleetune_model::adapter::check_resizable;
use fleetune_model::weights::packed_copy::write_packed_copy;
use fleetune_model::weights::save::save_packed_config_and_tokenizer;
use fleetune_model::{
    EMBEDDING, HEAD, WeightFiles, expected_tensors, has_weights, save_config_and_tokenizer, spec_of,
};
use fleetune_shared::ModelSpec;
use safetensors::tensor::Dtype;

use crate::merge::create_model_file;
use crate::{EngineError, Result};

/// Use of the rows that a padded table has beyond its tokenizer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpareRows {
    /// A new token starts as the mean there too.
    Replaced,
    /// A new token keeps the row that it finds, as in the releases up to 0.6.0. A trained model all
    /// but rules such a token out.
    Kept,
}

/// Writes a copy of the model `base` to the existing folder `folder`, whose tokenizer has
/// additional tokens. User text is tokenised to `special` tokens only once a run has learned them.
///
/// In embedding and head, the row of each new token is the mean of those of the other tokens, as
/// after transformers' `resize_token_embeddings`. `spare` decides about the spare rows of a padded
/// table. A model without weights is copied without them. The integers of AWQ, GPTQ and
/// compressed-tensors are copied as they are, and all other quantised weights become floats.
///
/// # Errors
/// If the model cannot be read, its vocabulary cannot grow, or the copy cannot be written.
pub fn add_tokens(
    base: &Path,
    (plain, special): (&[String], &[String]),
    spare: SpareRows,
    folder: &Path,
) -> Result<()> {
    let mut tokenizer = Tokenizer::load(base)?;
    let known_tokens = tokenizer.vocab_size();
    tokenizer.add_tokens(plain, special)?;
    let larger = |spec: &ModelSpec| {
        if spec.features.head_rows.is_some() && tokenizer.vocab_size() > known_tokens {
            return Err(EngineError::input(format!(
                "this {} model cannot learn new tokens, because its head ends before the tokens of \
                 images and sounds; use tokens that its tokenizer has, such as reserved ones",
                spec.model_type
            )));
        }
        let larger =
            ModelSpec { vocab_size: spec.vocab_size.max(tokenizer.vocab_size()), ..spec.clone() };
        check_resizable(spec, &larger).map(|()| larger)
    };
    let is_packed = fleetune_model::integer_settings(base)?.is_some();
    let (spec, dtype) = if has_weights(base)? {
        let files = WeightFiles::open(base)?;
        let spec = larger(files.spec())?;
        let stored_rows = files.spec().vocab_size;
        let first_new = match spare {
            SpareRows::Replaced => known_tokens.min(stored_rows),
            SpareRows::Kept => stored_rows,
        };
        let new = first_new..tokenizer.vocab_size().max(first_new);
        let dtype = if is_packed {
            let table = |name: &str| with_means(&files.read(name)?, new.clone());
            write_packed_copy(folder, &spec, &files, &table).map(|()| files.dtype(EMBEDDING))?
        } else {
            write_weights(folder, &spec, &files, &new)?
        };
        (spec, dtype)
    } else {
        (larger(&spec_of(base)?)?, Dtype::F32)
    };
    if is_packed {
        save_packed_config_and_tokenizer(folder, &spec, base, dtype)?;
    } else {
        save_config_and_tokenizer(folder, &spec, base, dtype)?;
    }
    complete_prompting(folder, has_prompt_hashes(base)?)?;
    let path = folder.join("tokenizer.json");
    fs::write(&path, tokenizer.to_json()?.to_string()).map_err(|e| EngineError::io(&path, e))
}

/// Writes the weights of `files` for the model `spec`, with means in the rows `new` of embedding and head.
/// Returns the dtype of the embedding.
fn write_weights(
    folder: &Path,
    spec: &ModelSpec,
    files: &WeightFiles,
    new: &Range<usize>,
) -> Result<Dtype> {
    let mut file = create_model_file(folder, spec, files, |name| files.dtype(name))?;
    for (name, _) in expected_tensors(spec) {
        for rows in files.pieces(&name)? {
            memory::check()?;
            let tensor = files.read_rows(&name, rows)?;
            let grows = name == EMBEDDING || name == HEAD;
            file.put(&if grows { with_means(&tensor, new.clone())? } else { tensor })?;
        }
    }
    file.finish()
}

/// Returns `table` with the mean of all earlier rows in the rows `new`, for which it may grow.
fn with_means(table: &Tensor, new: Range<usize>) -> Result<Tensor> {
    let (old, width) = table.dims2()?;
    let mut elements = slices::view(table)?.to_vec();
    let mut means = vec![0.0; width];
    for row in elements.chunks_exact(width).take(new.start) {
        means.iter_mut().zip(row).for_each(|(mean, x)| *mean += f64::from(*x) / new.start as f64);
    }
    let means: Vec<f32> = means.into_iter().map(|mean| mean as f32).collect();
    let rows = old.max(new.end);
    elements.resize(rows * width, 0.0);
    for row in elements[new.start * width..new.end * width].chunks_exact_mut(width) {
        row.copy_from_slice(&means);
    }
    slices::tensor(elements, &[rows, width])
}
