// The delta rule and state spaces, token by token with the state in registers.
//
// The backward pass stores no state. With u = β · e, the columns of S and of dS are independent of each other, and so are
// their rows once u and de = β · du are known:
//
//   recurrence_columns   forward: e          in reverse: du
//   recurrence_rows      forward: S·dy, S·de  in reverse: dS·u
//   recurrence_tokens    the gradients of q, k, v and b
//   recurrence_decays    the gradients of the steps and of the parameters
#include "recurrence.cuh"

namespace recurrent {

// Stages k and q, and `own`, which has one element for each column.
__device__ __forceinline__ void stage_keys(const Heads& heads, const Sweep& sweep, Staged& token, size_t row, Quad own) {
    Gate gate = heads.gate(row, sweep.head);
    Quad k = heads.k(row, sweep.head).x, q = heads.q(row, sweep.head).x;
    float overlap = warp_dot(q, k);
    token.vectors[0][lane()] = k, token.vectors[1][lane()] = q;
    sweep.stage_own(token.own[0], own);
    if (lane() == 0) token.decay = gate.decay, token.beta = gate.beta, token.overlap = overlap;
}

// Updates a column of S, and returns its element of e.
__device__ __forceinline__ float write_token(const Heads& heads, Share& column, const Staged& token) {
    Share k = Share::of(token.vectors[0]);
    column.scale(token.decay);
    float error = token.own[0][threadIdx.x / SHARERS] - (heads.delta() ? column.dot(k) : 0.0f);
    column.add(token.beta * error, k);
    return error;
}

// Computes y. `states` exists in decoding. A block has LINES columns of one head in one sequence.
extern "C" __global__ void recurrence(Heads heads, Array states, Array y) {
    __shared__ Staged tokens[STAGED_TOKENS];
    Sweep sweep(heads, 0, heads.count, heads.value_dim);
    size_t state = (static_cast<size_t>(sweep.span.slot) * heads.count + sweep.head) * heads.key_dim * heads.value_dim + sweep.line();
    unsigned stored_rows = states.exists() && sweep.line() < sweep.lines ? heads.key_dim : 0;
    Share column;
    column.for_each([&](unsigned i, float& x) {
        x = i < stored_rows && !sweep.span.starts ? states.as<float>()[state + i * heads.value_dim] : 0.0f;
    });
    float skip = heads.skip_of(sweep.head);
    sweep.run<false>(
        tokens, [&](Staged& token, size_t row) { stage_keys(heads, sweep, token, row, heads.v(row, sweep.head)); },
        [&](const Staged& token, size_t row) {
            float error = write_token(heads, column, token), output = column.dot(Share::of(token.vectors[1]));
            if (sweep.stores()) y.store(heads.output_at(row, sweep.head) + sweep.line(), fmaf(skip, error, output));
        });
    column.for_each([&](unsigned i, float& x) {
        if (i < stored_rows) states.as<float>()[state + i * heads.value_dim] = x;
    });
}

// The heads whose gradients are computed together, whole groups or a part of one, and their f32 vectors for each token.
struct Round {
    // Of value_dim elements. Only the delta rule has `errors`.
    Array errors, du;
    // Of key_dim elements: S·dy, S·de (the delta rule only) and dS·u, without the token's own term in S and dS.
    Array s_dy, s_de, ds_u;
    unsigned first, count;

    __device__ size_t at(size_t row, unsigned head, unsigned width) const { return (row * count + head - first) * width; }

    __device__ __forceinline__ Quad load(Array array, size_t row, unsigned head, unsigned width) const {
        return load_quad(array, at(row, head, width), width);
    }
    __device__ __forceinline__ Quad error(const Heads& heads, size_t row, unsigned head) const {
        return heads.delta() ? load(errors, row, head, heads.value_dim) : heads.v(row, head);
    }
};

// Blocks are as in `recurrence`, in reverse for du and then, for the delta rule, forward for e.
extern "C" __global__ void recurrence_columns(Heads heads, Round round, Array dy) {
    __shared__ Staged tokens[STAGED_TOKENS];
    Sweep sweep(heads, round.first, round.count, heads.value_dim);
    Share column = {};
    auto store = [&](Array to, size_t row, float x) {
        if (sweep.stores()) to.as<float>()[round.at(row, sweep.head, heads.value_dim) + sweep.line()] = x;
    };
    if (!sweep.reverse) {
        return sweep.run<false>(
            tokens, [&](Staged& token, size_t row) { stage_keys(heads, sweep, token, row, heads.v(row, sweep.head)); },
            [&](const Staged& token, size_t row) { store(round.errors, row, write_token(heads, column, token)); });
    }
    sweep.run<true>(
        tokens,
        [&](Staged& token, size_t row) {
            stage_keys(heads, sweep, token, row, load_quad(dy, heads.output_at(row, sweep.head), heads.value_dim));
        },
        [&](const Staged& token, size_t row) {
            Share k = Share::of(token.vectors[0]);
            float own_dy = token.own[0][threadIdx.x / SHARERS], du = fmaf(token.overlap, own_dy, column.dot(k));
            store(round.du, row, du);
            column.add(own_dy, Share::of(token.vectors[1]));
            if (heads.delta()) column.add(-token.beta * du, k);
            column.scale(token.decay);
        });
}

// A block has LINES rows of one head in one sequence, in reverse for dS and then forward for S.
extern "C" __global__ void recurrence_rows(Heads heads, Round round, Array dy) {
    __shared__ Staged tokens[STAGED_TOKENS];
    Sweep sweep(heads, round.first, round.count, heads.key_dim);
    enum { U, DY, DE };
    auto stage = [&](Staged& token, size_t row) {
        Gate gate = heads.gate(row, sweep.head);
        token.vectors[U][lane()] = gate.beta * round.error(heads, row, sweep.head);
        token.vectors[DY][lane()] = load_quad(dy, heads.output_at(row, sweep.head), heads.value_dim);
        if (heads.delta()) token.vectors[DE][lane()] = gate.beta * round.load(round.du, row, sweep.head, heads.value_dim);
        sweep.stage_own(token.own[0], heads.k(row, sweep.head).x);
        if (sweep.reverse) sweep.stage_own(token.own[1], heads.q(row, sweep.head).x);
        if (lane() == 0) token.decay = gate.decay;
    };
    Share line = {};
    auto store_dot = [&](Array to, size_t row, const Quad* vector) {
        float dot = line.dot(Share::of(vector));
        if (sweep.stores()) to.as<float>()[round.at(row, sweep.head, heads.key_dim) + sweep.line()] = dot;
    };
    unsigned own = threadIdx.x / SHARERS;
    if (!sweep.reverse) {
        return sweep.run<false>(tokens, stage, [&](const Staged& token, size_t row) {
            line.scale(token.decay);
            store_dot(round.s_dy, row, token.vectors[DY]);
            if (heads.delta()) store_dot(round.s_de, row, token.vectors[DE]);
            line.add(token.own[0][own], Share::of(token.vectors[U]));
        });
    }
    sweep.run<true>(tokens, stage, [&](const Staged& token, size_t row) {
        store_dot(round.ds_u, row, token.vectors[U]);
        line.add(token.own[1][own], Share::of(token.vectors[DY]));
        if (heads.delta()) line.add(-token.own[0][own], Share::of(token.vectors[DE]));
        line.scale(token.decay);
    });
}

// What a token of a head gives to recurrence_decays.
struct Scalars {
    // The gradient of the logarithm of its decay, minus that of the next token. It has no term of the token's own write,
    // which would cancel and leave a rounding error larger than the gradient of a strong decay.
    float change;
    // The gradients of a state space's β and D.
    float dbeta, dskip;
};

// One warp per token and group of the round. `carried` has the sums of dq and dk of a group with several rounds.
extern "C" __global__ void recurrence_tokens(
    Heads heads, Round round, Array dy, Array carried, Array dx, Array db, Array scalars, unsigned rows
) {
    unsigned groups = (round.count + heads.per_group - 1) / heads.per_group, key_dim = heads.key_dim, value_dim = heads.value_dim;
    unsigned task = blockIdx.x * WARPS + threadIdx.x / WARP, first = round.first + task % groups * heads.per_group;
    size_t row = task / groups;
    if (row >= rows) return;
    unsigned end = first + (round.count < heads.per_group ? round.count : heads.per_group);
    Normed q = heads.q(row, first), k = heads.k(row, first);
    unsigned carried_width = first % heads.per_group == 0 ? 0 : key_dim;
    Quad dq = load_quad(carried, 2 * row * key_dim, carried_width), dk = load_quad(carried, (2 * row + 1) * key_dim, carried_width);
    for (unsigned head = first; head < end; head++) {
        float beta = heads.gate(row, head).beta;
        Quad error = round.error(heads, row, head), du = round.load(round.du, row, head, value_dim);
        Quad own_dy = load_quad(dy, heads.output_at(row, head), value_dim), s_dy = round.load(round.s_dy, row, head, key_dim);
        Quad ds_u = round.load(round.ds_u, row, head, key_dim), s_de = round.load(round.s_de, row, head, key_dim);
        Scalars own = {warp_sum(lane_dot(q.x, s_dy) - lane_dot(k.x, ds_u + s_de)), warp_dot(du, error), warp_dot(own_dy, error)};
        dq = dq + s_dy + beta * own.dskip * k.x;
        dk = dk + ds_u + beta * own.dskip * q.x + -1.0f * s_de;
        store_quad(dx, heads.value_at(row, head), value_dim, beta * du + heads.skip_of(head) * own_dy);
        if (lane() != 0) continue;
        scalars.as<Scalars>()[row * heads.count + head] = own;
        if (heads.delta()) db.store(row * heads.count + head, own.dbeta * beta * (1.0f - beta));
    }
    if (end % heads.per_group != 0) {
        store_quad(carried, 2 * row * key_dim, key_dim, dq);
        return store_quad(carried, (2 * row + 1) * key_dim, key_dim, dk);
    }
    if (heads.delta()) {
        dq = q.factor * (dq + -warp_dot(q.x, dq) * static_cast<float>(key_dim) * q.x);
        dk = k.factor * (dk + -warp_dot(k.x, dk) * k.x);
    }
    store_quad(dx, heads.key_at(heads.q_start, row, first), key_dim, dq);
    store_quad(dx, heads.key_at(heads.k_start, row, first), key_dim, dk);
}

// The sum of the changes of consecutive tokens, up to the first token that ends it.
struct Changes {
    double sum;
    unsigned ends;

    __device__ Changes before(Changes later) const { return {ends ? sum : sum + later.sum, ends | later.ends}; }
};

// The gradient of a decay's logarithm has that decay as a factor. Where it is below the precision of f32 the sum starts
// again at zero, which drops the rounding errors of the later tokens; strong decays would multiply them by their logarithm.
__device__ inline Changes changes_of(Gate gate, Scalars own) { return gate.decay < 1e-7f ? Changes{0, 1} : Changes{own.change, 0}; }

// One block per head, and one warp per sequence at a time, of which each lane has consecutive tokens. `dskip` may be absent.
extern "C" __global__ void recurrence_decays(Heads heads, Array scalars, Array dsteps, Array da_log, Array dbias, Array dskip) {
    unsigned head = blockIdx.x;
    double log_sum = 0, bias_sum = 0, skip_sum = 0;
    for (unsigned sequence = threadIdx.x / WARP; sequence < heads.span_count; sequence += WARPS) {
        Span span = heads.spans.as<Span>()[sequence];
        size_t length = span.end - span.first, from = span.first + length * lane() / WARP, to = span.first + length * (lane() + 1) / WARP;
        Changes block = {}, later = {};
        for (size_t row = to; row-- > from;) {
            block = changes_of(heads.gate(row, head), scalars.as<Scalars>()[row * heads.count + head]).before(block);
        }
        // Each lane starts with the sum over the later lanes.
        for (unsigned lanes = 1; lanes < WARP; lanes *= 2) {
            Changes others = {__shfl_xor_sync(0xffffffffu, block.sum, lanes), __shfl_xor_sync(0xffffffffu, block.ends, lanes)};
            if ((lane() & lanes) == 0) later = later.before(others);
            block = (lane() & lanes) == 0 ? block.before(others) : others.before(block);
        }
        for (size_t row = to; row-- > from;) {
            Scalars own = scalars.as<Scalars>()[row * heads.count + head];
            Gate gate = heads.gate(row, head);
            later = changes_of(gate, own).before(later);
            float dstep = gate.rate * static_cast<float>(later.sum);
            float draw = (dstep + (heads.delta() ? 0.0f : own.dbeta)) * gate.step_slope;
            dsteps.store(row * heads.count + head, draw);
            log_sum += dstep * gate.step, bias_sum += draw, skip_sum += own.dskip;
        }
    }
    log_sum = block_sum(log_sum), bias_sum = block_sum(bias_sum), skip_sum = block_sum(skip_sum);
    if (threadIdx.x != 0) return;
    da_log.store(head, static_cast<float>(log_sum));
    dbias.store(head, static_cast<float>(bias_sum));
    if (dskip.exists()) dskip.store(head, static_cast<float>(skip_sum));
}

}  // namespace recurrent
