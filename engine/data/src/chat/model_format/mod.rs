//! Format of a model: all that decides the tokens of its prompts.
//!
//! ```text
//!   base ─▶ adapter ─▶ recipe ─▶ request        each replaces what it names, and inherits the rest
//! ```
//!
//! The tokens that end an answer follow from it; see [`Boundaries`](super::boundaries::Boundaries).

pub mod learnable;
mod save;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use fleetune_spec::recipe::{DataFormat, DataSettings, Prompting};
use fleetune_spec::saved_prompting::SavedPrompting;
use fleetune_spec::vision::{ImageOptions, Vision};
use serde_json::Value;

pub use self::save::FormatFiles;
use super::call_text::CallText;
use super::template::ChatTemplate;
use super::tokenizer::{TEMPLATE_BYTES_MAX, Tokenizer};
use crate::{Result, file};

/// A tokenizer with its chat template, and the way in which the model is asked.
#[derive(Clone, Debug)]
pub struct ModelFormat {
    tokenizer: Tokenizer,
    prompting: SavedPrompting,
    /// Schemas of the tools that a run has started, which rows without a `tools` column get.
    tools: Option<Arc<[Value]>>,
    call_text: CallText,
}

/// Takes the format that was saved beside a tokenizer.
impl From<Tokenizer> for ModelFormat {
    fn from(tokenizer: Tokenizer) -> Self {
        let prompting = tokenizer.saved_prompting().clone();
        Self { call_text: CallText::of(&prompting), prompting, tokenizer, tools: None }
    }
}

impl ModelFormat {
    /// Resolves the format of a model folder or GGUF file, with an adapter and a recipe's settings.
    ///
    /// # Errors
    /// If the base has no tokenizer, or a file is damaged. The message names the file.
    pub fn resolve(
        base: &Path,
        adapter: Option<&Path>,
        own: Option<&DataSettings>,
    ) -> Result<Self> {
        Self::from(Tokenizer::load(base)?).layered(adapter, own)
    }

    /// Resolves like [`Self::resolve`], or returns `None` if neither folder has a tokenizer.
    ///
    /// # Errors
    /// If a file is damaged.
    pub fn resolve_if_any(
        base: &Path,
        adapter: Option<&Path>,
        own: Option<&DataSettings>,
    ) -> Result<Option<Self>> {
        let tokenizer = match (Tokenizer::load_if_any(base)?, adapter) {
            (None, Some(adapter)) => Tokenizer::load_if_any(adapter)?,
            (tokenizer, _) => tokenizer,
        };
        tokenizer.map(|tokenizer| Self::from(tokenizer).layered(adapter, own)).transpose()
    }

    /// Resolves the format that a recipe's rows need: none if they are already tokenised.
    ///
    /// # Errors
    /// As [`Self::resolve_if_any`].
    pub fn for_rows(
        base: &Path,
        adapter: Option<&Path>,
        settings: &DataSettings,
    ) -> Result<Option<Self>> {
        if settings.format == DataFormat::Tokenized {
            return Ok(None);
        }
        Self::resolve_if_any(base, adapter, Some(settings))
    }

    /// Returns the format of a run that inherits nothing, and
    /// splits the tokens that only `tokenizer_config.json` lists.
    ///
    /// # Errors
    /// As [`Self::resolve`].
    pub fn without_inheritance(base: &Path, settings: &DataSettings) -> Result<Self> {
        Self::from(Tokenizer::load_without_listed_tokens(base)?).layered(None, Some(settings))
    }

    /// Returns the format of an adapter of this model. It shares the vocabulary, unless the folder
    /// has one of its own.
    ///
    /// # Errors
    /// If a file is damaged.
    pub fn of_adapter(&self, folder: &Path) -> Result<Self> {
        let Self { tokenizer, prompting, .. } = self.tokenizer.of_adapter(folder)?.into();
        // The tokenizer has already inherited those that suit its template.
        let text_tokens = prompting.text_tokens.clone();
        let prompting = SavedPrompting { text_tokens, ..prompting.over(&self.prompting) };
        let call_text = CallText::of(&prompting);
        Ok(Self { tokenizer, prompting, tools: self.tools.clone(), call_text })
    }

    /// Returns the format with the template and the prompt keys of a recipe.
    ///
    /// # Errors
    /// If the template cannot be read, or its name is unknown.
    pub fn with_recipe(mut self, settings: &DataSettings) -> Result<Self> {
        self.tokenizer.use_template_of(settings)?;
        Ok(self.with(settings.prompting()))
    }

    /// Returns the format with what `request` names.
    #[must_use]
    pub fn with(self, request: Prompting) -> Self {
        let request = SavedPrompting { keys: request, ..SavedPrompting::default() };
        Self { prompting: request.over(&self.prompting), ..self }
    }

    fn layered(mut self, adapter: Option<&Path>, own: Option<&DataSettings>) -> Result<Self> {
        if let Some(folder) = adapter {
            self = self.of_adapter(folder)?;
        }
        match own {
            Some(settings) => self.with_recipe(settings),
            None => Ok(self),
        }
    }

    #[must_use]
    pub fn tokenizer(&self) -> &Tokenizer {
        &self.tokenizer
    }

    #[must_use]
    pub fn prompting(&self) -> &Prompting {
        &self.prompting.keys
    }

    /// Returns whether its `plain_prompts` is a guess.
    pub(crate) fn guesses_plain_prompts(&self) -> bool {
        self.prompting.is_guess
    }

    /// Returns the tokenizer for programs that know only chat templates. Its templates set the
    /// system prompt, the variables and the tools themselves, and write calls as training did.
    ///
    /// # Errors
    /// If it was trained with tools, and its template does not compile.
    pub fn portable_tokenizer(&self) -> Result<Tokenizer> {
        let template = if self.knows_tools() { ChatTemplate::of(&self.tokenizer)? } else { None };
        let fitting = template.map(|it| it.fitting_lines()).unwrap_or_default();
        Ok(self.tokenizer.with_defaults(&self.prompting, &fitting))
    }

    /// Names the first part that gives one message other tokens in `other`, such as "chat template".
    #[must_use]
    pub fn difference(&self, other: &Self) -> Option<&'static str> {
        let template = |it: &Self| it.tokenizer.chat_template().map(|(text, _)| text.to_owned());
        let (own, others) = (self.prompting(), other.prompting());
        [
            ("vocabulary", !self.tokenizer.has_tokens_of(&other.tokenizer)),
            ("chat template", template(self) != template(other)),
            ("prompt style", own.style.zip(others.style).is_some_and(|(a, b)| a != b)),
            ("system prompt", own.system() != others.system()),
            ("set of template variables", own.chat_template_kwargs != others.chat_template_kwargs),
            ("set of tools", self.tool_schemas() != other.tool_schemas()),
            (
                "set of image settings",
                self.tokenizer.image_format().differs_from(other.tokenizer.image_format()),
            ),
            (
                "set of learned special tokens",
                self.prompting.text_tokens != other.prompting.text_tokens,
            ),
        ]
        .into_iter()
        .find_map(|(part, differs)| differs.then_some(part))
    }

    /// Returns the content of a format's `prompt_format.json`.
    #[must_use]
    pub fn prompting_json(&self) -> Value {
        self.prompting.to_json()
    }

    /// Returns the format in which a run with the tools of these `schemas` reads its rows. Its
    /// result saves them in place of inherited ones.
    #[must_use]
    pub fn with_tools(mut self, schemas: &[Value]) -> Self {
        self.prompting.tools = Some(schemas.into());
        Self { tools: Some(schemas.into()), call_text: CallText::Read, ..self }
    }

    /// Returns the format of a run whose rows list tools, so that its saved template writes them.
    #[must_use]
    pub fn with_tools_of_rows(mut self) -> Self {
        self.prompting.tools.get_or_insert_default();
        self
    }

    /// Returns what evaluations do with the calls and schemas in the texts of rows.
    #[must_use]
    pub fn call_text(&self) -> CallText {
        self.call_text
    }

    /// Returns the format with another [`Self::call_text`].
    #[must_use]
    pub fn with_call_text(self, call_text: CallText) -> Self {
        Self { call_text, ..self }
    }

    /// Returns the format of a run with the [`Self::call_text`] that its result will have.
    #[must_use]
    pub fn reading_as_saved(self) -> Self {
        Self { call_text: CallText::of(&self.prompting), ..self }
    }

    /// Returns the format of a run without tools, whose result saves no inherited schemas.
    #[must_use]
    pub fn without_tools(mut self) -> Self {
        self.prompting.tools.iter_mut().for_each(Vec::clear);
        self
    }

    /// Returns whether any prompt of its training had tools.
    #[must_use]
    pub fn knows_tools(&self) -> bool {
        self.prompting.tools.is_some()
    }

    /// Returns the schemas of the tools that the model was trained with. Rows get them only through
    /// [`Self::with_tools`].
    #[must_use]
    pub fn tool_schemas(&self) -> &[Value] {
        self.prompting.tool_schemas()
    }

    /// Returns the schemas of [`Self::with_tools`].
    #[must_use]
    pub fn tools(&self) -> Option<&[Value]> {
        self.tools.as_deref()
    }

    /// Returns the tower of a model, and its settings for images.
    ///
    /// # Errors
    /// If the model takes no images, or the files of its processor are damaged.
    pub fn vision(&self) -> Result<Vision> {
        self.tokenizer.image_format().vision()
    }

    /// Returns the format with a recipe's settings for images. Without any, it stays as it is.
    ///
    /// # Errors
    /// As [`Self::vision`], and for a key that the model's family lacks.
    pub fn with_image_options(self, options: &ImageOptions) -> Result<Self> {
        if *options == ImageOptions::default() {
            return Ok(self);
        }
        let images = self.tokenizer.image_format().with(options)?;
        Ok(Self { tokenizer: self.tokenizer.with_image_format(images), ..self })
    }

    /// Returns the format with the chat template `source`, which the file `path` has.
    ///
    /// # Errors
    /// If the tokenizer's special tokens cannot be searched for.
    pub fn with_template(mut self, source: String, path: PathBuf) -> Result<Self> {
        self.tokenizer.replace_template(source, path)?;
        Ok(self)
    }

    /// Returns the format with the chat template of a file, of which a byte-order mark is a part.
    ///
    /// # Errors
    /// If the file cannot be read, and as [`Self::with_template`].
    pub fn with_verbatim_template(self, path: &Path) -> Result<Self> {
        self.with_template(file::verbatim(path, TEMPLATE_BYTES_MAX)?, path.to_owned())
    }

    /// Returns the format with the settings for images of `other`. That of another tower stays as it is.
    #[must_use]
    pub fn seeing_like(self, other: &Vision) -> Self {
        let Some(images) = self.tokenizer.image_format().like(other) else { return self };
        Self { tokenizer: self.tokenizer.with_image_format(images), ..self }
    }

    /// Returns the format of a run with images, whose [`ModelFormat::files`] have their settings.
    #[must_use]
    pub fn keeping_image_settings(self) -> Self {
        let images = self.tokenizer.image_format().clone().kept();
        Self { tokenizer: self.tokenizer.with_image_format(images), ..self }
    }
}
