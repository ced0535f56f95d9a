//! Storage of the base model on the command line.

use clap::ValueEnum;
use fleetune_shared::Device;
use fleetune_shared::recipe::{FourBit, FourBitType, Quantization};

pub(crate) const STORAGE_HELP: &str = "Storage of the base in memory [default: as-stored, or \
    as-trained if that does not fit]";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum StorageArg {
    /// As in its files
    AsStored,
    /// In 4 or 8 bits if the result was trained so
    AsTrained,
    Float32,
    Bfloat16,
    Int8,
    Nf4,
    /// NF4 with quantised scales
    Nf4Dq,
}

impl StorageArg {
    /// Returns the format on `device`, or `None` for that of the files. `trained` is the training's.
    pub(crate) fn on(self, device: Device, trained: Option<Quantization>) -> Option<Quantization> {
        let bfloat16 = device == Device::Cuda;
        let nf4 =
            |double| Quantization::FourBit(FourBit { kind: FourBitType::Nf4, double, bfloat16 });
        match self {
            Self::AsStored => None,
            Self::AsTrained => trained,
            Self::Float32 => Some(Quantization::Float32),
            Self::Bfloat16 => Some(Quantization::Bfloat16),
            Self::Int8 => Some(Quantization::EightBit { bfloat16 }),
            Self::Nf4 => Some(nf4(false)),
            Self::Nf4Dq => Some(nf4(true)),
        }
    }
}
