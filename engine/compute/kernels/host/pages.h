// Pages that are known to lie within one allocation, as in a TLB. Kernels look here first, because they check every access.
#pragma once

#include <cstddef>
#include <cstdint>

#pragma GCC visibility push(hidden)

namespace memory {

constexpr std::uint64_t PAGE = 4096, KNOWN_PAGES = 4096;

// Their starts; an unused entry has all bits set. `holds` adds pages, and `free` forgets all.
extern std::uint64_t known_pages[KNOWN_PAGES];

__attribute__((always_inline)) inline std::uint64_t& known_page(std::uint64_t address) { return known_pages[address / PAGE % KNOWN_PAGES]; }

// Returns whether an access is aligned and ends in the known page where it starts. `bytes` is a multiple of `alignment`.
__attribute__((always_inline)) inline bool is_known(std::uint64_t address, std::size_t bytes, std::size_t alignment) {
    return ((address + bytes - alignment) & (~(PAGE - 1) | (alignment - 1))) == known_page(address);
}

}  // namespace memory

#pragma GCC visibility pop
