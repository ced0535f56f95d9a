//! The conversations of a chat, one for each adapter, and the models that answer in them.

use std::path::PathBuf;

use fleetune_data::Role;
use fleetune_model::generate::Settings;
use fleetune_shared::recipe::Prompting;
use serde_json::Value;

use super::speaker::{BASE, Base, Speaker, Turn};
use crate::Failure;
use crate::commands::inference::printer::ReplyPrinter;
use crate::commands::inference::storage::BaseStorage;
use crate::context::Context;
use crate::recipe::adapter_path;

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
    /// Folder of a local adapter. It is found once, because `sweep:NAME` may later name another trial.
    folder: Option<PathBuf>,
    turns: Vec<Turn>,
}

impl Session {
    /// Finds an adapter. An empty name stands for the base.
    fn new(context: &Context, source: &Source, adapter: &str) -> Result<Self, Failure> {
        let name = if adapter.is_empty() { BASE } else { adapter };
        let is_local = matches!(source, Source::Local(_)) && name != BASE;
        let folder = is_local.then(|| adapter_path(context, name.as_ref())).transpose()?;
        Ok(Self { name: name.into(), folder, turns: Vec::new() })
    }

    fn speaker(
        &self,
        context: &Context,
        base: &Base,
        format: &Prompting,
    ) -> Result<Speaker, Failure> {
        base.speaker(context, &self.name, self.folder.as_deref(), format)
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
        adapters: &[String],
    ) -> Result<Self, Failure> {
        let sessions = adapters.iter().map(|it| Session::new(context, &source, it));
        let sessions = sessions.collect::<Result<_, _>>()?;
        let mut loaded = Self { source, format, sessions, models: None };
        loaded.models = Some(loaded.take_models(context)?);
        Ok(loaded)
    }

    /// Takes the models, or loads them if they were freed.
    fn take_models(&mut self, context: &Context) -> Result<Models, Failure> {
        if let Some(models) = self.models.take() {
            return Ok(models);
        }
        let with_speakers = |base: Base| {
            let speakers = self.sessions.iter().map(|it| it.speaker(context, &base, &self.format));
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
        let mut session = Session::new(context, &self.source, adapter)?;
        let models = self.take_models(context)?;
        let models = self.models.insert(models);
        let speaker = session.speaker(context, &models.base, &self.format);
        models.speakers = vec![speaker.map_err(|it| self.source.explained(it))?];
        session.turns = std::mem::take(&mut self.sessions[0].turns);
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
