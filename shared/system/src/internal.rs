//! Items that only Fleetune's own crates use. They are not offered, and may change in any version.

pub use crate::cgroups::MemoryLimit;
pub use crate::machine::{kernel_release, require_linux};
pub use crate::memory::{
    DataLimit, available_memory, data_left, limit_data, memory_limit, oom_kills, page_bytes,
    prefer_for_oom_kill, resident_peak,
};
pub use crate::native::{boot_id, is_main_thread, processor, start_time};
pub use crate::process::{
    ThreadClock, cpu_time, disable_core_dumps, exit_with_parent, foreground_group, ignores_hangup,
    running_program,
};
