//! Log-probabilities in the three shapes of the API.

use std::fmt::Write as _;
use std::sync::Arc;

use fleetune_model::decode::Token;
use serde_json::{Map, Value, json};

use super::choice::Piece;
use super::json::Json;
use crate::error::ApiError;
use crate::request::Format;
use crate::text::Codec;
use crate::tokens::PackedTokens;

/// OpenAI's value for a token that cannot occur. JSON has no infinity.
const IMPOSSIBLE: f32 = -9999.0;

fn number(logprob: f32) -> Value {
    logprob.max(IMPOSSIBLE).into()
}

/// Returns the shape of the chat route.
pub(super) fn of_chat(piece: &Piece, format: &Format, codec: &Arc<Codec>) -> Json {
    let codec = codec.clone();
    let by_id = format.names_tokens_by_id;
    let entry = move |id, logprob| {
        let bytes = codec.bytes(id)?;
        Ok(
            json!({"token": token_name(id, &bytes, by_id), "logprob": number(logprob), "bytes": bytes}),
        )
    };
    let with_top = move |(token, _): (Token, usize)| {
        let mut own = entry(token.id, token.logprob.unwrap_or(IMPOSSIBLE))?;
        let top = token.top.iter().map(|(id, logprob)| entry(*id, *logprob));
        own["top_logprobs"] = top.collect::<Result<_, ApiError>>()?;
        Ok(own)
    };
    Json::from(json!({})).with("content", Json::list(piece.tokens.iter().map(with_top)))
}

/// Returns the shape of the completions route. A token is always among its `count` alternatives
/// or added to them. The first token of a prompt has null.
pub(super) fn of_completion(
    piece: &Piece,
    count: usize,
    format: &Format,
    codec: &Arc<Codec>,
) -> Json {
    let codec = codec.clone();
    let by_id = format.names_tokens_by_id;
    let all = || piece.echoed.iter().chain(piece.tokens.iter());
    let text = move |id| codec.bytes(id).map(|bytes| token_name(id, &bytes, by_id));
    let texts = all().map(|(token, _)| token.id).map(text.clone());
    let top = move |(token, _): (Token, usize)| {
        let mut top = Map::new();
        for (id, logprob) in alternatives(&token, count) {
            top.entry(text(id)?).or_insert(number(logprob));
        }
        Ok(Value::from(token.logprob.map(|_| top)))
    };
    let own = all().map(|(token, _)| Ok(Value::from(token.logprob.map(number))));
    Json::from(json!({}))
        .with("tokens", Json::list(texts.map(|text| text.map(Value::from))))
        .with("token_logprobs", Json::list(own))
        .with("top_logprobs", Json::list(all().map(top)))
        .with("text_offset", Json::list(all().map(|(_, offset)| Ok(Value::from(offset)))))
}

/// Returns vLLM's `prompt_logprobs`, from the tokens after the first. A token that is not among its
/// alternatives has no rank.
pub(super) fn of_prompt(tokens: &PackedTokens, count: usize, codec: &Arc<Codec>) -> Json {
    let codec = codec.clone();
    let position = move |(token, _): (Token, usize)| {
        let entry = |(id, logprob): (u32, f32)| {
            let rank = token.top.iter().position(|(other, _)| *other == id).map(|at| at + 1);
            let text = token_text(&codec.bytes(id)?);
            Ok((
                id.to_string(),
                json!({"logprob": number(logprob), "rank": rank, "decoded_token": text}),
            ))
        };
        alternatives(&token, count).map(entry).collect::<Result<Value, ApiError>>()
    };
    Json::list([Ok(Value::Null)].into_iter().chain(tokens.iter().map(position)))
}

/// Iterates over the `count` most likely tokens, and then the token itself.
fn alternatives(token: &Token, count: usize) -> impl Iterator<Item = (u32, f32)> {
    token.top.iter().copied().take(count).chain(token.logprob.map(|logprob| (token.id, logprob)))
}

/// Returns the text of a token, or its id in vLLM's spelling.
fn token_name(id: u32, bytes: &[u8], by_id: bool) -> String {
    if by_id { format!("token_id:{id}") } else { token_text(bytes) }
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
