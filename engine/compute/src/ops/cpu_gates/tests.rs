//! Comparisons with the formulas in f64 and with their finite differences.

use super::*;
use crate::ops::{AttentionShape, Backend, F32Cpu, Span};
use crate::tensor::DType;

const GATES: [Gate; 6] = [
    Gate::Identity,
    Gate::Sigmoid,
    Gate::Silu,
    Gate::SquaredRelu,
    Gate::SigmoidOfRoot,
    Gate::ClampedSwiglu { alpha: 1.702, limit: 1.3 },
];
const STEP: f64 = 1e-6;

/// Returns numbers within ±2 that bf16 holds exactly. None is 0.
fn numbers(dims: &[usize], seed: usize) -> Tensor {
    let number = |i: usize| ((i * i * 31 + i * 7 + seed * 53) % 127) as f32 / 32.0 - 1.984_375;
    tensor((0..dims.iter().product()).map(number).collect(), dims).unwrap()
}

fn elements(tensor: &Tensor) -> Vec<f64> {
    tensor.to_dtype(DType::F64).unwrap().flatten_all().unwrap().to_vec1().unwrap()
}

#[track_caller]
fn assert_near(found: &Tensor, expected: &[f64], what: &str) {
    let tolerance = if found.dtype() == DType::BF16 { 4e-3 } else { 2e-5 };
    assert_eq!(found.elem_count(), expected.len(), "{what}");
    for (found, expected) in elements(found).iter().zip(expected) {
        let near = (found - expected).abs() <= tolerance * (1.0 + expected.abs());
        assert!(near, "{what}: {found}, expected {expected}");
    }
}

fn derivative(f: impl Fn(f64) -> f64, at: f64) -> f64 {
    (f(at + STEP) - f(at - STEP)) / (2.0 * STEP)
}

fn formula(f: Gate, g: f64, x: Option<f64>) -> f64 {
    let sigmoid = |x: f64| 1.0 / (1.0 + (-x).exp());
    let factor = match f {
        Gate::Identity => g,
        Gate::Sigmoid => sigmoid(g),
        Gate::Silu => g * sigmoid(g),
        Gate::SquaredRelu => g.max(0.0).powi(2),
        Gate::SigmoidOfRoot => sigmoid(g.signum() * g.abs().max(1e-6).sqrt()),
        Gate::ClampedSwiglu { alpha, limit } => {
            let g = g.min(limit);
            return g * sigmoid(alpha * g) * x.map_or(1.0, |x| x.clamp(-limit, limit) + 1.0);
        }
    };
    factor * x.unwrap_or(1.0)
}

/// Checks both passes for `[rows, m]` gates with `n` values each, or without values.
fn check(f: Gate, [rows, m]: [usize; 2], n: Option<usize>, dtypes: [DType; 2]) {
    let what = format!("{f:?} with {n:?} values in {dtypes:?}");
    let each = n.unwrap_or(1);
    let wide = |seed| numbers(&[rows, m * each], seed).to_dtype(dtypes[1]).unwrap();
    let (g, x, dy) =
        (numbers(&[rows, m], 1).to_dtype(dtypes[0]).unwrap(), n.map(|_| wide(2)), wide(3));
    let y = CpuGates.gate(f, &g, x.as_ref()).unwrap();
    let (dg, dx) = CpuGates.gate_backward(f, &g, x.as_ref(), &dy).unwrap();
    assert_eq!(([dg.dtype(), y.dtype()], dg.dims(), y.dims()), (dtypes, g.dims(), dy.dims()));
    let (g, x) = (elements(&g), x.as_ref().map(elements));
    let (mut ys, mut dgs, mut dxs) = (Vec::new(), vec![0.0; g.len()], Vec::new());
    for (i, dy) in elements(&dy).iter().enumerate() {
        let (g, x) = (g[i / each], x.as_ref().map(|x| x[i]));
        ys.push(formula(f, g, x));
        dgs[i / each] += dy * derivative(|g| formula(f, g, x), g);
        dxs.extend(x.map(|x| dy * derivative(|x| formula(f, g, Some(x)), x)));
    }
    assert_near(&y, &ys, &what);
    assert_near(&dg, &dgs, &what);
    assert_eq!(dx.is_some(), n.is_some());
    dx.inspect(|dx| assert_near(dx, &dxs, &what));
}

#[test]
fn gates_match_their_formulas_and_finite_differences() {
    use DType::{BF16, F32};
    for f in GATES {
        for dtypes in [[F32, F32], [F32, BF16], [BF16, F32], [BF16, BF16]] {
            check(f, [5, 37], Some(1), dtypes);
            check(f, [5, 3], Some(41), dtypes);
            check(f, [5, 37], None, [dtypes[0]; 2]);
        }
    }
    // Several threads, and a last task that is not full.
    for (m, n) in [(4099, None), (4099, Some(1)), (3, Some(1367))] {
        check(Gate::Sigmoid, [65, m], n, [F32; 2]);
    }
}

#[test]
fn xielu_matches_its_formula_and_finite_differences() {
    let formula = |[x, p, n]: [f64; 3]| {
        let softplus = |a: f64| a.exp().ln_1p();
        let negative = (0.4 + softplus(n)) * (x.min(-0.1).exp_m1() - x);
        0.4 * x + if x > 0.0 { softplus(p) * x * x } else { negative }
    };
    for (dtype, [p, n]) in [(DType::F32, [0.25, -1.0]), (DType::BF16, [24.0, 0.5])] {
        let alphas = [p, n].map(|it| tensor(vec![it as f32], &[1]).unwrap());
        let f = Xielu { alphas: alphas.each_ref(), beta: 0.4, eps: -0.1 };
        let (x, dy) = (numbers(&[3, 901], 1).to_dtype(dtype).unwrap(), numbers(&[3, 901], 2));
        let values = Vec::from_iter(elements(&x).into_iter().map(|x| formula([x, p, n])));
        assert_near(&CpuGates.xielu(f, XieluPart::Value, &x, None).unwrap(), &values, "the value");
        let parts = [XieluPart::ByInput, XieluPart::ByAlphaP, XieluPart::ByAlphaN];
        for (index, part) in parts.into_iter().enumerate() {
            let term = |(x, dy): (f64, f64)| {
                let at = [x, p, n];
                let with =
                    |new| formula(std::array::from_fn(|i| if i == index { new } else { at[i] }));
                dy * derivative(with, at[index])
            };
            let expected = Vec::from_iter(elements(&x).into_iter().zip(elements(&dy)).map(term));
            let found = CpuGates.xielu(f, part, &x, Some(&dy)).unwrap();
            assert_near(&found, &expected, &format!("{part:?} in {dtype:?}"));
        }
    }
}

#[test]
fn extreme_gates_stay_finite_and_nan_stays_nan() {
    let g = tensor(vec![0.0, 1e-9, -1e-9, 1e4, -1e4, f32::NAN], &[1, 6]).unwrap();
    let ones = tensor(vec![1f32; 6], &[1, 6]).unwrap();
    for f in GATES {
        let y = elements(&CpuGates.gate(f, &g, Some(&ones)).unwrap());
        let dg = elements(&CpuGates.gate_backward(f, &g, Some(&ones), &ones).unwrap().0);
        assert!(y[..5].iter().chain(&dg[..5]).all(|x| x.is_finite()) && y[5].is_nan(), "{f:?}");
        if f == Gate::SigmoidOfRoot {
            assert_eq!((y[0], &dg[..3]), (0.5, &[0.0; 3][..]));
            assert!((y[1] - 0.500_25).abs() < 1e-6 && (y[2] - 0.499_75).abs() < 1e-6);
        }
    }
}

#[test]
fn dots_sum_each_part() {
    let (a, b) = (numbers(&[150, 3 * 70], 1), numbers(&[150, 3 * 70], 2));
    let products: Vec<f64> = elements(&a).iter().zip(elements(&b)).map(|(a, b)| a * b).collect();
    let expected: Vec<f64> = products.chunks(70).map(|part| part.iter().sum()).collect();
    let found = CpuGates.dots(&a, &b.to_dtype(DType::BF16).unwrap(), 3).unwrap();
    assert_eq!((found.dims(), elements(&found)), (&[150, 3][..], expected));
}

#[test]
fn attention_with_sinks_matches_its_formula_and_finite_differences() {
    let (tokens, heads, size, scale) = (5, 3, 4, 0.5);
    let inputs = [1, 2, 3].map(|seed| numbers(&[tokens, heads * size], seed));
    let ([q, k, v], dout) = (&inputs, numbers(&[tokens, heads * size], 4));
    let sinks = tensor(vec![-1.0f32, 2.0, 200.0], &[heads]).unwrap();
    let spans = &[Span::causal(0..tokens)];
    let (window, soft_cap) = (None, None);
    let shape = AttentionShape {
        heads,
        kv_heads: heads,
        head_dim: size,
        spans,
        window,
        scale,
        soft_cap,
        mask: None,
    };
    let (out, lse) = F32Cpu.attention(q, k, v, &shape).unwrap();
    CpuGates.add_sinks(&out, &lse, &sinks).unwrap();
    let (dq, dk, dv) = F32Cpu.attention_backward(&dout, q, k, v, &out, &lse, &shape).unwrap();
    let dsinks = CpuGates.sinks_backward(&dout, &out, &lse, &sinks).unwrap();

    let formula = |[q, k, v, sinks]: &[Vec<f64>; 4]| -> Vec<f64> {
        let element = |at: usize| {
            let (token, head) = (at / size / heads, at / size % heads);
            let (mut sum, mut total) = (0.0, sinks[head].exp());
            for key in (0..=token).map(|key| (key * heads + head) * size) {
                let dot: f64 = (0..size).map(|i| q[at / size * size + i] * k[key + i]).sum();
                sum += (scale * dot).exp() * v[key + at % size];
                total += (scale * dot).exp();
            }
            sum / total
        };
        (0..q.len()).map(element).collect()
    };
    let (all, dout) = ([q, k, v, &sinks].map(elements), elements(&dout));
    assert_near(&out, &formula(&all), "output");
    for (which, found) in [dq, dk, dv, dsinks].iter().enumerate() {
        let loss = |at: usize, x: f64| {
            let mut moved = all.clone();
            moved[which][at] = x;
            formula(&moved).iter().zip(&dout).map(|(out, dout)| out * dout).sum()
        };
        let gradient = all[which].iter().enumerate().map(|(at, x)| derivative(|x| loss(at, x), *x));
        assert_near(found, &gradient.collect::<Vec<_>>(), &format!("gradient {which}"));
    }
}

#[test]
fn wrong_shapes_are_refused() {
    let (g, x, f) = (numbers(&[2, 3], 1), numbers(&[2, 6], 2), Gate::Silu);
    for values in [numbers(&[2, 7], 1), numbers(&[3, 6], 1), x.narrow(1, 0, 3).unwrap()] {
        assert!(CpuGates.gate(f, &g, Some(&values)).is_err());
    }
    assert!(CpuGates.gate_backward(f, &g, Some(&x), &g).is_err());
    assert!(CpuGates.dots(&x, &g, 3).is_err() && CpuGates.dots(&x, &x, 0).is_err());
    assert!(CpuGates.add_sinks(&x, &g, &numbers(&[2], 1)).is_err());
}
