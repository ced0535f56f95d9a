// Dequantisation of weights. One thread per element unless stated otherwise.
#include "chunks.cuh"

namespace quantized {

using namespace formats;

// NF4 and FP4 in the format of bitsandbytes (QLoRA, arXiv 2305.14314): two codes per byte, the first in the upper half,
// and an absolute maximum for each block. One thread per byte.
extern "C" __global__ void four_bit(
    Array codes, Array book, Array absmax, Array map, Array absmax2, float offset, Array out, size_t count, unsigned block
) {
    size_t byte = thread_index(), at = 2 * byte;
    if (at >= count) return;
    float scale = four_bit_scale(absmax, map, absmax2, offset, at / block);
    unsigned both = codes.as<unsigned char>()[byte];
    out.store(at, book.as<float>()[both >> 4] * scale);
    if (at + 1 < count) out.store(at + 1, book.as<float>()[both & 15] * scale);
}

// Rows of `width` integers from −127 to 127 with an absolute maximum for each row (LLM.int8(), arXiv 2208.07339).
extern "C" __global__ void int8(Array codes, Array absmax, Array out, size_t count, unsigned width) {
    size_t at = thread_index();
    if (at < count) out.store(at, codes.as<signed char>()[at] * (absmax.as<float>()[at / width] / 127.0f));
}

// out[i, :] = w[ids[i], :] for a matrix that chunks::element reads.
extern "C" __global__ void quantized_rows(Array ids, Array out, size_t count, chunks::Matrix w) {
    size_t at = thread_index();
    if (at >= count) return;
    out.store(at, chunks::element(w, ids.as<unsigned>()[at / w.width] * static_cast<size_t>(w.width) + at % w.width));
}

__device__ float half_at(Bytes from) { return half_value(static_cast<unsigned short>(from[0] | from[1] << 8)); }

// Returns element i of a block of 32 in one of the older formats. Element i + 16 is in the upper half of element i's byte.
__device__ float dequantize_32(Bytes block, unsigned format, unsigned i) {
    float scale = half_at(block);
    if (format == Q8_0) return static_cast<signed char>(block[2 + i]) * scale;
    bool has_minimum = format == Q4_1 || format == Q5_1, has_fifth_bit = format == Q5_0 || format == Q5_1;
    Bytes bits = block + (has_minimum ? 4 : 2), codes = bits + (has_fifth_bit ? 4 : 0);
    int code = codes[i % 16] >> (i < 16 ? 0 : 4) & 15;
    if (has_fifth_bit) code |= (bits[i / 8] >> i % 8 & 1) << 4;
    if (has_minimum) return code * scale + half_at(block + 2);
    return (code - (has_fifth_bit ? 16 : 8)) * scale;
}

// Returns 6-bit scale and minimum `j` of a Q4_K or Q5_K block.
struct ScaleAndMinimum {
    int scale, minimum;

    __device__ ScaleAndMinimum(Bytes all, unsigned j) {
        if (j < 4) {
            scale = all[j] & 63, minimum = all[j + 4] & 63;
        } else {
            scale = (all[j + 4] & 15) | all[j - 4] >> 6 << 4, minimum = all[j + 4] >> 4 | all[j] >> 6 << 4;
        }
    }
};

// Returns element i of a block of 256 (k-quants).
__device__ float dequantize_256(Bytes block, unsigned format, unsigned i) {
    unsigned half = i / 128, quarter = i / 32 % 4, lane = i % 32;
    // Q2_K, Q3_K and Q6_K have a scale for 16 elements.
    unsigned group = i / 16;
    switch (format) {
        case Q2_K: {
            Bytes codes = block + 16, ends = codes + 64;
            int code = codes[32 * half + lane] >> 2 * quarter & 3;
            return half_at(ends) * (block[group] & 15) * code - half_at(ends + 2) * (block[group] >> 4);
        }
        case Q3_K: {
            Bytes codes = block + 32, scales = codes + 64;
            int low = group < 8 ? scales[group] & 15 : scales[group - 8] >> 4;
            int scale = (low | (scales[8 + group % 4] >> 2 * (group / 4) & 3) << 4) - 32;
            int code = codes[32 * half + lane] >> 2 * quarter & 3;
            if (!(block[lane] >> (i / 32) & 1)) code -= 4;
            return half_at(scales + 12) * scale * code;
        }
        case Q4_K:
        case Q5_K: {
            ScaleAndMinimum pair(block + 4, i / 32);
            Bytes bits = block + 16, codes = bits + (format == Q5_K ? 32 : 0);
            int code = codes[32 * (i / 64) + lane] >> (i / 32 % 2 * 4) & 15;
            if (format == Q5_K) code |= (bits[lane] >> (i / 32) & 1) << 4;
            return half_at(block) * pair.scale * code - half_at(block + 2) * pair.minimum;
        }
        case Q6_K: {
            Bytes upper = block + 128, scales = upper + 64;
            int low = block[64 * half + 32 * (quarter % 2) + lane] >> quarter / 2 * 4 & 15;
            int code = (low | (upper[32 * half + lane] >> 2 * quarter & 3) << 4) - 32;
            return half_at(scales + 16) * static_cast<signed char>(scales[group]) * code;
        }
        default: {
            unsigned scale = block[0] | block[1] << 8 | block[2] << 16 | static_cast<unsigned>(block[3]) << 24;
            return __int_as_float(static_cast<int>(scale)) * static_cast<signed char>(block[4 + i]);
        }
    }
}

// Rows of blocks in a format of ggml. With `ids`, out[i, :] is row ids[i]; otherwise all rows are dequantised in order.
extern "C" __global__ void gguf(
    Array blocks, unsigned format, unsigned block_bytes, Array ids, Array out, size_t count, unsigned width
) {
    size_t at = thread_index();
    if (at >= count) return;
    size_t from = ids.exists() ? ids.as<unsigned>()[at / width] * static_cast<size_t>(width) + at % width : at;
    Bytes all = blocks.as<unsigned char>();
    float x = format == F16   ? half_at(all + 2 * from)
              : format < Q2_K ? dequantize_32(all + from / 32 * block_bytes, format, from % 32)
                              : dequantize_256(all + from / 256 * block_bytes, format, from % 256);
    out.store(at, x);
}

}  // namespace quantized
