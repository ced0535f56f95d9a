// A mask of attention (src/ops/mask.rs): for each query a row of `words` words, with one bit for each key of its sequence.
#pragma once
#include "device.cuh"

struct Mask {
    Array bits;
    unsigned words;

    __device__ bool has(unsigned row, unsigned key) const {
        return (bits.as<unsigned>()[static_cast<size_t>(row) * words + key / 32] >> key % 32 & 1) != 0;
    }

    // An absent mask allows all keys.
    __device__ bool allows(unsigned row, unsigned key) const { return !bits.exists() || has(row, key); }
};
