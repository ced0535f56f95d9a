//! Prerequisites and servers that the tests of several crates share.
//!
//! A test that needs a prerequisite has `#[ignore = "needs …"]`, and panics if it is run without it.
//! `.ci/run all` installs all prerequisites and passes `--include-ignored`.

mod address;
mod child;
mod hub;
#[cfg(target_os = "linux")]
mod other_account;
mod prerequisites;
mod recorded;
pub mod sparse;
mod templates;

pub use address::{reserved_address, unreachable_url};
pub use child::in_child_process;
pub use hub::{FakeHub, HUB_TOKEN, HubFault, HubFiles, HubRequest, XORB_BYTES, hub_files};
#[cfg(target_os = "linux")]
pub use other_account::{OTHER_ACCOUNT, as_other_account};
pub use prerequisites::{ggml_vocabularies, smollm2, stand_in_driver};
pub use recorded::{RecordedTokens, token_models};
pub use templates::FamilyTemplate;

/// Names of the tiny models in `tests/fixtures/vision`.
pub const VISION_FAMILIES: [&str; 9] = [
    "gemma3",
    "gemma4",
    "gemma4_large",
    "gemma4_unified",
    "idefics3",
    "mistral3",
    "qwen2_5_vl",
    "qwen3_5",
    "qwen3_vl",
];
