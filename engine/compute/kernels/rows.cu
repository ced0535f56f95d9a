// Operations on the rows of matrices.
#include "device.cuh"

namespace rows {

// Sums over rows into one row. Blocks and `term` are as in reduce_columns.
template <class Term> __device__ void sum_columns(Term term, Array sums, unsigned rows, unsigned width) {
    reduce_columns<float>(rows, width, term, [=](unsigned column, float sum) { sums.store(column, sum); });
}

// Σ_t dy[t, :]. Blocks are as in sum_columns.
extern "C" __global__ void sum_rows(Array dy, Array sums, unsigned rows, unsigned width) {
    sum_columns([=](size_t i, unsigned) { return dy.load(i); }, sums, rows, width);
}

// Σ_t dy[t, :] · y[t, :]. Blocks are as in sum_columns.
extern "C" __global__ void dot_rows(Array dy, Array y, Array sums, unsigned rows, unsigned width) {
    sum_columns([=](size_t i, unsigned) { return dy.load(i) * y.load(i); }, sums, rows, width);
}

// a · b of each row. One warp per row.
extern "C" __global__ void dot_each_row(Array a, Array b, Array dots, unsigned rows, unsigned width) {
    unsigned row = blockIdx.x * WARPS + threadIdx.x / WARP;
    if (row >= rows) return;
    size_t from = static_cast<size_t>(row) * width;
    float dot = 0;
    for (unsigned i = threadIdx.x % WARP; i < width; i += WARP) dot += a.load(from + i) * b.load(from + i);
    dot = warp_sum(dot);
    if (threadIdx.x % WARP == 0) dots.store(row, dot);
}

// rows[i, :] = table[ids[i], :]. One thread block per row.
extern "C" __global__ void gather(Array table, Array ids, Array rows, unsigned width) {
    size_t from = static_cast<size_t>(ids.as<unsigned>()[blockIdx.x]) * width, to = static_cast<size_t>(blockIdx.x) * width;
    for (unsigned i = threadIdx.x; i < width; i += blockDim.x) rows.store(to + i, table.load(from + i));
}

// A row of dy, and the row of dtable that it is added to.
struct Addend {
    unsigned id, row;
};

// dtable[id, :] += dy[row, :] for each of `rows` addends, which are sorted by id. One thread block per addend. The first
// with an id adds all with this id, in order.
extern "C" __global__ void scatter_add(Array dtable, Array addends, Array dy, unsigned rows, unsigned width) {
    const Addend* addend = addends.as<Addend>();
    unsigned id = addend[blockIdx.x].id;
    if (blockIdx.x > 0 && addend[blockIdx.x - 1].id == id) return;
    size_t to = static_cast<size_t>(id) * width;
    for (unsigned at = blockIdx.x; at < rows && addend[at].id == id; at++) {
        size_t from = static_cast<size_t>(addend[at].row) * width;
        for (unsigned i = threadIdx.x; i < width; i += blockDim.x) {
            dtable.store(to + i, dtable.load(to + i) + dy.load(from + i));
        }
    }
}

// A tensor of f32 whose elements are summed by the blocks from `first` on.
struct Part {
    const float* data;
    size_t count, first;
};

// Sums of squares in f64 over several tensors. A block sums REDUCE_CHUNK elements of one of them; the caller adds the sums of
// the blocks in order.
extern "C" __global__ void squares(Array parts, unsigned count, Array sums) {
    const Part& x = entry_of_block<Part>(parts, count);
    size_t from = (blockIdx.x - x.first) * REDUCE_CHUNK, to = from + REDUCE_CHUNK < x.count ? from + REDUCE_CHUNK : x.count;
    double sum = 0;
    for (size_t i = from + threadIdx.x; i < to; i += blockDim.x) sum += static_cast<double>(x.data[i]) * x.data[i];
    sum = block_sum(sum);
    if (threadIdx.x == 0) sums.as<double>()[blockIdx.x] = sum;
}

// RMSNorm (arXiv 1910.07467): y = x · rstd · weight with rstd = 1 / √(mean(x²) + eps). One warp per row.
extern "C" __global__ void rms_norm(
    Array x, Array weight, Array y, Array rstd, unsigned rows, unsigned width, double eps
) {
    unsigned row = blockIdx.x * WARPS + threadIdx.x / WARP, lane = threadIdx.x % WARP;
    if (row >= rows) return;
    size_t from = static_cast<size_t>(row) * width;
    float squares = 0;
    for (unsigned i = lane; i < width; i += WARP) squares += x.load(from + i) * x.load(from + i);
    float mean = warp_sum(squares) / width;
    float inverse = static_cast<float>(1.0 / sqrt(mean + eps));
    if (lane == 0) rstd.store(row, inverse);
    for (unsigned i = lane; i < width; i += WARP) y.store(from + i, x.load(from + i) * inverse * weight.load(i));
}

// With x̂ = x · rstd: dx += rstd · (dy·w − x̂ · mean(dy · w · x̂)). One warp per row.
extern "C" __global__ void rms_norm_backward(
    Array dy, Array x, Array weight, Array rstd, Array dx, unsigned rows, unsigned width
) {
    unsigned row = blockIdx.x * WARPS + threadIdx.x / WARP, lane = threadIdx.x % WARP;
    if (row >= rows) return;
    size_t from = static_cast<size_t>(row) * width;
    float inverse = rstd.load(row), dot = 0;
    for (unsigned i = lane; i < width; i += WARP) dot += dy.load(from + i) * weight.load(i) * x.load(from + i);
    float mean = warp_sum(dot) * inverse / width;
    for (unsigned i = lane; i < width; i += WARP) {
        float derivative = inverse * (dy.load(from + i) * weight.load(i) - x.load(from + i) * inverse * mean);
        dx.store(from + i, dx.load(from + i) + derivative);
    }
}

// Σ dy · x · rstd over rows. Blocks are as in sum_columns.
extern "C" __global__ void rms_norm_backward_weight(
    Array dy, Array x, Array rstd, Array dweight, unsigned rows, unsigned width
) {
    sum_columns([=](size_t i, unsigned t) { return dy.load(i) * x.load(i) * rstd.load(t); }, dweight, rows, width);
}

// LayerNorm (arXiv 1607.06450): y = (x − mean) · rstd · weight + bias with rstd = 1 / √(variance + eps). `statistics` gets mean
// and rstd of each row. The variance has a pass of its own, because mean(x²) − mean² would cancel. One warp per row.
extern "C" __global__ void layer_norm(
    Array x, Array weight, Array bias, Array y, Array statistics, unsigned rows, unsigned width, double eps
) {
    unsigned row = blockIdx.x * WARPS + threadIdx.x / WARP, lane = threadIdx.x % WARP;
    if (row >= rows) return;
    size_t from = static_cast<size_t>(row) * width;
    float sum = 0, squares = 0;
    for (unsigned i = lane; i < width; i += WARP) sum += x.load(from + i);
    float mean = warp_sum(sum) / width;
    for (unsigned i = lane; i < width; i += WARP) squares += (x.load(from + i) - mean) * (x.load(from + i) - mean);
    float variance = warp_sum(squares) / width;
    float inverse = static_cast<float>(1.0 / sqrt(variance + eps));
    if (lane < 2) statistics.store(2 * static_cast<size_t>(row) + lane, lane == 0 ? mean : inverse);
    for (unsigned i = lane; i < width; i += WARP) {
        y.store(from + i, (x.load(from + i) - mean) * inverse * weight.load(i) + bias.load(i));
    }
}

// With x̂ = (x − mean) · rstd and g = dy · w: dx += rstd · (g − mean(g) − x̂ · mean(g · x̂)). One warp per row.
extern "C" __global__ void layer_norm_backward(
    Array dy, Array x, Array weight, Array statistics, Array dx, unsigned rows, unsigned width
) {
    unsigned row = blockIdx.x * WARPS + threadIdx.x / WARP, lane = threadIdx.x % WARP;
    if (row >= rows) return;
    size_t from = static_cast<size_t>(row) * width, own = 2 * static_cast<size_t>(row);
    float mean = statistics.load(own), inverse = statistics.load(own + 1), sum = 0, dot = 0;
    for (unsigned i = lane; i < width; i += WARP) {
        float g = dy.load(from + i) * weight.load(i);
        sum += g, dot += g * ((x.load(from + i) - mean) * inverse);
    }
    float shift = warp_sum(sum) / width, slope = warp_sum(dot) / width;
    for (unsigned i = lane; i < width; i += WARP) {
        float g = dy.load(from + i) * weight.load(i), normed = (x.load(from + i) - mean) * inverse;
        dx.store(from + i, dx.load(from + i) + inverse * (g - shift - normed * slope));
    }
}

// ‖w + s · b · A‖ of each row and its inverse, or 0 (DoRA, arXiv 2402.09353): the root of
// ‖w‖² + 2s · b · (A · w) + s² · b · (A · Aᵀ) · b. `across` is A · wᵀ, `within` is b · A · Aᵀ. One thread per row.
extern "C" __global__ void dora_norms(
    Array squares, Array b, Array across, Array within, Array norms, Array inverses, unsigned rows, unsigned rank,
    double scaling
) {
    size_t row = thread_index();
    if (row >= rows) return;
    double first = 0, second = 0;
    for (unsigned k = 0; k < rank; k++) {
        double factor = b.load(row * rank + k);
        first += factor * across.load(static_cast<size_t>(k) * rows + row);
        second += factor * within.load(row * rank + k);
    }
    double square = squares.as<double>()[row] + 2.0 * scaling * first + scaling * scaling * second;
    double norm = sqrt(square > 0 ? square : 0.0);
    norms.store(row, static_cast<float>(norm));
    inverses.store(row, norm > 0 ? static_cast<float>(1.0 / norm) : 0.0f);
}

}  // namespace rows
