//! Blocks of ggml, rearranged so that each lane of a vector register belongs to another row.
//!
//! A panel is 16 rows, a group 32 of its columns, and a block one or eight groups. The matrix is
//! stored in sections, each with its part of all groups, panel by panel:
//!
//! ```text
//!   factors   for a block  16 × f16 │ 16 × f16     of scales and, in some formats, of minima
//!   scales    for a group  16 × u8  │ 16 × u8      k-quants only
//!   line 0    for a group  16 × 4 bytes            each byte has bits of several codes
//!   line 1, …                                      one line for each bit of a code
//! ```
//!
//! A product in `ops/cpu_decode` never adds across lanes, and reads all sections side by side, which
//! a core does about 1.5 times as fast as one stream. Codes and scales keep their values, and take at
//! most 4 % more memory than in the file.

mod block;
pub(crate) mod format;

use std::array::from_fn;
use std::fmt;

use rayon::prelude::*;

use self::block::Block;
use self::format::{FORMATS, Format, GROUP, LINE, PANEL_ROWS, Panel, SECTIONS, with_format};
use super::{GgufBlocks, QuantizedStorage, check_range};
use crate::memory::HugeBytes;
use crate::tensor::simd::simd_dispatch;
use crate::{EngineError, Result};

/// A matrix in panels. The last panel is filled up with rows of zeros.
pub struct Panels {
    /// Index in [`FORMATS`].
    format: usize,
    bytes: HugeBytes,
    /// Where each section starts, and the bytes of a panel in it.
    starts: [usize; SECTIONS],
    sizes: [usize; SECTIONS],
    rows: usize,
    width: usize,
}

/// Returns the bytes of a section with `panels` parts of `size` bytes. It has an odd number of cache
/// lines, so that the streams do not compete for one set of the cache.
fn section_bytes(panels: usize, size: usize) -> usize {
    if size == 0 { 0 } else { ((panels * size).div_ceil(LINE) | 1) * LINE }
}

impl Panels {
    /// Rearranges `blocks` in parallel. Returns `None` for an empty matrix and for formats without
    /// panels, such as F16.
    pub(crate) fn new(blocks: &GgufBlocks) -> Option<Self> {
        let format = FORMATS.iter().position(|format| format.kind == blocks.kind())?;
        let (rows, width) = (blocks.count() > 0).then(|| blocks.dims2())?;
        let (count, sizes) = (rows.div_ceil(PANEL_ROWS), FORMATS[format].section_bytes(width));
        let sections = sizes.map(|size| section_bytes(count, size));
        let starts = from_fn(|section| sections[..section].iter().sum());
        let mut bytes = HugeBytes::zeros(sections.iter().sum());
        let mut rest = &mut *bytes;
        let mut sections = sections.map(|bytes| cut(&mut rest, bytes));
        let panels = (0..count).map(|_| Panel(from_fn(|at| cut(&mut sections[at], sizes[at]))));
        let row_bytes = blocks.bytes() / rows;
        let sources = blocks.as_bytes().par_chunks(PANEL_ROWS * row_bytes);
        let pairs = sources.zip(panels.collect::<Vec<_>>());
        pairs.for_each(|(rows, mut panel)| fill(format, &mut panel, rows, row_bytes));
        Some(Self { format, bytes, starts, sizes, rows, width })
    }

    /// Returns the index of the format in [`FORMATS`].
    pub(crate) fn format(&self) -> usize {
        self.format
    }

    /// Returns the panel that has the row `row`.
    #[inline]
    pub(crate) fn panel_of(&self, row: usize) -> Panel<&[u8]> {
        // With `from_fn`, each panel costs a call and a copy.
        let mut panel = Panel([&[][..]; SECTIONS]);
        for ((section, start), size) in panel.0.iter_mut().zip(&self.starts).zip(&self.sizes) {
            *section = &self.bytes[start + row / PANEL_ROWS * size..][..*size];
        }
        panel
    }
}

/// Removes the first `count` of `bytes` and returns them.
fn cut<'a>(bytes: &mut &'a mut [u8], count: usize) -> &'a mut [u8] {
    let (first, rest) = std::mem::take(bytes).split_at_mut(count);
    *bytes = rest;
    first
}

simd_dispatch! {
    fn fill(format: usize, panel: &mut Panel<&mut [u8]>, rows: &[u8], row_bytes: usize) {
        let mut block = Block::default();
        with_format!(format, F => {
            let format: Format = const { FORMATS[F] };
            let size = format.kind.type_size();
            for (row, bytes) in rows.chunks_exact(row_bytes).enumerate() {
                for (index, bytes) in bytes.chunks_exact(size).enumerate() {
                    block.parse(format, bytes);
                    block.store::<F>(panel, index, row);
                }
            }
        });
    }
}

fn dequantize_row<const F: usize>(panel: &Panel<&[u8]>, row: usize, out: &mut [f32]) {
    let (format, mut block) = (const { FORMATS[F] }, Block::default());
    for (index, out) in out.chunks_exact_mut(format.groups() * GROUP).enumerate() {
        block.load::<F>(panel, index, row);
        block.dequantize(format, out);
    }
}

impl QuantizedStorage for Panels {
    fn count(&self) -> usize {
        self.rows * self.width
    }

    fn bytes(&self) -> usize {
        self.bytes.len()
    }

    fn dequantize_into(&self, from: usize, out: &mut [f32]) -> Result<()> {
        check_range(self.count(), from, out.len())?;
        if !from.is_multiple_of(self.width) || !out.len().is_multiple_of(self.width) {
            return Err(EngineError::internal("panels: the range splits a row"));
        }
        for (row, out) in (from / self.width..).zip(out.chunks_exact_mut(self.width)) {
            let panel = self.panel_of(row);
            with_format!(self.format, F => dequantize_row::<F>(&panel, row % PANEL_ROWS, out));
        }
        Ok(())
    }

    fn as_panels(&self) -> Option<&Panels> {
        Some(self)
    }
}

impl fmt::Debug for Panels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Panels({:?}, {} × {})", FORMATS[self.format].kind, self.rows, self.width)
    }
}
