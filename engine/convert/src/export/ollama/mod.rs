//! Modelfiles, which tell Ollama the GGUF files of a model and how to prompt it.
//!
//! ```text
//!   chat template ─render samples─▶ layout ─▶ syntax (Go's templates) ─▶ Modelfile
//! ```
//!
//! Ollama does not run the Jinja template in a GGUF file. It guesses a similar one or uses none.

mod calls;
mod engine;
mod layout;
mod syntax;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use fleetune_data::chat::episodes::offer_tools;
use fleetune_data::{
    Boundaries, ChatTemplate, Conversation, ModelFormat, Question, Tokenizer, gguf_header,
};
use fleetune_model::spec_of;
use fleetune_shared::recipe::{PromptStyle, Prompting};
use fleetune_shared::{GgufValue, ModelSpec};
use serde_json::{Map, Value, json};

use self::calls::CallLayout;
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
    /// `None` for a model without saved tools.
    calls: Option<CallLayout>,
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
        let mut warnings = engine::warnings(&spec, order.adapter.is_some());
        let adapter = order.adapter.as_ref().map(|(folder, _)| folder.as_path());
        let format = ModelFormat::resolve(&order.model, adapter, None)?;
        let tokenizer = format.tokenizer();
        let mut begin = tokenizer.prefix_ids().to_vec();
        if adapter.is_some() {
            check_base(&order, &spec)?;
            begin = Tokenizer::load(&order.model_gguf)?.prefix_ids().to_vec();
        }
        // A system message has its place only in the chat template.
        let is_chat = !ignores_template(&format) || order.system.is_some();
        let layouts = if is_chat { layouts_of(&format)? } else { None };
        let (mut layout, calls) = layouts.unzip();
        let calls = calls.flatten();
        if format.knows_tools() && calls.is_none() {
            warnings.push(
                "it has saved no tools, so Ollama refuses requests with tools; list them as `tools` \
                 in prompt_format.json, or use llama.cpp"
                    .into(),
            );
        }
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
        for id in Boundaries::of(tokenizer, &spec).ends {
            let word = tokenizer.decode(&[id])?;
            if !word.is_empty() && !stop_words.contains(&word) {
                stop_words.push(word);
            }
        }
        let bos = begin.first().and_then(|id| tokenizer.token(*id));
        Ok(Self { order, layout, calls, stop_words, bos, warnings })
    }

    /// Writes the file, and returns the ways in which Ollama's results differ from those of
    /// training. The GGUF files must exist.
    ///
    /// # Errors
    /// If a file cannot be read or written, or if a Modelfile cannot spell a path or a stop word.
    pub fn write(self) -> Result<Vec<String>> {
        let Self { order, mut layout, calls, stop_words, bos, mut warnings } = self;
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
        let layouts = layout.as_ref().map(|layout| (layout, calls.as_ref()));
        let text = syntax::modelfile(&from, adapter.as_deref(), layouts, &stop_words);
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

/// Returns the layouts of the trained prompts. The schemas of saved tools are a part of their fixed texts,
/// because Ollama would write those of a request in another way.
fn layouts_of(format: &ModelFormat) -> Result<Option<(PromptLayout, Option<CallLayout>)>> {
    let (tokenizer, schemas) = (format.tokenizer(), format.tool_schemas());
    let Some(template) = ChatTemplate::of(tokenizer)? else { return Ok(None) };
    let prompting = Prompting { style: Some(PromptStyle::Chat), ..format.prompting().clone() };
    let render = |messages: &[Value]| -> Result<String, String> {
        let mut conversation = Conversation::read(messages, &[], Map::new())?;
        offer_tools(&mut conversation, schemas);
        match Question::Chat(conversation).shaped(&prompting, true) {
            Question::Chat(chat) => template.prompt_text(&chat).map_err(|e| e.to_string()),
            Question::Text(text) | Question::Literal(text) => Ok(text),
        }
    };
    let of_turns = |turns: &[Turn<'_>]| {
        let message = |(role, text): &Turn<'_>| json!({"role": role.name(), "content": text});
        render(&Vec::from_iter(turns.iter().map(message)))
    };
    let layouts = PromptLayout::infer(&of_turns).and_then(|layout| {
        let calls = (!schemas.is_empty()).then(|| CallLayout::infer(&render, &layout, schemas));
        Ok((layout, calls.transpose()?))
    });
    layouts.map(Some).map_err(|why| {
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

#[cfg(test)]
mod tests {
    use fleetune_test_support::FamilyTemplate;

    use super::*;

    const SCHEMA: &str = include_str!("../../../../../tests/fixtures/tools/schema.json");

    /// Returns the Modelfile of a model with this template that was trained with a tool.
    fn with_tool(family: &FamilyTemplate) -> Result<String> {
        let folder = tempfile::tempdir().unwrap();
        family.write_tokenizer(folder.path());
        let format = ModelFormat::resolve(folder.path(), None, None).unwrap();
        let format = format.with_tools(&[serde_json::from_str(SCHEMA).unwrap()]);
        let (layout, calls) = layouts_of(&format)?.unwrap();
        Ok(syntax::modelfile("./a.gguf", None, Some((&layout, calls.as_ref())), &[]).unwrap())
    }

    #[test]
    fn a_modelfile_has_the_saved_schemas_and_the_notation_of_calls() {
        let qwen = FamilyTemplate::named("qwen3");
        let source = "{% for m in messages %}{{ m.role }}: {{ m.content }};{% endfor %}assistant:";
        for family in [FamilyTemplate { source: source.into(), ..qwen.clone() }, qwen] {
            let text = with_tool(&family).unwrap();
            let call = r#"{{- "<tool_call>\n{\"name\": \"" }}"#;
            let tag = ".ToolCalls }}<tool_call>{{";
            for part in ["Returns the value of a key.", call, tag, "<tool_response>\\n"] {
                assert!(text.contains(part), "{part}: {text}");
            }
        }
    }

    #[test]
    fn calls_that_ollama_cannot_parse_are_refused() {
        let refused = with_tool(&FamilyTemplate::like_lfm2()).unwrap_err().to_string();
        assert!(refused.contains("a notation that Ollama lacks"), "{refused}");
    }
}
