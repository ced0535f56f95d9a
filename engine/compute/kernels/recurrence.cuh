// The heads of the delta rule and of state spaces, named as in src/ops/recurrent/heads.rs, and the loop over their tokens.
#pragma once
#include "recurrent.cuh"
#include "vector.cuh"

namespace recurrent {

// Largest width of a head's vectors. A warp holds one as a Quad in each lane, padded with zeros.
constexpr unsigned WIDTH_MAX = 4 * WARP;
using Quad = Vector<float, 4>;

__device__ __forceinline__ unsigned lane() { return threadIdx.x % WARP; }

// Loads the vector of `width` elements from `from` on; zeros if the array is absent.
__device__ __forceinline__ Quad load_quad(Array array, size_t from, unsigned width) {
    Quad x;
#pragma unroll
    for (unsigned i = 0; i < 4; i++) x.at[i] = array.exists() && 4 * lane() + i < width ? array.load(from + 4 * lane() + i) : 0.0f;
    return x;
}

__device__ __forceinline__ void store_quad(Array array, size_t from, unsigned width, Quad x) {
#pragma unroll
    for (unsigned i = 0; i < 4; i++) {
        if (4 * lane() + i < width) array.store(from + 4 * lane() + i, x.at[i]);
    }
}

__device__ __forceinline__ Quad operator*(float a, Quad x) { return {{a * x.at[0], a * x.at[1], a * x.at[2], a * x.at[3]}}; }
__device__ __forceinline__ Quad operator+(Quad x, Quad y) {
    return {{x.at[0] + y.at[0], x.at[1] + y.at[1], x.at[2] + y.at[2], x.at[3] + y.at[3]}};
}

__device__ __forceinline__ float lane_dot(Quad x, Quad y) {
    return fmaf(x.at[0], y.at[0], fmaf(x.at[1], y.at[1], fmaf(x.at[2], y.at[2], x.at[3] * y.at[3])));
}
__device__ __forceinline__ float warp_dot(Quad x, Quad y) { return warp_sum(lane_dot(x, y)); }

// The scalars of one token and head: a = e^(rate · step), and the derivative of the step.
struct Gate {
    float decay, beta, rate, step, step_slope;
};

// q or k, and the factor that its norm applied.
struct Normed {
    Quad x;
    float factor;
};

struct Heads {
    // The inputs and the parameters. The delta rule has `b`, and a state space has `skip`.
    Array x, steps, b, a_log, step_bias, skip, spans;
    unsigned span_count, count, per_group, key_dim, value_dim;
    // Width of `x`, and the first columns of q, k and v.
    unsigned width, q_start, k_start, v_start;
    float step_min, step_max;

    __device__ bool delta() const { return b.exists(); }
    __device__ float skip_of(unsigned head) const { return skip.exists() ? skip.as<float>()[head] : 0.0f; }

    __device__ size_t key_at(unsigned start, size_t row, unsigned head) const { return row * width + start + head / per_group * key_dim; }
    __device__ size_t value_at(size_t row, unsigned head) const { return row * width + v_start + head * value_dim; }
    __device__ size_t output_at(size_t row, unsigned head) const { return (row * count + head) * value_dim; }

    __device__ __forceinline__ Gate gate(size_t row, unsigned head) const {
        float raw = steps.load(row * count + head) + step_bias.as<float>()[head], rate = -expf(a_log.as<float>()[head]);
        float softplus = fmaxf(raw, 0.0f) + log1pf(expf(-fabsf(raw)));
        float step = softplus < step_min ? step_min : softplus > step_max ? step_max : softplus;
        float beta = delta() ? sigmoid(b.load(row * count + head)) : step;
        return {expf(rate * step), beta, rate, step, step == softplus ? sigmoid(raw) : 0.0f};
    }

    // The length that the delta rule's norm gives to q.
    __device__ float q_length() const { return 1.0f / sqrtf(static_cast<float>(key_dim)); }

    __device__ __forceinline__ Normed normed(unsigned start, float length, size_t row, unsigned head) const {
        Quad raw = load_quad(x, key_at(start, row, head), key_dim);
        float factor = delta() ? length / sqrtf(warp_dot(raw, raw) + 1e-6f) : 1.0f;
        return {factor * raw, factor};
    }
    __device__ __forceinline__ Normed q(size_t row, unsigned head) const { return normed(q_start, q_length(), row, head); }
    __device__ __forceinline__ Normed k(size_t row, unsigned head) const { return normed(k_start, 1.0f, row, head); }
    __device__ __forceinline__ Quad v(size_t row, unsigned head) const { return load_quad(x, value_at(row, head), value_dim); }
};

// A block keeps LINES rows or columns of a state in registers, each divided among SHARERS neighbouring lanes.
constexpr unsigned SHARERS = 8, LINES = THREADS / SHARERS, QUADS = WARP / SHARERS;

// A thread's share of a line or of a vector.
struct Share {
    Quad quads[QUADS];

    __device__ static __forceinline__ Share of(const Quad* vector) {
        Share share;
#pragma unroll
        for (unsigned i = 0; i < QUADS; i++) share.quads[i] = vector[i * SHARERS + threadIdx.x % SHARERS];
        return share;
    }

    // Calls `each` with the position in the line and the value of each element.
    template <class Each> __device__ __forceinline__ void for_each(Each each) {
#pragma unroll
        for (unsigned i = 0; i < 4 * QUADS; i++) each(4 * (i / 4 * SHARERS + threadIdx.x % SHARERS) + i % 4, quads[i / 4].at[i % 4]);
    }

    __device__ __forceinline__ void scale(float factor) {
#pragma unroll
        for (unsigned i = 0; i < QUADS; i++) quads[i] = factor * quads[i];
    }

    __device__ __forceinline__ void add(float factor, const Share& x) {
#pragma unroll
        for (unsigned i = 0; i < 4 * QUADS; i++) quads[i / 4].at[i % 4] = fmaf(factor, x.quads[i / 4].at[i % 4], quads[i / 4].at[i % 4]);
    }

    // Returns the dot product of the whole line; all lanes of the warp must call it.
    __device__ __forceinline__ float dot(const Share& x) const {
        float sum = 0;
#pragma unroll
        for (unsigned i = 0; i < QUADS; i++) sum += lane_dot(quads[i], x.quads[i]);
        for (int lanes = SHARERS / 2; lanes > 0; lanes /= 2) sum += __shfl_xor_sync(0xffffffffu, sum, lanes);
        return sum;
    }
};

// A token in shared memory.
struct Staged {
    Quad vectors[3][WARP];
    // Two numbers for each line of the block.
    float own[2][LINES];
    float decay, beta, overlap;
};

// Tokens between two barriers.
constexpr unsigned STAGED_TOKENS = 2 * WARPS;

// The lines of a block: those from `first` on, of the `lines` of one head in one sequence.
struct Sweep {
    Span span;
    unsigned head, first, lines;
    // Blocks in the first half of a launch with two directions go from the last token to the first.
    bool reverse;

    __device__ __forceinline__ Sweep(const Heads& heads, unsigned first_head, unsigned head_count, unsigned line_count) {
        unsigned tiles = (line_count + LINES - 1) / LINES, task = blockIdx.x / tiles, sequence = task / head_count;
        span = heads.spans.as<Span>()[sequence % heads.span_count];
        head = first_head + task % head_count, first = blockIdx.x % tiles * LINES, lines = line_count;
        reverse = sequence < heads.span_count;
    }

    __device__ unsigned line() const { return first + threadIdx.x / SHARERS; }
    // Whether this thread stores the results of its line.
    __device__ bool stores() const { return threadIdx.x % SHARERS == 0 && line() < lines; }

    // Copies the elements of a warp's vector that belong to the lines of this block.
    __device__ __forceinline__ void stage_own(float* own, Quad x) const {
        if (4 * lane() / LINES != first / LINES) return;
#pragma unroll
        for (unsigned i = 0; i < 4; i++) own[4 * lane() % LINES + i] = x.at[i];
    }

    // Calls `stage(token, row)` in one warp for each row, and `step(token, row)` in order in all warps that have a line.
    template <bool REVERSE, class Stage, class Step> __device__ __forceinline__ void run(Staged* tokens, Stage stage, Step step) const {
        unsigned warp = threadIdx.x / WARP, length = span.end - span.first;
        for (unsigned done = 0; done < length; done += STAGED_TOKENS) {
            unsigned count = length - done < STAGED_TOKENS ? length - done : STAGED_TOKENS;
            auto row = [&](unsigned t) -> size_t { return REVERSE ? span.end - 1 - done - t : span.first + done + t; };
            for (unsigned t = warp; t < count; t += WARPS) stage(tokens[t], row(t));
            __syncthreads();
            if (first + warp * (WARP / SHARERS) < lines) {
                for (unsigned t = 0; t < count; t++) step(tokens[t], row(t));
            }
            __syncthreads();
        }
    }
};

}  // namespace recurrent
