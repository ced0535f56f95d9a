//! Head of a reward model: one score per example, computed from its last token (transformers'
//! `ForSequenceClassification` with one label; PEFT has `score` among its `modules_to_save`).

use fleetune_compute::ops::Output;
use fleetune_compute::quant::Weight;
use fleetune_compute::tensor::slices::view;
use fleetune_compute::tensor::{DType, Device, Tensor};
use fleetune_data::MicroBatch;
use fleetune_data::batch::TokenBatch;
use fleetune_spec::ModelSpec;
use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::SeedableRng;

use super::{Model, random};
use crate::context::ForwardContext;
use crate::trainable::{Parameter, Trainable};
use crate::{EngineError, Result};

/// Standard deviation of a new score's weights, the default of transformers.
const DEVIATION: f64 = 0.02;
/// Random stream that no layer of an adapter uses.
const STREAM: u64 = u64::MAX;

/// Checks that `weight` gives one score on a model.
///
/// # Errors
/// [`EngineError::input`] if it has another shape than `[1, H]`.
pub fn check_score(weight: &Tensor, spec: &ModelSpec) -> Result<()> {
    let width = spec.hidden_size;
    if weight.dims() == [1, width] {
        return Ok(());
    }
    Err(EngineError::input(format!(
        "adapter: `score` is {:?}, the model's is [1, {width}]; was it trained on another base?",
        weight.dims()
    )))
}

impl Model {
    /// Adds a trainable score: `weight` (`[1, H]`), or random values drawn from `seed`. Other
    /// trainable parameters stay trainable, except the language model's head, which is no longer
    /// used.
    ///
    /// # Errors
    /// If `weight` has another shape.
    pub fn add_score_head(&mut self, weight: Option<Tensor>, seed: u64) -> Result<()> {
        let weight = self.score_weight(weight, seed)?;
        let has_adapter = self.trainables().any(|t| t.name.starts_with("base_model."));
        let name = if has_adapter { "base_model.model.score.weight" } else { "score.weight" };
        if !self.parameters.base.is_tied(self.head.0) {
            self.parameters.base.get_mut(self.head.0).parameters_mut().for_each(Parameter::freeze);
        }
        // An adapter that was attached to the language model may have a copy.
        self.parameters.adapter.modules[self.head.0.0].bias = None;
        self.parameters.adapter.score = Some(Trainable::new(name, weight));
        Ok(())
    }

    /// Checks the weight of a score, or draws one from `seed`.
    pub(super) fn score_weight(&self, weight: Option<Tensor>, seed: u64) -> Result<Tensor> {
        let width = self.spec.hidden_size;
        Ok(match weight {
            Some(weight) => check_score(&weight, &self.spec).map(|()| weight)?,
            None => {
                let mut rng = ChaCha12Rng::seed_from_u64(seed);
                rng.set_stream(STREAM);
                let elements = (0..width).map(|_| (random::normal(&mut rng) * DEVIATION) as f32);
                Tensor::from_vec(elements.collect::<Vec<f32>>(), (1, width), &Device::Cpu)?
            }
        })
    }

    /// Returns whether the model has a score.
    #[must_use]
    pub fn has_score_head(&self) -> bool {
        self.parameters.adapter.score.is_some()
    }

    fn scored(&self, normed: &Tensor) -> Result<Vec<f64>> {
        let Some(score) = &self.parameters.adapter.score else {
            return Err(EngineError::internal("the model has no score"));
        };
        let weight = Weight::F32(score.value.clone());
        let scores = self.ops.linear(normed, &weight, None, Output::F32)?;
        Ok(view(&scores)?.iter().map(|score| f64::from(*score)).collect())
    }

    /// Returns the score at each of the positions `rows` of the batch, as a value model does.
    ///
    /// # Errors
    /// As [`Model::forward_backward_losses`]; [`crate::EngineError::internal`] for a model without a score.
    pub fn scores_at(&self, batch: &TokenBatch, rows: &[u32]) -> Result<Vec<f64>> {
        self.check(batch)?;
        let x = self.hidden(self.active(), batch)?;
        let x = self.ops.gather(&x, rows)?;
        let (normed, _) = self.norm.forward(self.ops.as_ref(), self.active(), &x)?;
        self.scored(&normed)
    }

    /// Computes [`Self::scores_at`] and passes them to `objective`, which returns its result
    /// and the gradient of each score. Adds the resulting gradients to those of all trainable
    /// parameters.
    ///
    /// # Errors
    /// As [`Self::scores_at`], and errors of `objective`.
    pub fn forward_backward_scored_at<T>(
        &mut self,
        batch: &TokenBatch,
        rows: &[u32],
        objective: impl FnOnce(&[f64]) -> Result<(T, Vec<f64>)>,
    ) -> Result<T> {
        let head = |model: &mut Self, pass: &ForwardContext<'_>, x: &Tensor| {
            let ForwardContext { ops, .. } = *pass;
            let dx = Tensor::zeros(x.shape(), DType::F32, &x.device())?;
            let x = ops.gather(x, rows)?;
            let (normed, rstd) = model.norm.forward(ops, model.parameters.weights(), &x)?;
            let (answer, dscores) = objective(&model.scored(&normed)?)?;
            let dscores: Vec<f32> = dscores.into_iter().map(|d| d as f32).collect();
            let dscores = Tensor::from_vec(dscores, (rows.len(), 1), &x.device())?;
            if let Some(score) = &mut model.parameters.adapter.score {
                let dnormed = ops.project_dx(&dscores, &score.value)?;
                score.accumulate(ops, ops.project_dw(&dscores, &normed)?)?;
                let parameters = &mut model.parameters;
                let dx_rows = model.norm.backward(ops, parameters, &dnormed, &x, rstd.as_ref())?;
                ops.scatter_add(&dx, rows, &dx_rows)?;
            }
            Ok((answer, dx))
        };
        self.forward_backward_with(batch, head)
    }
}

/// Returns the position of the last token of each example.
pub fn last_tokens(batch: &MicroBatch) -> Vec<u32> {
    batch.cu_seqlens.iter().skip(1).map(|end| (end - 1) as u32).collect()
}
