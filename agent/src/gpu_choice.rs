//! Selection of the GPUs or MIG instances to lend: `1`, `0:1`, a UUID, a list of these, or `all`.

use std::fmt;
use std::path::Path;
use std::process::Command;
use std::str::FromStr;

use fleetune_compute::gpu::driver::VisibleGpu;
use thiserror::Error;

use crate::child_failure::failure_of;

/// GPU or MIG instance, as named by `nvidia-smi -L` and `CUDA_VISIBLE_DEVICES`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GpuChoice {
    /// Index of a whole GPU, from 0.
    Index(u32),
    /// Index of a GPU and of a MIG instance on it, both from 0.
    Instance { gpu: u32, instance: u32 },
    /// UUID of a GPU or MIG instance: `GPU-…`, `MIG-…`.
    Uuid(String),
}

/// Error for text that is not a valid [`GpuChoice`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "expected a GPU's number (0), the numbers of a GPU and a MIG instance (0:1), or a UUID (GPU-…, MIG-…)"
)]
pub struct GpuChoiceError;

/// Variable with which schedulers such as Slurm assign GPUs to a process.
pub const VISIBLE_DEVICES: &str = "CUDA_VISIBLE_DEVICES";

/// GPUs of a workstation, each of which gets an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GpuSelection {
    /// Every GPU and MIG instance that can compute.
    All,
    /// These, without duplicates.
    List(Vec<GpuChoice>),
}

impl FromStr for GpuSelection {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        if text == "all" {
            return Ok(Self::All);
        }
        let mut list: Vec<GpuChoice> = Vec::new();
        for choice in text.split(',').map(|item| item.trim().parse::<GpuChoice>()) {
            let choice = choice.map_err(|error| format!("{error}, a list of these, or `all`"))?;
            if list.iter().any(|earlier| earlier.label() == choice.label()) {
                return Err(format!("GPU {choice} is named twice"));
            }
            list.push(choice);
        }
        Ok(Self::List(list))
    }
}

impl GpuChoice {
    /// Returns the end of its agent's name on a workstation: `1`, `0.1`, or the start of the UUID.
    #[must_use]
    pub fn label(&self) -> String {
        match self {
            Self::Index(index) => index.to_string(),
            Self::Instance { gpu, instance } => format!("{gpu}.{instance}"),
            Self::Uuid(uuid) => {
                uuid.chars().skip(4).filter(char::is_ascii_alphanumeric).take(8).collect()
            }
        }
    }

    /// Returns the GPUs in a value of [`VISIBLE_DEVICES`]. As for CUDA, the list ends at its first
    /// invalid entry, so an empty value and `-1` hide all GPUs.
    #[must_use]
    pub fn visible(list: &str) -> Vec<Self> {
        list.split(',').map_while(|item| item.trim().parse().ok()).collect()
    }

    /// Returns the first GPU in a value of [`VISIBLE_DEVICES`].
    ///
    /// # Errors
    /// The value hides all GPUs, as an empty one and `-1` do.
    pub fn first_visible(list: &str) -> Result<Self, GpuChoiceError> {
        Self::visible(list).into_iter().next().ok_or(GpuChoiceError)
    }
}

/// Returns the GPUs that CUDA sees with this process's [`VISIBLE_DEVICES`]; none without a driver.
/// A process of `program` asks, because one that has used CUDA keeps the driver from being reloaded.
///
/// # Errors
/// The fault of the driver, with its remedy.
pub(crate) fn cuda_gpus(program: &Path) -> Result<Vec<VisibleGpu>, String> {
    let asked =
        Command::new(program).args(["selftest", "--list-gpus", "--output", "json"]).output();
    let asked = asked.map_err(|error| format!("{}: {error}", program.display()))?;
    serde_json::from_slice(&asked.stdout).map_err(|_| failure_of(&asked))
}

/// Returns the GPU that an entry of [`VISIBLE_DEVICES`] means, given the one that CUDA has in its
/// place. CUDA counts from the fastest GPU and accepts the start of a UUID; NVML does neither.
#[must_use]
pub(crate) fn as_cuda_counts(entry: GpuChoice, cuda: Option<&VisibleGpu>) -> GpuChoice {
    match (&entry, cuda) {
        (GpuChoice::Index(_), Some(gpu)) => GpuChoice::Uuid(gpu.uuid.clone()),
        (GpuChoice::Uuid(start), Some(gpu)) if gpu.uuid.starts_with(start) => {
            GpuChoice::Uuid(gpu.uuid.clone())
        }
        _ => entry,
    }
}

impl Default for GpuChoice {
    fn default() -> Self {
        Self::Index(0)
    }
}

impl FromStr for GpuChoice {
    type Err = GpuChoiceError;
    fn from_str(text: &str) -> Result<Self, GpuChoiceError> {
        if ["GPU-", "MIG-"].iter().any(|prefix| text.starts_with(prefix)) {
            let plain = text.len() <= 200 && text.bytes().all(|byte| byte.is_ascii_graphic());
            return if plain { Ok(Self::Uuid(text.to_owned())) } else { Err(GpuChoiceError) };
        }
        let number = |text: &str| text.parse().map_err(|_| GpuChoiceError);
        match text.split_once(':') {
            Some((gpu, instance)) => {
                Ok(Self::Instance { gpu: number(gpu)?, instance: number(instance)? })
            }
            None => Ok(Self::Index(number(text)?)),
        }
    }
}

impl fmt::Display for GpuChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Index(index) => write!(f, "{index}"),
            Self::Instance { gpu, instance } => write!(f, "{gpu}:{instance}"),
            Self::Uuid(uuid) => f.write_str(uuid),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_visible_gpu_is_chosen() {
        assert_eq!(GpuChoice::first_visible("2, 3"), Ok(GpuChoice::Index(2)));
        assert_eq!(GpuChoice::first_visible("GPU-b,GPU-a"), Ok(GpuChoice::Uuid("GPU-b".into())));
        for hidden in ["", "-1", "NoDevFiles"] {
            assert_eq!(GpuChoice::first_visible(hidden), Err(GpuChoiceError));
        }
    }

    #[test]
    fn a_choice_reads_as_it_is_written() {
        let old = "MIG-GPU-20bed2f5-819b-69ad-8d42-d3e1446080c1/3/0";
        for text in ["0", "7", "0:1", "GPU-d8d7e984-7a52-6ad0-676c-222f4be482b9", "MIG-8c4c", old] {
            assert_eq!(text.parse::<GpuChoice>().unwrap().to_string(), text);
        }
        assert_eq!("1:3".parse(), Ok(GpuChoice::Instance { gpu: 1, instance: 3 }));
        for text in ["", "-1", "0:", ":1", "0:1:2", "0,1", "all", "gpu-1", "GPU-1 2", "MIG-\0"] {
            assert_eq!(text.parse::<GpuChoice>(), Err(GpuChoiceError), "{text}");
        }
    }
}
