// Definitions that convolutions, the delta rule and state spaces share.
#pragma once
#include "device.cuh"

namespace recurrent {

// The rows of a sequence, as in src/ops/cuda/recurrent/mod.rs.
struct Span {
    unsigned first, end;
    // The row of its state in decoding, and whether that state is zero instead.
    unsigned slot, starts;
};

__device__ inline float sigmoid(float x) { return 1.0f / (1.0f + expf(-x)); }

}  // namespace recurrent
