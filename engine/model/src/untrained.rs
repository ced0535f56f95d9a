//! Tokens that the base never learned to write.
//!
//! Tokens that do not occur in pre-training all get the same gradient, so their rows of the head
//! become alike. Their logits are then alike for every input, whatever the blocks learn.

use fleetune_compute::tensor::{DType, slices};

use crate::{HEAD, Model, Result, WeightFiles};

/// Distance, as a share of a row's norm, up to which two rows are alike. The row of `<|im_end|>` is
/// 0.014 from an unused one in SmolLM2-135M, and 0.14 in its Instruct model.
const DISTANCE_MAX: f64 = 0.05;
/// Last rows of the head that are compared too. Many models pad the head with unused rows.
const LAST_ROWS: u32 = 64;
/// Rows that are unpacked together.
const ROWS_AT_ONCE: usize = 16;

impl Model {
    /// Returns whether training cannot single out `token`: the head is frozen, and the token's row
    /// is like that of one of the `reserved` tokens or one of the last rows.
    ///
    /// # Errors
    /// If the device fails.
    pub fn cannot_learn(&self, token: u32, reserved: &[u32]) -> Result<bool> {
        let table = self.active().get(self.head.0).weight;
        if self.parameters.trained(self.head.0) {
            return Ok(false);
        }
        let read = |ids: &[u32]| -> Result<Vec<f32>> {
            let rows = table.gather(&*self.ops, ids)?.to_dtype(DType::F32)?;
            Ok(slices::view(&rows)?.to_vec())
        };
        is_untrained(token, reserved, self.spec.head_rows(), read)
    }
}

impl WeightFiles {
    /// Returns [`Model::cannot_learn`] for a frozen head; `false` unless safetensors store it as floats.
    ///
    /// # Errors
    /// If a row cannot be read.
    pub fn cannot_learn(&self, token: u32, reserved: &[u32]) -> Result<bool> {
        let row = |id: usize| Ok(slices::view(&self.read_rows(HEAD, id..id + 1)?)?.to_vec());
        let read = |ids: &[u32]| {
            Ok(ids.iter().map(|id| row(*id as usize)).collect::<Result<Vec<_>>>()?.concat())
        };
        Ok(self.float_dtype(HEAD).is_some()
            && is_untrained(token, reserved, self.spec().head_rows(), read)?)
    }
}

/// Compares the row of `token` with the unused ones. `read` returns rows of the head.
fn is_untrained(
    token: u32,
    reserved: &[u32],
    vocab_size: usize,
    read: impl Fn(&[u32]) -> Result<Vec<f32>>,
) -> Result<bool> {
    let rows = vocab_size as u32;
    if token >= rows {
        return Ok(false);
    }
    let own = read(&[token])?;
    let others = reserved.iter().copied().chain(rows.saturating_sub(LAST_ROWS)..rows);
    let others: Vec<u32> = others.filter(|id| *id != token && *id < rows).collect();
    for ids in others.chunks(ROWS_AT_ONCE) {
        if read(ids)?.chunks_exact(own.len()).any(|other| alike(&own, other)) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn alike(row: &[f32], other: &[f32]) -> bool {
    let norm: f64 = row.iter().map(|x| f64::from(*x).powi(2)).sum();
    let distance: f64 = row.iter().zip(other).map(|(x, y)| f64::from(x - y).powi(2)).sum();
    distance.sqrt() <= DISTANCE_MAX * norm.sqrt()
}
