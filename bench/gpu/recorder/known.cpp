#include "known.h"

#include <cstdlib>
#include <fstream>
#include <unordered_map>

#include "log.h"

namespace recorder {
namespace {

const char* const PATH = std::getenv("FLEETUNE_RECORD_KNOWN");

std::uint32_t leading_bits(std::uint32_t size) {
    int dropped = size < 8 ? 0 : 29 - __builtin_clz(size);
    return size >> dropped << dropped;
}

std::unordered_map<std::uint64_t, std::string> read_file() {
    std::unordered_map<std::uint64_t, std::string> found;
    std::ifstream file(PATH ? PATH : "");
    std::uint64_t key;
    for (std::string fields; std::getline(file >> key >> std::ws, fields);) found[key] = fields;
    return found;
}

}  // namespace

bool shares_measurements() { return PATH != nullptr; }

// A word of a struct may hold two sizes.
std::uint64_t significant(std::uint64_t word) { return PATH ? std::uint64_t{leading_bits(word >> 32)} << 32 | leading_bits(word) : word; }

unsigned log_measurement(std::uint64_t key, const std::function<std::string()>& measure) {
    static const auto earlier = read_file();
    static unsigned logged = 0;
    auto found = earlier.find(key);
    std::string fields = found == earlier.end() ? measure() : found->second;
    if (PATH && found == earlier.end()) std::ofstream(PATH, std::ios::app) << std::to_string(key) + " " + fields + "\n";
    log_line("work " + std::to_string(logged) + " " + fields);
    return logged++;
}

}  // namespace recorder
