// Threads of a block on a CPU: coroutines that run until they wait.
//
// A warp runs as far as it can on its own, then the next warp runs. A kernel without a necessary barrier therefore reads
// data that another warp has not written yet, or has overwritten. If threads wait for each other without end, an error is
// reported. On a GPU the behaviour is undefined.
#include "launch.h"

#include <memory>
#include <vector>

#include "device.h"
#include "memory.h"

Index threadIdx, blockIdx, blockDim, gridDim;

// Saves the registers that a function must preserve and the top of the stack, and continues on another stack. The
// functions of the C library for this purpose take ten times as long. It ends with a jump, because the CPU would predict
// that a `ret` continues on the old stack.
extern "C" void switch_stack(void** from, void* to);

#if defined(__x86_64__)
constexpr int SAVED = 6;
asm(".text\n.globl switch_stack\n.hidden switch_stack\nswitch_stack:\n"
    "push %rbp\npush %rbx\npush %r12\npush %r13\npush %r14\npush %r15\n"
    "mov %rsp, (%rdi)\nmov %rsi, %rsp\n"
    "pop %r15\npop %r14\npop %r13\npop %r12\npop %rbx\npop %rbp\npop %rax\njmp *%rax\n");
#else
#error "the stand-in driver needs a switch of stacks for this processor"
#endif

namespace {

constexpr std::size_t STACK = 64 * 1024;
constexpr unsigned WARP = 32;

enum class State { AtBarrier, AtOperation, Done };

struct Thread {
    std::unique_ptr<char[]> stack{new char[STACK]};  // Not initialised, so that unused pages cost nothing.
    void* top;  // Of the stack while the thread waits.
    State state = State::Done;
    WarpOperation operation;
    void* argument;
};

std::vector<Thread> threads;
const std::function<void()>* body;
void* scheduler;  // Top of the scheduler's stack while a thread runs.
bool independent;
const char* problem;
std::vector<unsigned char> shared;

// Every second block runs in reverse order, to detect kernels that depend on the order.
bool is_reversed() { return blockIdx.x % 2 != 0; }

// Continues with the next lane of the warp, or with the scheduler after the last one. Returns when all threads that this
// thread waits for have arrived.
void wait(State state) {
    if (independent) {
        problem = "a kernel whose threads were declared independent waits";
        return;
    }
    Thread& self = threads[threadIdx.x];
    self.state = state;
    if (threadIdx.x % WARP == (is_reversed() ? 0 : WARP - 1)) return switch_stack(&self.top, scheduler);
    threadIdx.x += is_reversed() ? -1 : 1;
    switch_stack(&self.top, threads[threadIdx.x].top);
}

// The main function of a thread: runs the kernel for each block.
void live() {
    for (;;) {
        (*body)();
        wait(State::Done);
    }
}

// Prepares the stack of a thread, so that the first switch to it calls `live`.
void create(Thread& thread) {
    auto end = reinterpret_cast<std::uintptr_t>(thread.stack.get() + STACK) / 16 * 16;
    void** top = reinterpret_cast<void**>(end) - 2;
    *top = reinterpret_cast<void*>(live);
    thread.top = top - SAVED;
}

// Returns whether all threads [from, to) are in `state`.
bool all(unsigned from, unsigned to, State state) {
    for (unsigned t = from; t < to; t++) {
        if (threads[t].state != state) return false;
    }
    return true;
}

// Runs a warp until it waits for other warps or has ended.
void run_warp(unsigned warp) {
    unsigned from = warp * WARP, to = from + WARP;
    for (;;) {
        threadIdx = {is_reversed() ? to - 1 : from, 0, 0};
        switch_stack(&scheduler, threads[threadIdx.x].top);
        if (!all(from, to, State::AtOperation)) return;
        void* arguments[WARP];
        for (unsigned lane = 0; lane < WARP; lane++) {
            arguments[lane] = threads[from + lane].argument;
            if (threads[from + lane].operation != threads[from].operation) {
                problem = "the lanes of a warp execute different instructions";
                return;
            }
        }
        threads[from].operation(arguments);
    }
}

void run_block() {
    unsigned count = blockDim.x, warps = count / WARP;
    while (problem == nullptr) {
        for (unsigned turn = 0; turn < warps; turn++) run_warp(is_reversed() ? warps - 1 - turn : turn);
        if (all(0, count, State::Done)) return;
        if (problem == nullptr && !all(0, count, State::AtBarrier)) {
            problem = "threads of a block wait for each other without end: not all of them reach a barrier or a shuffle";
        }
    }
}

}  // namespace

void __syncthreads() { wait(State::AtBarrier); }

void warp_operation(WarpOperation operation, void* argument) {
    if (!independent) threads[threadIdx.x].operation = operation, threads[threadIdx.x].argument = argument;
    wait(State::AtOperation);
}

const char* access_problem(const void* address, std::size_t bytes, std::size_t alignment) {
    auto number = reinterpret_cast<std::uint64_t>(address);
    if ((number & (alignment - 1)) != 0) return "a misaligned address";
    return memory::holds(number, bytes) ? nullptr : "an address outside of every allocation";
}

void fail_launch(const char* why) { problem = why; }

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
    independent = launch.independent;
    shared.assign(launch.shared_bytes, 0xff);
    body = &thread;
    blockDim = {launch.threads, 1, 1};
    gridDim = {launch.blocks, 1, 1};
    if (!independent && threads.size() < launch.threads) {
        threads = std::vector<Thread>(launch.threads);
        for (Thread& thread : threads) create(thread);
    }
    for (unsigned block = 0; block < launch.blocks && block < launch.blocks_run; block++) {
        blockIdx = {block, 0, 0};
        if (independent) {
            for (unsigned t = 0; t < launch.threads && problem == nullptr; t++) {
                threadIdx = {t, 0, 0};
                thread();
            }
        } else {
            run_block();
        }
        if (problem != nullptr) {
            threads.clear();  // These threads stopped inside a kernel.
            return problem;
        }
    }
    return nullptr;
}
