//! Functions under their names of release 7ebb097.

use std::path::Path;
use std::sync::Arc;

use fleetune_compute::ops::Backend;
use fleetune_compute::tensor::Tensor;
use fleetune_data::MicroBatch;
use fleetune_spec::peft::AdapterLayout;
use fleetune_spec::recipe::Freeze;
use fleetune_spec::{AdapterConfig, ModelSpec};

use crate::adapter::Adapter;
use crate::tensor_file::TensorFile;
use crate::{Model, ModelFingerprint, Result, TokenLogps};

#[doc(hidden)]
impl Adapter {
    pub fn stranger_to(&self, model: &Path) -> Result<Option<String>> {
        self.base_mismatch_warning(model)
    }

    pub fn whole(&self) -> impl Iterator<Item = (&str, &Tensor)> {
        self.saved_modules()
    }

    pub fn fits(&self, spec: &ModelSpec) -> Result<AdapterLayout> {
        self.check_compatible(spec)
    }

    pub fn fresh(spec: &ModelSpec, config: AdapterConfig, seed: u64) -> Result<Self> {
        Self::initialize(spec, config, seed)
    }
}

#[doc(hidden)]
impl Model {
    pub fn train_some(&mut self, freeze: &Freeze) -> Result<()> {
        self.unfreeze_selected(freeze)
    }

    pub fn carry(&mut self, ops: Arc<dyn Backend>) -> Result<()> {
        self.move_to_device(ops)
    }

    pub fn packed(&self) -> impl Iterator<Item = &str> {
        self.quantized_names()
    }

    pub fn forward_backward_graded<T>(
        &mut self,
        batch: &MicroBatch,
        collisions: bool,
        objective: impl FnOnce(TokenLogps) -> Result<(T, Vec<f64>)>,
    ) -> Result<T> {
        self.forward_backward_logps(batch, collisions, objective)
    }

    pub fn score_answers(&mut self, weight: Option<Tensor>, seed: u64) -> Result<()> {
        self.add_score_head(weight, seed)
    }

    pub fn scores_answers(&self) -> bool {
        self.has_score_head()
    }
}

#[doc(hidden)]
impl ModelFingerprint {
    pub fn is(&self, other: &Self) -> bool {
        self.matches(other)
    }
}

#[doc(hidden)]
impl TensorFile {
    pub fn write_numbers<const N: usize>(
        &mut self,
        values: &[f32],
        bytes: impl Fn(f32) -> [u8; N],
    ) -> Result<()> {
        self.write_elements(values, bytes)
    }
}
