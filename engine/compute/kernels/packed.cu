// Linear layers of decoding: products of rows of tokens with a weight as it is stored, and the terms of their adapters.
//
// A warp multiplies TILE rows of the weight with the tokens of its block, STEP elements at a time. Lane 4g + c dequantises
// chunk c of the rows g and g + 8 in its registers, so four lanes read consecutive bytes. The order of the terms of a sum
// is free, so these registers are a left factor of the tensor cores as they are, if the inputs are arranged to match
// (inputs.cu). The warps of a block share 1, 2 or 4 tiles and divide the steps between them; no partial sum goes to global memory.
#include "adapters.cuh"
#include "chunks.cuh"
#if !defined(__CUDA_ARCH__) || __CUDA_ARCH__ >= 750
#include "tensor_core.cuh"
#endif

namespace packed_product {

using adapters::Table;
using chunks::CHUNK;
using chunks::Matrix;
using chunks::shared_book;

// As in src/ops/cuda/decode/linear.rs.
constexpr unsigned LAYERS = 4, TILE = 16, STEP = 4 * CHUNK;
// Tokens whose sums the warps exchange at a time.
constexpr unsigned ROUND = 16;

// A layer has the blocks from the end of the previous one to `end_block`. Its result is added to y if `adds` is set.
struct Layer {
    unsigned end_block, adds;
    const float* bias;
    Matrix w;
};

struct Layers {
    Layer all[LAYERS];
};

// The arguments of a kernel, with the layer of this block; see inputs.cu for `arranged`, `inverses` and `low`.
struct Problem {
    const Array &y0, &y1, &y2, &y3, &arranged, &inverses, &low;
    unsigned tokens, tiles;
    const Layers& layers;
    const Table& table;
    unsigned index;

    __device__ __forceinline__ const Layer& layer() const { return layers.all[index]; }
    __device__ __forceinline__ unsigned block() const { return blockIdx.x - (index == 0 ? 0 : layers.all[index - 1].end_block); }
    __device__ __forceinline__ Array y() const {
        void *a = y0.data, *b = y1.data, *c = y2.data, *d = y3.data;
        return {index == 0 ? a : index == 1 ? b : index == 2 ? c : d, F32};
    }
};

// Computes y [tokens, w.rows] in f32 of each layer. A block has `tiles` tiles: 1, 2 or 4.
#define PACKED(name, multiply, blocks_resident)                                                                            \
    extern "C" __global__ __launch_bounds__(THREADS, blocks_resident) void name(                                           \
        Array y0, Array y1, Array y2, Array y3, Array arranged, Array inverses, Array low, unsigned tokens,                \
        unsigned tiles, Layers layers, Table table                                                                         \
    ) {                                                                                                                    \
        unsigned index = 0;                                                                                                \
        while (blockIdx.x >= layers.all[index].end_block) index++;                                                         \
        multiply(Problem{y0, y1, y2, y3, arranged, inverses, low, tokens, tiles, layers, table, index});                   \
    }

// The work of a warp. Consecutive blocks have the same rows of the weight and other tokens, so they share the rows in the
// L2 cache.
template <unsigned TOKENS> struct Share {
    // Of the block. Its `tiles` tiles are columns of the result.
    unsigned first_token, tokens, first_column, tiles;
    unsigned first_step, step_stride, steps;

    __device__ __forceinline__ explicit Share(const Problem& p) : tiles(p.tiles) {
        unsigned groups = (p.tokens + TOKENS - 1) / TOKENS;
        first_token = p.block() % groups * TOKENS, first_column = p.block() / groups * tiles * TILE;
        tokens = p.tokens - first_token < TOKENS ? p.tokens - first_token : TOKENS;
        first_step = threadIdx.x / WARP / tiles, step_stride = WARPS / tiles, steps = (p.layers.all[0].w.width + STEP - 1) / STEP;
    }

    // Calls `use` with the two chunks of this lane. Beyond the weight they are its last ones: their results are not stored,
    // or their inputs are zeros.
    template <class Use> __device__ __forceinline__ void read(const Matrix& w, unsigned step, const float* book, Use use) const {
        auto below = [](unsigned i, unsigned end) { return i < end ? i : end - 1; };
        unsigned lane = threadIdx.x % WARP, row = first_column + threadIdx.x / WARP % tiles * TILE + lane / 4;
        chunks::read(w, below(row, w.rows), below(row + 8, w.rows), below(4 * step + lane % 4, w.width / CHUNK), book, use);
    }
};

// Adds the `parts` of COUNT tokens of the block from `from` on, and stores the results of the layer. The parts are the sums of
// each warp by token and row of its tile.
template <unsigned TOKENS, unsigned COUNT>
__device__ __forceinline__ void store(const Problem& p, const Share<TOKENS>& share, const float (&parts)[WARPS][COUNT][TILE], unsigned from) {
    unsigned width = share.tiles * TILE, within = threadIdx.x % width, column = share.first_column + within, columns = p.layer().w.rows;
    for (unsigned t = threadIdx.x / width; t < COUNT && from + t < share.tokens && column < columns; t += THREADS / width) {
        float sum = 0;
        for (unsigned warp = within / TILE; warp < WARPS; warp += share.tiles) sum += parts[warp][t][within % TILE];
        unsigned token = share.first_token + from + t;
        if (p.inverses.exists()) sum *= p.inverses.as<float>()[token];
        sum = adapters::finish(p.table, p.low, p.layer().bias, p.index * p.tokens + token, column, columns, sum);
        p.y().put(static_cast<size_t>(token) * columns + column, sum, p.layer().adds != 0);
    }
}

// Multiplies inputs that are arranged in f32. A token has the same sums with any TOKENS in a block.
template <unsigned TOKENS> __device__ __forceinline__ void in_f32(const Problem& p) {
    __shared__ float parts[WARPS][TOKENS][TILE];
    const Matrix& w = p.layer().w;
    const float* book = shared_book(w);
    Share<TOKENS> share(p);
    unsigned lane = threadIdx.x % WARP, tokens = p.tokens;
    float sums[TOKENS][2] = {};
    for (unsigned step = share.first_step; step < share.steps; step += share.step_stride) {
        float values[2][CHUNK];
        share.read(w, step, book, [&](const auto& a, const auto& b) {
#pragma unroll
            for (unsigned i = 0; i < CHUNK; i++) values[0][i] = a.value(i), values[1][i] = b.value(i);
        });
        const float* inputs = static_cast<const float*>(p.arranged.data);
        inputs += ((static_cast<size_t>(step) * (CHUNK / 4) * tokens + share.first_token) * 4 + lane % 4) * 4;
#pragma unroll
        for (unsigned t = 0; t < TOKENS; t++) {
            if (t >= share.tokens) break;
#pragma unroll
            for (unsigned unit = 0; unit < CHUNK / 4; unit++) {
                Vector<float, 4> x = load_vector<4>(inputs + unit * tokens * 16 + t * 16);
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
    store(p, share, parts, 0);
}

// Two blocks on a multiprocessor would spill registers from compute capability 9.0 on.
#if defined(__CUDA_ARCH__) && __CUDA_ARCH__ >= 900
PACKED(packed_f32, in_f32<8>, 1)
#else
PACKED(packed_f32, in_f32<8>, 2)
#endif
PACKED(packed_f32_wide, in_f32<32>, 1)

#if !defined(__CUDA_ARCH__) || __CUDA_ARCH__ >= 750

// Multiplies inputs that are arranged as factors with the weight rounded to such. With fp16, each row of the weight has a
// scale for the steps of a warp.
__device__ __forceinline__ void on_tensor_cores(const Problem& p) {
    constexpr unsigned TOKENS = 64, GROUPS = TOKENS / 8;
    __shared__ float parts[WARPS][ROUND][TILE];
    const Matrix& w = p.layer().w;
    const float* book = shared_book(w);
    Share<TOKENS> share(p);
    unsigned lane = threadIdx.x % WARP, tokens = p.tokens;
    float sums[GROUPS][4] = {};
    RunningScale scales[2];
    for (unsigned step = share.first_step; step < share.steps; step += share.step_stride) {
        // Each left factor has 4 elements of both chunks.
        unsigned left[CHUNK / 4][4];
        share.read(w, step, book, [&](const auto& a, const auto& b) {
            auto convert = [&](const auto& chunk, unsigned row) {
                if constexpr (FP16) {
                    float by = scales[row].admit(lanes_max<4>(bound_of(chunk)));
#pragma unroll
                    for (unsigned i = 0; i < 2 * GROUPS; i++) sums[i / 2][2 * row + i % 2] *= by;
                }
                float factor = scales[row].now().factor;
#pragma unroll
                for (unsigned i = 0; i < CHUNK; i += 2) left[i / 4][i % 4 + row] = factors(chunk.value(i) * factor, chunk.value(i + 1) * factor);
            };
            convert(a, 0), convert(b, 1);
        });
        const unsigned* inputs = static_cast<const unsigned*>(p.arranged.data);
        inputs += ((static_cast<size_t>(step) * (CHUNK / 8) * tokens + share.first_token) * 4 + lane) * 4;
#pragma unroll
        for (unsigned group = 0; group < GROUPS; group++) {
            if (8 * group >= share.tokens) break;
            Vector<unsigned, 4> x[CHUNK / 8] = {};
#pragma unroll
            for (unsigned unit = 0; unit < CHUNK / 8; unit++) {
                if (8 * group + lane / 4 < share.tokens) x[unit] = load_vector<4>(inputs + unit * tokens * 16 + group * 128);
            }
#pragma unroll
            for (unsigned i = 0; i < CHUNK / 4; i++) mma(sums[group], left[i], x[i / 2].at[i % 2 * 2], x[i / 2].at[i % 2 * 2 + 1]);
        }
    }
    for (unsigned from = 0; from < share.tokens; from += ROUND) {
#pragma unroll
        for (unsigned i = 0; i < 8; i++) {
            float sum = sums[i / 4][i % 4] * scales[i / 2 % 2].now().inverse;
            parts[threadIdx.x / WARP][i / 4 * 8 + lane % 4 * 2 + i % 2][lane / 4 + i / 2 % 2 * 8] = sum;
        }
        // Registers have no index, so the sums of the next round move to the front.
#pragma unroll
        for (unsigned i = 0; i < 4 * (GROUPS - 2); i++) sums[i / 4][i % 4] = sums[i / 4 + 2][i % 4];
        __syncthreads();
        store(p, share, parts, from);
        __syncthreads();
    }
}

PACKED(packed_bf16, on_tensor_cores, 2)

#endif

}  // namespace packed_product
