//! The whole model: loading, forward and backward passes over all blocks.

use std::sync::Arc;

use fleetune_compute::ops::int8::Products;
use fleetune_compute::ops::{Backend, Frequencies, Routes, RowValues, Span};
use fleetune_compute::tensor::Tensor;
use fleetune_data::batch::TokenBatch;
use fleetune_data::{IGNORED, MicroBatch};
use fleetune_spec::model_spec::graph::live::Graph;
use fleetune_spec::vision::wanted_with_input;
use fleetune_spec::{MemoryPlan, ModelSpec};

use super::labelled::Labelled;
use super::noise::DropoutState;
use crate::adapter::InputDivisors;
use crate::base::ModuleId;
use crate::context::{ForwardContext, Input};
use crate::final_norm::FinalNorm;
use crate::frozen_tower::LazyTower;
use crate::graph::host_inputs::HostInputs;
use crate::graph::tape::Tape;
use crate::images::{InputPart, LatestRows, PlacedRows};
use crate::layers::embedding;
use crate::layers::linear::Linear;
use crate::layers::router::ExpertLoad;
use crate::learning_tower::LearningTower;
use crate::parameters::{Parameters, Weights};
use crate::tower::TowerPass;
use crate::trainable::{Parameter, Trainable};
use crate::weights::fingerprint::ModelFingerprint;
use crate::weights::stored::Stored;
use crate::{EngineError, Result};

/// Decoder-only transformer. All weights are frozen until [`Model::attach`] or
/// [`Model::train_full`] adds trainable parameters.
#[derive(Debug)]
pub struct Model {
    pub(super) spec: ModelSpec,
    pub(super) ops: Arc<dyn Backend>,
    pub(super) parameters: Parameters,
    pub(super) graph: Arc<Graph>,
    pub(super) tower: LazyTower,
    pub(super) norm: FinalNorm,
    pub(super) head: Linear,
    /// Frequencies of each entry of [`Graph::ropes`].
    pub(super) frequencies: Vec<Frequencies>,
    /// Whether adapters are applied, see [`Model::set_adapters`].
    pub(super) adapters: bool,
    /// See [`Self::set_training_products`].
    pub(super) training_products: Products,
    /// Position in the run that seeds dropout and NEFTune noise of backward passes; `None` disables
    /// both. Evaluation has neither.
    pub noise: Option<DropoutState>,
    /// Disables dropout during training, for preference tuning (TRL's `disable_dropout`).
    pub disable_dropout: bool,
    /// Activations that blocks keep for the backward pass. Affects memory and time, not results.
    pub memory_plan: MemoryPlan,
    /// See [`Model::offload_activations`].
    pub(super) host_inputs: Option<HostInputs>,
    /// Blocks whose weights wait in host memory for [`Model::begin_streaming`].
    pub(super) blocks_to_stream: usize,
    /// Magnitude of the noise on embeddings during training (α of arXiv 2310.05914), if any.
    pub neftune_noise_alpha: Option<f64>,
    /// Weight of the load-balancing loss of a mixture of experts in
    /// [`Model::forward_backward_losses`], if any.
    pub router_aux_loss_coef: Option<f64>,
    /// Identity of the loaded base model, if it was computed; saved with adapters.
    pub fingerprint: Option<ModelFingerprint>,
    /// Divisors that the weights of a base for training include; saved with adapters.
    pub(crate) input_divisors: InputDivisors,
}

impl Model {
    /// Returns the configuration.
    #[must_use]
    pub fn spec(&self) -> &ModelSpec {
        &self.spec
    }

    /// Makes all weights stored as f32 trainable. Other weights, see [`Self::quantized_names`], cannot be
    /// trained.
    pub fn train_full(&mut self) {
        self.parameters.base.parameters_mut().for_each(Parameter::unfreeze);
    }

    /// Makes the model trainable as [`Self::train_full`] does, with matrices in bf16, as after
    /// loading with `Quantization::Bfloat16`. The optimizer updates them with stochastic
    /// rounding.
    ///
    /// # Errors
    /// If the device fails.
    pub fn train_full_bf16(&mut self) -> Result<()> {
        self.parameters.base.parameters_mut().try_for_each(Parameter::unfreeze_bf16)
    }

    /// Iterates over the trainable parameters in a fixed order.
    pub fn trainables(&self) -> impl Iterator<Item = &Trainable> {
        self.parameters.trainables()
    }

    /// Iterates mutably over [`Self::trainables`].
    pub fn trainables_mut(&mut self) -> impl Iterator<Item = &mut Trainable> {
        self.parameters.trainables_mut()
    }

    /// Frees all gradient buffers.
    pub fn clear_gradients(&mut self) {
        self.trainables_mut().for_each(Trainable::clear);
    }

    /// Iterates over weights of the base by Hugging Face's names, in a fixed order: those stored as
    /// f32 (all weights unless the model was loaded in fewer bits) and trainable ones in bf16.
    pub fn weights(&self) -> impl Iterator<Item = (&str, &Tensor)> {
        let score = self.parameters.adapter.score.iter();
        let score = score.map(|score| (score.name.as_str(), &score.value));
        self.named().filter_map(|(name, parameter)| Some((name, parameter.tensor()?))).chain(score)
    }

    /// Iterates over [`Self::weights`] and frozen weights in bf16, which is all but
    /// [`Self::quantized_names`].
    pub(super) fn stored(&self) -> impl Iterator<Item = (&str, Stored<'_>)> {
        let score = self.parameters.adapter.score.iter();
        let score = score.map(|score| (score.name.as_str(), Stored::from(&score.value)));
        self.named().filter_map(|(name, parameter)| Some((name, parameter.stored()?))).chain(score)
    }

    /// Iterates over the names of weights with fewer bits than bf16. These can be neither trained
    /// nor saved.
    pub fn quantized_names(&self) -> impl Iterator<Item = &str> {
        self.named().filter(|(_, parameter)| parameter.stored().is_none()).map(|(name, _)| name)
    }

    /// Iterates over the names of the base's tensors, each with the parameter that passes use for it.
    fn named(&self) -> impl Iterator<Item = (&str, &Parameter)> {
        let modules = (0..).map(ModuleId).zip(&self.parameters.base.modules);
        // A reward model has a score instead of a head.
        let used = modules.filter(|(id, _)| *id != self.head.0 || !self.has_score_head());
        used.flat_map(|(id, module)| {
            let active = self.active().get(id);
            let bias = module.bias.as_ref().map(Parameter::name).zip(active.bias);
            std::iter::once((module.weight.name(), active.weight)).chain(bias)
        })
    }

    /// Returns the base, with the adapter unless that is switched off.
    pub(super) fn active(&self) -> Weights<'_> {
        let weights = self.parameters.weights();
        Weights { adapter: weights.adapter.filter(|_| self.adapters), ..weights }
    }

    /// Runs the forward pass through the blocks, calls `head` for a result and the gradient of the
    /// residual stream, and runs the backward pass, which adds to the gradients of trainable
    /// parameters.
    pub(super) fn forward_backward_with<T>(
        &mut self,
        batch: &TokenBatch,
        head: impl FnOnce(&mut Self, &ForwardContext<'_>, &Tensor) -> Result<(T, Tensor)>,
    ) -> Result<T> {
        Ok(self.train_pass(batch, None, head, &mut |_| Ok(()))?.0)
    }

    /// Runs [`Self::forward_backward_with`]. With `balancing`, the gradients also have the load-balancing
    /// loss with this weight, and the second result is that loss without it. `each` is called as in
    /// [`Self::forward_backward_losses`].
    fn train_pass<T>(
        &mut self,
        batch: &TokenBatch,
        balancing: Option<f64>,
        head: impl FnOnce(&mut Self, &ForwardContext<'_>, &Tensor) -> Result<(T, Tensor)>,
        each: &mut dyn FnMut(&mut Trainable) -> Result<()>,
    ) -> Result<(T, f64)> {
        self.check(batch)?;
        let (ops, spec, graph) = (self.ops.clone(), self.spec.clone(), self.graph.clone());
        let bare = ForwardContext::without_rows(ops.as_ref(), &spec, &graph);
        let (pass, x) =
            self.begin(bare, self.parameters.weights(), self.training_products, batch)?;
        let pass = ForwardContext { noise: self.noise.filter(|_| !self.disable_dropout), ..pass };
        let trains_tower =
            pass.images.is_some() && self.parameters.adapter.tower.trained().is_some();
        let wanted = wanted_with_input(&graph, trains_tower, |id| self.parameters.trained(id));
        let (lowest, blocks, plan) =
            (graph.lowest_block(&wanted), graph.blocks.len(), self.memory_plan);

        if let (Some(alpha), Some(noise)) = (self.neftune_noise_alpha, self.noise) {
            noise.on_embeddings(pass.ops, alpha, &x, &pass.spans)?;
        }
        // The tower's tape borrows its pass, which borrows the tower.
        let tower = trains_tower.then(|| self.tower()).transpose()?;
        let tower_pass = TowerPass::before(&pass, tower.as_deref())?;
        let (images, learning) = self.images_of_step(&pass, tower_pass.as_ref())?;
        images.write_input(&x)?;
        let (mut tape, mut load) =
            (Tape::new(&pass, x).offloading(self.host_inputs.clone()), ExpertLoad::default());
        let mut routed = |logits: &Tensor, routing: &Routes| {
            balancing.map_or(Ok(()), |_| load.add(logits, routing))
        };
        for block in 0..blocks {
            let kept = (block >= lowest).then(|| plan.for_block(block, blocks));
            tape.forward(self.parameters.weights(), block, kept, &mut routed)?;
            images.add_after(pass.ops, block, || tape.block_output(block))?;
        }
        drop(images);

        let (loss, dx) = head(self, &pass, &tape.output()?)?;
        let (load, balance) = load.finish(balancing.unwrap_or(0.0))?;
        let parameters = &mut self.parameters;
        let after_blocks = graph.blocks.last().map_or(1, |block| block.modules.end);
        parameters.trainables_of(after_blocks..graph.modules.len()).try_for_each(&mut *each)?;
        let mut tape = tape.reverse(wanted, dx, balance)?;
        for block in (lowest..blocks).rev() {
            if let (Some(learning), Some(dx)) = (&learning, tape.block_gradient(block)) {
                learning.collect_after(pass.ops, block, &dx)?;
            }
            tape.backward(parameters, block, plan.for_block(block, blocks))?;
            parameters
                .trainables_of(graph.blocks[block].modules.clone())
                .try_for_each(&mut *each)?;
        }
        if let Some(dx) = tape.input_gradient()? {
            if let Some(learning) = learning {
                learning.backward(pass.ops, &mut parameters.adapter.tower, &dx)?;
                parameters.adapter.tower.trainables_mut().try_for_each(&mut *each)?;
            }
            if parameters.trained(ModuleId::EMBEDDING) {
                if let Some(images) = &pass.images {
                    images.clear_rows(&dx)?;
                }
                let (ids, dx) =
                    embedding::without_padding(pass.ops, pass.ids, dx, spec.pad_token_id)?;
                embedding::backward(
                    pass.ops,
                    parameters,
                    &ids,
                    &scaled(dx, spec.embedding_scale())?,
                )?;
            }
            parameters.trainables_of(0..1).try_for_each(each)?;
        }
        Ok((loss, load))
    }

    /// Returns the logits of one sequence, `[tokens, V]`.
    ///
    /// # Errors
    /// [`EngineError::input`] for ids outside the vocabulary.
    pub fn logits(&self, input_ids: &[u32]) -> Result<Tensor> {
        self.packed_logits(input_ids, &[0, input_ids.len()])
    }

    /// Returns the logits of concatenated sequences, `[tokens, V]`; `cu_seqlens` as in
    /// [`MicroBatch`].
    ///
    /// # Errors
    /// As [`Self::logits`], and an internal error unless `cu_seqlens` rises from 0 to the number of ids.
    pub fn packed_logits(&self, input_ids: &[u32], cu_seqlens: &[usize]) -> Result<Tensor> {
        let batch = TokenBatch::from(MicroBatch {
            input_ids: input_ids.to_vec(),
            targets: vec![IGNORED; input_ids.len()],
            cu_seqlens: cu_seqlens.to_vec(),
            prefixes: vec![0..0; cu_seqlens.len().saturating_sub(1)],
            ..MicroBatch::default()
        });
        self.check(&batch)?;
        self.head_logits(self.active(), &self.hidden(self.active(), &batch)?)
    }

    /// Returns the output of the last block, `[tokens, H]` in f32 or the dtype of activations.
    pub(super) fn hidden(&self, weights: Weights<'_>, batch: &TokenBatch) -> Result<Tensor> {
        self.hidden_after(&mut LatestRows::default(), weights, Products::Float, batch)
    }

    /// Returns [`Self::hidden`] with these `products`, after passes with the same `weights`, which have
    /// left `latest`.
    pub(super) fn hidden_after(
        &self,
        latest: &mut LatestRows,
        weights: Weights<'_>,
        products: Products,
        batch: &TokenBatch,
    ) -> Result<Tensor> {
        let bare = ForwardContext::without_rows(self.ops.as_ref(), &self.spec, &self.graph);
        let (pass, x) = self.begin(bare, weights, products, batch)?;
        let images = self.untrained_images(&pass, weights, latest)?;
        images.write_input(&x)?;
        let mut tape = Tape::new(&pass, x);
        for block in 0..self.graph.blocks.len() {
            tape.forward(weights, block, None, &mut |_, _| Ok(()))?;
            images.add_after(pass.ops, block, || tape.block_output(block))?;
        }
        tape.output()
    }

    /// Returns the rows of the images of a training pass. With a `tower_pass`, the tower also keeps what
    /// its backward pass needs.
    fn images_of_step<'a>(
        &self,
        pass: &ForwardContext<'_>,
        tower_pass: Option<&'a TowerPass<'a>>,
    ) -> Result<(PlacedRows, Option<LearningTower<'a>>)> {
        let adapter = &self.parameters.adapter.tower;
        let (Some(tower_pass), Some(images), Some(trained)) =
            (tower_pass, &pass.images, adapter.trained())
        else {
            let weights = self.parameters.weights();
            return Ok((self.untrained_images(pass, weights, &mut LatestRows::default())?, None));
        };
        // The tower keeps as little as the block that keeps least.
        let kept = self.memory_plan.for_block(0, self.graph.blocks.len());
        let (rows, tape) = tower_pass.forward(trained, adapter.trained_parts(), kept)?;
        let learning = LearningTower::new(tape, images, &rows)?;
        Ok((images.placed(&rows)?, Some(learning)))
    }

    /// Returns the rows of the images of a pass in which the tower gets no gradient.
    fn untrained_images(
        &self,
        pass: &ForwardContext<'_>,
        weights: Weights<'_>,
        latest: &mut LatestRows,
    ) -> Result<PlacedRows> {
        let Some(images) = &pass.images else { return Ok(PlacedRows::default()) };
        let compute = || self.image_rows(weights.adapter.map(|it| &it.tower), images.distinct());
        images.placed(latest.get(images.distinct(), compute)?)
    }

    /// Returns `pass` with `products` and the rows of a checked batch, and their scaled embeddings.
    pub(super) fn begin<'a>(
        &self,
        pass: ForwardContext<'a>,
        weights: Weights<'_>,
        products: Products,
        batch: &'a TokenBatch,
    ) -> Result<(ForwardContext<'a>, Tensor)> {
        let all = batch.view();
        let mut parts = Vec::new();
        let mut spans = Vec::new();
        for (own, prefix) in batch.examples().zip(&batch.prefixes) {
            let span = Span { prefix: prefix.clone(), ..Span::causal(own.clone()) };
            parts.push(InputPart {
                before: all.part(prefix.clone()),
                tokens: all.part(own),
                length: span.keys(),
            });
            spans.push(span);
        }
        let Input { x, rotaries, images } =
            self.input(&parts, |ids| embedding::forward(pass.ops, weights, ids))?;
        let products = self.parameters.products_by_module(products);
        Ok((ForwardContext { products, rotaries, images, spans, ids: &batch.input_ids, ..pass }, x))
    }

    pub(super) fn check(&self, batch: &MicroBatch) -> Result<()> {
        check_batch(batch, self.spec.head_rows())
    }

    /// Adds `grad_scale` · d(summed loss)/dθ to the gradients of all trainable parameters. Returns the
    /// unscaled sum of [`Self::smoothed_loss`] plus the weighted load-balancing loss once per labelled
    /// position, and that loss without its weight if the pass has one. A batch without labels returns
    /// 0 and leaves the gradients unchanged.
    ///
    /// Calls `each` with every trainable parameter as soon as its gradient is complete for this batch.
    /// `each` may change the value and free the gradient, because the pass uses neither of them again.
    ///
    /// # Errors
    /// [`crate::EngineError::input`] for ids outside the vocabulary, [`crate::EngineError::OutOfMemory`]
    /// if a memory limit is exceeded, and errors of `each`.
    pub fn forward_backward_losses(
        &mut self,
        batch: &TokenBatch,
        grad_scale: f64,
        smoothing: f64,
        each: &mut dyn FnMut(&mut Trainable) -> Result<()>,
    ) -> Result<(f64, Option<f64>)> {
        let labelled = Labelled::of(batch);
        if batch.supervised() == 0 {
            self.check(batch)?;
            return Ok((0.0, None));
        }
        let mut losses = RowValues::<1>::new(&*self.ops, labelled.rows.len())?;
        let head = |model: &mut Self, pass: &ForwardContext<'_>, x: &Tensor| {
            let dx = model.head_backward(pass, x, &labelled, |chunk, _| {
                chunk.cross_entropy_backward(pass.ops, smoothing, grad_scale, &mut losses)
            })?;
            Ok((losses, dx))
        };
        let balancing = self.router_aux_loss_coef.map(|it| it * batch.supervised() as f64);
        let (losses, load) =
            self.train_pass(batch, balancing.map(|it| it * grad_scale), head, each)?;
        // Read only now, so that a GPU has the whole pass queued while the host waits.
        let loss = losses.sum()?;
        Ok(balancing.map_or((loss, None), |weight| (loss + weight * load, Some(load))))
    }

    /// Returns the sum of the negative log-likelihood over the labelled positions, in nats. The fraction
    /// `smoothing` of each label is spread evenly over the vocabulary (arXiv 1512.00567, `LabelSmoother`
    /// of transformers). Keeps no activations.
    ///
    /// # Errors
    /// As [`Self::forward_backward_losses`].
    pub fn smoothed_loss(&self, batch: &TokenBatch, smoothing: f64) -> Result<f64> {
        self.check(batch)?;
        let x = self.hidden(self.active(), batch)?;
        self.head_loss(&x, &Labelled::of(batch), smoothing)
    }

    /// Sets the products of the frozen linear layers of the text model's blocks, for all passes that compute
    /// gradients. Evaluation and decoding keep floats.
    pub fn set_training_products(&mut self, products: Products) {
        self.training_products = products;
    }

    /// Returns the logits at the positions `rows` of a batch, `[rows, V]`.
    ///
    /// # Errors
    /// As [`Model::logits`], and if an image cannot be computed.
    pub fn logits_at(&self, batch: &TokenBatch, rows: &[u32]) -> Result<Tensor> {
        self.check(batch)?;
        let x = self.hidden(self.active(), batch)?;
        self.head_logits(self.active(), &self.ops.gather(&x, rows)?)
    }
}

/// Checks the layout of a batch, and that its tokens are among the first `vocab`.
pub(crate) fn check_batch(batch: &MicroBatch, vocab: usize) -> Result<()> {
    let tokens = batch.tokens_computed();
    let ends = batch.cu_seqlens.first() == Some(&0) && batch.cu_seqlens.last() == Some(&tokens);
    let earlier = batch.prefixes.len() + 1 == batch.cu_seqlens.len()
        && batch.prefixes.iter().zip(&batch.cu_seqlens).all(|(prefix, own)| prefix.end <= *own);
    if !ends || !earlier || !batch.cu_seqlens.is_sorted() || batch.targets.len() != tokens {
        return Err(EngineError::internal(format!(
            "a micro-batch of {tokens} tokens has {} targets, cu_seqlens {:?} and prefixes {:?}",
            batch.targets.len(),
            batch.cu_seqlens,
            batch.prefixes
        )));
    }
    check_ids(&batch.input_ids, vocab)?;
    let bad = |target: &&i64| **target != IGNORED && !(0..vocab as i64).contains(*target);
    match batch.targets.iter().find(bad) {
        None => Ok(()),
        Some(target) => Err(EngineError::input(format!(
            "label {target} is outside the model's vocabulary of {vocab}; \
                 is this the tokenizer of another model?"
        ))),
    }
}

/// Checks that there are tokens, and that they are among the first `vocab`.
pub(crate) fn check_ids(ids: &[u32], vocab: usize) -> Result<()> {
    if ids.is_empty() {
        return Err(EngineError::internal("no tokens, expected at least one"));
    }
    match ids.iter().position(|id| *id as usize >= vocab) {
        None => Ok(()),
        Some(at) => Err(EngineError::input(format!(
            "token {at} is {}, outside the model's vocabulary of {vocab}; \
                 is this the tokenizer of another model?",
            ids[at]
        ))),
    }
}

pub(crate) fn scaled(x: Tensor, scale: f64) -> Result<Tensor> {
    if scale == 1.0 { Ok(x) } else { x * scale }
}
