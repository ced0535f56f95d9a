//! Weights of a base model, by module. Layers refer to them by [`ModuleId`], and so does an
//! [`AdapterSet`](crate::adapter::set::AdapterSet), which leaves them as they are.

use std::sync::OnceLock;

use fleetune_compute::ops::Backend;
use fleetune_compute::tensor::{Device, Tensor};

use crate::Result;
use crate::trainable::Parameter;

/// Number of a module. The embedding comes first, then the norms and the linear layers of each
/// block, the final norm and the head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ModuleId(pub(crate) usize);

impl ModuleId {
    pub(crate) const EMBEDDING: Self = Self(0);
}

/// What a module computes with its weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ModuleKind {
    /// `[V, H]`.
    Embedding,
    /// `[n]`.
    Norm,
    /// `[out, in]`.
    Linear,
}

/// Tensors of one module.
#[derive(Debug)]
pub(crate) struct Module {
    pub(crate) kind: ModuleKind,
    pub(crate) weight: Parameter,
    /// `[out]`.
    pub(crate) bias: Option<Parameter>,
    /// Part of the weight in the files that training moved into a LoRA pair.
    pub(crate) removed: Option<InitialLora>,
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
    pub(crate) fn new(kind: ModuleKind, weight: Parameter, bias: Option<Parameter>) -> Self {
        Self { kind, weight, bias, removed: None, squares: OnceLock::new() }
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
    /// Returns the id that the next module gets.
    pub(crate) fn next_id(&self) -> ModuleId {
        ModuleId(self.modules.len())
    }

    pub(crate) fn push(&mut self, module: Module) -> ModuleId {
        let id = self.next_id();
        self.modules.push(module);
        id
    }

    /// Returns whether `id` is that of a tied head.
    pub(crate) fn is_tied(&self, id: ModuleId) -> bool {
        id == self.next_id()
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

    /// Iterates mutably over all weights and biases.
    pub(crate) fn parameters_mut(&mut self) -> impl Iterator<Item = &mut Parameter> {
        let modules = self.modules.iter_mut();
        modules.flat_map(|module| std::iter::once(&mut module.weight).chain(&mut module.bias))
    }

    /// Moves all tensors to the device of `ops`.
    pub(crate) fn move_to_device(&mut self, ops: &dyn Backend) -> Result<()> {
        self.parameters_mut().try_for_each(|parameter| parameter.move_to_device(ops))?;
        for InitialLora { a, b, .. } in self.modules.iter_mut().flat_map(|it| &mut it.removed) {
            *a = a.to_device(&ops.device())?;
            *b = b.to_device(&ops.device())?;
        }
        Ok(())
    }
}
