// The choice of keys for indexed attention, as src/ops/index.rs defines it. The cache holds one key of `size` elements for
// each token.
#include "vector.cuh"

namespace indexer {

// Tokens of a block of the cache, and heads that a thread scores in one pass over a key.
constexpr unsigned BLOCK = 16, HEADS = 4;

struct Shape {
    unsigned heads, size, group, groups_max;
};

// A row of a pass: its position, that of its sequence's first row in the pass, and the start of the list of blocks.
struct Row {
    unsigned position, first, blocks;

    // Returns where the key of the sequence's token `token` begins in the cache.
    __device__ size_t start(Array all_blocks, unsigned token, Shape s) const {
        return (static_cast<size_t>(all_blocks.as<unsigned>()[blocks + token / BLOCK]) * BLOCK + token % BLOCK) * s.size;
    }

    __device__ bool ends_group(Shape s) const { return (position + 1) % s.group == 0; }
    __device__ unsigned complete_groups(Shape s) const { return (position + 1) / s.group; }
};

// Writes k [rows, size] to the cache. `means` gets the mean key of each group that a row completes, and otherwise zeros. Only
// tokens of earlier passes are read from the cache. One thread per element.
extern "C" __global__ void pool_keys(Array k, Array cache, Array means, Array rows, Array blocks, size_t count, Shape s) {
    size_t at = thread_index();
    if (at >= count) return;
    Row row = rows.as<Row>()[at / s.size];
    unsigned i = at % s.size;
    cache.store(row.start(blocks, row.position, s) + i, k.load(at));
    float sum = 0;
    for (unsigned back = row.ends_group(s) ? s.group : 0; back-- > 0;) {
        unsigned token = row.position - back;
        sum += token < row.first ? cache.load(row.start(blocks, token, s) + i) : k.load(at - static_cast<size_t>(back) * s.size);
    }
    means.store(at, sum / s.group);
}

// Writes the rows of `pooled` that complete a group to the cache. One thread per element.
extern "C" __global__ void cache_groups(Array pooled, Array cache, Array rows, Array blocks, size_t count, Shape s) {
    size_t at = thread_index();
    if (at >= count) return;
    Row row = rows.as<Row>()[at / s.size];
    if (row.ends_group(s)) cache.store(row.start(blocks, row.position, s) + at % s.size, pooled.load(at));
}

// Returns Σ max(q · key, 0) over the heads of q. `read(to, array, i)` loads N elements from element i on.
template <int N, class Read> __device__ __forceinline__ float score(Array q, size_t query, Array cache, size_t key, Shape s, Read read) {
    float sum = 0;
    for (unsigned first = 0; first < s.heads; first += HEADS) {
        float dots[HEADS] = {};
        for (unsigned i = 0; i < s.size; i += N) {
            float ks[N], qs[N];
            read(ks, cache, key + i);
#pragma unroll
            for (unsigned head = 0; head < HEADS; head++) {
                if (first + head >= s.heads) continue;
                read(qs, q, query + (first + head) * s.size + i);
#pragma unroll
                for (int j = 0; j < N; j++) dots[head] = fmaf(qs[j], ks[j], dots[head]);
            }
        }
#pragma unroll
        for (unsigned head = 0; head < HEADS; head++) sum += fmaxf(dots[head], 0.0f);
    }
    return sum;
}

// scores [rows, groups] = the scores of the complete groups of each row that must choose. One thread per score. If `aligned`
// is set, all heads start at multiples of 16 bytes.
extern "C" __global__ void score_groups(
    Array q, Array cache, Array scores, Array rows, Array blocks, size_t count, unsigned groups, Shape s, unsigned aligned
) {
    size_t at = thread_index();
    if (at >= count) return;
    Row row = rows.as<Row>()[at / groups];
    unsigned group = at % groups, complete = row.complete_groups(s);
    if (complete <= s.groups_max || group >= complete) return;
    size_t query = at / groups * s.heads * s.size, key = row.start(blocks, (group + 1) * s.group - 1, s);
    auto one = [](float (&to)[1], Array from, size_t i) { to[0] = from.load(i); };
    auto eight = [](float (&to)[8], Array from, size_t i) {
        if (from.dtype == BF16) load_floats(to, static_cast<const bf16*>(from.data) + i);
        else load_floats(to, static_cast<const float*>(from.data) + i);
    };
    scores.as<float>()[at] = aligned ? score<8>(q, query, cache, key, s, eight) : score<1>(q, query, cache, key, s, one);
}

// Writes the mask [rows, words] for these scores. One block per row.
extern "C" __global__ void select_groups(Array scores, Array mask, Array rows, unsigned groups, unsigned words, Shape s) {
    Row row = rows.as<Row>()[blockIdx.x];
    unsigned complete = row.complete_groups(s);
    // Ranks differ, and grow with the score, which is not negative. Among equal scores an earlier group has a higher rank.
    auto rank = [&](unsigned group) {
        unsigned long long bits = __float_as_uint(scores.as<float>()[static_cast<size_t>(blockIdx.x) * groups + group]);
        return bits << 32 | (complete - group);
    };
    // Finds the bits of a rank that exactly groups_max groups reach, from the highest bit on.
    unsigned long long lowest = 0;
    unsigned reached = complete;
    for (int bit = 62; bit >= 0 && reached > s.groups_max; bit--) {
        if (bit < 32 && complete >> bit == 0) continue;
        unsigned long long higher = lowest | 1ull << bit;
        unsigned count = 0;
        for (unsigned group = threadIdx.x; group < complete; group += THREADS) count += rank(group) >= higher;
        count = block_sum(count);
        if (count >= s.groups_max) lowest = higher, reached = count;
    }
    for (unsigned word = threadIdx.x; word < words; word += THREADS) {
        unsigned bits = 0;
        for (unsigned key = 32 * word; key < 32 * word + 32 && key <= row.position; key++) {
            bool chosen = complete <= s.groups_max || key / s.group >= complete || rank(key / s.group) >= lowest;
            bits |= static_cast<unsigned>(chosen) << key % 32;
        }
        mask.as<unsigned>()[static_cast<size_t>(blockIdx.x) * words + word] = bits;
    }
}

}  // namespace indexer
