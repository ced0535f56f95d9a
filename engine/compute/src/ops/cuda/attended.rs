//! Attention of single queries on the CPU, with the bounds that spot checks need.

use crate::Result;
use crate::gpu::{BF16_STEP, Bound, Check, Sum};
use crate::ops::mask::allows;
use crate::tensor::Tensor;

/// Queries, or keys, in a sample. Each costs as much as its whole sequence.
pub(super) const ROWS: usize = 8;
/// Error of an element of a result, relative to the largest one. Tiles in fp16 share a scale.
const SHARED_SCALE_ERROR: f32 = 1.0 / 65_536.0;

/// The function that makes a score of a query and a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scoring {
    pub(super) scale: f32,
    pub(super) soft_cap: Option<f32>,
    /// Whether a kernel may round the query to bf16.
    pub(super) rounds_queries: bool,
}

impl Scoring {
    pub(super) fn new(scale: f64, soft_cap: Option<f64>, rounds_queries: bool) -> Self {
        Self { scale: scale as f32, soft_cap: soft_cap.map(|cap| cap as f32), rounds_queries }
    }

    pub(super) fn score(self, query: &[f32], key: &[f32]) -> Bound {
        let dot = Sum::of_products(query, key);
        let score = if self.rounds_queries { dot.bound() } else { dot.tight_bound() } * self.scale;
        let capped = self.soft_cap.map(|cap| cap * (score.value / cap).tanh());
        Bound { value: capped.unwrap_or(score.value), ..score }
    }

    /// Returns the derivative of a score for the dot product.
    pub(super) fn slope(self, score: f32) -> f32 {
        self.scale * self.soft_cap.map_or(1.0, |cap| 1.0 - (score / cap).powi(2))
    }
}

/// Returns `e^(score − lse)`, which a kernel may round to bf16.
pub(super) fn probability(score: Bound, lse: Bound) -> Bound {
    let value = (score.value - lse.value).exp();
    Bound { value, error: value * (BF16_STEP + (score.error + lse.error).exp_m1()) }
}

/// Returns the log-sum-exp of scores.
pub(super) fn log_sum_exp(scores: &[Bound]) -> Bound {
    let most = scores.iter().fold(f32::NEG_INFINITY, |most, score| most.max(score.value));
    let sum = |shift: f32| -> f64 {
        scores.iter().map(|it| f64::from(it.value + shift * it.error - most).exp()).sum()
    };
    let total = sum(0.0);
    Bound { value: most + total.ln() as f32, error: (sum(1.0) / total).ln() as f32 }
}

/// A weighted sum of vectors.
pub(super) struct Blend(Vec<Bound>);

impl Blend {
    pub(super) fn new(width: usize) -> Self {
        Self(vec![Bound::default(); width])
    }

    pub(super) fn add(&mut self, weight: Bound, vector: &[f32]) {
        self.0.iter_mut().zip(vector).for_each(|(sum, x)| *sum = *sum + weight * *x);
    }

    pub(super) fn bounds(&self) -> Vec<Bound> {
        let largest = self.0.iter().fold(0.0, |most: f32, it| most.max(it.value.abs()));
        let floor = Bound { value: 0.0, error: SHARED_SCALE_ERROR * largest };
        self.0.iter().map(|bound| *bound + floor).collect()
    }
}

/// Returns the output of a query for pairs of a key and a value, and its log-sum-exp. A `sink` is a score
/// without a value.
pub(super) fn attend(
    scoring: Scoring,
    query: &[f32],
    pairs: &[[&[f32]; 2]],
    sink: Option<f32>,
) -> (Vec<Bound>, Bound) {
    let mut scores = Vec::from_iter(pairs.iter().map(|[key, _]| scoring.score(query, key)));
    scores.extend(sink.map(Bound::exact));
    let lse = log_sum_exp(&scores);
    let mut out = Blend::new(query.len());
    for (score, [_, value]) in scores.iter().zip(pairs) {
        out.add(probability(*score, lse), value);
    }
    (out.bounds(), lse)
}

/// The mask of an operation on the CPU, if it has one.
pub(super) struct Mask(Option<(Vec<u32>, usize)>);

impl Mask {
    pub(super) fn read(check: &Check<'_>, mask: Option<&Tensor>) -> Result<Self> {
        let Some(mask) = mask else { return Ok(Self(None)) };
        let (rows, words) = mask.dims2()?;
        Ok(Self(Some((check.words(mask.on_gpu()?, &Vec::from_iter(0..rows))?, words))))
    }

    /// Returns whether it has a key for the query in `row`. An absent mask has all.
    pub(super) fn has(&self, row: usize, key: usize) -> bool {
        self.0.as_ref().is_none_or(|(bits, words)| allows(&bits[row * words..], key))
    }
}
