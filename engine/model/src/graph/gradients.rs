//! The gradients of a backward pass that exist at the moment.

use std::rc::Rc;

use fleetune_compute::ops::Backend;
use fleetune_compute::tensor::Tensor;
use fleetune_spec::model_spec::graph::ValueId;

use crate::Result;

/// A gradient, f32 or bf16. Both terms of a sum share one, so it is copied only if one of them changes it.
pub(super) type Gradient = Rc<Tensor>;

/// Returns a gradient in memory that may be changed.
pub(super) fn owned(gradient: Gradient) -> Result<Tensor> {
    Rc::try_unwrap(gradient).or_else(|shared| shared.copy())
}

/// Gradients by [`ValueId`].
#[derive(Debug)]
pub(super) struct Gradients {
    sums: Vec<Option<Gradient>>,
    wanted: Vec<bool>,
}

impl Gradients {
    /// Starts a pass that computes the gradients of the `wanted` values.
    pub(super) fn new(wanted: Vec<bool>) -> Self {
        Self { sums: vec![None; wanted.len()], wanted }
    }

    pub(super) fn wants(&self, id: ValueId) -> bool {
        self.wanted[id.0]
    }

    /// Returns the sum so far, in memory that must not be changed.
    pub(super) fn get(&self, id: ValueId) -> Option<Tensor> {
        self.sums[id.0].as_deref().cloned()
    }

    pub(super) fn take(&mut self, id: ValueId) -> Option<Gradient> {
        self.sums[id.0].take()
    }

    /// Takes the sum so far, for an operation that adds to it in place.
    pub(super) fn take_owned(&mut self, id: ValueId) -> Result<Option<Tensor>> {
        self.take(id).map(owned).transpose()
    }

    /// Returns [`Self::take_owned`], or zeros like the value `x` if there is no sum yet.
    pub(super) fn take_or_zeros(&mut self, id: ValueId, x: &Tensor) -> Result<Tensor> {
        self.take(id).map_or_else(|| x.zeros_like(), owned)
    }

    /// Adds `term` to the gradient of `id`, if that is wanted.
    pub(super) fn add(
        &mut self,
        ops: &dyn Backend,
        id: ValueId,
        term: impl Into<Gradient>,
    ) -> Result<()> {
        if !self.wants(id) {
            return Ok(());
        }
        let term = term.into();
        self.sums[id.0] = Some(match self.take_owned(id)? {
            None => term,
            Some(sum) => {
                ops.add(&sum, &term)?;
                Rc::new(sum)
            }
        });
        Ok(())
    }
}
