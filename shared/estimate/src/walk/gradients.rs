//! The gradients of values that exist at a moment of a backward pass.

use fleetune_shared::model_spec::graph::ValueId;

/// A gradient that may have several owners, because both terms of a sum share one.
struct Buffer {
    elements: u64,
    /// Bytes per element.
    number: u64,
    owners: usize,
}

/// One owner's hold on a gradient.
#[must_use]
pub(super) struct Gradient(usize);

#[derive(Default)]
pub(super) struct Gradients {
    buffers: Vec<Buffer>,
    /// Gradients by [`ValueId`].
    sums: Vec<Option<Gradient>>,
    wanted: Vec<bool>,
    bytes: u64,
}

impl Gradients {
    /// Starts a pass that computes the gradients of the `wanted` values.
    pub(super) fn new(wanted: Vec<bool>) -> Self {
        Self { sums: wanted.iter().map(|_| None).collect(), wanted, ..Self::default() }
    }

    /// Returns the bytes of all gradients.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn wants(&self, id: ValueId) -> bool {
        self.wanted[id.0]
    }

    /// Returns the bytes per element of a gradient.
    pub(super) fn number(&self, gradient: &Gradient) -> u64 {
        self.buffers[gradient.0].number
    }

    pub(super) fn allocate(&mut self, elements: u64, number: u64) -> Gradient {
        self.bytes += elements * number;
        self.buffers.push(Buffer { elements, number, owners: 1 });
        Gradient(self.buffers.len() - 1)
    }

    pub(super) fn share(&mut self, gradient: &Gradient) -> Gradient {
        self.buffers[gradient.0].owners += 1;
        Gradient(gradient.0)
    }

    pub(super) fn release(&mut self, gradient: Gradient) {
        let buffer = &mut self.buffers[gradient.0];
        buffer.owners -= 1;
        if buffer.owners == 0 {
            self.bytes -= buffer.elements * buffer.number;
        }
    }

    /// Returns a gradient that may be changed: this one, or a copy if it is shared.
    pub(super) fn owned(&mut self, gradient: Gradient) -> Gradient {
        let Buffer { elements, number, .. } = self.buffers[gradient.0];
        self.release(gradient);
        self.allocate(elements, number)
    }

    pub(super) fn take(&mut self, id: ValueId) -> Option<Gradient> {
        self.sums[id.0].take()
    }

    /// Makes `gradient` that of `id`, which has none, or frees it if none is wanted.
    pub(super) fn put(&mut self, id: ValueId, gradient: Gradient) {
        if self.wants(id) { self.sums[id.0] = Some(gradient) } else { self.release(gradient) }
    }
}
