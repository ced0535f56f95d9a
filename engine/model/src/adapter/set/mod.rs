//! Tensors of one adapter by module, apart from the base that they apply to.

pub(crate) mod parameters;
pub(crate) mod tower;

use std::collections::BTreeMap;

use fleetune_compute::ops::Backend;
use fleetune_compute::quant::Weight;
use fleetune_compute::tensor::Tensor;
use fleetune_spec::AdapterConfig;
use fleetune_spec::model_spec::{EMBEDDING_MODULE, HEAD_MODULE, ModuleRole};
use fleetune_spec::peft::Spelling;
use fleetune_spec::peft::copies::copying_key;

use self::tower::TowerAdapter;
use super::embedding::EmbeddingLora;
use super::experts::ExpertLora;
use super::ia3::Scale;
use super::lora::Lora;
use super::{AdapterParts, Layer, ScaleLayer, TensorKind, key, saved_module_key};
use crate::Result;
use crate::base::{Base, Module, ModuleId};
use crate::trainable::{Parameter, Role, Trainable};
use crate::weights::source::HEAD;

/// Modules whose weight has one row per token of the vocabulary.
pub(crate) const TABLES: [&str; 2] = [EMBEDDING_MODULE, HEAD_MODULE];

/// What an adapter adds to a base, or uses in its place.
#[derive(Debug)]
pub(crate) struct AdapterSet {
    /// By [`ModuleId`], the head included.
    pub(crate) modules: Vec<ModuleAdapter>,
    /// `[1, H]`: head of a reward model.
    pub(crate) score: Option<Trainable>,
    /// Names of the modules in its files.
    pub(crate) spelling: Spelling,
    /// Tensors for modules beside the text model.
    pub(crate) tower: TowerAdapter,
}

/// What an adapter has for one module.
#[derive(Debug, Default)]
pub(crate) struct ModuleAdapter {
    /// Replaces the weight: a module of `modules_to_save`, or a table of another vocabulary.
    pub(crate) weight: Option<Parameter>,
    /// Replaces the bias.
    pub(crate) bias: Option<Parameter>,
    pub(crate) layer: Option<AdapterLayer>,
}

/// Parameter-efficient layer of a module.
#[derive(Debug)]
pub(crate) enum AdapterLayer {
    Lora(Box<Lora>),
    Scale(Scale),
    Embedding(Box<EmbeddingLora>),
    Experts(Box<ExpertLora>),
}

impl AdapterLayer {
    pub(crate) fn trainables(&self) -> Vec<&Trainable> {
        match self {
            Self::Lora(lora) => lora.trainables(),
            Self::Scale(scale) => vec![&scale.scale],
            Self::Embedding(lora) => vec![&lora.a, &lora.b],
            Self::Experts(lora) => vec![&lora.a, &lora.b],
        }
    }

    pub(crate) fn trainables_mut(&mut self) -> Vec<&mut Trainable> {
        match self {
            Self::Lora(lora) => lora.trainables_mut(),
            Self::Scale(scale) => vec![&mut scale.scale],
            Self::Embedding(lora) => vec![&mut lora.a, &mut lora.b],
            Self::Experts(lora) => vec![&mut lora.a, &mut lora.b],
        }
    }
}

impl AdapterSet {
    /// Creates a set that changes nothing, for a base whose head has the id `head`.
    pub(crate) fn empty(head: ModuleId) -> Self {
        Self {
            modules: (0..=head.0).map(|_| ModuleAdapter::default()).collect(),
            score: None,
            spelling: Spelling::Text,
            tower: TowerAdapter::default(),
        }
    }

    /// Creates the set of an adapter that was [fitted](super::Adapter::fit) to `base`.
    pub(crate) fn new(
        ops: &dyn Backend,
        (base, head): (&Base, ModuleId),
        parts: AdapterParts,
    ) -> Result<Self> {
        let AdapterParts { config, mut layers, saved_modules, tables, towers } = parts;
        let mut copies = Copies { config: &config, saved_modules };
        let tower = TowerAdapter::new(towers, config.clone());
        let (mut set, mut linears) =
            (Self { spelling: config.spelling, tower, ..Self::empty(head) }, 0..);
        for (id, own) in (0..).map(ModuleId).zip(&mut set.modules) {
            fleetune_compute::memory::check()?;
            let module = base.get(id);
            let (name, weight_name) =
                if id == head { (TABLES[1], HEAD) } else { (module.name(), module.weight.name()) };
            let layer = layers.remove(name);
            let adapted = layer.is_some();
            let table = tables.get(weight_name).or_else(|| tables.get(module.weight.name()));
            let table = table
                .map(|table| Parameter::Frozen(weight_name.to_owned(), Weight::F32(table.clone())));
            own.weight = copies.of(weight_name, &module.weight, adapted)?.or(table);
            if let Some(bias) = &module.bias {
                own.bias = copies.of(bias.name(), bias, adapted)?;
            }
            let is_linear = id == head || module.is_linear() || module.role == ModuleRole::Router;
            let stream = if is_linear { linears.next() } else { None };
            own.layer = match (layer, stream) {
                (None, _) => None,
                (Some(Layer::Scale(ScaleLayer { scale, feedforward })), _) => {
                    let scale = Trainable::of(Role::Scale, key(name, TensorKind::Scale), scale);
                    Some(AdapterLayer::Scale(Scale { scale, feedforward }))
                }
                (Some(Layer::Lora(layer)), None) if !layer.embedding => {
                    Some(AdapterLayer::Experts(Box::new(ExpertLora::new(name, layer))))
                }
                (Some(Layer::Lora(layer)), None) => {
                    Some(AdapterLayer::Embedding(Box::new(EmbeddingLora::new(name, layer))))
                }
                (Some(Layer::Lora(layer)), Some(stream)) => {
                    let resized = own.weight.as_ref().map(|weight| {
                        Module::new(ModuleRole::Head, weight.frozen_as(weight_name), None)
                    });
                    let module = resized.as_ref().unwrap_or(module);
                    let lora = Lora::new(ops, module, name, layer, &config, stream)?;
                    Some(AdapterLayer::Lora(Box::new(lora)))
                }
            };
        }
        Ok(set)
    }

    /// Moves all tensors to the device of `ops`. Those for a tower follow when an image arrives.
    pub(crate) fn move_to_device(&mut self, ops: &dyn Backend) -> Result<()> {
        self.tower.leave_device()?;
        for module in &mut self.modules {
            let mut whole = module.weight.iter_mut().chain(&mut module.bias);
            whole.try_for_each(|parameter| parameter.move_to_device(ops))?;
            let mut layer = module.layer.iter_mut().flat_map(AdapterLayer::trainables_mut);
            layer.try_for_each(|trainable| trainable.move_to_device(ops))?;
            if let Some(AdapterLayer::Lora(lora)) = &mut module.layer {
                lora.move_to_device(ops)?;
            }
        }
        self.score.iter_mut().try_for_each(|score| score.move_to_device(ops))
    }
}

/// Source of the trainable copies of `modules_to_save`, and of biases if configured.
struct Copies<'a> {
    config: &'a AdapterConfig,
    /// Values that are not taken yet; `None` for a new adapter, which starts with those of the base.
    saved_modules: Option<BTreeMap<String, Tensor>>,
}

impl Copies<'_> {
    /// Returns the copy of the tensor `name`, if the adapter trains one. `adapted` tells whether its
    /// module has a layer of the adapter.
    fn of(&mut self, name: &str, base: &Parameter, adapted: bool) -> Result<Option<Parameter>> {
        if copying_key(self.config, name, |_| adapted).is_none() {
            return Ok(None);
        }
        let saved = self.saved_modules.as_mut().and_then(|values| values.remove(name));
        let value = saved.map_or_else(|| base.copy_as_f32(), Ok)?;
        Ok(Some(Parameter::Trained(Trainable::new(saved_module_key(name, adapted), value))))
    }
}
