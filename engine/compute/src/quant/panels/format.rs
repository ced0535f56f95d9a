//! The block formats of ggml as data: widths of codes, kinds of scales, and offsets in a panel.

use candle_core::quantized::GgmlDType;

/// Rows of a matrix that a panel interleaves.
pub(crate) const PANEL_ROWS: usize = 16;
/// Consecutive weights of a row that are unpacked together.
pub(crate) const GROUP: usize = 32;
/// Words of four codes in a group.
pub(crate) const STEPS: usize = GROUP / 4;
/// Bytes of a line: one 32-bit word for each row of a panel.
pub(crate) const LINE: usize = 4 * PANEL_ROWS;

/// Indexes of the sections; there are up to eight of lines.
pub(crate) const FACTORS: usize = 0;
pub(crate) const SCALES: usize = 1;
pub(crate) const LINES: usize = 2;
pub(crate) const SECTIONS: usize = LINES + 8;

/// The bytes of one panel in each section.
pub(crate) struct Panel<Bytes>(pub(crate) [Bytes; SECTIONS]);

/// How the factors of a block, which are f16, give the scale and the minimum of a weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scales {
    /// A block is one group, and its factors are the scale and the minimum.
    Block,
    /// Each of eight groups has a byte for the scale and one for the negated minimum.
    Groups,
    /// Each half of a group has a signed byte for the scale.
    Halves,
    /// Each half of a group has a nibble for the scale and one for the negated minimum.
    HalfNibbles,
}

/// A block format, in which a weight is `scale · (code − zero) + minimum`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Format {
    pub(crate) kind: GgmlDType,
    /// Bits of a code in its lower and its upper plane, which a file stores apart.
    pub(crate) planes: [usize; 2],
    /// The code of zero. Formats in which it is 0 have a minimum.
    pub(crate) zero: u8,
    pub(crate) scales: Scales,
}

/// Some neighbouring bits of each of the four codes in a word.
#[derive(Clone, Copy)]
pub(crate) struct Piece {
    /// The line of the group that has them.
    pub(crate) line: usize,
    /// The position of the lowest of them in a byte of that line, and in the code.
    pub(crate) stored: u32,
    pub(crate) in_code: u32,
    /// As many ones as there are bits, at the low end of each byte.
    pub(crate) mask: u32,
}

pub(crate) const FORMATS: [Format; 10] = [
    Format { kind: GgmlDType::Q4_0, planes: [4, 0], zero: 8, scales: Scales::Block },
    Format { kind: GgmlDType::Q4_1, planes: [4, 0], zero: 0, scales: Scales::Block },
    Format { kind: GgmlDType::Q5_0, planes: [4, 1], zero: 16, scales: Scales::Block },
    Format { kind: GgmlDType::Q5_1, planes: [4, 1], zero: 0, scales: Scales::Block },
    Format { kind: GgmlDType::Q8_0, planes: [8, 0], zero: 128, scales: Scales::Block },
    Format { kind: GgmlDType::Q2K, planes: [2, 0], zero: 0, scales: Scales::HalfNibbles },
    Format { kind: GgmlDType::Q3K, planes: [2, 1], zero: 4, scales: Scales::Halves },
    Format { kind: GgmlDType::Q4K, planes: [4, 0], zero: 0, scales: Scales::Groups },
    Format { kind: GgmlDType::Q5K, planes: [4, 1], zero: 0, scales: Scales::Groups },
    Format { kind: GgmlDType::Q6K, planes: [4, 2], zero: 32, scales: Scales::Halves },
];

/// Evaluates an expression with an index of [`FORMATS`] as a constant.
macro_rules! with_format {
    ($index:expr, $F:ident => $call:expr) => {
        with_format!($index, $F => $call, 0 1 2 3 4 5 6 7 8 9)
    };
    ($index:expr, $F:ident => $call:expr, $($each:literal)*) => {
        match $index {
            $($each => {
                const $F: usize = $each;
                $call
            })*
            _ => unreachable!("an index of FORMATS"),
        }
    };
}
pub(crate) use with_format;

/// Runs a block with each step of a group in `FORMATS[F]` and each [`Piece`] of its codes, both as
/// constants. The compiler does not unroll and fold such loops for every format.
macro_rules! for_each_piece {
    ($F:ident, $step:ident, $piece:ident => $body:block) => {
        for_each_piece!($F, $step, $piece => $body, steps 0 1 2 3 4 5 6 7)
    };
    ($F:ident, $step:ident, $piece:ident => $body:block, steps $($each:literal)*) => {$(
        for_each_piece!($F, $step, $piece => $body, step $each pieces 0 1 2);
    )*};
    ($F:ident, $step:ident, $piece:ident => $body:block, step $each:literal pieces $($index:literal)*) => {$(
        if let Some($piece) = const { FORMATS[$F].piece($each, $index) } {
            let $step: usize = $each;
            $body
        }
    )*};
}
pub(crate) use for_each_piece;

impl Format {
    pub(crate) const fn bits(self) -> usize {
        self.planes[0] + self.planes[1]
    }

    pub(crate) const fn has_minimum(self) -> bool {
        self.zero == 0
    }

    /// Returns the number of groups in a block.
    pub(crate) const fn groups(self) -> usize {
        if matches!(self.scales, Scales::Block) { 1 } else { 8 }
    }

    /// Returns the bytes of the factors of a panel's block.
    pub(crate) const fn factor_bytes(self) -> usize {
        if self.has_minimum() { 4 * PANEL_ROWS } else { 2 * PANEL_ROWS }
    }

    /// Returns the bytes of the scales of a panel's group.
    pub(crate) const fn scale_bytes(self) -> usize {
        if matches!(self.scales, Scales::Block) { 0 } else { 2 * PANEL_ROWS }
    }

    /// Returns the bytes that a panel of `width` columns has in each section.
    pub(crate) fn section_bytes(self, width: usize) -> [usize; SECTIONS] {
        let groups = width / GROUP;
        std::array::from_fn(|section| match section {
            FACTORS => groups / self.groups() * self.factor_bytes(),
            SCALES => groups * self.scale_bytes(),
            _ if section - LINES < self.bits() => groups * LINE,
            _ => 0,
        })
    }

    /// Returns where a group has the piece `index` of the codes of a step, which have up to three.
    pub(crate) const fn piece(self, step: usize, index: usize) -> Option<Piece> {
        let (line, stored, in_code, bits) = match (self.bits(), step, index) {
            // Six steps are whole in a line each, and the other two fill the bits above them. That
            // takes 22 instructions to unpack, where two planes take 34.
            (6, ..6, 0) => (step, 0, 0, 6),
            (6, 6.., _) => ((step - 6) * 3 + index, 6, 2 * index, 2),
            (6, _, _) | (_, _, 2..) => return None,
            // A piece for each plane, which takes a line for each of its bits.
            _ => {
                let (bits, below) = (self.planes[index], index * self.planes[0]);
                (below + step * bits / 8, step * bits % 8, below, bits)
            }
        };
        if bits == 0 {
            return None;
        }
        let mask = 0x0101_0101 * ((1 << bits) - 1);
        Some(Piece { line, stored: stored as u32, in_code: in_code as u32, mask })
    }
}
