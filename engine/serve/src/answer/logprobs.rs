//! Log-probabilities in the three shapes of the API.

use std::fmt::Write as _;

use fleetune_model::decode::Token;
use serde_json::{Map, Value, json};

use super::choice::Piece;
use crate::error::ApiError;
use crate::text::Codec;

/// OpenAI's value for a token that cannot occur. JSON has no infinity.
const IMPOSSIBLE: f32 = -9999.0;

fn number(logprob: f32) -> Value {
    logprob.max(IMPOSSIBLE).into()
}

/// Returns the shape of the chat route.
pub(super) fn of_chat(piece: &Piece, codec: &Codec) -> Result<Value, ApiError> {
    let entry = |id, logprob| {
        let bytes = codec.bytes(id)?;
        Ok(json!({"token": token_text(&bytes), "logprob": number(logprob), "bytes": bytes}))
    };
    let with_top = |(token, _): &(Token, usize)| {
        let mut own = entry(token.id, token.logprob.unwrap_or(IMPOSSIBLE))?;
        let top = token.top.iter().map(|(id, logprob)| entry(*id, *logprob));
        own["top_logprobs"] = top.collect::<Result<_, ApiError>>()?;
        Ok(own)
    };
    let content: Value = piece.tokens.iter().map(with_top).collect::<Result<_, ApiError>>()?;
    Ok(Map::from_iter([("content".to_owned(), content)]).into())
}

/// Returns the shape of the completions route. A token is always among its `count` alternatives
/// or added to them. The first token of a prompt has null.
pub(super) fn of_completion(piece: &Piece, count: usize, codec: &Codec) -> Result<Value, ApiError> {
    let text = |id| codec.bytes(id).map(|bytes| token_text(&bytes));
    let mut columns = [const { Vec::new() }; 4];
    for (token, offset) in piece.echoed.iter().chain(&piece.tokens) {
        let mut top = Map::new();
        for (id, logprob) in alternatives(token, count) {
            top.entry(text(id)?).or_insert(number(logprob));
        }
        let (own, top) = (token.logprob.map(number), token.logprob.map(|_| top));
        let row: [Value; 4] = [text(token.id)?.into(), own.into(), top.into(), (*offset).into()];
        columns.iter_mut().zip(row).for_each(|(column, value)| column.push(value));
    }
    let names = ["tokens", "token_logprobs", "top_logprobs", "text_offset"];
    Ok(names.into_iter().zip(columns).collect())
}

/// Returns vLLM's `prompt_logprobs`, from the tokens after the first. A token that is not among its
/// alternatives has no rank.
pub(super) fn of_prompt(tokens: &[Token], count: usize, codec: &Codec) -> Result<Value, ApiError> {
    let position = |token: &Token| {
        let entry = |(id, logprob): (u32, f32)| {
            let rank = token.top.iter().position(|(other, _)| *other == id).map(|at| at + 1);
            let text = token_text(&codec.bytes(id)?);
            Ok((
                id.to_string(),
                json!({"logprob": number(logprob), "rank": rank, "decoded_token": text}),
            ))
        };
        alternatives(token, count).map(entry).collect::<Result<Value, ApiError>>()
    };
    [Ok(Value::Null)].into_iter().chain(tokens.iter().map(position)).collect()
}

/// Iterates over the `count` most likely tokens, and then the token itself.
fn alternatives(token: &Token, count: usize) -> impl Iterator<Item = (u32, f32)> {
    token.top.iter().copied().take(count).chain(token.logprob.map(|logprob| (token.id, logprob)))
}

/// Returns the text of a token in log-probabilities. A part of a character is written as OpenAI
/// does, such as `bytes:\xe2\x80`, so that different tokens have different texts.
fn token_text(bytes: &[u8]) -> String {
    let escaped = || {
        bytes.iter().fold("bytes:".to_owned(), |mut text, byte| {
            // Writing to a `String` cannot fail.
            let _ = write!(text, "\\x{byte:02x}");
            text
        })
    };
    str::from_utf8(bytes).map_or_else(|_| escaped(), str::to_owned)
}
