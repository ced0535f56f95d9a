// Products of bf16 matrices on tensor cores with sums in f32. A second, low-rank product goes into the same sums.
//
// With fp16, each row of the left factors and each column of the right ones has a Scale, which `factor_scales` finds first.
#include "activations.cuh"
#include "chunks.cuh"
#include "gemm_bf16.cuh"

namespace gemm_bf16 {

// Takes the place of Side<128, TRANSPOSED> for a FOUR_BIT weight with whole chunks, and stores the bits that the kernel
// `four_bit` would. A thread has one piece of a row. Its loads are under way while the block multiplies an earlier step.
template <bool TRANSPOSED> struct FourBitSide {
    static constexpr unsigned COLUMNS = Side<128, TRANSPOSED>::COLUMNS, PIECE_SHIFT = 4, PIECES = COLUMNS >> PIECE_SHIFT;
    static_assert(128 * STEP == THREADS << PIECE_SHIFT);
    Vector<unsigned, 2> codes;
    // The maximum of the piece's block. If maxima are quantised: its code, and the maximum of the second level.
    unsigned code;
    float maximum;

    // Starts to load the part from (at, k) on. Beyond the end of the weight its last row or piece repeats: such elements meet
    // zeros of the left factor, or belong to no result.
    __device__ void start(const chunks::Matrix& w, unsigned at, unsigned k) {
        unsigned r = (TRANSPOSED ? k : at) + threadIdx.x / PIECES, c = ((TRANSPOSED ? at : k) >> PIECE_SHIFT) + threadIdx.x % PIECES;
        unsigned in_row = w.width >> PIECE_SHIFT, piece = (r < w.rows ? r : w.rows - 1) * in_row + (c < in_row ? c : in_row - 1);
        unsigned block = piece >> (w.block_shift - PIECE_SHIFT);
        codes = load_vector<2>(static_cast<const unsigned*>(w.codes.data) + 2 * size_t{piece});
        if (w.map.exists()) code = w.absmax.as<unsigned char>()[block], maximum = w.absmax2.as<float>()[block / 256];
        else maximum = w.absmax.as<float>()[block];
    }

    // Dequantises the piece to its place in the tile.
    __device__ void finish(bf16* to, const chunks::Matrix& w, const float* book) const {
        float scale = w.map.exists() ? w.map.as<float>()[code] * maximum + w.offset : maximum;
#pragma unroll
        for (unsigned word = 0; word < 2; word++) {
            auto value = [&](unsigned i) { return chunks::FourBit::in_book(book, codes.at[word], i) * scale; };
            Eight eight;
#pragma unroll
            for (unsigned i = 0; i < 4; i++) eight.at[i] = packed(value(2 * i), value(2 * i + 1));
            Tile<COLUMNS>{to}.eight(threadIdx.x / PIECES, threadIdx.x % PIECES * 2 + word) = eight;
        }
    }
};

// The scales of a product are an array of bf16: those of the rows, then those of the columns. Returns the length of either
// part, which is filled up to whole tiles.
__device__ inline unsigned scales_of(unsigned length) { return (length + 127) / 128 * 128; }

// Calls `visit(index, chunk)` for the chunks of a product's tile that begins at (row, column). A warp has two whole rows of
// the tile at a time. The rows of the product are whole chunks.
template <class Visit>
__device__ void each_chunk(Tile<128> tile, unsigned row, unsigned column, unsigned rows, unsigned columns, Visit visit) {
    constexpr unsigned CHUNKS = 128 / 8;
    unsigned chunk = threadIdx.x % CHUNKS, c = column + 8 * chunk;
#pragma unroll 1
    for (unsigned r = threadIdx.x / CHUNKS; r < 128 && row + r < rows && c < columns; r += THREADS / CHUNKS) {
        visit(static_cast<size_t>(row + r) * columns + c, tile.eight(r, chunk));
    }
}

// An epilogue for a product that is `up` in y = act(gate) · up. It stores the bits that the kernel `gated` would, and the
// product unless `up` is null. All matrices are bf16 in the shape of the product.
struct GatingEpilogue {
    bf16 *gate, *up, *y;
    unsigned activation;

    __device__ void finish(Tile<128> product, unsigned row, unsigned column, unsigned rows, unsigned columns) const {
        each_chunk(product, row, column, rows, columns, [&](size_t at, Eight ups) {
            Eight gates = load_eight(gate + at, true), ys;
#pragma unroll
            for (unsigned i = 0; i < 4; i++) {
                float low = activate(activation, low_bf16(gates.at[i])).value * low_bf16(ups.at[i]);
                float high = activate(activation, high_bf16(gates.at[i])).value * high_bf16(ups.at[i]);
                ys.at[i] = packed(low, high);
            }
            store_vector(reinterpret_cast<unsigned*>(y + at), ys);
            if (up != nullptr) store_vector(reinterpret_cast<unsigned*>(up + at), ups);
        });
    }
};

// An epilogue for a product that is the gradient of y = act(gate) · up. It stores the bits that the kernel `gated_backward`
// would, with y in the place of `up`. All matrices are bf16 in the shape of the product.
struct GatedEpilogue {
    bf16 *gate, *up, *dgate, *dup;
    unsigned activation;

    __device__ void finish(Tile<128> dy, unsigned row, unsigned column, unsigned rows, unsigned columns) const {
        each_chunk(dy, row, column, rows, columns, [&](size_t at, Eight dys) {
            Eight gates = load_eight(gate + at, true), ups = load_eight(up + at, true);
            Eight ys, dgates, dups;
#pragma unroll
            for (unsigned i = 0; i < 4; i++) {
                auto low = GatedBackward::of(activation, low_bf16(gates.at[i]), low_bf16(ups.at[i]), low_bf16(dys.at[i]));
                auto high = GatedBackward::of(activation, high_bf16(gates.at[i]), high_bf16(ups.at[i]), high_bf16(dys.at[i]));
                ys.at[i] = packed(low.y, high.y);
                dgates.at[i] = packed(low.dgate, high.dgate);
                dups.at[i] = packed(low.dup, high.dup);
            }
            store_vector(reinterpret_cast<unsigned*>(up + at), ys);
            store_vector(reinterpret_cast<unsigned*>(dgate + at), dgates);
            store_vector(reinterpret_cast<unsigned*>(dup + at), dups);
        });
    }
};

// A block computes HEIGHT × WIDTH elements of the result, a warp 16 · DOWN × 32. With DEQUANTIZES, `w` replaces `main.b`. With
// GATED, `epilogue` replaces `out`, `addend` and `scale`, and the sum must not be split.
template <
    int HEIGHT, int WIDTH, bool A_TRANSPOSED, bool B_TRANSPOSED, bool DEQUANTIZES = false, bool GATED = false,
    class Epilogue = GatedEpilogue>
__device__ void multiply(
    Array out, unsigned rows, unsigned columns, Array addend, float scale, Product main, Product low, Pointer<bf16> scales,
    const chunks::Matrix& w = {}, const Epilogue& epilogue = {}
) {
    using Left = Side<HEIGHT, A_TRANSPOSED>;
    using Right = Side<WIDTH, B_TRANSPOSED>;
    constexpr unsigned STAGE = (HEIGHT + WIDTH) * STEP, WARPS_ACROSS = WIDTH / 32, DOWN = HEIGHT / 16 / (WARPS / WARPS_ACROSS);
    DYNAMIC_SHARED(shared, STAGES * STAGE * sizeof(bf16));
    bf16* stages = reinterpret_cast<bf16*>(shared);
    unsigned main_steps = (main.depth + STEP - 1) / STEP;
    Share<HEIGHT, WIDTH> share(rows, columns, main_steps + (low.depth + STEP - 1) / STEP);
    FourBitSide<B_TRANSPOSED> weight{};
    const float* book = nullptr;
    if constexpr (DEQUANTIZES) book = chunks::shared_book(w);

    auto copy_step = [&](unsigned step) {
        if (step < share.end_step) {
            Product p = step < main_steps ? main : low;
            unsigned k = (step < main_steps ? step : step - main_steps) * STEP;
            bf16* to = stages + step % STAGES * STAGE;
            Left left;
            Right right;
            left.start(to, p.a, p.a_stride, share.row, k, rows, p.depth);
            if (DEQUANTIZES && step < main_steps) weight.start(w, share.column, k);
            else if (!FP16 && !A_TRANSPOSED && (WIDTH == 32 || step >= main_steps) && p.b_is_f32) {
                const float* b = reinterpret_cast<const float*>(p.b);
                Right::round(to + HEIGHT * STEP, b, p.b_scale, p.b_stride, share.column, k, columns, p.depth);
            } else right.start(to + HEIGHT * STEP, p.b, p.b_stride, share.column, k, columns, p.depth);
            if constexpr (FP16) {
                left.finish(to, scales + share.row);
                right.finish(to + HEIGHT * STEP, scales + scales_of(rows) + share.column);
            }
        }
        commit_copies();
    };
    auto dequantize_step = [&](unsigned step) {
        if (DEQUANTIZES && step < share.end_step && step < main_steps) {
            weight.finish(stages + step % STAGES * STAGE + HEIGHT * STEP, w, book);
        }
    };
    for (unsigned i = 0; i + 1 < STAGES; i++) copy_step(share.first_step + i), dequantize_step(share.first_step + i);

    unsigned warp = threadIdx.x / WARP, lane = threadIdx.x % WARP;
    unsigned top = warp / WARPS_ACROSS * 16 * DOWN, side = warp % WARPS_ACROSS * 32;
    float sums[DOWN][4][4] = {};
    for (unsigned step = share.first_step; step < share.end_step; step++) {
        wait_for_copies<STAGES - 2>();
        __syncthreads();
        copy_step(step + STAGES - 1);
        Tile<Left::COLUMNS> a{stages + step % STAGES * STAGE};
        Tile<Right::COLUMNS> b{a.data + HEIGHT * STEP};
        // Unrolled, the loop would leave no registers for the conversion to fp16.
#pragma unroll(FP16 ? 1 : 2)
        for (unsigned k = 0; k < STEP; k += 16) add_terms<A_TRANSPOSED, B_TRANSPOSED>(sums, a, b, top, side, k);
        dequantize_step(step + STAGES - 1);
    }
    if constexpr (FP16) {
        auto inverse = [&](unsigned i) { return Scale::inverse_of(to_float(scales[i])); };
        unsigned r = share.row + top + lane / 4, c = scales_of(rows) + share.column + side + lane % 4 * 2;
#pragma unroll
        for (unsigned n = 0; n < DOWN * 16; n++) {
            unsigned i = n / 16, j = n / 4 % 4;
            sums[i][j][n % 4] *= inverse(r + 16 * i + n % 4 / 2 * 8) * inverse(c + 8 * j + n % 2);
        }
    }
    if constexpr (GATED) {
        // The sums take the place of the factors in shared memory.
        static_assert(HEIGHT == 128 && HEIGHT * WIDTH <= STAGES * STAGE);
        Tile<WIDTH> result{stages};
        wait_for_copies<0>(), __syncthreads();
        each_pair(sums, top, side, [&](unsigned r, unsigned c, float x, float y) { result.eight(r, c / 8).at[lane % 4] = packed(x, y); });
        __syncthreads();
        epilogue.finish(result, share.row, share.column, rows, columns);
    } else {
        store_sums(out, addend, share.offset, rows, columns, sums, share.row + top, share.column + side, scale);
    }
}

// The parameters of a low-rank term c · m, and the term.
#define LOW_RANK_PARAMETERS Array c, unsigned c_stride, Array m, unsigned m_stride, unsigned rank, float m_scale
#define LOW_RANK Product::of(c, c_stride, m, m_stride, rank, m_scale)

// out = addend + scale · (op(a) · op(b) + op(c) · op(m)), [rows, columns] in f32, or in bf16 if `columns` is even
// and `addend` is absent. Rows of the factors start at multiples of 16 bytes, and are filled up to one with zeros. `scales`
// is absent without fp16. Unless `a` is transposed, `m` may be f32 as Product says, and so may `b` with a narrow result.
#define GEMM(name, height, width, a_transposed, b_transposed)                                                              \
    extern "C" __global__ __launch_bounds__(256, 2) void name(                                                             \
        Array out, unsigned rows, unsigned columns, Array addend, float scale, Array a, unsigned a_stride, Array b,        \
        unsigned b_stride, unsigned depth, LOW_RANK_PARAMETERS, Array scales                                               \
    ) {                                                                                                                    \
        Product main = Product::of(a, a_stride, b, b_stride, depth);                                                       \
        multiply<height, width, a_transposed, b_transposed>(                                                               \
            out, rows, columns, addend, scale, main, LOW_RANK, scales.as<bf16>()                                           \
        );                                                                                                                 \
    }

// x · wᵀ + c · mᵀ
GEMM(gemm_nt, 128, 128, false, false)
GEMM(gemm_nt_narrow, 128, 32, false, false)
// dy · w + c · m
GEMM(gemm_nn, 128, 128, false, true)
GEMM(gemm_nn_narrow, 128, 32, false, true)
// dyᵀ · x
GEMM(gemm_tn, 128, 128, true, true)
GEMM(gemm_tn_narrow, 128, 32, true, true)
GEMM(gemm_tn_flat, 32, 128, true, true)

// gemm_nt with a GatingEpilogue, whose `y` is `out`, and gemm_nn with a GatedEpilogue, whose `dup` is `out`. `result` is the
// epilogue's other result. They take neither addend nor scale.
#define GATING_EPILOGUE GatingEpilogue{gate.as<bf16>(), result.as<bf16>(), out.as<bf16>(), activation}
#define GATED_EPILOGUE GatedEpilogue{gate.as<bf16>(), up.as<bf16>(), result.as<bf16>(), out.as<bf16>(), activation}
#define GEMM_GATED(name, b_transposed, epilogue, ...)                                                                      \
    extern "C" __global__ __launch_bounds__(256, 2) void name(                                                             \
        Array out, unsigned rows, unsigned columns, Array, float, Array a, unsigned a_stride, Array b, unsigned b_stride,  \
        unsigned depth, LOW_RANK_PARAMETERS, Array scales, __VA_ARGS__, Array result, unsigned activation                  \
    ) {                                                                                                                    \
        Product main = Product::of(a, a_stride, b, b_stride, depth);                                                       \
        multiply<128, 128, false, b_transposed, false, true>(                                                              \
            {}, rows, columns, {}, 1.0f, main, LOW_RANK, scales.as<bf16>(), {}, epilogue                                   \
        );                                                                                                                 \
    }
GEMM_GATED(gemm_nt_gated, false, GATING_EPILOGUE, Array gate)
GEMM_GATED(gemm_nn_gated, true, GATED_EPILOGUE, Array gate, Array up)

#if !FP16

// GEMM for a right factor `w` in FOUR_BIT, which exists in bf16 only in shared memory.
#define GEMM_FOUR_BIT(name, b_transposed)                                                                                  \
    extern "C" __global__ __launch_bounds__(256, 2) void name(                                                             \
        Array out, unsigned rows, unsigned columns, Array addend, Array a, unsigned a_stride, chunks::Matrix w,            \
        unsigned depth, LOW_RANK_PARAMETERS                                                                                \
    ) {                                                                                                                    \
        Product main{a.as<bf16>(), a_stride, nullptr, 0, depth};                                                           \
        multiply<128, 128, false, b_transposed, true>(                                                                     \
            out, rows, columns, addend, 1.0f, main, LOW_RANK, Array{}.as<bf16>(), w                                        \
        );                                                                                                                 \
    }
GEMM_FOUR_BIT(gemm_nt_four_bit, false)
GEMM_FOUR_BIT(gemm_nn_four_bit, true)

#define GEMM_GATED_FOUR_BIT(name, b_transposed, epilogue, ...)                                                             \
    extern "C" __global__ __launch_bounds__(256, 2) void name(                                                             \
        Array out, unsigned rows, unsigned columns, Array, Array a, unsigned a_stride, chunks::Matrix w, unsigned depth,   \
        LOW_RANK_PARAMETERS, __VA_ARGS__, Array result, unsigned activation                                                \
    ) {                                                                                                                    \
        Product main{a.as<bf16>(), a_stride, nullptr, 0, depth};                                                           \
        multiply<128, 128, false, b_transposed, true, true>(                                                               \
            {}, rows, columns, {}, 1.0f, main, LOW_RANK, Array{}.as<bf16>(), w, epilogue                                   \
        );                                                                                                                 \
    }
GEMM_GATED_FOUR_BIT(gemm_nt_gated_four_bit, false, GATING_EPILOGUE, Array gate)
GEMM_GATED_FOUR_BIT(gemm_nn_gated_four_bit, true, GATED_EPILOGUE, Array gate, Array up)

// Both gradients of y = scale · x · wᵀ for a narrow x [rows, rank] and w [columns, rank], in one pass over dy:
// dx = scale · dy · w and dw = scale · dyᵀ · x. `w` is f32, and the rank a multiple of 8 up to 32.
//
// A block has STRIP columns of dy, and `each` steps of its rows. `dx` gets a part for each strip and `dw` one for each range
// of rows, in f32; `sum_parts` adds them.
__device__ inline void both_gradients(
    Array dx, Array dw, Array dy, unsigned dy_stride, Array x, unsigned x_stride, Array w, unsigned w_stride, unsigned rows,
    unsigned columns, unsigned rank, unsigned each, float scale
) {
    constexpr unsigned STRIP = WARPS * 32, RANK = 32, STAGE = STEP * (STRIP + RANK);
    DYNAMIC_SHARED(shared, (STAGES * STAGE + STRIP * RANK) * sizeof(bf16));
    bf16* stages = reinterpret_cast<bf16*>(shared);
    Tile<RANK> weight{stages + STAGES * STAGE};
    unsigned strips = (columns + STRIP - 1) / STRIP, strip = blockIdx.x % strips, range = blockIdx.x / strips;
    unsigned steps = (rows + STEP - 1) / STEP, first = range * each, end = first + each < steps ? first + each : steps;
    auto copy_step = [&](unsigned step) {
        if (step < end) {
            bf16* to = stages + step % STAGES * STAGE;
            Side<STRIP, true>().start(to, dy.as<bf16>(), dy_stride, strip * STRIP, step * STEP, columns, rows);
            Side<RANK, true>().start(to + STEP * STRIP, x.as<bf16>(), x_stride, 0, step * STEP, rank, rows);
        }
        commit_copies();
    };
    for (unsigned i = 0; i + 1 < STAGES; i++) copy_step(first + i);
#pragma unroll
    for (unsigned k = 0; k < STRIP; k += STEP) {
        Side<RANK, true>::round(weight.data + k * RANK, w.as<float>(), 1.0f, w_stride, 0, strip * STRIP + k, rank, columns);
    }

    unsigned warp = threadIdx.x / WARP, lane = threadIdx.x % WARP;
    // Stores 16 × 16 sums from (row, column) on, in a part with `length` rows.
    auto store = [&](Array to, unsigned part, unsigned length, unsigned row, unsigned column, const float (&sums)[2][4]) {
#pragma unroll
        for (unsigned i = 0; i < 4; i++) {
            unsigned r = row + lane / 4 + i % 2 * 8, c = column + i / 2 * 8 + lane % 4 * 2;
            if (r >= length || c >= rank) continue;
            Vector<float, 2> pair{{sums[i / 2][i % 2 * 2] * scale, sums[i / 2][i % 2 * 2 + 1] * scale}};
            store_vector(static_cast<float*>(to.data) + (static_cast<size_t>(part) * length + r) * rank + c, pair);
        }
    };
    // sums += a · 16 × 16 elements of `b` from (k, column) on.
    auto add = [](float (&sums)[2][4], const unsigned (&a)[4], Tile<RANK> b, unsigned k, unsigned column) {
        unsigned bs[4];
        b.right<true>(bs, k, column);
        mma(sums[0], a, bs[0], bs[1]);
        mma(sums[1], a, bs[2], bs[3]);
    };
    // A warp has 32 rows of dw for all steps, and up to four warps have 16 × 16 elements of a step's dx each.
    float of_w[2][2][2][4] = {};
    for (unsigned step = first; step < end; step++) {
        wait_for_copies<STAGES - 2>();
        __syncthreads();
        copy_step(step + STAGES - 1);
        Tile<STRIP> gradient{stages + step % STAGES * STAGE};
        Tile<RANK> input{gradient.data + STEP * STRIP};
        unsigned as[4], top = warp % 2 * 16, side = warp / 2 * 16;
#pragma unroll
        for (unsigned i = 0; i < 4; i++) {
            gradient.left<true>(as, 32 * warp + i % 2 * 16, i / 2 * 16);
            add(of_w[i % 2][0], as, input, i / 2 * 16, 0);
            if (rank > 16) add(of_w[i % 2][1], as, input, i / 2 * 16, 16);
        }
        if (side >= rank) continue;
        float of_x[2][4] = {};
#pragma unroll 4
        for (unsigned k = 0; k < STRIP; k += 16) gradient.left<false>(as, top, k), add(of_x, as, weight, k, side);
        store(dx, strip, rows, step * STEP + top, side, of_x);
    }
#pragma unroll
    for (unsigned i = 0; i < 4; i++) store(dw, range, columns, strip * STRIP + 32 * warp + i / 2 * 16, i % 2 * 16, of_w[i / 2][i % 2]);
}

extern "C" __global__ __launch_bounds__(256, 1) void gemm_nn_tn(
    Array dx, Array dw, Array dy, unsigned dy_stride, Array x, unsigned x_stride, Array w, unsigned w_stride, unsigned rows,
    unsigned columns, unsigned rank, unsigned each, float scale
) {
    both_gradients(dx, dw, dy, dy_stride, x, x_stride, w, w_stride, rows, columns, rank, each, scale);
}

#endif

#if FP16 || !defined(__CUDACC__)

// The two left or the two right factors of a product, which have `length` rows or columns.
struct Factors {
    const bf16 *main, *low;
    unsigned main_stride, low_stride, depth, rank, length;

    // Calls `visit(data, stride, depth)` for both.
    template <class Visit> __device__ void each(Visit visit) const { visit(main, main_stride, depth), visit(low, low_stride, rank); }
};

// Loads that a thread has under way.
constexpr unsigned AHEAD = 4;

// Finds the scales of WARPS stored rows, each by a warp.
__device__ inline void scale_rows(Pointer<bf16> scales, Factors both, unsigned block) {
    unsigned row = block * WARPS + threadIdx.x / WARP, lane = threadIdx.x % WARP;
    float largest = 0;
    both.each([&](const bf16* data, size_t stride, unsigned depth) {
        for (unsigned k = lane * 8; k < depth && row < both.length;) {
            Eight held[AHEAD];
#pragma unroll
            for (Eight& eight : held) eight = load_eight(data + row * stride + k, k < depth), k += WARP * 8;
#pragma unroll
            for (const Eight& eight : held) largest = largest_of(eight, largest);
        }
    });
    largest = warp_max(largest);
    if (lane == 0) scales[row] = to_bf16(Scale::of(largest).factor);
}

// Finds the scales of WARP stored columns.
__device__ inline void scale_columns(Pointer<bf16> scales, Factors both, unsigned block) {
    constexpr unsigned CHUNKS = WARP / 8, ROWS = THREADS / CHUNKS;
    __shared__ float parts[ROWS][WARP + 1];
    unsigned row = threadIdx.x / CHUNKS, within = threadIdx.x % CHUNKS * 8, column = block * WARP + within;
    float largest[8] = {};
    both.each([&](const bf16* data, size_t stride, unsigned depth) {
        for (unsigned k = row; k < depth && column < both.length;) {
            Eight held[AHEAD];
#pragma unroll
            for (Eight& eight : held) eight = load_eight(data + k * stride + column, k < depth), k += ROWS;
#pragma unroll
            for (unsigned i = 0; i < 8 * AHEAD; i++) {
                unsigned pair = held[i / 8].at[i % 8 / 2];
                largest[i % 8] = fmaxf(largest[i % 8], fabsf(i % 2 == 0 ? low_bf16(pair) : high_bf16(pair)));
            }
        }
    });
#pragma unroll
    for (unsigned i = 0; i < 8; i++) parts[row][within + i] = largest[i];
    __syncthreads();
    if (threadIdx.x >= WARP) return;
    float most = 0;
    for (unsigned r = 0; r < ROWS; r++) most = fmaxf(most, parts[r][threadIdx.x]);
    scales[block * WARP + threadIdx.x] = to_bf16(Scale::of(most).factor);
}

// Finds the `scales` of a product with these arguments. The blocks for the left factors come first.
extern "C" __global__ void factor_scales(
    Array scales, unsigned rows, unsigned columns, unsigned a_transposed, unsigned b_transposed, Array a, unsigned a_stride,
    Array b, unsigned b_stride, unsigned depth, Array c, unsigned c_stride, Array m, unsigned m_stride, unsigned rank
) {
    unsigned left_blocks = scales_of(rows) / (a_transposed != 0 ? WARP : WARPS);
    bool left = blockIdx.x < left_blocks;
    Factors both = left ? Factors{a.as<bf16>(), c.as<bf16>(), a_stride, c_stride, depth, rank, rows}
                        : Factors{b.as<bf16>(), m.as<bf16>(), b_stride, m_stride, depth, rank, columns};
    Pointer<bf16> to{scales.as<bf16>() + (left ? 0 : scales_of(rows))};
    unsigned block = blockIdx.x - (left ? 0 : left_blocks);
    if ((left ? a_transposed : b_transposed) != 0) scale_columns(to, both, block);
    else scale_rows(to, both, block);
}

#endif

}  // namespace gemm_bf16
