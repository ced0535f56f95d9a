// Functions of single elements. One thread per element unless stated otherwise.
#include "activations.cuh"
#include "chacha.cuh"
#include "device.cuh"

namespace elementwise {

// to = from · scale + shift, converted between f32 and bf16.
extern "C" __global__ void convert(Array to, Array from, size_t count, float scale, float shift) {
    size_t at = thread_index();
    if (at < count) to.store(at, from.load(at) * scale + shift);
}

// Copies a tensor of up to three dimensions between any two layouts, times `scale`. Strides are in elements.
extern "C" __global__ void copy_strided(
    Array to, unsigned to_outer, unsigned to_row, unsigned to_column,
    Array from, unsigned from_outer, unsigned from_row, unsigned from_column,
    unsigned rows, unsigned columns, size_t count, float scale
) {
    size_t at = thread_index();
    if (at >= count) return;
    size_t column = at % columns, row = at / columns % rows, outer = at / columns / rows;
    size_t source = outer * from_outer + row * from_row + column * from_column;
    to.store(outer * to_outer + row * to_row + column * to_column, from.load(source) * scale);
}

// sum += term.
extern "C" __global__ void add(Array sum, Array term, size_t count) {
    size_t at = thread_index();
    if (at < count) sum.store(at, sum.load(at) + term.load(at));
}

// out = a + b, a − b or a · b.
extern "C" __global__ void combine(Array out, Array a, Array b, size_t count, unsigned operation) {
    size_t at = thread_index();
    if (at >= count) return;
    float x = a.load(at), y = b.load(at);
    out.store(at, operation == 0 ? x + y : operation == 1 ? x - y : x * y);
}

// y[t, :] += bias.
extern "C" __global__ void add_bias(Array y, Array bias, size_t count, unsigned width) {
    size_t at = thread_index();
    if (at < count) y.store(at, y.load(at) + bias.load(at % width));
}

// y[t, :] *= factor.
extern "C" __global__ void scale_columns(Array y, Array factor, size_t count, unsigned width) {
    size_t at = thread_index();
    if (at < count) y.store(at, y.load(at) * factor.load(at % width));
}

// x = cap · tanh(x / cap) (Gemma 2, arXiv 2408.00118).
extern "C" __global__ void soft_cap(Array x, size_t count, float cap) {
    size_t at = thread_index();
    if (at < count) x.store(at, capped(x.load(at), cap));
}

// The gradient of soft_cap, in place in dy; y is the output of the forward pass.
extern "C" __global__ void soft_cap_backward(Array dy, Array y, size_t count, float cap) {
    size_t at = thread_index();
    if (at < count) dy.store(at, dy.load(at) * capped_derivative(y.load(at), cap));
}

// y = act(gate) · up (arXiv 2002.05202).
extern "C" __global__ void gated(Array gate, Array up, Array y, size_t count, unsigned activation) {
    size_t at = thread_index();
    if (at < count) y.store(at, activate(activation, gate.load(at)).value * up.load(at));
}

// dup = dy · act(gate), dgate = dy · up · act'(gate), and the result of `gated` unless `y` is absent. Results may take the
// place of operands.
extern "C" __global__ void gated_backward(
    Array gate, Array up, Array dy, Array dgate, Array dup, Array y, size_t count, unsigned activation
) {
    size_t at = thread_index();
    if (at >= count) return;
    GatedBackward it = GatedBackward::of(activation, gate.load(at), up.load(at), dy.load(at));
    dup.store(at, it.dup);
    dgate.store(at, it.dgate);
    if (y.exists()) y.store(at, it.y);
}

// The functions of src/ops/pointwise_op.rs, for x with the gradient dy of its result. Only `Clamp` uses its bounds.
struct Applied {
    float y, dx;
};

struct GeluTanh {
    static __device__ Applied of(float x, float dy, float, float) {
        Activated it = gelu(x);
        return {it.value, dy * it.derivative};
    }
};

// x · Φ(x) (arXiv 1606.08415).
struct Gelu {
    static __device__ Applied of(float x, float dy, float, float) {
        float below = 0.5f * (1.0f + erff(0.70710678f * x)), density = 0.39894228f * expf(-0.5f * x * x);
        return {x * below, dy * (below + x * density)};
    }
};

// As in PyTorch, NaN stays, and the gradient also passes at the bounds.
struct Clamp {
    static __device__ Applied of(float x, float dy, float low, float high) {
        float raised = x < low ? low : x;
        return {raised > high ? high : raised, x >= low && x <= high ? dy : 0.0f};
    }
};

// y = f(x), and dx = dy · f'(x). Each function has its own kernels, so that each gets its own spot checks.
#define POINTWISE(name, Function)                                                                                          \
    extern "C" __global__ void name(Array x, Array y, size_t count, float low, float high) {                               \
        size_t at = thread_index();                                                                                        \
        if (at < count) y.store(at, Function::of(x.load(at), 0.0f, low, high).y);                                          \
    }                                                                                                                      \
    extern "C" __global__ void name##_backward(Array x, Array dy, Array dx, size_t count, float low, float high) {         \
        size_t at = thread_index();                                                                                        \
        if (at < count) dx.store(at, Function::of(x.load(at), dy.load(at), low, high).dx);                                 \
    }
POINTWISE(pointwise_gelu_tanh, GeluTanh)
POINTWISE(pointwise_gelu, Gelu)
POINTWISE(pointwise_clamp, Clamp)

// Rotates the first 2 · half elements of every head by the angles of its token, in place; sign −1 inverts the rotation
// (arXiv 2104.09864). Element i of a head is paired with i + half, as in Hugging Face.
extern "C" __global__ void rotate(
    Array x, Array cos, Array sin, size_t pairs, unsigned heads, unsigned head_dim, unsigned half, float sign
) {
    size_t at = thread_index();
    if (at >= pairs) return;
    size_t angle = at / (static_cast<size_t>(heads) * half) * half + at % half;
    size_t low = at / half * head_dim + at % half, high = low + half;
    float a = x.load(low), b = x.load(high), c = cos.load(angle), s = sign * sin.load(angle);
    x.store(low, a * c - b * s);
    x.store(high, b * c + a * s);
}

// y = 0 where a 16-bit draw is below `dropped`, otherwise x · `kept`. The mask is recomputed instead of stored, with the
// draws of the CPU (ops/dropout.rs): one word gives two, and each row starts with a new word. One thread per pair.
extern "C" __global__ void dropout(
    Array x, Array y, Key key, unsigned long long stream, size_t pairs, unsigned width, unsigned dropped, float kept
) {
    for_each_word(key, stream, pairs, [&](size_t at, unsigned word) {
        unsigned in_row = (width + 1) / 2, column = 2 * static_cast<unsigned>(at % in_row);
        size_t i = at / in_row * width + column;
        y.store(i, x.load(i) * ((word & 0xffff) < dropped ? 0.0f : kept));
        if (column + 1 < width) y.store(i + 1, x.load(i + 1) * (word >> 16 < dropped ? 0.0f : kept));
    });
}

// Adds NEFTune's noise (arXiv 2310.05914), uniform within ±reach[t] for row t. One word of the key's stream per element.
extern "C" __global__ void add_noise(Array x, Array reach, Key key, size_t count, unsigned width) {
    for_each_word(key, 0, count, [&](size_t at, unsigned word) {
        float uniform = static_cast<float>(word >> 8) / 8388608.0f - 1.0f;
        x.store(at, x.load(at) + uniform * reach.load(at / width));
    });
}

}  // namespace elementwise
