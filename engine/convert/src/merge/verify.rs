//! Comparison of the merged model's logits with those of its inputs.

use std::path::Path;

use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices;
use fleetune_data::Row;
use fleetune_data::internal::TokenBatch;
use fleetune_model::adapter::Adapter;
use fleetune_model::internal::scores_at;
use fleetune_model::{Model, WeightFiles, reference};
use fleetune_shared::phase::Phase;
use fleetune_shared::{MERGE_PROMPT_TOKENS, MergeOnto, MergeOrder};
use safetensors::tensor::Dtype;

use crate::{EngineError, Result};

/// Maximum difference of a logit caused by rounding in f32.
const DIFFERENCE_MAX: f64 = 1e-2;

/// Maximum difference for weights stored in 16 bits, as a fraction of the largest logit. bf16
/// stores a weight with an error of up to 0.2 %.
const DIFFERENCE_MAX_16_BITS: f64 = 3e-2;

/// Returns the largest difference of a logit between base + adapter and the model in `merged`, for
/// a fixed prompt. With a `score`, both are reward models.
pub(super) fn difference(
    merged: &Path,
    base: &WeightFiles,
    order: &MergeOrder,
    adapter: Adapter,
    score: Option<Tensor>,
) -> Result<f64> {
    let open = if score.is_some() { Model::open_reward_model } else { Model::open_unread };
    let _phase = Phase::begin("comparing logits", 0);
    let (prompt, expected) = {
        let mut model = match order.onto.quantization() {
            how if how.quantizes() => Model::load_as(&order.model, how)?,
            _ => Model::open_unread(&order.model)?,
        };
        model.attach(adapter)?;
        if score.is_some() {
            model.add_score_head(score, 0)?;
        }
        let prompt = reference::prompt(model.spec(), MERGE_PROMPT_TOKENS);
        let expected = outputs(&model, &prompt)?;
        (prompt, expected)
    };
    let found = outputs(&open(merged)?, &prompt)?;
    let (difference, largest) = max_difference(&found, &expected)?;
    let halved = |(name, _): &(String, Vec<usize>)| base.dtype(name) != Dtype::F32;
    let rounded = order.onto == MergeOnto::Bfloat16
        || (order.onto != MergeOnto::Float32 && base.tensors().iter().any(halved));
    let bound = if rounded { DIFFERENCE_MAX_16_BITS * largest.max(1.0) } else { DIFFERENCE_MAX };
    // Another expert or a recurrent state can amplify rounding beyond the bound for some tokens.
    let amplifies = base.spec().features.experts.is_some() || base.spec().is_recurrent();
    let is_rounding = rounded && amplifies && difference.is_finite();
    if difference <= bound || is_rounding && median_difference(&found, &expected)? <= bound {
        return Ok(difference);
    }
    let why = format!(
        "merged model: a logit differs from base + adapter by {difference:.3e}, expected at most {bound:.0e}; the \
         merge was discarded"
    );
    if is_rounding {
        let advice = "Rounding to 16 bits changes this model too much; merge with `--onto float32`";
        return Err(EngineError::input(format!("{why}. {advice}")));
    }
    Err(EngineError::internal(why))
}

/// Returns the largest difference of a logit between the model in `merged` and each of `others`.
pub(super) fn logit_differences(merged: &Path, others: &[&Path]) -> Result<Vec<f64>> {
    let logits = |path: &Path| {
        let model = Model::open_unread(path)?;
        model.logits(&reference::prompt(model.spec(), MERGE_PROMPT_TOKENS))
    };
    let found = logits(merged)?;
    if slices::view(&found)?.iter().any(|x| !x.is_finite()) {
        return Err(EngineError::input(
            "merged model: its logits are not finite; the weights of the merge are too large",
        ));
    }
    others.iter().map(|other| Ok(max_difference(&found, &logits(other)?)?.0)).collect()
}

/// Returns the logits after each token, `[T, V]`; for a reward model its scores, `[T, 1]`.
fn outputs(model: &Model, prompt: &[u32]) -> Result<Tensor> {
    if !model.has_score_head() {
        return model.logits(prompt);
    }
    let row = Row { input_ids: prompt.to_vec(), labels: vec![0; prompt.len()] };
    let positions: Vec<u32> = (0..prompt.len() as u32).collect();
    let scores = scores_at(model, &TokenBatch::of(&[row.into()]), &positions)?;
    slices::tensor(scores.into_iter().map(|score| score as f32).collect(), &[prompt.len(), 1])
}

/// Returns the median over the tokens of the largest difference of their logits.
fn median_difference(found: &Tensor, expected: &Tensor) -> Result<f64> {
    let of_token =
        |at| Ok(max_difference(&found.narrow(0, at, 1)?, &expected.narrow(0, at, 1)?)?.0);
    let mut differences = (0..found.dim(0)?).map(of_token).collect::<Result<Vec<_>>>()?;
    differences.sort_by(f64::total_cmp);
    Ok(differences[differences.len() / 2])
}

/// Returns the largest absolute difference, or NaN if any is, and the largest absolute value of
/// `expected`.
fn max_difference(found: &Tensor, expected: &Tensor) -> Result<(f64, f64)> {
    let (found, expected) = (slices::view(found)?, slices::view(expected)?);
    let mut difference: f64 = 0.0;
    let mut largest: f64 = 0.0;
    for (a, b) in found.iter().zip(expected.iter()) {
        let apart = f64::from((a - b).abs());
        if apart.is_nan() {
            return Ok((apart, largest));
        }
        difference = difference.max(apart);
        largest = largest.max(f64::from(b.abs()));
    }
    Ok((difference, largest))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use fleetune_model::adapter;

    #[test]
    fn unmerged_model_fails_verification() {
        let fixture = |path: &str| -> PathBuf {
            [env!("CARGO_MANIFEST_DIR"), "../../tests/fixtures", path].iter().collect()
        };
        let path = fixture("models/tiny-llama");
        let base = WeightFiles::open(&path).unwrap();
        let order = MergeOrder {
            model: path.clone(),
            adapter: fixture("merge/lora.adapter"),
            out: PathBuf::new(),
            onto: MergeOnto::AsStored,
            other_base: false,
        };
        let adapter = adapter::load(&order.adapter).unwrap();
        let refused = difference(&path, &base, &order, adapter, None).unwrap_err().to_string();
        assert!(refused.contains("a logit differs"), "{refused}");
    }
}
