//! The graphs that a thread asked for last.
//!
//! Estimates, checks of recipes and placement read the same few models thousands of times, and comparing two
//! configurations costs far less than building a graph.

use std::sync::Arc;

use super::live::Graph;
use crate::{ModelSpec, Recent};

/// Graphs that each thread keeps.
pub(super) const GRAPHS_MAX: usize = 4;

thread_local! {
    static RECENT: Recent<ModelSpec, Arc<Graph>, GRAPHS_MAX> = Recent::default();
}

impl Graph {
    /// Returns [`Self::of`], without building it if this thread recently did so for an equal model.
    #[must_use]
    pub fn shared(model: &ModelSpec) -> Arc<Self> {
        let build = || (model.clone(), Arc::new(Self::of(model)));
        RECENT.with(|recent| recent.get(|known| known == model, build))
    }
}

impl ModelSpec {
    /// Returns [`Graph::shared`] of this model.
    pub(crate) fn live_graph(&self) -> Arc<Graph> {
        Graph::shared(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_models_share_a_graph() {
        let config = r#"{"model_type":"llama","hidden_size":64,"intermediate_size":96,"num_hidden_layers":1,
            "num_attention_heads":4,"vocab_size":512,"max_position_embeddings":64,"rms_norm_eps":1e-5}"#;
        let model = ModelSpec::from_hf_config(config).unwrap();
        let first = Graph::shared(&model);
        for (blocks, is_remembered) in [(2..GRAPHS_MAX + 1, true), (2..GRAPHS_MAX + 2, false)] {
            for num_hidden_layers in blocks {
                let other = ModelSpec { num_hidden_layers, ..model.clone() };
                assert_eq!(Graph::shared(&other).blocks.len(), num_hidden_layers);
            }
            assert_eq!(Arc::ptr_eq(&first, &Graph::shared(&model)), is_remembered);
        }
    }
}
