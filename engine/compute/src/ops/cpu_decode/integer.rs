//! The product of a panel with rounded inputs.
//!
//! The codes of a group are unpacked into registers once, and all rows of inputs pass by them. The
//! sum of a group is an exact integer, and the groups are added in their order.

use super::lanes::{AHEAD, CACHE_LINE, Lanes, prefetch};
use super::rounded::Rounded;
use crate::quant::panels::format::{
    FACTORS, FORMATS, Format, LINE, LINES, PANEL_ROWS, Panel, SCALES, STEPS, Scales, with_format,
};

/// The outputs of a panel for one row of inputs.
pub(super) type Sums = [f32; PANEL_ROWS];

/// Memory of a later task, of which each group prefetches a part. With several rows the product is
/// bound by arithmetic, and leaves bandwidth for it.
#[derive(Clone, Copy)]
pub(super) struct Lookahead {
    next: *const u8,
    /// Bytes for each group.
    pace: usize,
}

impl Lookahead {
    /// Spreads `elements` over `groups` groups.
    pub(super) fn new(elements: &[f32], groups: usize) -> Self {
        Self { next: elements.as_ptr().cast(), pace: size_of_val(elements).div_ceil(groups.max(1)) }
    }
}

/// Adds the product of `x` (`[groups, rows]`) and a `panel` in `FORMATS[format]` to `sums` (`[rows]`).
///
/// # Safety
/// The CPU must have the instructions of `L`, and the sections of `panel` the sizes of the format.
#[inline(always)]
pub(super) unsafe fn multiply<L: Lanes>(
    format: usize,
    panel: &Panel<&[u8]>,
    x: &[Rounded],
    sums: &mut [Sums],
    others: &mut [Lookahead; 2],
) {
    // SAFETY: guaranteed by the caller.
    with_format!(format, F => unsafe { multiply_as::<L, F>(panel, x, sums, others) });
}

#[inline(always)]
unsafe fn multiply_as<L: Lanes, const F: usize>(
    panel: &Panel<&[u8]>,
    x: &[Rounded],
    sums: &mut [Sums],
    others: &mut [Lookahead; 2],
) {
    let format = const { FORMATS[F] };
    let groups = panel.0[LINES].len() / LINE;
    for (group, inputs) in x.chunks_exact(sums.len()).take(groups).enumerate() {
        let factors = panel.0[FACTORS].as_ptr();
        let factors = factors.wrapping_add(group / format.groups() * format.factor_bytes());
        let scales = panel.0[SCALES].as_ptr().wrapping_add(group * format.scale_bytes());
        let mut lines = [scales; 8];
        for (line, section) in lines[..format.bits()].iter_mut().zip(&panel.0[LINES..]) {
            *line = section.as_ptr().wrapping_add(group * LINE);
            prefetch(line.wrapping_add(AHEAD));
        }
        prefetch(factors.wrapping_add(AHEAD / 2));
        if format.scale_bytes() > 0 {
            prefetch(scales.wrapping_add(AHEAD / 2));
        }
        for other in &mut *others {
            for line in 0..other.pace.div_ceil(CACHE_LINE) {
                prefetch(other.next.wrapping_add(line * CACHE_LINE));
            }
            other.next = other.next.wrapping_add(other.pace);
        }
        for part in 0..PANEL_ROWS / L::LANES {
            let lane = part * L::LANES;
            // SAFETY: the group and the lanes are in the panel.
            unsafe {
                let weights = Group::<L, F>::unpack(factors, scales, &lines, lane);
                for (x, sums) in inputs.iter().zip(&mut *sums) {
                    let sums = sums.as_mut_ptr().add(lane);
                    L::store(sums, weights.add_product(x, L::load(sums)));
                }
            }
        }
    }
}

/// Returns the number that a product subtracts from each code. Sums of centred codes fit in 16 bits:
/// 16 products of up to 16 · 127, or 8 of up to 32 · 127. The minimum makes up for the difference
/// from the format's zero.
const fn centre(format: Format) -> u8 {
    match format.bits() {
        ..4 => 0,
        4 => format.zero,
        bits => 1 << (bits - 1),
    }
}

/// A group of the rows in one register.
struct Group<L: Lanes, const F: usize> {
    codes: [L::Words; STEPS],
    /// For each half of the group; formats with one scale per group use the first.
    scales: [L::Floats; 2],
    minima: [L::Floats; 2],
}

impl<L: Lanes, const F: usize> Group<L, F> {
    const FORMAT: Format = FORMATS[F];
    const CENTRE: u8 = centre(Self::FORMAT);
    const HALVES: bool = matches!(Self::FORMAT.scales, Scales::Halves | Scales::HalfNibbles);
    const MINIMA: bool = Self::FORMAT.has_minimum() || Self::CENTRE != Self::FORMAT.zero;

    /// # Safety
    /// The pointers must be those of a group, and the register's lanes from `lane` on
    /// must be in the panel.
    #[inline(always)]
    unsafe fn unpack(
        factors: *const u8,
        small: *const u8,
        lines: &[*const u8; 8],
        lane: usize,
    ) -> Self {
        let format = Self::FORMAT;
        // SAFETY: guaranteed by the caller.
        unsafe {
            let mut codes = [L::splat_word(0); STEPS];
            for (step, codes) in codes.iter_mut().enumerate() {
                let (line, shift, mask) = format.place(0, step);
                let words = L::load_words(lines[line].add(4 * lane));
                *codes = L::and(L::shift_right(words, shift), L::splat_word(mask));
                if format.planes[1] > 0 {
                    let (line, from, mask) = format.place(1, step);
                    let (words, to) =
                        (L::load_words(lines[line].add(4 * lane)), format.planes[0] as u32);
                    let words = L::shift_right(words, from.saturating_sub(to));
                    let words = L::shift_left(words, to.saturating_sub(from));
                    *codes = L::or(*codes, L::and(words, L::splat_word(mask << to)));
                }
            }
            let mut scales = [L::load_f16(factors.add(2 * lane)); 2];
            let mut minima = [L::splat(0.0); 2];
            if format.has_minimum() {
                minima = [L::load_f16(factors.add(2 * (PANEL_ROWS + lane))); 2];
            }
            for half in 0..2 {
                if format.scales != Scales::Block {
                    let [scale, minimum] = Self::small_scales(small.add(lane), half);
                    scales[half] = L::mul(scales[half], L::to_floats(scale));
                    let factor = L::mul(minima[half], L::splat(-1.0));
                    minima[half] = L::mul(factor, L::to_floats(minimum));
                }
                if Self::CENTRE != format.zero {
                    let offset = L::splat(f32::from(Self::CENTRE) - f32::from(format.zero));
                    minima[half] = L::mul_add(scales[half], offset, minima[half]);
                }
            }
            Self { codes, scales, minima }
        }
    }

    /// Returns the integers by which a half of a k-quant's group multiplies the factors.
    #[inline(always)]
    unsafe fn small_scales(scales: *const u8, half: usize) -> [L::Words; 2] {
        // SAFETY: a group of a k-quant has two bytes for each row.
        unsafe {
            let bytes = [L::load_bytes(scales), L::load_bytes(scales.add(PANEL_ROWS))];
            let nibble = L::splat_word(15);
            match Self::FORMAT.scales {
                Scales::Block | Scales::Groups => bytes,
                Scales::Halves => [bytes[half], L::splat_word(0)],
                Scales::HalfNibbles => {
                    [L::and(bytes[half], nibble), L::and(L::shift_right(bytes[half], 4), nibble)]
                }
            }
        }
    }

    /// Returns `sums` plus the product with `x`.
    #[inline(always)]
    unsafe fn add_product(&self, x: &Rounded, sums: L::Floats) -> L::Floats {
        // SAFETY: a value of this type exists only on a CPU with the instructions.
        unsafe {
            let product = if Self::HALVES {
                let starts = if Self::CENTRE == 32 { x.minus_32 } else { [0; 2] };
                let first = dot::<L>(L::start_sum(starts[0]), &self.codes[..4], &x.words[..4]);
                let second = dot::<L>(L::start_sum(starts[1]), &self.codes[4..], &x.words[4..]);
                let first = L::mul(L::to_floats(first), self.scales[0]);
                L::mul_add(L::to_floats(second), self.scales[1], first)
            } else {
                L::mul(L::to_floats(self.whole_dot(x)), self.scales[0])
            };
            let sums = L::mul_add(product, L::splat(x.scale), sums);
            if !Self::MINIMA {
                sums
            } else if Self::HALVES {
                let sums = L::mul_add(self.minima[0], L::splat(x.half_sums[0]), sums);
                L::mul_add(self.minima[1], L::splat(x.half_sums[1]), sums)
            } else {
                L::mul_add(self.minima[0], L::splat(x.sum), sums)
            }
        }
    }

    /// Returns `Σ (code − centre) · x` over the group.
    #[inline(always)]
    unsafe fn whole_dot(&self, x: &Rounded) -> L::Words {
        // SAFETY: as in `add_product`.
        unsafe {
            if Self::FORMAT.bits() == 8 {
                let mut sum = L::start_byte_sum(x.minus_8);
                for (codes, x) in self.codes.iter().zip(x.words) {
                    sum = L::dot_bytes(sum, *codes, L::splat_word(x));
                }
                return sum;
            }
            let start = match Self::CENTRE {
                0 => L::start_sum(0),
                8 => L::start_sum(x.minus_8),
                _ => L::start_sum(x.minus_16),
            };
            dot::<L>(start, &self.codes, &x.words)
        }
    }
}

#[inline(always)]
unsafe fn dot<L: Lanes>(mut sum: L::Words, codes: &[L::Words], x: &[u32]) -> L::Words {
    // SAFETY: the caller has registers of `L`.
    unsafe {
        for (codes, x) in codes.iter().zip(x) {
            sum = L::dot(sum, *codes, L::splat_word(*x));
        }
        L::end_sum(sum)
    }
}
