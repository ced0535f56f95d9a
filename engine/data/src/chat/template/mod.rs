//! Chat templates: turn a conversation into the text that a model was trained on, and find the assistant's spans in it.
//!
//! ```text
//!   source ─▶ generation, limits (rewrite it) ─▶ program ◀── escaped ◀─ Conversation
//!                                                   └─▶ renderer: text, spans ─▶ dropped (checks)
//! ```
//!
//! The `traits` of a template, among them its `markup`, say how messages are passed (`tools`, `turns`, `reshape`) and turns located.
//! All of this runs on the threads of the `sandbox`.

mod after_calls;
mod dropped;
mod escaped;
mod floats;
mod generation;
pub(crate) mod limits;
mod markup;
#[cfg(test)]
mod parity;
mod portable;
mod probe;
pub(crate) mod program;
mod python;
mod renderer;
mod reshape;
mod row;
pub(crate) mod sandbox;
mod stripped;
mod tags;
mod tools;
mod traits;
mod turns;
mod watch;
mod workers;

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use fleetune_images::image::Image;

pub(crate) use self::after_calls::CallEndings;
pub use self::markup::{CallSyntax, Markup, ReasoningMarks};
pub(crate) use self::python::json_answer;
use self::renderer::Renderer;
pub(crate) use self::reshape::{functions, reasoning_and_reply};
pub(crate) use self::row::{RowFault, RowTemplate, RowText};
use self::sandbox::Sandbox;
pub(crate) use self::tools::RESULT;
use super::conversation::{Conversation, Message, Role};
use super::guard::{Guarded, Specials};
use super::tokenizer::Tokenizer;
use crate::stored::{ResultOrder, RowRules};
use crate::tokens::IDS_LACK_IMAGES;
use crate::{BasicError, Result};

/// Texts of the short conversation that finds out a template's traits.
const QUESTION: &str = "question";
const ANSWER: &str = "answer";

/// A compiled chat template.
#[derive(Clone, Debug)]
pub struct ChatTemplate {
    renderer: Arc<Renderer>,
    /// Template for conversations with tools, if the model has a separate one.
    for_tools: Option<Arc<Renderer>>,
    sandbox: Arc<Sandbox>,
}

/// Place at which a prompt ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PromptEnd {
    /// After the opening of the assistant's turn (`add_generation_prompt` in transformers).
    NewTurn,
    /// After the last turn.
    LastTurn,
    /// After the text of the last message, before its turn ends (`continue_final_message`).
    InLastMessage,
}

impl PromptEnd {
    /// Returns the end of a row's prompt, which continues a last message of the assistant.
    #[must_use]
    pub fn of_row(conversation: &Conversation) -> Self {
        let is_begun = conversation.messages.last().is_some_and(|it| it.role == Role::Assistant);
        if is_begun { Self::InLastMessage } else { Self::NewTurn }
    }
}

/// Form in which a conversation is rendered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rendering {
    /// Its text.
    Whole,
    /// Its text, with the assistant's turns from this message on, except those that the row excludes from learning.
    SpansFrom(usize),
    /// The text of [`Self::SpansFrom`], whatever the template makes of the answers.
    Unchecked,
    /// The text that the model continues.
    Prompt(PromptEnd),
}

/// A conversation as text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rendered {
    pub(crate) guarded: Guarded,
    /// Byte ranges of `guarded.text` that the assistant wrote, if they were asked for; ordered, disjoint, adjacent ones
    /// joined.
    pub(crate) spans: Option<Vec<Range<usize>>>,
    /// Assistant messages, counted from 1, that are not learned because the template changes them once later ones
    /// follow.
    pub(crate) lost: Vec<usize>,
    /// Names of parts of the row that are missing from the text.
    pub(crate) unread: Vec<String>,
    /// The first special token whose text a message has.
    pub(crate) spelled: Option<String>,
    /// Images whose placeholders the text should have, in order.
    pub(crate) images: Vec<Image>,
}

impl ChatTemplate {
    /// Compiles the template of a tokenizer, if it has one.
    ///
    /// # Errors
    /// If the template does not compile. The message names the file and the line.
    pub fn of(tokenizer: &Tokenizer) -> Result<Option<Self>> {
        Self::by_rules(tokenizer, RowRules::Current, ResultOrder::ByCalls)
    }

    /// Compiles the template so that it renders rows by `rules`.
    pub(crate) fn by_rules(
        tokenizer: &Tokenizer,
        rules: RowRules,
        order: ResultOrder,
    ) -> Result<Option<Self>> {
        let Some((source, path)) = tokenizer.chat_template() else { return Ok(None) };
        let sandbox = Sandbox::new()
            .map_err(|why| BasicError::io(path, io::Error::new(io::ErrorKind::OutOfMemory, why)))?;
        let compile = |(source, path): (&str, &Path)| -> Result<Arc<Renderer>> {
            let place = format!("{}: chat template", path.display());
            let (source, names) = (source.to_owned(), tokenizer.template_names().to_vec());
            let (own_place, watch) = (place.clone(), sandbox.watch());
            let compiled = sandbox.run(move || {
                Renderer::compile(&source, own_place, &names, watch)
                    .map(|it| it.by_rules(rules, order))
            });
            compiled.map_err(|why| BasicError::input(format!("{place} {why}")))?.map(Arc::new)
        };
        let renderer = compile((source, path))?;
        let for_tools = tokenizer.tool_template().map(compile).transpose()?;
        Ok(Some(Self { renderer, for_tools, sandbox: Arc::new(sandbox) }))
    }

    /// Returns the template that renders this conversation.
    fn renderer_for(&self, conversation: &Conversation) -> &Arc<Renderer> {
        self.for_tools.as_ref().filter(|_| conversation.tools.is_some()).unwrap_or(&self.renderer)
    }

    /// Returns how the model writes reasoning and tool calls.
    #[must_use]
    pub fn markup(&self) -> Markup {
        self.for_tools.as_ref().unwrap_or(&self.renderer).traits.markup
    }

    /// Returns the markup in which answers are read. Calls are in JSON if the template ignores tools, because the
    /// system message then asks for that.
    #[must_use]
    pub fn reply_markup(&self) -> Markup {
        self.for_tools.as_ref().unwrap_or(&self.renderer).traits.reply_markup()
    }

    /// Returns whether calls in JSON have no tags, as Llama 3's.
    #[must_use]
    pub fn has_bare_calls(&self) -> bool {
        self.for_tools.as_ref().unwrap_or(&self.renderer).traits.tools.is_bare
    }

    /// Returns whether calls are one JSON list after `[TOOL_CALLS]`, as Mistral 7B's.
    #[must_use]
    pub fn has_listed_calls(&self) -> bool {
        self.for_tools.as_ref().unwrap_or(&self.renderer).traits.tools.lists_calls
    }

    /// Returns whether `tool_calls` reach the prompt as text of their message, because the template ignores them.
    #[must_use]
    pub fn writes_calls_as_text(&self) -> bool {
        self.for_tools.as_ref().unwrap_or(&self.renderer).traits.needs_calls_as_text
    }

    /// Returns lines of Jinja after which other programs write tools, calls and results as [`Self::prompt`] does.
    pub(crate) fn fitting_lines(&self) -> String {
        portable::lines(self.for_tools.as_ref().unwrap_or(&self.renderer).traits)
    }

    /// Returns the tokens that end some answers in place of [`Self::turn_end`], such as `<|call|>` of gpt-oss.
    #[must_use]
    pub fn other_ends(&self, tokenizer: &Tokenizer) -> Vec<u32> {
        self.markup().ends.iter().filter_map(|token| tokenizer.id(token)).collect()
    }

    /// Returns the token ids of a prompt: the conversation and the opening of the assistant's turn.
    ///
    /// # Errors
    /// A conversation that the template refuses, or of which it drops a part. Ids cannot hold images.
    pub fn prompt(&self, conversation: &Conversation, tokenizer: &Tokenizer) -> Result<Vec<u32>> {
        self.prompt_until(conversation, tokenizer, PromptEnd::NewTurn)
    }

    /// Returns the token ids of a prompt that ends at `end`.
    ///
    /// # Errors
    /// A conversation that the template refuses, or of which it drops a part. Ids cannot hold images.
    pub fn prompt_until(
        &self,
        conversation: &Conversation,
        tokenizer: &Tokenizer,
        end: PromptEnd,
    ) -> Result<Vec<u32>> {
        if conversation.has_images() {
            return Err(BasicError::input(IDS_LACK_IMAGES));
        }
        let rendered = self.render(conversation, Rendering::Prompt(end), Some(tokenizer))?;
        Ok(tokenizer.encode_guarded(&rendered.guarded)?.ids)
    }

    /// Returns the text of [`Self::prompt`], for programs that tokenize by themselves. Special tokens
    /// in messages cannot be told from those of the template in it. An image is one placeholder.
    ///
    /// # Errors
    /// A conversation that the template refuses, or of which it drops a part.
    pub fn prompt_text(&self, conversation: &Conversation) -> Result<String> {
        let how = Rendering::Prompt(PromptEnd::NewTurn);
        Ok(self.render(conversation, how, None)?.guarded.text)
    }

    pub(crate) fn render(
        &self,
        one: &Conversation,
        how: Rendering,
        tokenizer: Option<&Tokenizer>,
    ) -> Result<Rendered> {
        self.render_all(vec![(one.clone(), how)], tokenizer).remove(0)
    }

    /// Returns the special token that ends an assistant's turn, found by rendering a short conversation.
    pub fn turn_end(&self, tokenizer: &Tokenizer) -> Option<u32> {
        let answer = Message::new(Role::Assistant, ANSWER);
        let conversation = Conversation::new(vec![Message::new(Role::User, QUESTION), answer]);
        let rendered =
            self.render(&conversation.ok()?, Rendering::SpansFrom(0), Some(tokenizer)).ok()?;
        let span = rendered.spans?.into_iter().next()?;
        let text = &rendered.guarded.text;
        let end = span.start + text[span].find(ANSWER)? + ANSWER.len();
        let encoded = tokenizer.encode_guarded(&rendered.guarded).ok()?;
        let tokens = encoded.ranges.iter().zip(&encoded.ids);
        let after = tokens.filter(|(range, _)| range.start >= end).map(|(_, id)| *id);
        after.into_iter().find(|id| tokenizer.is_special(*id))
    }

    /// Renders conversations, each in its own way. The special tokens of `tokenizer` stay text in messages.
    ///
    /// A conversation gives an error if the template refuses it or drops a part, or if none of its turns can be located.
    pub(crate) fn render_all(
        &self,
        conversations: Vec<(Conversation, Rendering)>,
        tokenizer: Option<&Tokenizer>,
    ) -> Vec<Result<Rendered>> {
        let renderers: Vec<_> =
            conversations.iter().map(|(one, _)| self.renderer_for(one)).collect();
        let works =
            conversations.into_iter().zip(&renderers).map(|((conversation, how), renderer)| {
                let renderer = Arc::clone(renderer);
                let specials = match tokenizer {
                    Some(tokenizer) if conversation.has_images() => {
                        tokenizer.specials_beside_images()
                    }
                    Some(tokenizer) => Ok(Arc::clone(tokenizer.specials())),
                    None => Ok(Arc::default()),
                };
                move || -> Result<Rendered> {
                    let specials: Arc<Specials> = specials?;
                    renderer.row(conversation, &specials, how)
                }
            });
        let results = self.sandbox.run_all(works.collect()).into_iter().zip(renderers);
        results
            .map(|(result, renderer)| result.map_err(|why| renderer.program.refuse(why))?)
            .collect()
    }
}
