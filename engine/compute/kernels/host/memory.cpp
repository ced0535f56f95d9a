#include "memory.h"

#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <map>
#include <string>

#include "pages.h"

namespace memory {

std::uint64_t known_pages[KNOWN_PAGES];

namespace {

constexpr std::size_t ALIGNMENT = 256;

// Sizes by address.
using Allocations = std::map<std::uint64_t, std::size_t>;
Allocations on_gpu, on_cpu;
std::size_t allocated_bytes = 0;
// The allocation that `holds` found last; most accesses of a kernel are in the same one.
std::uint64_t recent_start = 0, recent_end = 0;

__attribute__((constructor)) void forget_pages() { std::memset(known_pages, 0xff, sizeof known_pages); }

// Returns whether the recent allocation holds a range. Remembers the page of `address` if it holds that too.
bool is_in_recent(std::uint64_t address, std::size_t bytes) {
    if (address < recent_start || address > recent_end || bytes > recent_end - address) return false;
    std::uint64_t page = address / PAGE * PAGE;
    if (page >= recent_start && page + PAGE <= recent_end) known_page(page) = page;
    return true;
}

std::uint64_t round_up(std::uint64_t number, std::uint64_t unit) { return (number + unit - 1) / unit * unit; }

// Twice the memory, so that gaps between allocations do not matter: a GPU maps pages to any address.
std::size_t space_bytes() { return 2 * total(); }

// Returns the start of the GPU's address space, or 0. Like real GPU memory, a shared mapping does not count towards
// RLIMIT_DATA. Its pages exist only once they are touched.
std::uint64_t space() {
    static void* start = mmap(nullptr, space_bytes(), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    return start == MAP_FAILED ? 0 : reinterpret_cast<std::uint64_t>(start);
}

}  // namespace

std::size_t total() {
    static const char* text = std::getenv("FLEETUNE_STAND_IN_MEMORY");
    static std::size_t bytes = text == nullptr ? std::size_t{10} << 30 : std::strtoull(text, nullptr, 10);
    return bytes;
}

std::size_t allocated() { return allocated_bytes; }

std::uint64_t allocate(std::size_t bytes) {
    if (bytes > total() - allocated_bytes || space() == 0) return 0;
    std::uint64_t address = space();
    for (const auto& [start, size] : on_gpu) {
        if (start - address >= bytes) break;
        address = round_up(start + size, ALIGNMENT);
    }
    if (address + bytes > space() + space_bytes()) return 0;
    on_gpu[address] = bytes;
    allocated_bytes += bytes;
    publish_usage();
    return address;
}

std::uint64_t allocate_pinned(std::size_t bytes) {
    if (const char* lockable = std::getenv("FLEETUNE_STAND_IN_LOCKABLE")) {
        std::size_t locked = bytes;
        for (const auto& allocation : on_cpu) locked += allocation.second;
        if (locked > std::strtoull(lockable, nullptr, 10)) return 0;
    }
    auto address = reinterpret_cast<std::uint64_t>(std::aligned_alloc(PAGE, round_up(bytes, PAGE)));
    if (address != 0) on_cpu[address] = bytes;
    return address;
}

bool free(std::uint64_t address, bool pinned) {
    auto freed = (pinned ? on_cpu : on_gpu).extract(address);
    if (freed.empty()) return false;
    recent_start = recent_end = 0;
    forget_pages();
    if (pinned) return std::free(reinterpret_cast<void*>(address)), true;
    std::uint64_t from = round_up(address, PAGE), to = (address + freed.mapped()) / PAGE * PAGE;
    if (from < to) madvise(reinterpret_cast<void*>(from), to - from, MADV_REMOVE);
    allocated_bytes -= freed.mapped();
    publish_usage();
    return true;
}

void fill(std::uint64_t address, unsigned char byte, std::size_t bytes) {
    auto set = [&](std::uint64_t from, std::uint64_t to) { std::memset(reinterpret_cast<void*>(from), byte, to - from); };
    std::uint64_t end = address + bytes, from = round_up(address, PAGE), to = end / PAGE * PAGE;
    // Pinned memory refuses this.
    bool dropped = byte == 0 && bytes >= 1 << 20 && madvise(reinterpret_cast<void*>(from), to - from, MADV_REMOVE) == 0;
    if (dropped) set(address, from), set(to, end);
    else set(address, end);
}

bool holds(std::uint64_t address, std::size_t bytes) {
    if (recent_end != 0 && is_in_recent(address, bytes)) return true;
    for (const Allocations* all : {&on_gpu, &on_cpu}) {
        auto found = all->upper_bound(address);
        if (found == all->begin()) continue;
        --found;
        recent_start = found->first, recent_end = found->first + found->second;
        if (is_in_recent(address, bytes)) return true;
    }
    return false;
}

bool is_pinned(std::uint64_t address) { return address - space() >= space_bytes() && holds(address, 1); }

std::vector<std::uint64_t> pinned_boundaries() {
    std::vector<std::uint64_t> all;
    for (const auto& [start, bytes] : on_cpu) all.insert(all.end(), {start, start + round_up(bytes, PAGE)});
    return all;
}

void publish_usage() {
    const char* folder = std::getenv("FLEETUNE_STAND_IN_USAGE_DIR");
    if (folder == nullptr) return;
    int file = open((std::string(folder) + "/" + std::to_string(getpid())).c_str(), O_WRONLY | O_CREAT | O_CLOEXEC, 0644);
    if (file < 0) return;
    // With leading zeros one write replaces the whole number, so a reader never finds the file truncated.
    char digits[21];
    std::snprintf(digits, sizeof digits, "%020zu", allocated_bytes);
    [[maybe_unused]] ssize_t written = write(file, digits, sizeof digits - 1);
    close(file);
}

}  // namespace memory
