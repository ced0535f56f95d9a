// One step of an optimizer for all tensors in one launch, bit-identical to optim/elementwise.rs. A thread block updates a
// block of THREADS elements of one tensor, which share a scale in 8-bit formats.
#include "device.cuh"

namespace optimizer {

// A random source for stochastic rounding, as in optim/rounding.rs.
struct Rounding {
    unsigned one, two;

    __device__ unsigned draw(size_t at) const {
        unsigned x = static_cast<unsigned>(at) ^ one;
        x = ((x ^ x >> 16) * 0x7feb352du) ^ (two + static_cast<unsigned>(static_cast<unsigned long long>(at) >> 32));
        x = (x ^ x >> 15) * 0x846ca68bu;
        return x ^ x >> 16;
    }

    // Rounds up with a probability equal to the distance from the lower neighbour (arXiv 2010.06192).
    __device__ bf16 round(size_t at, float x) const {
        constexpr unsigned exponent = 0x7f800000u;
        unsigned bits = __float_as_uint(x);
        // A NaN must stay a NaN, even if only its lower half marks it as one.
        unsigned special = bits >> 16 | ((bits & 0x007fffffu) == 0 ? 0u : 0x40u);
        unsigned finite = (bits + (draw(at) >> 16)) >> 16;
        return static_cast<bf16>((bits & exponent) == exponent ? special : finite);
    }
};

// Stores f32, or bf16 with stochastic rounding.
__device__ void store(Array to, size_t at, float x, Rounding rounding) {
    if (to.dtype == BF16) to.as<bf16>()[at] = rounding.round(at, x);
    else to.as<float>()[at] = x;
}

// Moments in f32, in bf16 with stochastic rounding, or as codes with a scale per block (arXiv 2110.02861). `book` has the
// values of 256 codes in ascending order, followed by the 255 midpoints between neighbours. `grid` has the nearest code
// for each of 2¹⁶ evenly spaced numbers from −1 to 1.
struct Moment {
    Array data, absmax, book, grid;
    Rounding rounding;

    __device__ float load(size_t at) const {
        if (data.dtype != U8) return data.load(at);
        return book.as<float>()[data.as<unsigned char>()[at]] * absmax.as<float>()[at / THREADS];
    }

    // Replaces the moments of a block; all threads of the block must call it.
    __device__ void replace(size_t at, float x, bool inside) const {
        if (data.dtype != U8) {
            if (inside) store(data, at, x, rounding);
            return;
        }
        // The first barrier in block_max also separates the scale read by `load` from the one written here.
        float most = block_max(inside ? fabsf(x) : 0.0f);
        if (threadIdx.x == 0) absmax.as<float>()[at / THREADS] = most;
        if (inside) data.as<unsigned char>()[at] = code(most > 0 ? x / most : 0.0f);
    }

    __device__ unsigned char code(float x) const {
        constexpr float half = 32767.5f, small = 1e-3f;
        if (fabsf(x) >= small) {
            float at = rintf((x + 1.0f) * half);
            return grid.as<unsigned char>()[at < 65535.0f ? static_cast<unsigned>(at) : 65535u];
        }
        // For small numbers the grid is coarser than the codes. The code is the number of midpoints below x.
        const float* middles = book.as<float>() + 256;
        unsigned from = 0, to = 255;
        while (from < to) {
            unsigned middle = (from + to) / 2;
            if (middles[middle] < x) from = middle + 1; else to = middle;
        }
        return static_cast<unsigned char>(from);
    }
};

// A tensor of a step, as in src/ops/cuda/optimizer.rs: its values, gradients and number of elements, and its first block.
struct Tensor {
    Array values;
    Rounding rounding;
    Array grads;
    size_t count, first;
};

// The element that a thread updates.
struct Element {
    const Tensor& tensor;
    size_t at;
    bool inside;

    __device__ explicit Element(const Tensor& tensor)
        : tensor(tensor), at((blockIdx.x - tensor.first) * THREADS + threadIdx.x), inside(at < tensor.count) {}

    __device__ float value() const { return inside ? tensor.values.load(at) : 0.0f; }
    __device__ float grad() const { return inside ? tensor.grads.load(at) : 0.0f; }
    __device__ float load(const Moment& moment) const { return inside ? moment.load(at) : 0.0f; }
    __device__ void store_value(float x) const {
        if (inside) store(tensor.values, at, x, tensor.rounding);
    }
};

// The constants are those of optim/adamw.rs.
struct AdamW : Tensor {
    Moment m, v;
    float grad_factor, decay, lerp, beta2, square, correction, epsilon, size;
};

// AdamW (arXiv 1711.05101).
extern "C" __global__ void adamw(Array tensors, unsigned count) {
    const AdamW& t = entry_of_block<AdamW>(tensors, count);
    Element element(t);
    float value = element.value(), grad = element.grad() * t.grad_factor;
    float mean = element.load(t.m), variance = element.load(t.v);
    mean += (grad - mean) * t.lerp;
    variance = variance * t.beta2 + grad * grad * t.square;
    element.store_value(value * t.decay - t.size * (mean / (sqrtf(variance) / t.correction + t.epsilon)));
    t.m.replace(element.at, mean, element.inside);
    t.v.replace(element.at, variance, element.inside);
}

// The constants are those of optim/lion.rs.
struct Lion : Tensor {
    Moment m;
    float grad_factor, decay, beta1, beta2, rest1, rest2, learning_rate;
};

// Lion (arXiv 2302.06675).
extern "C" __global__ void lion(Array tensors, unsigned count) {
    const Lion& t = entry_of_block<Lion>(tensors, count);
    Element element(t);
    float value = element.value(), grad = element.grad() * t.grad_factor, mean = element.load(t.m);
    float direction = mean * t.beta1 + t.rest1 * grad;
    float sign = direction > 0 ? 1.0f : direction < 0 ? -1.0f : direction;
    element.store_value(value * t.decay - t.learning_rate * sign);
    t.m.replace(element.at, mean * t.beta2 + t.rest2 * grad, element.inside);
}

// The constants are those of optim/sgd.rs. `m` is absent without momentum.
struct Sgd : Tensor {
    Moment m;
    float grad_factor, weight_decay, learning_rate, momentum;
};

// Stochastic gradient descent.
extern "C" __global__ void sgd(Array tensors, unsigned count) {
    const Sgd& t = entry_of_block<Sgd>(tensors, count);
    Element element(t);
    if (!element.inside) return;
    float value = element.value(), grad = element.grad() * t.grad_factor + value * t.weight_decay;
    if (t.m.data.exists()) {
        grad = t.m.load(element.at) * t.momentum + grad;
        t.m.data.store(element.at, grad);
    }
    element.store_value(value - t.learning_rate * grad);
}

// Adafactor (arXiv 1804.04235) with the operations of optim/adafactor.rs. The second moment of a matrix is approximated by
// one number per row and one per column. A tensor of another shape is a matrix with one row.

// Returns the square that enters the second moment.
__device__ double adafactor_square(Array grads, float grad_factor, size_t at) {
    double grad = grads.load(at) * grad_factor;
    return grad * grad + 1e-30;
}

__device__ void blend(Array moments, size_t at, double mean, double beta) {
    float* moment = moments.as<float>() + at;
    *moment = static_cast<float>(*moment * beta + mean * (1.0 - beta));
}

// Updates the moments of the rows. One warp per row.
extern "C" __global__ void adafactor_rows(
    Array grads, unsigned rows, unsigned width, float grad_factor, Array moments, double beta
) {
    unsigned row = blockIdx.x * WARPS + threadIdx.x / WARP;
    if (row >= rows) return;
    double sum = 0;
    for (unsigned i = threadIdx.x % WARP; i < width; i += WARP) {
        sum += adafactor_square(grads, grad_factor, static_cast<size_t>(row) * width + i);
    }
    sum = warp_sum(sum);
    if (threadIdx.x % WARP == 0) blend(moments, row, sum / width, beta);
}

// Updates the moments of the columns. A block has WARP columns, and each of its warps sums every WARPS-th row.
extern "C" __global__ void adafactor_columns(
    Array grads, unsigned rows, unsigned width, float grad_factor, Array moments, double beta
) {
    reduce_columns<double>(
        rows, width, [=](size_t i, unsigned) { return adafactor_square(grads, grad_factor, i); },
        [=](unsigned column, double sum) { blend(moments, column, sum / rows, beta); });
}

// Sets factors[i] = √(mean of the moments / moment i), times `factor`. One block.
extern "C" __global__ void adafactor_factors(Array moments, unsigned rows, float factor, Array factors) {
    double sum = 0;
    for (unsigned i = threadIdx.x; i < rows; i += blockDim.x) sum += moments.as<float>()[i];
    double mean = block_sum(sum) / rows;
    for (unsigned i = threadIdx.x; i < rows; i += blockDim.x) {
        factors.as<float>()[i] = static_cast<float>(1.0 / sqrt(moments.as<float>()[i] / mean)) * factor;
    }
}

__device__ float adafactor_update(Array grads, Array factors, Array columns, unsigned width, size_t at) {
    return factors.as<float>()[at / width] * (1.0f / sqrtf(columns.as<float>()[at % width])) * grads.load(at);
}

// Sums the squares of the updates of REDUCE_CHUNK elements per block.
extern "C" __global__ void adafactor_squares(
    Array grads, Array factors, Array columns, unsigned width, size_t count, Array sums
) {
    size_t from = blockIdx.x * REDUCE_CHUNK, to = from + REDUCE_CHUNK < count ? from + REDUCE_CHUNK : count;
    double sum = 0;
    for (size_t i = from + threadIdx.x; i < to; i += blockDim.x) {
        double update = adafactor_update(grads, factors, columns, width, i);
        sum += update * update;
    }
    sum = block_sum(sum);
    if (threadIdx.x == 0) sums.as<double>()[blockIdx.x] = sum;
}

// Sets size[0] to the learning rate, divided by the root mean square of the updates if that is above 1. One block.
extern "C" __global__ void adafactor_size(Array sums, unsigned blocks, size_t count, double learning_rate, Array size) {
    double sum = 0;
    for (unsigned i = threadIdx.x; i < blocks; i += blockDim.x) sum += sums.as<double>()[i];
    double rms = sqrt(block_sum(sum) / count);
    if (threadIdx.x == 0) size.as<float>()[0] = static_cast<float>(learning_rate / (rms > 1.0 ? rms : 1.0));
}

// Applies the updates. One thread per element.
extern "C" __global__ void adafactor_apply(
    Array values, unsigned one, unsigned two, Array grads, Array factors, Array columns, unsigned width, size_t count,
    Array size, float decay
) {
    size_t at = thread_index();
    if (at >= count) return;
    float update = adafactor_update(grads, factors, columns, width, at);
    store(values, at, values.load(at) * decay - size.as<float>()[0] * update, Rounding{one, two});
}

}  // namespace optimizer
