//! Chat templates: turn a conversation into the text that a model was trained on, and find the assistant's spans in it.
//!
//! ```text
//!   source ─▶ generation, limits (rewrite it) ─▶ program ◀── escaped ◀─ Conversation
//!                                                   └─▶ text, spans ─▶ dropped (checks)
//! ```
//!
//! `{% generation %}` blocks mark the assistant's spans. Without them, turn `i` is the text between
//! `render(messages[..i], add_generation_prompt)` and `render(messages[..=i])`, provided that the whole text begins
//! with both. Some templates change earlier turns once later ones follow (Qwen3's drops their reasoning); such turns
//! are not learned, and are reported.

mod dropped;
mod escaped;
mod generation;
mod limits;
#[cfg(test)]
mod parity;
mod program;
mod prompt_text;
mod python;
mod sandbox;
mod tags;

use std::ops::Range;
use std::path::Path;
use std::sync::OnceLock;

use self::escaped::{EscapedConversation, TemplateTraits};
use self::program::Program;
use super::conversation::{Conversation, Message, Role, THINK};
use super::guard::{Guarded, Specials};
use super::tokenizer::Tokenizer;
use crate::Result;

/// Texts of the short conversation that finds out a template's traits.
const QUESTION: &str = "question";
const ANSWER: &str = "answer";
const THOUGHT: &str = "thought";

/// Reason not to learn a turn that was located.
const WITHOUT_REASONING: &str = "the template removes its reasoning";

/// A compiled chat template.
#[derive(Debug)]
pub struct ChatTemplate {
    program: Program,
    source: String,
    traits: TemplateTraits,
    eos_token: Option<String>,
    /// Text that opens an assistant's turn; computed at the first conversation that begins with the assistant.
    opening: OnceLock<String>,
    /// Template for conversations with tools, if the model has a separate one.
    for_tools: Option<Box<Self>>,
}

/// A conversation as text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rendered {
    pub(crate) guarded: Guarded,
    /// Byte ranges of `guarded.text` that the assistant wrote; ordered, disjoint, adjacent ones joined.
    pub(crate) spans: Vec<Range<usize>>,
    /// Assistant messages, counted from 1, that are not learned because the template changes them once later ones
    /// follow.
    pub(crate) lost: Vec<usize>,
    /// Names of parts of the row that are missing from the text.
    pub(crate) unread: Vec<String>,
}

/// Spans to learn, and messages (counted from 0) that cannot be learned, each with the reason.
type Located = (Vec<Range<usize>>, Vec<(usize, &'static str)>);

impl ChatTemplate {
    /// Compiles the template of a tokenizer, if it has one.
    ///
    /// # Errors
    /// If the template does not compile. The message names the file and the line.
    pub fn of(tokenizer: &Tokenizer) -> Result<Option<Self>> {
        let Some((source, path)) = tokenizer.chat_template() else { return Ok(None) };
        let mut template = Self::compile(source, path, tokenizer.template_names())?;
        if let Some((source, path)) = tokenizer.tool_template() {
            let for_tools = Self::compile(source, path, tokenizer.template_names())?;
            template.for_tools = Some(Box::new(for_tools));
        }
        Ok(Some(template))
    }

    fn compile(source: &str, path: &Path, names: &[(String, String)]) -> Result<Self> {
        let place = format!("{}: chat template", path.display());
        let program = Program::compile(source, place, names)?;
        let eos_token = names.iter().find(|(name, _)| name == "eos_token");
        Ok(Self {
            traits: traits(&program),
            program,
            source: source.to_owned(),
            eos_token: eos_token.map(|(_, text)| text.clone()),
            opening: OnceLock::new(),
            for_tools: None,
        })
    }

    /// Returns the template that renders this conversation.
    fn template_for(&self, conversation: &Conversation) -> &Self {
        self.for_tools.as_deref().filter(|_| conversation.tools.is_some()).unwrap_or(self)
    }

    /// Returns the token ids of a prompt: the conversation and the opening of the assistant's turn.
    ///
    /// # Errors
    /// A conversation that the template refuses, by line.
    pub fn prompt(&self, conversation: &Conversation, tokenizer: &Tokenizer) -> Result<Vec<u32>> {
        let template = self.template_for(conversation);
        let escaped = EscapedConversation::new(conversation, tokenizer.specials(), template.traits);
        let (text, _) = template.render(&escaped, escaped.len(), true)?;
        let guarded = Guarded { text, pairs: escaped.pairs };
        Ok(tokenizer.encode_guarded(&guarded)?.ids)
    }

    /// Returns the special token that ends an assistant's turn, found by rendering a short conversation.
    pub fn turn_end(&self, tokenizer: &Tokenizer) -> Option<u32> {
        let answer = Message::new(Role::Assistant, ANSWER);
        let conversation = Conversation::new(vec![Message::new(Role::User, QUESTION), answer]);
        let rendered = self.spans(&conversation.ok()?, tokenizer, 0).ok()?;
        let span = rendered.spans.first()?;
        let text = &rendered.guarded.text;
        let end = span.start + text[span.clone()].find(ANSWER)? + ANSWER.len();
        let encoded = tokenizer.encode_guarded(&rendered.guarded).ok()?;
        let tokens = encoded.ranges.iter().zip(&encoded.ids);
        let after = tokens.filter(|(range, _)| range.start >= end).map(|(_, id)| *id);
        after.into_iter().find(|id| tokenizer.is_special(*id))
    }

    /// Renders the whole conversation without locating the assistant's spans.
    ///
    /// # Errors
    /// A conversation that the template refuses, or of which it drops a part.
    pub(crate) fn text(
        &self,
        conversation: &Conversation,
        tokenizer: &Tokenizer,
    ) -> Result<Rendered> {
        let template = self.template_for(conversation);
        let escaped = EscapedConversation::new(conversation, tokenizer.specials(), template.traits);
        let (text, _) = template.render(&escaped, escaped.len(), false)?;
        let refuse = |why| template.program.refuse(why);
        let turns: Vec<usize> = conversation.assistant_turns().collect();
        dropped::check_answers(&escaped, &turns, &text).map_err(refuse)?;
        dropped::check_rest(conversation, &escaped, &text).map_err(refuse)?;
        let unread = dropped::unread(conversation, &escaped, &template.source, &text);
        let guarded = Guarded { text, pairs: escaped.pairs };
        Ok(Rendered { guarded, spans: Vec::new(), lost: Vec::new(), unread })
    }

    /// Renders the whole conversation and locates its assistant turns from message `from` on, except those that the row
    /// excludes from learning.
    ///
    /// # Errors
    /// A conversation that the template refuses, or of which it drops a part, or none of whose turns can be located.
    pub(crate) fn spans(
        &self,
        conversation: &Conversation,
        tokenizer: &Tokenizer,
        from: usize,
    ) -> Result<Rendered> {
        let template = self.template_for(conversation);
        let escaped = EscapedConversation::new(conversation, tokenizer.specials(), template.traits);
        let (text, marked) = template.render(&escaped, escaped.len(), false)?;
        let refuse = |why| template.program.refuse(why);
        dropped::check_rest(conversation, &escaped, &text).map_err(refuse)?;
        let wanted: Vec<usize> = conversation
            .assistant_turns()
            .filter(|i| *i >= from && conversation.messages[*i].learned)
            .collect();
        let (spans, lost) = if template.program.marks_generation {
            let turns: Vec<usize> = conversation.assistant_turns().collect();
            template.marked(&escaped, &text, &turns, &wanted, marked)?
        } else {
            template.located(&escaped, &text, &wanted)?
        };
        if let (Some((i, why)), []) = (lost.first(), &*spans) {
            return Err(refuse(format!(
                "message {}, by the assistant, cannot be located: {why}; give a template with {{% generation %}} \
                 blocks as `chat_template_path`, use conversations with one reply, or set \
                 `assistant_only_loss: false`",
                i + 1
            )));
        }
        let lost: Vec<usize> = lost.into_iter().map(|(i, _)| i + 1).collect();
        let found: Vec<usize> = wanted.into_iter().filter(|i| !lost.contains(&(i + 1))).collect();
        let written: String = spans.iter().map(|span| &text[span.clone()]).collect();
        dropped::check_answers(&escaped, &found, &written).map_err(refuse)?;
        let unread = dropped::unread(conversation, &escaped, &template.source, &text);
        let guarded = Guarded { text, pairs: escaped.pairs };
        Ok(Rendered { guarded, spans, lost, unread })
    }

    /// Selects the spans of the messages `wanted` from those that `{% generation %}` marked around the assistant's
    /// `turns`.
    fn marked(
        &self,
        escaped: &EscapedConversation,
        whole: &str,
        turns: &[usize],
        wanted: &[usize],
        marked: Vec<Range<usize>>,
    ) -> Result<Located> {
        if marked.len() < turns.len() {
            return Err(self.program.refuse(format!(
                "writes {} {{% generation %}} blocks for {} assistant turns; put one around every assistant turn",
                marked.len(),
                turns.len()
            )));
        }
        if marked.len() > turns.len() {
            if wanted == turns {
                return Ok((marked, Vec::new()));
            }
            return Err(self.program.refuse(format!(
                "writes {} {{% generation %}} blocks for {} assistant turns, so they cannot be matched to turns when only \
                 some turns are trained on; put one around every assistant turn",
                marked.len(),
                turns.len()
            )));
        }
        let (mut spans, mut lost) = (Vec::new(), Vec::new());
        for (i, span) in turns.iter().zip(marked).filter(|(i, _)| wanted.contains(i)) {
            if whole[span.clone()].contains(&escaped.reasoning[*i]) {
                spans.push(span);
            } else {
                lost.push((*i, WITHOUT_REASONING));
            }
        }
        Ok((spans, lost))
    }

    /// Locates the messages `wanted` by comparing renderings of the conversation's beginnings with the whole.
    fn located(
        &self,
        escaped: &EscapedConversation,
        whole: &str,
        wanted: &[usize],
    ) -> Result<Located> {
        let (mut spans, mut lost) = (Vec::new(), Vec::new());
        for i in wanted {
            match self.turn(escaped, whole, *i)? {
                Ok(span) => spans.push(span),
                Err(why) => lost.push((*i, why)),
            }
        }
        Ok((spans, lost))
    }

    /// Returns the span of message `i` in the whole, or why it cannot be located.
    fn turn(
        &self,
        escaped: &EscapedConversation,
        whole: &str,
        i: usize,
    ) -> Result<Result<Range<usize>, &'static str>> {
        let (start, upto) = if i == 0 {
            let (upto, _) = self.render(escaped, 1, false)?;
            (self.first_start(escaped, &upto), upto)
        } else {
            let contexts = [escaped.context(i, true), escaped.context(i + 1, false)];
            let [prompt, upto] = self.program.render(contexts)?;
            let (prompt, _) = escaped.take_marks(&prompt?);
            if !whole.starts_with(&prompt) {
                return Ok(Err("the text before it is rendered differently in a prompt"));
            }
            (prompt.len(), escaped.take_marks(&upto?).0)
        };
        // Some templates end every text with EOS instead of every turn.
        let upto = if i + 1 < escaped.len() && !whole.starts_with(&upto) {
            self.eos_token.as_deref().and_then(|eos| upto.strip_suffix(eos)).unwrap_or(&upto)
        } else {
            &upto
        };
        if !whole.starts_with(upto) {
            return Ok(Err("it is rendered differently once later messages follow"));
        }
        if upto.len() <= start {
            return Ok(Err("the template drops it"));
        }
        if !whole[start..upto.len()].contains(&escaped.reasoning[i]) {
            return Ok(Err(WITHOUT_REASONING));
        }
        Ok(Ok(start..upto.len()))
    }

    /// Returns where the first message begins in `text`, which ends with that message. No prompt can be rendered before
    /// it, because templates read `messages[0]`.
    fn first_start(&self, escaped: &EscapedConversation, text: &str) -> usize {
        let content_at = text.rfind(&escaped.contents[0]).unwrap_or(text.len());
        let opening = self.opening.get_or_init(|| self.find_opening().unwrap_or_default());
        let after = text[..content_at].rfind(opening).map(|at| at + opening.len());
        after.filter(|_| !opening.is_empty()).unwrap_or(content_at)
    }

    /// Returns the text that `add_generation_prompt` adds to a prompt.
    fn find_opening(&self) -> Option<String> {
        let question = Conversation::question(QUESTION);
        let escaped = EscapedConversation::new(&question, &Specials::default(), self.traits);
        let contexts = [true, false].map(|opened| escaped.context(1, opened));
        let [opened, plain] = self.program.render(contexts).ok()?;
        Some(opened.ok()?.strip_prefix(plain.ok()?.as_str())?.to_owned())
    }

    /// Renders the first `count` messages and returns the text and the spans marked in it.
    fn render(
        &self,
        escaped: &EscapedConversation,
        count: usize,
        add_generation_prompt: bool,
    ) -> Result<(String, Vec<Range<usize>>)> {
        let [text] = self.program.render([escaped.context(count, add_generation_prompt)])?;
        Ok(escaped.take_marks(&text?))
    }
}

/// Finds out a template's traits by rendering a question, a thought and an answer. The defaults apply to a template that
/// refuses these.
fn traits(program: &Program) -> TemplateTraits {
    let answer = format!("{}\n{THOUGHT}\n{}\n\n{ANSWER}", THINK[0], THINK[1]);
    let mut conversation = Conversation::question(QUESTION);
    conversation.messages.push(Message::new(Role::Assistant, answer));
    let rendered = |traits| -> Option<String> {
        let escaped = EscapedConversation::new(&conversation, &Specials::default(), traits);
        let [text] = program.render([escaped.context(2, false)]).ok()?;
        text.ok()
    };
    let says = |text: &Option<String>, part| text.as_ref().is_some_and(|text| text.contains(part));
    let mut traits = TemplateTraits::default();
    let mut text = rendered(traits);
    if !says(&text, QUESTION) {
        let parts = TemplateTraits { reads_parts: true, ..traits };
        let of_parts = rendered(parts);
        if says(&of_parts, QUESTION) {
            (traits, text) = (parts, of_parts);
        }
    }
    traits.cuts_reasoning = says(&text, ANSWER) && !says(&text, THOUGHT);
    traits
}
