//! Checks that the values of a configuration agree with one another.

use super::{
    LayerType, MlpKind, ModelSpec, ModelSpecError, RecurrentMixer, RopeScaling, SharedExpert,
};

const DAMAGED: &str = "sizes are beyond any known model, the file is likely damaged";

/// Returns whether `sizes` are positive and their product is a plausible width.
fn plausible(sizes: &[usize]) -> bool {
    (1..=1 << 20).contains(&sizes.iter().fold(1, |product: usize, it| product.saturating_mul(*it)))
}

fn require(holds: bool, why: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(why()) }
}

fn divides(
    (part_key, part): (&str, usize),
    (whole_key, whole): (&str, usize),
) -> Result<(), String> {
    require(whole.is_multiple_of(part), || {
        format!("{part_key} {part} does not divide {whole_key} {whole}")
    })
}

impl ModelSpec {
    pub(super) fn validate(self, place: &'static str) -> Result<Self, ModelSpecError> {
        self.check().map(|()| self).map_err(|why| ModelSpecError::Shape { place, why })
    }

    /// Checks that a graph can be built of the configuration. The readers of files do so; call it for one
    /// that was deserialised.
    ///
    /// # Errors
    /// A description of the first contradiction, with the values.
    pub fn check(&self) -> Result<(), String> {
        // Size limits come first, so that later products cannot overflow.
        self.check_sizes()?;
        self.check_heads_and_windows()?;
        self.check_attention_features()?;
        self.check_recurrent()?;
        self.check_experts()?;
        self.check_embeddings()?;
        require(self.parameters() <= 1 << 44, || DAMAGED.into())
    }

    pub(super) fn check_sizes(&self) -> Result<(), String> {
        let (heads, key_values) = (
            [self.num_attention_heads, self.head_dim.max(1)],
            [self.num_key_value_heads, self.head_dim.max(1)],
        );
        let widths = [&[self.hidden_size][..], &[self.intermediate_size], &heads, &key_values];
        let counts = (1..=1 << 24).contains(&self.vocab_size)
            && (1..=4096).contains(&self.num_hidden_layers);
        require(counts && widths.into_iter().all(plausible), || DAMAGED.into())
    }

    fn check_heads_and_windows(&self) -> Result<(), String> {
        if !self.num_attention_heads.is_multiple_of(self.num_key_value_heads) {
            return Err(format!(
                "num_key_value_heads {} does not divide num_attention_heads {}",
                self.num_key_value_heads, self.num_attention_heads
            ));
        }
        if self.head_dim == 0 || !self.head_dim.is_multiple_of(2) {
            return Err(format!(
                "head_dim is {}, expected an even number (hidden_size {} over {} heads)",
                self.head_dim, self.hidden_size, self.num_attention_heads
            ));
        }
        let rotary = self.rotary_dim();
        if rotary == 0 || rotary > self.head_dim || !rotary.is_multiple_of(2) {
            return Err(format!(
                "partial_rotary_factor {} rotates {rotary} dimensions of head_dim {}, expected an even number",
                self.partial_rotary_factor, self.head_dim
            ));
        }
        if let Some(RopeScaling::LongRope { short_factor, long_factor, .. }) = &self.rope_scaling
            && (short_factor.len() != rotary / 2 || long_factor.len() != rotary / 2)
        {
            return Err(format!(
                "rope scaling has {} short and {} long factors, expected {}",
                short_factor.len(),
                long_factor.len(),
                rotary / 2
            ));
        }
        if !self.layer_types.is_empty() && self.layer_types.len() != self.num_hidden_layers {
            return Err(format!(
                "layer_types has {} entries, num_hidden_layers is {}",
                self.layer_types.len(),
                self.num_hidden_layers
            ));
        }
        if self.sliding_window.is_none() && self.layer_types.contains(&LayerType::SlidingAttention)
        {
            return Err("layer_types has sliding_attention but there is no sliding_window".into());
        }
        Ok(())
    }

    fn check_attention_features(&self) -> Result<(), String> {
        let features = &self.features.attention;
        if let Some((head_dim, kv_heads)) = features.full_heads {
            require(plausible(&[self.num_attention_heads, head_dim]), || DAMAGED.into())?;
            require(head_dim.is_multiple_of(2), || {
                format!("global_head_dim is {head_dim}, expected an even number")
            })?;
            divides(
                ("num_global_key_value_heads", kv_heads),
                ("num_attention_heads", self.num_attention_heads),
            )?;
        }
        let varies =
            features.shared_kv_layers > 0 || features.values_from_keys || features.gate.is_some();
        let has_norms = self.qk_norm || features.bare_qk_norm;
        require(!varies || has_norms && !self.fused_projections, || {
            "this kind of attention needs separate projections and norms of their heads".into()
        })?;
        require(features.query_growth.is_none_or(|(_, every)| every > 0), || DAMAGED.into())?;
        if let Some(indexer) = features.indexer {
            let sizes = [&[indexer.heads, indexer.head_dim][..], &[indexer.budget]];
            require(sizes.into_iter().all(plausible), || DAMAGED.into())?;
            divides(("indexer_compress_ratio", indexer.group), ("indexer_budget", indexer.budget))?;
            require(self.rotary_dim() <= indexer.head_dim, || {
                format!(
                    "indexer_head_dim {} is below the {} rotated dimensions",
                    indexer.head_dim,
                    self.rotary_dim()
                )
            })?;
        }
        let lacks = (self.first_reusing_block()..self.num_hidden_layers)
            .find(|it| self.key_source(*it).is_none());
        lacks.map_or(Ok(()), |block| {
            Err(format!(
                "num_kv_shared_layers is {}, but no earlier block of its type has keys for block {block}",
                features.shared_kv_layers
            ))
        })
    }

    fn check_recurrent(&self) -> Result<(), String> {
        let sizes =
            |all: &[&[usize]]| require(all.iter().copied().all(plausible), || DAMAGED.into());
        match self.features.recurrent {
            None => require(!self.layer_types.contains(&LayerType::Recurrent), || {
                "layer_types has a recurrent layer, which this architecture lacks".into()
            }),
            Some(RecurrentMixer::ShortConv { kernel, .. }) => sizes(&[&[kernel, 1 << 10]]),
            Some(RecurrentMixer::DeltaNet(it)) => {
                sizes(&[
                    &[it.key_heads, it.key_dim],
                    &[it.value_heads, it.value_dim],
                    &[it.kernel, 1 << 10],
                ])?;
                divides(
                    ("linear_num_key_heads", it.key_heads),
                    ("linear_num_value_heads", it.value_heads),
                )
            }
            Some(RecurrentMixer::Mamba(it)) => {
                sizes(&[
                    &[it.heads, it.head_dim],
                    &[it.groups, it.state_dim],
                    &[it.kernel, 1 << 10],
                ])?;
                divides(
                    ("the number of Mamba's groups", it.groups),
                    ("that of its heads", it.heads),
                )
            }
        }
    }

    fn check_experts(&self) -> Result<(), String> {
        let Some(experts) = &self.features.experts else { return Ok(()) };
        require(self.features.mlp != MlpKind::Xielu, || "experts cannot have xIELU".into())?;
        let shared = match experts.shared {
            Some(SharedExpert::Plain(width) | SharedExpert::Gated(width)) => width,
            Some(SharedExpert::Parallel) | None => 1,
        };
        let sizes = [[experts.count, 1 << 6], [experts.width, 1], [shared, 1]];
        require(sizes.iter().all(|sizes| plausible(sizes)), || DAMAGED.into())?;
        let (groups, kept) = experts.groups.unwrap_or((1, 1));
        divides(("n_group", groups), ("the number of experts", experts.count))?;
        require(kept <= groups, || format!("topk_group {kept} exceeds n_group {groups}"))?;
        let open = experts.count / groups * kept;
        require((1..=open).contains(&experts.chosen), || {
            format!(
                "num_experts_per_tok is {}, expected 1 to the {open} experts that a token can choose from",
                experts.chosen
            )
        })
    }

    fn check_embeddings(&self) -> Result<(), String> {
        let features = &self.features;
        let per_layer = features
            .per_layer_width
            .is_none_or(|width| plausible(&[width, self.num_hidden_layers]));
        let streams = features
            .streams
            .is_none_or(|it| plausible(&[it.count, self.hidden_size]) && plausible(&[it.rank]));
        require(per_layer && streams, || DAMAGED.into())?;
        if let Some(rows) = features.head_rows {
            require((1..self.vocab_size).contains(&rows) && !self.tie_word_embeddings, || {
                format!(
                    "output_vocab_size {rows} needs a larger vocab_size, and a head that is not tied"
                )
            })?;
        }
        let Some(ngrams) = &features.ngrams else { return Ok(()) };
        let functions = ngrams.size.saturating_sub(1).saturating_mul(ngrams.heads);
        let sizes = [
            [functions, 1 << 12],
            [ngrams.layers.len(), 1 << 16],
            [ngrams.kernel, 1 << 10],
            [ngrams.width, 1],
            [ngrams.rows_multiple, 1],
            [ngrams.shards, 1],
        ];
        let fits = ngrams.rows_min.saturating_mul(functions) < 1 << 31;
        require(fits && sizes.iter().all(|sizes| plausible(sizes)), || DAMAGED.into())?;
        divides(("the number of n-gram heads", functions), ("ple_embed_dim", ngrams.width))
    }
}
