//! Conversions of the out-of-memory retry state.

use fleetune_shared::recipe::CheckpointingLevel;
use fleetune_shared::view::{OomRetryKind, OomRetryView};
use fleetune_shared::{BatchChange, ByteSize};

use super::{ConvertError, enumeration, optional};
use crate::v1;

super::convert_enum!(OomRetryKind, OomRetryKind, SmallerMicroBatch, MoreCheckpointing, BiggerGpu);
super::convert_enum!(CheckpointingLevel, CheckpointingLevel, None, Selective, Block, Auto);

impl From<OomRetryView> for v1::OomRetry {
    fn from(oom_retry: OomRetryView) -> Self {
        Self {
            kind: v1::OomRetryKind::from(oom_retry.kind).into(),
            change: oom_retry.change.map(Into::into),
            vram_bytes_min: oom_retry.vram_bytes_min.0,
        }
    }
}

impl TryFrom<v1::OomRetry> for OomRetryView {
    type Error = ConvertError;
    fn try_from(oom_retry: v1::OomRetry) -> Result<Self, ConvertError> {
        Ok(Self {
            kind: enumeration::<v1::OomRetryKind, _>("kind", oom_retry.kind)?,
            change: optional("change", oom_retry.change)?,
            vram_bytes_min: ByteSize(oom_retry.vram_bytes_min),
        })
    }
}

impl From<BatchChange> for v1::BatchChange {
    fn from(change: BatchChange) -> Self {
        Self {
            micro_batch: change.micro_batch,
            accumulation: change.accumulation,
            checkpointing: v1::CheckpointingLevel::from(change.checkpointing).into(),
            max_num_seqs: change.max_num_seqs,
        }
    }
}

impl TryFrom<v1::BatchChange> for BatchChange {
    type Error = ConvertError;
    fn try_from(change: v1::BatchChange) -> Result<Self, ConvertError> {
        let v1::BatchChange { micro_batch, accumulation, checkpointing, max_num_seqs } = change;
        let checkpointing =
            enumeration::<v1::CheckpointingLevel, _>("checkpointing", checkpointing)?;
        Ok(Self { micro_batch, accumulation, checkpointing, max_num_seqs })
    }
}
