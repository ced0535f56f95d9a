// The forward pass of attention on tensor cores for one tile of queries, wherever queries, keys and values are stored.
//
// With fp16, each row of a tile gets a scale of its own when it is loaded, so no token affects the precision of another. Where
// a product sums over such rows, their inverse scales go into the left factor, whose rows have a RunningScale.
#pragma once
#include "attention.cuh"
#include "tensor_core.cuh"

namespace flash {

// ROWS for tiles of D columns. Consumer GPUs give a block at most 99 KiB, and those with fp16 64 KiB.
template <int D> constexpr unsigned ROWS_OF = D > (FP16 ? 128 : 256) ? 32 : 64;
constexpr float LOG2E = 1.4426950408889634f;

// Eight bf16 numbers in global memory, or zeros unless they are `inside`. The address is valid and aligned in both cases.
struct Source {
    const bf16* at;
    bool inside;
};

// A tile of COUNT rows. With fp16, the largest magnitude or the inverse scale of each row follows it.
template <unsigned COUNT, int D> struct Rows : Tile<D> {
    static constexpr unsigned BYTES = COUNT * (D * sizeof(bf16) + (FP16 ? sizeof(float) : 0));

    __device__ explicit Rows(unsigned char* shared) : Tile<D>{reinterpret_cast<bf16*>(shared)} {}
    __device__ unsigned char* end() const { return reinterpret_cast<unsigned char*>(this->data) + BYTES; }
    __device__ float& note(unsigned row) const { return reinterpret_cast<float*>(this->data + COUNT * D)[row]; }

    // Starts to copy the rows from `source(row, chunk)` with WORKERS threads, and notes their inverse scales.
    template <unsigned WORKERS, class SourceOf> __device__ void copy(SourceOf source) const {
        // LANES threads share a row. With fp16 they are few, because they exchange their maxima.
        constexpr unsigned LANES = !FP16 ? D / 8 : WORKERS > 8 * COUNT ? WORKERS / COUNT : 8, AT_ONCE = WORKERS / LANES;
        static_assert(WORKERS % LANES == 0 && COUNT % AT_ONCE == 0 && D / 8 % LANES == 0, "all threads copy equally much");
        unsigned row = threadIdx.x / LANES, chunk = threadIdx.x % LANES;
        if constexpr (FP16) {
            // All loads come first, so that their latencies overlap.
            constexpr unsigned DOWN = COUNT / AT_ONCE, ACROSS = D / 8 / LANES;
            Eight held[DOWN][ACROSS];
#pragma unroll
            for (unsigned i = 0; i < DOWN * ACROSS; i++) {
                Source from = source(row + i / ACROSS * AT_ONCE, chunk + i % ACROSS * LANES);
                held[i / ACROSS][i % ACROSS] = load_eight(from.at, from.inside);
            }
#pragma unroll
            for (unsigned i = 0; i < DOWN; i++, row += AT_ONCE) {
                float largest = 0;
#pragma unroll
                for (unsigned j = 0; j < ACROSS; j++) largest = largest_of(held[i][j], largest);
                Scale scale = Scale::of(lanes_max<LANES>(largest));
#pragma unroll
                for (unsigned j = 0; j < ACROSS; j++) {
                    this->eight(row, chunk + j * LANES) = to_factors(held[i][j], [&](unsigned) { return scale.factor; });
                }
                if (chunk == 0) note(row) = scale.inverse;
            }
        } else {
#pragma unroll 4
            for (unsigned first = 0; first < COUNT; first += AT_ONCE) {
                Source from = source(first + row, chunk);
                copy_async(this->chunk(first + row, chunk), from.at, from.inside);
            }
        }
    }

    // Multiplies one of a thread's two rows of a left factor by the inverse scales of these rows, over which the product
    // sums. Returns the largest magnitude in that row.
    template <int N> __device__ float fold_into(float (&left)[N][4], unsigned half) const {
        static_assert(8 * N == COUNT, "a warp has whole rows");
        float largest = 0;
#pragma unroll
        for (unsigned i = 0; i < 2 * N; i++) {
            float& x = left[i / 2][2 * half + i % 2];
            x *= note(i / 2 * 8 + threadIdx.x % 4 * 2 + i % 2);
            largest = fmaxf(largest, fabsf(x));
        }
        return lanes_max<4>(largest);
    }
};

// Multiplies one of a thread's two rows.
template <int N> __device__ void scale_row(float (&numbers)[N][4], unsigned half, float by) {
#pragma unroll
    for (unsigned j = 0; j < N; j++) numbers[j][2 * half] *= by, numbers[j][2 * half + 1] *= by;
}

// Turns a thread's dot products into scores. The soft cap takes one branch for all of them.
template <int N> __device__ void to_scores(float (&dots)[N][4], Score score) {
#pragma unroll
    for (unsigned i = 0; i < 4 * N; i++) dots[i / 4][i % 4] *= score.scale;
    if (score.cap > 0) {
#pragma unroll
        for (unsigned i = 0; i < 4 * N; i++) dots[i / 4][i % 4] = capped(dots[i / 4][i % 4], score.cap);
    }
}

// sums += 16 rows of `a` from `row` · b, summed over DEPTH columns of `a`.
template <int DEPTH, int COLUMNS, bool TRANSPOSED, int N>
__device__ void add_product(float (&sums)[N][4], Tile<DEPTH> a, unsigned row, Tile<COLUMNS> b, unsigned column) {
#pragma unroll 2
    for (unsigned k = 0; k < DEPTH; k += 16) {
        unsigned as[4];
        a.template left<false>(as, row, k);
#pragma unroll
        for (unsigned j = 0; j < N; j += 2) {
            unsigned bs[4];
            b.template right<TRANSPOSED>(bs, k, column + 8 * j);
            mma(sums[j], as, bs[0], bs[1]);
            mma(sums[j + 1], as, bs[2], bs[3]);
        }
    }
}

// Replaces zeros by the dot products of 16 rows of `a` from `row` on with the rows of `b` from `column` on.
template <int D, unsigned A, unsigned B, int N>
__device__ void dot_products(float (&dots)[N][4], Rows<A, D> a, unsigned row, Rows<B, D> b, unsigned column) {
    add_product<D, D, false>(dots, a, row, b, column);
    if constexpr (FP16) {
        row += threadIdx.x % WARP / 4, column += threadIdx.x % 4 * 2;
#pragma unroll
        for (unsigned i = 0; i < 4 * N; i++) dots[i / 4][i % 4] *= a.note(row + i % 4 / 2 * 8) * b.note(column + i / 4 * 8 + i % 2);
    }
}

// Attends from ROWS_OF<D> queries to the keys `from..to`, with 128 threads. The Problem has:
//
//   Source query(row, chunk), key(position, chunk), value(position, chunk); positions reach up to a tile beyond `to`
//   Interval keys_of(row)
//   bool allows(row, position), for a position among these keys
//   void finish(row, column, largest, total, each)
//
// `finish` gets a row's largest score times LOG2E, and the sum of its weights relative to that score. `each(by, store)` calls
// `store(column, x, y)` for the thread's pairs of the weighted sum of values, times `by`. `column` is the first of these, so
// it is 0 in one thread of a row.
template <int D, class Problem> __device__ void attend(const Problem& problem, unsigned from, unsigned to, Score score) {
    // A warp has 16 rows and COLUMNS columns of the output. Warps with the same rows compute the same scores.
    constexpr unsigned WORKERS = 128, ROWS = ROWS_OF<D>, STRIPS = ROWS / 16, COLUMNS = D * STRIPS / (WORKERS / WARP);
    DYNAMIC_SHARED(shared, (3 * Rows<ROWS, D>::BYTES));
    Rows<ROWS, D> queries(shared), keys(queries.end()), values(keys.end());
    auto copy_keys = [&](unsigned key) {
        if (key < to) keys.template copy<WORKERS>([&](unsigned i, unsigned chunk) { return problem.key(key + i, chunk); });
        commit_copies();
    };
    auto copy_values = [&](unsigned key) {
        if (key < to) values.template copy<WORKERS>([&](unsigned i, unsigned chunk) { return problem.value(key + i, chunk); });
        commit_copies();
    };
    if (from < to) queries.template copy<WORKERS>([&](unsigned i, unsigned chunk) { return problem.query(i, chunk); });
    copy_keys(from);
    copy_values(from);

    unsigned warp = threadIdx.x / WARP, lane = threadIdx.x % WARP;
    unsigned row = (COLUMNS == D ? warp : warp % STRIPS) * 16, column = COLUMNS == D ? 0 : warp / STRIPS * COLUMNS;
    // Two rows per thread: row + lane / 4 and the eighth after it.
    float sums[COLUMNS / 8][4] = {}, largest[2] = {negative_infinity(), negative_infinity()}, total[2] = {};
    RunningScale scales[2];
    const Interval seen[2] = {problem.keys_of(row + lane / 4), problem.keys_of(row + lane / 4 + 8)};
    for (unsigned key = from; key < to; key += ROWS) {
        float p[ROWS / 8][4] = {};
        wait_for_copies<1>();
        __syncthreads();
        dot_products(p, queries, row, keys, 0);
        __syncthreads();
        copy_keys(key + ROWS);
        to_scores(p, score);
#pragma unroll
        for (unsigned half = 0; half < 2; half++) {
            float most = largest[half];
#pragma unroll
            for (unsigned j = 0; j < ROWS / 8; j++) {
#pragma unroll
                for (unsigned i = 2 * half; i < 2 * half + 2; i++) {
                    unsigned position = key + 8 * j + lane % 4 * 2 + i % 2;
                    bool attends = seen[half].has(position) && problem.allows(row + lane / 4 + 8 * half, position);
                    p[j][i] = attends ? p[j][i] * LOG2E : negative_infinity();
                    most = fmaxf(most, p[j][i]);
                }
            }
            most = lanes_max<4>(most);
            float base = most == negative_infinity() ? 0.0f : most, shrink = exp2f(largest[half] - base);
            largest[half] = most;
            total[half] *= shrink;
#pragma unroll
            for (unsigned j = 0; j < ROWS / 8; j++) {
#pragma unroll
                for (unsigned i = 2 * half; i < 2 * half + 2; i++) {
                    p[j][i] = exp2f(p[j][i] - base);
                    total[half] += p[j][i];
                }
            }
            if constexpr (FP16) {
                // The values have arrived, because these copies are not asynchronous.
                shrink = scales[half].admit(values.fold_into(p, half), shrink);
                scale_row(p, half, scales[half].now().factor);
            }
            scale_row(sums, half, shrink);
        }
        wait_for_copies<1>();
        __syncthreads();
#pragma unroll
        for (unsigned t = 0; t < ROWS / 16; t++) {
            unsigned as[4] = {
                factors(p[2 * t][0], p[2 * t][1]), factors(p[2 * t][2], p[2 * t][3]),
                factors(p[2 * t + 1][0], p[2 * t + 1][1]), factors(p[2 * t + 1][2], p[2 * t + 1][3]),
            };
#pragma unroll
            for (unsigned j = 0; j < COLUMNS / 8; j += 2) {
                unsigned bs[4];
                values.template right<true>(bs, 16 * t, column + 8 * j);
                mma(sums[j], as, bs[0], bs[1]);
                mma(sums[j + 1], as, bs[2], bs[3]);
            }
        }
        __syncthreads();
        copy_values(key + ROWS);
    }
#pragma unroll
    for (unsigned half = 0; half < 2; half++) {
        for (int lanes = 1; lanes < 4; lanes *= 2) total[half] += __shfl_xor_sync(0xffffffffu, total[half], lanes);
        unsigned first = column + lane % 4 * 2;
        problem.finish(row + lane / 4 + 8 * half, first, largest[half], total[half], [&](float by, auto store) {
            by *= scales[half].now().inverse;
#pragma unroll
            for (unsigned j = 0; j < COLUMNS / 8; j++) store(first + 8 * j, sums[j][2 * half] * by, sums[j][2 * half + 1] * by);
        });
    }
}

}  // namespace flash
