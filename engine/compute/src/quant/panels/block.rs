//! One block of one row with a byte per code: the step between a GGUF file, a panel and f32.

use candle_core::quantized::GgmlDType;

use super::format::{
    FACTORS, FORMATS, Format, GROUP, LINE, LINES, PANEL_ROWS, Panel, SCALES, STEPS, Scales,
    for_each_piece,
};
use crate::quant::ggml::{f16_at, q3_k_scale, q4_k_scales, two_bit_group, u32_at};

/// The fields of a block. Formats with one group use the first entries only.
#[derive(Default)]
pub(super) struct Block {
    /// Factors of scales and of minima, as little-endian f16.
    factors: [[u8; 2]; 2],
    /// The two bytes of each group that [`Scales`] describes.
    scales: [[u8; 2]; 8],
    codes: [[u8; GROUP]; 8],
}

impl Block {
    /// Reads a block of a GGUF file. `quant/ggml.rs` describes the layouts.
    #[inline(always)]
    pub(super) fn parse(&mut self, format: Format, bytes: &[u8]) {
        let factors = match format.kind {
            GgmlDType::Q2K => &bytes[80..],
            GgmlDType::Q3K => &bytes[108..],
            GgmlDType::Q6K => &bytes[208..],
            _ => bytes,
        };
        let count = if format.has_minimum() { 4 } else { 2 };
        self.factors.as_flattened_mut()[..count].copy_from_slice(&factors[..count]);
        match format.scales {
            Scales::Block => self.parse_group(format, &bytes[count..]),
            Scales::Groups => self.parse_groups(format, bytes),
            Scales::Halves | Scales::HalfNibbles => self.parse_halves(format, bytes),
        }
    }

    #[inline(always)]
    fn parse_group(&mut self, format: Format, bytes: &[u8]) {
        let codes = &mut self.codes[0];
        if format.bits() == 8 {
            codes.iter_mut().zip(bytes).for_each(|(code, byte)| *code = byte ^ 0x80);
            return;
        }
        let (fifth, nibbles) =
            if format.bits() == 5 { (u32_at(bytes, 0), &bytes[4..20]) } else { (0, &bytes[..16]) };
        for i in 0..16 {
            codes[i] = nibbles[i] & 15 | ((fifth >> i & 1) << 4) as u8;
            codes[i + 16] = nibbles[i] >> 4 | ((fifth >> (i + 16) & 1) << 4) as u8;
        }
    }

    #[inline(always)]
    fn parse_groups(&mut self, format: Format, bytes: &[u8]) {
        let (fifth, nibbles) = if format.bits() == 5 {
            bytes[16..].split_at(32)
        } else {
            (&[0; 32][..], &bytes[16..])
        };
        for (group, codes) in self.codes.iter_mut().enumerate() {
            self.scales[group] = q4_k_scales(&bytes[4..], group);
            let low = &nibbles[group / 2 * 32..][..32];
            for i in 0..GROUP {
                codes[i] = low[i] >> (group % 2 * 4) & 15 | (fifth[i] >> group & 1) << 4;
            }
        }
    }

    #[inline(always)]
    fn parse_halves(&mut self, format: Format, bytes: &[u8]) {
        let halves = self.codes.as_flattened_mut().as_chunks_mut::<16>().0;
        for (half, (codes, scale)) in
            halves.iter_mut().zip(self.scales.as_flattened_mut()).enumerate()
        {
            let (low, low_shift, high, high_shift);
            match format.kind {
                GgmlDType::Q2K => {
                    *scale = bytes[half];
                    (low, low_shift) = two_bit_group(&bytes[16..], half);
                    (high, high_shift) = (low, 0);
                }
                GgmlDType::Q3K => {
                    *scale = q3_k_scale(&bytes[96..], half) as u8;
                    (low, low_shift) = two_bit_group(&bytes[32..], half);
                    (high, high_shift) = (&bytes[half % 2 * 16..][..16], half / 2);
                }
                _ => {
                    *scale = bytes[192 + half];
                    low = &bytes[half / 8 * 64 + half % 4 * 16..][..16];
                    low_shift = half / 4 % 2 * 4;
                    (high, high_shift) = two_bit_group(&bytes[128..], half);
                }
            }
            let [low_mask, high_mask] = format.planes.map(|bits| (1u8 << bits) - 1);
            for i in 0..16 {
                codes[i] = low[i] >> low_shift & low_mask
                    | (high[i] >> high_shift & high_mask) << format.planes[0];
            }
        }
    }

    /// Writes the block as the row `row` of the block `index` of a panel in `FORMATS[F]`.
    #[inline(always)]
    pub(super) fn store<const F: usize>(
        &self,
        to: &mut Panel<&mut [u8]>,
        index: usize,
        row: usize,
    ) {
        let format = const { FORMATS[F] };
        let factors = &mut to.0[FACTORS][index * format.factor_bytes()..][..format.factor_bytes()];
        for (to, factor) in
            factors.as_chunks_mut::<{ 2 * PANEL_ROWS }>().0.iter_mut().zip(&self.factors)
        {
            to[2 * row..][..2].copy_from_slice(factor);
        }
        for group in 0..format.groups() {
            let at = index * format.groups() + group;
            let scales = &mut to.0[SCALES][at * format.scale_bytes()..][..format.scale_bytes()];
            for (to, scale) in
                scales.as_chunks_mut::<PANEL_ROWS>().0.iter_mut().zip(self.scales[group])
            {
                to[row] = scale;
            }
            let mut words = [0u32; 8];
            for_each_piece!(F, step, piece => {
                let codes = u32_at(&self.codes[group], 4 * step);
                words[piece.line] |= (codes >> piece.in_code & piece.mask) << piece.stored;
            });
            for (line, word) in to.0[LINES..].iter_mut().zip(&words[..const { FORMATS[F].bits() }])
            {
                line[at * LINE + 4 * row..][..4].copy_from_slice(&word.to_le_bytes());
            }
        }
    }

    /// Reads the row `row` of the block `index` of a panel in `FORMATS[F]`.
    #[inline(always)]
    pub(super) fn load<const F: usize>(&mut self, from: &Panel<&[u8]>, index: usize, row: usize) {
        let format = const { FORMATS[F] };
        let factors = &from.0[FACTORS][index * format.factor_bytes()..][..format.factor_bytes()];
        for (from, factor) in
            factors.as_chunks::<{ 2 * PANEL_ROWS }>().0.iter().zip(&mut self.factors)
        {
            factor.copy_from_slice(&from[2 * row..][..2]);
        }
        for group in 0..format.groups() {
            let at = index * format.groups() + group;
            let scales = &from.0[SCALES][at * format.scale_bytes()..][..format.scale_bytes()];
            for (from, scale) in
                scales.as_chunks::<PANEL_ROWS>().0.iter().zip(&mut self.scales[group])
            {
                *scale = from[row];
            }
            let mut codes = [0; STEPS];
            for_each_piece!(F, step, piece => {
                let word = u32_at(from.0[LINES + piece.line], at * LINE + 4 * row);
                codes[step] |= (word >> piece.stored & piece.mask) << piece.in_code;
            });
            for (to, codes) in self.codes[group].as_chunks_mut().0.iter_mut().zip(codes) {
                *to = codes.to_le_bytes();
            }
        }
    }

    /// Computes the weights, with the bits that the block of the file gives.
    #[inline(always)]
    pub(super) fn dequantize(&self, format: Format, out: &mut [f32]) {
        let factors = [f16_at(&self.factors[0], 0), f16_at(&self.factors[1], 0)];
        let halves = self.codes.as_flattened().as_chunks::<16>().0;
        for (half, (out, codes)) in out.as_chunks_mut::<16>().0.iter_mut().zip(halves).enumerate() {
            let bytes = self.scales[half / 2];
            let byte = bytes[half % 2];
            let [scale, minimum] = match format.scales {
                Scales::Block => [1.0, 1.0],
                Scales::Groups => [f32::from(bytes[0]), -f32::from(bytes[1])],
                Scales::Halves => [f32::from(byte as i8), 0.0],
                Scales::HalfNibbles => [f32::from(byte & 15), -f32::from(byte >> 4)],
            };
            let (scale, minimum) = (factors[0] * scale, factors[1] * minimum);
            for (out, code) in out.iter_mut().zip(codes) {
                let weight = scale * (f32::from(*code) - f32::from(format.zero));
                *out = if format.has_minimum() { weight + minimum } else { weight };
            }
        }
    }
}
