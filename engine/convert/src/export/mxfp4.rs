//! ggml's blocks of MXFP4, for values that were read from that format and so lose nothing.
//!
//! A block has the exponent of its scale, then 16 bytes with the codes of the first 16 values in the
//! low nibbles and those of the others in the high ones.

/// Values in a block.
pub(super) const BLOCK_VALUES: usize = 32;
/// Size of a block.
pub(super) const BLOCK_BYTES: usize = 17;

/// Magnitudes of the codes; 8 is the sign.
const MAGNITUDES: [f32; 8] = [0.0, 0.5, 1.0, 1.5, 2.0, 3.0, 4.0, 6.0];

/// Encodes [`BLOCK_VALUES`] values. Returns `None` if that would change one.
pub(super) fn block(values: &[f32]) -> Option<[u8; BLOCK_BYTES]> {
    let largest = values.iter().fold(0.0_f32, |largest, x| largest.max(x.abs()));
    // The largest value gets the magnitude 4 or 6. Both formats bias exponents by 127.
    let exponent = (largest.to_bits() >> 23).saturating_sub(2).max(1);
    let scale = f32::from_bits(exponent << 23);
    let mut bytes = [0; BLOCK_BYTES];
    bytes[0] = exponent as u8;
    for (at, value) in values.iter().enumerate() {
        let code = MAGNITUDES.iter().position(|it| it * scale == value.abs())? as u8;
        bytes[1 + at % 16] |= (code | u8::from(*value < 0.0) << 3) << (at / 16 * 4);
    }
    Some(bytes)
}

/// Returns whether MXFP4 holds all `values`, in rows of this `width`, exactly.
pub(super) fn holds(values: &[f32], width: usize) -> bool {
    width.is_multiple_of(BLOCK_VALUES) && values.chunks(BLOCK_VALUES).all(|it| block(it).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_values_are_encoded() {
        let mut values = [0.0; BLOCK_VALUES];
        assert!(holds(&values, 32) && !holds(&values, 16));
        // With the scale 1/8 these are 6, -0.5 and -4.
        (values[0], values[16], values[17]) = (0.75, -0.0625, -0.5);
        assert_eq!(block(&values).unwrap()[..4], [124, 0x97, 0xE0, 0]);
        values[5] = 0.625;
        assert_eq!(block(&values), None);
    }
}
