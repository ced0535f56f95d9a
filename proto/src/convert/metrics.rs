//! Conversions of metrics, run totals and failure causes.

use fleetune_shared::{
    BestEvaluation, ByteSize, FailureKind, MeasuredBatch, StepMetrics, TrainSummary,
};

use super::history::peak_source;
use super::{ConvertError, optional, printable, required};
use crate::v1;

super::convert_enum!(FailureKind, FailureKind, Input, OutOfMemory, Diverged, Machine, Hung);

impl From<StepMetrics> for v1::StepMetrics {
    fn from(m: StepMetrics) -> Self {
        Self {
            step: m.step,
            loss: m.loss,
            grad_norm: m.grad_norm,
            learning_rate: m.learning_rate,
            supervised_tokens: m.supervised_tokens,
            tokens_per_second: m.tokens_per_second,
            epoch: m.epoch,
            extra: m.extra.into_iter().collect(),
        }
    }
}

impl TryFrom<v1::StepMetrics> for StepMetrics {
    type Error = ConvertError;
    fn try_from(m: v1::StepMetrics) -> Result<Self, ConvertError> {
        Ok(Self {
            step: m.step,
            loss: m.loss,
            grad_norm: m.grad_norm,
            learning_rate: m.learning_rate,
            supervised_tokens: m.supervised_tokens,
            tokens_per_second: m.tokens_per_second,
            epoch: m.epoch,
            extra: m
                .extra
                .into_iter()
                .map(|(name, value)| Ok((printable("more", name)?, value)))
                .collect::<Result<_, _>>()?,
        })
    }
}

impl From<BestEvaluation> for v1::BestEvaluation {
    fn from(best: BestEvaluation) -> Self {
        let BestEvaluation { step, metric, value } = best;
        Self { step, metric, value }
    }
}

impl TryFrom<v1::BestEvaluation> for BestEvaluation {
    type Error = ConvertError;
    fn try_from(best: v1::BestEvaluation) -> Result<Self, ConvertError> {
        let v1::BestEvaluation { step, metric, value } = best;
        Ok(Self { step, metric: printable("metric", metric)?, value })
    }
}

impl From<MeasuredBatch> for v1::MeasuredBatch {
    fn from(ran: MeasuredBatch) -> Self {
        Self { rows: ran.rows, tokens: ran.tokens, estimate: Some(ran.estimate.into()) }
    }
}

impl TryFrom<v1::MeasuredBatch> for MeasuredBatch {
    type Error = ConvertError;
    fn try_from(ran: v1::MeasuredBatch) -> Result<Self, ConvertError> {
        let v1::MeasuredBatch { rows, tokens, estimate } = ran;
        Ok(Self { rows, tokens, estimate: required("estimate", estimate)? })
    }
}

impl From<TrainSummary> for v1::TrainSummary {
    fn from(s: TrainSummary) -> Self {
        Self {
            device: s.device,
            steps: s.steps,
            loss_first: s.loss_first,
            loss_last: s.loss_last,
            trainable_parameters: s.trainable_parameters,
            tokens: s.tokens,
            supervised_tokens: s.supervised_tokens,
            rows: s.rows,
            rows_dropped: s.rows_dropped,
            rows_truncated: s.rows_truncated,
            seconds: s.seconds,
            tokens_per_second: s.tokens_per_second,
            seconds_to_first_step: s.seconds_to_first_step,
            seconds_waited_for_data: s.seconds_waited_for_data,
            estimate: s.estimate.map(Into::into),
            memory_bytes_peak: s.memory_bytes_peak.0,
            peak_source: v1::PeakSource::from(s.peak_source).into(),
            merge_logit_difference: s.merge_logit_difference,
            eval_loss_last: s.eval_loss_last,
            eval_metric: s.eval_metric,
            rewards: s.rewards.map(Into::into),
            results: s.results.into_iter().collect(),
            best: s.best.map(Into::into),
            measured_batch: s.measured_batch.map(Into::into),
        }
    }
}

impl TryFrom<v1::TrainSummary> for TrainSummary {
    type Error = ConvertError;
    fn try_from(s: v1::TrainSummary) -> Result<Self, ConvertError> {
        Ok(Self {
            device: printable("device", s.device)?,
            steps: s.steps,
            loss_first: s.loss_first,
            loss_last: s.loss_last,
            trainable_parameters: s.trainable_parameters,
            tokens: s.tokens,
            supervised_tokens: s.supervised_tokens,
            rows: s.rows,
            rows_dropped: s.rows_dropped,
            rows_truncated: s.rows_truncated,
            seconds: s.seconds,
            tokens_per_second: s.tokens_per_second,
            seconds_to_first_step: s.seconds_to_first_step,
            seconds_waited_for_data: s.seconds_waited_for_data,
            estimate: optional("estimate", s.estimate)?,
            memory_bytes_peak: ByteSize(s.memory_bytes_peak),
            peak_source: peak_source(s.peak_source)?,
            merge_logit_difference: s.merge_logit_difference,
            eval_loss_last: s.eval_loss_last,
            eval_metric: s.eval_metric,
            rewards: s.rewards.map(Into::into),
            results: s.results.into_iter().collect(),
            best: optional("best", s.best)?,
            measured_batch: optional("measured_batch", s.measured_batch)?,
        })
    }
}
