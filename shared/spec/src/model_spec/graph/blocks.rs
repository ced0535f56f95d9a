//! Joins the layers of all blocks by their norms and residual connections.
//!
//! ```text
//!   x ─┬─ (norm) ─ layer ─ (norm) ─ (factor) ─(+)─▶
//!      └───────────────────────────────────────┘
//! ```

use super::ValueId;
use super::builder::{BLOCK, Builder, MODEL};
use super::live::Graph;
use super::op::Op;
use super::wiring::{LayerOutput, Wiring};
use crate::model_spec::gpt_form::LayerOrder;
use crate::model_spec::names::Name;
use crate::model_spec::{
    AttentionSpec, BlockSpec, FeedForward, HEAD_MODULE, Mixer, ModelSpec, ModuleId, ModuleRole,
    NormPlacement,
};

/// Connection of a layer to the residual stream.
enum Residual {
    /// Norms before and after the layer.
    Norms([Option<ModuleId>; 2]),
    /// The hyper-connection at this path.
    Streams(&'static str),
}

impl Graph {
    /// Iterates over the numbers of the modules of a block whose weights can stream from host memory: its
    /// linear layers and experts. Biases, norms and routers stay on the GPU.
    pub fn streamed_modules(&self, block: usize) -> impl Iterator<Item = usize> {
        self.blocks[block].modules.clone().filter(|id| self.modules[*id].quantizes())
    }

    /// Returns the modules and the operations of a model.
    #[must_use]
    pub fn of(spec: &ModelSpec) -> Self {
        let mut builder = Builder::new(spec);
        let table = [spec.vocab_size, spec.hidden_size];
        builder.module(MODEL, ("embed_tokens", "token_embd"), ModuleRole::Embedding, &table, false);
        let per_layer = builder.per_layer_inputs();
        let embedded = builder.norm_embedding(ValueId::INPUT);
        let embedded = builder.add_positions(embedded);
        let mut x = builder.open_streams(embedded);
        for index in 0..spec.num_hidden_layers {
            x = builder.layers(&spec.block(index), per_layer.get(index).copied(), x);
            if index + 1 == spec.num_hidden_layers {
                x = builder.close_streams(x);
                // `final_norm` is an RMSNorm, so a LayerNorm ends the last block instead.
                if builder.gpt.is_some() {
                    let norm =
                        builder.norm_module(MODEL, builder.names.final_norm, spec.hidden_size);
                    x = builder.norm(norm, x);
                }
            }
            let block = builder.block_until(x, 1);
            builder.graph.blocks.push(block);
        }
        if spec.features.streams.is_none() && builder.gpt.is_none() {
            let unit_offset = spec.norm_unit_offset && !spec.features.plain_final_norm;
            let (name, role) = (builder.names.final_norm, ModuleRole::Norm { unit_offset });
            builder.graph.final_norm =
                Some(builder.module(MODEL, name, role, &[spec.hidden_size], false));
        }
        let bias = builder.gpt.is_some_and(|it| it.head_bias);
        let head = [spec.head_rows(), spec.hidden_size];
        builder.module(MODEL, (HEAD_MODULE, "output"), ModuleRole::Head, &head, bias);
        builder.graph.values = builder.so_far().plan_lifetimes();
        builder.graph
    }
}

impl Builder<'_> {
    /// Adds the layers of one block.
    fn layers(&mut self, block: &BlockSpec<'_>, per_layer: Option<ValueId>, x: ValueId) -> ValueId {
        if let Some(LayerOrder::Parallel { shared_norm }) = self.gpt.map(|it| it.order)
            && let Some(Mixer::Attention(attention)) = &block.mixer
        {
            return self.parallel_layers(attention, shared_norm, x);
        }
        let names = self.names;
        // Checkpoints have the norms of a block before its other modules.
        let mixer = block
            .mixer
            .as_ref()
            .map(|it| (it, self.residual(names.mixer_norms, "attn_hyper_connection")));
        let feed_forward = block
            .feed_forward
            .map(|it| (it, self.residual(names.feed_forward_norms, "mlp_hyper_connection")));
        let mut x = self.add_ngrams(x);
        if let Some((mixer, residual)) = mixer {
            x = self.connect(&residual, x, |builder, input| match mixer {
                Mixer::Attention(attention) => builder.attention(attention, input),
                Mixer::Recurrent(mixer) => builder.recurrent_mixer(mixer, input),
            });
        }
        if let Some((layer, residual)) = feed_forward {
            x = self.connect(&residual, x, |builder, input| match layer {
                FeedForward::Mlp(width) => builder.dense_mlp(width, input),
                FeedForward::Experts(experts) => builder.mixture(experts, input),
                FeedForward::Parallel(width, experts) => {
                    builder.parallel_mixture(width, experts, input, x)
                }
            });
        }
        if let Some(embedding) = per_layer {
            x = self.add_per_layer_input(embedding, x);
        }
        if self.spec.features.layer_scalar {
            let name = ("layer_scalar", "layer_output_scale.weight");
            let scalar = self.module(BLOCK, name, ModuleRole::Buffer, &[1], false);
            x = self.single(Op::ScaleBy(scalar), &[x], self.value(x));
        }
        x
    }

    /// Adds attention and an MLP that both read the block's input `x`.
    fn parallel_layers(
        &mut self,
        attention: &AttentionSpec,
        shared_norm: bool,
        x: ValueId,
    ) -> ValueId {
        let (spec, names) = (self.spec, self.names);
        let first = self.norm_module(BLOCK, names.mixer_norms[0], spec.hidden_size);
        let second = (!shared_norm)
            .then(|| self.norm_module(BLOCK, names.feed_forward_norms[0], spec.hidden_size));
        let normed = self.norm(first, x);
        let output = self.attention(attention, normed);
        let sum = self.add_output(x, output);
        let normed = second.map_or(normed, |norm| self.norm(norm, x));
        let output = self.dense_mlp(spec.intermediate_size, normed);
        self.add_output(sum, output)
    }

    /// Declares the norms of a layer, unless the model has several streams.
    fn residual(&mut self, [before, after]: [Name; 2], streams: &'static str) -> Residual {
        if self.spec.features.streams.is_some() {
            return Residual::Streams(streams);
        }
        let names = match self.spec.norm_placement {
            NormPlacement::Pre => [Some(before), None],
            NormPlacement::Sandwich => [Some(before), Some(after)],
            NormPlacement::Post => [None, Some(after)],
        };
        let width = self.spec.hidden_size;
        Residual::Norms(names.map(|name| Some(self.norm_module(BLOCK, name?, width))))
    }

    /// Adds `layer` of the residual stream `x`, and returns the stream after it.
    fn connect(
        &mut self,
        residual: &Residual,
        x: ValueId,
        layer: impl FnOnce(&mut Self, ValueId) -> LayerOutput,
    ) -> ValueId {
        let [before, after] = match *residual {
            Residual::Norms(norms) => norms,
            Residual::Streams(path) => return self.connect_streams(path, x, layer),
        };
        let input = before.map_or(x, |norm| self.norm(norm, x));
        let mut output = layer(self, input);
        if let Some(norm) = after {
            let y = self.finish(output);
            let eps = self.spec.features.post_norm_eps.unwrap_or(self.spec.rms_norm_eps);
            output = LayerOutput::Value(self.norm_groups(Some(norm), self.rows_of(norm), eps, y));
        }
        if let Some(factor) = self.spec.features.multipliers.residual.filter(|it| *it != 1.0) {
            let y = self.finish(output);
            output = LayerOutput::Value(self.scale(y, factor));
        }
        self.add_output(x, output)
    }
}
