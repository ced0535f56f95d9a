//! Convolutions, the delta rule and state spaces: the reference against finite differences, and the
//! kernels of all devices against the reference.

mod case;

use std::sync::Arc;

use fleetune_basics::Recurrence;
use fleetune_compute::gpu::Gpu;
use fleetune_compute::ops::{
    Backend, Cuda, F32Cpu, Recurrent, RecurrentOps, RecurrentReference, StateSpan,
};
use fleetune_compute::tensor::slices::tensor;
use fleetune_compute::tensor::{DType, Device};
use fleetune_test_support::stand_in_driver;

use self::case::{Case, assert_close, packed, select, values};

const SMALL: [Recurrence; 6] = [
    Recurrence::Convolution { channels: 3, kernel: 4, dilation: 1, silu: true },
    Recurrence::Convolution { channels: 2, kernel: 3, dilation: 2, silu: false },
    Recurrence::Convolution { channels: 2, kernel: 1, dilation: 1, silu: true },
    Recurrence::DeltaRule { key_heads: 2, value_heads: 4, key_dim: 4, value_dim: 3 },
    state_space([4, 3, 2, 5], [0.0, f64::INFINITY]),
    state_space([2, 2, 1, 3], [0.55, 0.9]),
];

/// More than one tile of channels and of a state, and groups that tasks and rounds divide.
const ODD: [Recurrence; 4] = [
    Recurrence::Convolution { channels: 530, kernel: 4, dilation: 3, silu: true },
    Recurrence::DeltaRule { key_heads: 1, value_heads: 2, key_dim: 37, value_dim: 83 },
    Recurrence::DeltaRule { key_heads: 6, value_heads: 18, key_dim: 3, value_dim: 2 },
    state_space([36, 2, 2, 3], [0.0, f64::INFINITY]),
];

/// The heads of Qwen3.5 and of Nemotron.
const REAL: [Recurrence; 2] = [
    Recurrence::DeltaRule { key_heads: 1, value_heads: 2, key_dim: 128, value_dim: 128 },
    state_space([2, 80, 1, 128], [0.0, f64::INFINITY]),
];

const fn state_space(sizes: [usize; 4], step_limits: [f64; 2]) -> Recurrence {
    let [heads, head_dim, groups, state_dim] = sizes;
    Recurrence::StateSpace { heads, head_dim, groups, state_dim, step_limits }
}

fn implementations() -> [&'static dyn RecurrentOps; 2] {
    [&RecurrentReference, F32Cpu.recurrent()]
}

fn cuda() -> Cuda {
    Cuda::new(Arc::new(Gpu::open(0, Some(stand_in_driver())).unwrap()), DType::F32)
}

#[test]
fn gradients_of_the_reference_match_finite_differences() {
    const STEP: f32 = 1.0 / 512.0;
    let sequences = packed(&[6, 2]);
    for kind in SMALL {
        let case = Case::new(kind, 8);
        let (gradients, dy) = (case.results(&RecurrentReference, &sequences), values(&case.dy));
        for (index, gradient) in gradients[..case.tensors.len()].iter().enumerate() {
            let difference = |element: usize| {
                let [above, below] = [STEP, -STEP].map(|step| {
                    let moved = case.with(index, |at, x| if at == element { x + step } else { x });
                    values(&RecurrentReference.forward(moved.op(), &sequences).unwrap())
                });
                (0..dy.len()).map(|i| dy[i] * (above[i] - below[i])).sum::<f32>() / (2.0 * STEP)
            };
            let expected = (0..gradient.elem_count()).map(difference).collect();
            let expected = tensor(expected, case.tensors[index].dims()).unwrap();
            assert_close(gradient, &expected, 2e-3, &format!("{kind:?}, tensor {index}"));
        }
    }
}

#[test]
fn packed_sequences_have_the_results_of_separate_ones() {
    let sequences = packed(&[70, 1, 0, 9]);
    for (ops, kind) in implementations().into_iter().flat_map(|ops| SMALL.map(|kind| (ops, kind))) {
        let case = Case::new(kind, 80);
        let together = case.results(ops, &sequences);
        for rows in sequences.chunks(1) {
            let alone = case.select(rows).results(ops, &packed(&[rows[0].len()]));
            for index in (0..case.op().inputs.len()).chain([case.tensors.len()]) {
                assert_close(&select(&together[index], rows), &alone[index], 0.0, "packed");
            }
        }
    }
}

/// Compares all results with the reference, for sequences of `lengths`.
fn check_training(backend: &dyn Backend, case: &Case, lengths: &[usize], tolerance: f32) {
    let sequences = packed(lengths);
    let found = case.on(&backend.device()).results(backend.recurrent(), &sequences);
    let expected = case.results(&RecurrentReference, &sequences);
    assert_eq!(found.len(), expected.len());
    for (index, (found, expected)) in found.iter().zip(&expected).enumerate() {
        let tolerance = if expected.dtype() == DType::BF16 { 1.0 / 128.0 } else { tolerance };
        assert_close(found, expected, tolerance, &format!("{:?}, result {index}", case.kind));
    }
}

fn check_kinds(backend: &dyn Backend, kinds: &[Recurrence], lengths: &[usize], dtype: DType) {
    for kind in kinds {
        let case = Case::new(*kind, lengths.iter().sum());
        check_training(
            backend,
            &case.map_rows(|rows| rows.to_dtype(dtype).unwrap()),
            lengths,
            2e-5,
        );
    }
}

/// Checks heads that remember the whole sequence, and heads that forget nearly all at each or at some
/// tokens.
fn check_decays(backend: &dyn Backend, tokens: usize) {
    let delta = Recurrence::DeltaRule { key_heads: 1, value_heads: 2, key_dim: 4, value_dim: 4 };
    for kind in [delta, state_space([2, 4, 1, 4], [0.0, f64::INFINITY])] {
        for (a_log, spread) in [(-7.0, 1.0), (3.0, 1.0), (3.0, 8.0)] {
            let case = Case::new(kind, tokens).with(kind.input_widths().len(), |_, _| a_log);
            check_training(backend, &case.with(1, |_, step| spread * step), &[tokens], 1e-3);
        }
    }
}

#[test]
fn the_cpu_matches_the_reference() {
    for dtype in [DType::F32, DType::BF16] {
        check_kinds(&F32Cpu, &[&SMALL[..], &ODD].concat(), &[131, 0, 1, 64, 17], dtype);
    }
    check_kinds(&F32Cpu, &REAL, &[140], DType::F32);
    check_decays(&F32Cpu, 4096);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn the_gpu_matches_the_reference() {
    let cuda = cuda();
    check_kinds(&cuda, &SMALL, &[35, 0, 1, 2, 1, 1, 1, 1, 3, 0], DType::BF16);
    check_kinds(&cuda, &[&ODD[..], &REAL].concat(), &[1, 18], DType::F32);
    check_decays(&cuda, 1024);
}

#[test]
fn the_number_of_threads_does_not_change_a_bit() {
    for kind in ODD {
        let (case, sequences) = (Case::new(kind, 200), packed(&[130, 70]));
        let [one, three] = [1, 3].map(|threads| {
            let pool = rayon::ThreadPoolBuilder::new().num_threads(threads).build().unwrap();
            pool.install(|| case.results(F32Cpu.recurrent(), &sequences))
        });
        one.iter().zip(&three).for_each(|(one, three)| assert_close(three, one, 0.0, "threads"));
    }
}

/// Decodes two sequences at once and in three passes, from slots that hold NaN.
fn check_decoding(ops: &dyn RecurrentOps, device: &Device, kind: Recurrence, tokens: usize) {
    let span = |rows, slot, starts| StateSpan { rows, slot, starts };
    let (case, size, cut) = (Case::new(kind, tokens), kind.state_elements(), tokens - 10);
    let unused =
        || tensor(vec![f32::NAN; 3 * size], &[3, size]).unwrap().to_device(device).unwrap();
    let whole = [span(0..cut, 0, true), span(cut..tokens, 1, true)];
    let y = ops.decode(case.on(device).op(), &whole, &unused()).unwrap();
    let expected = RecurrentReference.forward(case.op(), &packed(&[cut, 10])).unwrap();
    assert_close(&y, &expected, 1e-5, &format!("{kind:?}"));

    let states = unused();
    for rows in
        [[cut..cut + 2, 0..1], [cut + 2..cut + 3, 1..cut - 2], [cut + 3..tokens, cut - 2..cut]]
    {
        let ([first, second], starts) = (rows.clone().map(|rows| rows.len()), rows[1].start == 0);
        let spans = [span(0..first, 0, starts), span(first..first + second, 2, starts)];
        let part = ops.decode(case.select(&rows).on(device).op(), &spans, &states).unwrap();
        assert_close(&part, &select(&y, &rows), 0.0, &format!("{kind:?}, rows {rows:?}"));
    }
    assert!(values(&states)[size..2 * size].iter().all(|x| x.is_nan()));
}

#[test]
fn decoding_matches_the_forward_pass_however_it_is_cut() {
    for ops in implementations() {
        SMALL.into_iter().chain(ODD).for_each(|kind| check_decoding(ops, &Device::Cpu, kind, 80));
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn decoding_on_the_gpu_matches_the_forward_pass() {
    let cuda = cuda();
    for kind in SMALL.iter().chain(&ODD[..2]) {
        check_decoding(cuda.recurrent(), &cuda.device(), *kind, 30);
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn the_gpu_refuses_heads_that_its_registers_do_not_hold() {
    let cuda = cuda();
    let case = Case::new(state_space([1, 4, 1, 256], [0.0, 1.0]), 1).on(&cuda.device());
    let error = cuda.recurrent().forward(case.op(), &packed(&[1])).unwrap_err().to_string();
    assert!(error.contains("256 × 4, expected at most 128 × 128 on a GPU"), "{error}");
}

#[test]
fn operands_that_do_not_fit_are_refused() {
    let (case, whole) = (Case::new(SMALL[3], 4), packed(&[4]));
    let (op, size) = (case.op(), case.kind.state_elements());
    let states = tensor(vec![0.0f32; 2 * size], &[2, size]).unwrap();
    let spans = |slots: [usize; 2]| {
        [0, 1].map(|i| StateSpan { rows: 2 * i..2 * i + 2, slot: slots[i], starts: true })
    };
    let kind = Recurrence::DeltaRule { key_heads: 3, value_heads: 4, key_dim: 4, value_dim: 3 };
    for ops in implementations() {
        for (error, expected) in [
            (ops.forward(op, &packed(&[3])).err(), "do not cover 4 rows"),
            (ops.forward(Recurrent { kind, ..op }, &whole).err(), "are not valid"),
            (ops.forward(Recurrent { inputs: &[], ..op }, &whole).err(), "0 inputs, expected 3"),
            (ops.forward(Recurrent { parameters: &[], ..op }, &whole).err(), "expected [4, 4]"),
            (ops.backward(op, &whole, &op.inputs[0], false).err(), "dy is"),
            (ops.decode(op, &spans([1, 1]), &states).err(), "distinct ones below 2"),
            (ops.decode(op, &spans([0, 2]), &states).err(), "distinct ones below 2"),
        ] {
            let error = error.expect(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
        assert!(ops.backward(op, &whole, &case.dy, false).unwrap().parameters.is_empty());
    }
}
