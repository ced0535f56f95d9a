//! Stand-in for `calls.rs` on processors without a list of system calls. No sandbox starts there.

use std::io;

pub(super) const REGISTERS: [usize; 3] = [0; 3];
pub(super) const STARTING: &[nix::libc::c_long] = &[];

pub(super) fn filters() -> io::Result<Vec<seccompiler::BpfProgram>> {
    Err(io::Error::other("the sandbox needs an x86-64 processor"))
}
