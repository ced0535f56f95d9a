//! Requests of the completions and chat routes, parsed and checked. Nothing here needs a tokenizer.

mod chat;
mod completion;
mod fields;
mod sampling;

use std::sync::Arc;

use axum::http::StatusCode;
use fleetune_model::decode::Sampling;
use serde::Deserialize;
use serde_json::{Map, Value, json};

pub(crate) use chat::Chat;
pub(crate) use completion::{Completion, Prompt};
pub(crate) use fields::Fields;
pub(crate) use sampling::default_sampling;

use self::fields::wrong;
use crate::error::ApiError;

/// Size of the largest body of a request.
pub const BODY_BYTES_MAX: usize = 4 << 20;
const CHOICES_MAX: usize = 128;
const TOP_LOGPROBS_MAX: usize = 20;
const STOPS_MAX: usize = 64;
const STOP_BYTES_MAX: usize = 1024;
/// OpenAI's default of `max_tokens` for completions.
const COMPLETION_TOKENS_DEFAULT: usize = 16;

/// Fields of OpenAI and of other servers that would change the answer, each with what to do
/// instead.
const UNSUPPORTED: [(&str, &str); 18] = [
    ("suffix", "put the model's tokens for filling in the middle into `prompt`"),
    ("functions", "use `tools`"),
    ("function_call", "use `tool_choice`"),
    ("audio", "answers are text"),
    ("images", "only text is supported, also by multimodal models"),
    ("chat_template", "put the template into the adapter's folder as chat_template.jinja"),
    ("use_beam_search", "use `n`"),
    ("allowed_token_ids", "use `logit_bias`"),
    ("bad_words", "use `logit_bias`"),
    ("structured_outputs", "use `response_format`"),
    ("guided_json", "use `response_format`"),
    ("guided_choice", "use `response_format`"),
    ("guided_regex", "use `response_format`"),
    ("guided_grammar", "use `response_format`"),
    ("grammar", "use `response_format`"),
    ("json_schema", "use `response_format`"),
    ("lora", "name the adapter as `model`"),
    ("lora_path", "name the adapter as `model`"),
];

/// Route that generates text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// `POST /v1/completions`.
    Completions,
    /// `POST /v1/chat/completions`.
    ChatCompletions,
}

#[derive(Debug)]
pub(crate) enum Input {
    Completion(Completion),
    Chat(Chat),
}

/// Checked request.
#[derive(Debug)]
pub(crate) struct ApiRequest {
    pub(crate) model: Option<String>,
    pub(crate) input: Input,
    /// Choices for each prompt.
    pub(crate) n: usize,
    pub(crate) sampling: Sampling,
    pub(crate) max_tokens: usize,
    pub(crate) stop_token_ids: Vec<u32>,
    pub(crate) ignore_eos: bool,
    /// Number of tokens at the end of a prompt that are kept.
    pub(crate) truncate_prompt_tokens: Option<usize>,
    /// JSON Schema of the answer.
    pub(crate) schema: Option<Map<String, Value>>,
    /// Only requests with the same salt share prefixes in the KV cache.
    pub(crate) cache_salt: Option<String>,
    pub(crate) format: Format,
    /// Names of the fields that were not read.
    pub(crate) ignored: Vec<String>,
}

/// Fields that decide how tokens become the response.
#[derive(Clone, Debug)]
pub(crate) struct Format {
    pub(crate) route: Route,
    pub(crate) stream: Option<StreamOptions>,
    pub(crate) stop: Arc<[String]>,
    pub(crate) include_stop: bool,
    /// Number of tokens before which nothing stops an answer.
    pub(crate) min_tokens: usize,
    pub(crate) skip_special_tokens: bool,
    pub(crate) echo: bool,
    /// Number of alternatives beside the log-probability of each token.
    pub(crate) logprobs: Option<usize>,
    pub(crate) prompt_logprobs: Option<usize>,
    pub(crate) return_token_ids: bool,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub(crate) struct StreamOptions {
    pub(crate) include_usage: Option<bool>,
    pub(crate) continuous_usage_stats: Option<bool>,
}

impl ApiRequest {
    /// Parses a body. `fresh_seed` applies if it has no seed.
    pub(crate) fn parse(
        route: Route,
        body: &[u8],
        defaults: &Sampling,
        fresh_seed: u64,
    ) -> Result<Self, ApiError> {
        let fields = &mut Fields::parse(body)?;
        refuse_unsupported(fields)?;
        let (input, max_tokens) = match route {
            Route::Completions => {
                (Input::Completion(Completion::read(fields)?), COMPLETION_TOKENS_DEFAULT)
            }
            Route::ChatCompletions => (Input::Chat(Chat::read(fields)?), usize::MAX),
        };
        let max_tokens = fields.count("max_tokens")?.unwrap_or(max_tokens);
        let max_tokens = fields.count("max_completion_tokens")?.unwrap_or(max_tokens);
        let n = fields.within("n", 1..=CHOICES_MAX)?.unwrap_or(1);
        if let Some(best_of) = fields.value("best_of").filter(|best_of| *best_of != n) {
            return Err(wrong("best_of", &best_of, "the value of `n`"));
        }
        let format = Format::read(route, fields)?;
        if format.min_tokens > max_tokens {
            return Err(wrong("min_tokens", &format.min_tokens.into(), "at most `max_tokens`"));
        }
        let stop_token_ids: Vec<u32> =
            fields.take("stop_token_ids", "a list of token ids")?.unwrap_or_default();
        if stop_token_ids.len() > STOPS_MAX {
            let expected = format!("at most {STOPS_MAX} ids");
            return Err(wrong("stop_token_ids", &stop_token_ids.into(), &expected));
        }
        Ok(Self {
            model: fields.take("model", "a name")?.filter(|name: &String| !name.is_empty()),
            input,
            n,
            sampling: sampling::read(fields, defaults, fresh_seed)?,
            max_tokens,
            stop_token_ids,
            ignore_eos: fields.flag("ignore_eos")?.unwrap_or(false),
            truncate_prompt_tokens: fields
                .within("truncate_prompt_tokens", 1..=u32::MAX as usize)?,
            schema: schema(fields)?,
            cache_salt: fields.take("cache_salt", "a text")?,
            format,
            ignored: fields.names().map(str::to_owned).collect(),
        })
    }

    /// Returns the number of choices in the response.
    pub(crate) fn choices(&self) -> usize {
        match &self.input {
            Input::Completion(completion) => completion.prompts.len() * self.n,
            Input::Chat(_) => self.n,
        }
    }
}

impl Route {
    /// Returns the field that has the prompt.
    pub(crate) fn prompt_field(self) -> &'static str {
        match self {
            Self::Completions => "prompt",
            Self::ChatCompletions => "messages",
        }
    }
}

impl Format {
    fn read(route: Route, fields: &mut Fields) -> Result<Self, ApiError> {
        let options = fields.take("stream_options", "an object with `include_usage`")?;
        let stream = (fields.flag("stream")? == Some(true)).then(|| options.unwrap_or_default());
        let prompt_logprobs = fields.within("prompt_logprobs", 0..=TOP_LOGPROBS_MAX)?;
        if stream.is_some() && prompt_logprobs.is_some() {
            let why = "a stream has no place for `prompt_logprobs`; use `echo` with `logprobs`";
            return Err(ApiError::invalid("prompt_logprobs", why));
        }
        let echo = fields.flag("echo")?.unwrap_or(false);
        let logprobs = match route {
            Route::Completions => fields.within("logprobs", 0..=TOP_LOGPROBS_MAX)?,
            Route::ChatCompletions if echo => {
                return Err(ApiError::invalid("echo", "`echo` is only for /v1/completions"));
            }
            Route::ChatCompletions => {
                let top = fields.within("top_logprobs", 0..=TOP_LOGPROBS_MAX)?.unwrap_or(0);
                let wanted = fields.flag("logprobs")?.unwrap_or(false);
                if top > 0 && !wanted {
                    return Err(ApiError::invalid(
                        "top_logprobs",
                        "`top_logprobs` needs `logprobs: true`",
                    ));
                }
                wanted.then_some(top)
            }
        };
        Ok(Self {
            route,
            stream,
            stop: stop_strings(fields)?.into(),
            include_stop: fields.flag("include_stop_str_in_output")?.unwrap_or(false),
            min_tokens: fields.count("min_tokens")?.unwrap_or(0),
            skip_special_tokens: fields.flag("skip_special_tokens")?.unwrap_or(true),
            echo,
            logprobs,
            prompt_logprobs,
            return_token_ids: fields.flag("return_token_ids")?.unwrap_or(false),
        })
    }
}

fn refuse_unsupported(fields: &mut Fields) -> Result<(), ApiError> {
    // Clients send these values for a field that is not in use.
    let unset = [json!(false), json!(""), json!([]), json!({})];
    for (name, instead) in UNSUPPORTED {
        if fields.value(name).is_some_and(|value| !unset.contains(&value)) {
            let why = format!("`{name}` is not supported; {instead}");
            return Err(
                ApiError::new(StatusCode::BAD_REQUEST, "unsupported_parameter", why).param(name)
            );
        }
    }
    Ok(())
}

fn stop_strings(fields: &mut Fields) -> Result<Vec<String>, ApiError> {
    let Some(value) = fields.value("stop") else { return Ok(Vec::new()) };
    let list = value.as_array().map_or(std::slice::from_ref(&value), Vec::as_slice);
    let text =
        |stop: &Value| stop.as_str().filter(|it| it.len() <= STOP_BYTES_MAX).map(str::to_owned);
    match list.iter().map(text).collect::<Option<Vec<_>>>() {
        Some(stops) if stops.len() <= STOPS_MAX => Ok(stops),
        _ => {
            let expected = format!("at most {STOPS_MAX} texts of at most {STOP_BYTES_MAX} bytes");
            Err(wrong("stop", &value, &expected))
        }
    }
}

fn schema(fields: &mut Fields) -> Result<Option<Map<String, Value>>, ApiError> {
    let Some(format) = fields.value("response_format") else { return Ok(None) };
    match (format["type"].as_str(), format["json_schema"]["schema"].as_object()) {
        (Some("text"), _) => Ok(None),
        (Some("json_object"), _) => Ok(Some(Map::from_iter([("type".into(), "object".into())]))),
        (Some("json_schema"), Some(schema)) => Ok(Some(schema.clone())),
        _ => {
            let expected = "the `type` text, json_object, or json_schema with `json_schema.schema`";
            Err(wrong("response_format", &format, expected))
        }
    }
}
