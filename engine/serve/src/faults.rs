//! The faults of a GPU that end a server, or keep it from starting.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use fleetune_compute::gpu::fault::pending_fault;
use fleetune_compute::gpu::{Fault, Gpu};
use fleetune_compute::tensor::Device;
use fleetune_model::decode::{Decoder, Event, Request};
use fleetune_model::{EngineError, Model};
use fleetune_spec::BasicError;
use fleetune_spec::DecodeLimits;

/// Tokens of the trial, enough for the kernels of prompts.
const TRIAL_TOKENS: usize = 80;

#[derive(Default)]
pub(crate) struct Faults {
    gpu: Option<Arc<Gpu>>,
    pub(crate) ends_at_ban: AtomicBool,
    /// The error of the pass whose banned kernel ends the server.
    ban: OnceLock<String>,
}

impl Faults {
    pub(crate) fn of(device: Device) -> Self {
        match device {
            Device::Cpu => Self::default(),
            Device::Gpu(gpu) => Self { gpu: Some(gpu), ..Self::default() },
        }
    }

    /// Answers one request if kernels are banned, so that a base that needs them fails at its start.
    pub(crate) fn try_base(&self, model: &Model, limits: DecodeLimits) -> Result<(), EngineError> {
        if self.gpu.as_ref().is_none_or(|gpu| gpu.bans().is_empty()) {
            return Ok(());
        }
        let prompt = vec![0; limits.context_tokens.saturating_sub(2).clamp(1, TRIAL_TOKENS)];
        let request = Request { prompt, max_new_tokens: 2, ..Request::default() };
        Decoder::new(model, limits)?.run(model, [request], |_| Ok(()))
    }

    pub(crate) fn observe(&self, event: &Event) {
        // A request may fail by its own mistake meanwhile.
        if let Event::Failed(error) = event
            && matches!(error, EngineError::Basic(BasicError::Machine(_)))
            && self.ends_at_ban.load(Relaxed)
            && self.gpu.as_deref().and_then(pending_fault) == Some(Fault::Banned)
        {
            self.ban.get_or_init(|| error.to_string());
        }
    }

    /// Returns the error with which the server must end.
    pub(crate) fn fatal(&self) -> Option<EngineError> {
        let lasting = self.gpu.as_ref()?.health().err();
        lasting.or_else(|| self.ban.get().map(EngineError::machine))
    }
}
