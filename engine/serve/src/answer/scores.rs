//! Scores of a reward model in vLLM's two shapes.

use serde_json::{Value, json};

use crate::request::Scoring;

/// Returns the entry of `data` for one input.
pub(super) fn entry(index: usize, score: Option<f32>, scoring: Scoring) -> Value {
    let number = score.map(|it| if scoring.has_sigmoid { 1.0 / (1.0 + (-it).exp()) } else { it });
    if scoring.is_classification {
        json!({"index": index, "label": "LABEL_0", "probs": [number], "num_classes": 1})
    } else {
        json!({"index": index, "object": "pooling", "data": [number]})
    }
}
