//! Reasoning, text and tool calls of an answer, in the markup of the model's chat template.

use std::sync::Arc;

use super::function::Function;
use super::harmony::{self, HarmonyParser};
use super::reasoning::{ReasoningParser, Stage};
use super::stop::{Stop, Stops};
use super::{Parsed, ReplyParts, ToolCallParser};
use crate::Result;
use crate::chat::template::{CallSyntax, Markup, ReasoningMarks};
use crate::chat::tokenizer::Tokenizer;

/// Number of tokens at the end of a prompt that hold a mark of reasoning, even if each of its bytes is a token.
const TAIL_TOKENS: usize = 32;

/// Place in an answer at which its prompt ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyStart {
    /// At its beginning.
    Beginning,
    /// Inside its reasoning.
    Reasoning,
    /// Inside its text.
    Text,
}

impl ReplyStart {
    /// Returns the end of a prompt that [`Self::of`] needs.
    ///
    /// # Errors
    /// A token that cannot be decoded.
    pub fn tail(tokenizer: &Tokenizer, prompt: &[u32]) -> Result<String> {
        tokenizer.decode(&prompt[prompt.len().saturating_sub(TAIL_TOKENS)..])
    }

    /// Returns the place of a prompt with the end `tail`. `continued` is the text of the last message, if the answer
    /// continues it.
    #[must_use]
    pub fn of(markup: Markup, tail: &str, continued: Option<&str>) -> Self {
        let Some([open, close]) = markup.reasoning.map(ReasoningMarks::pair) else {
            return Self::Text;
        };
        match continued {
            Some(text) if text.trim_start().starts_with(open) && !text.contains(close) => {
                Self::Reasoning
            }
            _ if tail.trim_end().ends_with(open) => Self::Reasoning,
            Some(_) => Self::Text,
            None if tail.trim_end().ends_with(close) && markup.calls != CallSyntax::Harmony => {
                Self::Text
            }
            None => Self::Beginning,
        }
    }
}

/// Takes an answer apart as it arrives. The result does not depend on how the answer is divided.
#[derive(Debug)]
pub struct ReplyParser {
    parsers: Parsers,
    markup: Markup,
    /// Stop strings with a mark of reasoning, which no text after the reasoning would have.
    stops_at_marks: Stops,
    stops: Stops,
}

#[derive(Debug)]
enum Parsers {
    Marked(Option<ReasoningParser>, Option<ToolCallParser>),
    Harmony(HarmonyParser),
}

impl ReplyParser {
    /// Creates a parser that finds calls of `functions`.
    #[must_use]
    pub fn new(markup: Markup, start: ReplyStart, functions: Arc<[Function]>) -> Self {
        let (stops_at_marks, stops) = (Stops::default(), Stops::default());
        let with = |parsers| Self { parsers, markup, stops_at_marks, stops };
        if markup.calls == CallSyntax::Harmony {
            return with(Parsers::Harmony(HarmonyParser::new(
                functions,
                start != ReplyStart::Beginning,
            )));
        }
        let stage = match start {
            ReplyStart::Beginning => Stage::Before,
            ReplyStart::Reasoning => Stage::Inside,
            ReplyStart::Text => Stage::Reply,
        };
        let reasoning = markup.reasoning.map(|marks| ReasoningParser::new(marks.pair(), stage));
        let calls = (!functions.is_empty()).then(|| ToolCallParser::of(markup.calls, functions));
        with(Parsers::Marked(reasoning, calls))
    }

    /// Ends the answer at the first of `stops` from here on, and `keeps` that in its text. Reasoning
    /// is not searched, except for a stop string with one of its marks, such as `</think>`.
    pub fn stop_at(&mut self, stops: Arc<[String]>, keeps: bool) {
        let marks = Self::marks(self.markup, false);
        let marked = stops.iter().filter(|stop| marks.iter().any(|mark| stop.contains(mark)));
        self.stops_at_marks = Stops::new(marked.cloned().collect(), keeps);
        self.stops = Stops::new(stops, keeps);
    }

    /// Returns the stop string that has ended the answer. Only [`Self::finish`] may follow then.
    #[must_use]
    pub fn stopped(&self) -> Option<&str> {
        self.stop().map(|stop| stop.string.as_str())
    }

    pub(super) fn stop(&self) -> Option<&Stop> {
        self.stops.found.as_ref().or(self.stops_at_marks.found.as_ref())
    }

    /// Returns the tokens that a parser of `markup` must see, although vocabularies mark them as special.
    #[must_use]
    pub fn marks(markup: Markup, with_calls: bool) -> Vec<&'static str> {
        let mut marks = Vec::new();
        match markup.reasoning {
            Some(ReasoningMarks::Harmony) => return harmony::MARKS.into(),
            Some(ReasoningMarks::Gemma) => marks.extend(["<|channel>", "<channel|>"]),
            other => marks.extend(other.into_iter().flat_map(ReasoningMarks::pair)),
        }
        if with_calls {
            marks.extend(markup.calls.pair().into_iter().filter(|mark| !mark.is_empty()));
            marks.extend(match markup.calls {
                CallSyntax::Gemma => Some(CallSyntax::GEMMA_QUOTE),
                CallSyntax::Mistral => Some(CallSyntax::MISTRAL_ARGUMENTS),
                _ => None,
            });
        }
        marks
    }

    /// Adds a part, and returns what is now certain.
    pub fn push(&mut self, part: &str) -> ReplyParts {
        self.read(part, false)
    }

    /// Returns the rest, after the last part.
    pub fn finish(&mut self) -> ReplyParts {
        self.read("", true)
    }

    fn read(&mut self, part: &str, is_last: bool) -> ReplyParts {
        let part = self.stops_at_marks.push(part.to_owned(), is_last);
        let (reasoning, calls) = match &mut self.parsers {
            Parsers::Harmony(parser) => {
                let parts = parser.push(&part, is_last);
                return ReplyParts { content: self.stops.push(parts.content, is_last), ..parts };
            }
            Parsers::Marked(reasoning, calls) => (reasoning, calls),
        };
        let (reasoning, content) = match reasoning {
            Some(parser) => parser.push(&part, is_last),
            None => (String::new(), part),
        };
        let content = self.stops.push(content, is_last);
        let Some(parser) = calls else {
            return ReplyParts { reasoning, content, calls: Vec::new() };
        };
        let Parsed { mut content, mut calls } = parser.push(&content);
        if is_last {
            let rest = parser.finish();
            content += &rest.content;
            calls.extend(rest.calls);
        }
        ReplyParts { reasoning, content, calls }
    }
}
