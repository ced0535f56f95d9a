// Terms of many adapters in one launch, each for its own rows (the segmented products of Punica, arXiv 2310.18547).
#include "adapters.cuh"
#include "chunks.cuh"
#include "vector.cuh"

namespace adapters {

// Rows of x and of a in a block of `shrink`, as in src/ops/cuda/decode/adapters.rs.
constexpr unsigned SIDE = 4;

// Adds this thread's share of the products of `rows` rows of x and `ranks` rows of a, N elements at a time.
// `x` returns the address of an element by its row and column.
template <int N, class X, class T>
__device__ __forceinline__ void add_dots(float (&sums)[SIDE][SIDE], X x, unsigned rows, const T* a, unsigned ranks, unsigned width) {
    auto load = [](float (&to)[N], auto* from) {
        if constexpr (N > 1) load_floats(to, from);
        else if constexpr (sizeof(*from) == sizeof(bf16)) to[0] = to_float(element(from, 0));
        else to[0] = element(from, 0);
    };
#pragma unroll 2
    for (unsigned k = threadIdx.x * N; k < width; k += THREADS * N) {
        float as[SIDE][N], xs[N];
#pragma unroll
        for (unsigned r = 0; r < SIDE; r++) load(as[r], a + static_cast<size_t>(r < ranks ? r : 0) * width + k);
#pragma unroll
        for (unsigned t = 0; t < SIDE; t++) {
            if (t >= rows) break;
            load(xs, x(t, k));
#pragma unroll
            for (unsigned i = 0; i < SIDE * N; i++) sums[t][i / N] = fmaf(xs[i % N], as[i / N][i % N], sums[t][i / N]);
        }
    }
}

// low[t, :rank] = x[t, :] · aᵀ with the `a` of each row; x is [rows, width] and low [rows, rank_max]. The grid has a block for
// each row and SIDE ranks. That of every SIDE-th row of an entry computes SIDE rows, and the others end at once. `aligned`
// tells that all rows of x and a start at a multiple of 4 elements. An x in bf16 is the result of `arrange_inputs`.
extern "C" __global__ __launch_bounds__(THREADS) void shrink(Array x, Array low, unsigned width, unsigned aligned, Table table) {
    __shared__ float parts[WARPS][SIDE * SIDE];
    unsigned across = (table.rank_max + SIDE - 1) / SIDE, row = blockIdx.x / across, rank = blockIdx.x % across * SIDE;
    Entry entry = table.of(row);
    if (rank >= entry.rank || (row - entry.first_row) % SIDE != 0) return;
    unsigned rows = entry.end_row - row, ranks = entry.rank - rank;
    float sums[SIDE][SIDE] = {};
    auto plain = [&](unsigned t, unsigned k) { return static_cast<const float*>(x.data) + static_cast<size_t>(row + t) * width + k; };
    auto arranged = [&](unsigned t, unsigned k) {
        using chunks::CHUNK;
        size_t outer = k / (4 * CHUNK) * (CHUNK / 8) + k % CHUNK / 8, tokens = gridDim.x / across;
        return static_cast<const bf16*>(x.data) + ((outer * tokens + row + t) * 4 + k / CHUNK % 4) * 8 + k % 8;
    };
    auto add = [&](auto* a) {
        a += static_cast<size_t>(rank) * width;
        if (x.dtype == BF16) add_dots<4>(sums, arranged, rows, a, ranks, width);
        else if (aligned) add_dots<4>(sums, plain, rows, a, ranks, width);
        else add_dots<1>(sums, plain, rows, a, ranks, width);
    };
    if (entry.dtype == BF16) add(static_cast<const bf16*>(entry.a));
    else add(static_cast<const float*>(entry.a));
#pragma unroll
    for (unsigned i = 0; i < SIDE * SIDE; i++) {
        if (i / SIDE >= rows) break;
        // Warps beyond a short row have added nothing.
        bool idle = threadIdx.x / WARP * WARP * (aligned ? 4 : 1) >= width;
        float sum = idle ? 0.0f : warp_sum(sums[i / SIDE][i % SIDE]);
        if (threadIdx.x % WARP == 0) parts[threadIdx.x / WARP][i] = sum;
    }
    __syncthreads();
    unsigned t = threadIdx.x / SIDE, r = threadIdx.x % SIDE;
    if (t >= SIDE || t >= rows || r >= ranks) return;
    float sum = 0;
    for (unsigned warp = 0; warp < WARPS; warp++) sum += parts[warp][threadIdx.x];
    low.as<float>()[static_cast<size_t>(row + t) * table.rank_max + rank + r] = sum;
}

// scaled = input_scale ⊙ x, the left factor of a GEMM. One thread per element.
extern "C" __global__ void scale_inputs(Array x, Array scaled, size_t count, unsigned width, Table table) {
    size_t at = thread_index();
    if (at >= count) return;
    unsigned row = at / width;
    scaled.store(at, scaled_input(table.of(row), x, row, at % width, width));
}

// Replaces y, the result of a GEMM with W, by that of the layer; see `finish`. One thread per element.
extern "C" __global__ void expand(Array y, Array low, Array bias, size_t count, unsigned columns, Table table) {
    size_t at = thread_index();
    if (at < count) y.as<float>()[at] = finish(table, low, bias, at / columns, at % columns, columns, y.as<float>()[at]);
}

}  // namespace adapters
