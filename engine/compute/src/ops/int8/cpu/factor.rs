//! Conversion of a matrix to codes. Sixteen rows lie side by side in the lanes of a vector, so the rotation
//! needs no shuffles.

use std::array::from_fn;

use rayon::prelude::*;

use crate::Result;
use crate::ops::int8_scheme::{GROUP, RowScale, magnitude};
use crate::tensor::simd::simd_dispatch;

/// Rows of a panel.
pub(super) const LANES: usize = 16;
/// Codes of a 32-bit word.
const CODES: usize = 4;
/// 1.5 · 2²³. Adding it rounds a small number to the nearest even integer, which is then the lowest byte.
const ROUNDING: f32 = 12_582_912.0;

/// One group of each row of a panel: `[element][row]`.
type Group = [[f32; LANES]; GROUP];

/// Four consecutive codes of each row of a panel, the first in the lowest byte.
#[derive(Clone, Copy, Debug, Default)]
#[repr(C, align(64))]
pub(super) struct Words(pub(super) [u32; LANES]);

/// A matrix that is read in f32, whole rows at a time.
#[derive(Clone, Copy)]
pub(in crate::ops::int8) struct Rows<'a> {
    pub(super) dims: (usize, usize),
    /// Writes the elements from an index on.
    pub(super) read: &'a (dyn Fn(usize, &mut [f32]) -> Result<()> + Sync),
}

impl Rows<'_> {
    /// Fills `out` with the rows from `first` on, and with zeros beyond the last row.
    fn fill(self, first: usize, out: &mut [f32]) -> Result<()> {
        let (rows, width) = self.dims;
        let (present, rest) = out.split_at_mut(out.len().min(rows.saturating_sub(first) * width));
        rest.fill(0.0);
        if present.is_empty() { Ok(()) } else { (self.read)(first * width, present) }
    }
}

/// Codes and scales of a factor's rows, in an even number of panels.
#[derive(Debug)]
pub(in crate::ops::int8) struct Factor {
    rows: usize,
    /// [`Words`] of a panel.
    length: usize,
    words: Vec<Words>,
    scales: Vec<f32>,
    /// Sum of each row's codes.
    totals: Vec<i32>,
}

impl Factor {
    /// Converts each row of `matrix`.
    pub(in crate::ops::int8) fn of_rows(matrix: Rows<'_>) -> Result<Self> {
        let (rows, depth) = matrix.dims;
        let (length, mut words) = zeros(rows, depth);
        let mut scales = vec![0.0; words.len() / length * LANES];
        let buffers =
            || (vec![0.0; LANES * depth], vec![[[0.0; LANES]; GROUP]; depth.div_ceil(GROUP)]);
        let panels = words.par_chunks_mut(length).zip(scales.par_chunks_mut(LANES)).enumerate();
        panels.try_for_each_init(buffers, |(elements, groups), (panel, (words, scales))| {
            let read = matrix.fill(panel * LANES, elements);
            read.map(|()| convert_panel(words, scales, groups, elements))
        })?;
        Ok(Self::new(rows, length, words, scales))
    }

    /// Converts each column of `matrix`, which becomes a row of the factor. The matrix is read twice, because
    /// a column's scale depends on all rows.
    pub(in crate::ops::int8) fn of_columns(matrix: Rows<'_>) -> Result<Self> {
        let (depth, rows) = matrix.dims;
        let (length, mut words) = zeros(rows, depth);
        let buffer = || vec![0.0; GROUP * rows];
        let none = || vec![0; words.len() / length * LANES];
        let groups = (0..depth.div_ceil(GROUP)).into_par_iter();
        let largest = groups
            .map_init(buffer, |elements, group| {
                matrix.fill(group * GROUP, elements).map(|()| largest_of_columns(none(), elements))
            })
            .try_reduce(none, |a, b| Ok(a.iter().zip(b).map(|(a, b)| b.max(*a)).collect()))?;
        let (factors, scales): (Vec<f32>, Vec<f32>) =
            largest.into_iter().map(RowScale::of).map(|it| (it.factor, it.scale)).unzip();

        let mut by_group: Vec<Vec<&mut [Words]>> = Vec::new();
        by_group.resize_with(depth.div_ceil(GROUP), Vec::new);
        for panel in words.chunks_exact_mut(length) {
            let parts = by_group.iter_mut().zip(panel.as_chunks_mut::<{ GROUP / CODES }>().0);
            parts.for_each(|(group, words)| group.push(words));
        }
        by_group.par_iter_mut().enumerate().try_for_each_init(
            buffer,
            |elements, (at, words)| {
                matrix
                    .fill(at * GROUP, elements)
                    .map(|()| convert_columns(words, &factors, elements))
            },
        )?;
        Ok(Self::new(rows, length, words, scales))
    }

    fn new(rows: usize, length: usize, words: Vec<Words>, scales: Vec<f32>) -> Self {
        let totals: Vec<[i32; LANES]> = words.par_chunks(length).map(totals).collect();
        Self { rows, length, words, scales, totals: totals.into_flattened() }
    }

    pub(super) fn rows(&self) -> usize {
        self.rows
    }

    pub(super) fn scales(&self) -> &[f32] {
        &self.scales
    }

    #[cfg_attr(not(target_arch = "x86_64"), expect(dead_code, reason = "only VNNI needs them"))]
    pub(super) fn totals(&self) -> &[i32] {
        &self.totals
    }

    /// Returns the panel that has the row `row`.
    pub(super) fn panel_of(&self, row: usize) -> &[Words] {
        &self.words[row / LANES * self.length..][..self.length]
    }
}

/// Returns the length of a panel, and zeros for all panels.
fn zeros(rows: usize, depth: usize) -> (usize, Vec<Words>) {
    let length = depth.next_multiple_of(GROUP) / CODES;
    (length, vec![Words::default(); rows.div_ceil(2 * LANES) * 2 * length])
}

simd_dispatch! {
    /// Converts the [`LANES`] rows in `elements`; `groups` is scratch memory.
    fn convert_panel(words: &mut [Words], scales: &mut [f32], groups: &mut [Group], elements: &[f32]) {
        let (depth, mut largest) = (elements.len() / LANES, [0; LANES]);
        for (at, group) in groups.iter_mut().enumerate() {
            let count = GROUP.min(depth - at * GROUP);
            for lane in 0..LANES {
                let row = &elements[lane * depth + at * GROUP..][..count];
                group.iter_mut().zip(row).for_each(|(lanes, element)| lanes[lane] = *element);
            }
            group[count..].fill([0.0; LANES]);
            rotate(group);
            raise(&mut largest, group);
        }
        let found = largest.map(RowScale::of);
        scales.copy_from_slice(&found.map(|it| it.scale));
        let factors = found.map(|it| it.factor);
        for (words, group) in words.as_chunks_mut::<{ GROUP / CODES }>().0.iter_mut().zip(&*groups) {
            round(words, group, &factors);
        }
    }
}

simd_dispatch! {
    /// Raises `largest` to the magnitudes in the rotated columns of the [`GROUP`] rows in `elements`.
    fn largest_of_columns(largest: Vec<u32>, elements: &[f32]) -> Vec<u32> {
        let (mut largest, mut group) = (largest, [[0.0; LANES]; GROUP]);
        let panels = (elements.len() / GROUP).div_ceil(LANES);
        for (panel, largest) in largest.as_chunks_mut().0[..panels].iter_mut().enumerate() {
            rotate_columns(&mut group, elements, panel);
            raise(largest, &group);
        }
        largest
    }
}

simd_dispatch! {
    /// Converts the columns of the [`GROUP`] rows in `elements`; `words` has a part of each panel.
    fn convert_columns(words: &mut [&mut [Words]], factors: &[f32], elements: &[f32]) {
        let mut group = [[0.0; LANES]; GROUP];
        let panels = (elements.len() / GROUP).div_ceil(LANES);
        for (panel, (words, factors)) in words[..panels].iter_mut().zip(factors.as_chunks().0).enumerate() {
            rotate_columns(&mut group, elements, panel);
            round(words, &group, factors);
        }
    }
}

simd_dispatch! {
    fn totals(panel: &[Words]) -> [i32; LANES] {
        let mut totals = [0; LANES];
        for words in panel {
            for (total, word) in totals.iter_mut().zip(words.0) {
                *total += (0..CODES).map(|at| code(word, at)).sum::<i32>();
            }
        }
        totals
    }
}

/// Returns the code with the index `at` in `word`.
#[inline(always)]
pub(super) fn code(word: u32, at: usize) -> i32 {
    (word << (24 - 8 * at)).cast_signed() >> 24
}

/// Sets `group` to the rotated columns of `panel` in the [`GROUP`] rows of `elements`.
#[inline(always)]
fn rotate_columns(group: &mut Group, elements: &[f32], panel: usize) {
    for (lanes, row) in group.iter_mut().zip(elements.chunks_exact(elements.len() / GROUP)) {
        let row = &row[panel * LANES..];
        *lanes = match row.first_chunk() {
            Some(whole) => *whole,
            None => from_fn(|lane| row.get(lane).copied().unwrap_or(0.0)),
        };
    }
    rotate(group);
}

#[inline(always)]
fn rotate(group: &mut Group) {
    for first in 0..8 {
        rotate_eight(group, 8 * first, 1);
    }
    for first in 0..8 {
        rotate_eight(group, first, 8);
    }
}

/// Computes three stages of the transform on eight elements, which stay in registers.
#[inline(always)]
fn rotate_eight(group: &mut Group, first: usize, stride: usize) {
    for lane in 0..LANES {
        let [a, b, c, d, e, f, g, h] = from_fn(|i| group[first + i * stride][lane]);
        let [a, b, c, d, e, f, g, h] = [a + b, a - b, c + d, c - d, e + f, e - f, g + h, g - h];
        let [a, b, c, d, e, f, g, h] = [a + c, b + d, a - c, b - d, e + g, f + h, e - g, f - h];
        let rotated = [a + e, b + f, c + g, d + h, a - e, b - f, c - g, d - h];
        for (i, value) in rotated.into_iter().enumerate() {
            group[first + i * stride][lane] = value;
        }
    }
}

#[inline(always)]
fn raise(largest: &mut [u32; LANES], group: &Group) {
    for lanes in group {
        largest.iter_mut().zip(lanes).for_each(|(it, value)| *it = magnitude(*value).max(*it));
    }
}

#[inline(always)]
fn round(words: &mut [Words], group: &Group, factors: &[f32; LANES]) {
    for (words, four) in words.iter_mut().zip(group.as_chunks::<CODES>().0) {
        for (lane, (word, factor)) in words.0.iter_mut().zip(factors).enumerate() {
            let byte = |at: usize| (four[at][lane] * factor + ROUNDING).to_bits() & 0xff;
            let codes = byte(0) | byte(1) << 8 | byte(2) << 16 | byte(3) << 24;
            *word = if *factor == 0.0 { 0 } else { codes };
        }
    }
}
