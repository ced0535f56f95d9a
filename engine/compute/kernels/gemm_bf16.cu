// Products of bf16 matrices on tensor cores with sums in f32. A second, low-rank product goes into the same sums.
#include "gemm.cuh"
#include "tensor_core.cuh"

namespace gemm_bf16 {

constexpr unsigned STEP = 32, STAGES = 3;

// Two factors and the length of the summed dimension. Rows are `a_stride` and `b_stride` elements apart.
struct Product {
    const bf16* a;
    unsigned a_stride;
    const bf16* b;
    unsigned b_stride, depth;
};

// Copies ROWS × COLUMNS elements from (row, column) of a matrix into a tile; zeros beyond its end.
template <int ROWS, int COLUMNS>
__device__ void copy_tile(
    Tile<COLUMNS> tile, const bf16* from, unsigned stride, unsigned row, unsigned column, unsigned height, unsigned width
) {
    constexpr unsigned CHUNKS = COLUMNS / 8;
#pragma unroll
    for (unsigned first = 0; first < ROWS * CHUNKS; first += THREADS) {
        unsigned i = first + threadIdx.x;
        if (ROWS * CHUNKS < THREADS && i >= ROWS * CHUNKS) break;
        unsigned r = row + i / CHUNKS, c = column + i % CHUNKS * 8;
        bool inside = r < height && c < width;
        copy_async(tile.chunk(i / CHUNKS, i % CHUNKS), from + (inside ? static_cast<size_t>(r) * stride + c : 0), inside);
    }
}

// A factor's part of one step: SIDE rows and STEP elements of the summed dimension. In a TRANSPOSED matrix the summed
// dimension is that of the rows.
template <int SIDE, bool TRANSPOSED> struct Side {
    static constexpr int COLUMNS = TRANSPOSED ? SIDE : STEP;

    static __device__ void copy(
        bf16* to, const bf16* from, unsigned stride, unsigned at, unsigned k, unsigned length, unsigned depth
    ) {
        Tile<COLUMNS> tile{to};
        if constexpr (TRANSPOSED) copy_tile<STEP, COLUMNS>(tile, from, stride, k, at, depth, length);
        else copy_tile<SIDE, COLUMNS>(tile, from, stride, at, k, length, depth);
    }
};

// A block computes HEIGHT × WIDTH elements of the result, a warp 16 · DOWN × 32.
template <int HEIGHT, int WIDTH, bool A_TRANSPOSED, bool B_TRANSPOSED>
__device__ void multiply(Array out, unsigned rows, unsigned columns, bool accumulate, float scale, Product main, Product low) {
    using Left = Side<HEIGHT, A_TRANSPOSED>;
    using Right = Side<WIDTH, B_TRANSPOSED>;
    constexpr unsigned STAGE = (HEIGHT + WIDTH) * STEP, WARPS_ACROSS = WIDTH / 32, DOWN = HEIGHT / 16 / (WARPS / WARPS_ACROSS);
    DYNAMIC_SHARED(shared, STAGES * STAGE * sizeof(bf16));
    bf16* stages = reinterpret_cast<bf16*>(shared);
    unsigned main_steps = (main.depth + STEP - 1) / STEP;
    Share<HEIGHT, WIDTH> share(rows, columns, main_steps + (low.depth + STEP - 1) / STEP);

    auto copy_step = [&](unsigned step) {
        if (step < share.end_step) {
            Product p = step < main_steps ? main : low;
            unsigned k = (step < main_steps ? step : step - main_steps) * STEP;
            bf16* to = stages + step % STAGES * STAGE;
            Left::copy(to, p.a, p.a_stride, share.row, k, rows, p.depth);
            Right::copy(to + HEIGHT * STEP, p.b, p.b_stride, share.column, k, columns, p.depth);
        }
        commit_copies();
    };
    for (unsigned i = 0; i + 1 < STAGES; i++) copy_step(share.first_step + i);

    unsigned warp = threadIdx.x / WARP, lane = threadIdx.x % WARP;
    unsigned top = warp / WARPS_ACROSS * 16 * DOWN, side = warp % WARPS_ACROSS * 32;
    float sums[DOWN][4][4] = {};
    for (unsigned step = share.first_step; step < share.end_step; step++) {
        wait_for_copies<STAGES - 2>();
        __syncthreads();
        copy_step(step + STAGES - 1);
        Tile<Left::COLUMNS> a{stages + step % STAGES * STAGE};
        Tile<Right::COLUMNS> b{a.data + HEIGHT * STEP};
#pragma unroll
        for (unsigned k = 0; k < STEP; k += 16) {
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
    }
    auto store = [&](unsigned r, unsigned c, float x, float y) {
        if (r >= rows || c >= columns) return;
        size_t at = share.offset + static_cast<size_t>(r) * columns + c;
        x *= scale, y *= scale;
        if (out.dtype == BF16) {
            out.store_pair(at, packed(x, y));
        } else {
            Array numbers{out.data, F32};
            numbers.put(at, x, accumulate);
            if (c + 1 < columns) numbers.put(at + 1, y, accumulate);
        }
    };
#pragma unroll
    for (unsigned i = 0; i < DOWN; i++) {
#pragma unroll
        for (unsigned j = 0; j < 4; j++) {
            unsigned r = share.row + top + 16 * i + lane / 4, c = share.column + side + 8 * j + lane % 4 * 2;
            store(r, c, sums[i][j][0], sums[i][j][1]);
            store(r + 8, c, sums[i][j][2], sums[i][j][3]);
        }
    }
}

// out = scale · (op(a) · op(b) + op(c) · op(m)), [rows, columns] in f32, or in bf16 if `columns` is even; or out += … in f32
// if `accumulate` is set. Rows of the factors start at multiples of 16 bytes, and are filled up to one with zeros.
#define GEMM(name, height, width, a_transposed, b_transposed)                                                              \
    extern "C" __global__ __launch_bounds__(256, 2) void name(                                                             \
        Array out, unsigned rows, unsigned columns, unsigned accumulate, float scale, Array a, unsigned a_stride, Array b, \
        unsigned b_stride, unsigned depth, Array c, unsigned c_stride, Array m, unsigned m_stride, unsigned rank           \
    ) {                                                                                                                    \
        Product main{a.as<bf16>(), a_stride, b.as<bf16>(), b_stride, depth};                                               \
        Product low{c.as<bf16>(), c_stride, m.as<bf16>(), m_stride, rank};                                                 \
        multiply<height, width, a_transposed, b_transposed>(out, rows, columns, accumulate != 0, scale, main, low);        \
    }

// x · wᵀ + c · mᵀ
GEMM(gemm_nt, 128, 128, false, false)
GEMM(gemm_nt_narrow, 128, 32, false, false)
// dy · w + c · m
GEMM(gemm_nn, 128, 128, false, true)
GEMM(gemm_nn_narrow, 128, 32, false, true)
// dyᵀ · x
GEMM(gemm_tn, 128, 128, true, true)
GEMM(gemm_tn_narrow, 128, 32, true, true)
GEMM(gemm_tn_flat, 32, 128, true, true)

}  // namespace gemm_bf16
