//! The graphs that a thread asked for last.
//!
//! Estimates, checks of recipes and placement read the same few models thousands of times, and comparing two
//! configurations costs far less than building a graph.

use std::cell::RefCell;
use std::sync::Arc;

use super::Graph;
use crate::ModelSpec;

/// Graphs that each thread keeps.
const GRAPHS_MAX: usize = 4;

thread_local! {
    /// The most recently used one first.
    static RECENT: RefCell<Vec<(ModelSpec, Arc<Graph>)>> = const { RefCell::new(Vec::new()) };
}

impl ModelSpec {
    /// Returns [`Self::graph`], without building it if this thread recently did so for an equal model.
    #[must_use]
    pub fn shared_graph(&self) -> Arc<Graph> {
        let known = RECENT.with_borrow_mut(|recent| {
            let at = recent.iter().position(|(model, _)| model == self)?;
            Some(recent.remove(at))
        });
        let (model, graph) = known.unwrap_or_else(|| (self.clone(), Arc::new(self.graph())));
        RECENT.with_borrow_mut(|recent| {
            recent.truncate(GRAPHS_MAX - 1);
            recent.insert(0, (model, graph.clone()));
        });
        graph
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
