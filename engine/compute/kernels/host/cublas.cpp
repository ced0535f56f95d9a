// A stand-in for cuBLAS: the functions that src/gpu/cublas.rs loads, computed on the CPU.
#include <algorithm>
#include <cstddef>
#include <cstring>
#include <vector>

#include "memory.h"
#include "state.h"

namespace {

// Values of cublas_api.h and library_types.h.
enum { SUCCESS = 0, INVALID_VALUE = 7, EXECUTION_FAILED = 13, NOT_SUPPORTED = 15 };
enum { BF16 = 14, F32 = 0, COMPUTE_F32 = 68, FULL_REDUCTION = 16 };

struct Handle {
    int math_mode = 0;
};

// Returns whether one allocation holds a column-major matrix.
bool allocated(const void* matrix, std::size_t rows, std::size_t columns, std::size_t stride, std::size_t element_bytes) {
    std::size_t bytes = ((columns - 1) * stride + rows) * element_bytes;
    return stride >= rows && memory::holds(reinterpret_cast<std::uint64_t>(matrix), bytes);
}

float to_float(unsigned short bits) {
    unsigned all = static_cast<unsigned>(bits) << 16;
    float x;
    return std::memcpy(&x, &all, sizeof x), x;
}

unsigned short to_bf16(float x) {
    unsigned bits;
    std::memcpy(&bits, &x, sizeof x);
    return static_cast<unsigned short>((bits + 0x7fff + (bits >> 16 & 1)) >> 16);
}

// Products are computed in tiles of TILE × TILE sums, each in LANES parts.
constexpr std::size_t TILE = 4, LANES = 16;
// So many rows stay in the CPU's cache.
constexpr std::size_t BAND = 64;
typedef float Lanes __attribute__((vector_size(LANES * sizeof(float)), aligned(LANES * sizeof(float))));

#ifdef __clang__
#define SHUFFLE __builtin_shufflevector
#else
typedef int Order __attribute__((vector_size(sizeof(Lanes))));
#define SHUFFLE(a, b, ...) __builtin_shuffle(a, b, Order{__VA_ARGS__})
#endif

// Rows of a matrix as f32, padded with zeros to whole tiles and lanes.
struct Rows {
    struct Step {
        Lanes of_row[TILE];
    };

    // Of each tile of rows.
    std::size_t steps;
    std::vector<Step> all;

    // Takes the columns [from, to) of a column-major matrix or of its transpose.
    Rows(const void* matrix, bool transposed, std::size_t count, std::size_t from, std::size_t to, std::size_t stride)
        : steps((to - from + LANES - 1) / LANES), all((count + TILE - 1) / TILE * steps) {
        const unsigned short* bits = static_cast<const unsigned short*>(matrix);
        std::size_t row_stride = transposed ? stride : 1, column_stride = transposed ? 1 : stride;
        // Bands of rows keep what is read and what is written in the CPU's cache.
        for (std::size_t band = 0; band < count; band += BAND) {
            for (std::size_t step = 0; step < steps; step++) {
                std::size_t first = from + step * LANES, width = std::min(LANES, to - first);
                for (std::size_t row = band; row < std::min(band + BAND, count); row++) {
                    const unsigned short* source = bits + row * row_stride + first * column_stride;
                    float* values = reinterpret_cast<float*>(&all[row / TILE * steps + step].of_row[row % TILE]);
                    for (std::size_t i = 0; i < width; i++) values[i] = to_float(source[i * column_stride]);
                }
            }
        }
    }

    const Step* tile_at(std::size_t row) const { return all.data() + row / TILE * steps; }
};

struct Tile {
    float at[TILE][TILE];
};

// Returns the dot products of the rows from `i` on with those from `j` on. No result depends on its place in the tile.
Tile dots(const Rows& left, std::size_t i, const Rows& right, std::size_t j) {
    Tile tile = {};
    if (left.steps == 0) return tile;
    const Rows::Step *x = left.tile_at(i), *y = right.tile_at(j);
    Lanes sums[TILE * TILE] = {};
    for (std::size_t step = 0; step < left.steps; step++) {
#pragma GCC unroll 16
        for (std::size_t at = 0; at < TILE * TILE; at++) sums[at] += x[step].of_row[at / TILE] * y[step].of_row[at % TILE];
    }
    // Adds neighbouring lanes of two sums into one vector, until each sum is one lane.
#pragma GCC unroll 4
    for (std::size_t count = TILE * TILE / 2; count > 0; count /= 2) {
#pragma GCC unroll 8
        for (std::size_t at = 0; at < count; at++) {
            Lanes a = sums[2 * at], b = sums[2 * at + 1];
            sums[at] = SHUFFLE(a, b, 0, 2, 4, 6, 8, 10, 12, 14, 16, 18, 20, 22, 24, 26, 28, 30) +
                       SHUFFLE(a, b, 1, 3, 5, 7, 9, 11, 13, 15, 17, 19, 21, 23, 25, 27, 29, 31);
        }
    }
    static_assert(sizeof tile == sizeof(Lanes), "a lane for each sum");
    return std::memcpy(&tile, &sums[0], sizeof tile), tile;
}

}  // namespace

extern "C" {

int cublasCreate_v2(void** handle) { return *handle = new Handle, SUCCESS; }
int cublasDestroy_v2(void* handle) { return delete static_cast<Handle*>(handle), SUCCESS; }
int cublasSetMathMode(void* handle, int mode) { return static_cast<Handle*>(handle)->math_mode = mode, SUCCESS; }

int cublasGemmEx(
    void* handle, int transpose_a, int transpose_b, int m, int n, int k, const void* alpha, const void* a, int a_type, int lda,
    const void* b, int b_type, int ldb, const void* beta, void* c, int c_type, int ldc, int compute_type, int
) {
    if (a_type != BF16 || b_type != BF16 || compute_type != COMPUTE_F32) return NOT_SUPPORTED;
    std::lock_guard<std::mutex> guard(stand_in::lock);
    if (stand_in::current == nullptr || stand_in::current->fault != 0) return EXECUTION_FAILED;
    bool inside = allocated(a, transpose_a ? k : m, transpose_a ? m : k, lda, 2) &&
                  allocated(b, transpose_b ? n : k, transpose_b ? k : n, ldb, 2) && allocated(c, m, n, ldc, c_type == BF16 ? 2 : 4);
    if (!inside) return INVALID_VALUE;
    if (stand_in::dry) return SUCCESS;
    // Unless the math mode forbids it, cuBLAS may split a sum and round the parts to the type of the result.
    int split = c_type == BF16 && !(static_cast<Handle*>(handle)->math_mode & FULL_REDUCTION) ? k / 2 : 0;
    float scale = *static_cast<const float*>(alpha), kept = *static_cast<const float*>(beta);
    stand_in::enqueue([=] {
        std::size_t rows = m, columns = n;
        Rows left_start(a, transpose_a, m, 0, split, lda), right_start(b, !transpose_b, n, 0, split, ldb);
        Rows left(a, transpose_a, m, split, k, lda), right(b, !transpose_b, n, split, k, ldb);
        auto store = [&](std::size_t at, float sum) {
            if (c_type == BF16) {
                unsigned short& to = static_cast<unsigned short*>(c)[at];
                to = to_bf16(kept == 0 ? sum : sum + kept * to_float(to));
            } else {
                float& to = static_cast<float*>(c)[at];
                to = kept == 0 ? sum : sum + kept * to;
            }
        };
        for (std::size_t band = 0; band < rows; band += BAND) {
            for (std::size_t j = 0; j < columns; j += TILE) {
                for (std::size_t i = band; i < std::min(band + BAND, rows); i += TILE) {
                    Tile start = dots(right_start, j, left_start, i), rest = dots(right, j, left, i);
                    for (std::size_t y = 0; y < std::min(TILE, columns - j); y++) {
                        for (std::size_t x = 0; x < std::min(TILE, rows - i); x++) {
                            store((j + y) * ldc + i + x, scale * (to_float(to_bf16(start.at[y][x])) + rest.at[y][x]));
                        }
                    }
                }
            }
        }
        return SUCCESS;
    });
    return SUCCESS;
}

}
