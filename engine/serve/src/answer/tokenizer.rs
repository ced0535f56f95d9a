//! Answers of a model's tokenizer, in vLLM's shapes.

use fleetune_spec::limits::REQUEST_TEXT_BYTES_MAX;
use serde_json::{Value, json};

use super::json::Json;
use crate::chat_prompt::chat_prompt;
use crate::error::ApiError;
use crate::prompt::Tokenised;
use crate::request::{Input, TokenQuery};
use crate::text::Codec;

/// Answers a query, and returns the memory of the answer too. A text may be longer than the context,
/// because clients divide it by its tokens.
pub(crate) fn ask_tokenizer(
    query: TokenQuery,
    input: Input,
    codec: &Codec,
    context_tokens: usize,
) -> Result<(Json, usize), ApiError> {
    let tokens = match input {
        Input::Chat(mut chat) => chat_prompt(&mut chat, "messages", codec, context_tokens)?.0,
        Input::Completion(mut one) => {
            Tokenised::of(one.prompts.swap_remove(0), one.add_special_tokens, codec)?.tokens
        }
    };
    let ids = tokens.into_holder();
    let tokenizer = codec.text.tokenizer();
    let answer = match query {
        TokenQuery::Tokenize { with_texts } => {
            let texts =
                with_texts.then(|| Vec::from_iter(ids.iter().map(|id| tokenizer.token(*id))));
            json!({"count": ids.len(), "max_model_len": context_tokens, "tokens": ids, "token_strs": texts})
        }
        TokenQuery::Detokenize => json!({"prompt": text_of(&ids, codec)?}),
        TokenQuery::Info => info(codec, context_tokens)?,
    };
    let text = answer.to_string();
    let bytes = text.capacity() + text.len();
    Ok((Json::Text(text), bytes))
}

fn text_of(ids: &[u32], codec: &Codec) -> Result<String, ApiError> {
    let (tokenizer, mut bytes) = (codec.text.tokenizer(), 0);
    for id in ids {
        let unknown = || format!("`tokens` has {id}, which is not in the model's vocabulary");
        bytes += tokenizer.token(*id).ok_or_else(|| ApiError::invalid("tokens", unknown()))?.len();
        if bytes > REQUEST_TEXT_BYTES_MAX {
            let why = format!(
                "the text has more than {} MiB; send fewer tokens",
                REQUEST_TEXT_BYTES_MAX >> 20
            );
            return Err(ApiError::invalid("tokens", why));
        }
    }
    tokenizer.decode(ids).map_err(ApiError::internal)
}

fn info(codec: &Codec, context_tokens: usize) -> Result<Value, ApiError> {
    let tokenizer = codec.text.format().portable_tokenizer().map_err(ApiError::internal)?;
    let mut info = json!({
        "tokenizer_class": "PreTrainedTokenizerFast",
        "model_max_length": context_tokens,
        "add_bos_token": !tokenizer.prefix_ids().is_empty(),
        "chat_template": tokenizer.chat_template().map(|(source, _)| source),
    });
    for role in ["bos_token", "eos_token", "pad_token", "unk_token"] {
        let end = codec.text.stop_ids().first().copied().filter(|_| role == "eos_token");
        info[role] = tokenizer.named(role).or(end).and_then(|id| tokenizer.token(id)).into();
    }
    Ok(info)
}
