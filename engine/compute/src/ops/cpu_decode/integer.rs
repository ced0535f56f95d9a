//! The product of a panel with rounded inputs.
//!
//! The codes of a group are unpacked into registers once, and all rows of inputs pass by them. The
//! sum of a group is an exact integer, and the groups are added in their order.

use super::lanes::{AHEAD, CACHE_LINE, Lanes, prefetch};
use super::rounded::Rounded;
use crate::quant::panels::format::{
    FACTORS, FORMATS, Format, LINE, LINES, PANEL_ROWS, Panel, SCALES, STEPS, Scales,
    for_each_piece, with_format,
};

/// The outputs of a panel for one row of inputs.
pub(super) type Sums = [f32; PANEL_ROWS];

/// Groups that one row multiplies in a loop without branches: a block of a k-quant.
const RUN: usize = 8;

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
        let pace =
            if elements.is_empty() { 0 } else { size_of_val(elements).div_ceil(groups.max(1)) };
        Self { next: elements.as_ptr().cast(), pace }
    }

    /// Prefetches the parts of `groups` groups.
    #[inline(always)]
    fn advance(all: &mut [Self; 2], groups: usize) {
        for other in all {
            for line in 0..(groups * other.pace).div_ceil(CACHE_LINE) {
                prefetch(other.next.wrapping_add(line * CACHE_LINE));
            }
            other.next = other.next.wrapping_add(groups * other.pace);
        }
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
    let groups = panel.0[LINES].len() / LINE;
    // SAFETY: guaranteed by the caller.
    unsafe {
        if let [sums] = sums {
            return multiply_row::<L, F>(panel, &x[..groups], sums, others);
        }
        for (group, inputs) in x.chunks_exact(sums.len()).take(groups).enumerate() {
            let place = Place::<F>::new(panel, group);
            place.prefetch_factors();
            place.prefetch_group();
            Lookahead::advance(others, 1);
            for part in 0..PANEL_ROWS / L::LANES {
                let lane = part * L::LANES;
                let weights = Group::<L, F>::unpack(&place, place.factors::<L>(lane), lane);
                for (x, sums) in inputs.iter().zip(&mut *sums) {
                    let sums = sums.as_mut_ptr().add(lane);
                    L::store(sums, weights.add_product(x, L::load(sums)));
                }
            }
        }
    }
}

/// Does the same for one row, whose sums stay in registers, as do the factors of a block. The fewer
/// instructions a group takes, the more reads of later groups the CPU has in flight.
#[inline(always)]
unsafe fn multiply_row<L: Lanes, const F: usize>(
    panel: &Panel<&[u8]>,
    x: &[Rounded],
    sums: &mut Sums,
    others: &mut [Lookahead; 2],
) {
    let parts = PANEL_ROWS / L::LANES;
    // SAFETY: the groups and the lanes are in the panel.
    unsafe {
        let mut totals = [L::splat(0.0); 2];
        for (part, total) in totals[..parts].iter_mut().enumerate() {
            *total = L::load(sums.as_ptr().add(part * L::LANES));
        }
        for (run, x) in x.chunks(RUN).enumerate() {
            Lookahead::advance(others, x.len());
            // A k-quant has these factors for the whole run.
            let mut factors = Place::<F>::new(panel, run * RUN).all_factors::<L>();
            for (group, x) in x.iter().enumerate() {
                let place = Place::<F>::new(panel, run * RUN + group);
                place.prefetch_group();
                if const { FORMATS[F].groups() < RUN } {
                    factors = place.all_factors::<L>();
                }
                for (part, total) in totals[..parts].iter_mut().enumerate() {
                    let weights = Group::<L, F>::unpack(&place, factors[part], part * L::LANES);
                    *total = weights.add_product(x, *total);
                }
            }
        }
        for (part, total) in totals[..parts].iter().enumerate() {
            L::store(sums.as_mut_ptr().add(part * L::LANES), *total);
        }
    }
}

/// The addresses of a group in the sections of a panel.
struct Place<const F: usize> {
    factors: *const u8,
    scales: *const u8,
    lines: [*const u8; 8],
}

impl<const F: usize> Place<F> {
    const FORMAT: Format = FORMATS[F];
    /// Distance at which each line is prefetched. A format with fewer lines passes them sooner, so
    /// all formats get the same bytes in flight, and the same time for them to arrive.
    const AHEAD: usize = (8 * AHEAD / Self::FORMAT.bits()).next_multiple_of(CACHE_LINE);

    #[inline(always)]
    fn new(panel: &Panel<&[u8]>, group: usize) -> Self {
        let format = Self::FORMAT;
        let factors = panel.0[FACTORS].as_ptr();
        let factors = factors.wrapping_add(group / format.groups() * format.factor_bytes());
        let scales = panel.0[SCALES].as_ptr().wrapping_add(group * format.scale_bytes());
        let mut lines = [scales; 8];
        for (line, section) in lines[..format.bits()].iter_mut().zip(&panel.0[LINES..]) {
            *line = section.as_ptr().wrapping_add(group * LINE);
        }
        Self { factors, scales, lines }
    }

    #[inline(always)]
    fn prefetch_factors(&self) {
        prefetch(self.factors.wrapping_add(Self::AHEAD / 2));
    }

    #[inline(always)]
    fn prefetch_group(&self) {
        for line in &self.lines[..Self::FORMAT.bits()] {
            prefetch(line.wrapping_add(Self::AHEAD));
        }
        if Self::FORMAT.scale_bytes() > 0 {
            prefetch(self.scales.wrapping_add(Self::AHEAD / 2));
        }
    }

    /// Returns [`Self::factors`] for the first and the last register of the panel's rows.
    #[inline(always)]
    unsafe fn all_factors<L: Lanes>(&self) -> [[L::Floats; 2]; 2] {
        self.prefetch_factors();
        // SAFETY: the caller guarantees that the group is in the panel.
        unsafe { [self.factors::<L>(0), self.factors::<L>(PANEL_ROWS - L::LANES)] }
    }

    /// Returns the factors of scales and of minima of the group's block, for the rows from `lane` on.
    ///
    /// # Safety
    /// The group and the register's lanes must be in the panel.
    #[inline(always)]
    unsafe fn factors<L: Lanes>(&self, lane: usize) -> [L::Floats; 2] {
        // SAFETY: guaranteed by the caller.
        unsafe {
            let mut minimum = L::splat(0.0);
            if Self::FORMAT.has_minimum() {
                minimum = L::load_f16(self.factors.add(2 * (PANEL_ROWS + lane)));
            }
            if Self::FORMAT.scales != Scales::Block {
                minimum = L::mul(minimum, L::splat(-1.0));
            }
            [L::load_f16(self.factors.add(2 * lane)), minimum]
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

    /// Unpacks the rows from `lane` on, whose [`Place::factors`] are `factors`.
    ///
    /// # Safety
    /// The group and the register's lanes must be in the panel.
    #[inline(always)]
    unsafe fn unpack(place: &Place<F>, factors: [L::Floats; 2], lane: usize) -> Self {
        let format = Self::FORMAT;
        // SAFETY: guaranteed by the caller.
        unsafe {
            let mut codes = [L::splat_word(0); STEPS];
            for_each_piece!(F, step, piece => {
                let (from, to) = (piece.stored, piece.in_code);
                let words = L::load_words(place.lines[piece.line].add(4 * lane));
                let words = L::shift_right(words, from.saturating_sub(to));
                let words = L::shift_left(words, to.saturating_sub(from));
                codes[step] = L::or(codes[step], L::and(words, L::splat_word(piece.mask << to)));
            });
            let (mut scales, mut minima) = ([factors[0]; 2], [factors[1]; 2]);
            for half in 0..2 {
                if format.scales != Scales::Block {
                    let [scale, minimum] = Self::small_scales(place.scales.add(lane), half);
                    scales[half] = L::mul(scales[half], L::to_floats(scale));
                    minima[half] = L::mul(minima[half], L::to_floats(minimum));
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
