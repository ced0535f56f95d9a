//! Conversions of metrics, sample answers, run totals and failure causes.

use std::collections::{BTreeMap, HashMap};

use fleetune_shared::{
    BestEvaluation, ByteSize, Estimate, FailureKind, MeasuredBatch, Peak, PeakSource,
    RewardProgress, SampleAnswer, Samples, StepMetrics, TrainSummary,
};

use super::{ConvertError, checked, convert_enum, convert_struct, printable, size};

convert_enum!(FailureKind, Input, OutOfMemory, Diverged, Machine, Hung);
convert_enum!(PeakSource, Trainer, Driver);

/// Converts the source of a peak. A report without a peak has none.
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

/// Reads further metrics of a step.
fn printable_names(
    field: &str,
    extra: HashMap<String, f64>,
) -> Result<BTreeMap<String, f64>, ConvertError> {
    extra.into_iter().map(|(name, value)| Ok((printable(field, name)?, value))).collect()
}

convert_struct! {
    StepMetrics:
    step, loss, grad_norm, learning_rate, supervised_tokens, tokens_per_second, epoch,
    extra: printable_names,
}

convert_struct! { BestEvaluation: step, metric: printable, value }

convert_struct! { SampleAnswer: prompt, completion, reward, rewards, advantage }

convert_struct! { Samples: step, answers }

convert_struct! {
    RewardProgress: reward, reward_first, eval_reward, eval_reward_best, kl, completion_length,
}

convert_struct! {
    Estimate:
    weights: size, adapter: size, gradients: size, optimizer: size, activations: size,
    logits: size, workspace: size, runtime: size,
}

convert_struct! { MeasuredBatch: rows, tokens, estimate }

convert_struct! {
    TrainSummary:
    device: printable, steps, loss_first, loss_last, trainable_parameters, tokens,
    supervised_tokens, rows, rows_dropped, rows_truncated, seconds, tokens_per_second,
    seconds_to_first_step, seconds_waited_for_data, estimate, memory_bytes_peak,
    peak_source: source_or_trainer, merge_logit_difference, eval_loss_last, eval_metric, rewards,
    results, best, measured_batch, file_rows, fleetune_version: printable,
}
