//! The parameters that a recipe trains, and the memory of its adapter and optimizer.

use std::collections::HashMap;

use fleetune_shared::model_spec::graph::live::Graph;
use fleetune_shared::model_spec::{ModuleRole, ModuleSpec};
use fleetune_shared::peft::AdapterLayout;
use fleetune_shared::peft::copies::with_task_type;
use fleetune_shared::peft::tower::text_method;
use fleetune_shared::recipe::{LoraBias, Method, OptimName};
use fleetune_shared::{AdapterConfig, Device, ModelSpec, PAGED_ELEMENTS, Recipe};

use crate::F32;
use crate::base_size::{self, Base};
use crate::tower::TowerLora;
use crate::walk::Tuning;

/// The trainable parameters of a run.
pub(super) struct Trainable {
    /// Number of all.
    pub(super) all: u64,
    /// Number of those whose gradient the head computes, including a tied embedding.
    pub(super) head: u64,
    /// Number in each block. `None` for an adapter, which counts as spread evenly.
    pub(super) blocks: Option<Vec<u64>>,
    /// Bytes of the adapter.
    pub(super) adapter_bytes: u64,
    /// Rows and columns of the matrices that train in a tower.
    tower_sides: u64,
}

impl Trainable {
    /// Counts the parameters, and returns what the run does to each module.
    pub(super) fn of(base: &Base<'_>, recipe: &Recipe) -> (Self, Vec<Tuning>) {
        // Every recipe that fits its model has a layout.
        let config = AdapterConfig::of(&text_method(recipe, base.model), base.model, &recipe.model);
        let config = config.map(|config| with_task_type(config, &recipe.objective));
        let layout = config.as_ref().and_then(|config| config.layout(base.model).ok());
        match config.zip(layout) {
            Some((config, layout)) => Self::of_adapter(base, &config, &layout),
            None => Self::of_base(base, &recipe.method),
        }
    }

    /// Adds the parameters of a tower's LoRA.
    pub(super) fn with(self, tower: &TowerLora) -> Self {
        Self {
            all: self.all + tower.trained,
            adapter_bytes: self.adapter_bytes + tower.bytes,
            tower_sides: tower.sides,
            ..self
        }
    }

    fn of_adapter(
        base: &Base<'_>,
        config: &AdapterConfig,
        layout: &AdapterLayout,
    ) -> (Self, Vec<Tuning>) {
        let shapes: HashMap<_, _> = layout.modules.iter().map(|it| (&it.name, it.shape)).collect();
        let tuning = |module: &ModuleSpec| Tuning {
            is_trained: config.saves_module(&module.name)
                || module.bias && config.bias == LoraBias::All,
            adapter: shapes.get(&module.name).copied(),
        };
        // The part that an initialisation takes from the base weights is restored at the end. Each of DoRA's
        // magnitudes has the squared norm of its row in f64, the inverse norm and the factor.
        let copies = if config.init_lora_weights.changes_base() { 2 } else { 1 };
        let rows: usize = layout.modules.iter().map(|module| module.out_features).sum();
        let norms = if config.use_dora { 4 * rows as u64 } else { 0 };
        let counts = Self {
            all: layout.parameters,
            head: layout.copied.min(base_size::table(base.model)),
            blocks: None,
            adapter_bytes: F32 * (copies * layout.parameters + norms),
            tower_sides: 0,
        };
        (counts, base.graph.modules.iter().map(tuning).collect())
    }

    fn of_base(base: &Base<'_>, method: &Method) -> (Self, Vec<Tuning>) {
        let Graph { modules, blocks, .. } = &*base.graph;
        let trains = |module: &ModuleSpec| trains_in_base(base.model, method, module);
        let count = |modules: &mut dyn Iterator<Item = &ModuleSpec>| -> u64 {
            modules.filter(|it| trains(it)).map(ModuleSpec::parameters).sum()
        };
        let of_blocks = blocks.iter().map(|it| count(&mut modules[it.modules.clone()].iter()));
        let counts = Self {
            all: count(&mut base.modules()),
            head: count(&mut modules.last().into_iter()),
            blocks: Some(of_blocks.collect()),
            adapter_bytes: 0,
            tower_sides: 0,
        };
        (
            counts,
            modules.iter().map(|it| Tuning { is_trained: trains(it), adapter: None }).collect(),
        )
    }

    /// Returns the bytes of optimizer states on `device`.
    pub(super) fn optimizer_bytes(&self, base: &Base<'_>, recipe: &Recipe, device: Device) -> u64 {
        let bytes = self.state_bytes(base, recipe);
        match device {
            _ if !recipe.optim.is_paged() => bytes,
            Device::Cuda => 0,
            // Paged states are loaded in parts, which exist both as bytes and as floats.
            Device::Cpu => bytes.min(2 * PAGED_ELEMENTS * (bytes / self.all.max(1) + 1)),
        }
    }

    /// Returns the bytes of all optimizer states, as stored by the engine's `optim`.
    pub(super) fn state_bytes(&self, base: &Base<'_>, recipe: &Recipe) -> u64 {
        let count = self.all;
        // One code per parameter and one f32 per block of 256 parameters.
        let eight_bits = |moments: u64| moments * (count + count / 256 * F32);
        match recipe.optim.name {
            OptimName::AdamwTorch | OptimName::PagedAdamw32bit => 2 * F32 * count,
            OptimName::AdamwAnyprecision => recipe.optim.moment_bytes() * count,
            OptimName::Adamw8bit | OptimName::PagedAdamw8bit => eight_bits(2),
            OptimName::Lion32bit => F32 * count,
            OptimName::Lion8bit => eight_bits(1),
            OptimName::Sgd if recipe.optim.sgd_momentum > 0.0 => F32 * count,
            OptimName::Sgd => 0,
            OptimName::Adafactor => {
                // One value per row and per column of each matrix: a base weight, or the two
                // matrices of an adapter.
                let r = if let Method::Lora(lora) = &recipe.method { 2 * lora.r } else { 0 };
                let sides = |module: &ModuleSpec| match (module.role, &module.shape[..]) {
                    (ModuleRole::Experts(experts), [rows, inp]) => rows + experts * (inp + r),
                    (ModuleRole::Linear, [out, inp]) => out + inp + r,
                    (_, [rows, columns]) => rows + columns,
                    _ => 0,
                };
                let of_text: usize = base.graph.modules.iter().map(sides).sum();
                F32 * count.min(of_text as u64 + self.tower_sides)
            }
        }
    }
}

/// Returns whether `method` trains `module` in the base itself. If name patterns select the parameters, all
/// count, as an upper bound.
pub(super) fn trains_in_base(model: &ModelSpec, method: &Method, module: &ModuleSpec) -> bool {
    match method {
        _ if module.role == ModuleRole::Buffer => false,
        Method::Freeze(freeze) if freeze.patterns.is_empty() => module.block.is_some_and(|block| {
            let distance =
                if freeze.layers < 0 { block } else { model.num_hidden_layers - 1 - block };
            (distance as u64) < freeze.layers.unsigned_abs()
        }),
        Method::Full | Method::Freeze(_) => true,
        Method::Lora(_) | Method::Ia3(_) => false,
    }
}
