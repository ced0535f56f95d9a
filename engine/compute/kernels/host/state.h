// What the stand-ins for the driver and for cuBLAS share. They are one library under two names.
#pragma once

#include <mutex>

namespace stand_in {

// Held during every call that uses the GPU: one block runs at a time.
inline std::mutex lock;

// Whether kernels, products and copies are checked but not executed; see FLEETUNE_STAND_IN_DRY in driver.cpp.
inline bool dry = false;

}  // namespace stand_in
