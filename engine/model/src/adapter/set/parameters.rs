//! A base together with one adapter, as the layers read and train them.

use std::ops::Range;

use fleetune_compute::ops::int8::Products;
use fleetune_spec::model_spec::ModuleRole;

use crate::adapter::set::{AdapterLayer, AdapterSet, ModuleAdapter};
use crate::base::{Base, InitialLora, Module, ModuleId};
use crate::trainable::{Parameter, Trainable};

/// All tensors of a model. Either the base or the adapter has the trainable ones.
#[derive(Debug)]
pub(crate) struct Parameters {
    pub(crate) base: Base,
    /// Empty until one is attached.
    pub(crate) adapter: AdapterSet,
}

/// The tensors that a forward pass reads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Weights<'a> {
    pub(crate) base: &'a Base,
    /// Without it the pass computes the base as it was loaded, which is the reference of preference
    /// tuning.
    pub(crate) adapter: Option<&'a AdapterSet>,
}

/// A module with the adapter's copies in place of the tensors of the base.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ModuleRef<'a> {
    pub(crate) weight: &'a Parameter,
    pub(crate) bias: Option<&'a Parameter>,
    pub(crate) layer: Option<&'a AdapterLayer>,
    pub(crate) removed: Option<&'a InitialLora>,
}

/// [`ModuleRef`] for the backward pass.
#[derive(Debug)]
pub(crate) struct ModuleMut<'a> {
    pub(crate) weight: &'a mut Parameter,
    pub(crate) bias: Option<&'a mut Parameter>,
    pub(crate) layer: Option<&'a mut AdapterLayer>,
}

impl<'a> Weights<'a> {
    pub(crate) fn get(self, id: ModuleId) -> ModuleRef<'a> {
        let (base, own) = (self.base.get(id), self.adapter.map(|adapter| &adapter.modules[id.0]));
        ModuleRef {
            weight: own.and_then(|own| own.weight.as_ref()).unwrap_or(&base.weight),
            bias: own.and_then(|own| own.bias.as_ref()).or(base.bias.as_ref()),
            layer: own.and_then(|own| own.layer.as_ref()),
            removed: base.removed.as_ref(),
        }
    }

    /// Returns the number of tokens that the embedding has.
    pub(crate) fn vocab_size(self) -> usize {
        self.get(ModuleId::EMBEDDING).weight.dims()[0]
    }
}

impl Parameters {
    /// Returns the base with the adapter.
    pub(crate) fn weights(&self) -> Weights<'_> {
        Weights { base: &self.base, adapter: Some(&self.adapter) }
    }

    pub(crate) fn get_mut(&mut self, id: ModuleId) -> ModuleMut<'_> {
        let (base, own) = (self.base.get_mut(id), &mut self.adapter.modules[id.0]);
        ModuleMut {
            weight: own.weight.as_mut().unwrap_or(&mut base.weight),
            bias: own.bias.as_mut().or(base.bias.as_mut()),
            layer: own.layer.as_mut(),
        }
    }

    /// Returns whether the module has a trainable parameter.
    pub(crate) fn trained(&self, id: ModuleId) -> bool {
        let module = self.weights().get(id);
        module.weight.trained()
            || module.bias.is_some_and(Parameter::trained)
            || module.layer.is_some()
    }

    /// Returns the products of each module of the base in a pass: `products` for the frozen linear layers
    /// of the blocks, and floats for all others.
    ///
    /// A layer whose copy the adapter trains also has floats in a pass without the adapter, so that a
    /// preference's reference rounds as its policy does.
    pub(crate) fn products_by_module(&self, products: Products) -> Vec<Products> {
        let of_module = |(id, module): (ModuleId, &Module)| {
            let is_frozen = !self.weights().get(id).weight.trained();
            if module.role == ModuleRole::Linear && is_frozen { products } else { Products::Float }
        };
        (0..).map(ModuleId).zip(&self.base.modules).map(of_module).collect()
    }

    /// Returns the numbers of all modules.
    pub(crate) fn all(&self) -> Range<usize> {
        0..self.adapter.modules.len()
    }

    /// Iterates over the trainable parameters in a fixed order, which checkpoints rely on.
    pub(crate) fn trainables(&self) -> impl Iterator<Item = &Trainable> {
        self.text_trainables().chain(self.adapter.tower.trainables())
    }

    /// Iterates over [`Self::trainables`] without those of a vision tower, which come last.
    pub(crate) fn text_trainables(&self) -> impl Iterator<Item = &Trainable> {
        // A tied head has neither a module in the base nor an adapter.
        let modules = (0..self.base.modules.len()).map(|id| self.weights().get(ModuleId(id)));
        let each = modules.flat_map(|module| {
            let whole = std::iter::once(module.weight).chain(module.bias);
            let layer = module.layer.into_iter().flat_map(AdapterLayer::trainables);
            whole.filter_map(Parameter::trainable).chain(layer)
        });
        each.chain(&self.adapter.score)
    }

    /// Iterates mutably over [`Self::trainables`].
    pub(crate) fn trainables_mut(&mut self) -> impl Iterator<Item = &mut Trainable> {
        let (all, AdapterSet { modules, score, tower, .. }) = (self.all(), &mut self.adapter);
        trainables_in(&mut self.base, modules, all).chain(score).chain(tower.trainables_mut())
    }

    /// Iterates mutably over the trainable parameters of the modules with these numbers.
    pub(crate) fn trainables_of(
        &mut self,
        ids: Range<usize>,
    ) -> impl Iterator<Item = &mut Trainable> {
        trainables_in(&mut self.base, &mut self.adapter.modules, ids)
    }
}

fn trainables_in<'a>(
    base: &'a mut Base,
    adapter: &'a mut [ModuleAdapter],
    ids: Range<usize>,
) -> impl Iterator<Item = &'a mut Trainable> {
    let modules = base.modules.iter_mut().zip(adapter).skip(ids.start).take(ids.len());
    modules.flat_map(|(base, own)| {
        let weight = own.weight.as_mut().unwrap_or(&mut base.weight);
        let whole = std::iter::once(weight).chain(own.bias.as_mut().or(base.bias.as_mut()));
        let layer = own.layer.iter_mut().flat_map(AdapterLayer::trainables_mut);
        whole.filter_map(Parameter::trained_mut).chain(layer)
    })
}
