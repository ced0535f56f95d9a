//! The conversations of a chat, one for each adapter, and the models that answer in them.

use std::path::PathBuf;

use fleetune_model::generate::Settings;
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::episode::Episode;
use fleetune_shared::recipe::Prompting;
use serde_json::{Value, json};

use super::fleet::observe;
use super::speaker::{BASE, Base, Speaker, in_fleet};
use crate::Failure;
use crate::commands::inference::printer::{ReplyPrinter, warn_of_unanswered};
use crate::commands::inference::storage::BaseStorage;
use crate::context::Context;
use crate::recipe::{adapter_path, require_named_tools};

/// Place from which the base is loaded.
pub(super) enum Source {
    Local {
        storage: BaseStorage,
        allows_other_base: bool,
    },
    /// Its name in the fleet, if the command line tells it.
    Fleet(Option<String>),
}

impl Source {
    fn explained(&self, failure: Failure) -> Failure {
        match self {
            Self::Local { storage, .. } => storage.explained(failure),
            Self::Fleet(_) => failure,
        }
    }
}

/// Conversation with one adapter, or with [`BASE`].
struct Session {
    name: String,
    /// Folder of a local adapter. It is found once, because `sweep:NAME` may later name another trial.
    folder: Option<PathBuf>,
    /// Messages in OpenAI's format.
    messages: Vec<Value>,
}

impl Session {
    /// Finds an adapter. An empty name stands for the base. `names_tools` is whether the flags do.
    fn new(
        context: &Context,
        source: &Source,
        adapter: &str,
        names_tools: bool,
    ) -> Result<Self, Failure> {
        let name = if adapter.is_empty() { BASE } else { adapter };
        let is_local = matches!(source, Source::Local { .. }) && name != BASE;
        let folder = is_local.then(|| adapter_path(context, name.as_ref())).transpose()?;
        if name != BASE {
            let found = if is_local { name.to_owned() } else { in_fleet(context, name)?.1 };
            require_named_tools(context, names_tools, found.as_ref(), folder.as_deref())?;
        }
        Ok(Self { name: name.into(), folder, messages: Vec::new() })
    }

    fn speaker(
        &self,
        context: &Context,
        base: &Base,
        format: &Prompting,
        tools: Option<&Toolbox>,
    ) -> Result<Speaker, Failure> {
        base.speaker(context, &self.name, self.folder.as_deref(), format, tools)
    }
}

/// A base, and a speaker on it for each session.
struct Models {
    base: Base,
    speakers: Vec<Speaker>,
}

/// All conversations of a chat. Each gets every message.
pub(super) struct Sessions {
    source: Source,
    format: Prompting,
    tools: Option<Toolbox>,
    /// Whether the flags name tools, or say that there are none.
    names_tools: bool,
    sessions: Vec<Session>,
    /// `None` after they were freed to take another storage. The next use loads them again.
    models: Option<Models>,
}

impl Sessions {
    /// Loads the base and these adapters.
    pub(super) fn load(
        context: &Context,
        source: Source,
        format: Prompting,
        (tools, names_tools): (Option<Toolbox>, bool),
        adapters: &[String],
    ) -> Result<Self, Failure> {
        let sessions = adapters.iter().map(|it| Session::new(context, &source, it, names_tools));
        let sessions = sessions.collect::<Result<_, _>>()?;
        let mut loaded = Self { source, format, tools, names_tools, sessions, models: None };
        loaded.models = Some(loaded.take_models(context)?);
        Ok(loaded)
    }

    /// Takes the models, or loads them if they were freed.
    fn take_models(&mut self, context: &Context) -> Result<Models, Failure> {
        if let Some(models) = self.models.take() {
            return Ok(models);
        }
        let with_speakers = |base: Base| {
            let speakers = self
                .sessions
                .iter()
                .map(|it| it.speaker(context, &base, &self.format, self.tools.as_ref()));
            Ok(Models { speakers: speakers.collect::<Result<_, _>>()?, base })
        };
        match &mut self.source {
            Source::Local { storage, allows_other_base } => storage.try_each(|it| {
                with_speakers(Base::Local(Box::new(it.generator(None, *allows_other_base)?)))
            }),
            Source::Fleet(name) => with_speakers(Base::Fleet(name.clone())),
        }
    }

    /// Returns the name of each session's adapter.
    pub(super) fn names(&self) -> Vec<String> {
        self.sessions.iter().map(|it| it.name.clone()).collect()
    }

    /// Begins all conversations anew.
    pub(super) fn begin(&mut self, system: Option<&str>) {
        for session in &mut self.sessions {
            session.messages =
                Vec::from_iter(system.map(|text| json!({"role": "system", "content": text})));
        }
    }

    /// Continues only the first conversation, with another adapter. Returns its name.
    pub(super) fn switch_to(
        &mut self,
        context: &Context,
        adapter: &str,
    ) -> Result<String, Failure> {
        let mut session = Session::new(context, &self.source, adapter, self.names_tools)?;
        let models = self.take_models(context)?;
        let models = self.models.insert(models);
        let speaker = session.speaker(context, &models.base, &self.format, self.tools.as_ref());
        models.speakers = vec![speaker.map_err(|it| self.source.explained(it))?];
        session.messages = std::mem::take(&mut self.sessions[0].messages);
        let name = session.name.clone();
        self.sessions = vec![session];
        Ok(name)
    }

    /// Answers a message in one session, and prints the answer as it is generated. A message without an
    /// answer is left out of the conversation.
    ///
    /// If memory runs out before the first word, the base takes the storage of its training.
    pub(super) fn answer(
        &mut self,
        context: &Context,
        index: usize,
        content: &Value,
        settings: &Settings,
    ) -> Result<(), Failure> {
        let mut asked = self.sessions[index].messages.clone();
        asked.push(json!({"role": "user", "content": content}));
        loop {
            let models = self.take_models(context)?;
            let speaker = &mut self.models.insert(models).speakers[index];
            let mut printer = ReplyPrinter::new(&context.output, self.tools.is_some());
            match (speaker.answer(context, &asked, settings, &mut printer), &mut self.source) {
                (Ok(episode), _) => {
                    printer.finish()?;
                    warn_of_unanswered(&episode, &context.output);
                    self.sessions[index].messages = history(asked, episode);
                    return Ok(());
                }
                (Err(failure), Source::Local { storage, .. }) if !printer.has_text() => {
                    storage.recover(failure)?;
                    self.models = None;
                }
                (Err(failure), source) => return Err(source.explained(failure)),
            }
        }
    }
}

/// Returns the conversation that later messages continue: without reasoning, and without calls that got no
/// results, which chat templates may refuse. It ends with a turn of the model.
fn history(mut asked: Vec<Value>, episode: Episode) -> Vec<Value> {
    observe(&mut asked, &episode);
    let mut answered = episode.messages;
    if answered.last().is_none_or(|last| last["role"] != "assistant") {
        answered.push(json!({"role": "assistant", "content": ""}));
    }
    for message in answered.iter_mut().filter_map(Value::as_object_mut) {
        message.shift_remove("reasoning_content");
    }
    if let Some(last) = answered.last_mut().and_then(Value::as_object_mut) {
        last.shift_remove("tool_calls");
    }
    [asked, answered].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_history_keeps_calls_with_their_results_and_ends_with_the_model() {
        let user = |text: &str| json!({"role": "user", "content": text});
        let calling = json!({"role": "assistant", "content": "", "tool_calls": [{"name": "add"}]});
        let (result, silent) =
            (json!({"role": "tool", "content": "3"}), json!({"role": "assistant", "content": ""}));
        let mut thinking = calling.clone();
        thinking["reasoning_content"] = "Add them.".into();
        for messages in [
            vec![thinking.clone(), result.clone(), thinking.clone()],
            vec![thinking, result.clone()],
        ] {
            let episode =
                Episode { observation: Some(" Go.".into()), messages, ..Episode::default() };
            let expected = [user("Sum? Go."), calling.clone(), result.clone(), silent.clone()];
            assert_eq!(history(vec![user("Sum?")], episode), expected);
        }
    }
}
