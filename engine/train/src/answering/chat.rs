//! Answers with tools to one question at a time, for `fleetune chat` and `fleetune generate`.

use fleetune_compute::memory::RetainBlocks;
use fleetune_data::chat::episodes::{messages_of, offer_tools};
use fleetune_data::{Prompt, Question};
use fleetune_model::decode::driver::{Allocation, Driver};
use fleetune_model::generate::{Generator, Response, Settings};
use fleetune_rewards::tools::toolbox::Toolbox;
use serde_json::{Map, Value};

use super::{Answering, Completions, Reading, TurnEvent};
use crate::{EngineError, Result};

/// Tools with the keys and values of a conversation. It belongs to the base that first uses it.
#[derive(Debug)]
pub struct ToolChat {
    tools: Toolbox,
    /// Columns that an environment's `reset` gets beside the prompt.
    columns: Map<String, Value>,
    driver: Option<Driver<usize>>,
}

impl ToolChat {
    /// Creates a chat with an empty cache.
    #[must_use]
    pub fn new(tools: Toolbox) -> Self {
        Self { tools, columns: Map::new(), driver: None }
    }

    /// Sets the columns of the row that the next questions are made of, for an environment's `reset`.
    pub fn set_columns(&mut self, columns: Map<String, Value>) {
        self.columns = columns;
    }

    /// Answers a question, and runs the model's calls on the way. Each question has a new environment.
    ///
    /// # Errors
    /// As [`Generator::respond`], for a question that is no conversation, and if the tools have died.
    pub fn respond(
        &mut self,
        generator: &Generator,
        question: &Question,
        settings: &Settings,
        on_event: &mut dyn FnMut(TurnEvent<'_>),
    ) -> Result<Response> {
        let (weights, codec, tools) = (generator.weights(), generator.codec(), Some(&self.tools));
        let (model, limits) = (weights.model, generator.single_answer_limits());
        let mut question = question.clone();
        if let Question::Chat(conversation) = &mut question {
            offer_tools(conversation, &self.tools.description().schemas);
        }
        let question = question.shaped(codec.format().prompting(), codec.template().is_some());
        let row = || Prompt {
            prompt: messages_of(&question),
            columns: self.columns.clone(),
            ..Prompt::default()
        };
        let reading = Reading::of_question(codec, &question, row, tools)?;
        let prompt = codec.prompt(question, None)?;

        let _retain_blocks = RetainBlocks::begin();
        // After an error the driver is dropped, with the turn that it was computing.
        let new = || Driver::new(model, limits, Allocation::OnDemand);
        let driver = self.driver.take().map_or_else(new, Ok)?;
        let mut answering = Answering { driver, completions: Completions::new(limits, tools) };
        answering.submit(
            model,
            prompt.map(|ids| weights.request(ids, settings, codec)),
            Some(reading),
        )?;
        while !answering.completions.have_ended() {
            answering.pass_showing(model, on_event).map_err(|halt| halt.into_error(0))?;
        }
        let Answering { driver, mut completions } = answering;
        self.driver = Some(driver);
        let response = completions.take_all().pop().map(|it| it.into_response().0);
        response.ok_or_else(|| EngineError::internal("a question has no completion"))
    }
}
