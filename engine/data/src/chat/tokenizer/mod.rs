//! Conversion of text to token ids and back, with the `tokenizer.json` of a model folder or the
//! metadata of a GGUF file.
//!
//! The `tokenizers` crate does the work. This module adds the chat template with its special
//! tokens, the position of each token in the text, and protection of user text (see
//! [`super::guard`]).

mod bytes;
mod config;
mod defaults;
pub mod files;
pub(crate) mod folder;
mod gguf;
pub mod image_format;
mod parse;
pub mod prompt_file;
mod save;
pub mod text_tokens;
mod words;

pub(crate) use defaults::literal;
pub use files::{
    FORMAT_FILES, PROMPTING as PROMPTING_FILE, RECIPE_TEMPLATE, TOOL_TEMPLATE, format_files_in,
    joined_templates,
};
pub(crate) use folder::CONVERT_TOKENIZER;
pub use folder::saved_prompting;
pub use gguf::PROMPTING as GGUF_PROMPTING;
pub(crate) use image_format::ImageFormat;
pub(crate) use words::WordCache;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fleetune_spec::recipe::DataSettings;
use fleetune_spec::saved_prompting::SavedPrompting;
use fleetune_spec::{BlobHash, ModelSpec};
use tokenizers::{
    AddedToken, Encoding, Model as _, NormalizedString, Normalizer as _, OffsetType,
    PreTokenizedString, PreTokenizer as _,
};

use self::config::TokenizerConfig;
use super::builtin_templates;
use super::guard::{Guard, Guarded, Specials};
use crate::file;
use crate::{BasicError, Result};

/// Maximum size of a chat template.
pub const TEMPLATE_BYTES_MAX: u64 = 1 << 20;

/// A token with a role, such as the end of a sequence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpecialToken {
    pub id: u32,
    pub text: String,
}

/// Token ids, and the position of each token in the text in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Encoded {
    pub(crate) ids: Vec<u32>,
    pub(crate) ranges: Vec<Range<usize>>,
}

impl Encoded {
    /// Returns the tokens that share a character with the bytes `span`.
    pub(crate) fn tokens_of(&self, span: &Range<usize>) -> Range<usize> {
        let first = self.ranges.partition_point(|range| range.end <= span.start);
        let end = self.ranges.partition_point(|range| range.start < span.end);
        first..end.max(first)
    }
}

/// A model's tokenizer with its special tokens and chat template.
#[derive(Clone, Debug)]
pub struct Tokenizer {
    /// Shared between clones, which threads own.
    inner: Arc<tokenizers::Tokenizer>,
    path: PathBuf,
    /// Hash of the `tokenizer.json` that `inner` was read from. Only added tokens change afterwards.
    file_hash: Option<blake3::Hash>,
    specials: Arc<Specials>,
    /// Ids of the special tokens that are part of a text, in ascending order.
    text_ids: Arc<[u32]>,
    bos: Option<SpecialToken>,
    eos: Option<SpecialToken>,
    /// Ids that end a generation, from the tokenizer and from `generation_config.json`.
    stop_ids: Vec<u32>,
    /// Tokens at the beginning of plain text: BOS for some models, none for others.
    prefix_ids: Vec<u32>,
    /// Special tokens by the names that the chat template uses, such as `bos_token`.
    template_names: Vec<(String, String)>,
    /// Source of the template, and the file that contains it.
    chat_template: Option<(String, PathBuf)>,
    /// Separate template for conversations with tools.
    tool_template: Option<(String, PathBuf)>,
    /// Content of the `prompt_format.json` beside it.
    prompting: Arc<SavedPrompting>,
    image_format: Arc<ImageFormat>,
    /// Folder of the adapter whose files changed the vocabulary or its special tokens.
    adapter_folder: Option<PathBuf>,
    /// Ids of the tokens that only the configuration lists.
    listed_ids: Vec<u32>,
    vocab_size: usize,
    /// Length of the longest token in bytes.
    token_bytes_max: usize,
}

impl Tokenizer {
    /// Reads the tokenizer of a model folder or a GGUF file.
    ///
    /// # Errors
    /// If the tokenizer is missing, damaged or unsupported. The message names the file and the key.
    pub fn load(model_path: &Path) -> Result<Self> {
        if model_path.is_dir() {
            return folder::load(model_path);
        }
        file::open(model_path)?;
        gguf::load(model_path)
    }

    /// Loads a tokenizer like [`Self::load`], or returns `None` for a folder without one.
    ///
    /// # Errors
    /// Those of [`Self::load`].
    pub fn load_if_any(model_path: &Path) -> Result<Option<Self>> {
        let is_missing = model_path.is_dir()
            && matches!(model_path.join(files::VOCABULARY).try_exists(), Ok(false));
        if is_missing { Ok(None) } else { Self::load(model_path).map(Some) }
    }

    /// Replaces the chat template with the recipe's, if that names one.
    pub(crate) fn use_template_of(&mut self, settings: &DataSettings) -> Result<()> {
        match (&settings.chat_template_path, &settings.chat_template) {
            (Some(path), _) => self.use_chat_template(Path::new(path)),
            (_, Some(source)) if source.contains("{%") => {
                self.replace_template(source.clone(), "`chat_template`".into())
            }
            (_, Some(name)) => self.use_builtin_template(name),
            (None, None) => Ok(()),
        }
    }

    fn new(
        mut inner: tokenizers::Tokenizer,
        path: &Path,
        configured: TokenizerConfig,
    ) -> Result<Self> {
        // Rows are never padded, and the recipe controls truncation.
        inner.with_padding(None);
        inner.with_truncation(None).map_err(|e| to_error(path, e))?;
        let listed_ids =
            add_missing(&mut inner, configured.listed).map_err(|e| to_error(path, e))?;
        let named =
            configured.names.iter().map(|(_, text)| text).chain(&configured.specials).cloned();
        let ends = configured.stop_ids.iter().filter_map(|id| inner.id_to_token(*id));
        let special: Vec<String> = named.chain(ends).collect();
        make_special(&mut inner, &special).map_err(|e| to_error(path, e))?;
        let (vocab_size, token_bytes_max) = measure(&inner);
        let named = |name: &str| {
            let text = &configured.names.iter().find(|(key, _)| key == name)?.1;
            Some(SpecialToken { id: inner.token_to_id(text)?, text: text.clone() })
        };
        let (bos, eos) = (named("bos_token"), named("eos_token"));
        let mut stop_ids = configured.stop_ids;
        stop_ids.extend(eos.as_ref().map(|token| token.id));
        stop_ids.sort_unstable();
        stop_ids.dedup();
        let mut prefix_ids = prefix_of(&inner).map_err(|e| to_error(path, e))?;
        if configured.add_bos && prefix_ids.is_empty() {
            prefix_ids.extend(bos.as_ref().map(|token| token.id));
        }
        let mut tokenizer = Self {
            inner: Arc::new(inner),
            path: path.to_owned(),
            file_hash: None,
            specials: Arc::default(),
            text_ids: Vec::new().into(),
            bos,
            eos,
            stop_ids,
            prefix_ids,
            template_names: configured.names,
            chat_template: configured.chat_template,
            tool_template: configured.tool_template,
            prompting: configured.prompting,
            image_format: Arc::new(ImageFormat::blind(
                "a model in a GGUF file takes no images; use its folder with safetensors, or leave \
                 the images out",
            )),
            adapter_folder: None,
            listed_ids,
            vocab_size,
            token_bytes_max,
        };
        tokenizer.find_specials()?;
        Ok(tokenizer)
    }

    /// Collects the special tokens. Some vocabularies do not mark
    /// the tokens that delimit turns; these are found in the chat template.
    fn find_specials(&mut self) -> Result<()> {
        let templates = [&self.chat_template, &self.tool_template];
        let written = |text: &str| {
            templates.iter().any(|t| t.as_ref().is_some_and(|(source, _)| source.contains(text)))
        };
        let delimits = |text: &str| {
            ["<|", "<｜"].iter().any(|open| text.starts_with(open))
                && ["|>", "｜>"].iter().any(|close| text.ends_with(close))
        };
        let added = self.inner.get_added_tokens_decoder().into_values();
        let ordinary = added.filter(|token| !token.special).map(|token| token.content);
        let delimiters: Vec<String> = ordinary.filter(|t| delimits(t) && written(t)).collect();
        // Clones with different templates share the vocabulary unless it changes.
        if !delimiters.is_empty() {
            let made = make_special(Arc::make_mut(&mut self.inner), &delimiters);
            made.map_err(|e| to_error(&self.path, e))?;
        }
        self.sort_specials();
        Ok(())
    }

    /// Adds tokens to the vocabulary, with the next free ids. Text of messages is tokenised to `plain`
    /// tokens, and to `special` ones only once a run has learned them.
    ///
    /// # Errors
    /// If a token is empty.
    pub fn add_tokens(&mut self, plain: &[String], special: &[String]) -> Result<()> {
        if plain.iter().chain(special).any(String::is_empty) {
            return Err(BasicError::input("an additional token is empty"));
        }
        let tokens = |texts: &[String], special: bool| -> Vec<AddedToken> {
            texts.iter().map(|text| AddedToken::from(text.clone(), special)).collect()
        };
        let inner = Arc::make_mut(&mut self.inner);
        let added = inner.add_tokens(tokens(plain, false));
        added.map_err(|e| to_error(&self.path, e))?;
        let added = inner.add_special_tokens(tokens(special, true));
        added.map_err(|e| to_error(&self.path, e))?;
        (self.vocab_size, self.token_bytes_max) = measure(&self.inner);
        self.find_specials()
    }

    /// Replaces the model's chat template with a user's Jinja file.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn use_chat_template(&mut self, path: &Path) -> Result<()> {
        self.replace_template(file::read_text(path, TEMPLATE_BYTES_MAX)?, path.to_owned())
    }

    /// Replaces the model's chat template with a built-in template.
    ///
    /// # Errors
    /// If there is no template of this name.
    pub fn use_builtin_template(&mut self, name: &str) -> Result<()> {
        let source = builtin_templates::named(name)?.to_owned();
        self.replace_template(source, Path::new("built-in").join(name))
    }

    pub(crate) fn replace_template(&mut self, source: String, path: PathBuf) -> Result<()> {
        self.chat_template = Some((source, path));
        self.tool_template = None;
        self.find_specials()
    }

    /// Returns the source of the chat template and the file that contains it.
    #[must_use]
    pub fn chat_template(&self) -> Option<(&str, &Path)> {
        self.chat_template.as_ref().map(|(source, path)| (source.as_str(), path.as_path()))
    }

    /// Returns the separate template for conversations with tools and its file, if there is one.
    pub fn tool_template(&self) -> Option<(&str, &Path)> {
        self.tool_template.as_ref().map(|(source, path)| (source.as_str(), path.as_path()))
    }

    /// Returns the tokenizer whose templates set the defaults of `saved` themselves. Only the template
    /// for conversations with tools gets the tools, and the lines of `fitting` after them.
    pub(crate) fn with_defaults(&self, saved: &SavedPrompting, fitting: &str) -> Self {
        let mut portable = self.clone();
        let mut of_tools = defaults::tool_lines(saved.tool_schemas()) + fitting;
        for (source, _) in portable.tool_template.iter_mut().chain(&mut portable.chat_template) {
            *source = defaults::prepended(source, &saved.keys, &std::mem::take(&mut of_tools));
        }
        portable
    }

    pub(crate) fn saved_prompting(&self) -> &SavedPrompting {
        &self.prompting
    }

    pub(crate) fn adapter_folder(&self) -> Option<&Path> {
        self.adapter_folder.as_deref()
    }

    /// Returns whether `other` has as many tokens, and the added ones of both have the same ids.
    #[must_use]
    pub fn has_tokens_of(&self, other: &Self) -> bool {
        let mut added = self.added_ids().into_iter().chain(other.added_ids());
        self.vocab_size == other.vocab_size && added.all(|id| self.token(id) == other.token(id))
    }

    /// Returns whether both use the same copy of the vocabulary in memory.
    #[must_use]
    pub fn shares_vocabulary(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.inner, &other.inner)
    }

    /// Returns a hash that identifies the tokenizer, its special tokens and its templates.
    pub(crate) fn fingerprint(&self) -> Result<BlobHash> {
        let text = match self.file_hash {
            Some(hash) => {
                format!("{hash} {:?}", BTreeMap::from_iter(self.inner.get_added_tokens_decoder()))
            }
            None => self.inner.to_string(false).map_err(|e| to_error(&self.path, e))?,
        };
        let rest = format!(
            "{:?} {:?} {:?} {:?} {:?} {:?}",
            self.eos,
            self.stop_ids,
            self.prefix_ids,
            self.template_names,
            self.chat_template.as_ref().map(|(source, _)| source),
            self.tool_template.as_ref().map(|(source, _)| source)
        );
        let mut hasher = blake3::Hasher::new();
        hasher.update(text.as_bytes()).update(rest.as_bytes());
        for id in &*self.text_ids {
            hasher.update(&id.to_le_bytes());
        }
        Ok(BlobHash(*hasher.finalize().as_bytes()))
    }

    /// Returns the special tokens by the names that the chat template uses, such as `bos_token`.
    pub(crate) fn template_names(&self) -> &[(String, String)] {
        &self.template_names
    }

    /// Returns the id of a special token by its role, such as `pad_token`.
    pub fn named(&self, role: &str) -> Option<u32> {
        let (_, text) = self.template_names.iter().find(|(name, _)| name == role)?;
        self.inner.token_to_id(text)
    }

    /// Returns the content of `tokenizer.json`.
    pub fn to_json(&self) -> Result<serde_json::Value> {
        let text = self.inner.to_string(false).map_err(|e| to_error(&self.path, e))?;
        serde_json::from_str(&text).map_err(|e| to_error(&self.path, e))
    }

    pub(crate) fn specials(&self) -> &Arc<Specials> {
        &self.specials
    }

    /// Returns the tokens that stay text in a conversation with images. A vocabulary need not mark
    /// those for images as special.
    ///
    /// # Errors
    /// If the model takes no images.
    pub(crate) fn specials_beside_images(&self) -> Result<Arc<Specials>> {
        let processor = self.image_format.processor()?;
        let more = self.specials.with([processor.placeholder(), processor.image_token()]);
        Ok(more.map_or_else(|| Arc::clone(&self.specials), Arc::new))
    }

    pub(crate) fn image_format(&self) -> &ImageFormat {
        &self.image_format
    }

    pub(crate) fn with_image_format(self, format: ImageFormat) -> Self {
        Self { image_format: Arc::new(format), ..self }
    }

    /// Returns the file that the tokenizer was read from.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the beginning-of-sequence token.
    #[must_use]
    pub fn bos(&self) -> Option<&SpecialToken> {
        self.bos.as_ref()
    }

    /// Returns the end-of-sequence token.
    #[must_use]
    pub fn eos(&self) -> Option<&SpecialToken> {
        self.eos.as_ref()
    }

    /// Returns the id that ends a text: that of the tokenizer, or else that of the model.
    ///
    /// # Errors
    /// If neither has one, because a model trained without it would never stop.
    pub fn eos_id(&self, spec: &ModelSpec) -> Result<u32> {
        self.text_end(spec).ok_or_else(|| {
            BasicError::input(format!(
                "{}: no end-of-sequence token, so a model trained on it would never stop; \
                 set `eos_token` in tokenizer_config.json or `eos_token_id` in config.json",
                self.path.display()
            ))
        })
    }

    pub(crate) fn text_end(&self, spec: &ModelSpec) -> Option<u32> {
        self.eos.as_ref().map(|token| token.id).or_else(|| spec.eos_token_ids.first().copied())
    }

    /// Returns all ids that end a generation.
    #[must_use]
    pub fn stop_ids(&self, spec: &ModelSpec) -> Vec<u32> {
        let mut ids = self.stop_ids.clone();
        ids.extend(&spec.eos_token_ids);
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    /// Returns the largest id plus one.
    #[must_use]
    pub fn vocab_size(&self) -> usize {
        self.vocab_size
    }

    /// Returns the length of the longest token in bytes.
    pub(crate) fn token_bytes_max(&self) -> usize {
        self.token_bytes_max
    }

    /// Checks that every token of a text has a row in the model's embedding. Control tokens without a
    /// role may lack one, as `<image_soft_token>` of Gemma 3 1B does; the model refuses such an id.
    ///
    /// # Errors
    /// If there are more tokens than rows. The message contains both numbers.
    pub fn check_fits(&self, spec: &ModelSpec) -> Result<()> {
        let added =
            (self.vocab_size > spec.vocab_size).then(|| self.inner.get_added_tokens_decoder());
        let is_idle = |id: u32| {
            let token = added.as_ref().and_then(|added| added.get(&id));
            token.is_some_and(|token| token.special || self.listed_ids.contains(&id))
                && !self.stop_ids.contains(&id)
                && !self.prefix_ids.contains(&id)
        };
        if !(spec.vocab_size..self.vocab_size).all(|id| is_idle(id as u32)) {
            return Err(BasicError::input(format!(
                "{}: the tokenizer has {} tokens but the model's embedding has {} rows (`vocab_size`); \
                 use the tokenizer the model was trained with",
                self.path.display(),
                self.vocab_size,
                spec.vocab_size
            )));
        }
        Ok(())
    }

    /// Returns the token ids of a text, without BOS and EOS. Special tokens in the text are encoded
    /// as ordinary text, except for those that the model has learned as text.
    ///
    /// # Errors
    /// If the vocabulary cannot represent the text.
    pub fn encode(&self, text: &str) -> Result<Vec<u32>> {
        Ok(self.encode_guarded(&Guard::text(&self.specials, text))?.ids)
    }

    /// Returns the token ids of a text in which special tokens count as such, as in a prompt that a
    /// client has rendered with a chat template. Adds no BOS and no EOS.
    ///
    /// # Errors
    /// If the vocabulary cannot represent the text.
    pub fn encode_with_specials(&self, text: &str) -> Result<Vec<u32>> {
        Ok(self.encode_guarded(&Guarded { text: text.to_owned(), pairs: Vec::new() })?.ids)
    }

    /// Returns the tokens at the beginning of plain text: BOS for some models, none for others.
    #[must_use]
    pub fn prefix_ids(&self) -> &[u32] {
        &self.prefix_ids
    }

    /// Tokenises text with placeholders. Special tokens are searched first. Then the original
    /// characters are restored, and the text between special tokens is split as usual. Except for
    /// the restoring, the steps are those of `encode` in the `tokenizers` crate.
    pub(crate) fn encode_guarded(&self, guarded: &Guarded) -> Result<Encoded> {
        self.encode_with(guarded, None)
    }

    /// Returns an empty cache for [`Self::encode_with`], if this tokenizer can use one.
    pub(crate) fn word_cache(&self) -> Option<WordCache> {
        WordCache::of(&self.inner)
    }

    /// Tokenises like [`Self::encode_guarded`], and takes known words from a cache of this tokenizer.
    pub(crate) fn encode_with(
        &self,
        guarded: &Guarded,
        words: Option<&WordCache>,
    ) -> Result<Encoded> {
        let encode = || -> tokenizers::Result<Encoding> {
            let inner = &self.inner;
            let mut split = inner
                .get_added_vocabulary()
                .extract_and_normalize(inner.get_normalizer(), &guarded.text);
            for (stand_in, real) in &guarded.pairs {
                let real = real.to_string();
                split.normalize(|text| text.replace(*stand_in, &real))?;
            }
            let Some(words) = words else { return tokenise(inner, split) };
            split.tokenize(|part| words.tokens(part.get(), |word| tokenise(inner, word.into())))?;
            split.into_encoding(None, 0, OffsetType::Byte)
        };
        let encoding = encode().map_err(|e| to_error(&self.path, e))?;
        Ok(Encoded {
            ids: encoding.get_ids().to_vec(),
            ranges: encoding.get_offsets().iter().map(|(start, end)| *start..*end).collect(),
        })
    }

    /// Returns the text of token ids, including special tokens.
    ///
    /// # Errors
    /// If the decoder fails.
    pub fn decode(&self, ids: &[u32]) -> Result<String> {
        self.inner.decode(ids, false).map_err(|e| to_error(&self.path, e))
    }

    /// Returns the text of token ids without special tokens, except for those that the model has
    /// learned as text.
    ///
    /// # Errors
    /// If the decoder fails.
    pub fn decode_without_specials(&self, ids: &[u32]) -> Result<String> {
        if self.text_ids.is_empty() {
            return self.inner.decode(ids, true).map_err(|e| to_error(&self.path, e));
        }
        self.decode(&Vec::from_iter(ids.iter().copied().filter(|id| !self.is_control(*id))))
    }

    /// Returns a token as the vocabulary spells it.
    #[must_use]
    pub fn token(&self, id: u32) -> Option<String> {
        self.inner.id_to_token(id)
    }

    /// Returns the id of a token as the vocabulary spells it.
    pub(crate) fn id(&self, token: &str) -> Option<u32> {
        self.inner.token_to_id(token)
    }

    /// Returns the ids of the added tokens, special or not, in ascending order.
    #[must_use]
    pub fn added_ids(&self) -> Vec<u32> {
        let mut ids: Vec<u32> = self.inner.get_added_tokens_decoder().into_keys().collect();
        ids.sort_unstable();
        ids
    }

    /// Returns whether `id` is a special token.
    #[must_use]
    pub fn is_special(&self, id: u32) -> bool {
        let added = self.inner.get_added_vocabulary();
        added.get_added_tokens_decoder().get(&id).is_some_and(|token| token.special)
    }

    /// Returns a text as the normaliser of a tokenizer rewrites it. A model cannot learn what that removes.
    ///
    /// # Errors
    /// If the normaliser fails.
    pub fn normalised(&self, text: &str) -> Result<String> {
        let mut text = NormalizedString::from(text);
        if let Some(normaliser) = self.inner.get_normalizer() {
            normaliser.normalize(&mut text).map_err(|e| to_error(&self.path, e))?;
        }
        Ok(text.get().to_owned())
    }
}

/// Splits the parts of a text between added tokens into words, and those into tokens.
fn tokenise(
    inner: &tokenizers::Tokenizer,
    mut split: PreTokenizedString,
) -> tokenizers::Result<Encoding> {
    if let Some(pre_tokenizer) = inner.get_pre_tokenizer() {
        pre_tokenizer.pre_tokenize(&mut split)?;
    }
    inner.get_model().tokenize_in_pretokenized(&mut split, None)?;
    split.into_encoding(None, 0, OffsetType::Byte)
}

/// Returns the largest id plus one, and the length of the longest token in bytes.
fn measure(inner: &tokenizers::Tokenizer) -> (usize, usize) {
    let vocab = inner.get_vocab(true);
    let token_bytes_max = vocab.keys().map(String::len).max().unwrap_or(1);
    (vocab.into_values().max().map_or(0, |id| id as usize + 1), token_bytes_max)
}

/// Returns the tokens that the post-processor puts before a text. That of a retrained tokenizer can
/// still have the ids of the earlier vocabulary (transformers #33998).
fn prefix_of(inner: &tokenizers::Tokenizer) -> tokenizers::Result<Vec<u32>> {
    let probe = inner.encode("a", true)?;
    let count = probe.get_special_tokens_mask().iter().take_while(|mask| **mask == 1).count();
    let known = |(id, text): (&u32, &String)| match inner.id_to_token(*id) {
        Some(_) => *id,
        None => inner.token_to_id(text).unwrap_or(*id),
    };
    Ok(probe.get_ids().iter().zip(probe.get_tokens()).take(count).map(known).collect())
}

/// Adds those of `tokens` that are no added tokens yet, as transformers does. Returns their ids.
fn add_missing(
    inner: &mut tokenizers::Tokenizer,
    mut tokens: Vec<AddedToken>,
) -> tokenizers::Result<Vec<u32>> {
    let known = inner.get_added_vocabulary().get_vocab();
    tokens.retain(|token| !known.contains_key(&token.content));
    if !tokens.is_empty() {
        inner.add_tokens(tokens.clone())?;
    }
    Ok(tokens.iter().filter_map(|token| inner.token_to_id(&token.content)).collect())
}

/// Marks added tokens as special, as transformers does for tokens named in `tokenizer_config.json`.
fn make_special(inner: &mut tokenizers::Tokenizer, texts: &[String]) -> tokenizers::Result<()> {
    let added = inner.get_added_tokens_decoder().into_values();
    let ordinary = added.filter(|token| !token.special && texts.contains(&token.content));
    let special: Vec<AddedToken> = ordinary.map(|token| token.special(true)).collect();
    if special.is_empty() { Ok(()) } else { inner.add_special_tokens(special).map(drop) }
}

fn to_error(path: &Path, error: impl std::fmt::Display) -> BasicError {
    BasicError::input(format!("{}: tokenizer: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_fingerprint_covers_the_vocabulary_and_added_tokens() {
        let fingerprint = |word: &str, plain: &[String], special: &[String]| {
            let folder = tempfile::tempdir().unwrap();
            let model = json!({"type": "BPE", "vocab": {"a": 0, word: 1}, "merges": []});
            let text = json!({"version": "1.0", "model": model}).to_string();
            std::fs::write(folder.path().join(files::VOCABULARY), text).unwrap();
            let mut tokenizer = Tokenizer::load(folder.path()).unwrap();
            tokenizer.add_tokens(plain, special).unwrap();
            tokenizer.fingerprint().unwrap()
        };
        let added = ["<x>", "<y>", "<z>"].map(String::from);
        let first = fingerprint("b", &added, &[]);
        assert_eq!(first, fingerprint("b", &added, &[]));
        assert_ne!(first, fingerprint("c", &added, &[]));
        assert_ne!(first, fingerprint("b", &added[..2], &[]));
        assert_ne!(first, fingerprint("b", &[], &added));
    }
}
