// The adapters of the rows of a linear layer: y = output_scale ⊙ ((input_scale ⊙ x) · Wᵀ + x · aᵀ · b) + bias.
#pragma once
#include "device.cuh"

namespace adapters {

constexpr unsigned ENTRIES = 64;

// The rows from `first_row` to `end_row` and their terms, which may be null. `a` is [rank, in] and `b` [rank, out], both of
// `dtype`.
struct Entry {
    void *a, *b;
    const float *input_scale, *output_scale, *bias;
    unsigned first_row, end_row, rank, dtype;
};

// Entries in the order of their rows, as src/ops/cuda/decode/adapters.rs writes them. The table is an argument of kernels,
// because a copy to the GPU would wait for all earlier kernels.
struct Table {
    Entry entries[ENTRIES];
    // `rank_max` is the width of the matrix x · aᵀ.
    unsigned count, rank_max;

    // Returns the entry of a row; one without terms if it has no adapter.
    __device__ __forceinline__ Entry of(unsigned row) const {
        unsigned entry = 0, end = count;
        while (end - entry > 1) {
            unsigned middle = (entry + end) / 2;
            if (entries[middle].first_row <= row) entry = middle; else end = middle;
        }
        Entry found = entries[entry];
        return found.first_row <= row && row < found.end_row ? found : Entry{};
    }
};

template <class T> __device__ T element(const T* all, size_t i) { return Pointer<const T>{all}[i]; }

// Returns an element of x [rows, width] times the input scale of its row.
__device__ __forceinline__ float scaled_input(const Entry& entry, Array x, unsigned row, unsigned column, unsigned width) {
    float value = x.as<float>()[static_cast<size_t>(row) * width + column];
    return entry.input_scale == nullptr ? value : value * element(entry.input_scale, column);
}

// Returns an element of y [rows, columns] from that of the product with W. `low` is x · aᵀ, and `bias` that of the layer.
__device__ __forceinline__ float finish(
    const Table& table, Array low, Array bias, unsigned row, unsigned column, unsigned columns, float product
) {
    Entry entry = table.of(row);
    size_t from = static_cast<size_t>(row) * table.rank_max;
    auto expand = [&](Array b) {
        float sum = 0;
#pragma unroll 8
        for (unsigned r = 0; r < entry.rank; r++) {
            sum = fmaf(low.as<float>()[from + r], b.load(static_cast<size_t>(r) * columns + column), sum);
        }
        return sum;
    };
    // With a constant dtype the loop has no branch, so its loads overlap.
    float y = product + (entry.dtype == BF16 ? expand({entry.b, BF16}) : expand({entry.b, F32}));
    if (entry.output_scale != nullptr) y *= element(entry.output_scale, column);
    if (entry.bias != nullptr) return y + element(entry.bias, column);
    return bias.exists() ? y + bias.as<float>()[column] : y;
}

}  // namespace adapters
