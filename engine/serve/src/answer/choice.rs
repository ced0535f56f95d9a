//! One choice: events of the decoder become reasoning, text, tool calls and a reason for the end.

use std::sync::Arc;

use fleetune_data::{Characters, ReplyParser, ReplyParts, ToolCall};
use fleetune_model::decode::Token;
use fleetune_model::generate::End;
use serde_json::Value;

use crate::error::ApiError;
use crate::prompt::{Plan, Tokenised};
use crate::request::{Format, Route};
use crate::text::Codec;
use crate::tokens::PackedTokens;

/// What all choices of a request have in common.
#[derive(Clone, Copy)]
pub(super) struct Setting<'a> {
    pub(super) codec: &'a Arc<Codec>,
    pub(super) format: &'a Format,
    pub(super) plan: &'a Plan,
}

/// Part of a choice that was not sent yet. Without a stream it grows to the whole choice.
#[derive(Debug, Default)]
pub(super) struct Piece {
    pub(super) reasoning: String,
    pub(super) text: String,
    /// Calls with their indices.
    pub(super) calls: Vec<(usize, ToolCall)>,
    /// Tokens of an echoed prompt, each with the offset of its text in characters.
    pub(super) echoed: PackedTokens,
    /// Generated tokens with their offsets, which count the prompt too.
    pub(super) tokens: PackedTokens,
    pub(super) finish: Option<Finish>,
}

#[derive(Debug)]
pub(super) struct Finish {
    pub(super) reason: &'static str,
    /// The client's stop string or stop token, or null.
    pub(super) stop: Value,
}

#[derive(Debug)]
pub(super) struct Choice {
    /// Index of its prompt.
    pub(super) prompt: usize,
    /// Log-probabilities of the prompt from its second token on, if they were asked for.
    pub(super) prompt_tokens: PackedTokens,
    /// Score of the prompt by a reward model.
    pub(super) score: Option<f32>,
    pub(super) cached_tokens: usize,
    pub(super) generated_tokens: usize,
    /// Tokens up to the last one of the reasoning.
    pub(super) reasoning_tokens: usize,
    /// Set once the choice has ended.
    pub(super) finish_reason: Option<&'static str>,
    pub(super) piece: Piece,
    characters: Characters,
    parser: ReplyParser,
    calls: usize,
    /// Characters of the prompt and the answer so far; `None` before the answer begins.
    offset: Option<usize>,
    /// Stop token that was generated last.
    stop_id: Option<u32>,
}

impl Choice {
    pub(super) fn new(prompt: usize, Setting { codec, format, plan }: Setting<'_>) -> Self {
        let marks = ReplyParser::marks(plan.markup, !plan.functions.is_empty());
        Self {
            prompt,
            prompt_tokens: PackedTokens::default(),
            score: None,
            cached_tokens: 0,
            generated_tokens: 0,
            reasoning_tokens: 0,
            finish_reason: None,
            piece: Piece::default(),
            characters: Characters::new(
                codec.text.tokenizer(),
                format.skip_special_tokens.then_some(marks),
                plan.continues,
            ),
            parser: ReplyParser::new(plan.markup, plan.start, plan.functions.clone()),
            calls: 0,
            offset: None,
            stop_id: None,
        }
    }

    /// Adds a generated token. A stop string or the only permitted call ends the choice.
    pub(super) fn push(&mut self, token: &Token, setting: Setting<'_>) -> Result<(), ApiError> {
        let Setting { codec, format, plan } = setting;
        let (id, offset) = (token.id, self.begin(setting)?);
        if self.generated_tokens == format.min_tokens {
            self.parser.stop_at(format.stop.clone(), format.include_stop);
        }
        self.generated_tokens += 1;
        self.piece.tokens.push(token, offset);
        self.stop_id = plan.stop_ids.contains(&id).then_some(id);
        if self.stop_id.is_some() && !format.include_stop {
            return Ok(());
        }
        let text = self.characters.push(codec.text.tokenizer(), id).map_err(ApiError::internal)?;
        self.offset = Some(offset + text.chars().count());
        self.scan(&text, setting);
        Ok(())
    }

    /// Ends the choice after its last token.
    pub(super) fn end(&mut self, end: End, setting: Setting<'_>) -> Result<(), ApiError> {
        self.begin(setting)?;
        let rest = self.characters.finish();
        self.scan(&rest, setting);
        if self.finish_reason.is_none() {
            let of_client = self.stop_id.filter(|id| !setting.codec.text.stop_ids().contains(id));
            self.finish(end, of_client, setting);
        }
        Ok(())
    }

    /// Echoes the prompt, once. Returns the offset of the next token.
    fn begin(&mut self, Setting { codec, format, plan }: Setting<'_>) -> Result<usize, ApiError> {
        if let Some(offset) = self.offset {
            return Ok(offset);
        }
        if format.route != Route::Completions || !(format.echo || format.logprobs.is_some()) {
            return Ok(*self.offset.insert(0));
        }
        let prompt = &plan.prompts[self.prompt];
        let (text, offsets) = spell(prompt, codec)?;
        if format.echo {
            let first =
                Token { id: prompt.tokens.ids()[0], logprob: None, top: Vec::new(), entropy: None };
            let tokens =
                [first].into_iter().chain(self.prompt_tokens.iter().map(|(token, _)| token));
            self.piece.echoed = tokens.zip(offsets).collect();
            self.piece.text.push_str(&text);
        }
        Ok(*self.offset.insert(text.chars().count()))
    }

    /// Passes new text through the parser.
    fn scan(&mut self, text: &str, setting: Setting<'_>) {
        let reply = self.parser.push(text);
        self.add(reply, setting);
        if self.parser.stopped().is_some() || (self.calls > 0 && !setting.plan.several_calls) {
            self.finish(End::Stop, None, setting);
        }
    }

    fn add(&mut self, ReplyParts { reasoning, content, calls }: ReplyParts, setting: Setting<'_>) {
        if !reasoning.is_empty() {
            self.reasoning_tokens = self.generated_tokens;
            self.piece.reasoning.push_str(&reasoning);
        }
        if !setting.plan.must_call {
            self.piece.text.push_str(&content);
        }
        for call in calls {
            if self.calls == 0 || setting.plan.several_calls {
                self.piece.calls.push((self.calls, call));
                self.calls += 1;
            }
        }
    }

    fn finish(&mut self, end: End, stop_id: Option<u32>, setting: Setting<'_>) {
        let rest = self.parser.finish();
        self.add(rest, setting);
        let (end, stop) = match self.parser.stopped() {
            Some(stop) => (End::Stop, stop.into()),
            None => (end, stop_id.into()),
        };
        let reason = match end {
            End::Length => "length",
            End::Stop if self.calls > 0 => "tool_calls",
            End::Stop => "stop",
        };
        self.finish_reason = Some(reason);
        self.piece.finish = Some(Finish { reason, stop });
    }
}

/// Returns the text of a prompt, and the offset of each token in it in characters.
fn spell(prompt: &Tokenised, codec: &Codec) -> Result<(String, Vec<usize>), ApiError> {
    let mut characters = Characters::new(codec.text.tokenizer(), None, false);
    let mut text = String::new();
    let mut offsets = vec![0; prompt.tokens.added()];
    let mut offset = 0;
    for id in &prompt.tokens.ids()[prompt.tokens.added()..] {
        offsets.push(offset);
        let part = characters.push(codec.text.tokenizer(), *id).map_err(ApiError::internal)?;
        offset += part.chars().count();
        text.push_str(&part);
    }
    Ok((prompt.text.clone().unwrap_or(text + &characters.finish()), offsets))
}
