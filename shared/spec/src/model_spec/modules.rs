//! The table of a model's modules, which loading, adapters, exports and estimates all read.
//!
//! Names are those of the text model in transformers' memory, with the embedding always at
//! `model.embed_tokens`. Readers and writers of files translate them.

use super::ModelSpec;

/// Name of the token embedding.
pub const EMBEDDING_MODULE: &str = "model.embed_tokens";
/// Name of the head.
pub const HEAD_MODULE: &str = "lm_head";

/// Place of a module in the table. The embedding comes first and the head last. Checkpoints rely on the
/// order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModuleId(pub usize);

impl ModuleId {
    /// The token embedding.
    pub const EMBEDDING: Self = Self(0);
}

/// Use of a module's weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModuleRole {
    /// `[V, H]`: the token embedding.
    Embedding,
    /// `[V, H]`: the head.
    Head,
    /// `[out, in]`: a linear layer. It can be quantised and adapted.
    Linear,
    /// `[E, H]`: the projection that chooses experts. It is never quantised.
    Router,
    /// `[E · out, in]`: one linear layer of all `E` experts, with the bias `[E, out]`. It can be
    /// quantised.
    Experts(usize),
    /// `[n]`: the weight of a norm.
    Norm {
        /// Whether the norm multiplies by `1 + w`.
        unit_offset: bool,
    },
    /// `[channels, 1, kernel]`: a depthwise convolution.
    Convolution,
    /// `[n]`: a parameter that belongs to a layer directly, such as `A_log`.
    Vector,
    /// `[rows, n]`: an embedding that blocks read. It stays in host memory unless it is trained.
    Table,
    /// A tensor that is never trained.
    Buffer,
}

/// A weight, and its bias if it has one.
#[derive(Clone, Debug, PartialEq)]
pub struct ModuleSpec {
    /// Full name, such as `model.layers.0.self_attn.q_proj`.
    pub name: String,
    /// End of the name, such as `q_proj`.
    pub leaf: &'static str,
    /// Name in a GGUF file, without `blk.N.`; empty if it has none. See [`Self::gguf_tensors`].
    pub gguf: &'static str,
    /// Block that the name belongs to, if any.
    pub block: Option<usize>,
    /// Use of the weight.
    pub role: ModuleRole,
    /// Shape of the weight.
    pub shape: Vec<usize>,
    /// Whether it has a bias, with one number per row of the weight.
    pub bias: bool,
}

impl ModuleSpec {
    /// Returns the name of the weight.
    #[must_use]
    pub fn weight_name(&self) -> String {
        match self.role {
            ModuleRole::Experts(_) | ModuleRole::Vector | ModuleRole::Buffer => self.name.clone(),
            _ => format!("{}.weight", self.name),
        }
    }

    /// Returns the name and the shape of the bias, if there is one.
    #[must_use]
    pub fn bias_tensor(&self) -> Option<(String, Vec<usize>)> {
        let (name, rows) = (&self.name, self.shape[0]);
        self.bias.then(|| match self.role {
            ModuleRole::Experts(experts) => (format!("{name}_bias"), vec![experts, rows / experts]),
            _ => (format!("{name}.bias"), vec![rows]),
        })
    }

    /// Iterates over the names and shapes of weight and bias.
    pub fn tensors(&self) -> impl Iterator<Item = (String, Vec<usize>)> + use<> {
        std::iter::once((self.weight_name(), self.shape.clone())).chain(self.bias_tensor())
    }

    /// Returns the names of weight and bias in a GGUF file, if it has names for them.
    #[must_use]
    pub fn gguf_tensors(&self) -> Vec<String> {
        let name =
            self.block.map_or(self.gguf.into(), |block| format!("blk.{block}.{}", self.gguf));
        match self.role {
            _ if self.gguf.is_empty() => Vec::new(),
            ModuleRole::Vector | ModuleRole::Buffer => vec![name],
            _ if self.bias => vec![format!("{name}.weight"), format!("{name}.bias")],
            _ => vec![format!("{name}.weight")],
        }
    }

    /// Returns the elements of the weight.
    #[must_use]
    pub fn elements(&self) -> u64 {
        self.shape.iter().fold(1, |product: u64, size| product.saturating_mul(*size as u64))
    }

    /// Returns the elements of weight and bias.
    #[must_use]
    pub fn parameters(&self) -> u64 {
        self.elements().saturating_add(if self.bias { self.shape[0] as u64 } else { 0 })
    }

    /// Returns whether its tensor `name` is a matrix that may be stored in fewer bits than f32.
    #[must_use]
    pub fn is_matrix(&self, name: &str) -> bool {
        self.shape.len() == 2 && name == self.weight_name()
    }

    /// Returns whether 4-bit and 8-bit loading quantise the weight.
    #[must_use]
    pub fn quantizes(&self) -> bool {
        matches!(self.role, ModuleRole::Linear | ModuleRole::Experts(_))
    }
}

impl ModelSpec {
    /// Returns all modules in the order of their ids, with the head even if it is tied.
    #[must_use]
    pub fn modules(&self) -> Vec<ModuleSpec> {
        self.live_graph().modules.clone()
    }

    /// Returns the modules that have tensors of their own: all but a tied head.
    #[must_use]
    pub fn stored_modules(&self) -> Vec<ModuleSpec> {
        let mut modules = self.modules();
        modules.retain(|module| module.role != ModuleRole::Head || !self.tie_word_embeddings);
        modules
    }

    /// Returns the names and shapes of the tensors that full fine-tuning trains: all stored ones but buffers.
    #[must_use]
    pub fn trainable_tensors(&self) -> Vec<(String, Vec<usize>)> {
        let modules = self.stored_modules().into_iter().filter(|it| it.role != ModuleRole::Buffer);
        modules.flat_map(|module| module.tensors()).collect()
    }

    /// Returns the parameters of the whole model; a tied head is counted once.
    #[must_use]
    pub fn parameters(&self) -> u64 {
        let (graph, is_tied) = (self.live_graph(), self.tie_word_embeddings);
        let stored = graph.modules.iter().filter(|it| it.role != ModuleRole::Head || !is_tied);
        let trainable = stored.filter(|it| it.role != ModuleRole::Buffer);
        trainable.fold(0, |sum, module| sum.saturating_add(module.parameters()))
    }

    /// Returns the different last names of the linear layers, in the order of the forward pass.
    #[must_use]
    pub fn linear_names(&self) -> Vec<&'static str> {
        let mut names = Vec::new();
        for module in &self.live_graph().modules {
            if module.role == ModuleRole::Linear && !names.contains(&module.leaf) {
                names.push(module.leaf);
            }
        }
        names
    }

    /// Returns the block that a module or tensor belongs to, if any.
    #[must_use]
    pub fn block_of(name: &str) -> Option<usize> {
        name.strip_prefix("model.layers.")?.split('.').next()?.parse().ok()
    }
}
