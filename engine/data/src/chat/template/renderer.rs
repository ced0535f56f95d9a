//! Renders conversations with one template and locates the assistant's turns.
//!
//! `{% generation %}` blocks mark the assistant's spans. Without them, turn `i` is the text between
//! `render(messages[..i], add_generation_prompt)` and `render(messages[..=i])`, provided that the whole text begins
//! with both. Some templates change earlier turns once later ones follow (Qwen3's drops their reasoning); such turns
//! are not learned, and are reported. For some templates, the texts need only agree without their reasoning
//! ([`Stripped`]).

use std::borrow::Cow;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use super::dropped::Fidelity;
use super::escaped::EscapedConversation;
use super::markup::ReasoningMarks;
use super::program::{Program, spell};
use super::stripped::Stripped;
use super::traits::TemplateTraits;
use super::watch::Watch;
use super::{PromptEnd, QUESTION, Rendered, Rendering, dropped};
use crate::chat::conversation::Conversation;
use crate::chat::guard::{Guarded, Specials};
use crate::stored::{ResultOrder, RowRules};
use crate::{BasicError, Result};

/// Text that is added to a message to find its end.
const CONTINUATION: &str = "CONTINUATION";

/// Reason not to learn a turn that was located.
const WITHOUT_REASONING: &str = "the template removes its reasoning";

/// A compiled template with its traits. Like its [`Program`], it belongs on the threads of a sandbox.
#[derive(Debug)]
pub(super) struct Renderer {
    pub(super) program: Program,
    source: String,
    pub(super) traits: TemplateTraits,
    eos_token: Option<String>,
    /// Text that opens an assistant's turn; computed at the first conversation that begins with the assistant.
    opening: OnceLock<String>,
}

/// Spans to learn, and messages (counted from 0) that cannot be learned, each with the reason.
type Located = (Vec<Range<usize>>, Vec<(usize, &'static str)>);

impl Renderer {
    /// Compiles `source`. `place` names it in errors, and `names` are the special tokens that it can print.
    pub(super) fn compile(
        source: &str,
        place: String,
        names: &[(String, String)],
        watch: Arc<Watch>,
    ) -> Result<Self> {
        let program = Program::compile(source, place, names, watch)?;
        let eos_token = names.iter().find(|(name, _)| name == "eos_token");
        Ok(Self {
            traits: TemplateTraits::of(&program, source),
            program,
            source: source.to_owned(),
            eos_token: eos_token.map(|(_, text)| text.clone()),
            opening: OnceLock::new(),
        })
    }

    /// Returns the renderer of rows by `rules`.
    pub(super) fn by_rules(mut self, rules: RowRules, order: ResultOrder) -> Self {
        self.traits.result_order = order;
        self.traits.is_unfitted = !rules.settings().fits_to_template;
        spell(self.program.environment_mut(), self.traits.floats());
        self
    }

    /// Renders a row's conversation with its tools.
    pub(super) fn row(
        &self,
        mut conversation: Conversation,
        specials: &Specials,
        how: Rendering,
    ) -> Result<Rendered> {
        if let Rendering::SpansFrom(from) = how {
            conversation.messages.iter_mut().take(from).for_each(|it| it.learned = false);
        }
        self.traits.fit(&mut conversation);
        let conversation = &conversation;
        let images = conversation.images().map_err(BasicError::Input)?;
        let rendered = match how {
            Rendering::Whole => self.text(conversation, specials),
            Rendering::SpansFrom(_) => self.spans(conversation, specials),
            Rendering::Unchecked => self.unchecked(conversation, specials),
            Rendering::Prompt(end) => self.checked_prompt(conversation, specials, end),
        };
        Ok(Rendered { images, ..rendered? })
    }

    /// Renders the conversation as a prompt.
    pub(super) fn prompt(
        &self,
        conversation: &Conversation,
        specials: &Specials,
        end: PromptEnd,
    ) -> Result<Guarded> {
        let mut conversation = Cow::Borrowed(conversation);
        if end == PromptEnd::InLastMessage
            && let Some(last) = conversation.to_mut().messages.last_mut()
        {
            last.surround("", CONTINUATION);
        }
        let escaped = EscapedConversation::new(&conversation, specials, self.traits);
        let (mut text, _) = self.render(&escaped, escaped.len(), end == PromptEnd::NewTurn)?;
        if end == PromptEnd::InLastMessage {
            let dropped = || self.program.refuse("it drops the message that is to be continued");
            text.truncate(text.rfind(CONTINUATION).ok_or_else(dropped)?);
        }
        Ok(Guarded { text, pairs: escaped.pairs })
    }

    /// Renders the conversation as a prompt that has all of it.
    ///
    /// # Errors
    /// A conversation that the template refuses, or of which it drops a part.
    pub(super) fn checked_prompt(
        &self,
        conversation: &Conversation,
        specials: &Specials,
        end: PromptEnd,
    ) -> Result<Rendered> {
        let guarded = self.prompt(conversation, specials, end)?;
        let mut escaped = EscapedConversation::new(conversation, specials, self.traits);
        if !self.traits.is_unfitted {
            escaped.forget_postponed_text();
            // The template decides about the reasoning of a turn that has ended.
            if let Some(last) = escaped.reasoning.last_mut()
                && end != PromptEnd::InLastMessage
            {
                last.clear();
            }
            let turns: Vec<usize> = conversation.assistant_turns().collect();
            dropped::check_answers(conversation, &escaped, &turns, &guarded.text, Fidelity::Loose)
                .map_err(|why| self.program.refuse(why))?;
        }
        dropped::check_rest(conversation, &escaped, self.traits.markup, &guarded.text)
            .map_err(|why| self.program.refuse(why))?;
        let unread = dropped::unread(conversation, &escaped, &self.source, &guarded.text);
        Ok(Rendered { guarded, unread, spelled: escaped.spelled, ..Rendered::default() })
    }

    /// Renders the whole conversation without locating the assistant's spans.
    ///
    /// # Errors
    /// A conversation that the template refuses, or of which it drops a part.
    pub(super) fn text(
        &self,
        conversation: &Conversation,
        specials: &Specials,
    ) -> Result<Rendered> {
        let escaped = EscapedConversation::new(conversation, specials, self.traits);
        let (text, _) = self.render(&escaped, escaped.len(), false)?;
        let refuse = |why| self.program.refuse(why);
        let turns: Vec<usize> = conversation.assistant_turns().collect();
        dropped::check_answers(conversation, &escaped, &turns, &text, Fidelity::Exact)
            .map_err(refuse)?;
        dropped::check_rest(conversation, &escaped, self.traits.markup, &text).map_err(refuse)?;
        let unread = dropped::unread(conversation, &escaped, &self.source, &text);
        let guarded = Guarded { text, pairs: escaped.pairs };
        Ok(Rendered { guarded, unread, spelled: escaped.spelled, ..Rendered::default() })
    }

    /// Renders the whole conversation and locates its assistant turns, except those that are not learned.
    ///
    /// # Errors
    /// A conversation that the template refuses, or of which it drops a part, or none of whose turns can be located.
    pub(super) fn spans(
        &self,
        conversation: &Conversation,
        specials: &Specials,
    ) -> Result<Rendered> {
        let escaped = EscapedConversation::new(conversation, specials, self.traits);
        let (mut text, marked) = self.trained_text(conversation, &escaped)?;
        let refuse = |why| self.program.refuse(why);
        dropped::check_rest(conversation, &escaped, self.traits.markup, &text).map_err(refuse)?;
        let wanted: Vec<usize> =
            conversation.assistant_turns().filter(|i| conversation.messages[*i].learned).collect();
        let (spans, lost) = if self.program.marks_generation {
            let turns: Vec<usize> = conversation.assistant_turns().collect();
            self.marked(&escaped, &text, &turns, &wanted, marked)?
        } else {
            let mut located = self.located(&escaped, &text, &wanted)?;
            self.recover_calls(conversation, &escaped, &mut text, &mut located)?;
            located
        };
        if let (Some((i, why)), []) = (lost.first(), &*spans) {
            return Err(refuse(format!(
                "message {}, by the assistant, cannot be located: {why}; give a template with {{% generation %}} \
                 blocks as `chat_template_path`, use conversations with one reply, or set \
                 `assistant_only_loss: false`",
                conversation.number(*i)
            )));
        }
        let found = Vec::from_iter(wanted.into_iter().filter(|i| lost.iter().all(|it| it.0 != *i)));
        let lost = lost.into_iter().map(|(i, _)| conversation.number(i)).collect();
        let written: String = spans.iter().map(|span| &text[span.clone()]).collect();
        dropped::check_answers(conversation, &escaped, &found, &written, Fidelity::Exact)
            .map_err(refuse)?;
        let unread = dropped::unread(conversation, &escaped, &self.source, &text);
        let guarded = Guarded { text, pairs: escaped.pairs };
        let spelled = escaped.spelled;
        Ok(Rendered { guarded, spans: Some(spans), lost, unread, spelled, images: Vec::new() })
    }

    /// Renders the text of [`Self::spans`] without looking for its turns.
    fn unchecked(&self, conversation: &Conversation, specials: &Specials) -> Result<Rendered> {
        let escaped = EscapedConversation::new(conversation, specials, self.traits);
        let (text, _) = self.trained_text(conversation, &escaped)?;
        Ok(Rendered { guarded: Guarded { text, pairs: escaped.pairs }, ..Rendered::default() })
    }

    /// Returns the text in which turns are located, and the spans that the template marked.
    fn trained_text(
        &self,
        conversation: &Conversation,
        escaped: &EscapedConversation,
    ) -> Result<(String, Vec<Range<usize>>)> {
        let (mut text, marked) = self.render(escaped, escaped.len(), false)?;
        if let Some(last) = conversation.assistant_turns().last().filter(|last| *last > 0)
            && let Some(marks) = self.traits.ignored.filter(|_| !self.program.marks_generation)
            && last + 1 == escaped.len()
        {
            // The last turn follows the prompt that a server gives the model. In it, gpt-oss has the reasoning before its
            // calls, and the larger Gemma 4 an empty thought.
            let (prompt, _) = self.render(escaped, last, true)?;
            text = Stripped::of(&text, marks).after(&Stripped::of(&prompt, marks)).unwrap_or(text);
        }
        Ok((text, marked))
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

    /// Locates lost turns that lack only the empty thought which Qwen3's template gives a last turn: calls, and in a
    /// conversation with tools and no reasoning also the other turns, which teach when not to call.
    ///
    /// If the turn's prompt begins that thought, it is written into `whole`. The model would otherwise learn that no
    /// call follows such a prompt.
    fn recover_calls(
        &self,
        conversation: &Conversation,
        escaped: &EscapedConversation,
        whole: &mut String,
        (spans, lost): &mut Located,
    ) -> Result<()> {
        if self.traits.is_unfitted || !self.traits.adds_empty_thought {
            return Ok(());
        }
        let calls = |i: usize| !escaped.calls[i].is_empty();
        let takes_all = (conversation.tools.is_some() || (0..escaped.len()).any(calls))
            && escaped.reasoning.iter().all(String::is_empty);
        let is_taken =
            |i: &usize| *i > 0 && (takes_all || (calls(*i) && escaped.reasoning[*i].is_empty()));
        for i in Vec::from_iter(lost.iter().map(|(i, _)| *i).filter(is_taken)) {
            let (prompt, upto) =
                (self.render(escaped, i, true)?.0, self.render(escaped, i + 1, false)?.0);
            let [prompt, upto, all] =
                [&prompt, &upto, &*whole].map(|text| Stripped::of(text, ReasoningMarks::Think));
            let Ok(turn) = self.between(&prompt.text, &upto.text, &all.text) else { continue };
            let [begun, thought, present] =
                [&prompt, &upto, &all].map(|it| it.block_at(turn.start));
            if !thought.starts_with(begun) || !present.is_empty() {
                continue;
            }
            let added = if begun.is_empty() { "" } else { thought }.to_owned();
            let start = all.original_offset(turn.start);
            let span = start + begun.len()..all.original_offset(turn.end) + added.len();
            whole.insert_str(start, &added);
            let later = spans.partition_point(|it| it.start < start);
            for it in &mut spans[later..] {
                *it = it.start + added.len()..it.end + added.len();
            }
            spans.insert(later, span);
            lost.retain(|(other, _)| *other != i);
        }
        Ok(())
    }

    /// Returns the span of message `i` in the whole, or why it cannot be located.
    fn turn(
        &self,
        escaped: &EscapedConversation,
        whole: &str,
        i: usize,
    ) -> Result<Result<Range<usize>, &'static str>> {
        let prompt = (i > 0).then(|| self.render(escaped, i, true)).transpose()?;
        let is_last = i + 1 == escaped.len();
        let upto = match is_last {
            true => Cow::Borrowed(whole),
            false => Cow::Owned(self.render(escaped, i + 1, false)?.0),
        };
        let prompt = match &prompt {
            Some((prompt, _)) => prompt,
            None => &upto[..self.first_start(escaped, &upto)],
        };
        let mut span = self.between(prompt, &upto, whole);
        if let (Err(_), Some(marks)) = (&span, self.traits.ignored) {
            let [prompt, upto, whole] =
                [prompt, &upto, whole].map(|text| Stripped::of(text, marks));
            let found = self.between(&prompt.text, &upto.text, &whole.text);
            span = found.map(|span| whole.end_of(&prompt)..whole.original_offset(span.end));
        }
        Ok(span.and_then(|span| match whole[span.clone()].contains(&escaped.reasoning[i]) {
            true => Ok(span),
            false => Err(WITHOUT_REASONING),
        }))
    }

    /// Returns the span of `whole` from the end of `prompt` to the end of `upto`, or why it has none.
    fn between(&self, prompt: &str, upto: &str, whole: &str) -> Result<Range<usize>, &'static str> {
        if !whole.starts_with(prompt) {
            return Err("the text before it is rendered differently in a prompt");
        }
        // Some templates end every text with EOS instead of every turn.
        let without_eos = self.eos_token.as_deref().and_then(|eos| upto.strip_suffix(eos));
        let upto = without_eos.filter(|_| !whole.starts_with(upto)).unwrap_or(upto);
        if !whole.starts_with(upto) {
            return Err("it is rendered differently once later messages follow");
        }
        if upto.len() <= prompt.len() {
            return Err("the template drops it");
        }
        Ok(prompt.len()..upto.len())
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
        let [opened, plain] =
            [true, false].map(|opened| self.program.render(escaped.context(1, opened)));
        Some(opened.ok()?.strip_prefix(plain.ok()?.as_str())?.to_owned())
    }

    /// Renders the first `count` messages and returns the text and the spans marked in it.
    pub(super) fn render(
        &self,
        escaped: &EscapedConversation,
        count: usize,
        add_generation_prompt: bool,
    ) -> Result<(String, Vec<Range<usize>>)> {
        let text = self.program.render(escaped.context(count, add_generation_prompt))?;
        Ok(escaped.take_marks(text))
    }
}
