//! Parameters of a forward or backward pass.

use fleetune_compute::ops::{Backend, Rotary, Span};
use fleetune_shared::ModelSpec;

use crate::noise::DropoutState;

/// Parameters of a forward or backward pass, shared by all blocks.
pub(crate) struct ForwardContext<'a> {
    pub(crate) ops: &'a dyn Backend,
    pub(crate) spec: &'a ModelSpec,
    /// Seed of dropout; `None` disables dropout.
    pub(crate) noise: Option<DropoutState>,
    pub(crate) rotary: Rotary,
    /// RoPE angles of sliding-window layers, if different.
    pub(crate) local_rotary: Option<Rotary>,
    pub(crate) spans: Vec<Span>,
}

impl ForwardContext<'_> {
    pub(crate) fn rotary(&self, local: bool) -> &Rotary {
        self.local_rotary.as_ref().filter(|_| local).unwrap_or(&self.rotary)
    }
}
