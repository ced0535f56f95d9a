//! `shorten_prompts_to`: the search for the longest texts with which a row's prompt fits.
//!
//! Training, evaluation and generation all shorten their rows through [`read`]. The search sees only the
//! prompt, so a row gets the same one with any answer, or without one.

use fleetune_spec::recipe::RowLayout;
use serde_json::{Map, Value};

use super::text::TextEncoder;
use crate::chat::conversation::{Message, Role};
use crate::chat::images::has_image;
use crate::chat::question::Question;
use crate::chat::template::PromptEnd;
use crate::chat::tokenizer::Tokenizer;
use crate::format::{Cut, Parser, Purpose, Sample, Uses};
use crate::rows::bytes_of;

// Saved results rely on these numbers: others would give their rows other prompts.

/// Texts of up to this size are never cut, so that codes and names stay.
const TEXT_BYTES_MIN: usize = 32;
/// Bytes of a text that are tried first for each token of the limit. Most texts have fewer.
const BYTES_PER_TOKEN: usize = 8;
/// The search ends once at most one token in this many is unused.
const TOKENS_PER_UNUSED: usize = 64;
/// Steps that assume tokens to grow evenly with bytes. Later ones bisect.
const INTERPOLATIONS: usize = 4;

/// Returns the limit of a layout's prompts in tokens, if it has one.
pub(super) fn tokens_max_of(layout: &RowLayout) -> Option<usize> {
    let tokens = layout.shorten_prompts_to.filter(|tokens| *tokens > 0)?;
    Some(tokens.min(u64::from(u32::MAX)) as usize)
}

/// Reads a row as [`Parser::read`] does, with its prompt shortened if that is too long and can be made
/// to fit. [`Parser::cut`] then says whether it was.
pub(super) fn read(
    shortener: Option<&Shortener>,
    parser: &mut Parser,
    row: Map<String, Value>,
    purpose: Purpose,
    unread: &mut dyn FnMut(&str),
) -> Result<Uses, String> {
    let found = shortener.map_or(Ok(None), |it| it.cut(parser, &row, purpose));
    parser.cut = found.clone().unwrap_or_default();
    // Even an invalid row shows the parser the format of its file.
    let uses = parser.read(row, purpose, unread)?;
    found.map(|_| uses)
}

/// Returns whether [`read`] renders any template.
pub(super) fn renders(shortener: Option<&Shortener>, parser: &Parser) -> bool {
    shortener.is_some_and(|it| it.encoder.template().is_some()) || parser.has_templates()
}

/// Limit of prompts, with the tokenizer that counts.
#[derive(Clone, Debug)]
pub(super) struct Shortener {
    encoder: TextEncoder,
    pub(super) tokens_max: usize,
}

/// Size of a prompt whose texts are cut to `bytes_max`.
#[derive(Clone, Copy, Debug)]
struct Trial {
    bytes_max: usize,
    tokens: usize,
}

impl Shortener {
    pub(super) fn new(tokenizer: &Tokenizer, tokens_max: usize) -> crate::Result<Self> {
        Ok(Self { encoder: TextEncoder::of_prompts(tokenizer)?, tokens_max })
    }

    /// Returns the limit of a text in the search's first trial.
    fn first_bytes_max(&self) -> usize {
        (self.tokens_max * BYTES_PER_TOKEN).max(TEXT_BYTES_MIN)
    }

    /// Returns whether that trial would cut no cell of a row. Only such a row may be tokenised whole.
    pub(super) fn tries_whole(&self, row: &Map<String, Value>) -> bool {
        row.values().all(|cell| bytes_of(cell) <= self.first_bytes_max())
    }

    /// Returns `None` if the prompt fits whole, or with no cut.
    fn cut(
        &self,
        parser: &Parser,
        row: &Map<String, Value>,
        purpose: Purpose,
    ) -> Result<Option<Cut>, String> {
        let has_images = row.values().any(has_image);
        let measure = |bytes_max: usize| -> Result<Trial, String> {
            let mut parser = parser.clone();
            parser.cut = Some(Cut { bytes_max, has_images });
            let uses = parser.read(row.clone(), purpose, &mut |_| {})?;
            let Some(question) = question_of(uses) else {
                return Ok(Trial { bytes_max, tokens: 0 });
            };
            // No text of the prompt is longer than the prompt.
            let bytes_max = bytes_max.min(question.text_bytes());
            Ok(Trial { bytes_max, tokens: self.tokens(&question)? })
        };
        // A cell of megabytes is never tokenised whole, because the limit grows only while it fits.
        let cell_bytes = row.values().map(bytes_of).max().unwrap_or(0);
        let mut bytes_max = self.first_bytes_max();
        let mut long = measure(bytes_max)?;
        while long.tokens <= self.tokens_max {
            if bytes_max >= cell_bytes {
                return Ok(None);
            }
            bytes_max *= 2;
            long = measure(bytes_max)?;
        }
        let mut short = Trial { bytes_max: TEXT_BYTES_MIN, ..measure(TEXT_BYTES_MIN)? };
        if short.tokens > self.tokens_max {
            return Ok(None);
        }
        let unused = self.tokens_max / TOKENS_PER_UNUSED;
        let mut steps = 0;
        while short.tokens + unused < self.tokens_max && short.bytes_max + 1 < long.bytes_max {
            let bytes = long.bytes_max - short.bytes_max;
            let more = if steps < INTERPOLATIONS {
                let missing = self.tokens_max - unused / 2 - short.tokens;
                bytes.saturating_mul(missing) / (long.tokens - short.tokens)
            } else {
                bytes / 2
            };
            let bytes_max = short.bytes_max + more.clamp(1, bytes - 1);
            let trial = Trial { bytes_max, ..measure(bytes_max)? };
            if trial.tokens <= self.tokens_max {
                short = trial;
            } else {
                long = trial;
            }
            steps += 1;
        }
        Ok(Some(Cut { bytes_max: short.bytes_max, has_images }))
    }

    /// Counts the tokens of a prompt, or the bytes of one that is far too long.
    fn tokens(&self, question: &Question) -> Result<usize, String> {
        let bytes = question.text_bytes();
        // Normalisation can shrink a text, but never to less than a quarter.
        if bytes > self.tokens_max * self.encoder.tokenizer.token_bytes_max().max(1) * 4 {
            return Ok(bytes);
        }
        let end = match question {
            Question::Chat(conversation) => PromptEnd::of_row(conversation),
            Question::Text(_) | Question::Literal(_) => PromptEnd::NewTurn,
        };
        let tokens = self.encoder.prompt(question, end).map_err(|error| error.to_string())?;
        Ok(tokens.len())
    }
}

/// Returns the part of a row before its answer. Bare text and token ids have none.
fn question_of(uses: Uses) -> Option<Question> {
    let line = uses.into_line()?;
    match line.samples.into_iter().next()? {
        Sample::Prompt(question) => Some(question),
        Sample::Text { prompt, .. } | Sample::Literal { prompt, is_written: true, .. } => {
            Some(Question::Text(prompt))
        }
        Sample::Literal { prompt, .. } => Some(Question::Literal(prompt)),
        Sample::Chat { mut conversation, completion_from } => {
            let asks = |turns: &[Message]| turns.iter().any(|turn| turn.role == Role::User);
            // The completion of Alpaca's columns begins before their question.
            let end = match completion_from {
                Some(from) if asks(&conversation.messages[..from]) => from,
                _ => conversation.assistant_turns().last()?,
            };
            conversation.messages.truncate(end);
            asks(&conversation.messages).then_some(Question::Chat(conversation))
        }
        Sample::Plain(_) | Sample::Tokens(_) | Sample::Answered(_) => None,
    }
}
