//! Where the answers of a chat come from: a model in this process, or a server of the fleet.

use std::path::Path;

use fleetune_data::chat::episodes::{episode_of, turn_message};
use fleetune_data::{Conversation, Question};
use fleetune_model::generate::{ConversationCache, Generator, Response, Settings};
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::JobRef;
use fleetune_shared::episode::Episode;
use fleetune_shared::recipe::Prompting;
use fleetune_train::answering::ToolChat;
use serde_json::{Map, Value};

use super::fleet::FleetModel;
use crate::Failure;
use crate::commands::inference::printer::{ReplyPrinter, warn_of};
use crate::context::{Context, block_on_one_thread};
use crate::fleet::{Selector, version_of_base, version_unless_job};

/// Name of the model without an adapter.
pub(super) const BASE: &str = "base";

/// Model without an adapter, which all speakers share.
pub(super) enum Base {
    Local(Box<Generator>),
    /// Its name in the fleet, if the command line tells it.
    Fleet(Option<String>),
}

/// Model with one adapter or none.
pub(super) enum Speaker {
    Local(Box<(Generator, ConversationCache, Option<ToolChat>)>),
    Fleet(FleetModel),
}

impl Base {
    /// Returns the speaker with this adapter, which on this machine is the one in `folder`.
    pub(super) fn speaker(
        &self,
        context: &Context,
        adapter: &str,
        folder: Option<&Path>,
        format: &Prompting,
        tools: Option<&Toolbox>,
    ) -> Result<Speaker, Failure> {
        let adapter = Some(adapter).filter(|name| *name != BASE);
        match self {
            Self::Local(base) => {
                let generator = base.with_adapter(folder)?;
                let generator = generator.with_prompting(format.clone())?;
                warn_of(&generator, Some(""), &context.output);
                let tools = tools.cloned().map(ToolChat::new);
                Ok(Speaker::Local(Box::new((generator, ConversationCache::default(), tools))))
            }
            Self::Fleet(base) => match adapter.or(base.as_deref()) {
                Some(name) => Ok(Speaker::Fleet(FleetModel {
                    name: in_fleet(context, name)?.1,
                    variables: format.chat_template_kwargs.clone(),
                    tools: tools.cloned(),
                })),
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
            let base = format!("base:{}", client.job(id).await?.id);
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
    /// Returns the model's turns after `messages`, with the results of its calls if it has tools, and prints them
    /// as they are generated.
    pub(super) fn answer(
        &mut self,
        context: &Context,
        messages: &[Value],
        settings: &Settings,
        printer: &mut ReplyPrinter<'_>,
    ) -> Result<Episode, Failure> {
        let (generator, cache, tools) = match self {
            Self::Fleet(model) => return model.answer(context, messages, settings, printer),
            Self::Local(local) => &mut **local,
        };
        let conversation = Conversation::read(messages, &[], Map::new())
            .map_err(|error| Failure::new("input", error))?;
        let question = Question::Chat(conversation);
        let Response { reply, .. } = match tools {
            Some(chat) => {
                chat.respond(generator, &question, settings, &mut |it| printer.event(it))?
            }
            None => generator.respond(&question, settings, cache, |it| printer.parts(it))?,
        };
        let one_turn = || Episode { messages: vec![turn_message(&reply)], ..Episode::default() };
        Ok(episode_of(&reply).cloned().unwrap_or_else(one_turn))
    }
}
