//! Requests for the scores of a reward model: prompts that get no tokens.

use axum::http::StatusCode;
use fleetune_data::PromptEnd;
use fleetune_spec::Endpoint;

use super::fields::{Fields, wrong};
use crate::error::ApiError;

/// Fields that only apply to generated text or to embeddings.
const UNSUPPORTED: [&str; 9] = [
    "n",
    "stream",
    "echo",
    "logprobs",
    "prompt_logprobs",
    "max_tokens",
    "max_completion_tokens",
    "response_format",
    "dimensions",
];

/// Shape of scores.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scoring {
    pub(crate) is_classification: bool,
    pub(crate) has_sigmoid: bool,
    /// Whether the input is a conversation.
    pub(super) is_chat: bool,
    /// End of the conversation, unless the request says otherwise. Training scores whole turns.
    pub(super) end: Option<PromptEnd>,
}

impl Scoring {
    /// Reads the fields that only the routes for scores have; `None` on other routes.
    pub(super) fn read(endpoint: Endpoint, fields: &mut Fields) -> Result<Option<Self>, ApiError> {
        if !matches!(endpoint, Endpoint::Scores | Endpoint::Classify) {
            return Ok(None);
        }
        if let Some(name) =
            UNSUPPORTED.into_iter().find(|it| fields.value(it).is_some_and(|it| it != false))
        {
            let why = format!("`{name}` does not apply to scores; leave it out");
            return Err(
                ApiError::new(StatusCode::BAD_REQUEST, "unsupported_parameter", why).param(name)
            );
        }
        let is_classification = endpoint == Endpoint::Classify;
        let has_sigmoid = is_classification || fields.has("task");
        let has_sigmoid =
            fields.flag("use_activation")?.or(fields.flag("activation")?).unwrap_or(has_sigmoid);
        for (name, only) in [("task", "classify"), ("encoding_format", "float")] {
            if let Some(other) = fields.value(name).filter(|it| it != only) {
                return Err(wrong(name, &other, only));
            }
        }
        let is_chat = fields.has("messages");
        if is_chat == fields.has("input") {
            return Err(ApiError::invalid("input", "expected either `input` or `messages`"));
        }
        let end = (!fields.has("add_generation_prompt")).then_some(PromptEnd::LastTurn);
        Ok(Some(Self { is_classification, has_sigmoid, is_chat, end }))
    }
}
