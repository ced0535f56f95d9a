//! Functions of releases 1ada988 and da1a9e7.

use std::path::Path;
use std::process::Command;

use super::Gpu;
use super::fault::{BANNED_WORDS, Fault, LASTING_WORDS};

#[doc(hidden)]
impl Fault {
    /// Returns the lasting fault or the ban that an error's message reports.
    #[must_use]
    pub fn in_message(message: &str) -> Option<Self> {
        let known = [(Self::Lasting, LASTING_WORDS), (Self::Banned, BANNED_WORDS)];
        known.into_iter().find_map(|(fault, words)| message.contains(words).then_some(fault))
    }
}

/// Opens a GPU whose kernels run on the CPU, for tests in a clone of the repository. Returns `None`
/// on a machine without a C++ compiler.
///
/// # Panics
/// If the stand-in driver cannot be built for another reason.
#[doc(hidden)]
pub fn stand_in() -> Option<Gpu> {
    const NO_COMPILER: i32 = 3;
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/stand-in-driver");
    let built = Command::new(script).output().expect("bash runs scripts/stand-in-driver");
    if built.status.code() == Some(NO_COMPILER) {
        return None;
    }
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    let library = Path::new(String::from_utf8_lossy(&built.stdout).trim_end()).join("libcuda.so.1");
    Some(Gpu::open(0, Some(library.as_path())).expect("the stand-in driver has a GPU"))
}
