//! GPU requirements of a job other than memory. Recipes set them, placement checks them, and
//! explanations name those that a GPU does not meet.

use std::collections::BTreeSet;

use fleetune_basics::Gpu;
use serde::{Deserialize, Serialize};

/// The parts of an agent's offer that [`Requirements`] read.
pub trait GpuOffer {
    /// Returns the offered GPU.
    fn gpu(&self) -> &Gpu;

    /// Returns the labels that its owner gave it.
    fn labels(&self) -> &BTreeSet<String>;
}

/// Requirements on a GPU and its agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Requirements {
    /// Minimum compute capability as `(major, minor)`. A GPU that does not report one does not meet
    /// it.
    pub min_compute_capability: Option<(u32, u32)>,
    /// Part of the GPU's name, case-insensitive.
    pub gpu: Option<String>,
    /// Labels that the agent must have.
    pub labels: BTreeSet<String>,
    /// Anti-affinity label: the job never shares a GPU with another job that has the same label.
    pub anti_affinity: Option<String>,
}

impl Requirements {
    /// Describes the first requirement that an offer does not meet, or returns `None`.
    /// Anti-affinity is not checked, because it depends on the jobs on the GPU.
    #[must_use]
    pub fn unmet(&self, offer: &impl GpuOffer) -> Option<String> {
        if let Some((major, minor)) = self.min_compute_capability {
            match offer.gpu().compute_capability {
                Some(found) if found >= (major, minor) => {}
                Some((a, b)) => {
                    return Some(format!(
                        "has compute capability {a}.{b}, the job asks for {major}.{minor} or more"
                    ));
                }
                None => {
                    return Some(format!(
                        "reports no compute capability, the job asks for {major}.{minor} or more"
                    ));
                }
            }
        }
        if let Some(word) = &self.gpu {
            let name = offer.gpu().name.to_lowercase();
            if !name.contains(&word.to_lowercase()) {
                return Some(format!("is a {}, the job asks for `{word}`", offer.gpu().name));
            }
        }
        let missing: Vec<_> = self.labels.difference(offer.labels()).cloned().collect();
        (!missing.is_empty()).then(|| format!("lacks the label {}", missing.join(", ")))
    }
}

/// Offer of a GPU with labels, for tests.
#[cfg(test)]
pub(crate) struct Labelled(pub(crate) Gpu, pub(crate) BTreeSet<String>);

#[cfg(test)]
impl GpuOffer for Labelled {
    fn gpu(&self) -> &Gpu {
        &self.0
    }

    fn labels(&self) -> &BTreeSet<String> {
        &self.1
    }
}

#[cfg(test)]
mod tests {
    use fleetune_basics::{ByteSize, Device};

    use super::*;

    fn offer() -> Labelled {
        let gpu = Gpu {
            name: "NVIDIA RTX 4000 Ada".into(),
            vram_bytes_total: ByteSize(20 << 30),
            compute_capability: Some((8, 9)),
            device: Device::Cuda,
        };
        Labelled(gpu, ["office".to_owned(), "nvme".to_owned()].into())
    }

    #[test]
    fn unmet_requirement_is_described() {
        let ask = Requirements::default();
        assert_eq!(ask.unmet(&offer()), None);
        let newer = Requirements { min_compute_capability: Some((9, 0)), ..ask.clone() };
        assert!(newer.unmet(&offer()).unwrap().contains("has compute capability 8.9"));
        let same = Requirements { min_compute_capability: Some((8, 9)), ..ask.clone() };
        assert_eq!(same.unmet(&offer()), None);
        let other = Requirements { gpu: Some("rtx 3080".into()), ..ask.clone() };
        assert!(other.unmet(&offer()).unwrap().contains("the job asks for `rtx 3080`"));
        let named = Requirements { gpu: Some("rtx 4000".into()), ..ask.clone() };
        assert_eq!(named.unmet(&offer()), None);
        let labels = ["nvme".to_owned(), "night".to_owned()].into();
        let night = Requirements { labels, ..ask };
        assert_eq!(night.unmet(&offer()).unwrap(), "lacks the label night");
    }

    #[test]
    fn unknown_capability_meets_no_minimum() {
        let mut silent = offer();
        silent.0.compute_capability = None;
        let ask = Requirements { min_compute_capability: Some((7, 0)), ..Default::default() };
        assert!(ask.unmet(&silent).unwrap().contains("reports no compute capability"));
    }
}
