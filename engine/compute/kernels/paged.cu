// Attention over keys and values in blocks (PagedAttention, arXiv 2309.06180), with sums in f32 and a running softmax.
#include "deferred.cuh"
#include "mask.cuh"
#include "paged.cuh"

namespace paged {

// A row whose keys are divided into the parts from `first_part` on.
struct Divided {
    unsigned row, first_part, parts;
};

// Queries, keys or values with a factor or a norm, of each head or of the row, and a rotation as by elementwise::rotate.
struct Source {
    deferred::Rows rows;
    const float *cos, *sin;
    // Without a rotation `half` is 0.
    unsigned half, norms_heads;
};

struct Sources {
    Source all[3];
};

// Computes q, k and v. Queries go to `queries` in f32 and to `rounded` in bf16, where these exist; the key and value of row t go
// to token slots[t] % BLOCK of block slots[t] / BLOCK. One warp per head; the heads of a block are of one row and source.
extern "C" __global__ __launch_bounds__(THREADS) void cache_rows(
    Array queries, Array rounded, Array keys, Array values, Array slots, Heads h, Sources sources
) {
    unsigned q_blocks = (h.heads + WARPS - 1) / WARPS, k_blocks = (h.kv_heads + WARPS - 1) / WARPS;
    unsigned row = blockIdx.x / (q_blocks + 2 * k_blocks), block = blockIdx.x % (q_blocks + 2 * k_blocks);
    unsigned which = (block >= q_blocks) + (block >= q_blocks + k_blocks);
    unsigned head = (which == 0 ? block : block - q_blocks - (which - 1) * k_blocks) * WARPS + threadIdx.x / WARP;
    const Source s = sources.all[which];
    float factor = s.norms_heads ? 0.0f : s.rows.factor<false>(row);
    if (head >= (which == 0 ? h.heads : h.kv_heads)) return;
    const float* x = s.rows.start(row) + head * h.size;
    if (s.norms_heads) factor = s.rows.factor_of_head(x, h.size);
    auto unrotated = [&](unsigned i) {
        if (s.rows.other == nullptr) return load_element(x + i) * factor;
        return s.rows.normed(load_element(x + i), factor, load_element(s.rows.other + (s.norms_heads ? 0 : head * h.size) + i));
    };
    unsigned slot = slots.as<unsigned>()[row];
    for (unsigned i = threadIdx.x % WARP; i < h.padded; i += WARP) {
        float y = i < h.size ? unrotated(i) : 0.0f;
        if (i < 2 * s.half) {
            bool low = i < s.half;
            size_t angle = static_cast<size_t>(row) * s.half + (low ? i : i - s.half);
            float turned = unrotated(low ? i + s.half : i - s.half) * load_element(s.sin + angle);
            y = y * load_element(s.cos + angle) + (low ? -turned : turned);
        }
        if (which == 1) keys.store(h.start(slot / BLOCK, head) + h.key(slot, i), y);
        if (which == 2) values.store(h.start(slot / BLOCK, head) + h.value(slot, i), y);
        if (which != 0 || i >= h.size) continue;
        size_t at = (static_cast<size_t>(row) * h.heads + head) * h.size + i;
        if (queries.exists()) queries.as<float>()[at] = y;
        if (rounded.exists()) rounded.as<bf16>()[at] = to_bf16(y);
    }
}

struct Problem {
    Array keys, values, out, partial, tasks, blocks, sinks;
    Heads h;
    Sight sight;
    // A cap of 0 is none.
    float scale, cap;
    Mask mask;
};

template <unsigned QUERIES> struct Shared {
    // The queries, and in the end the sums of all threads.
    alignas(16) float vectors[QUERIES][4 * KEYS];
    // Scores of KEYS keys, then their weights.
    alignas(16) float weights[KEYS][QUERIES];
    // Where the head of each key begins among the values.
    size_t starts[KEYS];
    // Of each query: the largest score so far, the sum of the weights, and the factor by which earlier weights shrink.
    float largest[QUERIES], total[QUERIES], factor[QUERIES];
    // The keys of each query.
    Interval seen[QUERIES];
};

template <unsigned QUERIES, class T> __device__ __forceinline__ void attend(const Problem& p, Shared<QUERIES>& shared) {
    const Heads h = p.h;
    const Queries own(p.tasks, h);
    const Task& task = own.task;
    unsigned lane = threadIdx.x % WARP;

    for (unsigned query = 0; query < QUERIES; query++) {
        for (unsigned i = threadIdx.x; i < h.padded; i += KEYS) {
            shared.vectors[query][i] = query < task.queries && i < h.size ? p.out.as<float>()[own.start_of(query) + i] : 0.0f;
        }
    }
    if (threadIdx.x < QUERIES) {
        shared.largest[threadIdx.x] = negative_infinity(), shared.total[threadIdx.x] = 0;
        shared.seen[threadIdx.x] = own.keys_in(p.sight, threadIdx.x);
    }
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
                    allowed |= static_cast<unsigned>(p.mask.has(task.row + own.row_of(query), key)) << query;
                }
            }
            // In place of a key that has no weight the first one is read, which stays in the GPU's caches.
            unsigned read = allowed != 0 ? key : task.first_key;
            size_t start = h.start(p.blocks.as<unsigned>()[task.blocks + read / BLOCK], own.kv_head);
            shared.starts[threadIdx.x] = start + h.value(read, 0);
            const T* from = static_cast<const T*>(p.keys.data) + start + h.key(read, 0);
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
            bool visible = threadIdx.x < count && shared.seen[query].has(key) && (allowed >> query & 1) != 0;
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
            __syncwarp();  // All lanes have read the largest score.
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
            p.out.as<float>()[own.start_of(query) + i] = sum / (shared.total[query] + sink_weight(p.sinks, own.head_of(query), shared.largest[query]));
        } else {
            size_t to = (static_cast<size_t>(task.part) * h.heads + own.head_of(query)) * (h.size + 2);
            p.partial.as<float>()[to + i] = sum;
            if (i == 0) p.partial.as<float>()[to + h.size] = shared.largest[query];
            if (i == 0) p.partial.as<float>()[to + h.size + 1] = shared.total[query];
        }
    }
}

// Replaces the queries in `out` [rows, heads · size] by their attention over the cache. One block per task and key head;
// a task has at most `queries` queries. A task with a part of the keys writes to `partial` [parts, heads, size + 2] instead: the
// weighted sum, the largest score and the sum of the weights.
#define PAGED_ATTENTION(name, queries, blocks_resident)                                                                    \
    extern "C" __global__ __launch_bounds__(KEYS, blocks_resident) void name(                                              \
        Array keys, Array values, Array out, Array partial, Array tasks, Array blocks, Array sinks, Heads h,               \
        unsigned window, float scale, float cap, Array mask, unsigned words, Array last_keys                               \
    ) {                                                                                                                    \
        __shared__ Shared<queries> shared;                                                                                 \
        Problem problem{keys, values, out, partial, tasks, blocks, sinks, h, {window, last_keys}, scale, cap, {mask, words}}; \
        if (keys.dtype == BF16) attend<queries, bf16>(problem, shared);                                                    \
        else attend<queries, float>(problem, shared);                                                                      \
    }

PAGED_ATTENTION(paged_attention_1, 1, 5)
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
