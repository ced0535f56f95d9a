//! RMSNorm.

use super::super::case::{Case, Work};
use super::super::random::TensorRng;
use super::super::size::Size;
use super::{FUNCTION, SUM};
use crate::Result;
use crate::ops::{Backend, F32Cpu};

const EPS: f64 = 1e-5;

pub(super) fn cases(size: &Size) -> Result<Vec<Case>> {
    let Size { tokens, hidden, .. } = *size;
    let mut elements = TensorRng::default();
    let x = elements.tensor(&[tokens, hidden], 2.0)?;
    let weight = elements.tensor(&[hidden], 1.5)?;
    let dy = elements.tensor(&[tokens, hidden], 1.0)?;
    let dx = elements.tensor(&[tokens, hidden], 1.0)?;
    let (_, rstd) = F32Cpu.rms_norm(&x, &weight, EPS)?;
    let count = tokens * hidden;
    let forward = vec![x.clone(), weight.clone()];
    Ok(vec![
        Case::new("rms_norm", FUNCTION, Work::Floats(2 * count), forward, |ops, t| {
            let (y, rstd) = ops.rms_norm(&t[0], &t[1], EPS)?;
            Ok(vec![y, rstd])
        }),
        Case::new(
            "rms_norm_backward",
            SUM,
            Work::Floats(4 * count),
            vec![dy, x, weight, rstd, dx],
            |ops, t| {
                let dweight = ops.rms_norm_backward(&t[0], &t[1], &t[2], &t[3], &t[4], true)?;
                Ok([t[4].clone()].into_iter().chain(dweight).collect())
            },
        )
        .with_activations(&[0]),
    ])
}
