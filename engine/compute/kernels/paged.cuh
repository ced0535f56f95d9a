// The KV cache, and the tasks of attention over it.
//
// Heads are padded with zeros to `padded` elements, a multiple of 8 up to 4 · KEYS. A block of the cache holds values as
// [kv_heads, BLOCK, padded] and keys as [kv_heads, padded / 8, BLOCK, 8]. A thread scores one key and sums 4 elements of the
// values, so in both steps neighbouring threads read neighbouring bytes, and no product needs a shuffle.
#pragma once
#include "device.cuh"
#include "sight.cuh"

namespace paged {

// As in src/ops/cuda/decode/attention.rs. KEYS is the number of threads of a block, and of the keys that it scores at a time.
constexpr unsigned BLOCK = 16, KEYS = 128;
constexpr unsigned WHOLE = 0xffffffffu;

struct Heads {
    unsigned heads, kv_heads, size, padded;

    // Returns where a key head of a block begins, among both keys and values.
    __device__ size_t start(unsigned block, unsigned kv_head) const { return (static_cast<size_t>(block) * kv_heads + kv_head) * BLOCK * padded; }

    // Return the distance from there to element i of the key and of the value at a position.
    __device__ unsigned key(unsigned position, unsigned i) const { return (i / 8 * BLOCK + position % BLOCK) * 8 + i % 8; }
    __device__ unsigned value(unsigned position, unsigned i) const { return position % BLOCK * padded + i; }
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

// The queries of this block, in a grid with one block per task and key head.
struct Queries {
    Heads h;
    Task task;
    unsigned kv_head, group;

    __device__ Queries(Array tasks, Heads h)
        : h(h), task(tasks.as<Task>()[blockIdx.x / h.kv_heads]), kv_head(blockIdx.x % h.kv_heads), group(h.heads / h.kv_heads) {}

    __device__ unsigned row_of(unsigned query) const { return (task.first_query + query) / group; }
    __device__ unsigned head_of(unsigned query) const { return kv_head * group + (task.first_query + query) % group; }
    __device__ size_t start_of(unsigned query) const { return (static_cast<size_t>(task.row + row_of(query)) * h.heads + head_of(query)) * h.size; }

    // Returns the keys that a query attends to; none if the task has no such query.
    __device__ Interval keys_in(Sight sight, unsigned query) const {
        return query < task.queries ? sight.keys(task.row + row_of(query), task.position + row_of(query)) : Interval{0, 0};
    }
};

// Returns the weight of the sink of a head, a score without a value, beside the score `largest` of weight 1.
__device__ inline float sink_weight(Array sinks, unsigned head, float largest) {
    return sinks.exists() ? expf(sinks.as<float>()[head] - largest) : 0.0f;
}

}  // namespace paged
