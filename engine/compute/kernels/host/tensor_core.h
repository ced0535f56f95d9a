// The instructions of tensor_core.cuh on a CPU. The distribution of a matrix over the lanes is that of the PTX manual.
#pragma once

#include <vector>

#include "../device.cuh"

struct LoadMatrices {
    unsigned* registers;
    const bf16* row;

    template <bool TRANSPOSED> static void run(void* const* all) {
        auto row_of = [&](unsigned lane) { return static_cast<LoadMatrices*>(all[lane])->row; };
        for (unsigned lane = 0; lane < 32; lane++) {
#pragma GCC unroll 4
            for (unsigned i = 0; i < 4; i++) {
                unsigned r = lane / 4, c = lane % 4 * 2;
                unsigned low = TRANSPOSED ? row_of(8 * i + c)[r] : row_of(8 * i + r)[c];
                unsigned high = TRANSPOSED ? row_of(8 * i + c + 1)[r] : row_of(8 * i + r)[c + 1];
                static_cast<LoadMatrices*>(all[lane])->registers[i] = low | high << 16;
            }
        }
    }
};

inline void require_aligned_row(const bf16* row) {
    if (reinterpret_cast<std::uintptr_t>(row) % 16 != 0) fail_launch("a misaligned row of a matrix in shared memory");
}

inline void load_matrices(unsigned (&r)[4], const bf16* row) {
    require_aligned_row(row);
    LoadMatrices load{r, row};
    warp_operation(LoadMatrices::run<false>, &load);
}

inline void load_transposed(unsigned (&r)[4], const bf16* row) {
    require_aligned_row(row);
    LoadMatrices load{r, row};
    warp_operation(LoadMatrices::run<true>, &load);
}

inline unsigned short to_fp16(float x) {
    unsigned sign = __float_as_uint(x) >> 16 & 0x8000, bits = __float_as_uint(x) & 0x7fffffff;
    if (std::isnan(x)) return 0x7fff;
    if (fabsf(x) >= 65520.0f) return sign | 0x7c00;
    if (fabsf(x) < 0x1p-14f) return sign | static_cast<unsigned>(rintf(fabsf(x) * 0x1p24f));
    return sign | (bits - (112u << 23) + 0xfff + (bits >> 13 & 1)) >> 13;
}

inline float factor_value(unsigned short bits) {
    if (!FP16) return to_float(bits);
    bool finite = (bits & 0x7c00) != 0x7c00;
    return finite ? half_value(bits) : half_value(bits) * (bits & 0x3ff ? NAN : INFINITY);
}

struct Mma {
    float* d;
    const unsigned* a;
    unsigned b[2];

    static void run(void* const* all) {
        float a[16][16], b[16][8];
        for (unsigned lane = 0; lane < 32; lane++) {
            const Mma& own = *static_cast<Mma*>(all[lane]);
#pragma GCC unroll 2
            for (unsigned half = 0; half < 2; half++) {
                unsigned shift = 16 * half, row = lane / 4, column = lane % 4 * 2 + half;
#pragma GCC unroll 4
                for (unsigned i = 0; i < 4; i++) {
                    a[row + i % 2 * 8][column + i / 2 * 8] = factor_value(own.a[i] >> shift);
                }
#pragma GCC unroll 2
                for (unsigned i = 0; i < 2; i++) b[column + i * 8][row] = factor_value(own.b[i] >> shift);
            }
        }
        float d[16][8] = {};
        for (unsigned i = 0; i < 16; i++) {
#pragma GCC unroll 16
            for (unsigned k = 0; k < 16; k++) {
                for (unsigned j = 0; j < 8; j++) d[i][j] += a[i][k] * b[k][j];
            }
        }
        for (unsigned lane = 0; lane < 32; lane++) {
            float* to = static_cast<Mma*>(all[lane])->d;
#pragma GCC unroll 4
            for (unsigned i = 0; i < 4; i++) to[i] += d[lane / 4 + i / 2 * 8][lane % 4 * 2 + i % 2];
        }
    }
};

inline void mma(float (&d)[4], const unsigned (&a)[4], unsigned b0, unsigned b1) {
    Mma product{d, a, {b0, b1}};
    warp_operation(Mma::run, &product);
}

#if !FP16

// A copy happens when the thread waits for it. Until then the destination is NaN.
struct Copy {
    void* to;
    const void* from;
    bool inside;
};

// The groups of copies of each thread that it has not waited for.
inline std::vector<std::vector<Copy>> unfinished_copies[1024];

inline void copy_async(void* to, const void* from, bool inside) {
    const char* problem = inside ? access_problem(from, 16, 16) : nullptr;
    if (problem != nullptr) fail_launch(problem), inside = false;
    auto& groups = unfinished_copies[threadIdx.x];
    if (groups.empty()) groups.emplace_back();
    groups.back().push_back({to, from, inside});
    std::memset(to, 0xff, 16);
}

inline void commit_copies() {
    auto& groups = unfinished_copies[threadIdx.x];
    if (groups.empty()) groups.emplace_back();
    groups.emplace_back();
}

template <int LATER> void wait_for_copies() {
    auto& groups = unfinished_copies[threadIdx.x];
    while (groups.size() > LATER + 1u) {
        for (const Copy& copy : groups.front()) {
            if (copy.inside) std::memcpy(copy.to, copy.from, 16);
            else std::memset(copy.to, 0, 16);
        }
        groups.erase(groups.begin());
    }
}

#endif
