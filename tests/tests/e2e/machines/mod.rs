//! Machines that differ from the one that runs the tests, imitated by preloaded libraries.

mod folders;
mod kernels;
#[cfg(target_os = "linux")]
mod no_sandbox;
mod other_systems;
mod scarce_memory;

use std::path::Path;
use std::process::Command;

/// Compiles the stand-in `name`.c into `folder`, and returns the value for `LD_PRELOAD`.
fn stand_in(name: &str, folder: &Path) -> String {
    let source = format!("{}/tests/e2e/machines/{name}.c", env!("CARGO_MANIFEST_DIR"));
    let library = format!("{}/{name}.so", folder.display());
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-Wall", "-o", &library, &source, "-ldl"]);
    assert!(compiler.status().expect("a C compiler").success());
    library
}
