//! Place of each canonical tensor in the files of a model. Reading and writing share it.
//!
//! ```text
//!   canonical                      in files
//!   experts.down_proj [E·out, in]  [E, out, in] │ [E, in, out] (gpt-oss) │ experts.N.down_proj.weight
//!   experts.gate_up_proj           likewise     │ experts.N.gate_proj.weight, experts.N.up_proj.weight
//!   linear.weight [out, in]        whole        │ [in, out] (GPT-2)
//!   table.weight [rows, n]         whole        │ table.shard_N.weight
//! ```
//!
//! Checkpoints of training and quantised bases have canonical names and shapes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use fleetune_spec::ModelSpec;
use fleetune_spec::model_spec::file_names::{is_stored_as_scalar, transposes_linears};
use fleetune_spec::model_spec::{ModuleRole, ModuleSpec, NGramHash};

use crate::Result;
use crate::weights::files::invalid_file;
use crate::weights::part::{Part, one_by_one};
use crate::weights::source::whole_reward_model;
use crate::weights::source::{EMBEDDING, HEAD, SCORE, table_shape};

/// Ends of the names of buffers that old versions of transformers saved: RoPE frequencies and causal masks.
const STALE_BUFFERS: [&str; 4] =
    [".rotary_emb.inv_freq", ".attn.bias", ".attention.bias", ".masked_bias"];

impl Part {
    /// Returns the part in which publishers store the whole tensor `name` of `module`.
    fn published(spec: &ModelSpec, module: &ModuleSpec, name: &str, shape: &[usize]) -> Self {
        let whole = Self::whole(&spec.published_name(name), shape);
        if is_stored_as_scalar(module) {
            return Self { shape: Vec::new(), ..whole };
        }
        if module.role == ModuleRole::Linear && module.is_matrix(name) && transposes_linears(spec) {
            return Self { shape: vec![shape[1], shape[0]], transposed: true, ..whole };
        }
        let (ModuleRole::Experts(experts), true) = (module.role, module.is_matrix(name)) else {
            return whole;
        };
        let (out, inner, transposed) = (shape[0] / experts, shape[1], spec.transposes_experts());
        let shape = if transposed { vec![experts, inner, out] } else { vec![experts, out, inner] };
        Self { shape, transposed, ..whole }
    }
}

/// Places of all tensors of a model.
#[derive(Clone, Debug, Default)]
pub(crate) struct Placement {
    /// Parts by canonical name, in the order of their rows.
    pub(crate) parts: BTreeMap<String, Vec<Part>>,
    /// Constants of the n-gram hash by their name in the file, with the values that the
    /// configuration implies.
    pub(crate) constants: Vec<(String, Vec<u64>)>,
    /// Tensors that the text model does not use, such as those of a vision tower.
    pub(crate) unused: Vec<Part>,
    /// Biases of quantised layers that have none in the model. AutoGPTQ saved zeros for those.
    pub(crate) spare_biases: Vec<String>,
}

/// Tensors of the files that have no place yet, by canonical name.
struct Found<'a> {
    model: &'a Path,
    left: BTreeMap<String, (Part, &'a Path)>,
}

impl Placement {
    /// Places `tensors`, the names, shapes and files of the model at `path`.
    ///
    /// # Errors
    /// If a tensor is missing, unknown, present twice or of another shape than `spec` says.
    pub(crate) fn find<'a>(
        spec: &ModelSpec,
        path: &'a Path,
        tensors: impl Iterator<Item = (Part, &'a Path)>,
    ) -> Result<Self> {
        let (mut placement, mut found) =
            (Self::default(), Found { model: path, left: BTreeMap::new() });
        for (part, file) in tensors {
            let Some(name) = spec.canonical_name(&part.name) else {
                placement.unused.push(part);
                continue;
            };
            let own = part.name.escape_debug().to_string();
            if let Some((other, _)) = found.left.insert(name, (part, file)) {
                let why =
                    format!("tensor `{own}` occurs twice, also as `{}`", other.name.escape_debug());
                return Err(invalid_file(file, &why));
            }
        }
        if found.left.contains_key(SCORE) {
            return Err(whole_reward_model(path));
        }
        for module in spec.stored_modules() {
            for (name, shape) in module.tensors() {
                let parts = found.take_parts(spec, &module, &name, &shape)?;
                placement.parts.insert(name, parts);
            }
        }
        for (name, values) in hash_constants(spec) {
            placement.constants.extend(found.left.remove(&name).map(|(it, _)| (it.name, values)));
        }
        placement.spare_biases = found.take_spare_biases(&placement);
        let is_stale = |name: &str| STALE_BUFFERS.iter().any(|end| name.ends_with(end));
        // Only a tied model still has its head here, which is redundant.
        found.left.retain(|name, _| name != HEAD && !is_stale(name));
        let Some((Part { name, shape, .. }, file)) = found.left.into_values().next() else {
            return Ok(placement);
        };
        let name = name.escape_debug();
        Err(invalid_file(
            file,
            &format!("tensor `{name}` {shape:?} is not part of this architecture"),
        ))
    }

    /// Returns the places in which transformers finds the tensors of a model that has no files.
    pub(crate) fn published(spec: &ModelSpec) -> Self {
        let mut parts = BTreeMap::new();
        for module in spec.stored_modules() {
            for (name, shape) in module.tensors() {
                let part = Part::published(spec, &module, &name, &shape);
                parts.insert(name, vec![part]);
            }
        }
        let constants = hash_constants(spec).into_iter();
        let constants = constants.map(|(name, values)| (spec.published_name(&name), values));
        Self { parts, constants: constants.collect(), ..Self::default() }
    }

    /// Returns the places for a copy of these files with the configuration `spec`, which may have
    /// another vocabulary and a head of its own.
    pub(crate) fn for_copy(&self, spec: &ModelSpec) -> Self {
        let published = Self::published(spec);
        let tensors = crate::expected_tensors(spec);
        let is_canonical = |(name, shape): &(String, Vec<usize>)| {
            self.parts.get(name).is_none_or(|parts| {
                matches!(&parts[..], [part] if part.name == *name && part.shape.len() == shape.len())
            })
        };
        // GPT-2's files may lack the prefix that a head or a score needs beside it, or be quantised and
        // therefore not transposed.
        if transposes_linears(spec) || self.unused.is_empty() && tensors.iter().all(is_canonical) {
            return published;
        }
        let mut copy = self.clone();
        let embedding = &self.parts[EMBEDDING][0].name;
        let head = self.parts.get(HEAD).map(|parts| parts[0].name.clone());
        let head = head.unwrap_or_else(|| ModelSpec::head_beside(embedding));
        for (name, in_file) in [(EMBEDDING, embedding), (HEAD, &head)] {
            let part = Part::whole(in_file, &table_shape(spec, name));
            copy.parts.insert(name.to_owned(), vec![part]);
        }
        copy
    }
}

impl Found<'_> {
    /// Removes and returns the parts of the tensor `name` of `module`.
    fn take_parts(
        &mut self,
        spec: &ModelSpec,
        module: &ModuleSpec,
        name: &str,
        shape: &[usize],
    ) -> Result<Vec<Part>> {
        let published = Part::published(spec, module, name, shape);
        let has_canonical_layout = |part: &Part| {
            // The shape of a square matrix does not tell whether it is transposed.
            if published.transposed && module.role == ModuleRole::Linear {
                part.name == name || part.quantized
            } else {
                part.shape == shape
            }
        };
        if self.left.get(name).is_some_and(|(part, _)| has_canonical_layout(part)) {
            return Ok(vec![self.take(name, Part::whole(name, shape))?]);
        }
        // Qwen published these as `[E, in, out]`. As in transformers, only the shape tells.
        if let ("qwen3_vl_moe_text", &[experts, out, inner]) =
            (spec.model_type.as_str(), published.shape.as_slice())
            && out != inner
            && self.left.get(name).is_some_and(|(part, _)| part.shape == [experts, inner, out])
        {
            let shape = vec![experts, inner, out];
            return Ok(vec![self.take(name, Part { shape, transposed: true, ..published })?]);
        }
        let is_split = !self.left.contains_key(name) && module.is_matrix(name);
        let pieces = match module.role {
            ModuleRole::Experts(count) if is_split && !published.transposed => {
                one_by_one(name, shape, count)
            }
            ModuleRole::Table if is_split => self.shards(&module.name, shape),
            _ => Vec::new(),
        };
        if !pieces.iter().any(|piece| self.left.contains_key(&piece.name)) {
            return Ok(vec![self.take(name, published)?]);
        }
        let take = |piece: &Part| {
            self.take(&piece.name, Part { name: spec.published_name(&piece.name), ..piece.clone() })
        };
        pieces.iter().map(take).collect()
    }

    /// Removes the biases that are left beside quantised weights, and returns their names in the files.
    fn take_spare_biases(&mut self, placement: &Placement) -> Vec<String> {
        let quantized = placement.parts.values().flatten().filter(|part| part.quantized);
        let modules =
            BTreeSet::from_iter(quantized.filter_map(|it| it.name.strip_suffix(".weight")));
        let is_spare =
            |part: &Part| part.name.strip_suffix(".bias").is_some_and(|it| modules.contains(it));
        let spare = self.left.extract_if(.., |_, (part, _)| is_spare(part));
        spare.map(|(_, (part, _))| part.name).collect()
    }

    /// Returns the shards that the table `module` needs to have all rows of `shape`.
    fn shards(&self, module: &str, shape: &[usize]) -> Vec<Part> {
        let (mut shards, mut left) = (Vec::new(), shape[0]);
        loop {
            let name = format!("{module}.shard_{}.weight", shards.len());
            let found = self.left.get(&name).and_then(|(part, _)| part.shape.first());
            if found.is_none() && left == 0 {
                return shards;
            }
            let rows = found.map_or(left, |rows| left.min(*rows));
            shards.push(Part::whole(&name, &[rows, shape[1]]));
            left -= rows;
        }
    }

    /// Removes the tensor with the canonical name `name`, and returns `expected` with its name in
    /// the file.
    fn take(&mut self, name: &str, expected: Part) -> Result<Part> {
        let shape = &expected.shape;
        match self.left.remove(name) {
            Some((part, _)) if part.shape == *shape => {
                Ok(Part { transposed: expected.transposed, ..part })
            }
            Some((Part { name, shape: other, .. }, file)) => {
                let why = format!("tensor `{name}` is {other:?}, the configuration says {shape:?}");
                Err(invalid_file(file, &why))
            }
            None => {
                let mut why =
                    format!("no tensor `{}` {shape:?}, which the model needs", expected.name);
                if name == HEAD {
                    why += "; if its head is the embedding, set `tie_word_embeddings` to true in config.json";
                }
                Err(invalid_file(self.model, &why))
            }
        }
    }
}

/// Returns the canonical names and the values of the int64 tensors that describe the n-gram hash.
fn hash_constants(spec: &ModelSpec) -> Vec<(String, Vec<u64>)> {
    let Some(ngrams) = &spec.features.ngrams else { return Vec::new() };
    let of_table = |(table, block): (usize, &usize)| {
        let hash = NGramHash::new(ngrams, table);
        let name = |leaf: &str| format!("model.layers.{block}.ple.ple_embedding.{leaf}");
        [
            (name("ngram_heads_offsets"), hash.offsets().collect()),
            (name("ngram_heads_vocab_sizes"), hash.sizes),
            (name("layer_multipliers"), hash.multipliers),
        ]
    };
    ngrams.layers.iter().enumerate().flat_map(of_table).collect()
}
