//! Readers of the keys that several families have.

use serde_json::Value;

use super::keys::{INFINITY, Keys};
use super::{Experts, LayerType, ModelSpecError};

/// Words of `layer_types` in a family that has only attention.
pub(super) const ATTENTION_TYPES: [(&str, LayerType); 2] = [
    ("full_attention", LayerType::FullAttention),
    ("sliding_attention", LayerType::SlidingAttention),
];

impl Keys<'_> {
    /// Returns the meaning of the word at `key`.
    pub(super) fn word<T: Copy>(
        &self,
        key: &str,
        words: &[(&str, T)],
        expected: &'static str,
    ) -> Result<Option<T>, ModelSpecError> {
        self.optional(key, expected, |value| meaning(words, value))
    }

    /// Returns the meanings of the list of words at `key`.
    pub(super) fn words<T: Copy>(
        &self,
        key: &str,
        words: &[(&str, T)],
        expected: &'static str,
    ) -> Result<Option<Vec<T>>, ModelSpecError> {
        self.optional(key, expected, |value| {
            value.as_array()?.iter().map(|it| meaning(words, it)).collect()
        })
    }

    /// Reads `layer_types`. Without it, each of `layers` blocks has its `default`.
    pub(super) fn layer_types(
        &self,
        words: &[(&str, LayerType)],
        layers: usize,
        default: impl Fn(usize) -> LayerType,
    ) -> Result<Vec<LayerType>, ModelSpecError> {
        let listed =
            self.words("layer_types", words, "a list of this architecture's kinds of layers")?;
        Ok(listed.unwrap_or_else(|| (0..layers).map(default).collect()))
    }

    /// Returns the indices of the marked blocks among the first `layers`. `marks` comes from the list at `key`.
    pub(super) fn blocks_with(
        &self,
        key: &str,
        marks: Option<Vec<bool>>,
        layers: usize,
    ) -> Result<Option<Vec<usize>>, ModelSpecError> {
        match marks {
            Some(marks) if marks.len() < layers => {
                Err(self.invalid(key, format!("has {} entries", marks.len()), "one per block"))
            }
            marks => Ok(marks.map(|marks| (0..layers).filter(|layer| marks[*layer]).collect())),
        }
    }

    /// Reads the common keys of a mixture of experts with softmax scores; `width` is the key of an expert's
    /// inner width.
    pub(super) fn experts(&self, width: &str) -> Result<Experts, ModelSpecError> {
        let coefficient = self.optional_amount("router_aux_loss_coef")?.unwrap_or(0.001);
        Ok(Experts {
            count: self.count("num_experts")?,
            chosen: self.count("num_experts_per_tok")?,
            width: self.count(width)?,
            normalise: self.is_set("norm_topk_prob")?.then_some(0.0),
            aux_loss_coef: Some(coefficient),
            ..Experts::default()
        })
    }

    /// Reads a lower and an upper limit, of which the second may be infinite. The default is no limit.
    pub(super) fn limits(&self, key: &str) -> Result<(f64, Option<f64>), ModelSpecError> {
        let pair = |value: &Value| {
            let [low, high] = value.as_array()?.as_slice() else { return None };
            let low = low.as_f64().filter(|low| *low >= 0.0)?;
            if high.get(INFINITY.0).is_some_and(|word| word == INFINITY.1) {
                return Some((low, None));
            }
            Some((low, Some(high.as_f64().filter(|high| *high >= low)?)))
        };
        Ok(self.optional(key, "a lower and an upper limit", pair)?.unwrap_or((0.0, None)))
    }
}

fn meaning<T: Copy>(words: &[(&str, T)], value: &Value) -> Option<T> {
    words.iter().find(|(word, _)| value == word).map(|(_, meaning)| *meaning)
}
