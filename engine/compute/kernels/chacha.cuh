// ChaCha12, the random number generator of the CPU (rand_chacha).
#pragma once
#include "device.cuh"

struct Key {
    unsigned words[8];
};

__device__ inline void quarter_round(unsigned& a, unsigned& b, unsigned& c, unsigned& d) {
    a += b; d ^= a; d = d << 16 | d >> 16;
    c += d; b ^= c; b = b << 12 | b >> 20;
    a += b; d ^= a; d = d << 8 | d >> 24;
    c += d; b ^= c; b = b << 7 | b >> 25;
}

// Writes the 16 words of a block of a key's stream.
__device__ inline void chacha12(const Key& key, unsigned long long stream, unsigned long long block, unsigned* words) {
    unsigned start[16] = {
        0x61707865, 0x3320646e, 0x79622d32, 0x6b206574,
        key.words[0], key.words[1], key.words[2], key.words[3], key.words[4], key.words[5], key.words[6], key.words[7],
        static_cast<unsigned>(block), static_cast<unsigned>(block >> 32),
        static_cast<unsigned>(stream), static_cast<unsigned>(stream >> 32),
    };
    unsigned s[16];
#pragma unroll
    for (int i = 0; i < 16; i++) s[i] = start[i];
    for (int round = 0; round < 6; round++) {
        quarter_round(s[0], s[4], s[8], s[12]);
        quarter_round(s[1], s[5], s[9], s[13]);
        quarter_round(s[2], s[6], s[10], s[14]);
        quarter_round(s[3], s[7], s[11], s[15]);
        quarter_round(s[0], s[5], s[10], s[15]);
        quarter_round(s[1], s[6], s[11], s[12]);
        quarter_round(s[2], s[7], s[8], s[13]);
        quarter_round(s[3], s[4], s[9], s[14]);
    }
#pragma unroll
    for (int i = 0; i < 16; i++) words[i] = s[i] + start[i];
}

// Calls `use(at, word)` for the first `count` words of a key's stream; a block has 16 · THREADS of them. Threads exchange their
// words, so that neighbours use neighbouring ones.
template <class Use> __device__ void for_each_word(const Key& key, unsigned long long stream, size_t count, Use use) {
    __shared__ unsigned words[THREADS][16 + 1];
    if (thread_index() * 16 < count) chacha12(key, stream, thread_index(), words[threadIdx.x]);
    __syncthreads();
    size_t first = static_cast<size_t>(blockIdx.x) * 16 * THREADS;
#pragma unroll 1
    for (unsigned i = threadIdx.x; i < 16 * THREADS && first + i < count; i += THREADS) use(first + i, words[i / 16][i % 16]);
}
