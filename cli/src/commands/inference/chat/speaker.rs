//! Where the answers of a chat come from: a model in this process, or a server of the fleet.

use fleetune_data::{Conversation, Message, Role};
use fleetune_model::generate::{ConversationCache, Generator, Settings};
use fleetune_proto::client::{ChatEvent, ClientError};
use serde_json::{Value, json};

use crate::Failure;
use crate::context::{Context, block_on_one_thread};
use crate::output::sanitize;
use crate::recipe::adapter_path;

/// Name of the model without an adapter.
pub(super) const BASE: &str = "base";

/// Role and text of a message.
pub(super) type Turn = (Role, String);

/// Model without an adapter, which all speakers share.
pub(super) enum Base {
    Local(Box<Generator>),
    /// Its name in the fleet, if the command line tells it.
    Fleet(Option<String>),
}

/// Model with one adapter or none.
pub(super) enum Speaker {
    Local(Box<(Generator, ConversationCache)>),
    /// Its name in the fleet.
    Fleet(String),
}

impl Base {
    /// Returns the speaker with this adapter.
    pub(super) fn speaker(&self, context: &Context, adapter: &str) -> Result<Speaker, Failure> {
        let adapter = Some(adapter).filter(|name| *name != BASE);
        match self {
            Self::Local(base) => {
                let path = adapter.map(|name| adapter_path(context, name.as_ref())).transpose()?;
                let generator = base.with_adapter(path.as_deref())?;
                if let Some(warning) = generator.warning() {
                    context.output.note(&format!("warning: {}", sanitize(warning)));
                }
                Ok(Speaker::Local(Box::new((generator, ConversationCache::default()))))
            }
            Self::Fleet(base) => match adapter.or(base.as_deref()) {
                Some(name) => Ok(Speaker::Fleet(name.into())),
                None => Err(Failure::usage("no job is named, so the base model is not known")
                    .hint("name a result such as job:12, or its base as base:12")),
            },
        }
    }
}

impl Speaker {
    /// Returns the answer to a conversation, and gives its parts to `print` as they are generated.
    pub(super) fn answer(
        &mut self,
        context: &Context,
        turns: &[Turn],
        settings: &Settings,
        mut print: impl FnMut(&str),
    ) -> Result<String, Failure> {
        match self {
            Self::Local(local) => {
                let (generator, cache) = &mut **local;
                let messages = turns.iter().map(|(role, text)| Message::new(*role, text.as_str()));
                let conversation = Conversation::new(messages.collect())
                    .map_err(|error| Failure::new("input", error))?;
                Ok(generator.answer_next(&conversation, settings, cache, print)?.text)
            }
            Self::Fleet(model) => block_on_one_thread(async {
                let mut told = Vec::new();
                let report = |event: ChatEvent<'_>| match event {
                    ChatEvent::Text(text) => print(text),
                    ChatEvent::Waiting(why) if told.iter().any(|it| it == why) => {}
                    ChatEvent::Waiting(why) => {
                        context.output.note(&sanitize(why));
                        told.push(why.to_owned());
                    }
                };
                let answer = context.client()?.chat(&request(model, turns, settings), report).await;
                let named = |error: ClientError| ClientError {
                    message: format!("{model}: {error}"),
                    ..error
                };
                Ok(answer.map_err(named)?)
            }),
        }
    }
}

/// Returns a request in OpenAI's format.
fn request(model: &str, turns: &[Turn], settings: &Settings) -> Value {
    let message = |(role, text): &Turn| json!({"role": role.name(), "content": text});
    json!({
        "model": model,
        "messages": turns.iter().map(message).collect::<Value>(),
        "max_tokens": settings.max_new_tokens,
        "temperature": settings.temperature,
        "seed": settings.seed,
        "stream": true,
    })
}
