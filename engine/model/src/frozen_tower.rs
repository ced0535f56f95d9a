//! The weights of a vision tower, which a model loads only when it meets an image.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use fleetune_compute::ops::Backend;
use fleetune_compute::tensor::DType;
use fleetune_spec::model_spec::{ModuleRole, ModuleSpec};
use fleetune_spec::phase::Phase;
use fleetune_spec::vision::{StoredWeight, TowerGraph, VisionSpec};

use crate::base::{Base, Module, ModuleId};
use crate::trainable::Parameter;
use crate::weights::slabs::Storage;
use crate::weights::tower_files::{TowerFiles, read_vision};
use crate::{EngineError, Result};

/// A vision tower with its projector. It is always frozen; adapters have what trains.
#[derive(Debug)]
pub(crate) struct Tower {
    pub(crate) spec: VisionSpec,
    pub(crate) graph: TowerGraph,
    /// Modules of `graph`. Matrices have the dtype of activations. The table of positions stays in
    /// host memory.
    pub(crate) base: Base,
}

impl Tower {
    /// Loads the tower in the folder `path` onto the device of `ops`, one module at a time.
    fn load(path: &Path, spec: VisionSpec, ops: &dyn Backend) -> Result<Self> {
        let (files, graph) = (TowerFiles::open(path)?, spec.graph());
        let phase = Phase::begin("loading the vision tower", graph.modules().len());
        let mut base = Base::default();
        for (id, module) in graph.modules().iter().enumerate() {
            fleetune_compute::memory::check()?;
            let module = read_module(&files, module, graph.stored_weight(ModuleId(id)), ops)?;
            let mut one = Base { modules: vec![module] };
            one.move_to_device(ops)?;
            base.modules.append(&mut one.modules);
            phase.advance();
        }
        Ok(Self { spec, graph, base })
    }
}

/// Reads a module onto the CPU, for activations in the dtype of `ops`.
fn read_module(
    files: &TowerFiles<'_>,
    module: &ModuleSpec,
    stored: &StoredWeight,
    ops: &dyn Backend,
) -> Result<Module> {
    let in_bf16 = module.role == ModuleRole::Linear && ops.activations() == DType::BF16;
    let weight = if stored.shape.is_empty() {
        files.read_bound(stored)?
    } else {
        files.read(stored, &module.shape, if in_bf16 { Storage::Bf16 } else { Storage::F32 })?
    };
    let read_bias = |(name, shape): (String, Vec<usize>)| -> Result<Parameter> {
        let stored = StoredWeight { name, shape, transposed: false };
        let bias = files.read(&stored, &stored.shape, Storage::F32)?;
        Ok(Parameter::Frozen(stored.name, bias))
    };
    let bias = module.bias_tensor().map(read_bias).transpose()?;
    Module::new(module.role, Parameter::Frozen(stored.name.clone(), weight), bias).with_number()
}

/// The tower of a model, if it has one. Nothing is read before it is asked for.
#[derive(Debug, Default)]
pub(crate) struct LazyTower {
    /// The model's folder or file; `None` for random weights.
    path: Option<PathBuf>,
    spec: OnceLock<VisionSpec>,
    /// Locked while loading, so that threads share one copy.
    loaded: Mutex<Option<Arc<Tower>>>,
}

impl LazyTower {
    pub(crate) fn at(path: &Path) -> Self {
        Self { path: Some(path.to_owned()), ..Self::default() }
    }

    fn path(&self) -> Result<&Path> {
        let why =
            "a model with random weights has no vision tower; for images, use one with weights";
        self.path.as_deref().ok_or_else(|| EngineError::input(why))
    }

    /// Returns the configuration.
    pub(crate) fn spec(&self) -> Result<&VisionSpec> {
        if let Some(spec) = self.spec.get() {
            return Ok(spec);
        }
        let spec = read_vision(self.path()?)?;
        Ok(self.spec.get_or_init(|| spec))
    }

    /// Returns the tower. The first call loads it onto the device of `ops`.
    pub(crate) fn get(&self, ops: &dyn Backend) -> Result<Arc<Tower>> {
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(tower) = &*loaded {
            return Ok(tower.clone());
        }
        let tower = Tower::load(self.path()?, self.spec()?.clone(), ops)?;
        Ok(loaded.insert(Arc::new(tower)).clone())
    }

    /// Replaces a loaded tower by one on the device of `ops`.
    pub(crate) fn move_to_device(&mut self, ops: &dyn Backend) -> Result<()> {
        if let Some(tower) = self.loaded.get_mut().unwrap_or_else(PoisonError::into_inner) {
            let mut base = tower.base.shared();
            base.move_to_device(ops)?;
            *tower = Arc::new(Tower { spec: tower.spec.clone(), graph: tower.graph.clone(), base });
        }
        Ok(())
    }
}
