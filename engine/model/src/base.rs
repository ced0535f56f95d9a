//! Weights of a base model, by module. Layers refer to them by [`ModuleId`], and so does an
//! [`AdapterSet`](crate::adapter::set::AdapterSet), which leaves them as they are.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use fleetune_compute::ops::Backend;
use fleetune_compute::ops::cuda::streamed::StreamedBlock;
use fleetune_compute::tensor::slices::view;
use fleetune_compute::tensor::{Device, Tensor};
pub(crate) use fleetune_spec::model_spec::ModuleId;
use fleetune_spec::model_spec::ModuleRole;

use crate::Result;
use crate::trainable::Parameter;

/// Tensors of one module.
#[derive(Debug)]
pub(crate) struct Module {
    pub(crate) role: ModuleRole,
    pub(crate) weight: Parameter,
    /// `[out]`.
    pub(crate) bias: Option<Parameter>,
    /// Part of the weight in the files that training moved into a LoRA pair.
    pub(crate) removed: Option<InitialLora>,
    /// Copy of a buffer of one element, so that no pass waits for a GPU to deliver it.
    pub(crate) number: Option<f32>,
    /// Block with which the weight comes from host memory, if it does. See [`Self::fetch`].
    pub(crate) streamed: Option<Arc<StreamedBlock>>,
    /// See [`Self::row_squares`].
    squares: OnceLock<Tensor>,
}

/// Initial LoRA pair of PiSSA or OLoRA. The reduced weight and `scaling · b · a` add up to the
/// original weight.
#[derive(Debug)]
pub(crate) struct InitialLora {
    /// `[r, in]`.
    pub(crate) a: Tensor,
    /// `[out, r]`.
    pub(crate) b: Tensor,
    pub(crate) scaling: f64,
}

impl Module {
    pub(crate) fn new(role: ModuleRole, weight: Parameter, bias: Option<Parameter>) -> Self {
        Self {
            role,
            weight,
            bias,
            removed: None,
            number: None,
            streamed: None,
            squares: OnceLock::new(),
        }
    }

    /// Makes a streamed weight readable, until a module of another block is fetched.
    pub(crate) fn fetch(&self) -> Result<()> {
        // Builds for tests poison the slot between blocks.
        self.streamed.as_ref().map_or(Ok(()), |block| block.fetch(cfg!(debug_assertions)))
    }

    /// Sets [`Self::number`] if the module is such a buffer.
    pub(crate) fn with_number(mut self) -> Result<Self> {
        if self.role == ModuleRole::Buffer && self.weight.weight().dims() == [1] {
            self.number = Some(view(self.weight.value())?[0]);
        }
        Ok(self)
    }

    /// Returns whether it is a linear layer or the head.
    pub(crate) fn is_linear(&self) -> bool {
        matches!(self.role, ModuleRole::Linear | ModuleRole::Head)
    }

    /// Iterates mutably over weight and bias.
    pub(crate) fn parameters_mut(&mut self) -> impl Iterator<Item = &mut Parameter> {
        std::iter::once(&mut self.weight).chain(&mut self.bias)
    }

    /// Returns its name in the model, such as `model.layers.0.self_attn.q_proj`.
    pub(crate) fn name(&self) -> &str {
        self.weight.name().trim_end_matches(".weight")
    }

    /// Returns the squared norms of the rows of a frozen matrix, f64 `[out]` on the CPU. They are
    /// computed once for all DoRA adapters.
    pub(crate) fn row_squares(&self, ops: &dyn Backend) -> Result<Tensor> {
        if let Some(squares) = self.squares.get() {
            return Ok(squares.clone());
        }
        let squares = self.weight.row_squares(ops)?;
        let squares = Tensor::from_slice(&squares, squares.len(), &Device::Cpu)?;
        Ok(self.squares.get_or_init(|| squares).clone())
    }

    /// Replaces a frozen weight by an f32 tensor.
    pub(crate) fn replace(&mut self, value: Tensor) {
        self.weight.replace(value);
        self.squares.take();
    }
}

/// All modules of a base, in the order of their ids. A head that is tied to the embedding has an
/// id and no module.
#[derive(Debug, Default)]
pub(crate) struct Base {
    pub(crate) modules: Vec<Module>,
}

impl Base {
    /// Returns the same tensors as frozen ones, without a copy.
    pub(crate) fn shared(&self) -> Self {
        let frozen = |parameter: &Parameter| parameter.frozen_as(parameter.name());
        let share = |module: &Module| Module {
            number: module.number,
            streamed: module.streamed.clone(),
            ..Module::new(module.role, frozen(&module.weight), module.bias.as_ref().map(frozen))
        };
        Self { modules: self.modules.iter().map(share).collect() }
    }

    /// Makes the weights of a block readable, whose modules have these numbers.
    pub(crate) fn fetch(&self, ids: Range<usize>) -> Result<()> {
        self.modules.iter().take(ids.end).skip(ids.start).try_for_each(Module::fetch)
    }

    /// Returns whether `id` is that of a tied head.
    pub(crate) fn is_tied(&self, id: ModuleId) -> bool {
        id.0 == self.modules.len()
    }

    /// Returns the module that computes `id`: the embedding for a tied head.
    pub(crate) fn get(&self, id: ModuleId) -> &Module {
        &self.modules[self.owner(id).0]
    }

    /// Returns [`Self::get`] mutably.
    pub(crate) fn get_mut(&mut self, id: ModuleId) -> &mut Module {
        let owner = self.owner(id);
        &mut self.modules[owner.0]
    }

    fn owner(&self, id: ModuleId) -> ModuleId {
        if self.is_tied(id) { ModuleId::EMBEDDING } else { id }
    }

    /// Iterates mutably over all weights and biases that can be trained.
    pub(crate) fn parameters_mut(&mut self) -> impl Iterator<Item = &mut Parameter> {
        let modules = self.modules.iter_mut().filter(|module| module.role != ModuleRole::Buffer);
        modules.flat_map(Module::parameters_mut)
    }

    /// Moves all tensors but frozen tables to the device of `ops`.
    pub(crate) fn move_to_device(&mut self, ops: &dyn Backend) -> Result<()> {
        let moves = |it: &&mut Module| it.role != ModuleRole::Table || it.weight.trained();
        for parameter in self.modules.iter_mut().filter(moves).flat_map(Module::parameters_mut) {
            parameter.move_to_device(ops)?;
        }
        for InitialLora { a, b, .. } in self.modules.iter_mut().flat_map(|it| &mut it.removed) {
            *a = a.to_device(&ops.device())?;
            *b = b.to_device(&ops.device())?;
        }
        Ok(())
    }
}
