// Matrix products in f32 for matrices of any size, type and layout. gemm_bf16.cu has the faster ones for tensor cores.
#include "gemm.cuh"

namespace gemm_f32 {

// The threads of a block form a square of LANES × LANES.
constexpr unsigned STEP = 16, LANES = 16;

// A factor: element (i, k) is at i · outer + k · inner.
struct Factor {
    Array data;
    unsigned outer, inner, depth;
    float scale;
};

// Four numbers that one instruction loads from shared memory.
struct alignas(16) Four {
    float x[4];
};

// SIDE × STEP elements of a factor in shared memory. The padding spreads the stores of a warp over the banks.
template <unsigned SIDE> struct Panel {
    Four fours[STEP][SIDE / 4 + 1];

    // Loads the elements from (first, k) on; zeros beyond the end.
    __device__ void load(const Factor& from, unsigned first, unsigned k, unsigned count) {
        // Neighbouring threads read neighbouring elements.
        bool rows = from.inner <= from.outer;
        unsigned row = rows ? threadIdx.x / STEP : threadIdx.x % SIDE, column = rows ? threadIdx.x % STEP : threadIdx.x / SIDE;
        unsigned down = rows ? THREADS / STEP : 0, right = rows ? 0 : THREADS / SIDE;
        size_t at = static_cast<size_t>(first + row) * from.outer + static_cast<size_t>(k + column) * from.inner;
        size_t advance = static_cast<size_t>(down) * from.outer + static_cast<size_t>(right) * from.inner;
#pragma unroll 4
        for (unsigned i = 0; i < SIDE * STEP / THREADS; i++, row += down, column += right, at += advance) {
            bool inside = first + row < count && k + column < from.depth;
            fours[column][row / 4].x[row % 4] = inside ? from.data.load(at) * from.scale : 0.0f;
        }
    }
};

// A block computes SIDE × SIDE elements, and a thread FAN × FAN of them in registers: groups of four that are 4 · LANES apart.
template <unsigned SIDE>
__device__ void multiply(Array out, unsigned rows, unsigned columns, Array addend, Factor a, Factor b, Factor c, Factor m) {
    constexpr unsigned FAN = SIDE / LANES;
    __shared__ Panel<SIDE> left, right;
    unsigned main_steps = (a.depth + STEP - 1) / STEP;
    Share<SIDE, SIDE> share(rows, columns, main_steps + (c.depth + STEP - 1) / STEP);
    unsigned top = threadIdx.x / LANES, side = threadIdx.x % LANES;
    float sums[FAN][FAN] = {};
    for (unsigned step = share.first_step; step < share.end_step; step++) {
        bool main = step < main_steps;
        unsigned k = (main ? step : step - main_steps) * STEP;
        left.load(main ? Factor(a) : Factor(c), share.row, k, rows);
        right.load(main ? Factor(b) : Factor(m), share.column, k, columns);
        __syncthreads();
#pragma unroll 2
        for (unsigned d = 0; d < STEP; d++) {
            Four x[FAN / 4], y[FAN / 4];
#pragma unroll
            for (unsigned i = 0; i < FAN / 4; i++) x[i] = left.fours[d][top + i * LANES], y[i] = right.fours[d][side + i * LANES];
#pragma unroll
            for (unsigned i = 0; i < FAN; i++) {
#pragma unroll
                for (unsigned j = 0; j < FAN; j++) sums[i][j] = fmaf(x[i / 4].x[i % 4], y[j / 4].x[j % 4], sums[i][j]);
            }
        }
        __syncthreads();
    }
#pragma unroll
    for (unsigned i = 0; i < FAN; i++) {
        unsigned r = share.row + 4 * (top + i / 4 * LANES) + i % 4;
        if (r >= rows) return;
        size_t start = share.offset + size_t{r} * columns;
        auto column = [&](unsigned j) { return share.column + 4 * (side + j / 4 * LANES) + j % 4; };
        // A row's loads precede its stores, as in `store_sums`.
        if (addend.exists()) {
#pragma unroll
            for (unsigned j = 0; j < FAN; j++) sums[i][j] += column(j) < columns ? addend.load(start + column(j)) : 0.0f;
        }
#pragma unroll
        for (unsigned j = 0; j < FAN; j++) {
            if (column(j) < columns) out.store(start + column(j), sums[i][j]);
        }
    }
}

// out = addend + scale · a · b + low_scale · c · m; out is [rows, columns]. The second product is absent if `rank` is 0.
// Factors are given by the strides of their rows (columns for b and m) and of the summed dimension.
#define GEMM_F32(name, side)                                                                                                   \
    extern "C" __global__ __launch_bounds__(256, 2) void name(                                                                 \
        Array out, unsigned rows, unsigned columns, Array addend, Array a, unsigned a_outer, unsigned a_inner, Array b,        \
        unsigned b_outer, unsigned b_inner, unsigned depth, float scale, Array c, unsigned c_outer, unsigned c_inner, Array m, \
        unsigned m_outer, unsigned m_inner, unsigned rank, float low_scale                                                     \
    ) {                                                                                                                        \
        multiply<side>(                                                                                                        \
            out, rows, columns, addend, {a, a_outer, a_inner, depth, 1.0f}, {b, b_outer, b_inner, depth, scale},               \
            {c, c_outer, c_inner, rank, 1.0f}, {m, m_outer, m_inner, rank, low_scale}                                          \
        );                                                                                                                     \
    }
GEMM_F32(gemm, 128)
GEMM_F32(gemm_small, 64)

// Adds the results of a split sum, [parts, count] in f32, in their order. `out` gets their sum plus `addend`.
extern "C" __global__ void sum_parts(Array out, Array results, size_t count, unsigned parts, Array addend) {
    size_t at = thread_index();
    if (at >= count) return;
    float sum = 0;
    for (unsigned part = 0; part < parts; part++) sum += results.as<float>()[part * count + at];
    store_sum(out, addend, at, sum);
}

}  // namespace gemm_f32
