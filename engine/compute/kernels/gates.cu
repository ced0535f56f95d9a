// Gates, f(g) · x, xIELU and attention sinks, as src/ops/gates.rs defines them.
#include "device.cuh"

namespace gates {

// As in src/ops/cuda/gates.rs.
enum Kind : unsigned { IDENTITY, SIGMOID, SILU, SQUARED_RELU, SIGMOID_OF_ROOT, CLAMPED_SWIGLU };

struct Activated {
    float value, derivative;
};

__device__ inline Activated sigmoid(float g) {
    float sigma = 1.0f / (1.0f + expf(-g));
    return {sigma, sigma * (1.0f - sigma)};
}

// The function of the gates. The values are clamped to ±limit, and `shift` is added to them.
struct Function {
    unsigned kind;
    float alpha, limit, shift;

    __device__ Activated of_gate(float g) const {
        if (kind == IDENTITY) return {g, 1.0f};
        if (kind == SIGMOID) return sigmoid(g);
        if (kind == SQUARED_RELU) return g < 0 ? Activated{0.0f, 0.0f} : Activated{g * g, 2.0f * g};
        if (kind == SIGMOID_OF_ROOT) {
            bool small = fabsf(g) < 1e-6f;
            float root = sqrtf(small ? 1e-6f : fabsf(g));
            Activated outer = sigmoid(g == 0 ? 0.0f : copysignf(root, g));
            return {outer.value, small ? 0.0f : outer.derivative / (2.0f * root)};
        }
        // SiLU has the slope 1 and no limit.
        float bounded = g > limit ? limit : g;
        Activated sigma = sigmoid(alpha * bounded);
        return {bounded * sigma.value, g > limit ? 0.0f : sigma.value + bounded * alpha * sigma.derivative};
    }

    __device__ bool cuts(float x) const { return fabsf(x) > limit; }
    __device__ float of_value(float x) const { return (cuts(x) ? copysignf(limit, x) : x) + shift; }
};

// y = f(g) · x, where each gate serves n values; without x, y = f(g). One thread per element of y.
extern "C" __global__ void gate(Array g, Array x, Array y, size_t count, unsigned n, Function f) {
    size_t at = thread_index();
    if (at >= count) return;
    float factor = f.of_gate(g.load(n == 1 ? at : at / n)).value;
    y.store(at, x.exists() ? factor * f.of_value(x.load(at)) : factor);
}

// Stores the gradient of value `at`, and returns its term of the gradient of the factor.
__device__ inline float value_backward(Array x, Array dy, Array dx, size_t at, float factor, Function f) {
    float value = x.load(at), derivative = dy.load(at);
    dx.store(at, f.cuts(value) ? 0.0f : derivative * factor);
    return derivative * f.of_value(value);
}

// The gradients of `gate` with one value for each gate, or none. One thread per gate.
extern "C" __global__ void gate_backward(Array g, Array x, Array dy, Array dg, Array dx, size_t count, Function f) {
    size_t at = thread_index();
    if (at >= count) return;
    Activated factor = f.of_gate(g.load(at));
    dg.store(at, (x.exists() ? value_backward(x, dy, dx, at, factor.value, f) : dy.load(at)) * factor.derivative);
}

// The gradients of `gate` with n values for each gate. One warp per gate.
extern "C" __global__ void shared_gate_backward(
    Array g, Array x, Array dy, Array dg, Array dx, size_t count, Function f, unsigned n
) {
    size_t at = thread_index() / WARP;
    if (at >= count) return;
    Activated factor = f.of_gate(g.load(at));
    float sum = 0;
    for (unsigned i = threadIdx.x % WARP; i < n; i += WARP) sum += value_backward(x, dy, dx, at * n + i, factor.value, f);
    sum = warp_sum(sum);
    if (threadIdx.x % WARP == 0) dg.store(at, sum * factor.derivative);
}

// As `XieluPart` in src/ops/gates.rs.
enum XieluPart : unsigned { VALUE, BY_INPUT, BY_ALPHA_P, BY_ALPHA_N };

__device__ inline Activated softplus(float a) { return {a > 20.0f ? a : log1pf(expf(a)), sigmoid(a).value}; }

// y = dy · a part of xIELU of x; without dy, that part. One thread per element.
extern "C" __global__ void xielu(
    Array x, Array dy, Array alpha_p, Array alpha_n, Array y, size_t count, unsigned part, float beta, float eps
) {
    size_t at = thread_index();
    if (at >= count) return;
    float input = x.load(at);
    bool is_positive = input > 0;
    Activated alpha = softplus(is_positive ? alpha_p.load(0) : alpha_n.load(0));
    float factor = is_positive ? alpha.value : beta + alpha.value;
    float grown = expm1f(input < eps ? input : eps);
    Activated curve = is_positive ? Activated{input * input, 2.0f * input} : Activated{grown - input, input < eps ? grown : -1.0f};
    float result = part == VALUE ? factor * curve.value + beta * input
        : part == BY_INPUT ? factor * curve.derivative + beta
        : is_positive == (part == BY_ALPHA_P) ? alpha.derivative * curve.value : 0.0f;
    y.store(at, dy.exists() ? dy.load(at) * result : result);
}

// lse = ln(e^lse + e^sink), and `out` shrinks to match. One warp per token and head.
extern "C" __global__ void add_sinks(Array out, Array lse, Array sinks, size_t count, unsigned heads, unsigned width) {
    size_t at = thread_index() / WARP;
    if (at >= count) return;
    float before = lse.load(at), sink = sinks.load(at % heads);
    __syncwarp();  // All lanes have read before the first one writes.
    float factor = sigmoid(before - sink).value;
    for (unsigned i = threadIdx.x % WARP; i < width; i += WARP) out.store(at * width + i, out.load(at * width + i) * factor);
    if (threadIdx.x % WARP == 0) lse.store(at, fmaxf(before, sink) + log1pf(expf(-fabsf(before - sink))));
}

// dsinks = −Σ_t e^(sink − lse) · delta, with delta = dO · O of each token and head. Blocks are as in reduce_columns.
extern "C" __global__ void sinks_backward(Array delta, Array lse, Array sinks, Array dsinks, unsigned rows, unsigned heads) {
    auto term = [=](size_t i, unsigned) { return expf(sinks.load(i % heads) - lse.load(i)) * delta.load(i); };
    reduce_columns<double>(rows, heads, term, [=](unsigned head, double sum) { dsinks.store(head, static_cast<float>(-sum)); });
}

}  // namespace gates
