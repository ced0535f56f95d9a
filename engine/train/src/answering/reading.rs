//! The way in which the answers to one prompt are read.

use std::sync::Arc;

use fleetune_data::chat::episodes::offer_tools;
use fleetune_data::sets::scored::conversation_of;
use fleetune_data::{Conversation, Prompt, Question, ReplyContext, ReplyReader};
use fleetune_model::generate::TextCodec;
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::recipe::DataSettings;
use serde_json::{Map, Value};

use crate::{EngineError, Result};

/// Facts of a prompt that only a run with tools needs.
#[derive(Debug)]
pub(super) struct ToolPrompt {
    /// Conversation with the schemas of the tools.
    pub(super) conversation: Conversation,
    /// Arguments of an environment's `reset`.
    pub(super) row: Map<String, Value>,
}

/// Source of a reader for each turn of an answer. Clones share what is large.
#[derive(Clone)]
pub(crate) struct Reading<'a> {
    pub(super) codec: &'a TextCodec,
    context: ReplyContext,
    stops: Arc<[String]>,
    keeps_stops: bool,
    /// Present in a run with tools.
    pub(super) with_tools: Option<Arc<ToolPrompt>>,
}

impl<'a> Reading<'a> {
    /// Returns the reading of a prompt that was loaded with `settings`.
    pub(crate) fn of_prompt(
        codec: &'a TextCodec,
        (prompt, settings): (&Prompt, &DataSettings),
        tools: Option<&Toolbox>,
    ) -> Result<Self> {
        let asked = conversation_of(prompt, settings)?.map(Question::Chat);
        let asked = asked.unwrap_or_else(|| Question::Text(String::new()));
        Self::of_question(codec, &asked, || prompt.clone(), tools)
    }

    /// Returns the reading of a shaped question. `row` returns its messages and the other columns.
    pub(crate) fn of_question(
        codec: &'a TextCodec,
        question: &Question,
        row: impl FnOnce() -> Prompt,
        tools: Option<&Toolbox>,
    ) -> Result<Self> {
        let mut reading = Self {
            codec,
            context: ReplyContext::of(question),
            stops: Arc::default(),
            keeps_stops: false,
            with_tools: None,
        };
        let Some(tools) = tools else { return Ok(reading) };
        let (Question::Chat(conversation), Some(_)) = (question, codec.template()) else {
            return Err(EngineError::input(
                "tools need a conversation and a chat template, but this prompt is token ids or \
                 plain text; give the row `messages`",
            ));
        };
        let mut conversation = conversation.clone();
        offer_tools(&mut conversation, &tools.description().schemas);
        reading.context =
            ReplyContext::of(&Question::Chat(conversation.clone())).with_any_function();
        let Prompt { prompt, columns: mut row, .. } = row();
        row.insert("prompt".into(), prompt);
        reading.with_tools = Some(Arc::new(ToolPrompt { conversation, row }));
        Ok(reading)
    }

    /// Returns a reading in which one of `stops` ends an answer, and stays in it if `are_kept`.
    pub(crate) fn with_stops(self, stops: &[String], are_kept: bool) -> Self {
        Self { stops: stops.into(), keeps_stops: are_kept, ..self }
    }

    /// Adds the functions that an expected message calls; see [`ReplyContext::expecting`].
    pub(crate) fn expecting(self, message: &Value) -> Self {
        Self { context: self.context.expecting(message), ..self }
    }

    /// Returns the reader of the turn that follows `prompt`.
    pub(crate) fn reader(&self, prompt: &[u32]) -> Result<ReplyReader<'a>> {
        let reader = self.codec.reader(prompt, &self.context)?;
        Ok(reader.with_stops(Arc::clone(&self.stops), self.keeps_stops))
    }

    /// Returns the reading of the turns after results, which continue no message of the prompt.
    pub(super) fn after_results(self) -> Self {
        Self { context: self.context.for_new_turn(), ..self }
    }
}
