//! Embeddings that blocks read besides the residual stream: of positions, per layer, and of n-grams.

use fleetune_basics::Gate;

use super::ValueId;
use super::builder::{BLOCK, Builder, MODEL, Parent};
use super::op::Op;
use super::recurrent::Convolution;
use super::wiring::Wiring;
use crate::model_spec::{ModuleRole, NGramHash};

impl Builder<'_> {
    /// Normalises the embeddings `x`, if the model does that.
    pub(super) fn norm_embedding(&mut self, x: ValueId) -> ValueId {
        if !self.spec.features.normed_embedding {
            return x;
        }
        let normed = self.bare_norm(self.spec.hidden_size, x);
        // The residual stream is f32.
        self.scale(normed, 1.0)
    }

    /// Adds the embedding of each token's position to `x`, if the model has a table of them.
    pub(super) fn add_positions(&mut self, x: ValueId) -> ValueId {
        if !self.gpt.is_some_and(|it| it.learned_positions) {
            return x;
        }
        let shape = [self.spec.max_position_embeddings, self.spec.hidden_size];
        let table = self.module(MODEL, ("wpe", "position_embd"), ModuleRole::Table, &shape, false);
        let positions = self.single(Op::Positions(table), &[], self.value(x));
        self.add(x, positions)
    }

    /// Returns Gemma 4's input of each block: a row of a table plus a projection of the token's embedding.
    /// Empty for other models.
    pub(super) fn per_layer_inputs(&mut self) -> Vec<ValueId> {
        let (spec, x) = (self.spec, ValueId::INPUT);
        let Some(width) = spec.features.per_layer_width else { return Vec::new() };
        let (h, all) = (spec.hidden_size, spec.num_hidden_layers * width);
        let name = ("embed_tokens_per_layer", "per_layer_token_embd");
        let module = self.module(MODEL, name, ModuleRole::Table, &[spec.vocab_size, all], false);
        let name = ("per_layer_model_projection", "per_layer_model_proj");
        let projection = self.linear_module(MODEL, name, [all, h], false);
        let norm =
            self.norm_module(MODEL, ("per_layer_projection_norm", "per_layer_proj_norm"), width);

        let rows = self.single(Op::Lookup { module, hash: None }, &[], self.exact(x, all));
        let rows = self.scale(rows, (width as f64).sqrt());
        let projected = self.projections(&[projection], x)[0];
        // The projection is divided by √h, which a norm notices only in its ε.
        let normed = self.norm_groups(Some(norm), width, spec.rms_norm_eps * h as f64, projected);
        let sum = self.add(rows, normed);
        let sum = self.scale(sum, std::f64::consts::FRAC_1_SQRT_2);
        self.split(sum, 1, &vec![width; spec.num_hidden_layers])
    }

    /// Adds a gated projection of the block's entry of [`Self::per_layer_inputs`] to `x`.
    pub(super) fn add_per_layer_input(&mut self, embedding: ValueId, x: ValueId) -> ValueId {
        let (h, width) = (self.spec.hidden_size, self.value(embedding).width);
        let gate =
            self.linear_module(BLOCK, ("per_layer_input_gate", "inp_gate"), [width, h], false);
        let projection =
            self.linear_module(BLOCK, ("per_layer_projection", "proj"), [h, width], false);
        let norm = self.norm_module(BLOCK, ("post_per_layer_input_norm", "post_norm"), h);
        let gate = self.projections(&[gate], x)[0];
        let gated =
            self.single(Op::Gated(self.spec.hidden_act), &[gate, embedding], self.value(gate));
        let y = self.linear(projection, gated);
        let y = self.norm(norm, y);
        self.add(x, y)
    }

    /// Adds the embeddings of n-grams to the streams `x`, if the block has a table. Each stream gates them
    /// by its agreement with their key.
    pub(super) fn add_ngrams(&mut self, x: ValueId) -> ValueId {
        let Some(ngrams) = &self.spec.features.ngrams else { return x };
        let Some(table) = ngrams.layers.iter().position(|it| *it == self.block()) else { return x };
        let (parent, h, streams) = (Parent::Block("ple"), self.spec.hidden_size, self.streams());
        let hash = NGramHash::new(ngrams, table);
        let rows = (hash.sizes.iter().sum::<u64>() as usize).next_multiple_of(ngrams.rows_multiple);
        let (name, shape) =
            (("ple_embedding.ngram_embedding", ""), [rows, ngrams.width / hash.sizes.len()]);
        let module = self.module(parent, name, ModuleRole::Table, &shape, false);
        let [key_norm, query_norm, conv_norm] = ["norm_key", "norm_query", "norm_conv"]
            .map(|name| self.norm_module(parent, (name, ""), streams * h));
        let linears = [("key_proj", streams * h), ("value_proj", h)]
            .map(|(name, out)| self.linear_module(parent, (name, ""), [out, ngrams.width], false));

        let rows =
            self.single(Op::Lookup { module, hash: Some(hash) }, &[], self.exact(x, ngrams.width));
        let projected = self.projections(&linears, rows);
        let key = self.group_norm(key_norm, streams, projected[0]);
        let query = self.group_norm(query_norm, streams, x);
        let scores = self.single(Op::Dots(streams), &[key, query], self.exact(x, streams));
        let scores = self.scale(scores, (h as f64).powf(-0.5));
        let values = self.repeat(projected[1], streams);
        let values = self.gate(Gate::SigmoidOfRoot, scores, values);
        let normed = self.group_norm(conv_norm, streams, values);
        let convolution =
            Convolution { kernel: ngrams.kernel, dilation: ngrams.size, bias: false, silu: true };
        let mixed = self.convolve(parent, ("conv1d", ""), convolution, normed);
        let x = self.add(x, values);
        self.add(x, mixed)
    }
}
