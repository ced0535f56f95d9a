// The threads of a block as coroutines; launch.cpp schedules them. A kernel waits millions of times, so this part is inline.
#pragma once

#if !defined(__x86_64__)
#error "the stand-in driver needs a switch of stacks for this processor"
#endif

#pragma GCC visibility push(hidden)

struct Index {
    unsigned x, y, z;
};

extern Index threadIdx, blockIdx, blockDim, gridDim;

// An instruction of a whole warp. It runs once, when all lanes wait for it. The lanes then continue before any other thread,
// so its operands and results can be in static objects.
using WarpOperation = void (*)();

struct alignas(64) Coroutine {
    // Where it continues.
    void *stack, *frame, *instruction;
    // The next lane of its warp, or the scheduler after the last one.
    Coroutine* next;
    // What it waits for; null if it has ended.
    WarpOperation awaited;
    // Its threadIdx.x.
    unsigned index;
};

extern Coroutine* running;

// Continues with the next coroutine, and returns when it is this one's turn again. The compiler saves the registers that are
// in use. There is no call, because the CPU would predict that it returns on the old stack.
__attribute__((always_inline)) inline void wait_for(WarpOperation awaited) {
    Coroutine *from = running, *to = from->next;
    from->awaited = awaited;
    running = to;
    threadIdx.x = to->index;
    asm volatile("lea 1f(%%rip), %%rax\nmov %%rsp, (%0)\nmov %%rbp, 8(%0)\nmov %%rax, 16(%0)\n"
                 "mov (%1), %%rsp\nmov 8(%1), %%rbp\njmp *16(%1)\n1:"
                 : "+D"(from), "+S"(to)
                 :
                 : "memory", "cc", "rax", "rbx", "rcx", "rdx", "r8", "r9", "r10", "r11", "r12", "r13", "r14", "r15",
#ifdef __AVX512F__
                   "xmm16", "xmm17", "xmm18", "xmm19", "xmm20", "xmm21", "xmm22", "xmm23", "xmm24", "xmm25", "xmm26", "xmm27",
                   "xmm28", "xmm29", "xmm30", "xmm31", "k0", "k1", "k2", "k3", "k4", "k5", "k6", "k7",
#endif
#ifdef __APX_F__
                   "r16", "r17", "r18", "r19", "r20", "r21", "r22", "r23", "r24", "r25", "r26", "r27", "r28", "r29", "r30", "r31",
#endif
                   "xmm0", "xmm1", "xmm2", "xmm3", "xmm4", "xmm5", "xmm6", "xmm7", "xmm8", "xmm9", "xmm10", "xmm11", "xmm12",
                   "xmm13", "xmm14", "xmm15");
}

// What threads wait for at a barrier of their block. It never runs.
void barrier();

#pragma GCC visibility pop
