// Gives the stand-in driver the kernels compiled for the CPU. A new kernel needs a line in the table.
#include <dlfcn.h>

#include <map>
#include <utility>

#include "../kernels.cu"
#include "dry_kernels.h"
#include "kernels.h"
#include "launch.h"
#include "state.h"

namespace {

using stand_in::capability;

struct Compiled : stand_in::Kernel {
    // Ten times the compute capability from which on images have the kernel.
    int capability_min;
};

template <class T> const char* problem_of(const T&) { return nullptr; }

const char* problem_of(const Array& array) {
    constexpr std::size_t sizes[] = {4, 2, 8, 4, 1};
    return array.exists() ? access_problem(array.data, 0, sizes[array.dtype]) : nullptr;
}

const char* problem_of(std::initializer_list<Array> arrays) {
    for (const Array& array : arrays) {
        if (const char* problem = problem_of(array)) return problem;
    }
    return nullptr;
}

const char* problem_of(const recurrent::Filter& it) { return problem_of({it.x, it.weights, it.bias, it.spans, it.states}); }
const char* problem_of(const recurrent::Heads& it) { return problem_of({it.x, it.steps, it.b, it.a_log, it.step_bias, it.skip, it.spans}); }
const char* problem_of(const recurrent::Round& it) { return problem_of({it.errors, it.du, it.s_dy, it.s_de, it.ds_u}); }

const char* problem_of(const chunks::Matrix& matrix) { return problem_of(matrix.codes); }

const char* problem_of(const packed_product::Layers& it) {
    return problem_of({it.all[0].w.codes, it.all[1].w.codes, it.all[2].w.codes, it.all[3].w.codes});
}

const char* problem_of(const deferred::Rows& it) { return problem_of({{const_cast<float*>(it.x), F32}, {const_cast<float*>(it.other), F32}}); }

const char* problem_of(const adapters::Table& table) {
    for (unsigned i = 0; i < table.count; i++) {
        const adapters::Entry& entry = table.entries[i];
        for (const void* address : std::initializer_list<const void*>{entry.factor, entry.scale, entry.bias}) {
            const char* problem = address == nullptr ? nullptr : access_problem(address, 0, 2);
            if (problem != nullptr) return problem;
        }
    }
    return nullptr;
}

template <class... Parameters> const char* check_arguments(void* const* arguments) {
    for (const char* problem : {problem_of(*static_cast<Parameters*>(*arguments++))...}) {
        if (problem != nullptr) return problem;
    }
    return nullptr;
}

template <class... Parameters, std::size_t... I>
void call(void (*kernel)(Parameters...), void* const* arguments, std::index_sequence<I...>) {
    kernel(*static_cast<Parameters*>(arguments[I])...);
}

template <class... Parameters> Compiled describe(void (*kernel)(Parameters...), bool independent, int capability_min = 0) {
    static_assert((sizeof(Parameters) + ...) <= 4096 - 64, "a launch has 4 KiB for its arguments and their padding");
    auto launch = [=](const stand_in::Grid& grid, void* const* arguments) {
        auto thread = [=] { call(kernel, arguments, std::index_sequence_for<Parameters...>()); };
        return run({grid.blocks, grid.threads, grid.shared_bytes, independent, grid.blocks_run}, thread);
    };
    return {{{sizeof(Parameters)...}, std::nullopt, check_arguments<Parameters...>, launch}, capability_min};
}

// A faulty kernel for the tests: half of the threads wait at a barrier that the others never reach.
void half_a_barrier(unsigned) {
    if (threadIdx.x < blockDim.x / 2) __syncthreads();
}

// Another one: reads the f32 that is `offset` bytes behind the start of an array.
void read_at(Array from, std::size_t offset) { Array{static_cast<char*>(from.data) + offset, F32}.load(0); }

// Describes a kernel as the image for this GPU has it. That for 7.5 has other code for tensor cores (fp16.cpp).
template <class Code> Compiled in_image(const std::string& name, Code* code, bool independent, int capability_min = 0) {
    void* fp16 = capability() == 75 ? dlsym(RTLD_DEFAULT, (name + "_fp16").c_str()) : nullptr;
    return fp16 != nullptr ? describe(reinterpret_cast<Code*>(fp16), independent) : describe(code, independent, capability_min);
}

#define COOPERATING(space, name) {#name, in_image(#name, space::name, false)}
#define TENSOR_CORES(space, name) {#name, in_image(#name, space::name, false, 80)}
#define INDEPENDENT(space, name) {#name, in_image(#name, space::name, true)}

std::map<std::string, Compiled> kernels = {
    {"half_a_barrier", describe(half_a_barrier, false)},
    {"read_at", describe(read_at, true)},
    COOPERATING(attention_f32, attention),
    COOPERATING(attention_f32, attention_backward_keys),
    COOPERATING(attention_f32, attention_backward_queries),
    COOPERATING(attention_f32, wide_attention),
    COOPERATING(attention_f32, wide_attention_backward_keys),
    COOPERATING(attention_f32, wide_attention_backward_queries),
    TENSOR_CORES(flash, flash_64),
    TENSOR_CORES(flash, flash_128),
    TENSOR_CORES(flash, flash_256),
    TENSOR_CORES(flash, flash_512),
    TENSOR_CORES(flash, flash_masked),
    TENSOR_CORES(flash, flash_backward_keys_64),
    TENSOR_CORES(flash, flash_backward_keys_128),
    TENSOR_CORES(flash, flash_backward_keys_256),
    TENSOR_CORES(flash, flash_backward_keys_512),
    TENSOR_CORES(flash, flash_backward_keys_masked),
    TENSOR_CORES(flash, flash_backward_queries_64),
    TENSOR_CORES(flash, flash_backward_queries_128),
    TENSOR_CORES(flash, flash_backward_queries_256),
    TENSOR_CORES(flash, flash_backward_queries_512),
    TENSOR_CORES(flash, flash_backward_queries_masked),
    TENSOR_CORES(gemm_bf16, gemm_nn),
    TENSOR_CORES(gemm_bf16, gemm_nn_four_bit),
    TENSOR_CORES(gemm_bf16, gemm_nn_gated),
    TENSOR_CORES(gemm_bf16, gemm_nn_gated_four_bit),
    TENSOR_CORES(gemm_bf16, gemm_nn_narrow),
    TENSOR_CORES(gemm_bf16, gemm_nn_tn),
    TENSOR_CORES(experts, grouped_bf16),
    TENSOR_CORES(experts, grouped_bf16_dw),
    TENSOR_CORES(gemm_bf16, gemm_nt),
    TENSOR_CORES(gemm_bf16, gemm_nt_four_bit),
    TENSOR_CORES(gemm_bf16, gemm_nt_gated),
    TENSOR_CORES(gemm_bf16, gemm_nt_gated_four_bit),
    TENSOR_CORES(gemm_bf16, gemm_nt_narrow),
    TENSOR_CORES(gemm_bf16, gemm_tn),
    TENSOR_CORES(gemm_bf16, gemm_tn_flat),
    TENSOR_CORES(gemm_bf16, gemm_tn_narrow),
    TENSOR_CORES(packed_product, packed_bf16),
    TENSOR_CORES(paged, flash_paged_64),
    TENSOR_CORES(paged, flash_paged_128),
    TENSOR_CORES(paged, flash_paged_256),
    TENSOR_CORES(paged, flash_paged_512),
    TENSOR_CORES(paged, flash_paged_masked),
    // Images have these from the same capability on as those for tensor cores in bf16.
    TENSOR_CORES(gemm_int8, gemm_nt_int8),
    TENSOR_CORES(gemm_int8, int8_product),
    TENSOR_CORES(int8, int8_columns),
    TENSOR_CORES(int8, int8_elements),
    TENSOR_CORES(int8, int8_rows),
    COOPERATING(deferred, store_rows),
    COOPERATING(elementwise, add_noise),
    COOPERATING(elementwise, dropout),
    COOPERATING(gates, add_sinks),
    COOPERATING(gates, shared_gate_backward),
    COOPERATING(gates, sinks_backward),
    COOPERATING(gemm_bf16, factor_scales),
    COOPERATING(gemm_f32, gemm),
    COOPERATING(gemm_f32, gemm_small),
    COOPERATING(indexer, select_groups),
    COOPERATING(inputs, arrange_inputs),
    COOPERATING(sampling, summarize_logits),
    COOPERATING(sampling, describe_logits),
    COOPERATING(sampling, draw_tokens),
    COOPERATING(losses, cross_entropy),
    COOPERATING(losses, cross_entropy_backward),
    COOPERATING(losses, entropies),
    COOPERATING(losses, entropies_backward),
    COOPERATING(losses, log_collisions),
    COOPERATING(losses, log_probs),
    COOPERATING(losses, log_probs_backward),
    COOPERATING(optimizer, adafactor_columns),
    COOPERATING(optimizer, adafactor_factors),
    COOPERATING(optimizer, adafactor_rows),
    COOPERATING(optimizer, adafactor_size),
    COOPERATING(optimizer, adafactor_squares),
    COOPERATING(optimizer, adamw),
    COOPERATING(optimizer, lion),
    COOPERATING(packed_product, packed_f32),
    COOPERATING(packed_product, packed_f32_wide),
    COOPERATING(experts, grouped_f32),
    COOPERATING(experts, grouped_f32_dw),
    COOPERATING(experts, route_backward),
    COOPERATING(experts, route_choose),
    COOPERATING(experts, route_load),
    COOPERATING(experts, route_sort),
    COOPERATING(experts, routed_adapters),
    COOPERATING(quantized, dequantize),
    COOPERATING(quantized, four_bit),
    COOPERATING(paged, cache_rows),
    COOPERATING(paged, paged_attention_1),
    COOPERATING(paged, paged_attention_4),
    COOPERATING(paged, paged_attention_8),
    COOPERATING(recurrent, convolution_backward_weights),
    COOPERATING(recurrent, recurrence),
    COOPERATING(recurrent, recurrence_columns),
    COOPERATING(recurrent, recurrence_decays),
    COOPERATING(recurrent, recurrence_rows),
    COOPERATING(recurrent, recurrence_tokens),
    COOPERATING(rows, dot_each_row),
    COOPERATING(rows, dot_rows),
    COOPERATING(rows, layer_norm),
    COOPERATING(rows, layer_norm_backward),
    COOPERATING(rows, rms_norm),
    COOPERATING(rows, rms_norm_backward),
    COOPERATING(rows, rms_norm_backward_weight),
    COOPERATING(rows, squares),
    COOPERATING(rows, sum_rows),
    INDEPENDENT(adapters, expand),
    INDEPENDENT(bus, transfer),
    INDEPENDENT(elementwise, add),
    INDEPENDENT(elementwise, add_bias),
    INDEPENDENT(elementwise, combine),
    INDEPENDENT(elementwise, convert),
    INDEPENDENT(elementwise, copy_strided),
    INDEPENDENT(elementwise, gated),
    INDEPENDENT(elementwise, gated_backward),
    INDEPENDENT(elementwise, pointwise_clamp),
    INDEPENDENT(elementwise, pointwise_clamp_backward),
    INDEPENDENT(elementwise, pointwise_gelu),
    INDEPENDENT(elementwise, pointwise_gelu_backward),
    INDEPENDENT(elementwise, pointwise_gelu_tanh),
    INDEPENDENT(elementwise, pointwise_gelu_tanh_backward),
    INDEPENDENT(elementwise, rotate),
    INDEPENDENT(elementwise, scale_columns),
    INDEPENDENT(elementwise, soft_cap),
    INDEPENDENT(elementwise, soft_cap_backward),
    INDEPENDENT(gates, gate),
    INDEPENDENT(gates, gate_backward),
    INDEPENDENT(gates, xielu),
    INDEPENDENT(gemm_f32, sum_parts),
    INDEPENDENT(indexer, cache_groups),
    INDEPENDENT(indexer, pool_keys),
    INDEPENDENT(indexer, score_groups),
    INDEPENDENT(optimizer, adafactor_apply),
    INDEPENDENT(optimizer, sgd),
    INDEPENDENT(experts, combine_routed),
    INDEPENDENT(experts, dispatch_routed),
    INDEPENDENT(experts, sum_groups),
    INDEPENDENT(quantized, dequantize_elements),
    INDEPENDENT(paged, join_parts),
    INDEPENDENT(recurrent, convolution),
    INDEPENDENT(recurrent, convolution_backward),
    INDEPENDENT(recurrent, convolution_states),
    INDEPENDENT(rows, dora_norms),
    INDEPENDENT(rows, gather),
    INDEPENDENT(rows, scatter_add),
};

}  // namespace

bool stand_in::load_kernels(const char*) {
    kernels.at("transfer").invent = dry_kernels::transfer;
    kernels.at("draw_tokens").invent = dry_kernels::draw_tokens;
    return true;
}

const stand_in::Kernel* stand_in::find_kernel(const std::string& name) {
    auto found = kernels.find(name);
    return found == kernels.end() || capability() < found->second.capability_min ? nullptr : &found->second;
}
