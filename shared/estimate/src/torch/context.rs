//! GPU memory of a process before it allocates tensors.

use serde::{Deserialize, Serialize};

/// Class of GPUs with a similar context size. A context has local memory and kernel code for every
/// multiprocessor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GpuClass {
    /// GeForce and workstation GPUs.
    #[default]
    Desktop,
    /// A100, H100 and similar GPUs in servers, with NCCL's buffers and FlashAttention's kernels
    /// loaded.
    Datacentre,
}

impl GpuClass {
    /// Returns the class of a GPU by the name that the driver reports.
    #[must_use]
    pub fn of(name: &str) -> Self {
        let name = name.to_ascii_uppercase();
        let servers = ["A100", "A800", "H100", "H200", "H800", "B200", "V100", "A30", "GH200"];
        let is = |word: &str| {
            name.split(|c: char| !c.is_ascii_alphanumeric()).any(|part| part.starts_with(word))
        };
        if servers.iter().any(|word| is(word)) { Self::Datacentre } else { Self::Desktop }
    }

    /// Returns the bytes of a context. Desktop: a context with lazily loaded kernels, 0.3 to 0.5
    /// GiB, and cuBLAS's handle and workspace. Datacentre: measurements on an A100 in the README of
    /// QwenLM/Qwen minus all tensors. The difference is similar for its smallest and its largest
    /// run.
    pub(super) fn bytes(self) -> u128 {
        match self {
            Self::Desktop => 640 << 20,
            Self::Datacentre => 1600 << 20,
        }
    }
}
