//! Table of the HTTP routes that a model answers. `fleetune serve`, the coordinator and the servers
//! of agents all read it.

use serde::Deserialize;
use serde_json::json;

/// Start of a second path of every route, for clients that can name a model only in the address.
const OF_MODEL: &str = "/models/{model}";

/// Paths of other servers, each with what to do instead. A row also covers the paths below it.
const UNSUPPORTED: [(&str, &str); 11] = [
    ("/v1/responses/input_tokens", "send `messages` to /tokenize"),
    ("/v1/responses/", ONLY_CONTINUED),
    ("/v1/conversations", "use `previous_response_id`"),
    ("/v1/messages", "it is Anthropic's API, so use a client for OpenAI's"),
    ("/v1/embeddings", "no model here computes embeddings"),
    ("/v1/rerank", "no model here ranks documents"),
    ("/v1/audio", "no model here reads or makes audio"),
    ("/v1/images", "no model here makes images"),
    ("/v1/files", "put the text of a file into the request"),
    ("/v1/batches", "`fleetune generate` answers a dataset"),
    ("/v1/fine_tuning", "`fleetune submit` starts a job"),
];
const ONLY_CONTINUED: &str = "a stored response can only be continued, by `previous_response_id`";

/// Route that a model answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// Continues a text.
    Completions,
    /// Answers messages.
    Chat,
    /// Answers the items of OpenAI's Responses API.
    Responses,
    /// Returns the tokens of a text or of messages.
    Tokenize,
    /// Returns the text of tokens.
    Detokenize,
    /// Returns the special tokens and the chat template.
    TokenizerInfo,
    /// Returns the scores of a reward model.
    Scores,
    /// Returns the scores of a reward model as probabilities.
    Classify,
}

impl Endpoint {
    /// All routes, oldest first. A new one goes to the end, because agents report how many they know.
    pub const ALL: &[Self] = &[
        Self::Completions,
        Self::Chat,
        Self::Responses,
        Self::Tokenize,
        Self::Detokenize,
        Self::TokenizerInfo,
        Self::Scores,
        Self::Classify,
    ];

    /// Returns the path.
    #[must_use]
    pub fn path(self) -> &'static str {
        match self {
            Self::Completions => "/v1/completions",
            Self::Chat => "/v1/chat/completions",
            Self::Responses => "/v1/responses",
            Self::Tokenize => "/tokenize",
            Self::Detokenize => "/detokenize",
            Self::TokenizerInfo => "/tokenizer_info",
            Self::Scores => "/pooling",
            Self::Classify => "/classify",
        }
    }

    /// Returns the method, `GET` or `POST`.
    #[must_use]
    pub fn method(self) -> &'static str {
        if self == Self::TokenizerInfo { "GET" } else { "POST" }
    }

    /// Returns the patterns for a router: the path, and the same after `/models/{model}`.
    #[must_use]
    pub fn patterns(self) -> [String; 2] {
        ["", OF_MODEL].map(|start| format!("{start}{}", self.path()))
    }

    /// Returns the route of one of the [`Self::patterns`].
    #[must_use]
    pub fn at(pattern: &str) -> Option<Self> {
        let path = pattern.strip_prefix(OF_MODEL).unwrap_or(pattern);
        Self::ALL.iter().copied().find(|endpoint| endpoint.path() == path)
    }

    /// Explains why a path has no route.
    #[must_use]
    pub fn missing(path: &str) -> String {
        let shown: String = path.chars().take(80).collect();
        if let Some((_, why)) = UNSUPPORTED.iter().find(|(start, _)| path.starts_with(start)) {
            return format!("`{shown}` is not supported; {why}");
        }
        let routes = Self::ALL.iter().map(|it| format!("{} {}", it.method(), it.path()));
        let routes = routes.collect::<Vec<_>>().join(", ");
        format!("there is no route `{shown}`; expected {routes} or GET /v1/models")
    }

    /// Returns the body of a request with the `model` of its address. A body that is no JSON object
    /// stays as it is, for its reader to refuse.
    ///
    /// # Errors
    /// If the body names another model.
    pub fn body_for(self, model: Option<&str>, mut body: Vec<u8>) -> Result<Vec<u8>, String> {
        #[derive(Deserialize)]
        struct Named {
            model: Option<String>,
        }
        if self.method() == "GET" {
            body = b"{}".into();
        }
        let Some((model, open)) = model.zip(body.trim_ascii_end().strip_suffix(b"}")) else {
            return Ok(body);
        };
        match serde_json::from_slice(&body) {
            Ok(Named { model: Some(named) }) if named != model => {
                Err("`model` differs from the model in the address; give the same name".into())
            }
            // The text is extended, because parsed JSON can be 40 times as large.
            Ok(Named { model: None }) => {
                let comma = if open.trim_ascii() == b"{" { "" } else { "," };
                Ok([open, format!("{comma}\"model\":{}}}", json!(model)).as_bytes()].concat())
            }
            _ => Ok(body),
        }
    }
}
