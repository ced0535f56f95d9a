// The keys that a query attends to, apart from a mask.
#pragma once
#include "device.cuh"

// Consecutive keys.
struct Interval {
    unsigned first, count;

    __device__ unsigned end() const { return first + count; }

    // One comparison, so there is no branch for each score.
    __device__ bool has(unsigned i) const { return i - first < count; }
};

// A window that counts back from a query's own key, and the last key of each row of queries (src/ops/last_keys.rs). That is
// its own or a later one, and never falls within a sequence. Without the table attention is causal. The window is below 2³¹.
struct Sight {
    unsigned window;
    Array last_keys;

    // Returns whether the window of the query whose own key is `own` reaches back to `key`. Later keys count as reached.
    __device__ bool reaches(unsigned own, unsigned key) const { return static_cast<int>(own - key) < static_cast<int>(window); }

    // Returns the keys of the query in `row`, whose own key is `own`.
    __device__ Interval keys(unsigned row, unsigned own) const {
        unsigned first = own >= window ? own + 1 - window : 0;
        return {first, (last_keys.exists() ? last_keys.as<unsigned>()[row] : own) + 1 - first};
    }
};
