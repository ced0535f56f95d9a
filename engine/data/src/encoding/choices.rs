//! Rows whose likelihoods choose among the answers to one question.
//!
//! Each answer has the tokens that training gives it. Only the answer has labels, and not the marks
//! that a template writes before it, such as an empty thought.

use std::ops::Range;

use super::seam;
use super::text::TextEncoder;
use crate::Result;
use crate::batch::{Row, TokenRow};
use crate::chat::conversation::{Conversation, Message, Role};
use crate::chat::expansion::Expansions;
use crate::chat::question::Question;
use crate::chat::template::{ChatTemplate, PromptEnd, Rendered, Rendering};

/// Two answers. Their conversations differ only where the template puts an answer.
const PROBES: [&str; 2] = ["a", "0"];

/// Form that all answers to a question share.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AnswerForm {
    /// White space before an answer.
    pub before: String,
    /// White space between an answer and its end.
    pub after: String,
    /// Whether the end of an answer has labels too, up to the token at which a model stops.
    pub has_end: bool,
}

impl TextEncoder {
    /// Returns a row for each of the `answers` to a shaped question.
    ///
    /// # Errors
    /// A conversation that the template refuses, or an end without a token for it.
    pub fn choices(
        &self,
        question: &Question,
        answers: &[String],
        form: &AnswerForm,
    ) -> Result<Vec<TokenRow>> {
        if let (Question::Chat(asked), Some(template)) = (question, self.template()) {
            return self.replies(template, asked, answers, form);
        }
        let after = if form.has_end { form.after.as_str() } else { "" };
        let row = |answer: &String| {
            let mut row =
                self.continuation(question, &format!("{}{answer}{after}", form.before))?;
            if form.has_end {
                let (eos, Row { input_ids, labels }) = (self.eos_id()?, row.holder_mut());
                input_ids.push(eos);
                labels.push(eos.into());
            }
            Ok(row)
        };
        answers.iter().map(row).collect()
    }

    fn replies(
        &self,
        template: &ChatTemplate,
        asked: &Conversation,
        answers: &[String],
        form: &AnswerForm,
    ) -> Result<Vec<TokenRow>> {
        let texts = PROBES.into_iter().chain(answers.iter().map(String::as_str));
        let whole = texts.map(|text| {
            (answered(asked, &format!("{}{text}{}", form.before, form.after)), Rendering::Unchecked)
        });
        let prompt = (asked.clone(), Rendering::Prompt(PromptEnd::of_row(asked)));
        let mut all = Vec::new();
        for rendered in
            template.render_all([prompt].into_iter().chain(whole).collect(), Some(&self.tokenizer))
        {
            let mut rendered = rendered?;
            let images = Expansions::expand(&mut rendered, &self.tokenizer)?;
            all.push((rendered, images));
        }
        let [prompt, first, second] = [0, 1, 2].map(|at| all[at].0.guarded.text.as_bytes());
        let before = common_bytes(first.iter(), second.iter());
        let after = common_bytes(first[before..].iter().rev(), second[before..].iter().rev());
        let seam = common_bytes(prompt.iter(), first[..before].iter());
        let row = |(rendered, images): &(Rendered, Expansions)| {
            let answer = before..rendered.guarded.text.len().saturating_sub(after);
            self.reply(rendered, images, (seam, answer), form.has_end)
        };
        all[1 + PROBES.len()..].iter().map(row).collect()
    }

    /// Tokenises a conversation whose prompt ends at the byte `seam`, up to the bytes of its `answer`
    /// or to their end.
    fn reply(
        &self,
        rendered: &Rendered,
        images: &Expansions,
        (seam, answer): (usize, Range<usize>),
        has_end: bool,
    ) -> Result<TokenRow> {
        let mut encoded = self.tokenizer.encode_guarded(&rendered.guarded)?;
        seam::mend(&mut encoded, seam, &self.tokenizer)?;
        let mut tokens = encoded.tokens_of(&answer);
        if has_end {
            let rest = &encoded.ids[tokens.end..];
            let stop = rest.iter().position(|id| self.tokenizer.is_control(*id));
            tokens.end += stop.map_or(rest.len(), |at| at + 1);
        }
        let images = images.locate(&encoded, &self.tokenizer)?;
        encoded.ids.truncate(tokens.end);
        Ok(images.map(|()| Row::labelled(encoded.ids, |at| at >= tokens.start)))
    }
}

/// Returns the conversation with an answer, which continues a last message of the assistant.
fn answered(asked: &Conversation, text: &str) -> Conversation {
    let mut whole = asked.clone();
    match whole.messages.last_mut() {
        Some(last) if last.role == Role::Assistant => last.surround("", text),
        _ => whole.messages.push(Message::new(Role::Assistant, text)),
    }
    whole
}

fn common_bytes<'a>(
    first: impl Iterator<Item = &'a u8>,
    second: impl Iterator<Item = &'a u8>,
) -> usize {
    first.zip(second).take_while(|(a, b)| a == b).count()
}
