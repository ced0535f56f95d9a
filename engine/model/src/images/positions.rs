//! Positions along three axes: time, row and column (M-RoPE, arXiv 2409.12191).
//!
//! Text has one position on all axes. An image at `p` has `(p, p + row, p + column)`, and the text after
//! it continues at `p + max(rows, columns)`.

use fleetune_compute::ops::{Frequencies, Rotary};
use fleetune_data::tokens::ImageRun;
use fleetune_spec::vision::{RopeAxes, Size};

use super::InputPart;

/// Returns the columns and rows of the tokens of a run's image, which is one view.
fn grid(run: &ImageRun) -> Size {
    let layout = run.image.layout();
    layout.token_grid(&layout.views[0])
}

/// Returns by how much positions fall behind the indices of tokens after a run.
fn lag(run: &ImageRun) -> usize {
    let grid = grid(run);
    if run.rows().end == grid.area() { grid.area() - grid.width.max(grid.height) } else { 0 }
}

fn positions(part: &InputPart<'_>) -> Vec<[usize; 3]> {
    let (start, mut behind) =
        (part.before.len(), part.before.image_runs().iter().map(lag).sum::<usize>());
    let mut all = Vec::with_capacity(part.tokens.len());
    let text = |all: &mut Vec<_>, end, behind| {
        all.extend((all.len()..end).map(|at| [start + at - behind; 3]));
    };
    for run in part.tokens.image_runs() {
        text(&mut all, run.tokens.start, behind);
        let first = start + run.tokens.start - run.first_row - behind;
        let columns = grid(run).width;
        all.extend(run.rows().map(|row| [first, first + row / columns, first + row % columns]));
        behind += lag(run);
    }
    text(&mut all, part.tokens.len(), behind);
    all
}

/// Returns the angles of the tokens of `parts`. Those of text before any image have the bits of
/// [`Rotary::of_parts`].
pub(crate) fn rotary_of_axes(
    frequencies: &Frequencies,
    axes: RopeAxes,
    parts: &[InputPart<'_>],
) -> Rotary {
    let half = frequencies.inverse.len();
    let along = [0, 1, 2].map(|axis| {
        let each = parts.iter().flat_map(|part| {
            positions(part).into_iter().map(move |at| (at[axis]..at[axis] + 1, part.length))
        });
        Rotary::of_parts(frequencies, each)
    });
    let (cos, sin) = (0..along[0].cos.len())
        .map(|at| (&along[axes.axis_of(at % half)], at))
        .map(|(rotary, at)| (rotary.cos[at], rotary.sin[at]))
        .unzip();
    Rotary::of(cos, sin, half, frequencies.head_dim)
}
