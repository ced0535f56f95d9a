//! Rows of a file that are read whole, although `shorten_prompts_to` may cut them.
//!
//! Most rows are short, which their tokens show anyway. Only the others are read again.

use std::sync::Arc;

use serde_json::{Map, Value};

use super::encode::EncodedSample;
use super::prompt_id::{PromptId, with_trimmed_cells};
use super::shorten::{Shortener, read};
use crate::chat::conversation::Role;
use crate::chat::template::sandbox;
use crate::format::checks::Finding;
use crate::format::is_cut;
use crate::format::{Line, Parser, Purpose, Sample};

/// Tokens that a chat template may write only before an answer that is still to come, such as `<think>`.
const OPENING_TOKENS_MAX: usize = 8;

/// Returns the prompt of a row without the white space around its cells, if the row has such space.
pub(super) fn trimmed_prompt(
    shortener: Option<&Shortener>,
    parser: &Parser,
    row: &Map<String, Value>,
    purpose: Purpose,
) -> Option<PromptId> {
    let row = parser.rules.settings().mends_rows.then(|| with_trimmed_cells(row))??;
    // A copy of the parser reads the row, so that the notes count each row once.
    let line = read(shortener, &mut parser.clone(), row, purpose, &mut |_| {}).ok()?.into_line()?;
    let sample = line.samples.first()?;
    Some(PromptId::unlisted(sample).unwrap_or_else(|| PromptId::of(sample)))
}

/// A row that was read whole, and whose prompt may be too long.
pub(crate) struct Unmeasured {
    pub(super) shortener: Arc<Shortener>,
    /// A parser in the state in which it has read the row.
    pub(super) parser: Arc<Parser>,
    /// The parser before any row.
    pub(super) unused_parser: Arc<Parser>,
    pub(super) row: Map<String, Value>,
    pub(super) purpose: Purpose,
    /// See [`may_outgrow`].
    pub(super) may_outgrow: bool,
}

impl Unmeasured {
    /// Returns whether the tokens of the whole row's `first` sample show that its prompt fits.
    pub(super) fn surely_fits(&self, first: &EncodedSample) -> bool {
        let tokens = first.row.input_ids.len() + OPENING_TOKENS_MAX;
        tokens <= self.shortener.tokens_max && !first.is_cut && !self.may_outgrow
    }

    /// Reads the row again, with its prompt shortened if that is too long.
    pub(super) fn measured(self) -> Result<Measured, String> {
        let Self { shortener, parser, unused_parser, row, purpose, .. } = self;
        sandbox::host(move || {
            let trimmed = trimmed_prompt(Some(&shortener), &unused_parser, &row, purpose);
            let mut parser = Parser::clone(&parser);
            let uses = read(Some(&shortener), &mut parser, row, purpose, &mut |_| {})?;
            let short = uses.into_line().filter(|_| parser.cut.is_some());
            Ok(Measured { short, trimmed, findings: parser.findings })
        })?
    }
}

/// Result of the second reading of a row.
pub(super) struct Measured {
    /// The line with a shortened prompt; `None` if the row stays whole.
    pub(super) short: Option<Line>,
    /// See [`trimmed_prompt`].
    pub(super) trimmed: Option<PromptId>,
    pub(super) findings: Vec<Finding>,
}

/// Returns whether the prompt of a sample may have more tokens than the whole. The template of gpt-oss, for
/// example, drops the reasoning before a tool's result once the final answer follows.
pub(super) fn may_outgrow(sample: &Sample) -> bool {
    let Sample::Chat { conversation, .. } = sample else { return false };
    conversation.messages.iter().any(|it| it.role == Role::Tool)
}

/// Returns whether a cut may make the two sides of a pair equal, which decides whether the row is used. For
/// example, two whole conversations may differ only in the middle of their questions.
pub(super) fn may_become_tie(line: &Line) -> bool {
    let has_cut_text = |sample: &Sample| match sample {
        Sample::Chat { conversation, completion_from } => {
            let mut answer = conversation.messages.iter().skip(completion_from.unwrap_or(0));
            answer.any(|it| is_cut(it.role))
        }
        _ => false,
    };
    line.samples.len() > 1 && line.samples.iter().any(has_cut_text)
}
