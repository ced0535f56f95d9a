//! Blocks of ggml, rearranged so that each lane of a vector register belongs to another row.
//!
//! ```text
//!   matrix   panel of rows 0–15 │ panel of rows 16–31 │ …
//!   panel    block │ block │ …                       along the rows
//!   block    16 × f16 │ 16 × f16 │ group │ …         factors of scales and minima; 1 or 8 groups
//!   group    16 × u8 │ 16 × u8 │ line │ …            scales (k-quants only); one line per bit
//!   line     16 × 4 bytes                            each byte has bits of several codes
//! ```
//!
//! A product in `ops/cpu_decode` then reads memory in order and never adds across lanes. Codes and
//! scales keep their values, and take at most 4 % more memory than in the file.

mod block;
pub(crate) mod format;

use std::fmt;

use rayon::prelude::*;

use self::block::Block;
use self::format::{FORMATS, GROUP, PANEL_ROWS, with_format};
use super::{GgufBlocks, QuantizedStorage, check_range};
use crate::tensor::simd::simd_dispatch;
use crate::{EngineError, Result};

/// A matrix in panels. The last panel is filled up with rows of zeros.
pub struct Panels {
    /// Index in [`FORMATS`].
    format: usize,
    bytes: Vec<u8>,
    rows: usize,
    width: usize,
}

impl Panels {
    /// Rearranges `blocks` in parallel. Returns `None` for an empty
    /// matrix and for formats without panels, such as F16.
    pub(crate) fn new(blocks: &GgufBlocks) -> Option<Self> {
        let format = FORMATS.iter().position(|format| format.kind == blocks.kind())?;
        let (rows, width) = Some(blocks.dims2()).filter(|_| blocks.count() > 0)?;
        let mut panels = Self { format, bytes: Vec::new(), rows, width };
        let panel_bytes = panels.panel_bytes();
        panels.bytes = vec![0; rows.div_ceil(PANEL_ROWS) * panel_bytes];
        let row_bytes = blocks.bytes() / rows;
        let sources = blocks.as_bytes().par_chunks(PANEL_ROWS * row_bytes);
        let pairs = panels.bytes.par_chunks_mut(panel_bytes).zip(sources);
        pairs.for_each(|(panel, rows)| fill(format, panel, rows, row_bytes));
        Some(panels)
    }

    /// Returns the index of the format in [`FORMATS`].
    pub(crate) fn format(&self) -> usize {
        self.format
    }

    fn panel_bytes(&self) -> usize {
        let format = FORMATS[self.format];
        self.width / (format.groups() * GROUP) * format.block_bytes()
    }

    /// Returns the panel that has the row `row`.
    pub(crate) fn panel_of(&self, row: usize) -> &[u8] {
        let bytes = self.panel_bytes();
        &self.bytes[row / PANEL_ROWS * bytes..][..bytes]
    }
}

simd_dispatch! {
    fn fill(format: usize, panel: &mut [u8], rows: &[u8], row_bytes: usize) {
        let mut block = Block::default();
        with_format!(format, F => {
            let format = const { FORMATS[F] };
            let size = format.kind.type_size();
            for (index, to) in panel.chunks_exact_mut(format.block_bytes()).enumerate() {
                for (row, bytes) in rows.chunks_exact(row_bytes).enumerate() {
                    block.parse(format, &bytes[index * size..][..size]);
                    block.store(format, row, to);
                }
            }
        });
    }
}

fn dequantize_row<const F: usize>(panel: &[u8], row: usize, out: &mut [f32]) {
    let (format, mut block) = (const { FORMATS[F] }, Block::default());
    let outs = out.chunks_exact_mut(format.groups() * GROUP);
    for (from, out) in panel.chunks_exact(format.block_bytes()).zip(outs) {
        block.load(format, row, from);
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
            with_format!(self.format, F => dequantize_row::<F>(panel, row % PANEL_ROWS, out));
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
