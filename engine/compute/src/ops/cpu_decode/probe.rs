//! A small case for every kernel, by which an instruction set is compared with the portable one.

use half::{bf16, f16};

use super::dots::Dots;
use super::grid::Grid;
use super::integer::{Lookahead, Sums};
use super::kernels::Kernels;
use super::mix::Mix;
use super::rounded::{Rounded, round};
use crate::quant::panels::format::{FACTORS, FORMATS, GROUP, Panel};

/// Returns the bits of the results of all `kernels`.
pub(super) fn results(kernels: &Kernels) -> Vec<u32> {
    const WIDTH: usize = 256;
    const ROWS: usize = 12;
    const OUTS: usize = 19;
    let noise = |i: usize| ((i * i + 1) as u32).wrapping_mul(0x9e37_79b9);
    let numbers: Vec<f32> = (0..OUTS * WIDTH).map(|i| noise(i) as i32 as f32 * 1e-9).collect();
    let f16s: Vec<f16> = numbers.iter().copied().map(f16::from_f32).collect();
    let bf16s: Vec<bf16> = numbers.iter().copied().map(bf16::from_f32).collect();
    let mut results = Vec::new();

    let mut x = [Rounded::default(); 2 * WIDTH / GROUP];
    round(&mut x, &numbers[..2 * WIDTH], WIDTH, 0);
    for (index, format) in FORMATS.iter().enumerate() {
        let mut bytes = (0..).map(|i| (noise(i) >> 24) as u8);
        let mut sections =
            format.section_bytes(WIDTH).map(|size| Vec::from_iter(bytes.by_ref().take(size)));
        for (to, factor) in sections[FACTORS].as_chunks_mut::<2>().0.iter_mut().zip(&f16s) {
            to.copy_from_slice(&factor.to_le_bytes());
        }
        let panel = Panel(sections.each_ref().map(Vec::as_slice));
        // One row has a loop of its own.
        for rows in [1, 2] {
            let (sums, others) =
                (&mut [Sums::default(); 2][..rows], &mut [Lookahead::new(&[], 1); 2]);
            // SAFETY: `Kernels` exist only for instructions that the CPU has.
            unsafe { (kernels.integer)(index, &panel, &x, sums, others) };
            results.extend(sums.as_flattened());
        }
    }

    // Every size of tile, with rows and columns left over.
    for rows in [2, 3, 4, 11] {
        let mut y = [[0.0; ROWS * OUTS]; 3];
        let (x, w) = (&numbers[WIDTH..][..rows * OUTS], ..OUTS * OUTS);
        let m = &numbers[w];
        let mix = Mix { c: x, c_stride: OUTS, m, rows, columns: OUTS, ahead: [0; 2] };
        // SAFETY: `y` has `rows` rows of `OUTS` elements.
        unsafe {
            (kernels.dots_f32)(&Dots::whole(x, m, OUTS), Grid::new(&mut y[0], OUTS));
            (kernels.dots_f16)(&Dots::whole(x, &f16s[w], OUTS), Grid::new(&mut y[2], OUTS));
            (kernels.dots_bf16)(&Dots::whole(x, &bf16s[w], OUTS), Grid::new(&mut y[1], OUTS));
            (kernels.mix)(&mix, Grid::new(&mut y[0], OUTS));
        }
        results.extend(y.as_flattened());
    }
    results.into_iter().map(f32::to_bits).collect()
}
