use std::hash::{DefaultHasher, Hash, Hasher};

use fleetune_test_support::in_child_process;

use super::*;
use crate::ops::Span;
use crate::tensor::simd::{SimdLevel, level};
use crate::tensor::slices::{tensor, view};

const LIMIT: &str = "FLEETUNE_MAX_CPU_ISA=avx2";

/// Returns small integers, whose sums are exact.
fn integers(rows: usize, width: usize) -> Tensor {
    let elements = (0..rows * width).map(|i| ((i * i + rows) % 11) as f32 - 5.0);
    tensor(elements.collect::<Vec<f32>>(), &[rows, width]).unwrap()
}

/// Returns a hash of what the operations of a training step compute.
fn bits_of_a_step() -> Result<u64> {
    let (ops, tokens, width) = (F32Cpu, 99, 80);
    let (x, _) =
        ops.rms_norm(&integers(tokens, width), &tensor(vec![0.3f32; width], &[width])?, 1e-5)?;
    let (c, m) = (integers(tokens, 16), integers(width, 16));
    let low = Some(LowRank { c: &c, m: &m, scale: 0.1 });
    let y = ops.linear(&x, &Weight::F32(integers(width, width)), low, Output::New)?;
    let gated = ops.gated(Activation::Silu, &x, &y)?;
    let (dgate, dup) = ops.gated_backward(Activation::Silu, &x, &y, &gated)?;
    let shape = AttentionShape {
        heads: 2,
        kv_heads: 2,
        head_dim: width / 2,
        spans: &[Span::causal(0..tokens)],
        window: None,
        scale: 0.1,
        soft_cap: None,
        mask: None,
    };
    let (out, lse) = ops.attention(&x, &y, &gated, &shape)?;
    let (dq, dk, dv) = ops.attention_backward(&dup, &x, &y, &gated, &out, &lse, &shape)?;
    let dw = ops.project_dw(&c, &dgate)?;
    ops.cross_entropy_backward(&y, &vec![3; tokens], 0.0, 0.5)?;
    let mut hasher = DefaultHasher::new();
    for result in [y, out, dq, dk, dv, dw] {
        view(&result)?.iter().for_each(|number| number.to_bits().hash(&mut hasher));
    }
    Ok(hasher.finish())
}

#[test]
fn a_step_has_the_same_bits_with_avx2_only() {
    let bits = bits_of_a_step().unwrap().to_string();
    in_child_process(&[LIMIT, &format!("NATIVE_BITS={bits}")], || {
        assert_ne!(level(), SimdLevel::Avx512);
        assert_eq!(std::env::var("NATIVE_BITS").unwrap(), bits);
    });
}

#[test]
fn thin_and_empty_low_rank_terms_are_added_with_and_without_a_limit() {
    let check = || {
        let thin = [[1, 70, 16], [3, 5, 1], [70, 1, 2], [70, 33, 1], [5, 70, 2], [70, 33, 8]];
        for [tokens, width, rank] in thin.into_iter().chain([[0, 8, 4], [70, 8, 0]]) {
            let (c, m) = (integers(tokens, rank), integers(rank, width));
            let y = integers(tokens, width);
            let [left, right, before] = [&c, &m, &y].map(|it| view(it).unwrap().to_vec());
            let term =
                |at: usize, k: usize| left[at / width * rank + k] * right[k * width + at % width];
            let sum = |at: usize| before[at] + (0..rank).map(|k| term(at, k)).sum::<f32>();
            F32Cpu.add_low_rank(&y, &c, &m).unwrap();
            assert_eq!(view(&y).unwrap().to_vec(), (0..before.len()).map(sum).collect::<Vec<_>>());
        }
    };
    check();
    in_child_process(&[LIMIT], check);
}
