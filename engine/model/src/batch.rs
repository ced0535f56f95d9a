//! The rows of a decoding pass, and the modules of the model as each row's adapter changes them.

use std::ops::Range;

use fleetune_compute::ops::{
    Backend, BatchedLinear, DeferredRows, KvBlocks, PagedSpan, Rotary, StateSpan,
};
use fleetune_compute::quant::Weight;
use fleetune_compute::tensor::Tensor;

use crate::Result;
use crate::base::{Base, ModuleId};
use crate::images::PassImages;
use crate::parameters::Weights;
use crate::terms::{ModuleTerms, Terms};
use crate::trainable::Parameter;

/// Parameters of a decoding pass, shared by all blocks.
pub(crate) struct DecodeContext<'a> {
    pub(crate) batch: Batch<'a>,
    /// Angles of each of the graph's rotary embeddings.
    pub(crate) rotaries: Vec<Rotary>,
    /// The image tokens among the rows, if any.
    pub(crate) images: Option<PassImages>,
    /// Token that tables of the blocks look up for those.
    pub(crate) pad_token_id: Option<u32>,
    /// Rows and cached keys of each sequence.
    pub(crate) spans: Vec<PagedSpan<'a>>,
    /// Rows and cached states of each sequence.
    pub(crate) slots: Vec<StateSpan>,
    /// Tokens of each sequence, up to its last row.
    pub(crate) texts: Vec<&'a [u32]>,
    /// The graph's caches of keys and values.
    pub(crate) keys: &'a [KvBlocks],
    /// The graph's caches of index keys.
    pub(crate) index_keys: &'a [Tensor],
    /// States of the graph's recurrences.
    pub(crate) states: &'a [Tensor],
}

/// Neighbouring rows with one adapter.
struct Segment<'a> {
    rows: Range<usize>,
    adapter: &'a Terms,
}

impl Segment<'_> {
    fn module(&self, id: ModuleId) -> &ModuleTerms {
        &self.adapter.modules[id.0]
    }

    /// Returns the bias that replaces that of the base.
    fn bias(&self, id: ModuleId) -> Option<&Tensor> {
        self.module(id).linear.as_ref()?.bias.as_ref()
    }
}

/// Rows over one base, each with its adapter. Activations are f32.
pub(crate) struct Batch<'a> {
    pub(crate) ops: &'a dyn Backend,
    pub(crate) base: &'a Base,
    segments: Vec<Segment<'a>>,
}

/// Neighbouring segments that use the same weights for some modules.
struct Part<'p> {
    rows: Range<usize>,
    segments: &'p [Segment<'p>],
}

impl<'a> Batch<'a> {
    /// Creates a batch from runs of rows: their number and their adapter.
    pub(crate) fn new(
        ops: &'a dyn Backend,
        base: &'a Base,
        runs: impl Iterator<Item = (usize, &'a Terms)>,
    ) -> Self {
        let (mut segments, mut end) = (Vec::<Segment<'_>>::new(), 0);
        for (count, adapter) in runs {
            end += count;
            match segments.last_mut().filter(|last| std::ptr::eq(last.adapter, adapter)) {
                Some(last) => last.rows.end = end,
                None => segments.push(Segment { rows: end - count..end, adapter }),
            }
        }
        Self { ops, base, segments }
    }

    /// Returns the base alone, for the modules that no adapter changes.
    pub(crate) fn frozen(&self) -> Weights<'a> {
        Weights { base: self.base, adapter: None }
    }

    /// Splits the rows where an adapter has its own weight for one of the modules `ids`. Usually
    /// there is one part.
    fn parts(&self, ids: &[ModuleId]) -> impl Iterator<Item = Part<'_>> {
        self.parts_by(move |it| ids.iter().all(|id| it.module(*id).weight.is_none()))
    }

    /// Splits the rows so that only segments that `shares` accepts are in one part.
    fn parts_by(&self, shares: impl Fn(&Segment<'_>) -> bool) -> impl Iterator<Item = Part<'_>> {
        self.segments.chunk_by(move |a, b| shares(a) && shares(b)).map(|segments| Part {
            rows: segments[0].rows.start..segments[segments.len() - 1].rows.end,
            segments,
        })
    }

    fn weight(&self, part: &Part<'_>, id: ModuleId) -> Weight {
        let own = part.segments[0].module(id).weight.clone();
        own.unwrap_or_else(|| self.base.get(id).weight.weight().into_owned())
    }

    /// Returns the only part of the rows, if they have the same weights for the modules `ids`.
    fn whole(&self, ids: &[ModuleId]) -> Option<Part<'_>> {
        self.parts(ids).next().filter(|part| part.segments.len() == self.segments.len())
    }

    /// Returns the weight of the module `id`, if all rows have the same.
    pub(crate) fn common_weight(&self, id: ModuleId) -> Option<Weight> {
        self.whole(&[id]).map(|part| self.weight(&part, id))
    }

    /// Returns the embeddings of `ids`, `[T, H]`.
    pub(crate) fn embed(&self, ids: &[u32]) -> Result<Tensor> {
        let id = ModuleId::EMBEDDING;
        let rows = |part: Part<'_>| self.ops.embedding(&self.weight(&part, id), &ids[part.rows]);
        let y = joined(self.parts(&[id]).map(rows).collect::<Result<_>>()?)?;
        for segment in &self.segments {
            let Some(lora) = &segment.module(id).embedding else { continue };
            let low = self.ops.gather(&lora.table, &ids[segment.rows.clone()])?;
            let layer =
                BatchedLinear { weight: &lora.projection, bias: None, adapters: Vec::new() };
            for term in self.ops.decoding().linears(&low, &[layer])? {
                self.ops.add(&y.narrow(0, segment.rows.start, segment.rows.len())?, &term)?;
            }
        }
        Ok(y)
    }

    /// Calls `compute` with rows of `x` and the weight that the module `id` has for them, and joins
    /// the results.
    pub(crate) fn with_weight(
        &self,
        id: ModuleId,
        x: &Tensor,
        compute: impl Fn(&Tensor, &Tensor) -> Result<Tensor>,
    ) -> Result<Tensor> {
        self.with_tensors(id, |rows, weight, _| {
            compute(&x.narrow(0, rows.start, rows.len())?, &weight.to_f32()?)
        })
    }

    /// Calls `compute` with ranges of rows and the weight and bias that the module `id` has for them,
    /// and joins the results.
    pub(crate) fn with_tensors(
        &self,
        id: ModuleId,
        compute: impl Fn(Range<usize>, &Weight, Option<&Tensor>) -> Result<Tensor>,
    ) -> Result<Tensor> {
        let base_bias = self.base.get(id).bias.as_ref().map(Parameter::value);
        let each = |part: Part<'_>| {
            let (weight, bias) = (self.weight(&part, id), part.segments[0].bias(id));
            compute(part.rows, &weight, bias.or(base_bias))
        };
        let parts = self.parts_by(|it| it.module(id).weight.is_none() && it.bias(id).is_none());
        joined(parts.map(each).collect::<Result<_>>()?)
    }

    /// Iterates over the rows whose adapter has pairs for the experts' layer `id`, with its A and B.
    pub(crate) fn expert_pairs(
        &self,
        id: ModuleId,
    ) -> impl Iterator<Item = (&Range<usize>, &[Weight; 2])> {
        self.segments.iter().filter_map(move |it| Some((&it.rows, it.module(id).experts.as_ref()?)))
    }

    /// Computes the linear layers `ids` of one input: `[T, out]` each from `[T, in]`. See
    /// [`DeferredRows::linears`] for `sum`.
    pub(crate) fn linears_of(
        &self,
        ids: &[ModuleId],
        x: DeferredRows<'_>,
        sum: Option<&Tensor>,
    ) -> Result<Vec<Tensor>> {
        if let Some(part) = self.whole(ids) {
            return self.linears_of_part(&part, ids, x, sum);
        }
        let parts = self.linears_in_parts(ids, &x.compute(self.ops)?)?;
        let layer = |index: usize| {
            let y = joined(parts.iter().map(|part| part[index].clone()).collect())?;
            let Some(sum) = sum.filter(|_| index + 1 == ids.len()) else { return Ok(y) };
            self.ops.add(sum, &y).map(|()| sum.clone())
        };
        (0..ids.len()).map(layer).collect()
    }

    /// Computes the linear layers `ids` for each part of the rows, in their order.
    pub(crate) fn linears_in_parts(
        &self,
        ids: &[ModuleId],
        x: &Tensor,
    ) -> Result<Vec<Vec<Tensor>>> {
        let each = |part: Part<'_>| {
            let x = x.narrow(0, part.rows.start, part.rows.len())?;
            self.linears_of_part(&part, ids, x.into(), None)
        };
        self.parts(ids).map(each).collect()
    }

    fn linears_of_part(
        &self,
        part: &Part<'_>,
        ids: &[ModuleId],
        x: DeferredRows<'_>,
        sum: Option<&Tensor>,
    ) -> Result<Vec<Tensor>> {
        let weights: Vec<Weight> = ids.iter().map(|id| self.weight(part, *id)).collect();
        let layer = |(id, weight): (&ModuleId, _)| {
            let adapters = part.segments.iter().filter_map(|segment| {
                let Range { start, end } = segment.rows;
                let terms = segment.module(*id).linear.as_ref()?;
                Some((start - part.rows.start..end - part.rows.start, terms))
            });
            let bias = self.base.get(*id).bias.as_ref().map(Parameter::value);
            BatchedLinear { weight, bias, adapters: adapters.collect() }
        };
        x.linears(self.ops, &ids.iter().zip(&weights).map(layer).collect::<Vec<_>>(), sum)
    }
}

/// Joins the rows of `parts`; a single part is not copied.
fn joined(parts: Vec<Tensor>) -> Result<Tensor> {
    match <[Tensor; 1]>::try_from(parts) {
        Ok([whole]) => Ok(whole),
        Err(parts) => Tensor::cat(&parts, 0),
    }
}
