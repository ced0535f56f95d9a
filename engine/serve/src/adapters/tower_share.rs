//! The part of the memory for adapters that the vision tower takes.
//!
//! The tower loads at the first image and stays, so a server that gets only text has all of that memory
//! for adapters, and no server exceeds its estimate. The tower computes one image at a time, so all
//! requests share the memory of the largest.

use std::sync::{Arc, Weak};

use tokio::sync::OwnedSemaphorePermit;

use crate::admission::Lease;

/// Memory of a tower.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TowerBytes {
    /// While it is idle.
    pub(crate) loaded: u64,
    /// While it computes the images of a request.
    pub(crate) running: u64,
}

#[derive(Default)]
pub(super) struct TowerShare {
    weights: Option<OwnedSemaphorePermit>,
    passes: Vec<OwnedSemaphorePermit>,
    /// Memory of the answers with images, which lives as long as they do.
    answers: Vec<Weak<Lease>>,
}

impl TowerShare {
    pub(super) fn units(&self) -> u32 {
        self.weights.iter().chain(&self.passes).map(|permit| permit.num_permits() as u32).sum()
    }

    pub(super) fn has_passes(&self) -> bool {
        !self.passes.is_empty()
    }

    /// Adds memory. Of the first, `loaded` units stay for good.
    pub(super) fn grow(&mut self, mut more: OwnedSemaphorePermit, loaded: u32) {
        if self.weights.is_none() {
            self.weights = more.split(more.num_permits().min(loaded as usize));
        }
        self.passes.push(more);
    }

    /// Keeps the memory for passes until `answer` is dropped.
    pub(super) fn keep_for(&mut self, answer: &Arc<Lease>) {
        self.answers.retain(|other| other.strong_count() > 0);
        self.answers.push(Arc::downgrade(answer));
    }

    /// Gives back the memory for passes, unless an answer needs it.
    pub(super) fn shrink(&mut self) {
        if self.answers.iter().all(|answer| answer.strong_count() == 0) {
            self.passes.clear();
        }
    }
}
