//! Choice of experts, and the load-balancing loss.

use fleetune_compute::ops::{self, Backend, Routes};
use fleetune_compute::tensor::{DType, Tensor};
use fleetune_spec::RoutingRule;

use crate::Result;
use crate::base::ModuleId;
use crate::parameters::{Parameters, Weights};

/// See [`Op::Route`](fleetune_spec::model_spec::graph::op::Op::Route).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Router {
    pub(crate) rule: RoutingRule,
    pub(crate) bias: Option<ModuleId>,
    pub(crate) scales: Option<ModuleId>,
}

impl Router {
    fn with_vectors(self, weights: Weights<'_>) -> ops::Router<'_> {
        let vector = |id| weights.get(id).weight.value();
        ops::Router::new(self.rule, self.bias.map(vector), self.scales.map(vector))
    }

    /// Routes the tokens by `logits` (`[T, E]`). Also returns the weights of the routed rows, f32 `[T·k, 1]`.
    pub(crate) fn forward(
        self,
        ops: &dyn Backend,
        weights: Weights<'_>,
        logits: &Tensor,
    ) -> Result<(Routes, Tensor)> {
        Routes::new(ops, self.with_vectors(weights), logits)
    }

    /// Returns the gradient of the logits from that of the weights, and adds to that of trainable scales.
    pub(crate) fn backward(
        self,
        ops: &dyn Backend,
        parameters: &mut Parameters,
        routing: &Routes,
        logits: &Tensor,
        dy: &Tensor,
        balance: Option<&Tensor>,
    ) -> Result<Tensor> {
        let router = self.with_vectors(parameters.weights());
        let (dlogits, dscales) = routing.backward(router, logits, dy, balance)?;
        let scales = self.scales.and_then(|id| parameters.get_mut(id).weight.trained_mut());
        if let Some((scales, dscales)) = scales.zip(dscales) {
            scales.accumulate(ops, dscales)?;
        }
        Ok(dlogits)
    }
}

/// Use of the experts by all routers of a pass, for the load-balancing loss (arXiv 2101.03961) as
/// transformers' `load_balancing_loss_func` computes it.
#[derive(Debug, Default)]
pub(crate) struct ExpertLoad {
    /// Tokens, counted once for each router.
    rows: usize,
    /// Choices and summed probability of each expert, f64 `[E, 2]` on the device of the pass.
    sums: Option<Tensor>,
}

impl ExpertLoad {
    /// Counts the choices of one router.
    pub(crate) fn add(&mut self, logits: &Tensor, routing: &Routes) -> Result<()> {
        let (tokens, experts) = logits.dims2()?;
        self.rows += tokens;
        let zeros = || Tensor::zeros((experts, 2), DType::F64, &logits.device());
        let sums = self.sums.take().map_or_else(zeros, Ok)?;
        routing.add_load(logits, self.sums.insert(sums))
    }

    /// Returns the loss `E · Σₑ (choices of e per token) · (mean probability of e)`, and `weight` times its
    /// gradient for one token's probability of each expert. Waits for the device if a router was counted.
    pub(crate) fn finish(self, weight: f64) -> Result<(f64, Option<Tensor>)> {
        let Some(sums) = self.sums else { return Ok((0.0, None)) };
        let numbers: Vec<f64> = sums.flatten_all()?.to_vec1()?;
        let experts = numbers.as_chunks().0;
        let factor = experts.len() as f64 / (self.rows as f64).powi(2);
        let loss = experts.iter().map(|[choices, sum]| factor * choices * sum).sum();
        let gradient = experts.iter().map(|[choices, _]| (factor * choices * weight) as f32);
        Ok((loss, Some(Tensor::from_vec(gradient.collect(), experts.len(), &sums.device())?)))
    }
}
