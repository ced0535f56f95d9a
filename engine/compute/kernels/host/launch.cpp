// Threads of a block on a CPU: coroutines that run until they wait.
//
// A warp runs as far as it can on its own, then the next warp runs. A kernel without a necessary barrier therefore reads
// data that another warp has not written yet, or has overwritten. If threads wait for each other without end, an error is
// reported. On a GPU the behaviour is undefined.
#include "launch.h"

#include <algorithm>
#include <memory>
#include <vector>

#include "device.h"
#include "memory.h"

Index threadIdx, blockIdx, blockDim, gridDim;
Coroutine* running;

void barrier() {}

namespace {

constexpr std::size_t STACK = 64 * 1024, CACHE_LINE = 64;
constexpr unsigned WARP = 32, THREADS_MAX = 1024;

Coroutine threads[THREADS_MAX], scheduler;
// Those of the first threads. Not initialised, so that unused pages cost nothing.
std::vector<std::unique_ptr<char[]>> stacks;
const std::function<void()>* body;
const char* problem;
std::vector<unsigned char> shared;

// Every second block runs in reverse order, to detect kernels that depend on the order.
bool is_reversed() { return blockIdx.x % 2 != 0; }

// The main function of a thread: runs the kernel for each block.
void live() {
    for (;;) {
        (*body)();
        wait_for(nullptr);
    }
}

// Prepares one more thread, so that the first switch to it is like a call of `live`.
void add_thread() {
    unsigned index = stacks.size();
    // The tops of a warp's stacks are in different sets of the CPU's cache.
    std::size_t bytes = STACK + index % WARP * 5 * CACHE_LINE;
    stacks.emplace_back(new char[bytes]);
    auto end = reinterpret_cast<std::uintptr_t>(stacks.back().get() + bytes) / 16 * 16;
    void** top = reinterpret_cast<void**>(end) - 1;
    *top = nullptr;  // The return address.
    threads[index] = {top, nullptr, reinterpret_cast<void*>(live), nullptr, nullptr, index};
}

// Returns whether all of `count` threads wait for `awaited`.
bool all(const Coroutine* first, unsigned count, WarpOperation awaited) {
    std::uintptr_t differences = 0;
#pragma GCC unroll 8
    for (unsigned t = 0; t < count; t++) {
        differences |= reinterpret_cast<std::uintptr_t>(first[t].awaited) ^ reinterpret_cast<std::uintptr_t>(awaited);
    }
    return differences == 0;
}

bool is_at_operation(const Coroutine& thread) { return thread.awaited != nullptr && thread.awaited != barrier; }

// Runs a warp until it waits for other warps or has ended.
void run_warp(Coroutine* lanes) {
    for (;;) {
        scheduler.next = is_reversed() ? lanes + WARP - 1 : lanes;
        wait_for(nullptr);
        if (!is_at_operation(*lanes)) return;
        if (!all(lanes, WARP, lanes->awaited)) break;
        lanes->awaited();
    }
    if (std::all_of(lanes, lanes + WARP, is_at_operation)) problem = "the lanes of a warp execute different instructions";
}

void run_block() {
    unsigned count = blockDim.x, warps = count / WARP, last = is_reversed() ? 0 : WARP - 1;
    int step = is_reversed() ? -1 : 1;
    for (unsigned t = 0; t < count; t++) threads[t].next = t % WARP == last ? &scheduler : threads + t + step;
    running = &scheduler;
    while (problem == nullptr) {
        for (unsigned turn = 0; turn < warps; turn++) run_warp(threads + WARP * (is_reversed() ? warps - 1 - turn : turn));
        if (all(threads, count, nullptr)) return;
        if (problem == nullptr && !all(threads, count, barrier)) {
            problem = "threads of a block wait for each other without end: not all of them reach a barrier or a shuffle";
        }
    }
}

// Runs each thread of a block to its end, on the caller's stack. One that waits continues at once.
void run_independent_block() {
    static Coroutine only;
    running = only.next = &only;
    only.awaited = nullptr;
    for (unsigned t = 0; t < blockDim.x && problem == nullptr; t++) {
        threadIdx.x = only.index = t;
        (*body)();
        if (only.awaited != nullptr) problem = "a kernel whose threads were declared independent waits";
    }
}

}  // namespace

const char* access_problem(const void* address, std::size_t bytes, std::size_t alignment) {
    auto number = reinterpret_cast<std::uint64_t>(address);
    if ((number & (alignment - 1)) != 0) return "a misaligned address";
    return memory::holds(number, bytes) ? nullptr : "an address outside of every allocation";
}

void fail_launch(const char* why) { problem = why; }

bool check_access(const void* address, std::size_t bytes, std::size_t alignment) {
    const char* why = access_problem(address, bytes, alignment);
    if (why != nullptr) fail_launch(why);
    return why == nullptr;
}

unsigned char* dynamic_shared(std::size_t bytes) {
    if (bytes > shared.size()) {
        problem = "the launch requested less shared memory than the kernel uses";
        shared.resize(bytes);
    }
    return shared.data();
}

const char* run(const Launch& launch, const std::function<void()>& thread) {
    if (launch.threads % WARP != 0) return "the number of threads is not a multiple of 32";
    problem = nullptr;
    shared.assign(launch.shared_bytes, 0xff);
    body = &thread;
    blockDim = {launch.threads, 1, 1};
    gridDim = {launch.blocks, 1, 1};
    while (!launch.independent && stacks.size() < launch.threads) add_thread();
    for (unsigned block = 0; block < launch.blocks && block < launch.blocks_run; block++) {
        blockIdx = {block, 0, 0};
        if (launch.independent) run_independent_block();
        else run_block();
        if (problem != nullptr) {
            stacks.clear();  // These threads stopped inside a kernel.
            return problem;
        }
    }
    return nullptr;
}
