//! LayerNorm, and the pointwise functions of the models that have it.

use super::super::case::{Case, Work};
use super::super::random::TensorRng;
use super::{EXACT, FUNCTION, SUM};
use crate::Result;
use crate::ops::layer_norm::{layer_norm, layer_norm_backward};
use crate::ops::pointwise::{pointwise, pointwise_backward};
use crate::ops::{F32Cpu, Pointwise};

/// More than one block of rows, and rows that end within a warp.
const DIMS: [usize; 2] = [9, 45];
const COUNT: usize = DIMS[0] * DIMS[1];
const EPS: f64 = 1e-6;

pub(super) fn cases() -> Result<Vec<Case>> {
    let mut cases = functions()?;
    cases.extend(norms()?);
    Ok(cases)
}

fn functions() -> Result<Vec<Case>> {
    let mut elements = TensorRng::default();
    let x = elements.tensor(&DIMS, 4.0)?;
    let dy = elements.tensor(&DIMS, 1.0)?;
    let mut cases = Vec::new();
    for (op, op_backward, f, tolerance) in [
        ("gelu, tanh", "gelu_backward, tanh", Pointwise::GeluTanh, FUNCTION),
        ("gelu, exact", "gelu_backward, exact", Pointwise::Gelu, FUNCTION),
        ("clamp", "clamp_backward", Pointwise::Clamp { min: -1.5, max: 2.0 }, EXACT),
    ] {
        let both = vec![x.clone(), dy.clone()];
        cases.extend([
            Case::new(op, tolerance, Work::Floats(2 * COUNT), vec![x.clone()], move |ops, t| {
                Ok(vec![pointwise(ops, f, &t[0])?])
            })
            .with_activations(&[0]),
            Case::new(op_backward, tolerance, Work::Floats(3 * COUNT), both, move |ops, t| {
                Ok(vec![pointwise_backward(ops, f, &t[0], &t[1])?])
            })
            .with_activations(&[0, 1]),
        ]);
    }
    Ok(cases)
}

fn norms() -> Result<[Case; 2]> {
    let mut elements = TensorRng::default();
    let x = (&elements.tensor(&DIMS, 2.0)? + 1.0)?;
    let weight = elements.tensor(&DIMS[1..], 1.5)?;
    let bias = elements.tensor(&DIMS[1..], 1.0)?;
    let dy = elements.tensor(&DIMS, 1.0)?;
    let dx = elements.tensor(&DIMS, 1.0)?;
    let (_, statistics) = layer_norm(&F32Cpu, &x, &weight, &bias, EPS)?;
    let forward = vec![x.clone(), weight.clone(), bias];
    let backward = vec![dy, x, weight, statistics, dx];
    Ok([
        Case::new("layer_norm", SUM, Work::Floats(2 * COUNT), forward, |ops, t| {
            let (y, statistics) = layer_norm(ops, &t[0], &t[1], &t[2], EPS)?;
            Ok(vec![y, statistics])
        }),
        Case::new("layer_norm_backward", SUM, Work::Floats(4 * COUNT), backward, |ops, t| {
            layer_norm_backward(ops, &t[0], &t[1], &t[2], &t[3], &t[4])?;
            Ok(vec![t[4].clone()])
        })
        .with_activations(&[0]),
    ])
}
