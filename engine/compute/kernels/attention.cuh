// The examples of an attention operation, as the host describes them (src/ops/cuda/attention.rs).
#pragma once
#include "mask.cuh"
#include "sight.cuh"

// Stands for a row or element that does not exist.
constexpr unsigned NONE = 0xffffffffu;

// Rows of the queries of an example, and of its keys: first those of a prefix, then its own. The last query has the
// position of the last key.
struct Example {
    unsigned query, queries, prefix, prefixed, own, keys;

    __device__ unsigned key_row(unsigned i) const { return i < prefixed ? prefix + i : own + i - prefixed; }

    // Returns the keys that query `i` attends to; none if there is no such query.
    __device__ Interval keys_of(Sight sight, unsigned i) const {
        return i < queries ? sight.keys(query + i, keys - queries + i) : Interval{0, 0};
    }

    // Returns the keys that any query of a tile attends to. The tile has up to `rows` queries from `first` on.
    __device__ Interval keys_of_tile(Sight sight, unsigned first, unsigned rows) const {
        unsigned last = (first + rows < queries ? first + rows : queries) - 1;
        unsigned from = sight.keys(query + first, keys - queries + first).first;
        return {from, sight.keys(query + last, keys - queries + last).end() - from};
    }

    // Returns whether query `i` attends to a key whose `first_query` is `first`. With `&` there is no branch for each score.
    __device__ bool attends(Sight sight, unsigned i, unsigned key, unsigned first) const {
        return (i >= first) & (i < queries) & sight.reaches(keys - queries + i, key);
    }

    // Returns the first query whose last key is `key` or a later one; NONE for NONE.
    __device__ unsigned first_query(Sight sight, unsigned key) const {
        if (key == NONE) return NONE;
        unsigned found = key > keys - queries ? key - (keys - queries) : 0;
        if (!sight.last_keys.exists()) return found;
        for (unsigned least = 0; least < found;) {
            unsigned middle = (least + found) / 2;
            if (sight.last_keys.as<unsigned>()[query + middle] >= key) found = middle; else least = middle + 1;
        }
        return found;
    }

    // Returns the end of the queries whose window has not left key `key` behind.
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
