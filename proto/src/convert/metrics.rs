//! Conversions of metrics, run totals and failure causes.

use std::collections::{BTreeMap, HashMap};

use fleetune_shared::{
    BestEvaluation, ByteSize, FailureKind, MeasuredBatch, Peak, PeakSource, StepMetrics,
    TrainSummary,
};

use super::{ConvertError, checked, convert_struct, printable};

super::convert_enum!(FailureKind, FailureKind, Input, OutOfMemory, Diverged, Machine, Hung);
super::convert_enum!(PeakSource, PeakSource, Trainer, Driver);

/// Converts the source of a peak. Old agents send none; their values are from the trainer.
fn source_or_trainer(field: &str, number: i32) -> Result<PeakSource, ConvertError> {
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

/// Reads further metrics of a step. Released errors call the field `more`.
fn printable_names(
    _: &str,
    extra: HashMap<String, f64>,
) -> Result<BTreeMap<String, f64>, ConvertError> {
    extra.into_iter().map(|(name, value)| Ok((printable("more", name)?, value))).collect()
}

convert_struct! {
    StepMetrics, StepMetrics:
    step, loss, grad_norm, learning_rate, supervised_tokens, tokens_per_second, epoch,
    extra: printable_names,
}

convert_struct! { BestEvaluation, BestEvaluation: step, metric: printable, value }

convert_struct! { MeasuredBatch, MeasuredBatch: rows, tokens, estimate }

convert_struct! {
    TrainSummary, TrainSummary:
    device: printable, steps, loss_first, loss_last, trainable_parameters, tokens,
    supervised_tokens, rows, rows_dropped, rows_truncated, seconds, tokens_per_second,
    seconds_to_first_step, seconds_waited_for_data, estimate, memory_bytes_peak,
    peak_source: source_or_trainer, merge_logit_difference, eval_loss_last, eval_metric, rewards,
    results, best, measured_batch,
}
