// Causal attention over concatenated examples (FlashAttention-2, arXiv 2307.08691) on tensor cores: bf16 factors, sums in
// f32. There are no atomics; every sum is computed by one warp in a fixed order. attention.cu has the same operations for
// other types and head widths.
//
// A block processes ROWS queries (or keys) of one head in steps of ROWS keys (or queries), or fewer if shared memory
// does not hold that many. Tiles have D columns; those beyond the width of a head are zeros.
#include "attention.cuh"
#include "tensor_core.cuh"

namespace flash {

// ROWS for tiles of D columns. Consumer GPUs give a block at most 99 KiB.
template <int D> constexpr unsigned ROWS_OF = D > 256 ? 32 : 64;
constexpr float LOG2E = 1.4426950408889634f;

// A tensor [rows, heads, width].
struct Heads {
    Array data;
    unsigned heads, width;
};

// Starts to copy COUNT rows of one head with WORKERS threads; zeros where `row_of` returns NONE.
template <unsigned COUNT, unsigned WORKERS, int D, class RowOf>
__device__ void copy_rows(Tile<D> tile, Heads from, unsigned head, RowOf row_of) {
    constexpr unsigned CHUNKS = D / 8;
    static_assert(WORKERS % CHUNKS == 0 && COUNT * CHUNKS % WORKERS == 0, "a thread copies the same chunk of several rows");
    unsigned chunk = threadIdx.x % CHUNKS;
#pragma unroll 4
    for (unsigned first = 0; first < COUNT; first += WORKERS / CHUNKS) {
        unsigned i = first + threadIdx.x / CHUNKS, row = row_of(i);
        bool inside = (row != NONE) & (chunk * 8 < from.width);
        size_t at = inside ? static_cast<size_t>(row * from.heads + head) * from.width + chunk * 8 : 0;
        copy_async(tile.chunk(i, chunk), from.data.as<bf16>() + at, inside);
    }
}

// Turns a thread's dot products into scores. The soft cap takes one branch for all of them.
template <int N> __device__ void to_scores(float (&dots)[N][4], Score score) {
#pragma unroll
    for (unsigned i = 0; i < 4 * N; i++) dots[i / 4][i % 4] *= score.scale;
    if (score.cap > 0) {
#pragma unroll
        for (unsigned i = 0; i < 4 * N; i++) dots[i / 4][i % 4] = capped(dots[i / 4][i % 4], score.cap);
    }
}

// Returns whether query i of an example attends to a key. Only MASKED kernels read the mask.
template <bool MASKED> __device__ bool attends_to(const Example& e, unsigned window, Mask mask, unsigned i, unsigned key) {
    if constexpr (MASKED) return e.attends(window, i, key) && mask.has(e.query + i, key);
    else return e.attends(window, i, key);
}

// sums += 16 rows of `a` from `row` · b, summed over DEPTH columns of `a`.
template <int DEPTH, int COLUMNS, bool TRANSPOSED, int N>
__device__ void add_product(float (&sums)[N][4], Tile<DEPTH> a, unsigned row, Tile<COLUMNS> b, unsigned column) {
#pragma unroll 2
    for (unsigned k = 0; k < DEPTH; k += 16) {
        unsigned as[4];
        a.template left<false>(as, row, k);
#pragma unroll
        for (unsigned j = 0; j < N; j += 2) {
            unsigned bs[4];
            b.template right<TRANSPOSED>(bs, k, column + 8 * j);
            mma(sums[j], as, bs[0], bs[1]);
            mma(sums[j + 1], as, bs[2], bs[3]);
        }
    }
}

template <int D, bool MASKED>
__device__ void forward(
    Array out, Array lse, Array q, Array k, Array v, Array examples, Array tiles, unsigned heads, unsigned group,
    unsigned width, unsigned window, Score score, Mask mask
) {
    // A warp has 16 rows and COLUMNS columns of the output. Warps with the same rows compute the same scores.
    constexpr unsigned WORKERS = 128, ROWS = ROWS_OF<D>, STRIPS = ROWS / 16, COLUMNS = D * STRIPS / (WORKERS / WARP);
    DYNAMIC_SHARED(shared, 3 * ROWS * D * sizeof(bf16));
    Tile<D> queries{reinterpret_cast<bf16*>(shared)}, keys{queries.data + ROWS * D}, values{keys.data + ROWS * D};
    const unsigned* tile = tiles.as<unsigned>() + blockIdx.x / heads * 2;
    Example e = examples.as<Example>()[tile[0]];
    unsigned head = blockIdx.x % heads, first = tile[1], last = first + ROWS < e.queries ? first + ROWS : e.queries;
    unsigned from = e.first_key(window, first) / ROWS * ROWS, to = e.end(last - 1);
    auto copy_keys = [&](Tile<D> tile, Array source, unsigned key) {
        if (key < to) {
            copy_rows<ROWS, WORKERS>(tile, Heads{source, heads / group, width}, head / group, [&](unsigned i) {
                return key + i < e.keys ? e.key_row(key + i) : NONE;
            });
        }
        commit_copies();
    };
    copy_rows<ROWS, WORKERS>(queries, Heads{q, heads, width}, head, [&](unsigned i) {
        return first + i < e.queries ? e.query + first + i : NONE;
    });
    copy_keys(keys, k, from);
    copy_keys(values, v, from);

    unsigned warp = threadIdx.x / WARP, lane = threadIdx.x % WARP;
    unsigned row = (COLUMNS == D ? warp : warp % STRIPS) * 16, column = COLUMNS == D ? 0 : warp / STRIPS * COLUMNS;
    // Two rows per thread: row + lane / 4 and the eighth after it.
    float sums[COLUMNS / 8][4] = {}, largest[2] = {negative_infinity(), negative_infinity()}, total[2] = {};
    for (unsigned key = from; key < to; key += ROWS) {
        float p[ROWS / 8][4] = {};
        wait_for_copies<1>();
        __syncthreads();
        add_product<D, D, false>(p, queries, row, keys, 0);
        __syncthreads();
        copy_keys(keys, k, key + ROWS);
        to_scores(p, score);
#pragma unroll
        for (unsigned half = 0; half < 2; half++) {
            unsigned query = first + row + lane / 4 + 8 * half;
            float most = largest[half];
#pragma unroll
            for (unsigned j = 0; j < ROWS / 8; j++) {
#pragma unroll
                for (unsigned i = 2 * half; i < 2 * half + 2; i++) {
                    bool attends = attends_to<MASKED>(e, window, mask, query, key + 8 * j + lane % 4 * 2 + i % 2);
                    p[j][i] = attends ? p[j][i] * LOG2E : negative_infinity();
                    most = fmaxf(most, p[j][i]);
                }
            }
            for (int lanes = 1; lanes < 4; lanes *= 2) most = fmaxf(most, __shfl_xor_sync(0xffffffffu, most, lanes));
            float base = most == negative_infinity() ? 0.0f : most, shrink = exp2f(largest[half] - base);
            largest[half] = most;
            total[half] *= shrink;
#pragma unroll
            for (unsigned j = 0; j < COLUMNS / 8; j++) sums[j][2 * half] *= shrink, sums[j][2 * half + 1] *= shrink;
#pragma unroll
            for (unsigned j = 0; j < ROWS / 8; j++) {
#pragma unroll
                for (unsigned i = 2 * half; i < 2 * half + 2; i++) {
                    p[j][i] = exp2f(p[j][i] - base);
                    total[half] += p[j][i];
                }
            }
        }
        wait_for_copies<1>();
        __syncthreads();
#pragma unroll
        for (unsigned t = 0; t < ROWS / 16; t++) {
            unsigned as[4] = {
                packed(p[2 * t][0], p[2 * t][1]), packed(p[2 * t][2], p[2 * t][3]),
                packed(p[2 * t + 1][0], p[2 * t + 1][1]), packed(p[2 * t + 1][2], p[2 * t + 1][3]),
            };
#pragma unroll
            for (unsigned j = 0; j < COLUMNS / 8; j += 2) {
                unsigned bs[4];
                values.template right<true>(bs, 16 * t, column + 8 * j);
                mma(sums[j], as, bs[0], bs[1]);
                mma(sums[j + 1], as, bs[2], bs[3]);
            }
        }
        __syncthreads();
        copy_keys(values, v, key + ROWS);
    }
#pragma unroll
    for (unsigned half = 0; half < 2; half++) {
        for (int lanes = 1; lanes < 4; lanes *= 2) total[half] += __shfl_xor_sync(0xffffffffu, total[half], lanes);
        unsigned query = first + row + lane / 4 + 8 * half;
        if (query >= e.queries) continue;
        size_t at = static_cast<size_t>(e.query + query) * heads + head;
        float inverse = 1.0f / total[half];
#pragma unroll
        for (unsigned j = 0; j < COLUMNS / 8; j++) {
            unsigned pair = packed(sums[j][2 * half] * inverse, sums[j][2 * half + 1] * inverse);
            if (column + 8 * j < width) out.store_pair(at * width + column + 8 * j + lane % 4 * 2, pair);
        }
        if (lane % 4 == 0 && column == 0) lse.as<float>()[at] = (largest[half] + log2f(total[half])) / LOG2E;
    }
}

// Inputs of the backward pass.
struct Inputs {
    Array q, k, v, dout, lse, delta;
    unsigned heads, group, width, window;
    Score score;
    Mask mask;
};

// Shared memory of a backward pass, with 8 warps. `own` are the block's ROWS queries (or keys), `other` the STEP keys (or
// queries) of a step. Each is paired with its factor in the product with dO: q with dO, k with v.
template <int D> struct Tiles {
    // A warp has one of STRIPS strips of 16 rows, and COLUMNS columns of a gradient.
    static constexpr unsigned ROWS = ROWS_OF<D>, STRIPS = ROWS / 16, COLUMNS = D * STRIPS / WARPS;
    static constexpr int STEP = D > 128 ? 16 : ROWS;
    static constexpr unsigned BYTES = 2 * ((ROWS + STEP) * D + ROWS * STEP) * sizeof(bf16);
    Tile<D> own, own_pair, other, other_pair;
    Tile<STEP> weights, derivatives;

    __device__ explicit Tiles(unsigned char* shared)
        : own{reinterpret_cast<bf16*>(shared)}, own_pair{own.data + ROWS * D}, other{own_pair.data + ROWS * D},
          other_pair{other.data + STEP * D}, weights{other_pair.data + STEP * D}, derivatives{weights.data + ROWS * STEP} {}

    // Computes the probabilities P and the derivatives of the scores for the tile's rows and the columns of a step.
    // `attends(row, column)` returns whether the pair's query attends to its key. `place_of(row, column)` returns the query's
    // element of lse and delta, or any element if there is no such query.
    template <class Attends, class PlaceOf>
    __device__ void compute(const Inputs& in, bool store_weights, Attends attends, PlaceOf place_of) const {
        // A warp has 16 rows and N groups of 8 columns.
        constexpr unsigned N = STEP < 32 ? 2 : 4;
        unsigned warp = threadIdx.x / WARP, lane = threadIdx.x % WARP, row = warp % STRIPS * 16, column = warp / STRIPS * 8 * N;
        if (STEP < 16 * N && column >= STEP) return;
        float p[N][4] = {}, d[N][4] = {};
        add_product<D, D, false>(p, own, row, other, column);
        add_product<D, D, false>(d, own_pair, row, other_pair, column);
        to_scores(p, in.score);
        // Without a cap its derivative becomes 1, which keeps branches out of the loop.
        float inverse_cap = in.score.cap > 0 ? 1.0f / in.score.cap : 0.0f;
#pragma unroll
        for (unsigned j = 0; j < N; j++) {
#pragma unroll
            for (unsigned i = 0; i < 4; i++) {
                unsigned r = row + lane / 4 + i / 2 * 8, c = column + 8 * j + lane % 4 * 2 + i % 2, at = place_of(r, c);
                float lse = in.lse.as<float>()[at], delta = in.delta.as<float>()[at], t = p[j][i] * inverse_cap;
                float weight = exp2f((p[j][i] - lse) * LOG2E);
                float derivative = weight * (d[j][i] - delta) * (in.score.scale * (1.0f - t * t));
                p[j][i] = attends(r, c) ? weight : 0.0f;
                d[j][i] = attends(r, c) ? derivative : 0.0f;
            }
#pragma unroll
            for (unsigned half = 0; half < 2; half++) {
                unsigned r = row + lane / 4 + 8 * half, chunk = column / 8 + j, at = lane % 4 * 2;
                unsigned* weight = reinterpret_cast<unsigned*>(weights.chunk(r, chunk) + at);
                if (store_weights) *weight = packed(p[j][2 * half], p[j][2 * half + 1]);
                unsigned* derivative = reinterpret_cast<unsigned*>(derivatives.chunk(r, chunk) + at);
                *derivative = packed(d[j][2 * half], d[j][2 * half + 1]);
            }
        }
    }
};

// Stores a warp's 16 rows and its columns. `index_of(row)` returns the index of a row of the result, or NONE.
template <int D, class IndexOf>
__device__ void store_rows(const float (&sums)[Tiles<D>::COLUMNS / 8][4], Array to, unsigned width, IndexOf index_of) {
    constexpr unsigned STRIPS = Tiles<D>::STRIPS, COLUMNS = Tiles<D>::COLUMNS;
    unsigned warp = threadIdx.x / WARP, lane = threadIdx.x % WARP, row = warp % STRIPS * 16, side = warp / STRIPS;
#pragma unroll
    for (unsigned half = 0; half < 2; half++) {
        unsigned index = index_of(row + lane / 4 + 8 * half);
        if (index == NONE) continue;
#pragma unroll
        for (unsigned j = 0; j < COLUMNS / 8; j++) {
            unsigned column = COLUMNS * side + 8 * j + lane % 4 * 2, pair = packed(sums[j][2 * half], sums[j][2 * half + 1]);
            if (column < width) to.store_pair(static_cast<size_t>(index) * width + column, pair);
        }
    }
}

template <int D, bool MASKED> __device__ void backward_queries(Array dq, const Inputs& in, Array examples, Array tiles) {
    DYNAMIC_SHARED(shared, Tiles<D>::BYTES);
    Tiles<D> t(shared);
    constexpr int STEP = Tiles<D>::STEP;
    constexpr unsigned ROWS = Tiles<D>::ROWS, STRIPS = Tiles<D>::STRIPS, COLUMNS = Tiles<D>::COLUMNS;
    const unsigned* tile = tiles.as<unsigned>() + blockIdx.x / in.heads * 2;
    Example e = examples.as<Example>()[tile[0]];
    unsigned head = blockIdx.x % in.heads, kv_heads = in.heads / in.group, first = tile[1];
    unsigned last = first + ROWS < e.queries ? first + ROWS : e.queries;
    unsigned row = threadIdx.x / WARP % STRIPS * 16, side = threadIdx.x / WARP / STRIPS;
    auto query_row = [&](unsigned i) { return first + i < e.queries ? e.query + first + i : NONE; };
    copy_rows<ROWS, THREADS>(t.own, Heads{in.q, in.heads, in.width}, head, query_row);
    copy_rows<ROWS, THREADS>(t.own_pair, Heads{in.dout, in.heads, in.width}, head, query_row);
    float sums[COLUMNS / 8][4] = {};
    for (unsigned key = e.first_key(in.window, first) / STEP * STEP; key < e.end(last - 1); key += STEP) {
        auto key_row = [&](unsigned i) { return key + i < e.keys ? e.key_row(key + i) : NONE; };
        copy_rows<STEP, THREADS>(t.other, Heads{in.k, kv_heads, in.width}, head / in.group, key_row);
        copy_rows<STEP, THREADS>(t.other_pair, Heads{in.v, kv_heads, in.width}, head / in.group, key_row);
        commit_copies();
        wait_for_copies<0>();
        __syncthreads();
        auto attends = [&](unsigned r, unsigned c) { return attends_to<MASKED>(e, in.window, in.mask, first + r, key + c); };
        t.compute(in, false, attends, [&](unsigned r, unsigned) {
            return first + r < e.queries ? (e.query + first + r) * in.heads + head : 0;
        });
        __syncthreads();
        add_product<STEP, D, true>(sums, t.derivatives, row, t.other, COLUMNS * side);
        __syncthreads();
    }
    store_rows<D>(sums, dq, in.width, [&](unsigned r) {
        return first + r < e.queries ? (e.query + first + r) * in.heads + head : NONE;
    });
}

template <int D, bool MASKED>
__device__ void backward_keys(
    Array dk, Array dv, const Inputs& in, Array examples, Array tiles, Array readers, unsigned rows
) {
    DYNAMIC_SHARED(shared, Tiles<D>::BYTES);
    Tiles<D> t(shared);
    constexpr int STEP = Tiles<D>::STEP;
    constexpr unsigned ROWS = Tiles<D>::ROWS, STRIPS = Tiles<D>::STRIPS, COLUMNS = Tiles<D>::COLUMNS;
    unsigned kv_heads = in.heads / in.group, tile = blockIdx.x / kv_heads, kv_head = blockIdx.x % kv_heads;
    unsigned first = tile * ROWS, row = threadIdx.x / WARP % STRIPS * 16, side = threadIdx.x / WARP / STRIPS;
    auto key_row = [&](unsigned i) { return first + i < rows ? first + i : NONE; };
    unsigned first_reader = tiles.as<unsigned>()[tile], end_of_readers = tiles.as<unsigned>()[tile + 1];
    if (first_reader < end_of_readers) {
        copy_rows<ROWS, THREADS>(t.own, Heads{in.k, kv_heads, in.width}, kv_head, key_row);
        copy_rows<ROWS, THREADS>(t.own_pair, Heads{in.v, kv_heads, in.width}, kv_head, key_row);
    }
    float dk_sums[COLUMNS / 8][4] = {}, dv_sums[COLUMNS / 8][4] = {};
    for (unsigned r = first_reader; r < end_of_readers; r++) {
        Reader reader = readers.as<Reader>()[r];
        Example e = examples.as<Example>()[reader.example];
        unsigned end = e.end_of_queries(in.window, reader.key + reader.to - reader.from - 1);
        for (unsigned head = kv_head * in.group; head < (kv_head + 1) * in.group; head++) {
            for (unsigned query = e.first_query(reader.key) / STEP * STEP; query < end; query += STEP) {
                auto query_row = [&](unsigned i) {
                    return query + i < e.queries ? e.query + query + i : NONE;
                };
                copy_rows<STEP, THREADS>(t.other, Heads{in.q, in.heads, in.width}, head, query_row);
                copy_rows<STEP, THREADS>(t.other_pair, Heads{in.dout, in.heads, in.width}, head, query_row);
                commit_copies();
                wait_for_copies<0>();
                __syncthreads();
                auto attends = [&](unsigned r, unsigned c) {
                    return attends_to<MASKED>(e, in.window, in.mask, query + c, reader.position(r));
                };
                t.compute(in, true, attends, [&](unsigned, unsigned c) {
                    return query + c < e.queries ? (e.query + query + c) * in.heads + head : 0;
                });
                __syncthreads();
                add_product<STEP, D, true>(dk_sums, t.derivatives, row, t.other, COLUMNS * side);
                add_product<STEP, D, true>(dv_sums, t.weights, row, t.other_pair, COLUMNS * side);
                __syncthreads();
            }
        }
    }
    auto index_of = [&](unsigned r) {
        return first + r < rows ? (first + r) * kv_heads + kv_head : NONE;
    };
    store_rows<D>(dk_sums, dk, in.width, index_of);
    store_rows<D>(dv_sums, dv, in.width, index_of);
}

// The operations of attention.cu for heads of up to D elements, a multiple of 8. All tensors except lse and delta are bf16.
#define FLASH(name, D, MASKED, query_blocks, key_blocks)                                                                   \
    extern "C" __global__ __launch_bounds__(128, 2) void flash_##name(                                                     \
        Array out, Array lse, Array q, Array k, Array v, Array examples, Array tiles, unsigned heads, unsigned group,      \
        unsigned width, unsigned window, float scale, float cap, Array mask, unsigned words                                \
    ) {                                                                                                                    \
        forward<D, MASKED>(out, lse, q, k, v, examples, tiles, heads, group, width, window, {scale, cap}, {mask, words});  \
    }                                                                                                                      \
    extern "C" __global__ __launch_bounds__(256, query_blocks) void flash_backward_queries_##name(                         \
        Array dq, Array q, Array k, Array v, Array dout, Array lse, Array delta, Array examples, Array tiles,              \
        unsigned heads, unsigned group, unsigned width, unsigned window, float scale, float cap, Array mask, unsigned words \
    ) {                                                                                                                    \
        Inputs in{q, k, v, dout, lse, delta, heads, group, width, window, {scale, cap}, {mask, words}};                    \
        backward_queries<D, MASKED>(dq, in, examples, tiles);                                                              \
    }                                                                                                                      \
    extern "C" __global__ __launch_bounds__(256, key_blocks) void flash_backward_keys_##name(                              \
        Array dk, Array dv, Array q, Array k, Array v, Array dout, Array lse, Array delta, Array examples, Array tiles,    \
        Array readers, unsigned rows, unsigned heads, unsigned group, unsigned width, unsigned window, float scale,        \
        float cap, Array mask, unsigned words                                                                              \
    ) {                                                                                                                    \
        Inputs in{q, k, v, dout, lse, delta, heads, group, width, window, {scale, cap}, {mask, words}};                    \
        backward_keys<D, MASKED>(dk, dv, in, examples, tiles, readers, rows);                                              \
    }
// With the registers of two blocks for each multiprocessor, the code for compute capability 9.0 and later would spill.
#if defined(__CUDA_ARCH__) && __CUDA_ARCH__ >= 900
FLASH(64, 64, false, 2, 1)
#else
FLASH(64, 64, false, 2, 2)
#endif
FLASH(128, 128, false, 1, 1)
FLASH(256, 256, false, 1, 1)
FLASH(512, 512, false, 1, 1)
FLASH(masked, 256, true, 1, 1)

}  // namespace flash
