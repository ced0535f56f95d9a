// The parts of CUDA C++ that the kernels use, implemented for a CPU. host/launch.cpp runs the threads.
#pragma once

#include <cmath>
#include <cstddef>
#include <cstdint>
#include <cstring>

#include "pages.h"
#include "threads.h"

#ifdef KERNELS_ARE_LINKED
// Makes the definition of a kernel a declaration: scripts/stand-in-driver compiles each file of kernels on its own.
#define __global__ inline __attribute__((gnu_inline))
#else
#define __global__
#endif
#define __device__
#define __forceinline__ inline
#define __launch_bounds__(...)
// One block runs at a time, so shared memory can be a static object.
#define __shared__ static
#define DYNAMIC_SHARED(name, bytes) unsigned char* name = dynamic_shared(bytes)

__attribute__((always_inline)) inline void __syncthreads() { wait_for(barrier); }

// Returns the shared memory of the launch. Reports an error if the kernel uses more than the launch requested.
unsigned char* dynamic_shared(std::size_t bytes);

// Returns why a GPU would refuse this access to global memory, or null.
const char* access_problem(const void* address, std::size_t bytes, std::size_t alignment);

// Makes the launch fail when the current block has ended.
void fail_launch(const char* why);

// Returns whether a GPU allows this access to global memory, and makes the launch fail if not.
bool check_access(const void* address, std::size_t bytes, std::size_t alignment);

// Does the same, without a call for most accesses.
__attribute__((always_inline)) inline bool may_access(const void* address, std::size_t bytes, std::size_t alignment) {
    bool is_known = memory::is_known(reinterpret_cast<std::uint64_t>(address), bytes, alignment);
    return __builtin_expect(is_known, true) || check_access(address, bytes, alignment);
}

// An address in global memory. Elements that are accessed by index are checked.
template <class T> struct Pointer {
    T* address;

    operator T*() const { return address; }

    template <class I> __attribute__((always_inline)) T& operator[](I i) const {
        static T nowhere{};
        return may_access(address + i, sizeof(T), alignof(T)) ? address[i] : nowhere;
    }
};

template <class T> struct __attribute__((visibility("hidden"))) Shuffle {
    // By lane.
    static inline T sent[32], arrived[32];

    static void run() { std::memcpy(arrived, sent, sizeof sent); }
};

template <class T> __attribute__((always_inline)) inline T __shfl_xor_sync(unsigned, T value, int lanes) {
    Shuffle<T>::sent[threadIdx.x % 32] = value;
    wait_for(Shuffle<T>::run);
    return Shuffle<T>::arrived[(threadIdx.x ^ lanes) % 32];
}

inline void __syncwarp() { __shfl_xor_sync(0xffffffffu, 0, 0); }

template <class To, class From> To bits_of(From from) {
    static_assert(sizeof(To) == sizeof(From), "the same bits");
    To to;
    std::memcpy(&to, &from, sizeof to);
    return to;
}

inline float __int_as_float(int bits) { return bits_of<float>(bits); }
inline unsigned __float_as_uint(float x) { return bits_of<unsigned>(x); }

// Returns four of the eight bytes of `low` and `high`; each hexadecimal digit of `order` selects one.
inline unsigned __byte_perm(unsigned low, unsigned high, unsigned order) {
    std::uint64_t bytes = low | std::uint64_t{high} << 32;
    auto byte = [&](unsigned i) { return static_cast<unsigned>(bytes >> (order >> 4 * i & 7) * 8 & 255) << 8 * i; };
    return byte(0) | byte(1) | byte(2) | byte(3);
}
