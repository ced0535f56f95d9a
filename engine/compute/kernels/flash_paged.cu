// Attention of chunks of prompts over the cache, on tensor cores. The rows of a tile are the queries of a Task, so the query
// heads of a key head share its keys.
#include "flash.cuh"
#include "paged.cuh"
#include "tensor_core.cuh"

namespace paged {

// The Problem of flash::attend. Only MASKED kernels read the mask.
template <bool MASKED> struct Chunk : Queries {
    Array keys, values, out, q, blocks, sinks;
    Sight sight;
    Mask mask;

    __device__ flash::Source query(unsigned query, unsigned chunk) const {
        bool inside = (query < task.queries) & (8 * chunk < h.size);
        return {static_cast<const bf16*>(q.data) + (inside ? start_of(query) + 8 * chunk : 0), inside};
    }

    // Outside of the task's keys, the cache may hold NaN and the list of blocks anything.
    __device__ flash::Source cached(Array all, unsigned position, unsigned chunk, unsigned within) const {
        bool inside = (position - task.first_key < task.end_key - task.first_key) & (8 * chunk < h.size);
        unsigned block = blocks.as<unsigned>()[task.blocks + (inside ? position : task.first_key) / BLOCK];
        return {static_cast<const bf16*>(all.data) + h.start(block, kv_head) + (inside ? within : 0), inside};
    }

    __device__ flash::Source key(unsigned position, unsigned chunk) const { return cached(keys, position, chunk, h.key(position, 8 * chunk)); }
    __device__ flash::Source value(unsigned position, unsigned chunk) const { return cached(values, position, chunk, h.value(position, 8 * chunk)); }

    __device__ Interval keys_of(unsigned query) const { return keys_in(sight, query); }

    __device__ bool allows(unsigned query, unsigned key) const {
        if constexpr (MASKED) return mask.has(task.row + row_of(query), key);
        else return true;
    }

    template <class Each> __device__ void finish(unsigned query, unsigned, float largest, float total, Each each) const {
        if (query >= task.queries) return;
        float* to = static_cast<float*>(out.data) + start_of(query);
        each(1.0f / (total + sink_weight(sinks, head_of(query), largest / flash::LOG2E)), [&](unsigned column, float x, float y) {
            if (column < h.size) store_vector(to + column, Vector<float, 2>{{x, y}});
        });
    }
};

// out [rows, heads · size] in f32 = attention of q over the cache, both in bf16. Heads have up to D elements, a multiple
// of 8. One block per task and key head; a task has all keys of at most flash::ROWS_OF<D> queries. Steps begin at multiples of
// that number, so a row's sums do not depend on where its chunk begins.
#define FLASH_PAGED(name, D, MASKED)                                                                                       \
    extern "C" __global__ __launch_bounds__(KEYS, 2) void name(                                                            \
        Array keys, Array values, Array out, Array q, Array tasks, Array blocks, Array sinks, Heads h, unsigned window,    \
        float scale, float cap, Array mask, unsigned words, Array last_keys                                                \
    ) {                                                                                                                    \
        Chunk<MASKED> chunk{Queries(tasks, h), keys, values, out, q, blocks, sinks, {window, last_keys}, {mask, words}};   \
        const Task& task = chunk.task;                                                                                     \
        flash::attend<D>(chunk, task.first_key / flash::ROWS_OF<D> * flash::ROWS_OF<D>, task.end_key, {scale, cap});       \
    }

FLASH_PAGED(flash_paged_64, 64, false)
FLASH_PAGED(flash_paged_128, 128, false)
FLASH_PAGED(flash_paged_256, 256, false)
FLASH_PAGED(flash_paged_masked, 256, true)
#if !FP16
FLASH_PAGED(flash_paged_512, 512, false)
#endif

}  // namespace paged
