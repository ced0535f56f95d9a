// Measures a launch by interpreting some of its blocks, and describes the result.
#pragma once

#include "counters.h"
#include "host/kernels.h"

namespace recorder {

struct Launch {
    const std::string& name;
    const Program& program;
    stand_in::Grid grid;
    void* const* arguments;

    // A tensor can be taken as a pointer, which is its first field.
    template <class T> T argument(unsigned index) const { return *static_cast<const T*>(arguments[index]); }
    // Returns the addresses among the arguments, in their order.
    std::vector<u64> tensors() const;
    // Returns a hash that launches with equal work share. `with_tables` includes the first entries of tables, in steps of 32.
    u64 shape(bool with_tables) const;
};

inline u64 mixed(u64 hash, u64 word) { return (hash ^ word ^ hash >> 29) * 0x9e3779b97f4a7c15; }

// Each of these returns the fields of a line `work`.

// Runs up to 13 blocks from all over the grid without their numbers. `may_idle` says that the grid is sized for the worst case.
std::string measure_sample(const Launch& launch, bool may_idle);

// Runs the first blocks with their numbers. `written` gets what they wrote.
std::string measure_first(const Launch& launch, unsigned blocks, Extents* written = nullptr);

}  // namespace recorder
