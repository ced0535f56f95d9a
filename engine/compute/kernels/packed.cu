// Linear layers of decoding: products of rows of tokens with a weight as it is stored, and the terms of their adapters.
//
// A warp multiplies TILE rows of the weight with the tokens of its block, STEP elements at a time. Lane 4g + c dequantises
// chunk c of the rows g and g + 8 in its registers, so four lanes read consecutive bytes. The order of the terms of a sum
// is free, so these registers are a left factor of the tensor cores as they are, if the inputs are arranged to match.
// The warps of a block share one or two tiles and divide the steps between them; no partial sum goes to global memory.
#include "adapters.cuh"
#include "chunks.cuh"
#if !defined(__CUDA_ARCH__) || __CUDA_ARCH__ >= 800
#include "tensor_core.cuh"
#endif

namespace packed_product {

using adapters::Table;
using chunks::CHUNK;
using chunks::Matrix;
using chunks::shared_book;

// As in src/ops/cuda/decode/linear.rs.
constexpr unsigned TILE = 16, STEP = 4 * CHUNK;
// Tokens whose sums the warps exchange at a time.
constexpr unsigned ROUND = 16;

// Writes input_scale ⊙ x in f32 or bf16, as [steps, units of a chunk, tokens, 4 chunks] in units of 16 bytes, with zeros
// beyond the width. The lanes of a product then read consecutive units. One thread per 4 elements.
extern "C" __global__ void arrange_inputs(Array x, Array arranged, size_t count, unsigned tokens, unsigned width, Table table) {
    size_t at = 4 * thread_index();
    if (at >= count) return;
    unsigned size = arranged.dtype == BF16 ? 8 : 4, units = CHUNK / size;
    unsigned unit = at / size, token = unit / 4 % tokens, outer = unit / 4 / tokens;
    unsigned column = outer / units * STEP + unit % 4 * CHUNK + outer % units * size + at % size;
    adapters::Entry entry = table.of(token);
    for (unsigned i = 0; i < 4; i++) {
        arranged.store(at + i, column < width ? adapters::scaled_input(entry, x, token, column + i, width) : 0.0f);
    }
}

// The work of a warp. Consecutive blocks have the same rows of the weight and other tokens, so they share the rows in the
// L2 cache.
template <unsigned TOKENS> struct Share {
    // Of the block. Its `tiles` tiles are columns of the result.
    unsigned first_token, tokens, first_column, tiles;
    unsigned first_step, step_stride, steps;

    __device__ __forceinline__ Share(const Matrix& w, unsigned all_tokens, unsigned tiles) : tiles(tiles) {
        unsigned groups = (all_tokens + TOKENS - 1) / TOKENS;
        first_token = blockIdx.x % groups * TOKENS, first_column = blockIdx.x / groups * tiles * TILE;
        tokens = all_tokens - first_token < TOKENS ? all_tokens - first_token : TOKENS;
        first_step = threadIdx.x / WARP / tiles, step_stride = WARPS / tiles, steps = (w.width + STEP - 1) / STEP;
    }

    // Calls `use` with the two chunks of this lane. Beyond the weight they are its last ones: their results are not stored,
    // or their inputs are zeros.
    template <class Use> __device__ __forceinline__ void read(const Matrix& w, unsigned step, const float* book, Use use) const {
        auto below = [](unsigned i, unsigned end) { return i < end ? i : end - 1; };
        unsigned lane = threadIdx.x % WARP, row = first_column + threadIdx.x / WARP % tiles * TILE + lane / 4;
        chunks::read(w, below(row, w.rows), below(row + 8, w.rows), below(4 * step + lane % 4, w.width / CHUNK), book, use);
    }
};

// Sums of each warp by token and row of its tile.
typedef float Parts[WARPS][ROUND][TILE];

// Adds the parts of ROUND tokens of the block from `from` on, and stores the results of the layer.
template <unsigned TOKENS> __device__ __forceinline__ void store(
    const Share<TOKENS>& share, const Parts& parts, unsigned from, Array y, Array low, Array bias, unsigned columns,
    const Table& table
) {
    unsigned width = share.tiles * TILE, within = threadIdx.x % width, column = share.first_column + within;
    for (unsigned t = threadIdx.x / width; t < ROUND && from + t < share.tokens && column < columns; t += THREADS / width) {
        float sum = 0;
        for (unsigned warp = within / TILE; warp < WARPS; warp += share.tiles) sum += parts[warp][t][within % TILE];
        unsigned token = share.first_token + from + t;
        y.as<float>()[static_cast<size_t>(token) * columns + column] =
            adapters::finish(table, low, bias, token, column, columns, sum);
    }
}

// Blocks of packed_f32 on a multiprocessor. Two would spill registers from compute capability 9.0 on.
#if defined(__CUDA_ARCH__) && __CUDA_ARCH__ >= 900
#define RESIDENT 1
#else
#define RESIDENT 2
#endif

// y [tokens, w.rows] in f32 from inputs that are arranged in f32; see adapters::finish for `low` and `bias`. A block has
// 8 tokens and `tiles` tiles, 1 or 2.
extern "C" __global__ __launch_bounds__(THREADS, RESIDENT) void packed_f32(
    Array y, Array arranged, Array low, Array bias, unsigned tokens, unsigned tiles, Matrix w, Table table
) {
    constexpr unsigned TOKENS = 8;
    __shared__ Parts parts;
    const float* book = shared_book(w);
    Share<TOKENS> share(w, tokens, tiles);
    unsigned lane = threadIdx.x % WARP;
    float sums[TOKENS][2] = {};
    for (unsigned step = share.first_step; step < share.steps; step += share.step_stride) {
        float values[2][CHUNK];
        share.read(w, step, book, [&](const auto& a, const auto& b) {
#pragma unroll
            for (unsigned i = 0; i < CHUNK; i++) values[0][i] = a.value(i), values[1][i] = b.value(i);
        });
        const float* inputs = static_cast<const float*>(arranged.data);
        inputs += ((static_cast<size_t>(step) * (CHUNK / 4) * tokens + share.first_token) * 4 + lane % 4) * 4;
#pragma unroll
        for (unsigned t = 0; t < TOKENS; t++) {
            if (t >= share.tokens) break;
#pragma unroll
            for (unsigned unit = 0; unit < CHUNK / 4; unit++) {
                Vector<float, 4> x = load_vector<4>(inputs + (unit * tokens + t) * 16);
#pragma unroll
                for (unsigned i = 0; i < 8; i++) sums[t][i % 2] = fmaf(values[i % 2][4 * unit + i / 2], x.at[i / 2], sums[t][i % 2]);
            }
        }
    }
#pragma unroll
    for (unsigned t = 0; t < TOKENS; t++) {
        if (t >= share.tokens) break;
        // Even lanes add the sums of the first row, odd lanes those of the second.
        bool odd = lane % 2 != 0;
        float sum = odd ? sums[t][1] : sums[t][0];
        if (share.first_step < share.steps) {
            sum += __shfl_xor_sync(0xffffffffu, odd ? sums[t][0] : sums[t][1], 1);
            sum += __shfl_xor_sync(0xffffffffu, sum, 2);
        }
        if (lane % 4 < 2) parts[threadIdx.x / WARP][t][lane / 4 + lane % 2 * 8] = sum;
    }
    __syncthreads();
    store(share, parts, 0, y, low, bias, w.rows, table);
}

#if !defined(__CUDA_ARCH__) || __CUDA_ARCH__ >= 800

// As packed_f32 on tensor cores: inputs are arranged in bf16, the weight is rounded to it, and a block has 64 tokens.
extern "C" __global__ __launch_bounds__(THREADS, 2) void packed_bf16(
    Array y, Array arranged, Array low, Array bias, unsigned tokens, unsigned tiles, Matrix w, Table table
) {
    constexpr unsigned TOKENS = 64, GROUPS = TOKENS / 8;
    __shared__ Parts parts;
    const float* book = shared_book(w);
    Share<TOKENS> share(w, tokens, tiles);
    unsigned lane = threadIdx.x % WARP;
    float sums[GROUPS][4] = {};
    for (unsigned step = share.first_step; step < share.steps; step += share.step_stride) {
        // Each left factor has 4 elements of both chunks.
        unsigned left[CHUNK / 4][4];
        share.read(w, step, book, [&](const auto& a, const auto& b) {
#pragma unroll
            for (unsigned i = 0; i < CHUNK; i += 2) {
                left[i / 4][i % 4] = packed(a.value(i), a.value(i + 1));
                left[i / 4][i % 4 + 1] = packed(b.value(i), b.value(i + 1));
            }
        });
        const unsigned* inputs = static_cast<const unsigned*>(arranged.data);
        inputs += ((static_cast<size_t>(step) * (CHUNK / 8) * tokens + share.first_token) * 4 + lane) * 4;
#pragma unroll
        for (unsigned group = 0; group < GROUPS; group++) {
            if (8 * group >= share.tokens) break;
            Vector<unsigned, 4> x[CHUNK / 8] = {};
#pragma unroll
            for (unsigned unit = 0; unit < CHUNK / 8; unit++) {
                if (8 * group + lane / 4 < share.tokens) x[unit] = load_vector<4>(inputs + (unit * tokens + 8 * group) * 16);
            }
#pragma unroll
            for (unsigned i = 0; i < CHUNK / 4; i++) mma(sums[group], left[i], x[i / 2].at[i % 2 * 2], x[i / 2].at[i % 2 * 2 + 1]);
        }
    }
    for (unsigned from = 0; from < share.tokens; from += ROUND) {
#pragma unroll
        for (unsigned i = 0; i < 8; i++) {
            parts[threadIdx.x / WARP][i / 4 * 8 + lane % 4 * 2 + i % 2][lane / 4 + i / 2 % 2 * 8] = sums[i / 4][i % 4];
        }
        // Registers have no index, so the sums of the next round move to the front.
#pragma unroll
        for (unsigned i = 0; i < 4 * (GROUPS - 2); i++) sums[i / 4][i % 4] = sums[i / 4 + 2][i % 4];
        __syncthreads();
        store(share, parts, from, y, low, bias, w.rows, table);
        __syncthreads();
    }
}

#endif

}  // namespace packed_product
