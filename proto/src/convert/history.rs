//! Conversions of past attempts and the accuracy of their reservations.

use fleetune_shared::view::{AgentHistory, CalibrationView, HistoryView};
use fleetune_shared::{
    Accuracy, AttemptEnd, AttemptRecord, ByteSize, Device, Gpu, GpuFamily, Peak, PeakSource,
};

use super::{ConvertError, checked, convert_struct, enumeration, or_default};
use crate::v1;

super::convert_enum!(AttemptEnd, AttemptEnd, Finished, OutOfMemory, Failed, Released);
super::convert_enum!(PeakSource, PeakSource, Trainer, Driver);

/// Converts the source of a peak. Old agents send none; their values are from the trainer.
pub(super) fn source_or_trainer(field: &str, number: i32) -> Result<PeakSource, ConvertError> {
    match number {
        0 => Ok(PeakSource::Trainer),
        _ => checked(field, number),
    }
}

/// Converts a peak from a report.
///
/// # Errors
/// [`ConvertError`] if the source is unknown.
pub fn peak(bytes: Option<u64>, source: i32) -> Result<Option<Peak>, ConvertError> {
    let source = source_or_trainer("peak_source", source)?;
    Ok(bytes.map(|bytes| Peak { bytes: ByteSize(bytes), source }))
}

super::message_field!(GpuFamily, GpuFamily);

impl From<GpuFamily> for v1::GpuFamily {
    fn from(family: GpuFamily) -> Self {
        Self { device: v1::Device::from(family.device).into(), name: family.name().to_owned() }
    }
}

impl TryFrom<v1::GpuFamily> for GpuFamily {
    type Error = ConvertError;
    fn try_from(family: v1::GpuFamily) -> Result<Self, ConvertError> {
        let device: Device = enumeration::<v1::Device, _>("device", family.device)?;
        let (vram_bytes_total, compute_capability) = (ByteSize(0), None);
        Ok(Self::of(&Gpu { name: family.name, vram_bytes_total, compute_capability, device }))
    }
}

convert_struct! {
    AttemptRecord, AttemptRecord:
    attempt, agent, family, started_ms, ended_ms, end, vram_bytes_estimated, correction,
    vram_bytes_reserved, vram_bytes_batch_estimate, vram_bytes_peak, peak_source: source_or_trainer,
}

convert_struct! {
    infallible Accuracy, Accuracy:
    attempts, out_of_memory, compared, error_median, error_p90, wasted_mib_s,
}

convert_struct! { AgentHistory, AgentHistory: agent, accuracy: or_default }

convert_struct! {
    CalibrationView, Correction:
    family, method, dtype, attention, tokens_max, peak_source: source_or_trainer, samples,
    ratio_median, ratio_max, correction,
}

convert_struct! { HistoryView, HistoryReply: fleet: or_default, agents, corrections }
