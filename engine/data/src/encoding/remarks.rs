//! Remarks on rows that are trained on, but perhaps not as their author meant.

use std::mem::discriminant;

use super::truncation::ImageLength;

/// A remark on one row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Remark {
    /// A message has the text of this control token.
    Spelled(String),
    /// The chat template does not write this beginning of the tokenizer's texts.
    WithoutBos(String),
    /// A preference lost the end of an answer.
    AnswerCut,
    /// A preference lost the beginning of its prompt.
    PromptCut,
    /// A prompt is shortened to this number of tokens.
    Shortened(usize),
    /// A row is left out for its length, although its answer would fit.
    PromptTooLong,
    /// A row with images is left out for its length.
    TooLongWithImages(ImageLength),
    /// A row is the beginning of a chat, up to an answer that the template would rewrite.
    EarlierTurn,
    /// A prompt is plain text, though the model has a chat template.
    WithoutTemplate,
    /// A prompt of plain text ends in other tokens before its answer than alone.
    Seam,
    /// The chat template writes no special token after the last message.
    WithoutEnd,
    /// A generated answer was cut off.
    Unended,
}

/// For each kind of remark the first one, its place, and the number of rows.
#[derive(Debug, Default)]
pub(crate) struct Remarks(Vec<(Remark, String, u64)>);

impl Remarks {
    /// Counts the remarks on one line of a file, each kind once.
    pub(crate) fn count(&mut self, remarks: &[Remark], place: &str) {
        for (i, remark) in remarks.iter().enumerate() {
            let same = |other: &Remark| discriminant(other) == discriminant(remark);
            if remarks[..i].iter().any(same) {
                continue;
            }
            match self.0.iter_mut().find(|(first, ..)| same(first)) {
                Some((.., rows)) => *rows += 1,
                None => self.0.push((remark.clone(), place.to_owned(), 1)),
            }
        }
    }

    /// Returns the length of the first row with images that was left out for it.
    pub(crate) fn dropped_with_images(&self) -> Option<ImageLength> {
        self.0.iter().find_map(|(remark, ..)| match remark {
            Remark::TooLongWithImages(length) => Some(*length),
            _ => None,
        })
    }

    /// Returns a note for the user on each kind.
    pub(crate) fn notes(self) -> impl Iterator<Item = String> {
        self.0.into_iter().map(|(remark, place, rows)| {
            const LONGER: &str = "raise `max_length`, or choose `over_length: drop`";
            let (what, remedy) = match remark {
                Remark::Spelled(token) => (
                    format!("a message has a control token such as `{token}`, which is spelled out as text"),
                    "remove it, or give rendered rows as `text`, or as texts in `prompt` and its answers; \
                     `add_special_tokens` allows one that marks no turn, end or image",
                ),
                Remark::WithoutBos(token) => (
                    format!("the chat template leaves out `{token}`, which begins the tokenizer's texts"),
                    "llama.cpp adds it to every prompt, so use a template that writes it if the result is to run there",
                ),
                Remark::AnswerCut => ("`max_length` cuts off the end of an answer".into(), LONGER),
                Remark::PromptCut => ("`max_length` cuts off the beginning of the prompt".into(), LONGER),
                Remark::Shortened(tokens) => (
                    format!("the prompt is shortened to {tokens} tokens"),
                    "its longest texts lose their middle",
                ),
                Remark::PromptTooLong => (
                    "the prompt is so long that the row is left out".into(),
                    "to keep rows of text, set `shorten_prompts_to` so that prompt and answer fit",
                ),
                Remark::TooLongWithImages(length) => (
                    format!("the row has images and is left out for its length, such as {length}; {}", length.remedy()),
                    "`shorten_prompts_to` shortens only the text, and no truncation cuts or drops an image",
                ),
                Remark::EarlierTurn => (
                    "an earlier answer of a chat is learned in a row of its own".into(),
                    "the chat template rewrites it once later messages follow",
                ),
                Remark::WithoutEnd => (
                    "the conversation ends without a special token, so the model does not learn to stop there".into(),
                    "end the last turn with {{ eos_token }} in the chat template",
                ),
                Remark::Unended => (
                    "`finish_reason` is length, so the cut-off answer is learned without an end \
                     token".into(),
                    "generate with a higher `max_completion_length` for whole answers",
                ),
                Remark::Seam => (
                    "the end of the prompt is tokenised differently in training than at inference".into(),
                    "move the white space from the end of the prompt to the start of the answer",
                ),
                Remark::WithoutTemplate => (
                    "the prompt is plain text, to which the model's chat template is not applied".into(),
                    "to apply the template, set `prompt_style: chat`, give messages, or name its \
                     column in `dataset_columns: {instruction: NAME}`",
                ),
            };
            let rows = if rows == 1 { "1 row".to_owned() } else { format!("{rows} rows") };
            format!("in {rows}, {what} (first: {place}); {remedy}")
        })
    }
}
