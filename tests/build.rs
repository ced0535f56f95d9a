//! Links the programs under test at a fixed address in dev builds.
//!
//! The tests start thousands of processes. An unoptimised position-independent executable applies
//! about 700,000 relocations at each start, which is most of the time of a short command.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is_dev = env::var("PROFILE").is_ok_and(|profile| profile == "debug");
    let is_gnu_linux = env::var("TARGET").is_ok_and(|target| target.ends_with("linux-gnu"));
    if is_dev && is_gnu_linux {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
