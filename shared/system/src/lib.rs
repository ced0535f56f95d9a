//! What Fleetune asks of the operating system, on Linux and macOS.
//!
//! A POSIX call is used wherever it gives the answer, so that Linux tests the code that a Mac runs.
//! Where only `/proc` has the exact answer, it is read first, and a POSIX call stands in without it.
//! `linux.rs` and `macos.rs` have the few calls that differ.
#![warn(missing_docs)]
#![expect(unsafe_code, reason = "system calls without a safe form")]

mod cgroups;
#[cfg(target_os = "linux")]
mod linux;
pub mod machine;
#[cfg(target_os = "macos")]
mod macos;
pub mod memory;
#[cfg(any(test, target_os = "macos"))]
mod parent_watch;
mod proc_files;
pub mod process;

#[cfg(target_os = "linux")]
use self::linux as native;
#[cfg(target_os = "macos")]
use self::macos as native;
pub use self::native::{boot_id, is_main_thread, processor, start_time};
