//! Names of tensors in the files that publishers release, and their canonical names in the
//! [module table](super::ModuleSpec).
//!
//! Reference: `conversion_mapping.py` of transformers.

use super::{EMBEDDING_MODULE, HEAD_MODULE, ModelSpec, ModuleRole, ModuleSpec};

/// Prefix of all canonical names but that of the head.
const MODEL: &str = "model.";
/// Prefix of the text part of a multimodal model in transformers 5.
const WRAPPED: &str = "model.language_model.";
/// The same in Idefics3 and SmolVLM.
pub(crate) const TEXT_MODEL: &str = "model.text_model.";
/// Prefix of the text part, with its head, in transformers 4.
const WRAPPED_WITH_HEAD: &str = "language_model.";

/// Parts of a model that text never reaches: vision, audio, their projectors and multi-token
/// prediction.
pub(crate) const UNUSED_PARTS: [&str; 14] = [
    "audio_tower",
    "audio_tokenizer",
    "connector",
    "embed_audio",
    "embed_vision",
    "mtp",
    "multi_modal_projector",
    "vision_adapter",
    "vision_embedder",
    "vision_model",
    "vision_projection",
    "vision_tokenizer",
    "vision_tower",
    "visual",
];

/// Modules that files may have in a block that reuses keys and values.
const KEY_VALUE_MODULES: [&str; 3] = ["self_attn.k_proj", "self_attn.v_proj", "self_attn.k_norm"];

/// Returns whether the model's files store the linear layers of blocks as `[in, out]`.
#[must_use]
pub fn transposes_linears(model: &ModelSpec) -> bool {
    model.model_type == "gpt2"
}

/// Returns whether files store the one number of `module` as a tensor without dimensions.
#[must_use]
pub fn is_stored_as_scalar(module: &ModuleSpec) -> bool {
    module.role == ModuleRole::Buffer && module.leaf.starts_with("act_fn.")
}

/// Replaces the first parts of `name` by the first `(from, to)` of `paths` that matches them.
pub(crate) fn replace_path<'a>(
    name: &str,
    mut paths: impl Iterator<Item = (&'a str, &'a str)>,
) -> String {
    let moved = paths.find_map(|(from, to)| {
        let rest =
            name.strip_prefix(from).filter(|rest| rest.is_empty() || rest.starts_with('.'))?;
        Some(format!("{to}{rest}"))
    });
    moved.unwrap_or_else(|| name.to_owned())
}

impl ModelSpec {
    /// Returns the canonical name of the tensor `name` of a file; `None` if the text model does not
    /// use it. Canonical names and unknown ones stay as they are. The number of an expert or a shard
    /// stays in the name.
    #[must_use]
    pub fn canonical_name(&self, name: &str) -> Option<String> {
        let name = replace_path(name, self.file_paths().iter().copied());
        let name = match name.strip_prefix(self.text_prefix()) {
            Some(rest) => format!("{MODEL}{rest}"),
            None => name.strip_prefix(WRAPPED_WITH_HEAD).unwrap_or(&name).to_owned(),
        };
        let rename = |name: String, (file, own): &(&str, &str)| name.replacen(file, own, 1);
        let mut name = self.renamed().iter().fold(name, rename);
        if name.contains(".experts.") {
            name = [(".w1.", ".gate_proj."), (".w3.", ".up_proj."), (".w2.", ".down_proj.")]
                .iter()
                .fold(name, rename);
        }
        let part = name.strip_prefix(MODEL).unwrap_or(&name).split('.').next()?;
        let reuses = Self::block_of(&name).is_some_and(|block| {
            (self.first_reusing_block()..self.num_hidden_layers).contains(&block)
        });
        let is_unused = UNUSED_PARTS.contains(&part)
            || reuses && KEY_VALUE_MODULES.iter().any(|module| name.contains(module));
        (!is_unused).then_some(name)
    }

    /// Returns a name under which transformers finds the tensor or module with this canonical name.
    #[must_use]
    pub fn published_name(&self, name: &str) -> String {
        let rename = |name: String, (file, own): &(&str, &str)| name.replacen(own, file, 1);
        let name = replace_path(name, self.file_paths().iter().map(|&(file, own)| (own, file)));
        let name = self.renamed().iter().rev().fold(name, rename);
        match (&self.features.wrapper, name.strip_prefix(MODEL)) {
            (Some(_), Some(rest)) => format!("{}{rest}", self.text_prefix()),
            _ => name,
        }
    }

    /// Returns whether the text part is called `text_model`.
    pub(crate) fn has_text_model(&self) -> bool {
        matches!(self.features.wrapper.as_deref(), Some("idefics3" | "smolvlm"))
    }

    fn text_prefix(&self) -> &'static str {
        if self.has_text_model() { TEXT_MODEL } else { WRAPPED }
    }

    /// Returns the name of the head's weight in a file that calls the embedding `embedding`.
    #[must_use]
    pub fn head_beside(embedding: &str) -> String {
        if embedding.starts_with("gpt_neox.") {
            return "embed_out.weight".into();
        }
        let prefix = if embedding.starts_with(WRAPPED_WITH_HEAD) { WRAPPED_WITH_HEAD } else { "" };
        format!("{prefix}{HEAD_MODULE}.weight")
    }

    /// Returns whether files store stacked experts as `[E, in, out]` instead of `[E, out, in]`.
    #[must_use]
    pub fn transposes_experts(&self) -> bool {
        self.model_type == "gpt_oss"
    }

    /// Returns all names that a configuration may use for the module with this canonical name.
    pub(super) fn spellings(&self, name: &str) -> [String; 4] {
        let wrapped = name.replacen(MODEL, WRAPPED, 1);
        [name.to_owned(), self.published_name(name), wrapped, format!("{WRAPPED_WITH_HEAD}{name}")]
    }

    /// Returns the first parts of names that the family's files spell differently, as `(file, canonical)`.
    fn file_paths(&self) -> &'static [(&'static str, &'static str)] {
        match super::families::config_type(self) {
            "gpt2" => &[
                ("transformer.h", "model.layers"),
                ("transformer.wte", EMBEDDING_MODULE),
                ("transformer", "model"),
                // OpenAI's files are those of the model without its head.
                ("h", "model.layers"),
                ("wte", EMBEDDING_MODULE),
                ("wpe", "model.wpe"),
                ("ln_f", "model.ln_f"),
            ],
            "gpt_neox" => &[
                ("gpt_neox.embed_in", EMBEDDING_MODULE),
                ("gpt_neox", "model"),
                ("embed_out", HEAD_MODULE),
            ],
            _ => &[],
        }
    }

    /// Returns the parts of names that the family's files spell differently, as `(file, canonical)`.
    fn renamed(&self) -> &'static [(&'static str, &'static str)] {
        match self.model_type.as_str() {
            "nemotron_h" => &[("backbone.", MODEL), (".embeddings.", ".embed_tokens.")],
            "lfm3" => &[("self_attn.gate_proj", "self_attn.g_proj")],
            "granitemoehybrid" => &[
                ("moe.input_linear.weight", "moe.experts.gate_up_proj"),
                ("moe.output_linear.weight", "moe.experts.down_proj"),
                ("moe.router.layer.", "moe.router."),
            ],
            _ => &[],
        }
    }
}
