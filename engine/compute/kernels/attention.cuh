// The examples of an attention operation, as the host describes them (src/ops/cuda/attention.rs).
#pragma once
#include "mask.cuh"

// Stands for a row or element that does not exist.
constexpr unsigned NONE = 0xffffffffu;

// Rows of the queries of an example, and of its keys: first those of a prefix, then its own. The last query has the
// position of the last key.
struct Example {
    unsigned query, queries, prefix, prefixed, own, keys;

    __device__ unsigned key_row(unsigned i) const { return i < prefixed ? prefix + i : own + i - prefixed; }

    // Returns the number of keys up to the one at the position of query `i`.
    __device__ unsigned end(unsigned i) const { return keys - queries + i + 1; }

    // With `&` there is no branch for each score.
    __device__ bool attends(unsigned window, unsigned i, unsigned key) const {
        return (i < queries) & (key < end(i)) & (end(i) - key <= window);
    }

    __device__ unsigned first_key(unsigned window, unsigned i) const { return end(i) > window ? end(i) - window : 0; }

    // Returns the first query that attends to key `key`.
    __device__ unsigned first_query(unsigned key) const { return key > keys - queries ? key - (keys - queries) : 0; }

    // Returns the end of the queries that attend to key `key`.
    __device__ unsigned end_of_queries(unsigned window, unsigned key) const {
        unsigned long long last = static_cast<unsigned long long>(key) + window;  // The first position beyond the window.
        unsigned lead = keys - queries;
        return last >= keys ? queries : last > lead ? static_cast<unsigned>(last) - lead : 0;
    }
};

// An example that attends to rows `from..to` of a tile of keys; `key` is the position of row `from` among its keys. With a
// shared prefix, several examples attend to the same rows.
struct Reader {
    unsigned example, from, to, key;

    // Returns the position of the tile's row `row` among the keys, or NONE, which no query attends to.
    __device__ unsigned position(unsigned row) const { return row >= from && row < to ? key + row - from : NONE; }
};

struct Score {
    float scale, cap;

    // Returns the score for a dot product; a cap of 0 disables the soft cap.
    __device__ float value(float dot) const {
        float x = dot * scale;
        return cap > 0 ? capped(x, cap) : x;
    }

    // Returns the derivative of the score, given its value.
    __device__ float derivative(float value) const { return cap > 0 ? scale * capped_derivative(value, cap) : scale; }
};
