//! A model with the adapter that answers for it. Generators and evaluations compute through it.

use std::sync::Arc;

use fleetune_compute::open_backend;
use fleetune_compute::ops::Backend;
use fleetune_compute::ops::int8::Products;
use fleetune_data::Row;
use fleetune_data::batch::{TokenBatch, TokenRow};
use fleetune_spec::recipe::{Dtype, Quantization};
use fleetune_spec::{Device, ModelSpec};

use super::codec::TextCodec;
use super::sample::Settings;
use crate::adapter::Adapter;
use crate::adapter::set::AdapterSet;
use crate::decode::{Request, ResidentAdapter};
use crate::decoder::check_batch;
use crate::images::LatestRows;
use crate::parameters::Weights;
use crate::{EngineError, Model, Result};

/// Log-likelihood of a text.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Likelihood {
    /// Sum over all tokens, in nats.
    pub sum: f64,
    /// Number of tokens.
    pub tokens: usize,
}

/// Adapter that is ready for likelihoods and for decoding, and leaves its base unchanged.
pub struct LoadedAdapter {
    set: AdapterSet,
    resident: Arc<ResidentAdapter>,
}

impl LoadedAdapter {
    /// Moves `adapter` to the device of `model`.
    ///
    /// # Errors
    /// As [`ResidentAdapter::new`].
    pub fn new(model: &Model, adapter: Adapter) -> Result<Self> {
        let mut set = model.detached(adapter)?;
        set.move_to_device(model.ops.as_ref())?;
        Ok(Self { resident: Arc::new(ResidentAdapter::of(model, &set)?), set })
    }
}

/// Weights that answer.
#[derive(Clone, Copy)]
pub struct AdaptedModel<'a> {
    pub model: &'a Model,
    /// `None` for the model as it is, with an adapter that is attached to it.
    pub adapter: Option<&'a LoadedAdapter>,
}

impl AdaptedModel<'_> {
    /// Returns the shape of the model, with the vocabulary of the adapter.
    #[must_use]
    pub fn spec(self) -> ModelSpec {
        ModelSpec { vocab_size: self.vocab_size(), ..self.model.spec().clone() }
    }

    fn vocab_size(self) -> usize {
        self.adapter.map_or(self.model.spec().vocab_size, |it| it.resident.vocab_size())
    }

    /// Returns the request for an answer that ends at the stop tokens of `codec`.
    #[must_use]
    pub fn request(self, prompt: Vec<u32>, settings: &Settings, codec: &TextCodec) -> Request {
        Request {
            prompt,
            adapter: self.adapter.map(|adapter| adapter.resident.clone()),
            sampling: settings.sampling(),
            max_new_tokens: settings.max_new_tokens,
            stop_ids: [&settings.stop_ids, codec.stop_ids()].concat(),
            ..Request::default()
        }
    }

    /// Returns the log-likelihood of the labelled tokens of each row, such as the choices of a question,
    /// by the pass of training.
    ///
    /// Neighbouring rows share a pass, and their common prompt, while it computes at most `pass_tokens`. A row
    /// with images has a pass of its own, and the tower runs once for neighbours with the same images.
    pub fn log_likelihoods(
        self,
        mut rows: &[TokenRow],
        pass_tokens: usize,
    ) -> Result<Vec<Likelihood>> {
        let (spec, active) = (self.model.spec(), self.model.active());
        rows.iter().try_for_each(|row| Likelihood::check(row, spec))?;
        let adapter = self.adapter.map(|adapter| &adapter.set).or(active.adapter);
        let head_rows = self.adapter.map_or(spec.head_rows(), |it| it.resident.head_rows());
        let (mut latest, mut all) = (LatestRows::default(), Vec::with_capacity(rows.len()));
        while !rows.is_empty() {
            let batch = TokenBatch::of_first(rows, spec.shares_prefixes(), pass_tokens);
            check_batch(&batch, head_rows)?;
            let logps = self.model.logps(
                &mut latest,
                Weights { adapter, ..active },
                Products::Float,
                &batch,
                false,
            )?;
            let mut logps = logps.logps.into_iter();
            for tokens in batch.supervised_each() {
                all.push(Likelihood { sum: logps.by_ref().take(tokens).sum(), tokens });
            }
            rows = &rows[batch.examples().count()..];
        }
        Ok(all)
    }
}

impl Likelihood {
    /// Checks that a model can measure a row.
    ///
    /// # Errors
    /// A row that is longer than the model's context or has no labelled token.
    pub fn check(row: &Row, spec: &ModelSpec) -> Result<()> {
        let (found, limit) = (row.input_ids.len(), spec.max_position_embeddings);
        if found > limit {
            return Err(EngineError::input(format!(
                "a text of {found} tokens or more, the model's context is {limit}; shorten it"
            )));
        }
        if row.supervised() == 0 {
            return Err(EngineError::input(
                "nothing to measure: no token of a text or an answer follows another; leave the row out",
            ));
        }
        Ok(())
    }
}

/// Opens `device` for a base in the format `how`. Without one, only a GPU computes in bf16.
///
/// # Errors
/// If the device cannot be used.
pub fn decoding_backend(device: Device, how: Option<Quantization>) -> Result<Arc<dyn Backend>> {
    let activations = match (how, device) {
        (Some(how), _) => how.activations(),
        (None, Device::Cpu) => Dtype::Float32,
        (None, Device::Cuda) => Dtype::Bfloat16,
    };
    open_backend(device, 0, activations)
}
