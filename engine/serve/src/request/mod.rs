//! Requests of all routes as one type, parsed and checked. Nothing here needs a tokenizer.

mod chat;
mod completion;
mod fields;
mod responses;
pub(crate) mod sampling;
mod score;
mod token_query;
pub(crate) mod tools;
mod unsupported;

use std::sync::Arc;

use fleetune_data::PromptEnd;
use fleetune_model::decode::Sampling;
use fleetune_spec::Endpoint;
use fleetune_spec::limits::{REQUEST_BODY_BYTES_MAX, STOP_BYTES_MAX, STOPS_MAX};
use serde::Deserialize;
use serde_json::{Map, Value};

pub(crate) use chat::Chat;
pub(crate) use completion::{Completion, Prompt};
pub(crate) use fields::Fields;
pub(crate) use sampling::default_sampling;
pub(crate) use score::Scoring;
pub(crate) use token_query::TokenQuery;

use self::fields::wrong;
use self::tools::Tools;
use crate::error::ApiError;
use crate::schema_options::{schema_of, set_strictness};

/// Size of the largest body of a request, with its images.
pub const BODY_BYTES_MAX: usize = REQUEST_BODY_BYTES_MAX;
/// Largest `n`.
pub const CHOICES_MAX: usize = 128;
/// Most alternatives of a token whose log-probabilities are returned.
pub const TOP_LOGPROBS_MAX: usize = 20;
/// OpenAI's default of `max_tokens` for completions.
const COMPLETION_TOKENS_DEFAULT: usize = 16;

/// Route that generates text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// `POST /v1/completions`.
    Completions,
    /// `POST /v1/chat/completions`.
    ChatCompletions,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a request has one")]
pub(crate) enum Input {
    Completion(Completion),
    Chat(Chat),
}

/// Checked request.
#[derive(Debug)]
pub(crate) struct ApiRequest {
    pub(crate) model: Option<String>,
    pub(crate) input: Input,
    /// Question to the tokenizer, in place of generating.
    pub(crate) query: Option<TokenQuery>,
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
    /// The client's name for its end user, who gets a share of the caller's places.
    pub(crate) user: Option<String>,
    pub(crate) format: Format,
    /// Names of the fields that were not read.
    pub(crate) ignored: Vec<String>,
}

/// Fields that decide how tokens become the response.
#[derive(Clone, Debug)]
pub(crate) struct Format {
    pub(crate) route: Route,
    /// Only on `/v1/responses`: members of the response that come from the request, as JSON.
    pub(crate) repeated: Option<Arc<str>>,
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
    /// Whether log-probabilities name a token by its id, as `token_id:17`.
    pub(crate) names_tokens_by_id: bool,
    pub(crate) scoring: Option<Scoring>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub(crate) struct StreamOptions {
    pub(crate) include_usage: Option<bool>,
    pub(crate) continuous_usage_stats: Option<bool>,
}

impl ApiRequest {
    /// Parses a body. `fresh_seed` applies if it has no seed.
    pub(crate) fn parse(
        endpoint: Endpoint,
        body: &[u8],
        defaults: &Sampling,
        fresh_seed: u64,
    ) -> Result<Self, ApiError> {
        let fields = &mut Fields::parse(body)?;
        let scoring = Scoring::read(endpoint, fields)?;
        let is_responses = endpoint == Endpoint::Responses;
        let repeated = is_responses.then(|| responses::translate(fields)).transpose()?;
        let query = TokenQuery::read(endpoint, fields)?;
        let has_turns = fields.has("messages") || fields.has("columns");
        let route = match endpoint {
            Endpoint::Chat | Endpoint::Responses => Route::ChatCompletions,
            Endpoint::Tokenize if has_turns => Route::ChatCompletions,
            _ if scoring.is_some_and(|it| it.is_chat) => Route::ChatCompletions,
            _ => Route::Completions,
        };
        unsupported::refuse(fields)?;
        if route == Route::Completions {
            fields.refuse(&[("documents", "put them into the prompt")])?;
        }
        let (input, max_tokens) = match route {
            Route::Completions if scoring.is_some() => {
                (Input::Completion(Completion::read(fields, "input")?), 0)
            }
            Route::ChatCompletions if scoring.is_some() => {
                let chat = Chat::read(fields)?;
                let end = scoring.and_then(|it| it.end).filter(|_| chat.end == PromptEnd::NewTurn);
                (Input::Chat(Chat { end: end.unwrap_or(chat.end), ..chat }), 0)
            }
            Route::Completions => {
                (Input::Completion(Completion::read(fields, "prompt")?), COMPLETION_TOKENS_DEFAULT)
            }
            Route::ChatCompletions => (Input::Chat(Chat::read(fields)?), usize::MAX),
        };
        let max_tokens = fields.count("max_tokens")?.unwrap_or(max_tokens);
        let max_tokens = fields.count("max_completion_tokens")?.unwrap_or(max_tokens);
        let n = fields.within("n", 1..=CHOICES_MAX)?.unwrap_or(1);
        if let Some(best_of) = fields.value("best_of").filter(|best_of| *best_of != n) {
            return Err(wrong("best_of", &best_of, "the value of `n`"));
        }
        let format = Format { scoring, ..Format::read(route, repeated, fields)? };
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
            query,
            n,
            sampling: sampling::read(fields, defaults, fresh_seed)?,
            max_tokens,
            stop_token_ids,
            ignore_eos: fields.flag("ignore_eos")?.unwrap_or(false),
            truncate_prompt_tokens: fields
                .within("truncate_prompt_tokens", 1..=u32::MAX as usize)?,
            schema: schema(fields, format.schema_field())?,
            cache_salt: fields.take("cache_salt", "a text")?,
            user: fields.value("user").map(|user| user.to_string()),
            format,
            ignored: fields.names().map(str::to_owned).collect(),
        })
    }

    /// Gives a chat without `tools` the `saved` schemas of the model that answers it.
    pub(crate) fn default_tools_to(&mut self, saved: &[Value]) -> Result<(), ApiError> {
        let Input::Chat(chat) = &mut self.input else { return Ok(()) };
        // As in a recipe, a completion in a fixed format has no tools. A row may bring its own.
        let takes_saved = self.schema.is_none()
            && chat.columns.as_ref().is_none_or(|row| !row.contains_key("tools"));
        chat.tools.default_to(if takes_saved { saved } else { &[] })
    }

    /// Returns the tools of a chat.
    pub(crate) fn tools(&self) -> Option<&Tools> {
        match &self.input {
            Input::Chat(chat) => Some(&chat.tools),
            Input::Completion(_) => None,
        }
    }

    /// Returns the ids of its tool results that match no call.
    pub(crate) fn unknown_call_ids(&self) -> Vec<&str> {
        match &self.input {
            Input::Chat(it) => chat::unknown_call_ids(&it.messages),
            Input::Completion(_) => Vec::new(),
        }
    }

    /// Returns the URLs of its images.
    pub(crate) fn image_urls(&self) -> Vec<&str> {
        match &self.input {
            Input::Chat(chat) => chat.image_urls(),
            Input::Completion(_) => Vec::new(),
        }
    }

    /// Returns the length of those URLs.
    pub(crate) fn image_bytes(&self) -> usize {
        self.image_urls().iter().map(|url| url.len()).sum()
    }

    /// Returns whether a grammar constrains the answer.
    pub(crate) fn has_grammar(&self) -> bool {
        let enforces = |it: &Tools| it.must_call || (it.is_strict && !it.functions.is_empty());
        self.query.is_none() && (self.schema.is_some() || self.tools().is_some_and(enforces))
    }

    /// Returns the number of choices in the response.
    pub(crate) fn choices(&self) -> usize {
        match &self.input {
            Input::Completion(completion) => completion.prompts.len() * self.n,
            Input::Chat(_) => self.n,
        }
    }
}

impl Format {
    /// Returns the field that has the prompt.
    pub(crate) fn prompt_field(&self) -> &'static str {
        match self.route {
            Route::Completions if self.scoring.is_some() => "input",
            Route::Completions => "prompt",
            Route::ChatCompletions if self.repeated.is_some() => "input",
            Route::ChatCompletions => "messages",
        }
    }

    /// Returns the field that has the schema of the answer.
    pub(crate) fn schema_field(&self) -> &'static str {
        if self.repeated.is_some() { "text.format" } else { "response_format" }
    }

    fn read(
        route: Route,
        repeated: Option<Arc<str>>,
        fields: &mut Fields,
    ) -> Result<Self, ApiError> {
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
            repeated,
            stream,
            stop: stop_strings(fields)?.into(),
            include_stop: fields.flag("include_stop_str_in_output")?.unwrap_or(false),
            min_tokens: fields.count("min_tokens")?.unwrap_or(0),
            skip_special_tokens: fields.flag("skip_special_tokens")?.unwrap_or(true),
            echo,
            logprobs,
            prompt_logprobs,
            scoring: None,
            return_token_ids: fields.flag("return_token_ids")?.unwrap_or(false),
            names_tokens_by_id: fields.in_use("return_tokens_as_token_ids").is_some(),
        })
    }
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

fn schema(fields: &mut Fields, name: &'static str) -> Result<Option<Map<String, Value>>, ApiError> {
    let Some(format) = fields.value(name) else { return Ok(None) };
    // llama.cpp's form. An empty schema means any object there too.
    if format["type"] == "json_object"
        && let Some(mut schema) = format["schema"].as_object().filter(|it| !it.is_empty()).cloned()
    {
        set_strictness(&mut schema, false);
        return Ok(Some(schema));
    }
    schema_of(&format).map_err(|expected| wrong(name, &format, expected))
}
