//! What Fleetune asks of the operating system, on Linux and macOS.
//!
//! A POSIX call is used wherever it gives the answer, so that Linux tests the code that a Mac runs.
//! Where only `/proc` has the exact answer, it is read first, and a POSIX call stands in without it.
//! `linux.rs` and `macos.rs` have the few calls that differ.
#![warn(missing_docs)]
#![expect(unsafe_code, reason = "system calls without a safe form")]

mod cgroups;
#[doc(hidden)]
pub mod internal;
mod machine;
mod memory;
#[cfg_attr(target_os = "linux", path = "linux.rs")]
#[cfg_attr(target_os = "macos", path = "macos.rs")]
mod native;
#[cfg(any(test, target_os = "macos"))]
mod parent_watch;
mod proc_files;
mod process;
