//! Sizes and settings of one pass over a graph.

use fleetune_shared::Device;
use fleetune_shared::model_spec::ModuleId;
use fleetune_shared::model_spec::graph::ValueId;
use fleetune_shared::model_spec::graph::live::Graph;
use fleetune_shared::peft::AdapterShape;
use fleetune_shared::vision::{GraphRef, TowerGraph};

use crate::F32;

/// Trained parts of one module.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tuning {
    /// Whether its weight or its bias is trained.
    pub(crate) is_trained: bool,
    pub(crate) adapter: Option<AdapterShape>,
}

/// A pass whose memory is counted.
#[derive(Clone, Debug)]
pub(crate) struct Pass<'a> {
    pub(crate) graph: GraphRef<'a>,
    /// Cosines and sines of a token in all rotary embeddings.
    pub(crate) angles_per_token: u64,
    pub(crate) device: Device,
    /// Bytes per activation element.
    pub(crate) number: u64,
    pub(crate) tokens: u64,
    /// Sequences that the tokens belong to.
    pub(crate) sequences: u64,
    /// Whether sequences may share a prefix among the tokens.
    pub(crate) shares_prefixes: bool,
    /// Most tokens of a sequence in the cache, if the pass decodes.
    pub(crate) context: Option<u64>,
    /// Entries by [`ModuleId`]; empty if nothing is trained.
    pub(crate) tunings: Vec<Tuning>,
    /// Whether the inputs of LoRA pairs pass a dropout.
    pub(crate) has_dropout: bool,
    /// Whether LoRA pairs have DoRA's magnitudes.
    pub(crate) has_magnitudes: bool,
    /// Whether the inputs of recomputed blocks wait in host memory.
    pub(crate) offloads: bool,
}

impl<'a> Pass<'a> {
    /// Describes a pass over one sequence that trains nothing.
    pub(crate) fn frozen(graph: &'a Graph, device: Device, number: u64, tokens: u64) -> Self {
        let angles: usize = graph.ropes.iter().map(|it| it.head_dim).sum();
        Self::over(graph.into(), angles, device, number, tokens)
    }

    /// Describes a pass that trains nothing over the patches of `tokens` image tokens.
    pub(crate) fn of_tower(
        graph: &'a TowerGraph,
        device: Device,
        number: u64,
        tokens: u64,
    ) -> Self {
        let angles: usize = graph.ropes.iter().map(|it| it.head_dim).sum();
        let graph = GraphRef::from(graph);
        Self::over(graph, angles * graph.values[ValueId::INPUT.0].rows, device, number, tokens)
    }

    fn over(graph: GraphRef<'a>, angles: usize, device: Device, number: u64, tokens: u64) -> Self {
        Self {
            graph,
            angles_per_token: angles as u64,
            device,
            number,
            tokens,
            sequences: 1,
            shares_prefixes: false,
            context: None,
            tunings: Vec::new(),
            has_dropout: false,
            has_magnitudes: false,
            offloads: false,
        }
    }

    /// Returns the value that is in host memory while `block` waits to be computed again.
    pub(crate) fn offloaded(&self, block: usize) -> Option<ValueId> {
        self.graph.offloadable_input(block).filter(|_| self.offloads)
    }

    pub(super) fn tuning(&self, id: ModuleId) -> Tuning {
        self.tunings.get(id.0).copied().unwrap_or_default()
    }

    pub(super) fn rows(&self, id: ValueId) -> u64 {
        self.tokens * self.graph.values[id.0].rows as u64
    }

    pub(super) fn elements(&self, id: ValueId) -> u64 {
        self.rows(id) * self.graph.values[id.0].width as u64
    }

    /// Returns the bytes per element of a value.
    pub(super) fn number_of(&self, id: ValueId) -> u64 {
        if self.graph.values[id.0].f32 { F32 } else { self.number }
    }

    pub(crate) fn bytes(&self, id: ValueId) -> u64 {
        self.elements(id) * self.number_of(id)
    }

    /// Returns the bytes of the copy that converts a tensor shaped like `id` between two sizes of an
    /// element; 0 if they are equal.
    pub(super) fn converted(&self, id: ValueId, from: u64, to: u64) -> u64 {
        if from == to { 0 } else { self.elements(id) * to }
    }

    /// Returns the bytes of the copy that gives a value the dtype of activations.
    pub(super) fn as_activation(&self, id: ValueId) -> u64 {
        self.converted(id, self.number_of(id), self.number)
    }

    /// Returns the bytes of the cosines and sines of all rotary embeddings.
    pub(crate) fn angles(&self) -> u64 {
        self.tokens * F32 * self.angles_per_token
    }

    /// Returns the bytes of the largest value.
    pub(crate) fn widest(&self) -> u64 {
        (0..self.graph.values.len()).map(|id| self.bytes(ValueId(id))).max().unwrap_or(0)
    }
}
