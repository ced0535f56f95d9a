//! Prerequisites that the tests of several crates share.
//!
//! A test that needs one has `#[ignore = "needs …"]`, and panics if it is run without it. CI
//! installs all prerequisites and passes `--include-ignored`.

mod child;
mod prerequisites;

pub use child::in_child_process;
pub use prerequisites::{ggml_vocabularies, smollm2, stand_in_driver};
