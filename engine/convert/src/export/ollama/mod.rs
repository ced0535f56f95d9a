//! Modelfiles, which tell Ollama the GGUF files of a model and how to prompt it.
//!
//! ```text
//!   chat template ─render samples─▶ layout ─▶ syntax (Go's templates) ─▶ Modelfile
//! ```
//!
//! Ollama does not run the Jinja template in a GGUF file. It guesses a similar one or uses none.

mod engine;
mod layout;
mod syntax;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use fleetune_data::{
    Boundaries, ChatTemplate, Conversation, Message, ModelFormat, Tokenizer, gguf_header,
};
use fleetune_model::spec_of;
use fleetune_shared::{GgufValue, ModelSpec};

use self::layout::{PromptLayout, Turn};
use super::layout::parts;
use super::model::stored_modules;
use super::tokenizer::ignores_template;
use crate::{EngineError, Result};

/// Inputs of a Modelfile.
#[derive(Clone, Debug)]
pub struct ModelfileOrder {
    /// The model, or the base of the adapter, as it was trained: a folder or a GGUF file.
    pub model: PathBuf,
    /// GGUF file of `model`.
    pub model_gguf: PathBuf,
    /// Folder of the adapter, and its GGUF file.
    pub adapter: Option<(PathBuf, PathBuf)>,
    /// System message for chats without one; `None` for that of the chat template.
    pub system: Option<String>,
    /// File to write.
    pub out: PathBuf,
}

/// Modelfile that waits for the export of its GGUF file.
#[derive(Debug)]
pub struct Modelfile {
    order: ModelfileOrder,
    /// `None` for a model without a chat template.
    layout: Option<PromptLayout>,
    stop_words: Vec<String>,
    /// Token that Ollama puts before every prompt.
    bos: Option<String>,
    warnings: Vec<String>,
}

impl Modelfile {
    /// Translates the chat template of the adapter, or else that of the model.
    ///
    /// # Errors
    /// [`EngineError::input`] if Ollama cannot run the model or be given the prompts of this template,
    /// or if the GGUF file of an adapter's base is of another model.
    pub fn prepare(order: ModelfileOrder) -> Result<Self> {
        check_destination(&order)?;
        let spec = spec_of(&order.model)?;
        if let Some(why) = engine::refusal(&spec, order.adapter.is_some()) {
            return Err(EngineError::input(format!("{}: {why}", order.model.display())));
        }
        let warnings = engine::warnings(&spec, order.adapter.is_some());
        let adapter = order.adapter.as_ref().map(|(folder, _)| folder.as_path());
        let format = ModelFormat::resolve(&order.model, adapter, None)?;
        let tokenizer = format.portable_tokenizer();
        let mut begin = tokenizer.prefix_ids().to_vec();
        if adapter.is_some() {
            check_base(&order, &spec)?;
            begin = Tokenizer::load(&order.model_gguf)?.prefix_ids().to_vec();
        }
        // A system message has its place only in the chat template.
        let is_chat = !ignores_template(&format) || order.system.is_some();
        let mut layout = if is_chat { layout_of(&tokenizer)? } else { None };
        match (&mut layout, &order.system) {
            (Some(layout), Some(system)) => layout.default_system = Some(system.clone()),
            (None, Some(_)) => {
                return Err(EngineError::input(format!(
                    "{}: has no chat template, so there is no place for a system message; leave it out",
                    order.model.display()
                )));
            }
            (_, None) => {}
        }
        let mut stop_words = Vec::new();
        for id in Boundaries::of(&tokenizer, &spec).ends {
            let word = tokenizer.decode(&[id])?;
            if !word.is_empty() && !stop_words.contains(&word) {
                stop_words.push(word);
            }
        }
        let bos = begin.first().and_then(|id| tokenizer.token(*id));
        Ok(Self { order, layout, stop_words, bos, warnings })
    }

    /// Writes the file, and returns the ways in which Ollama's results differ from those of
    /// training. The GGUF files must exist.
    ///
    /// # Errors
    /// If a file cannot be read or written, or if a Modelfile cannot spell a path or a stop word.
    pub fn write(self) -> Result<Vec<String>> {
        let Self { order, mut layout, stop_words, bos, mut warnings } = self;
        match (&mut layout, bos) {
            (None, _) => warnings.push(
                "the model has no chat template or was trained without it, so Ollama passes prompts on unchanged".into(),
            ),
            (Some(layout), Some(bos)) => {
                if !layout.strip_prefix(&bos) {
                    warnings.push(format!(
                        "Ollama begins prompts with {bos}, and the chat template does not"
                    ));
                }
            }
            (Some(_), None) => {}
        }
        let io = |e| EngineError::io(&order.out, e);
        let folder = order.out.parent().filter(|folder| !folder.as_os_str().is_empty());
        let folder = folder.unwrap_or(Path::new("."));
        fs::create_dir_all(folder).map_err(io)?;
        let from = path_from(folder, &order.model_gguf)?;
        let adapter =
            order.adapter.as_ref().map(|(_, file)| path_from(folder, file)).transpose()?;
        let text = syntax::modelfile(&from, adapter.as_deref(), layout.as_ref(), &stop_words);
        let text =
            text.map_err(|why| EngineError::input(format!("{}: {why}", order.out.display())))?;
        fs::write(&order.out, text).map_err(io)?;
        Ok(warnings)
    }
}

/// Refuses a Modelfile in the place of a folder or of weights.
fn check_destination(order: &ModelfileOrder) -> Result<()> {
    let out = &order.out;
    let is_weights = out.extension().is_some_and(|end| end.eq_ignore_ascii_case("gguf"))
        || *out == order.model_gguf
        || order.adapter.as_ref().is_some_and(|(_, file)| file == out);
    let found = match (out.is_dir(), is_weights) {
        (true, _) => "a folder",
        (_, true) => "a GGUF file",
        _ => return Ok(()),
    };
    Err(EngineError::input(format!(
        "{}: names {found}, expected the name of a text file such as Modelfile",
        out.display()
    )))
}

/// Checks that the GGUF file of an adapter's base has the tensors of `spec`, which is that base.
fn check_base(order: &ModelfileOrder, spec: &ModelSpec) -> Result<()> {
    let file = &order.model_gguf;
    let header = gguf_header(file)?;
    let architecture = header.metadata.get("general.architecture").and_then(GgufValue::as_str);
    let weights = header.tensors.iter().filter(|it| !it.name.starts_with("rope_"));
    let found: BTreeSet<_> = weights.map(|it| (it.name.clone(), it.shape.clone())).collect();
    let parts = stored_modules(spec).into_iter().flat_map(|module| parts(spec, &module));
    let expected = parts.flat_map(|part| part.tensors(spec)).collect();
    if architecture == Some(spec.gguf_architecture()) && found == expected {
        return Ok(());
    }
    Err(EngineError::input(format!(
        "{}: is not a GGUF file of {model}, because its architecture or its tensors differ; export the \
         model `{model}` as GGUF, and name the new file",
        file.display(),
        model = order.model.display()
    )))
}

fn layout_of(tokenizer: &Tokenizer) -> Result<Option<PromptLayout>> {
    let Some(template) = ChatTemplate::of(tokenizer)? else { return Ok(None) };
    let render = |turns: &[Turn<'_>]| {
        let messages = turns.iter().map(|(role, text)| Message::new(*role, *text));
        template.prompt_text(&Conversation::new(messages.collect())?).map_err(|e| e.to_string())
    };
    PromptLayout::infer(&render).map(Some).map_err(|why| {
        let file = tokenizer.chat_template().map_or(tokenizer.path(), |(_, file)| file);
        EngineError::input(format!(
            "{}: the chat template cannot be translated for Ollama: {why}; export without a Modelfile, and write one \
             by hand or use llama.cpp",
            file.display()
        ))
    })
}

/// Returns the path of `file` for a Modelfile in `folder`. It is relative for a file in that folder,
/// so that both can be moved together.
fn path_from(folder: &Path, file: &Path) -> Result<String> {
    let [folder, file] =
        [folder, file].map(|path| std::path::absolute(path).map_err(|e| EngineError::io(path, e)));
    let file = file?;
    let path = file.strip_prefix(folder?).map_or(file.clone(), |rest| Path::new(".").join(rest));
    path.into_os_string().into_string().map_err(|_| {
        EngineError::input(format!("{}: the name is not UTF-8; rename the file", file.display()))
    })
}
