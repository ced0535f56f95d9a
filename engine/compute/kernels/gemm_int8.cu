// Products of the factors that int8.cu converts. The integer sums are exact, and become f32 with the scales of their row
// and column before a low-rank product in bf16 is added.
#include "gemm_bf16.cuh"

#if !FP16

namespace gemm_int8 {

using namespace gemm_bf16;

// The codes of a factor, [rows, depth] with a multiple of 64 as `depth`, and the scales of its rows.
struct Factor {
    Array codes, scales;

    // Returns the scale of row i, or of the last of `rows`.
    __device__ float scale(unsigned i, unsigned rows) const { return scales.as<float>()[i < rows ? i : rows - 1]; }
};

__device__ inline float scaled(int sum, float left, float right) { return static_cast<float>(sum) * (left * right); }

constexpr unsigned SIDE = 128, DOWN = 4, STAGE = 2 * SIDE * STEP;

// A block's SIDE × SIDE elements of the result, of which a warp has 16 · DOWN × 32 from (top, side) on.
struct Block {
    bf16* stages;
    unsigned rows, columns, row, column, top, side;

    // Adds the product of two factors' codes. Each bf16 of a tile stands for two of them.
    __device__ __forceinline__ void add_codes(int (&sums)[DOWN][4][4], const bf16* a, const bf16* b, unsigned depth) const {
        unsigned pairs = depth / 2, steps = pairs / STEP;
        auto copy_step = [&](unsigned step) {
            if (step < steps) {
                bf16* to = stages + step % STAGES * STAGE;
                Side<SIDE, false>().start(to, a, pairs, row, step * STEP, rows, pairs);
                Side<SIDE, false>().start(to + SIDE * STEP, b, pairs, column, step * STEP, columns, pairs);
            }
            commit_copies();
        };
        for (unsigned i = 0; i + 1 < STAGES; i++) copy_step(i);
        for (unsigned step = 0; step < steps; step++) {
            wait_for_copies<STAGES - 2>();
            __syncthreads();
            copy_step(step + STAGES - 1);
            Tile<STEP> left{stages + step % STAGES * STAGE}, right{left.data + SIDE * STEP};
#pragma unroll
            for (unsigned k = 0; k < STEP; k += 16) add_terms<false, false>(sums, left, right, top, side, k);
        }
    }

    // Adds a low-rank product. Most have one step, so there is one stage.
    template <bool TRANSPOSED> __device__ __forceinline__ void add_low_rank(float (&sums)[DOWN][4][4], Product low) const {
        using Right = Side<SIDE, TRANSPOSED>;
        Tile<STEP> left{stages};
        Tile<Right::COLUMNS> right{stages + SIDE * STEP};
#pragma unroll 1
        for (unsigned k = 0; k < low.depth; k += 16) {
            if (k % STEP == 0) {
                __syncthreads();
                Side<SIDE, false>().start(left.data, low.a, low.a_stride, row, k, rows, low.depth);
                const float* wide = reinterpret_cast<const float*>(low.b);
                if (low.b_is_f32) Right::round(right.data, wide, low.b_scale, low.b_stride, column, k, columns, low.depth);
                else Right().start(right.data, low.b, low.b_stride, column, k, columns, low.depth);
                commit_copies();
                wait_for_copies<0>();
                __syncthreads();
            }
            add_terms<false, TRANSPOSED>(sums, left, right, top, side, k % STEP);
        }
    }
};

// out = addend + a · bᵀ + m_scale · c · op(m), [rows, columns]. `m` is [rank, columns] if `m_transposed` is set, and else
// [columns, rank]. `out`, `addend`, `c` and `m` are as for gemm_nt.
extern "C" __global__ __launch_bounds__(256, 2) void gemm_nt_int8(
    Array out, unsigned rows, unsigned columns, Array addend, Array a, Array a_scales, Array b, Array b_scales, unsigned depth,
    unsigned m_transposed, Array c, unsigned c_stride, Array m, unsigned m_stride, unsigned rank, float m_scale
) {
    DYNAMIC_SHARED(shared, STAGES * STAGE * sizeof(bf16));
    Share<SIDE, SIDE> share(rows, columns, 1);
    unsigned warp = threadIdx.x / WARP, lane = threadIdx.x % WARP;
    Block block{reinterpret_cast<bf16*>(shared), rows, columns, share.row, share.column, warp / 4 * 16 * DOWN, warp % 4 * 32};
    int integers[DOWN][4][4] = {};
    block.add_codes(integers, a.as<bf16>(), b.as<bf16>(), depth);

    Factor left{a, a_scales}, right{b, b_scales};
    unsigned row = share.row + block.top, column = share.column + block.side;
    float sums[DOWN][4][4];
#pragma unroll
    for (unsigned n = 0; n < DOWN * 16; n++) {
        unsigned i = n / 16, j = n / 4 % 4, r = row + 16 * i + lane / 4 + n % 4 / 2 * 8, q = column + 8 * j + lane % 4 * 2 + n % 2;
        sums[i][j][n % 4] = scaled(integers[i][j][n % 4], left.scale(r, rows), right.scale(q, columns));
    }

    Product low = Product::of(c, c_stride, m, m_stride, rank, m_scale);
    if (m_transposed != 0) block.add_low_rank<true>(sums, low);
    else block.add_low_rank<false>(sums, low);
    store_sums(out, addend, 0, rows, columns, sums, row, column, 1.0f);
}

// The twin of gemm_nt_int8, for any `out` and `addend`. It uses neither tensor cores nor shared memory. A block computes
// 64 × 64 elements, and a thread FAN × FAN of them.
extern "C" __global__ __launch_bounds__(256, 2) void int8_product(
    Array out, unsigned rows, unsigned columns, Array addend, Array a, Array a_scales, Array b, Array b_scales, unsigned depth,
    unsigned m_transposed, Array c, unsigned c_stride, Array m, unsigned m_stride, unsigned rank, float m_scale
) {
    constexpr unsigned FAN = 4, LANES = 16;
    Share<FAN * LANES, FAN * LANES> share(rows, columns, 1);
    unsigned row = share.row + threadIdx.x / LANES * FAN, column = share.column + threadIdx.x % LANES * FAN;
    if (row >= rows || column >= columns) return;
    Factor left{a, a_scales}, right{b, b_scales};
    int integers[FAN][FAN] = {};
#pragma unroll 1
    for (unsigned k = 0; k < depth; k += sizeof(Eight)) {
        auto sixteen = [&](const Factor& of, unsigned i, unsigned count) {
            return load_eight(static_cast<const char*>(of.codes.data) + size_t{i} * depth + k, i < count);
        };
        Eight xs[FAN], ys[FAN];
#pragma unroll
        for (unsigned i = 0; i < FAN; i++) xs[i] = sixteen(left, row + i, rows), ys[i] = sixteen(right, column + i, columns);
#pragma unroll
        for (unsigned n = 0; n < 4 * FAN * FAN; n++) {
            unsigned word = n / (FAN * FAN), i = n / FAN % FAN, j = n % FAN;
            integers[i][j] = dot_bytes(xs[i].at[word], ys[j].at[word], integers[i][j]);
        }
    }
#pragma unroll
    for (unsigned n = 0; n < FAN * FAN; n++) {
        size_t r = row + n / FAN, q = column + n % FAN;
        if (r >= rows || q >= columns) continue;
        float sum = scaled(integers[n / FAN][n % FAN], left.scale(r, rows), right.scale(q, columns));
#pragma unroll 1
        for (size_t k = 0; k < rank; k++) {
            float factor = m.load(m_transposed != 0 ? k * m_stride + q : q * m_stride + k) * m_scale;
            sum = fmaf(c.load(r * c_stride + k), to_float(to_bf16(factor)), sum);
        }
        store_sum(out, addend, r * columns + q, sum);
    }
}

}  // namespace gemm_int8

#endif
