// Measurements that runs share. Rows of real lengths give each pass its own sizes, and measuring them all would take hours.
//
// FLEETUNE_RECORD_KNOWN  a file that keeps measurements. With it, launches whose sizes have the same three leading bits share one
#pragma once

#include <cstdint>
#include <functional>
#include <string>

namespace recorder {

// Returns a size as far as it tells launches apart.
std::uint64_t significant(std::uint64_t word);

bool shares_measurements();

// Logs the measurement with this key, which `measure` makes unless an earlier run has. Returns its number in the log.
unsigned log_measurement(std::uint64_t key, const std::function<std::string()>& measure);

}  // namespace recorder
