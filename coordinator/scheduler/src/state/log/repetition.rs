//! Requests that arrive again, because their sender did not get the reply.

use fleetune_shared::RequestId;

use crate::state::effect::{Outcome, done};
use crate::state::{Command, Entry, Receipt, Reply, State};

impl Entry {
    /// Returns an entry that is applied only if no earlier one had the key of `receipt`.
    #[must_use]
    pub fn once(self, receipt: Option<Receipt>) -> Self {
        Self { receipt, ..self }
    }
}

impl State {
    /// Returns the receipt of a recent request that was applied.
    #[must_use]
    pub fn receipt(&self, key: &str) -> Option<&Receipt> {
        self.receipts.get(key)
    }

    /// Returns the reply that a submission of jobs, a sweep or a pipeline has had before.
    #[must_use]
    pub fn earlier_reply(&self, command: &Command) -> Option<Reply> {
        let jobs = |id: &RequestId| Some(self.requests.get(id)?.to_vec());
        match command {
            Command::Submit { request, .. } | Command::Resume { request, .. } => {
                jobs(request).map(Reply::Submitted)
            }
            Command::StartSweep { request, .. } => {
                self.index.sweep_groups.submitted_by(request).map(Reply::Sweep)
            }
            Command::StartPipeline { request, .. } => {
                self.index.pipeline_groups.submitted_by(request).map(Reply::Pipeline)
            }
            _ => None,
        }
    }

    /// Applies an entry unless its request has a receipt. A refused request gets none.
    pub(in crate::state) fn transition_once(&mut self, mut entry: Entry) -> Outcome {
        let Some(receipt) = entry.receipt.take() else { return self.transition(entry) };
        if self.receipts.has(&receipt) {
            return done(Vec::new());
        }
        self.transition(entry).inspect(|_| self.receipts.add(receipt))
    }
}
