// Attention over concatenated examples (FlashAttention-2, arXiv 2307.08691) in f32, for any head width up to 512
// and any type. flash.cu has the faster kernels for tensor cores.
//
// A block processes ROWS queries (or keys) of one head in steps of ROWS keys (or queries). Thread (i, j) computes the
// score of row i and column j, and then the elements j, j + ROWS, … of row i of the result.
#include "attention.cuh"

namespace attention_f32 {

constexpr unsigned ROWS = 16;
// Up to this width a backward pass keeps its own rows in shared memory too. Wider ones would exceed 48 KiB, which is all that
// older GPUs have.
constexpr unsigned WIDEST_KEPT = 128;
// Above this width shared memory holds one tile only, which keys and values (or queries and dO) use in turn.
constexpr unsigned WIDEST_PAIRED = 256;
static_assert(ROWS * ROWS == THREADS, "one thread per score");

// ROWS rows of one head in shared memory, with an element between them against bank conflicts.
struct Rows {
    float* data;
    unsigned width;

    __device__ float* operator[](unsigned row) const { return data + row * (width + 1); }

    // Returns row · other row.
    __device__ float dot(unsigned row, const Rows& other, unsigned column) const {
        const float *a = (*this)[row], *b = other[column];
        float sum = 0;
        for (unsigned i = 0; i < width; i++) sum = fmaf(a[i], b[i], sum);
        return sum;
    }

    // Returns row `index` of `from`, counted over all rows and heads, · row.
    __device__ float dot_with(Array from, size_t index, unsigned row) const {
        float sum = 0;
        for (unsigned i = 0; i < width; i++) sum = fmaf(from.load(index * width + i), (*this)[row][i], sum);
        return sum;
    }

    // Loads head `head` of the matrix rows that `row_of` returns; zeros where it returns NONE.
    template <class RowOf> __device__ void load(Array from, unsigned heads, unsigned head, RowOf row_of) const {
        for (unsigned i = threadIdx.x; i < ROWS * width; i += THREADS) {
            unsigned row = row_of(i / width);
            size_t at = static_cast<size_t>((row == NONE ? 0 : row) * heads + head) * width + i % width;
            (*this)[i / width][i % width] = row == NONE ? 0.0f : from.load(at);
        }
    }

    // Does the same as `load` between two barriers.
    template <class RowOf> __device__ void replace(Array from, unsigned heads, unsigned head, RowOf row_of) const {
        __syncthreads();
        load(from, heads, head, row_of);
        __syncthreads();
    }
};

// The rows of one head that a block of a backward pass uses in every step.
struct OwnRows {
    Rows kept;
    Array from;

    template <class RowOf> __device__ void load(unsigned heads, unsigned head, RowOf row_of) const {
        if (kept.width <= WIDEST_KEPT) kept.load(from, heads, head, row_of);
    }

    // Returns row · other row. `index` is that of the row among all rows and heads.
    __device__ float dot(unsigned row, size_t index, const Rows& other, unsigned column) const {
        return kept.width <= WIDEST_KEPT ? kept.dot(row, other, column) : other.dot_with(from, index, column);
    }
};

// sums[c] += Σ weights[row][k] · rows[k][column + c · ROWS].
template <unsigned N> __device__ void add_weighted(float (&sums)[N], const float (&weights)[ROWS][ROWS + 1], const Rows& rows) {
    unsigned row = threadIdx.x / ROWS, column = threadIdx.x % ROWS;
#pragma unroll
    for (unsigned c = 0; c < N; c++) {
        if (column + c * ROWS >= rows.width) break;
        for (unsigned k = 0; k < ROWS; k++) sums[c] = fmaf(weights[row][k], rows[k][column + c * ROWS], sums[c]);
    }
}

// Stores the sums of this thread's row.
template <unsigned N> __device__ void store_row(const float (&sums)[N], float factor, Array to, size_t at, unsigned width) {
    unsigned column = threadIdx.x % ROWS;
#pragma unroll
    for (unsigned c = 0; c < N; c++) {
        if (column + c * ROWS < width) to.store(at + column + c * ROWS, sums[c] * factor);
    }
}

// Reductions over the ROWS threads of a row, which are half a warp.
__device__ float row_max(float x) {
    for (int lanes = 1; lanes < static_cast<int>(ROWS); lanes *= 2) x = fmaxf(x, __shfl_xor_sync(0xffffffffu, x, lanes));
    return x;
}

__device__ float row_sum(float x) {
    for (int lanes = 1; lanes < static_cast<int>(ROWS); lanes *= 2) x += __shfl_xor_sync(0xffffffffu, x, lanes);
    return x;
}

__device__ unsigned bytes_of_rows(unsigned count, unsigned width) { return count * ROWS * (width + 1) * sizeof(float); }

// Computes `out` and the log-sum-exp of each query's scores. `tiles` has example and first query of each tile; a block
// processes one tile and head.
template <unsigned WIDEST> __device__ __forceinline__ void forward(
    Array out, Array lse, Array q, Array k, Array v, Array examples, Array tiles, unsigned heads, unsigned group,
    unsigned width, Sight sight, Score score, Mask mask
) {
    constexpr bool PAIRED = WIDEST <= WIDEST_PAIRED;
    DYNAMIC_SHARED(shared, bytes_of_rows(PAIRED ? 2 : 1, width));
    __shared__ float weights[ROWS][ROWS + 1];
    float* data = reinterpret_cast<float*>(shared);
    Rows keys{data, width}, queries{data + ROWS * (width + 1), width};
    const unsigned* tile = tiles.as<unsigned>() + blockIdx.x / heads * 2;
    Example e = examples.as<Example>()[tile[0]];
    unsigned head = blockIdx.x % heads, first = tile[1], row = threadIdx.x / ROWS, column = threadIdx.x % ROWS;
    if (PAIRED) queries.load(q, heads, head, [&](unsigned i) { return first + i < e.queries ? e.query + first + i : NONE; });
    size_t at = static_cast<size_t>(e.query + first + row) * heads + head;

    Interval all = e.keys_of_tile(sight, first, ROWS), seen = e.keys_of(sight, first + row);
    float sums[WIDEST / ROWS] = {}, largest = negative_infinity(), total = 0;
    for (unsigned key = all.first / ROWS * ROWS; key < all.end(); key += ROWS) {
        auto key_row = [&](unsigned i) { return key + i < e.keys ? e.key_row(key + i) : NONE; };
        __syncthreads();  // All threads have used the values of the previous step.
        keys.load(k, heads / group, head / group, key_row);
        __syncthreads();
        bool attends = seen.has(key + column) && mask.allows(e.query + first + row, key + column);
        float x = negative_infinity();
        if (attends) x = score.value(PAIRED ? queries.dot(row, keys, column) : keys.dot_with(q, at, column));
        float most = fmaxf(largest, row_max(x)), base = most == negative_infinity() ? 0.0f : most;
        float weight = expf(x - base), shrink = expf(largest - base);
        largest = most;
        total = total * shrink + row_sum(weight);
        for (float& sum : sums) sum *= shrink;
        __syncthreads();  // All threads have used the keys.
        weights[row][column] = weight;
        keys.load(v, heads / group, head / group, key_row);
        __syncthreads();
        add_weighted(sums, weights, keys);
    }
    if (first + row >= e.queries) return;
    store_row(sums, 1.0f / total, out, at * width, width);
    if (column == 0) lse.store(at, largest + logf(total));
}

// Computes dQ. `delta` is rowsum(dO ∘ O). Tiles are as in `forward`.
template <unsigned WIDEST> __device__ __forceinline__ void backward_queries(
    Array dq, Array q, Array k, Array v, Array dout, Array lse, Array delta, Array examples, Array tiles, unsigned heads,
    unsigned group, unsigned width, Sight sight, Score score, Mask mask
) {
    constexpr bool PAIRED = WIDEST <= WIDEST_PAIRED;
    DYNAMIC_SHARED(shared, bytes_of_rows(width <= WIDEST_KEPT ? 4 : PAIRED ? 2 : 1, width));
    __shared__ float derivatives[ROWS][ROWS + 1];
    float* data = reinterpret_cast<float*>(shared);
    unsigned size = ROWS * (width + 1);
    Rows keys{data, width}, values{data + (PAIRED ? size : 0), width};
    OwnRows queries{{data + 2 * size, width}, q}, douts{{data + 3 * size, width}, dout};
    const unsigned* tile = tiles.as<unsigned>() + blockIdx.x / heads * 2;
    Example e = examples.as<Example>()[tile[0]];
    unsigned head = blockIdx.x % heads, first = tile[1], row = threadIdx.x / ROWS, column = threadIdx.x % ROWS;
    auto query_row = [&](unsigned i) { return first + i < e.queries ? e.query + first + i : NONE; };
    queries.load(heads, head, query_row);
    douts.load(heads, head, query_row);

    Interval all = e.keys_of_tile(sight, first, ROWS), seen = e.keys_of(sight, first + row);
    size_t at = static_cast<size_t>(first + row < e.queries ? e.query + first + row : 0) * heads + head;
    float sums[WIDEST / ROWS] = {}, own_lse = lse.load(at), own_delta = delta.load(at);
    for (unsigned key = all.first / ROWS * ROWS; key < all.end(); key += ROWS) {
        auto key_row = [&](unsigned i) { return key + i < e.keys ? e.key_row(key + i) : NONE; };
        __syncthreads();  // All threads have used the keys and derivatives of the previous step.
        if (PAIRED) keys.load(k, heads / group, head / group, key_row);
        values.load(v, heads / group, head / group, key_row);
        __syncthreads();
        bool attends = seen.has(key + column) && mask.allows(e.query + first + row, key + column);
        float derivative = 0, dweight = attends ? douts.dot(row, at, values, column) : 0.0f;
        if (!PAIRED) keys.replace(k, heads / group, head / group, key_row);
        if (attends) {
            float x = score.value(queries.dot(row, at, keys, column));
            derivative = expf(x - own_lse) * (dweight - own_delta) * score.derivative(x);
        }
        derivatives[row][column] = derivative;
        __syncthreads();
        add_weighted(sums, derivatives, keys);
    }
    if (first + row < e.queries) store_row(sums, 1.0f, dq, at * width, width);
}

// Computes dK and dV. Block b processes rows (b / kv_heads) · ROWS and following of the keys. `readers` has the examples
// that attend to them: for tile i those from `tiles[i]` to `tiles[i + 1]`.
template <unsigned WIDEST> __device__ __forceinline__ void backward_keys(
    Array dk, Array dv, Array q, Array k, Array v, Array dout, Array lse, Array delta, Array examples, Array tiles,
    Array readers, unsigned rows, unsigned heads, unsigned group, unsigned width, Sight sight, Score score, Mask mask
) {
    constexpr bool PAIRED = WIDEST <= WIDEST_PAIRED;
    DYNAMIC_SHARED(shared, bytes_of_rows(width <= WIDEST_KEPT ? 4 : PAIRED ? 2 : 1, width));
    __shared__ float weights[ROWS][ROWS + 1], derivatives[ROWS][ROWS + 1];
    float* data = reinterpret_cast<float*>(shared);
    unsigned size = ROWS * (width + 1), kv_heads = heads / group;
    Rows queries{data, width}, douts{data + (PAIRED ? size : 0), width};
    OwnRows keys{{data + 2 * size, width}, k}, values{{data + 3 * size, width}, v};
    unsigned tile = blockIdx.x / kv_heads, kv_head = blockIdx.x % kv_heads, first = tile * ROWS;
    unsigned row = threadIdx.x / ROWS, column = threadIdx.x % ROWS;
    auto key_row = [&](unsigned i) { return first + i < rows ? first + i : NONE; };
    keys.load(kv_heads, kv_head, key_row);
    values.load(kv_heads, kv_head, key_row);
    size_t own = static_cast<size_t>(first + row) * kv_heads + kv_head;

    float dk_sums[WIDEST / ROWS] = {}, dv_sums[WIDEST / ROWS] = {};
    for (unsigned r = tiles.as<unsigned>()[tile]; r < tiles.as<unsigned>()[tile + 1]; r++) {
        Reader reader = readers.as<Reader>()[r];
        Example e = examples.as<Example>()[reader.example];
        unsigned position = reader.position(row), end = e.end_of_queries(sight.window, reader.key + reader.to - reader.from - 1);
        unsigned start = e.first_query(sight, reader.key) / ROWS * ROWS, earliest = e.first_query(sight, position);
        for (unsigned head = kv_head * group; head < (kv_head + 1) * group; head++) {
            for (unsigned query = start; query < end; query += ROWS) {
                auto query_row = [&](unsigned i) {
                    return query + i < e.queries ? e.query + query + i : NONE;
                };
                __syncthreads();  // All threads have used the queries of the previous step.
                if (PAIRED) queries.load(q, heads, head, query_row);
                douts.load(dout, heads, head, query_row);
                __syncthreads();
                bool attends = e.attends(sight, query + column, position, earliest)
                    && mask.allows(e.query + query + column, position);
                float weight = 0, derivative = 0, dweight = attends ? values.dot(row, own, douts, column) : 0.0f;
                if (!PAIRED) queries.replace(q, heads, head, query_row);
                if (attends) {
                    size_t at = static_cast<size_t>(e.query + query + column) * heads + head;
                    float x = score.value(keys.dot(row, own, queries, column));
                    weight = expf(x - lse.load(at));
                    derivative = weight * (dweight - delta.load(at)) * score.derivative(x);
                }
                weights[row][column] = weight;
                derivatives[row][column] = derivative;
                __syncthreads();
                add_weighted(dk_sums, derivatives, queries);
                if (!PAIRED) douts.replace(dout, heads, head, query_row);
                add_weighted(dv_sums, weights, douts);
            }
        }
    }
    if (first + row >= rows) return;
    store_row(dk_sums, 1.0f, dk, own * width, width);
    store_row(dv_sums, 1.0f, dv, own * width, width);
}

// Left alone, the compiler takes four registers too many for two blocks on compute capability 6.1.
#if defined(__CUDA_ARCH__) && __CUDA_ARCH__ == 610
#define KEYS_BOUNDS(WIDEST) __launch_bounds__(256, WIDEST <= 256 ? 2 : 1)
#else
#define KEYS_BOUNDS(WIDEST)
#endif

// The kernels for heads of up to WIDEST elements.
#define ATTENTION(name, WIDEST)                                                                                            \
    extern "C" __global__ void name(                                                                                       \
        Array out, Array lse, Array q, Array k, Array v, Array examples, Array tiles, unsigned heads, unsigned group,      \
        unsigned width, unsigned window, float scale, float cap, Array mask, unsigned words, Array last_keys               \
    ) {                                                                                                                    \
        forward<WIDEST>(                                                                                                   \
            out, lse, q, k, v, examples, tiles, heads, group, width, {window, last_keys}, {scale, cap}, {mask, words});    \
    }                                                                                                                      \
    extern "C" __global__ void name##_backward_queries(                                                                    \
        Array dq, Array q, Array k, Array v, Array dout, Array lse, Array delta, Array examples, Array tiles,              \
        unsigned heads, unsigned group, unsigned width, unsigned window, float scale, float cap, Array mask,               \
        unsigned words, Array last_keys                                                                                    \
    ) {                                                                                                                    \
        backward_queries<WIDEST>(                                                                                          \
            dq, q, k, v, dout, lse, delta, examples, tiles, heads, group, width, {window, last_keys}, {scale, cap},        \
            {mask, words});                                                                                                \
    }                                                                                                                      \
    extern "C" __global__ KEYS_BOUNDS(WIDEST) void name##_backward_keys(                                                   \
        Array dk, Array dv, Array q, Array k, Array v, Array dout, Array lse, Array delta, Array examples, Array tiles,    \
        Array readers, unsigned rows, unsigned heads, unsigned group, unsigned width, unsigned window, float scale,        \
        float cap, Array mask, unsigned words, Array last_keys                                                             \
    ) {                                                                                                                    \
        backward_keys<WIDEST>(                                                                                             \
            dk, dv, q, k, v, dout, lse, delta, examples, tiles, readers, rows, heads, group, width, {window, last_keys},   \
            {scale, cap}, {mask, words});                                                                                  \
    }
ATTENTION(attention, 256)
ATTENTION(wide_attention, 512)

}  // namespace attention_f32
