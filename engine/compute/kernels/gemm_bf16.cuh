// The parts of a product on tensor cores that gemm_bf16.cu shares with other products.
#pragma once
#include "gemm.cuh"
#include "tensor_core.cuh"

namespace gemm_bf16 {

// Two blocks share a multiprocessor. Without asynchronous copies, one multiplies while the other loads.
constexpr unsigned STEP = 32, STAGES = FP16 ? 2 : 3;

// Two factors and the length of the summed dimension. Rows are `a_stride` and `b_stride` elements apart.
struct Product {
    const bf16* a;
    unsigned a_stride;
    const bf16* b;
    unsigned b_stride, depth;
    // Without fp16, `b` may be an adapter's matrix in f32, which is multiplied by `b_scale` on its way to shared memory.
    bool b_is_f32 = false;
    float b_scale = 1.0f;

    static __device__ Product of(Array a, unsigned a_stride, Array b, unsigned b_stride, unsigned depth, float b_scale = 1.0f) {
        return {a.as<bf16>(), a_stride, b.as<bf16>(), b_stride, depth, b.dtype == F32, b_scale};
    }
};

// A factor's part of one step: SIDE rows and STEP elements of the summed dimension. In a TRANSPOSED matrix the summed
// dimension is that of the rows.
template <int SIDE, bool TRANSPOSED> struct Side {
    static constexpr int COLUMNS = TRANSPOSED ? SIDE : STEP;
    // Chunks of a row, of the tile and of a thread.
    static constexpr unsigned CHUNKS = COLUMNS / 8, ALL = SIDE * STEP / 8, EACH = (ALL + THREADS - 1) / THREADS;
    // With fp16, chunks pass through registers.
    Eight held[EACH];

    // Calls `visit(n, row, chunk)` for each chunk of this thread.
    template <class Visit> static __device__ void each(Visit visit) {
#pragma unroll
        for (unsigned n = 0; n < EACH; n++) {
            unsigned i = n * THREADS + threadIdx.x;
            if (ALL >= THREADS || i < ALL) visit(n, i / CHUNKS, i % CHUNKS);
        }
    }

    // Calls `visit(n, row, chunk, index, inside)` for the part from (at, k) on. `index` is that of the chunk's first element
    // if it is inside the matrix, and else 0.
    template <class Visit>
    static __device__ void each_in(unsigned stride, unsigned at, unsigned k, unsigned length, unsigned depth, Visit visit) {
        each([&](unsigned n, unsigned row, unsigned chunk) {
            unsigned r = (TRANSPOSED ? k : at) + row, c = (TRANSPOSED ? at : k) + chunk * 8;
            bool inside = r < (TRANSPOSED ? depth : length) && c < (TRANSPOSED ? length : depth);
            visit(n, row, chunk, inside ? static_cast<size_t>(r) * stride + c : 0, inside);
        });
    }

    // Starts to copy the part from (at, k) on; zeros beyond the end of the matrix.
    __device__ void start(bf16* to, const bf16* from, unsigned stride, unsigned at, unsigned k, unsigned length, unsigned depth) {
        each_in(stride, at, k, length, depth, [&](unsigned n, unsigned row, unsigned chunk, size_t index, bool inside) {
            if (FP16) held[n] = load_eight(from + index, inside);
            else copy_async(Tile<COLUMNS>{to}.chunk(row, chunk), from + index, inside);
        });
    }

    // Stores the part of a matrix in f32 times `scale`, with the bits that the kernel `convert` would give it.
    static __device__ void round(
        bf16* to, const float* from, float scale, unsigned stride, unsigned at, unsigned k, unsigned length, unsigned depth
    ) {
        each_in(stride, at, k, length, depth, [&](unsigned, unsigned row, unsigned chunk, size_t index, bool inside) {
            float x[8] = {};
            if (inside) load_floats(x, from + index);
            Eight eight;
#pragma unroll
            for (unsigned i = 0; i < 4; i++) eight.at[i] = packed(x[2 * i] * scale, x[2 * i + 1] * scale);
            Tile<COLUMNS>{to}.eight(row, chunk) = eight;
        });
    }

    // Stores the held chunks in fp16. `scales` are those of the SIDE rows.
    __device__ void finish(bf16* to, const bf16* scales) const {
        float across[8] = {};
        if constexpr (TRANSPOSED) load_floats(across, scales + threadIdx.x % CHUNKS * 8);
        each([&](unsigned n, unsigned row, unsigned chunk) {
            float along = TRANSPOSED ? 0.0f : to_float(Pointer<const bf16>{scales}[row]);
            Tile<COLUMNS>{to}.eight(row, chunk) = to_factors(held[n], [&](unsigned i) { return TRANSPOSED ? across[i] : along; });
        });
    }
};

// Adds the terms from k to k + 15 of two tiles to a warp's 16 · DOWN × 32 sums, which begin at (top, side) of the block's.
template <bool A_TRANSPOSED, bool B_TRANSPOSED, class Sum, unsigned DOWN, int A_COLUMNS, int B_COLUMNS>
__device__ __forceinline__ void add_terms(
    Sum (&sums)[DOWN][4][4], Tile<A_COLUMNS> a, Tile<B_COLUMNS> b, unsigned top, unsigned side, unsigned k
) {
    unsigned bs[2][4];
#pragma unroll
    for (unsigned j = 0; j < 2; j++) b.template right<B_TRANSPOSED>(bs[j], k, side + 16 * j);
#pragma unroll
    for (unsigned i = 0; i < DOWN; i++) {
        unsigned as[4];
        a.template left<A_TRANSPOSED>(as, top + 16 * i, k);
#pragma unroll
        for (unsigned j = 0; j < 4; j++) mma(sums[i][j], as, bs[j / 2][j % 2 * 2], bs[j / 2][j % 2 * 2 + 1]);
    }
}

// Calls `visit(r, c, x, y)` for this thread's share of a warp's sums, which begin at (row, column) of the result. `x` is
// element (r, c), and `y` its right neighbour.
template <unsigned DOWN, class Visit>
__device__ __forceinline__ void each_pair(const float (&sums)[DOWN][4][4], unsigned row, unsigned column, Visit visit) {
    unsigned lane = threadIdx.x % WARP;
#pragma unroll
    for (unsigned i = 0; i < DOWN; i++) {
#pragma unroll
        for (unsigned j = 0; j < 4; j++) {
            unsigned r = row + 16 * i + lane / 4, c = column + 8 * j + lane % 4 * 2;
            visit(r, c, sums[i][j][0], sums[i][j][1]);
            visit(r + 8, c, sums[i][j][2], sums[i][j][3]);
        }
    }
}

// Stores `scale` times a warp's sums, plus `addend`, in a result of [rows, columns] that begins at index `offset`. A result
// in bf16 has an even number of columns, and no addend.
template <unsigned DOWN>
__device__ __forceinline__ void store_sums(
    Array out, Array addend, size_t offset, unsigned rows, unsigned columns, const float (&sums)[DOWN][4][4], unsigned row,
    unsigned column, float scale
) {
    unsigned lane = threadIdx.x % WARP, left = column + lane % 4 * 2;
#pragma unroll
    for (unsigned half = 0; half < 2 * DOWN; half++) {
        unsigned r = row + 8 * half + lane / 4;
        if (r >= rows) return;
        size_t start = offset + size_t{r} * columns + left;
        // The thread has eight elements of this row, in pairs that are eight columns apart.
        auto right = [](unsigned n) { return n / 2 * 8 + n % 2; };
        float x[8];
#pragma unroll
        for (unsigned n = 0; n < 8; n++) x[n] = sums[half / 2][n / 2][half % 2 * 2 + n % 2] * scale;
        // The addend may be `out`, so the compiler moves no load before a store. A row's loads overlap, because they come first.
        if (addend.exists()) {
#pragma unroll
            for (unsigned n = 0; n < 8; n++) x[n] += left + right(n) < columns ? addend.as<float>()[start + right(n)] : 0.0f;
        }
#pragma unroll
        for (unsigned n = 0; n < 8; n++) {
            if (left + right(n) >= columns) continue;
            if (out.dtype != BF16) out.as<float>()[start + right(n)] = x[n];
            else if (n % 2 == 0) out.store_pair(start + right(n), packed(x[n], x[n + 1]));
        }
    }
}

}  // namespace gemm_bf16
