//! Where the answers of a chat come from: a model in this process, or a server of the fleet.

use std::cell::RefCell;
use std::path::Path;

use fleetune_data::{Conversation, Question, Role};
use fleetune_model::generate::{ConversationCache, Generator, Settings};
use fleetune_proto::client::{ChatEvent, ClientError};
use fleetune_proto::internal::ReadsJobs;
use fleetune_shared::JobRef;
use fleetune_shared::recipe::Prompting;
use serde_json::{Map, Value, json};

use crate::Failure;
use crate::commands::inference::printer::{ReplyPrinter, warn_of};
use crate::context::{Context, block_on_one_thread};
use crate::fleet::{Selector, version_of_base, version_unless_job};
use crate::output::sanitize;

/// Name of the model without an adapter.
pub(super) const BASE: &str = "base";

/// Role and `content` of a message in OpenAI's format.
pub(super) type Turn = (Role, Value);

/// Model without an adapter, which all speakers share.
pub(super) enum Base {
    Local(Box<Generator>),
    /// Its name in the fleet, if the command line tells it.
    Fleet(Option<String>),
}

/// Model with one adapter or none.
pub(super) enum Speaker {
    Local(Box<(Generator, ConversationCache)>),
    /// Its name in the fleet, and the variables of its chat template.
    Fleet(String, Map<String, Value>),
}

impl Base {
    /// Returns the speaker with this adapter, which on this machine is the one in `folder`.
    pub(super) fn speaker(
        &self,
        context: &Context,
        adapter: &str,
        folder: Option<&Path>,
        format: &Prompting,
    ) -> Result<Speaker, Failure> {
        let adapter = Some(adapter).filter(|name| *name != BASE);
        match self {
            Self::Local(base) => {
                let generator = base.with_adapter(folder)?;
                let generator = generator.with_prompting(format.clone())?;
                warn_of(&generator, Some(""), &context.output);
                Ok(Speaker::Local(Box::new((generator, ConversationCache::default()))))
            }
            Self::Fleet(base) => match adapter.or(base.as_deref()) {
                Some(name) => Ok(Speaker::Fleet(
                    in_fleet(context, name)?.1,
                    format.chat_template_kwargs.clone(),
                )),
                None => Err(Failure::usage("no job is named, so the base model is not known")
                    .hint("name a result such as job:12, or its base as base:12")),
            },
        }
    }
}

/// Returns the names by number of a model's base and of the model. Coordinators of every release know
/// those of a job. Fails if there is no such model.
pub(super) fn in_fleet(context: &Context, name: &str) -> Result<(String, String), Failure> {
    let found = block_on_one_thread(async {
        let client = context.client()?;
        if let Some(version) = version_unless_job(&client, name).await? {
            return Ok((version.id.base_name(), version.id.to_string()));
        }
        if let Some(version) = version_of_base(&client, name).await? {
            return Ok((version.id.base_name(), version.id.base_name()));
        }
        if let Some(job) = JobRef::of_base(name) {
            let (id, _) = Selector::of_job(job).resolve_model(&client, None).await?;
            let base = format!("base:{}", client.views().job(id).await?.id);
            return Ok((base.clone(), base));
        }
        let weights = Selector::of_result(name.parse()?).weights(&client, None).await?;
        let choice = weights.choice.map(|choice| format!("@{choice}")).unwrap_or_default();
        let id = weights.job.id;
        Ok((format!("base:{id}"), format!("job:{id}{choice}")))
    });
    found.map_err(|failure| failure.reworded(|message| format!("{name}: {message}")))
}

impl Speaker {
    /// Returns the reply to a conversation, and prints its parts as they are generated.
    pub(super) fn answer(
        &mut self,
        context: &Context,
        turns: &[Turn],
        settings: &Settings,
        printer: &mut ReplyPrinter<'_>,
    ) -> Result<String, Failure> {
        match self {
            Self::Local(local) => {
                let (generator, cache) = &mut **local;
                let conversation = Conversation::read(&messages(turns), &[], Map::new())
                    .map_err(|error| Failure::new("input", error))?;
                let question = Question::Chat(conversation);
                Ok(generator
                    .respond(&question, settings, cache, |it| printer.parts(it))?
                    .reply
                    .content)
            }
            Self::Fleet(model, variables) => block_on_one_thread(async {
                let (printer, mut told) = (RefCell::new(printer), Vec::new());
                let report = |event: ChatEvent<'_>| match event {
                    ChatEvent::Text(text) => printer.borrow_mut().text(text),
                    ChatEvent::Waiting(why) if told.iter().any(|it| it == why) => {}
                    ChatEvent::Waiting(why) => {
                        context.output.note(&sanitize(why));
                        told.push(why.to_owned());
                    }
                };
                let reasoning = |text: &str| printer.borrow_mut().reasoning(text);
                let mut request = request(model, turns, settings);
                if !variables.is_empty() {
                    request["chat_template_kwargs"] = json!(variables);
                }
                let answer =
                    context.client()?.chat_with_reasoning(&request, report, reasoning).await;
                let named = |error: ClientError| ClientError {
                    message: format!("{model}: {error}"),
                    ..error
                };
                Ok(answer.map_err(named)?)
            }),
        }
    }
}

fn messages(turns: &[Turn]) -> Vec<Value> {
    turns.iter().map(|(role, content)| json!({"role": role.name(), "content": content})).collect()
}

/// Returns a request in OpenAI's format.
fn request(model: &str, turns: &[Turn], settings: &Settings) -> Value {
    json!({
        "model": model,
        "messages": messages(turns),
        "max_tokens": settings.max_new_tokens,
        "temperature": settings.temperature,
        "seed": settings.seed,
        "stream": true,
    })
}
