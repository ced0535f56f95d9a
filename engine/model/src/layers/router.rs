//! Choice of experts, on the host, and the load-balancing loss.

use fleetune_compute::ops::{Backend, Routing};
use fleetune_compute::tensor::{DType, Tensor};
use fleetune_spec::RoutingRule;

use crate::Result;
use crate::base::ModuleId;
use crate::parameters::{Parameters, Weights};

/// See [`Op::Route`](fleetune_spec::model_spec::graph::Op::Route).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Router {
    pub(crate) rule: RoutingRule,
    pub(crate) bias: Option<ModuleId>,
    pub(crate) scales: Option<ModuleId>,
}

/// Returns the elements of a tensor of any device and dtype.
fn numbers(tensor: &Tensor) -> Result<Vec<f32>> {
    tensor.to_dtype(DType::F32)?.flatten_all()?.to_vec1()
}

fn vector(weights: Weights<'_>, id: Option<ModuleId>) -> Result<Option<Vec<f32>>> {
    id.map(|id| numbers(weights.get(id).weight.value())).transpose()
}

/// Multiplies the number of each routed row by the scale of its expert.
fn scale_rows(routing: &Routing, scales: Option<&[f32]>, mut rows: Vec<f32>) -> Vec<f32> {
    for (group, scale) in routing.groups.iter().zip(scales.into_iter().flatten()) {
        rows[group.clone()].iter_mut().for_each(|number| *number *= scale);
    }
    rows
}

impl Router {
    /// Routes the tokens by `logits` (`[T, E]`). Also returns the weights of the routed rows, f32 `[T·k, 1]`.
    pub(crate) fn forward(
        self,
        weights: Weights<'_>,
        logits: &Tensor,
    ) -> Result<(Routing, Tensor)> {
        let routing =
            Routing::new(&self.rule, &numbers(logits)?, vector(weights, self.bias)?.as_deref());
        let rows =
            scale_rows(&routing, vector(weights, self.scales)?.as_deref(), routing.weights.clone());
        let rows = Tensor::from_vec(rows, (routing.weights.len(), 1), &logits.device())?;
        Ok((routing, rows))
    }

    /// Returns the gradient of the logits from that of the weights, and adds to that of trainable scales.
    pub(crate) fn backward(
        self,
        ops: &dyn Backend,
        parameters: &mut Parameters,
        routing: &Routing,
        logits: &Tensor,
        dy: &Tensor,
        balance: Option<&[f32]>,
    ) -> Result<Tensor> {
        let (dy, device) = (numbers(dy)?, logits.device());
        if let Some(scales) = self.scales.and_then(|id| parameters.get_mut(id).weight.trained_mut())
        {
            let sums = routing
                .groups
                .iter()
                .map(|rows| rows.clone().map(|row| dy[row] * routing.weights[row]).sum::<f32>());
            scales
                .accumulate(ops, Tensor::from_vec(sums.collect(), self.rule.experts, &device)?)?;
        }
        let dweights =
            scale_rows(routing, vector(parameters.weights(), self.scales)?.as_deref(), dy);
        let dlogits = routing.backward(&self.rule, &numbers(logits)?, &dweights, balance);
        Tensor::from_vec(dlogits, logits.shape(), &device)
    }
}

/// Use of the experts by all routers of a pass, for the load-balancing loss (arXiv 2101.03961) as
/// transformers' `load_balancing_loss_func` computes it.
#[derive(Debug, Default)]
pub(crate) struct ExpertLoad {
    /// Tokens, counted once for each router.
    rows: usize,
    /// Choices and summed probability of each expert.
    experts: Vec<(usize, f64)>,
}

impl ExpertLoad {
    /// Counts the choices of one router.
    pub(crate) fn add(&mut self, logits: &Tensor, routing: &Routing) -> Result<()> {
        self.rows += logits.dim(0)?;
        self.experts.resize(routing.groups.len(), (0, 0.0));
        let sums = Routing::probability_sums(&numbers(logits)?, self.experts.len());
        for (expert, (rows, sum)) in self.experts.iter_mut().zip(routing.groups.iter().zip(sums)) {
            *expert = (expert.0 + rows.len(), expert.1 + sum);
        }
        Ok(())
    }

    /// Iterates over the gradient of the loss for one token's probability of each expert.
    pub(crate) fn gradient(&self) -> impl Iterator<Item = f64> {
        let factor = self.experts.len() as f64 / (self.rows as f64).powi(2);
        self.experts.iter().map(move |(choices, _)| factor * *choices as f64)
    }

    /// Returns `E · Σₑ (choices of e per token) · (mean probability of e)`.
    pub(crate) fn loss(&self) -> f64 {
        self.gradient().zip(&self.experts).map(|(factor, (_, sum))| factor * sum).sum()
    }
}
