//! Element-wise functions and rotary position embeddings.

use std::sync::Arc;

use fleetune_basics::Activation;

use super::super::case::{Case, Work};
use super::super::random::TensorRng;
use super::super::size::Size;
use super::FUNCTION;
use crate::Result;
use crate::ops::{RopeDirection, Rotary};

const CAP: f64 = 2.0;

pub(super) fn cases(size: &Size) -> Result<Vec<Case>> {
    let Size { tokens, inner, .. } = *size;
    let mut elements = TensorRng::default();
    let gate = elements.tensor(&[tokens, inner], 4.0)?;
    let up = elements.tensor(&[tokens, inner], 1.0)?;
    let dy = elements.tensor(&[tokens, inner], 1.0)?;
    let count = tokens * inner;
    let forward = || vec![gate.clone(), up.clone()];
    let backward = || vec![gate.clone(), up.clone(), dy.clone()];
    let mut cases = Vec::new();
    for (op, op_backward, activation) in [
        ("gated, silu", "gated_backward, silu", Activation::Silu),
        ("gated, gelu", "gated_backward, gelu", Activation::GeluTanh),
    ] {
        cases.extend([
            Case::new(op, FUNCTION, Work::Floats(3 * count), forward(), move |ops, t| {
                Ok(vec![ops.gated(activation, &t[0], &t[1])?])
            })
            .with_activations(&[0, 1]),
            Case::new(op_backward, FUNCTION, Work::Floats(5 * count), backward(), move |ops, t| {
                let (dgate, dup) = ops.gated_backward(activation, &t[0], &t[1], &t[2])?;
                Ok(vec![dgate, dup])
            })
            .with_activations(&[0, 1, 2]),
        ]);
    }
    cases.extend([
        Case::new("soft_cap", FUNCTION, Work::Floats(2 * count), vec![gate], |ops, t| {
            ops.soft_cap(&t[0], CAP)?;
            Ok(vec![t[0].clone()])
        }),
        Case::new(
            "soft_cap_backward",
            FUNCTION,
            Work::Floats(3 * count),
            vec![dy, up],
            |ops, t| {
                ops.soft_cap_backward(&t[0], &t[1], CAP)?;
                Ok(vec![t[0].clone()])
            },
        ),
    ]);
    cases.extend(rotations(size, &mut elements)?);
    Ok(cases)
}

/// Rotations of most elements of each head; the others must not change.
fn rotations(size: &Size, elements: &mut TensorRng) -> Result<[Case; 2]> {
    let Size { tokens, heads, head_dim, .. } = *size;
    let x = elements.tensor(&[tokens, heads * head_dim], 1.0)?;
    let half = (head_dim / 2).saturating_sub(1).max(1);
    let angle = |i: usize| (i / half) as f32 / (1 + i % half) as f32;
    let angles =
        |function: fn(f32) -> f32| (0..tokens * half).map(|i| function(angle(i))).collect();
    let rotary = Arc::new(Rotary::of(angles(f32::cos), angles(f32::sin), half, head_dim));
    let work = Work::Floats(2 * tokens * heads * head_dim);
    Ok([("rotate", RopeDirection::Forward), ("rotate back", RopeDirection::Inverse)].map(
        |(op, direction)| {
            let rotary = Arc::clone(&rotary);
            Case::new(op, FUNCTION, work, vec![x.clone()], move |ops, t| {
                ops.rotate(&t[0], &rotary, direction)?;
                Ok(vec![t[0].clone()])
            })
            .with_activations(&[0])
        },
    ))
}
