//! `keep: pairs`: the expected answers of the prompts, and the cells of a pair.

use fleetune_data::sets::pair_cells::PairCells;
use fleetune_data::{ModelFormat, Prompt, Prompts, Reply};
use fleetune_model::generate::{End, Response, TextCodec};
use fleetune_shared::Recipe;
use serde_json::{Map, Value, json};

use super::pairing::Candidate;
use crate::{EngineError, Result};

/// Columns with the weighted sums of the rewards.
const REWARDS: [&str; 2] = ["chosen_reward", "rejected_reward"];
/// Number of first prompts of which one must have an answer for `include_expected`.
const PROMPTS_SEARCHED: usize = 1000;

/// A row's expected answer, scored as if the model had written it.
pub(super) struct Expected {
    pub(super) response: Response,
    pub(super) reward: Option<f64>,
}

/// Maker of the pairs of a run.
#[derive(Clone, Debug)]
pub(super) struct Pairs {
    prompts: Prompts,
    cells: PairCells,
    includes_expected: bool,
}

impl Pairs {
    /// Checks that the prompts have expected answers, if the recipe needs them.
    pub(super) fn new(recipe: &Recipe, format: &ModelFormat, prompts: &Prompts) -> Result<Self> {
        let pairs = Self {
            prompts: prompts.clone(),
            cells: PairCells::new(prompts, format, &recipe.data)?,
            includes_expected: recipe.keys().include_expected == Some(true),
        };
        let searched = prompts.len().min(PROMPTS_SEARCHED);
        for index in 0..searched {
            if pairs.expected(index)?.is_some() || !pairs.includes_expected {
                return Ok(pairs);
            }
        }
        Err(EngineError::input(format!(
            "`include_expected`: none of the first {searched} rows has an answer; give it the \
             column `answer`, or set `dataset_columns: {{instruction: NAME, output: NAME}}`"
        )))
    }

    /// Returns the columns that a pair gets.
    pub(super) fn columns() -> Vec<&'static str> {
        PairCells::COLUMNS.into_iter().chain(REWARDS).collect()
    }

    /// Returns the expected answer to the prompt with this index, if it has one that competes.
    pub(super) fn competing(
        &self,
        index: usize,
        prompt: &Prompt,
        codec: &TextCodec,
    ) -> Result<Option<Response>> {
        if !self.includes_expected {
            return Ok(None);
        }
        let Some(message) = self.expected(index)? else { return Ok(None) };
        let reply = Reply::of_message(&message, codec.markup());
        let mut ids = codec.tokenizer().encode(&reply.raw)?;
        ids.extend(codec.stop_ids().first());
        Ok(Some(Response::new(prompt.input_ids.clone(), ids, End::Stop, reply)))
    }

    /// Returns the cells of the chosen and the rejected answer to the prompt with this index.
    pub(super) fn cells(
        &self,
        index: usize,
        prompt: &Prompt,
        pair: [Candidate<'_>; 2],
    ) -> Result<Map<String, Value>> {
        let expected = self.expected(index)?;
        let are_cut = pair.map(|it| it.source.is_cut());
        let mut cells =
            self.cells.of(prompt, pair.map(|it| it.reply), are_cut, expected.as_ref())?;
        for (name, answer) in REWARDS.into_iter().zip(pair) {
            cells.insert(name.into(), json!(answer.reward));
        }
        Ok(cells)
    }

    fn expected(&self, index: usize) -> Result<Option<Value>> {
        let found = self.cells.expected(index, self.prompts.original(index)?);
        Ok(found.map_err(|error| error.at(format!("the answer of prompt {}", index + 1)))?)
    }
}
