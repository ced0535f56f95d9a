//! Gates, xIELU and attention sinks.

use fleetune_basics::Gate;

use super::super::case::{Case, Work};
use super::super::random::TensorRng;
use super::super::size::Size;
use super::{FUNCTION, SUM};
use crate::Result;
use crate::ops::{Xielu, XieluPart};

const GATES: [Gate; 6] = [
    Gate::Identity,
    Gate::Sigmoid,
    Gate::Silu,
    Gate::SquaredRelu,
    Gate::SigmoidOfRoot,
    Gate::ClampedSwiglu { alpha: 1.702, limit: 1.5 },
];

pub(super) fn cases(size: &Size) -> Result<Vec<Case>> {
    let Size { tokens, heads, head_dim, .. } = *size;
    let mut elements = TensorRng::default();
    let mut wide = || elements.tensor(&[tokens, heads * head_dim], 2.0);
    let (x, dy, g) = (wide()?, wide()?, wide()?);
    let (of_heads, sinks) =
        (elements.tensor(&[tokens, heads], 3.0)?, elements.tensor(&[heads], 3.0)?);
    let alphas = vec![elements.tensor(&[1], 1.0)?, elements.tensor(&[1], 1.0)?];
    let floats = |passes: usize| Work::Floats(passes * tokens * heads * head_dim);
    let with = |gates| vec![x.clone(), dy.clone(), gates];
    Ok(vec![
        Case::new("gates", FUNCTION, floats(8 * GATES.len() + 5), with(g), |ops, t| {
            let mut results = Vec::new();
            let with_values = GATES.map(|f| (f, Some(&t[0])));
            for (f, x) in with_values.into_iter().chain([(Gate::SquaredRelu, None)]) {
                let (dg, dx) = ops.gates().gate_backward(f, &t[2], x, &t[1])?;
                results.extend([ops.gates().gate(f, &t[2], x)?, dg].into_iter().chain(dx));
            }
            Ok(results)
        })
        .with_activations(&[0, 1, 2]),
        Case::new("gates of heads", SUM, floats(7), with(of_heads.clone()), move |ops, t| {
            let (f, gates) = (Gate::Sigmoid, ops.gates());
            let (dg, dx) = gates.gate_backward(f, &t[2], Some(&t[0]), &t[1])?;
            let (y, dots) = (gates.gate(f, &t[2], Some(&t[0]))?, gates.dots(&t[0], &t[1], heads)?);
            Ok([y, dots, dg].into_iter().chain(dx).collect())
        })
        .with_activations(&[0, 1]),
        Case::new(
            "xIELU",
            FUNCTION,
            floats(11),
            [vec![x.clone(), dy.clone()], alphas].concat(),
            |ops, t| {
                let f = Xielu { alphas: [&t[2], &t[3]], beta: 0.5, eps: -1e-6 };
                let derivatives = [XieluPart::ByInput, XieluPart::ByAlphaP, XieluPart::ByAlphaN];
                let parts = derivatives
                    .map(|part| (part, Some(&t[1])))
                    .into_iter()
                    .chain([(XieluPart::Value, None)]);
                parts.map(|(part, dy)| ops.gates().xielu(f, part, &t[0], dy)).collect()
            },
        )
        .with_activations(&[0, 1]),
        Case::new("sinks", SUM, floats(4), [with(of_heads), vec![sinks]].concat(), |ops, t| {
            let [out, dout, lse, sinks] = t else { return Ok(Vec::new()) };
            ops.gates().add_sinks(out, lse, sinks)?;
            Ok(vec![out.clone(), lse.clone(), ops.gates().sinks_backward(dout, out, lse, sinks)?])
        })
        .with_activations(&[0, 1]),
    ])
}
