//! A small right factor, packed completely for several GEMMs on one core.

use std::ops::Range;

use half::bf16;

use super::kernel::{COLUMNS, LeftRows, MicroKernel, ROWS, Target};
use super::pack;
use crate::tensor::element::Element;

/// A packed matrix `[depth, columns]`.
#[derive(Debug, Default)]
pub(super) struct Panels {
    elements: Vec<bf16>,
    columns: usize,
    depth: usize,
}

/// Rows of a left factor, `stride` elements apart.
#[derive(Clone, Copy)]
pub(super) struct Rows<'a> {
    pub(super) elements: &'a [bf16],
    pub(super) stride: usize,
    pub(super) count: usize,
}

impl Panels {
    /// Packs `wᵀ`; `w` is given as rows of `depth` elements.
    pub(super) fn pack_columns<N: Element>(&mut self, w: &[N], depth: usize) {
        let panels = self.shape(w.len() / depth, depth);
        pack::columns(panels, w, depth);
    }

    /// Packs the columns `columns` of `w`, which is given as rows of `stride` elements. Rows of
    /// zeros are added up to `depth`.
    pub(super) fn pack_rows<N: Element>(
        &mut self,
        w: &[N],
        (stride, depth): (usize, usize),
        columns: &Range<usize>,
    ) {
        let panels = self.shape(columns.len(), depth);
        pack::rows(panels, w, (stride, depth), columns);
    }

    fn shape(&mut self, columns: usize, depth: usize) -> &mut [bf16] {
        (self.columns, self.depth) = (columns, depth);
        scratch(&mut self.elements, pack::packed_len(columns, depth))
    }

    /// Returns panel `index` and its padded number of columns.
    pub(super) fn panel(&self, index: usize) -> (&[bf16], usize) {
        let (begin, filled) = pack::panel(self.columns, self.depth, index);
        (&self.elements[begin..begin + filled * self.depth.next_multiple_of(2)], filled)
    }

    /// Multiplies `left` by the columns `columns` of the rows `depths`. The result is written to
    /// `out`, rows of `stride` elements, or added to it. `columns` starts at a panel and `depths`
    /// at a pair. If the number of rows is odd, the second element of the last pair is zero.
    pub(super) fn matmul<N: Element>(
        &self,
        left: Rows<'_>,
        (columns, depths): (Range<usize>, Range<usize>),
        (out, stride): (&mut [N], usize),
        add: bool,
    ) {
        assert!(columns.start.is_multiple_of(COLUMNS) && depths.start.is_multiple_of(2));
        let pairs = depths.len().div_ceil(2);
        let mut work = MicroKernel::begin();
        for from in columns.clone().step_by(COLUMNS) {
            let (panel, filled) = self.panel(from / COLUMNS);
            let panel = &panel[depths.start * filled..][..2 * pairs * filled];
            let width = COLUMNS.min(columns.end - from);
            for row in (0..left.count).step_by(ROWS) {
                let elements = &left.elements[row * left.stride..];
                let out = &mut out[row * stride + from - columns.start..];
                let mut target = Target::of(out, stride, width, add);
                let rows = LeftRows { elements, stride: left.stride, pairs };
                work.load_rows(ROWS.min(left.count - row), [Some(rows), None]);
                work.tile(filled, [panel, &[]], &mut target);
            }
        }
    }

    /// Does the same as [`Self::matmul`] for all columns and rows. Each block of rows of `left` passes
    /// all panels, so it is loaded once.
    pub(super) fn matmul_whole<N: Element>(
        &self,
        left: Rows<'_>,
        (out, stride): (&mut [N], usize),
        add: bool,
    ) {
        let (mut work, pairs) = (MicroKernel::begin(), self.depth.div_ceil(2));
        for row in (0..left.count).step_by(ROWS) {
            let elements = &left.elements[row * left.stride..];
            let rows = LeftRows { elements, stride: left.stride, pairs };
            work.load_rows(ROWS.min(left.count - row), [Some(rows), None]);
            for from in (0..self.columns).step_by(COLUMNS) {
                let (panel, filled) = self.panel(from / COLUMNS);
                let (out, width) =
                    (&mut out[row * stride + from..], COLUMNS.min(self.columns - from));
                work.tile(filled, [panel, &[]], &mut Target::of(out, stride, width, add));
            }
        }
    }
}

/// Returns `count` elements of `buffer`, with unspecified values. A buffer that is too small is
/// replaced by one with exactly `count` elements.
pub(super) fn scratch(buffer: &mut Vec<bf16>, count: usize) -> &mut [bf16] {
    if buffer.len() < count {
        *buffer = vec![bf16::ZERO; count];
    }
    &mut buffer[..count]
}
