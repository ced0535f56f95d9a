//! Groups of GPUs on which a job needs the same memory.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Device, Gpu};

/// Maximum length of a normalised name. Names come from agents and families are stored permanently,
/// so the length is limited.
const BYTES: usize = 24;

/// Words of a name that tell the vendor or brand, but not the model.
const VENDOR: [&str; 13] = [
    "nvidia",
    "geforce",
    "quadro",
    "tesla",
    "amd",
    "radeon",
    "instinct",
    "intel",
    "arc",
    "corporation",
    "graphics",
    "generation",
    "gpu",
];

/// GPUs of the same model, compared by device and normalised name: lower case, without vendor
/// words, spaces and punctuation. `NVIDIA GeForce RTX 3080` and `rtx 3080` both become `rtx3080`.
///
/// The name is a fixed-size array so that the type is `Copy`: placement compares thousands of
/// values.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(from = "SerializedFamily", into = "SerializedFamily")]
pub struct GpuFamily {
    /// Device that computes. A declared GPU is never in the same family as the real GPU of that
    /// name.
    pub device: Device,
    name: [u8; BYTES],
}

/// Serialised form of [`GpuFamily`].
#[derive(Serialize, Deserialize)]
struct SerializedFamily {
    device: Device,
    name: String,
}

impl GpuFamily {
    /// Returns the family of a GPU.
    #[must_use]
    pub fn of(gpu: &Gpu) -> Self {
        let lower = gpu.name.to_ascii_lowercase();
        let words = lower.split(|c: char| !c.is_ascii_alphanumeric());
        let kept = words.filter(|word| !VENDOR.contains(word)).flat_map(str::bytes);
        Self::new(gpu.device, kept)
    }

    fn new(device: Device, letters: impl Iterator<Item = u8>) -> Self {
        let mut name = [0; BYTES];
        name.iter_mut()
            .zip(letters.filter(u8::is_ascii_alphanumeric))
            .for_each(|(to, from)| *to = from);
        Self { device, name }
    }

    /// Returns the name without vendor words.
    #[must_use]
    pub fn name(&self) -> &str {
        let end = self.name.iter().position(|byte| *byte == 0).unwrap_or(BYTES);
        // `new` keeps only ASCII characters.
        std::str::from_utf8(&self.name[..end]).unwrap_or_default()
    }
}

impl fmt::Display for GpuFamily {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.name(), self.device) {
            ("", Device::Cuda) => f.pad("a GPU"),
            ("", Device::Cpu) => f.pad("a declared GPU"),
            (name, Device::Cuda) => f.pad(name),
            (name, Device::Cpu) => f.pad(&format!("{name} (declared)")),
        }
    }
}

impl From<SerializedFamily> for GpuFamily {
    fn from(written: SerializedFamily) -> Self {
        Self::new(written.device, written.name.bytes())
    }
}

impl From<GpuFamily> for SerializedFamily {
    fn from(family: GpuFamily) -> Self {
        Self { device: family.device, name: family.name().to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ByteSize;

    fn of(name: &str, device: Device) -> GpuFamily {
        GpuFamily::of(&Gpu {
            name: name.into(),
            vram_bytes_total: ByteSize(10 << 30),
            compute_capability: None,
            device,
        })
    }

    #[test]
    fn vendor_words_do_not_make_a_family() {
        let family = of("RTX 3080", Device::Cuda);
        for name in ["NVIDIA GeForce RTX 3080", "rtx3080", "GeForce RTX-3080", " nvidia rtx 3080 "]
        {
            assert_eq!(of(name, Device::Cuda), family, "{name}");
        }
        assert_eq!(family.name(), "rtx3080");
        assert_eq!(
            of("NVIDIA RTX 4000 Ada Generation", Device::Cuda),
            of("RTX 4000 Ada", Device::Cuda)
        );
        for name in ["RTX 3080 Ti", "RTX 3090", "RTX 3080 Laptop GPU"] {
            assert_ne!(of(name, Device::Cuda), family, "{name}");
        }
        assert_ne!(of("RTX 3080", Device::Cpu), family);
        assert_eq!(of("RTX 3080", Device::Cpu).to_string(), "rtx3080 (declared)");
        assert_eq!(of("Карта", Device::Cuda).to_string(), "a GPU");
    }

    #[test]
    fn a_family_reads_as_it_was_written_however_long_the_name() {
        let family = of(&"x".repeat(1000), Device::Cuda);
        assert_eq!(family.name().len(), BYTES);
        let text = serde_json::to_string(&family).unwrap();
        assert_eq!(serde_json::from_str::<GpuFamily>(&text).unwrap(), family);
    }
}
