//! Micro-kernel for AMX tiles (Intel Advanced Matrix Extensions). An AMX tile holds 16 × 16 sums;
//! the kernel uses two rows of three and advances by 32 elements along the summed dimension.
//!
//! AMX tiles are loaded by rows with a stride, so both factors are read in place. The remainder of
//! the summed dimension is copied and padded with zeros.

use std::arch::asm;
use std::ptr;
use std::sync::OnceLock;

use half::bf16;

use super::{COLUMNS, LANES, ROWS, Strip, Sums};

/// Rows of an AMX tile.
const TILE_ROWS: usize = 16;
/// bf16 elements per row of an AMX tile; `PAIRS` counts them in pairs.
pub(super) const TILE_DEPTH: usize = 32;
const PAIRS: usize = TILE_DEPTH / 2;

/// Bytes of the L1 data cache (48 KiB) that the rows of a left factor may occupy.
const L1_BYTES: usize = 40 << 10;

/// Returns whether the CPU has AMX and the system lets this process use it.
pub(super) fn is_supported() -> bool {
    static SUPPORTED: OnceLock<bool> = OnceLock::new();
    *SUPPORTED.get_or_init(|| cpu_has_amx() && request_permission())
}

fn cpu_has_amx() -> bool {
    const TILES: u32 = 1 << 24;
    const BF16: u32 = 1 << 22;
    std::arch::x86_64::__cpuid_count(7, 0).edx & (TILES | BF16) == TILES | BF16
        && crate::isa::has_features!("avx512f")
}

/// Requests AMX from Linux, which saves the tiles only for processes that ask
/// (`ARCH_REQ_XCOMP_PERM`). One request covers all threads.
#[expect(unsafe_code, reason = "a system call without a safe form")]
fn request_permission() -> bool {
    const ARCH_REQ_XCOMP_PERM: i32 = 0x1023;
    const XFEATURE_XTILEDATA: u64 = 18;
    // SAFETY: the call changes no memory.
    unsafe { libc::syscall(libc::SYS_arch_prctl, ARCH_REQ_XCOMP_PERM, XFEATURE_XTILEDATA) == 0 }
}

/// Operand of `LDTILECFG`: the shapes of the eight AMX tiles.
#[repr(C, align(64))]
struct TileConfig {
    palette: u8,
    start_row: u8,
    reserved: [u8; 14],
    row_bytes: [u16; 16],
    rows: [u8; 16],
}

impl TileConfig {
    /// Returns the shapes for `rows` rows of sums and left factor. Tiles of the right factor are
    /// always full.
    fn of(rows: usize) -> Self {
        let mut shapes =
            Self { palette: 1, start_row: 0, reserved: [0; 14], row_bytes: [0; 16], rows: [0; 16] };
        shapes.row_bytes[..8].fill(64);
        shapes.rows[..8].fill(TILE_ROWS as u8);
        if rows < TILE_ROWS {
            shapes.rows[..3].fill(rows as u8);
            shapes.rows[6] = rows as u8;
        }
        shapes
    }
}

/// Steps of [`TILE_DEPTH`] elements along the summed dimension. The assembly reads the fields by offset.
#[repr(C)]
#[derive(Clone, Copy)]
struct Run {
    left: *const bf16,
    /// Bytes between two rows of `left`.
    stride: usize,
    panel: *const bf16,
    steps: usize,
}

/// The remainder of a strip along the summed dimension, padded with zeros.
#[repr(align(64))]
struct Remainder {
    left: [[bf16; TILE_DEPTH]; ROWS],
    panel: [bf16; TILE_DEPTH * COLUMNS],
}

impl Remainder {
    fn of(strip: &Strip<'_>, from: usize, rows: usize, registers: usize) -> Self {
        let mut rest = Self {
            left: [[bf16::ZERO; TILE_DEPTH]; ROWS],
            panel: [bf16::ZERO; TILE_DEPTH * COLUMNS],
        };
        let done = strip.left.pairs / PAIRS * PAIRS;
        let elements = 2 * (strip.left.pairs - done);
        for (row, to) in rest.left[..rows].iter_mut().enumerate() {
            let at = (from + row) * strip.left.stride + 2 * done;
            to[..elements].copy_from_slice(&strip.left.elements[at..at + elements]);
        }
        let (done, elements) = (2 * done * registers * LANES, elements * registers * LANES);
        rest.panel[..elements].copy_from_slice(&strip.panel[done..done + elements]);
        rest
    }
}

/// Configures the AMX tiles of this thread for [`sums`].
///
/// # Safety
/// The CPU must have AMX ([`is_supported`]).
#[expect(unsafe_code, reason = "instructions that not every machine has")]
pub(super) unsafe fn configure_tiles() {
    // SAFETY: guaranteed by the caller.
    unsafe { shape(&TileConfig::of(TILE_ROWS)) }
}

/// # Safety
/// As [`configure_tiles`].
#[expect(unsafe_code, reason = "instructions that not every machine has")]
unsafe fn shape(shapes: &TileConfig) {
    // SAFETY: the CPU has AMX, and no other code uses the tiles.
    unsafe {
        asm!("ldtilecfg [{}]", in(reg) shapes, options(nostack));
    }
}

/// Releases the AMX tiles, so that a context switch need not save them.
///
/// # Safety
/// As [`configure_tiles`].
#[expect(unsafe_code, reason = "instructions that not every machine has")]
pub(super) unsafe fn release_tiles() {
    // SAFETY: guaranteed by the caller.
    unsafe {
        asm!("tilerelease", options(nostack));
    }
}

/// Computes the first `rows` of `sums`.
///
/// # Safety
/// The thread must be between [`configure_tiles`] and [`release_tiles`], and the strips must cover `rows` and
/// `registers`.
#[expect(unsafe_code, reason = "instructions that not every machine has")]
pub(super) unsafe fn sums(rows: usize, registers: usize, strips: &[Strip<'_>], sums: &mut Sums) {
    let mut from = 0;
    while from < rows {
        let here = if rows - from == ROWS { ROWS } else { TILE_ROWS.min(rows - from) };
        if here < TILE_ROWS {
            // SAFETY: the CPU has AMX, as the caller guarantees.
            unsafe { shape(&TileConfig::of(here)) };
        }
        // SAFETY: as guaranteed by the caller; the tiles have the shape of these rows.
        unsafe { block((from, here), registers, strips, &mut sums.0[from..from + here]) };
        if here < TILE_ROWS {
            // SAFETY: as above.
            unsafe { configure_tiles() };
        }
        from += here;
    }
}

/// Computes rows `from..from + rows` of an output tile: at most [`TILE_ROWS`], or all.
///
/// # Safety
/// As [`sums`], with tiles of the shape of `rows`.
#[expect(unsafe_code, reason = "instructions that not every machine has")]
unsafe fn block(
    (from, rows): (usize, usize),
    registers: usize,
    strips: &[Strip<'_>],
    sums: &mut [[f32; COLUMNS]],
) {
    let rest = |strip: &Strip<'_>| {
        let any = !strip.left.pairs.is_multiple_of(PAIRS);
        any.then(|| Remainder::of(strip, from, rows, registers))
    };
    // An output tile is the sum of one or two matrix products.
    let rests = [strips.first().and_then(rest), strips.get(1).and_then(rest)];
    let mut runs = [Run { left: ptr::null(), stride: 0, panel: ptr::null(), steps: 0 }; 4];
    let mut count = 0;
    let mut add = |left: &[bf16], stride: usize, panel: &[bf16], steps: usize| {
        if steps > 0 {
            let (left, panel) = (left.as_ptr(), panel.as_ptr());
            runs[count] = Run { left, stride: 2 * stride, panel, steps };
            count += 1;
        }
    };
    for (strip, rest) in strips.iter().zip(&rests) {
        add(
            &strip.left.elements[from * strip.left.stride..],
            strip.left.stride,
            strip.panel,
            strip.left.pairs / PAIRS,
        );
        if let Some(Remainder { left, panel }) = rest {
            add(left.as_flattened(), TILE_DEPTH, panel, 1);
        }
    }
    let runs = &runs[..count];
    let deep: usize = strips.iter().map(|strip| 2 * strip.left.pairs).sum();
    let rows_stay = ROWS * deep * size_of::<bf16>() <= L1_BYTES;
    // SAFETY: the CPU has AMX, `MicroKernel` checked the lengths of the slices, and `sums` has every row
    // that is stored.
    unsafe {
        match (rows > TILE_ROWS, registers) {
            (true, 3) if rows_stay => two_by_three_past(runs, sums),
            (true, 3) => two_by_three(runs, sums),
            (true, 2) => two_by_two(runs, sums),
            (true, _) => two_by_one(runs, sums),
            (false, 3) => one_by_three(runs, sums),
            (false, 2) => one_by_two(runs, sums),
            (false, _) => one_by_one(runs, sums),
        }
    }
}

/// Defines a kernel. The arguments are the number of AMX tiles per row, the instructions of one
/// step, and the tiles with the sums of the upper and the lower rows, each with its byte offset in
/// a row.
///
/// In the instructions `{l}` is the first row of the left factor, `{h}` the seventeenth, and rows
/// are `{s}` bytes apart. `{p}` is the first pair of the panel, and pairs are `{w}` bytes apart.
macro_rules! kernel {
    ($name:ident, $registers:literal, [$($step:expr),*], [$(($upper:literal, $u:literal)),*], [$(($lower:literal, $l:literal)),*]) => {
        /// # Safety
        /// The CPU must have AMX, and every run must contain the rows and pairs that are read.
        #[expect(unsafe_code, reason = "the instructions have no safe form")]
        unsafe fn $name(runs: &[Run], sums: &mut [[f32; COLUMNS]]) {
            // SAFETY: guaranteed by the caller. Only `sums` and the named registers are written.
            unsafe {
                asm!(
                    // Uses the operand `{lower}`, which kernels without lower rows do not need.
                    "# {lower}",
                    $(concat!("tilezero tmm", $upper),)*
                    $(concat!("tilezero tmm", $lower),)*
                    "2:",
                    "test {count}, {count}",
                    "jz 4f",
                    "mov {l}, [{run}]",
                    "mov {s}, [{run} + 8]",
                    "mov {p}, [{run} + 16]",
                    "mov {n}, [{run} + 24]",
                    "mov {h}, {s}",
                    "shl {h}, 4",
                    "add {h}, {l}",
                    "3:",
                    $($step,)*
                    "add {l}, 64",
                    "add {h}, 64",
                    "add {p}, {deep}",
                    "dec {n}",
                    "jnz 3b",
                    "add {run}, 32",
                    "dec {count}",
                    "jmp 2b",
                    "4:",
                    $(concat!("tilestored [{upper} + {line} + ", $u, "], tmm", $upper),)*
                    $(concat!("tilestored [{lower} + {line} + ", $l, "], tmm", $lower),)*
                    run = inout(reg) runs.as_ptr() => _,
                    count = inout(reg) runs.len() => _,
                    upper = in(reg) sums.as_mut_ptr(),
                    lower = in(reg) sums.as_mut_ptr().wrapping_add(TILE_ROWS),
                    l = out(reg) _,
                    h = out(reg) _,
                    s = out(reg) _,
                    p = out(reg) _,
                    n = out(reg) _,
                    w = in(reg) $registers * 4 * LANES,
                    deep = const PAIRS * $registers * 4 * LANES,
                    line = in(reg) 4 * COLUMNS,
                    out("tmm0") _, out("tmm1") _, out("tmm2") _, out("tmm3") _,
                    out("tmm4") _, out("tmm5") _, out("tmm6") _, out("tmm7") _,
                    options(nostack),
                );
            }
        }
    };
}

/// Defines the kernel of most output tiles, with the given instruction to load panels.
macro_rules! two_by_three {
    ($name:ident, $load:literal) => {
        kernel!(
            $name,
            3,
            [
                "tileloadd tmm6, [{l} + {s}]",
                concat!($load, " tmm7, [{p} + {w}]"),
                "tdpbf16ps tmm0, tmm6, tmm7",
                concat!($load, " tmm7, [{p} + {w} + 64]"),
                "tdpbf16ps tmm1, tmm6, tmm7",
                concat!($load, " tmm7, [{p} + {w} + 128]"),
                "tdpbf16ps tmm2, tmm6, tmm7",
                "tileloadd tmm6, [{h} + {s}]",
                "tdpbf16ps tmm5, tmm6, tmm7",
                concat!($load, " tmm7, [{p} + {w}]"),
                "tdpbf16ps tmm3, tmm6, tmm7",
                concat!($load, " tmm7, [{p} + {w} + 64]"),
                "tdpbf16ps tmm4, tmm6, tmm7"
            ],
            [("0", "0"), ("1", "64"), ("2", "128")],
            [("3", "0"), ("4", "64"), ("5", "128")]
        );
    };
}
// `tileloaddt1` keeps panels out of the L1 cache. It is used if the rows of the left factor fit
// there, because they are read again.
two_by_three!(two_by_three_past, "tileloaddt1");
two_by_three!(two_by_three, "tileloadd");
kernel!(
    two_by_two,
    2,
    [
        "tileloadd tmm6, [{l} + {s}]",
        "tileloadd tmm7, [{p} + {w}]",
        "tdpbf16ps tmm0, tmm6, tmm7",
        "tileloadd tmm5, [{h} + {s}]",
        "tdpbf16ps tmm3, tmm5, tmm7",
        "tileloadd tmm2, [{p} + {w} + 64]",
        "tdpbf16ps tmm1, tmm6, tmm2",
        "tdpbf16ps tmm4, tmm5, tmm2"
    ],
    [("0", "0"), ("1", "64")],
    [("3", "0"), ("4", "64")]
);
kernel!(
    two_by_one,
    1,
    [
        "tileloadd tmm6, [{l} + {s}]",
        "tileloadd tmm7, [{p} + {w}]",
        "tdpbf16ps tmm0, tmm6, tmm7",
        "tileloadd tmm5, [{h} + {s}]",
        "tdpbf16ps tmm3, tmm5, tmm7"
    ],
    [("0", "0")],
    [("3", "0")]
);
kernel!(
    one_by_three,
    3,
    [
        "tileloadd tmm6, [{l} + {s}]",
        "tileloadd tmm7, [{p} + {w}]",
        "tdpbf16ps tmm0, tmm6, tmm7",
        "tileloadd tmm5, [{p} + {w} + 64]",
        "tdpbf16ps tmm1, tmm6, tmm5",
        "tileloadd tmm4, [{p} + {w} + 128]",
        "tdpbf16ps tmm2, tmm6, tmm4"
    ],
    [("0", "0"), ("1", "64"), ("2", "128")],
    []
);
kernel!(
    one_by_two,
    2,
    [
        "tileloadd tmm6, [{l} + {s}]",
        "tileloadd tmm7, [{p} + {w}]",
        "tdpbf16ps tmm0, tmm6, tmm7",
        "tileloadd tmm5, [{p} + {w} + 64]",
        "tdpbf16ps tmm1, tmm6, tmm5"
    ],
    [("0", "0"), ("1", "64")],
    []
);
kernel!(
    one_by_one,
    1,
    ["tileloadd tmm6, [{l} + {s}]", "tileloadd tmm7, [{p} + {w}]", "tdpbf16ps tmm0, tmm6, tmm7"],
    [("0", "0")],
    []
);
