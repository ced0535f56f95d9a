//! The conversations of a chat, one for each adapter, and the models that answer in them.

use fleetune_data::Role;
use fleetune_model::generate::Settings;
use fleetune_shared::recipe::Prompting;
use serde_json::Value;

use super::speaker::{BASE, Base, Speaker, Turn};
use crate::Failure;
use crate::commands::inference::printer::ReplyPrinter;
use crate::commands::inference::storage::BaseStorage;
use crate::context::Context;

/// Place from which the base is loaded.
pub(super) enum Source {
    Local(BaseStorage),
    /// Its name in the fleet, if the command line tells it.
    Fleet(Option<String>),
}

impl Source {
    fn explained(&self, failure: Failure) -> Failure {
        match self {
            Self::Local(storage) => storage.explained(failure),
            Self::Fleet(_) => failure,
        }
    }
}

/// Conversation with one adapter, or with [`BASE`].
struct Session {
    name: String,
    turns: Vec<Turn>,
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
    sessions: Vec<Session>,
    /// `None` after they were freed to take another storage. The next use loads them again.
    models: Option<Models>,
}

fn name_of(adapter: &str) -> String {
    if adapter.is_empty() { BASE } else { adapter }.into()
}

impl Sessions {
    /// Loads the base and these adapters. An empty name stands for the base.
    pub(super) fn load(
        context: &Context,
        source: Source,
        format: Prompting,
        adapters: &[String],
    ) -> Result<Self, Failure> {
        let sessions = adapters.iter().map(|it| Session { name: name_of(it), turns: Vec::new() });
        let mut loaded = Self { source, format, sessions: sessions.collect(), models: None };
        loaded.models = Some(loaded.take_models(context)?);
        Ok(loaded)
    }

    /// Takes the models, or loads them if they were freed.
    fn take_models(&mut self, context: &Context) -> Result<Models, Failure> {
        if let Some(models) = self.models.take() {
            return Ok(models);
        }
        let with_speakers = |base: Base| {
            let speakers =
                self.sessions.iter().map(|it| base.speaker(context, &it.name, &self.format));
            Ok(Models { speakers: speakers.collect::<Result<_, _>>()?, base })
        };
        match &mut self.source {
            Source::Local(storage) => {
                storage.try_each(|it| with_speakers(Base::Local(Box::new(it.generator(None)?))))
            }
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
            session.turns = system.iter().map(|text| (Role::System, (*text).into())).collect();
        }
    }

    /// Continues only the first conversation, with another adapter. Returns its name.
    pub(super) fn switch_to(
        &mut self,
        context: &Context,
        adapter: &str,
    ) -> Result<String, Failure> {
        let (name, models) = (name_of(adapter), self.take_models(context)?);
        let models = self.models.insert(models);
        let speaker = models.base.speaker(context, &name, &self.format);
        models.speakers = vec![speaker.map_err(|it| self.source.explained(it))?];
        self.sessions.truncate(1);
        self.sessions[0].name.clone_from(&name);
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
        let mut turns = self.sessions[index].turns.clone();
        turns.push((Role::User, content.clone()));
        loop {
            let models = self.take_models(context)?;
            let speaker = &mut self.models.insert(models).speakers[index];
            let mut printer = ReplyPrinter::new(&context.output);
            match (speaker.answer(context, &turns, settings, &mut printer), &mut self.source) {
                (Ok(answer), _) => {
                    turns.push((Role::Assistant, answer.into()));
                    self.sessions[index].turns = turns;
                    return printer.finish();
                }
                (Err(failure), Source::Local(storage)) if !printer.has_text() => {
                    storage.recover(failure)?;
                    self.models = None;
                }
                (Err(failure), source) => return Err(source.explained(failure)),
            }
        }
    }
}
