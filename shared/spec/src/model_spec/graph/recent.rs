//! The graphs that a thread asked for last.
//!
//! Estimates, checks of recipes and placement read the same few models thousands of times, and comparing two
//! configurations costs far less than building a graph.

use std::sync::Arc;

use super::Graph;
use crate::{ModelSpec, Recent};

/// Graphs that each thread keeps.
const GRAPHS_MAX: usize = 4;

thread_local! {
    static RECENT: Recent<ModelSpec, Arc<Graph>, GRAPHS_MAX> = Recent::default();
}

impl ModelSpec {
    /// Returns [`Self::graph`], without building it if this thread recently did so for an equal model.
    #[must_use]
    pub fn shared_graph(&self) -> Arc<Graph> {
        let build = || (self.clone(), Arc::new(self.graph()));
        RECENT.with(|recent| recent.get(|model| model == self, build))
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
        let first = model.shared_graph();
        for (blocks, is_remembered) in [(2..GRAPHS_MAX + 1, true), (2..GRAPHS_MAX + 2, false)] {
            for num_hidden_layers in blocks {
                let other = ModelSpec { num_hidden_layers, ..model.clone() };
                assert_eq!(other.shared_graph().blocks.len(), num_hidden_layers);
            }
            assert_eq!(Arc::ptr_eq(&first, &model.shared_graph()), is_remembered);
        }
    }
}
