// Attention over keys and values in blocks (PagedAttention, arXiv 2309.06180), with sums in f32 and a running softmax.
//
// Heads are padded with zeros to `padded` elements, a multiple of 8 up to 4 · KEYS. A block of the cache holds values as
// [kv_heads, BLOCK, padded] and keys as [kv_heads, padded / 8, BLOCK, 8]. A thread scores one key and sums 4 elements of the
// values, so in both steps neighbouring threads read neighbouring bytes, and no product needs a shuffle.
#include "mask.cuh"
#include "vector.cuh"

namespace paged {

// As in src/ops/cuda/decode/attention.rs. KEYS is the number of threads of a block, and of the keys that it scores at a time.
constexpr unsigned BLOCK = 16, KEYS = 128;
constexpr unsigned WHOLE = 0xffffffffu;

struct Heads {
    unsigned heads, kv_heads, size, padded;
};

// Queries of one sequence and key head, and the keys that they attend to. Query i of a sequence is head i % group of its row
// i / group, where `group` heads share a key head.
struct Task {
    // Of the sequence: its first row, the position of that row, and the start of its list of blocks.
    unsigned row, position, blocks;
    unsigned first_query, queries, first_key, end_key;
    // WHOLE if these are all keys of the queries, otherwise the index of the partial results.
    unsigned part;
};

// A row whose keys are divided into the parts from `first_part` on.
struct Divided {
    unsigned row, first_part, parts;
};

// Writes k and v [rows, kv_heads · size] to the cache; row t goes to token slots[t] % BLOCK of block slots[t] / BLOCK. One
// thread per padded element.
extern "C" __global__ void cache_rows(Array k, Array v, Array keys, Array values, Array slots, size_t count, Heads h) {
    size_t at = thread_index();
    if (at >= count) return;
    unsigned i = at % h.padded, head = at / h.padded % h.kv_heads, slot = slots.as<unsigned>()[at / h.padded / h.kv_heads];
    size_t from = at / h.padded * h.size + i, to = (static_cast<size_t>(slot / BLOCK) * h.kv_heads + head) * BLOCK * h.padded;
    keys.store(to + (i / 8 * BLOCK + slot % BLOCK) * 8 + i % 8, i < h.size ? k.as<float>()[from] : 0.0f);
    values.store(to + slot % BLOCK * h.padded + i, i < h.size ? v.as<float>()[from] : 0.0f);
}

struct Problem {
    Array q, keys, values, out, partial, tasks, blocks, sinks;
    Heads h;
    // A window or cap of 0 is none.
    unsigned window;
    float scale, cap;
    Mask mask;
};

// Returns the weight of the sink of a head, a score without a value, beside the score `largest` of weight 1.
__device__ inline float sink_weight(Array sinks, unsigned head, float largest) {
    return sinks.exists() ? expf(sinks.as<float>()[head] - largest) : 0.0f;
}

template <unsigned QUERIES> struct Shared {
    // The queries, and in the end the sums of all threads.
    alignas(16) float vectors[QUERIES][4 * KEYS];
    // Scores of KEYS keys, then their weights.
    alignas(16) float weights[KEYS][QUERIES];
    // Where the head of each key begins among the values.
    size_t starts[KEYS];
    // Of each query: the largest score so far, the sum of the weights, and the factor by which earlier weights shrink.
    float largest[QUERIES], total[QUERIES], factor[QUERIES];
};

template <unsigned QUERIES, class T> __device__ __forceinline__ void attend(const Problem& p, Shared<QUERIES>& shared) {
    const Heads h = p.h;
    const Task task = p.tasks.as<Task>()[blockIdx.x / h.kv_heads];
    unsigned kv_head = blockIdx.x % h.kv_heads, group = h.heads / h.kv_heads, lane = threadIdx.x % WARP;
    auto row_of = [&](unsigned query) { return (task.first_query + query) / group; };
    auto head_of = [&](unsigned query) { return kv_head * group + (task.first_query + query) % group; };
    auto start_of = [&](unsigned query) { return (static_cast<size_t>(task.row + row_of(query)) * h.heads + head_of(query)) * h.size; };

    for (unsigned query = 0; query < QUERIES; query++) {
        for (unsigned i = threadIdx.x; i < h.padded; i += KEYS) {
            shared.vectors[query][i] = query < task.queries && i < h.size ? p.q.as<float>()[start_of(query) + i] : 0.0f;
        }
    }
    if (threadIdx.x < QUERIES) shared.largest[threadIdx.x] = negative_infinity(), shared.total[threadIdx.x] = 0;
    // For the values, `across` threads share a key, and `down` keys are summed side by side.
    unsigned across = h.padded / 4, down = KEYS / across;
    float sums[QUERIES][4] = {};
    for (unsigned first = task.first_key; first < task.end_key; first += KEYS) {
        __syncthreads();  // The queries are written, and the previous weights read.
        unsigned key = first + threadIdx.x, count = task.end_key - first < KEYS ? task.end_key - first : KEYS;
        float dots[QUERIES] = {};
        // One bit for each query whose mask has the key.
        unsigned allowed = ~0u;
        if (threadIdx.x < count) {
            if (p.mask.bits.exists()) {
                allowed = 0;
                for (unsigned query = 0; query < task.queries; query++) {
                    allowed |= static_cast<unsigned>(p.mask.has(task.row + row_of(query), key)) << query;
                }
            }
            // In place of a key that has no weight the first one is read, which stays in the GPU's caches.
            unsigned read = allowed != 0 ? key : task.first_key;
            size_t block = p.blocks.as<unsigned>()[task.blocks + read / BLOCK];
            size_t start = (block * h.kv_heads + kv_head) * BLOCK * h.padded;
            shared.starts[threadIdx.x] = start + read % BLOCK * h.padded;
            const T* from = static_cast<const T*>(p.keys.data) + start + read % BLOCK * 8;
#pragma unroll 4
            for (unsigned i = 0; i < h.padded; i += 8) {
                float k[8];
                load_floats(k, from + i * BLOCK);
#pragma unroll
                for (unsigned j = 0; j < 2 * QUERIES; j++) {
                    auto q = *reinterpret_cast<const Vector<float, 4>*>(&shared.vectors[j / 2][i + j % 2 * 4]);
#pragma unroll
                    for (unsigned e = 0; e < 4; e++) dots[j / 2] = fmaf(q.at[e], k[j % 2 * 4 + e], dots[j / 2]);
                }
            }
        }
#pragma unroll
        for (unsigned query = 0; query < QUERIES; query++) {
            unsigned position = task.position + row_of(query);
            bool visible = threadIdx.x < count && key <= position && (p.window == 0 || position - key < p.window);
            visible = visible && (allowed >> query & 1) != 0;
            float score = dots[query] * p.scale;
            shared.weights[threadIdx.x][query] = !visible ? negative_infinity() : p.cap > 0 ? capped(score, p.cap) : score;
        }
        __syncthreads();
        for (unsigned query = threadIdx.x / WARP; query < task.queries; query += KEYS / WARP) {
            float before = shared.largest[query], largest = before, total = 0;
            for (unsigned j = lane; j < count; j += WARP) largest = fmaxf(largest, shared.weights[j][query]);
            largest = warp_max(largest);
            // Until a query has seen a key, all its weights are 0.
            float shift = largest == negative_infinity() ? 0.0f : largest;
            for (unsigned j = lane; j < count; j += WARP) total += shared.weights[j][query] = expf(shared.weights[j][query] - shift);
            total = warp_sum(total);
            if (lane == 0) {
                float factor = shared.factor[query] = expf(before - shift);
                shared.largest[query] = largest, shared.total[query] = shared.total[query] * factor + total;
            }
        }
        __syncthreads();
        // The sums of queries beyond those of the task mean nothing, and are not stored.
#pragma unroll
        for (unsigned i = 0; i < 4 * QUERIES; i++) sums[i / 4][i % 4] *= shared.factor[i / 4];
        if (threadIdx.x >= across * down) continue;
#pragma unroll 4
        for (unsigned j = threadIdx.x / across; j < count; j += down) {
            float v[4];
            load_floats(v, static_cast<const T*>(p.values.data) + shared.starts[j] + threadIdx.x % across * 4);
#pragma unroll
            for (unsigned i = 0; i < 4 * QUERIES; i++) sums[i / 4][i % 4] = fmaf(shared.weights[j][i / 4], v[i % 4], sums[i / 4][i % 4]);
        }
    }
#pragma unroll
    for (unsigned i = 0; i < 4 * QUERIES; i++) shared.vectors[i / 4][4 * threadIdx.x + i % 4] = sums[i / 4][i % 4];
    __syncthreads();
    for (unsigned at = threadIdx.x; at < task.queries * h.size; at += KEYS) {
        unsigned query = at / h.size, i = at % h.size;
        float sum = 0;
        for (unsigned j = 0; j < down; j++) sum += shared.vectors[query][j * h.padded + i];
        if (task.part == WHOLE) {
            p.out.as<float>()[start_of(query) + i] = sum / (shared.total[query] + sink_weight(p.sinks, head_of(query), shared.largest[query]));
        } else {
            size_t to = (static_cast<size_t>(task.part) * h.heads + head_of(query)) * (h.size + 2);
            p.partial.as<float>()[to + i] = sum;
            if (i == 0) p.partial.as<float>()[to + h.size] = shared.largest[query];
            if (i == 0) p.partial.as<float>()[to + h.size + 1] = shared.total[query];
        }
    }
}

// out [rows, heads · size] = causal attention of q over the cache. One block per task and key head; a task has at most
// `queries` queries. A task with a part of the keys writes to `partial` [parts, heads, size + 2] instead: the weighted sum,
// the largest score and the sum of the weights.
#define PAGED_ATTENTION(name, queries, blocks_resident)                                                                    \
    extern "C" __global__ __launch_bounds__(KEYS, blocks_resident) void name(                                              \
        Array q, Array keys, Array values, Array out, Array partial, Array tasks, Array blocks, Array sinks, Heads h,      \
        unsigned window, float scale, float cap, Array mask, unsigned words                                                \
    ) {                                                                                                                    \
        __shared__ Shared<queries> shared;                                                                                 \
        Problem problem{q, keys, values, out, partial, tasks, blocks, sinks, h, window, scale, cap, {mask, words}};        \
        if (keys.dtype == BF16) attend<queries, bf16>(problem, shared);                                                    \
        else attend<queries, float>(problem, shared);                                                                      \
    }

PAGED_ATTENTION(paged_attention_1, 1, 6)
PAGED_ATTENTION(paged_attention_4, 4, 4)
PAGED_ATTENTION(paged_attention_8, 8, 3)

// Completes the rows whose keys were divided, adding their parts in order. One thread per element of these rows.
extern "C" __global__ void join_parts(Array partial, Array divided, Array sinks, Array out, size_t count, Heads h) {
    size_t at = thread_index();
    if (at >= count) return;
    unsigned width = h.heads * h.size, head = at % width / h.size;
    Divided row = divided.as<Divided>()[at / width];
    auto of_part = [&](unsigned part, unsigned i) {
        return partial.as<float>()[(static_cast<size_t>(row.first_part + part) * h.heads + head) * (h.size + 2) + i];
    };
    float largest = negative_infinity(), sum = 0, total = 0;
    for (unsigned part = 0; part < row.parts; part++) largest = fmaxf(largest, of_part(part, h.size));
    for (unsigned part = 0; part < row.parts; part++) {
        float factor = expf(of_part(part, h.size) - largest);
        sum = fmaf(of_part(part, at % h.size), factor, sum), total = fmaf(of_part(part, h.size + 1), factor, total);
    }
    out.as<float>()[static_cast<size_t>(row.row) * width + at % width] = sum / (total + sink_weight(sinks, head, largest));
}

}  // namespace paged
