// Depthwise causal convolution. A block has THREADS channels of one row unless stated otherwise.
#include "recurrent.cuh"

namespace recurrent {

struct Filter {
    // `bias` may be absent. `states` exists in decoding: the last `reach()` inputs of each slot, the oldest first.
    Array x, weights, bias, spans, states;
    unsigned span_count, channels, kernel, dilation, silu;

    __device__ unsigned reach() const { return (kernel - 1) * dilation; }
    __device__ size_t at(size_t row, unsigned channel) const { return row * channels + channel; }

    __device__ unsigned block_row() const { return blockIdx.x / ((channels + THREADS - 1) / THREADS); }
    __device__ unsigned thread_channel() const {
        return blockIdx.x % ((channels + THREADS - 1) / THREADS) * THREADS + threadIdx.x;
    }

    __device__ Span span_of(unsigned row) const {
        unsigned span = 0, end = span_count;
        while (end - span > 1) {
            unsigned middle = (span + end) / 2;
            if (spans.as<Span>()[middle].first <= row) span = middle; else end = middle;
        }
        return spans.as<Span>()[span];
    }

    // Returns entry `i` of the span's state followed by its rows.
    __device__ float input(const Span& span, unsigned i, unsigned channel) const {
        if (i >= reach()) return x.load(at(span.first + i - reach(), channel));
        return span.starts ? 0.0f : states.as<float>()[at(static_cast<size_t>(span.slot) * reach() + i, channel)];
    }

    __device__ float weight(unsigned channel, unsigned tap) const { return weights.as<float>()[channel * kernel + tap]; }

    // Returns the output before SiLU.
    __device__ float sum(const Span& span, unsigned row, unsigned channel) const {
        float total = bias.exists() ? bias.as<float>()[channel] : 0.0f;
        for (unsigned tap = 0; tap < kernel; tap++) {
            total += weight(channel, tap) * input(span, row - span.first + tap * dilation, channel);
        }
        return total;
    }

    // Returns the gradient of `sum`.
    __device__ float dsum(Array dy, const Span& span, unsigned row, unsigned channel) const {
        if (!silu) return dy.load(at(row, channel));
        float z = sum(span, row, channel), sigma = sigmoid(z);
        return dy.load(at(row, channel)) * (sigma * (1.0f + z * (1.0f - sigma)));
    }
};

extern "C" __global__ void convolution(Filter filter, Array y) {
    unsigned row = filter.block_row(), channel = filter.thread_channel();
    if (channel >= filter.channels) return;
    float z = filter.sum(filter.span_of(row), row, channel);
    y.store(filter.at(row, channel), filter.silu ? z * sigmoid(z) : z);
}

// Moves the states behind the rows of their spans. A block has THREADS channels of one span.
extern "C" __global__ void convolution_states(Filter filter) {
    unsigned channel = filter.thread_channel();
    if (channel >= filter.channels) return;
    Span span = filter.spans.as<Span>()[filter.block_row()];
    for (unsigned i = 0; i < filter.reach(); i++) {
        float later = filter.input(span, span.end - span.first + i, channel);
        filter.states.as<float>()[filter.at(static_cast<size_t>(span.slot) * filter.reach() + i, channel)] = later;
    }
}

extern "C" __global__ void convolution_backward(Filter filter, Array dy, Array dx) {
    unsigned row = filter.block_row(), channel = filter.thread_channel();
    if (channel >= filter.channels) return;
    Span span = filter.span_of(row);
    float total = 0;
    for (unsigned tap = 0; tap < filter.kernel; tap++) {
        unsigned reader = row + filter.reach() - tap * filter.dilation;
        if (reader < span.end) total += filter.weight(channel, tap) * filter.dsum(dy, span, reader, channel);
    }
    dx.store(filter.at(row, channel), total);
}

// Blocks are as in reduce_columns, whose columns are the channels of each tap and then those of the bias.
extern "C" __global__ void convolution_backward_weights(Filter filter, Array dy, Array dweights, Array dbias, unsigned rows) {
    unsigned column = blockIdx.x * WARP + threadIdx.x % WARP, tap = column / filter.channels, channel = column % filter.channels;
    auto term = [&](size_t, unsigned row) {
        Span span = filter.span_of(row);
        float input = tap < filter.kernel ? filter.input(span, row - span.first + tap * filter.dilation, channel) : 1.0f;
        return input * filter.dsum(dy, span, row, channel);
    };
    auto store = [&](unsigned, float sum) {
        if (tap < filter.kernel) dweights.store(channel * filter.kernel + tap, sum);
        else dbias.store(channel, sum);
    };
    reduce_columns<float>(rows, (filter.kernel + (dbias.exists() ? 1 : 0)) * filter.channels, term, store);
}

}  // namespace recurrent
