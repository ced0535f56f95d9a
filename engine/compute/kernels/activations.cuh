// Activation functions of gated MLPs.
#pragma once
#include "device.cuh"

struct Activated {
    float value, derivative;
};

__device__ inline Activated silu(float x) {
    float sigma = 1.0f / (1.0f + expf(-x));
    return {x * sigma, sigma * (1.0f + x * (1.0f - sigma))};
}

// GELU in the tanh form (arXiv 1606.08415).
__device__ inline Activated gelu(float x) {
    constexpr float root = 0.7978846f, cube = 0.044715f;
    float t = tanhf(root * (x + cube * x * x * x));
    float inner = root * (1.0f + 3.0f * cube * x * x);
    return {0.5f * x * (1.0f + t), 0.5f * (1.0f + t) + 0.5f * x * (1.0f - t * t) * inner};
}

// `which` is 0 for SiLU and 1 for GELU.
__device__ inline Activated activate(unsigned which, float x) { return which == 0 ? silu(x) : gelu(x); }

// y = act(gate) · up, and the gradients of its operands.
struct GatedBackward {
    float y, dgate, dup;

    static __device__ GatedBackward of(unsigned activation, float gate, float up, float dy) {
        Activated act = activate(activation, gate);
        return {act.value * up, dy * up * act.derivative, dy * act.value};
    }
};
