//! Frequencies, quantised weights and backends.

use std::sync::Arc;

use candle_core::quantized::GgmlDType;
use fleetune_engine::model::spec_of;
use fleetune_engine::ops::{Frequencies, Span, Turn};
use fleetune_engine::quant::{
    Blockwise8, FourBit, FourBitKind, GgufBlocks, Int8, Packed, PackedMatrix, Weight,
};

use crate::{assert_close, model};

fn unpacked(packed: &dyn Packed) -> Vec<f32> {
    let mut values = vec![0.0; packed.count()];
    packed.unpack(0, &mut values).unwrap();
    values
}

/// Returns two rows of 32 elements, which are 1 in the first and -2 in the second.
fn blocks() -> GgufBlocks {
    let row = |code: i8| [&half::f16::from_f32(0.5).to_le_bytes()[..], &[code as u8; 32]].concat();
    GgufBlocks::of_bytes(GgmlDType::Q8_0, &[row(2), row(-4)].concat(), 2, 32).unwrap()
}

#[test]
fn only_global_frequencies_are_scaled() {
    let spec = Arc::new(spec_of(&model("tiny-gemma3-scaled")).unwrap());
    let expected = |theta: f32, factor: f32| {
        Vec::from_iter((0..8).map(|pair| theta.powf(pair as f32 / -8.0) / factor))
    };
    assert_close(&Frequencies::of(&spec).inverse, &expected(1e6, 8.0), 1e-7);
    assert_close(&Frequencies::local(&spec).unwrap().inverse, &expected(1e4, 1.0), 1e-7);
    assert_eq!(Frequencies::local(&spec_of(&model("tiny-llama")).unwrap()), None);
}

#[test]
fn blocks_multiply_rounded_inputs() {
    let (x, mut y) = ([[1.0; 32], [0.25; 32]].concat(), [0.0; 4]);
    blocks().multiply_rounded(&x, &mut y).unwrap();
    assert_close(&y, &[32.0, -64.0, 8.0, -16.0], 0.05);
    assert!(blocks().multiply_rounded(&x[1..], &mut y).is_err());
    assert!(blocks().multiply_rounded(&x, &mut y[1..]).is_err());
    assert!(blocks().multiplies_fast());
    assert!(!GgufBlocks::of_bytes(GgmlDType::Q4_1, &[0; 20], 1, 32).unwrap().multiplies_fast());
}

#[test]
fn a_matrix_that_may_round_inputs_keeps_its_weights() {
    let matrix = PackedMatrix::new(Arc::new(blocks()), 32).rounding_inputs();
    assert_eq!(unpacked(matrix.storage()), [[1.0; 32], [-2.0; 32]].concat());
    assert!(Weight::Quantized(matrix).plain().is_none());
}

#[test]
fn formats_are_built_from_their_parts() {
    assert_close(
        &unpacked(&Int8::of_parts(vec![127, -127], vec![2.0], 2).unwrap()),
        &[2.0, -2.0],
        1e-6,
    );
    assert_eq!(unpacked(&Blockwise8::of_parts(vec![255; 2], vec![3.0], 2).unwrap()), [3.0; 2]);
    let four = FourBit::encode(&[0.5; 64], FourBitKind::Nf4, false);
    let again = FourBit::of_parts(four.kind(), 64, 64, four.codes().into(), four.absmax().clone());
    assert_eq!(unpacked(&again.unwrap()), [0.5; 64]);
}

#[test]
fn spans_and_directions_keep_their_meaning() {
    assert_eq!(Span { q: 5..7, prefix: 0..3, k: 5..7 }.lead(), 3);
    assert_eq!([Turn::Forth, Turn::Back], [Turn::Forward, Turn::Inverse]);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn the_stand_in_gpu_opens() {
    assert!(fleetune_compute::gpu::stand_in().unwrap().free().unwrap().0 > 0);
}
