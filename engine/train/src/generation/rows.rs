//! Rows of the output: the columns of the input, the answer, and both in a format of training.

use std::collections::HashMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;

use fleetune_data::chat::episodes::{episode_of, turn_message};
use fleetune_data::rows::spellings::Spellings;
use fleetune_data::sets::class_columns::ClassColumns;
use fleetune_data::sets::pair_cells::PairCells;
use fleetune_data::{Extent, ModelFormat, Prompt, Prompts, Reply};
use fleetune_model::generate::End;
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::recipe::settings::scorer::{HasScorers, ScorerRole};
use fleetune_shared::recipe::{Keep, Online};
use fleetune_shared::{FileName, Recipe};
use indexmap::IndexMap;
use serde_json::{Map, Value, json};

use super::images::name_images;
use super::pairing::{Candidate, Source};
use super::pairs::Pairs;
use crate::answering::tools::with_environment;
use crate::image_references::references_in;
use crate::scoring::Rewarded;
use crate::setup::TrainingData;
use crate::{EngineError, Result};

type Row = Map<String, Value>;

/// Columns that any answer may get.
const WRITTEN: [&str; 5] =
    ["completion", "finish_reason", "reasoning_content", "tool_calls", "messages"];
/// Column of `with_probability`.
const PROBABILITY: &str = "probability";

/// Prompts of a run, and the way in which they become rows.
#[derive(Clone, Debug)]
pub(crate) struct Rows {
    pub(super) prompts: Prompts,
    pub(super) online: Online,
    pub(super) keep: Keep,
    /// Whether the recipe has `prefix_tokens`.
    has_prefixes: bool,
    /// Whether each answer gets its probability.
    pub(super) has_probability: bool,
    /// Names of the rewards.
    rewards: Vec<String>,
    /// Present with `keep: pairs`.
    pub(super) pairs: Option<Pairs>,
    renamed: IndexMap<String, String>,
    classes: ClassColumns,
    /// Default system message. The rows leave it out, since a student has its own.
    system: Option<String>,
    /// Schemas of the run's tools, which a row gets unless it has its own.
    schemas: Vec<Value>,
    /// Numbers as the input spells them, by the index of their prompt.
    spellings: HashMap<usize, Spellings>,
}

impl Rows {
    /// Checks that the output overwrites no column of the prompts in `data`.
    pub(crate) fn new(
        recipe: &Recipe,
        format: Option<&ModelFormat>,
        data: &TrainingData,
        tools: Option<&Toolbox>,
    ) -> Result<Self> {
        let (Some(format), TrainingData::Prompts(data)) = (format, data) else {
            return Err(EngineError::input(
                "`task: generate` writes text, and the model has no tokenizer",
            ));
        };
        let rewards = with_environment(recipe.reward_scorers(), tools, ScorerRole::Reward);
        let mut rows = Self {
            prompts: data.train.clone(),
            online: data.online.clone(),
            keep: recipe.keys().keep.unwrap_or_default(),
            rewards: rewards.into_iter().map(|it| it.name).collect(),
            has_prefixes: recipe.keys().prefix_tokens.is_some(),
            has_probability: recipe.keys().with_probability == Some(true),
            pairs: None,
            renamed: recipe.keys().rename_columns.clone().unwrap_or_default(),
            classes: ClassColumns::of(&data.train)?,
            system: format.prompting().system().map(str::to_owned),
            schemas: tools.map(|it| it.description().schemas.clone()).unwrap_or_default(),
            spellings: HashMap::new(),
        };
        // The first prompt has the names of the columns of all.
        rows.unanswered(0, &rows.prompts.get(0)?.into_holder())?;
        if rows.keep == Keep::Pairs {
            rows.pairs = Some(Pairs::new(recipe, format, &rows.prompts)?);
        }
        Ok(rows)
    }

    /// Reads the files again, so that the rows repeat each number as it is spelled there.
    pub(super) fn with_spellings(mut self) -> Result<Self> {
        for (index, spellings) in self.prompts.spellings()? {
            let renamed = spellings.renamed(|column| self.name_of(column).to_owned());
            self.spellings.insert(index, renamed);
        }
        Ok(self)
    }

    /// Returns the most tokens of a prompt with its answer.
    pub(crate) fn tokens_max(&self) -> usize {
        self.prompts.stats.longest + self.online.generation.max_completion_length
    }

    /// Writes the rows with a stand-in for each answer. Ends when the file is so large that a check
    /// reads only its first rows. If only the first prompts were read, repeats them up to that size.
    pub(crate) fn write_outline(&self, folder: &Path, is_partial: bool) -> Result<()> {
        let answers = if self.keep == Keep::All { self.online.generation.group } else { 1 };
        let scores = Rewarded { scores: vec![Some(0.0); self.rewards.len()], total: Some(0.0) };
        let mut lines = String::new();
        for index in 0..self.prompts.len() {
            let prompt = self.prompts.get(index)?.into_holder();
            let replies = [" a", " b"].map(Reply::plain);
            lines += &match &self.pairs {
                None => {
                    let answer = (&replies[0], End::Stop, self.has_probability.then_some(1.0));
                    self.line(index, &prompt, answer, &scores)?
                }
                Some(pairs) => {
                    let pair = replies.each_ref().map(|reply| Candidate {
                        reply,
                        source: Source::Ended,
                        reward: Some(0.0),
                    });
                    self.pair_line(index, &prompt, pairs.cells(index, &prompt, pair)?)?
                }
            };
        }
        let path = folder.join(FileName::of_rows(0).as_str());
        let io = |error| EngineError::io(&path, error);
        let mut file = File::create(&path).map_err(io)?;
        let copies_max = if is_partial { usize::MAX } else { answers };
        for _ in 0..copies_max {
            file.write_all(lines.as_bytes()).map_err(io)?;
            if Extent::FirstRows.rows_max([&path])?.is_some() {
                break;
            }
        }
        Ok(())
    }

    /// Returns the line of an answer to the prompt with this index.
    pub(super) fn line(
        &self,
        index: usize,
        prompt: &Prompt,
        (reply, end, probability): (&Reply, End, Option<f64>),
        scores: &Rewarded,
    ) -> Result<String> {
        let (mut row, asked) = self.unanswered(index, prompt)?;
        self.classes.add_names(index, &mut row, |column| self.name_of(column).to_owned());
        let mut parts = Row::new();
        if !reply.reasoning.is_empty() {
            parts.insert("reasoning_content".into(), json!(reply.reasoning));
        }
        if !reply.calls.is_empty() {
            parts.insert("tool_calls".into(), reply.tool_calls().into());
        }
        let reason = match end {
            End::Length => "length",
            End::Stop if reply.calls.is_empty() => "stop",
            End::Stop => "tool_calls",
        };
        row.insert("completion".into(), json!(reply.content));
        row.insert("finish_reason".into(), json!(reason));
        row.extend(probability.map(|value| (PROBABILITY.to_owned(), json!(value))));
        row.extend(parts);
        if !self.rewards.is_empty() {
            let names = self.rewards.iter().cloned();
            row.insert("reward".into(), json!(scores.total));
            row.insert("rewards".into(), names.zip(scores.scores.iter().copied()).collect());
        }
        if asked.is_array() {
            row.insert("messages".into(), conversation(asked, reply));
            if !self.schemas.is_empty() && row.get("tools").is_none_or(Value::is_null) {
                row.insert("tools".into(), self.schemas.clone().into());
            }
        } else if !row.keys().any(|name| name.eq_ignore_ascii_case("prompt")) {
            row.insert("prompt".into(), asked);
        }
        self.spelled(index, row)
    }

    /// Returns the line with the `cells` of a pair. The other columns are as the rewards got them, so
    /// that those of a later stage get the same.
    pub(super) fn pair_line(&self, index: usize, prompt: &Prompt, cells: Row) -> Result<String> {
        let (mut row, _) = self.unanswered(index, prompt)?;
        let scored = prompt.columns.iter().filter(|(_, cell)| !cell.is_null());
        row.extend(scored.map(|(name, cell)| (self.name_of(name).to_owned(), cell.clone())));
        row.retain(|name, _| !name.eq_ignore_ascii_case("prompt"));
        // An input that is itself a pair says nothing about the end of the new `chosen`.
        let (column, cut) = PairCells::CUT_CHOSEN;
        row.retain(|name, cell| name != column || cell.as_str() != Some(cut));
        row.extend(cells);
        self.spelled(index, row)
    }

    /// Returns a row as a line, with the numbers as the input of the prompt with this index has them.
    fn spelled(&self, index: usize, mut row: Row) -> Result<String> {
        if !references_in(row.values()).is_empty() {
            let original = self.prompts.original(index)?;
            let written = references_in(original.values());
            row.values_mut().try_for_each(|cell| name_images(cell, &written))?;
        }
        Ok(self.spellings.get(&index).cloned().unwrap_or_default().line(&row))
    }

    /// Returns the columns of the input as the output names them, and the text or messages of the prompt.
    fn unanswered(&self, index: usize, prompt: &Prompt) -> Result<(Row, Value)> {
        let original = self.prompts.original(index)?;
        self.check_names(&original, prompt)?;
        let asked = self.without_system(prompt.prompt.clone(), &original);
        let mut row = Row::from_iter(
            original.iter().map(|(name, cell)| (self.name_of(name).into(), cell.clone())),
        );
        row.retain(|name, _| !name.eq_ignore_ascii_case("messages"));
        if row.len() < original.len() {
            // The conversation gets a new last answer. Its own has a column, as for rewards.
            let moved = prompt
                .columns
                .iter()
                .filter(|(name, cell)| !cell.is_null() && !original.contains_key(*name));
            row.extend(moved.map(|(name, cell)| (self.name_of(name).into(), cell.clone())));
        }
        Ok((row, asked))
    }

    fn name_of<'a>(&'a self, column: &'a str) -> &'a str {
        self.renamed.get(column).map_or(column, String::as_str)
    }

    fn check_names(&self, original: &Row, prompt: &Prompt) -> Result<()> {
        if prompt.prompt.is_null() {
            return Err(EngineError::input(
                "`task: generate` needs prompts as text or messages, found token ids",
            ));
        }
        let mut written = WRITTEN.to_vec();
        written.extend((!prompt.prompt.is_array()).then_some("prompt"));
        written.extend(["reward", "rewards"].iter().filter(|_| !self.rewards.is_empty()));
        written.extend(self.has_probability.then_some(PROBABILITY));
        if self.keep == Keep::Pairs {
            written = Pairs::columns();
            written.extend(self.has_prefixes.then_some(PairCells::CUT_CHOSEN.0));
        }
        let columns = || original.keys().chain(prompt.columns.keys());
        for column in columns() {
            let name = self.name_of(column);
            let is = |other: &&str| name.eq_ignore_ascii_case(other);
            // Rewards get every column but the one that is the prompt.
            let is_prompt = ["prompt", "messages"].iter().any(is)
                && prompt.columns.get(column).is_none_or(Value::is_null);
            let is_taken =
                name != column && columns().any(|it| it != column && self.name_of(it) == name);
            if is_taken || (written.iter().any(is) && !is_prompt) {
                return Err(EngineError::input(format!(
                    "the output would overwrite the column `{name}`; keep it under another name, as \
                     in `rename_columns: {{{column}: old_{column}}}`"
                )));
            }
        }
        Ok(())
    }

    fn without_system(&self, mut asked: Value, original: &Row) -> Value {
        let is_own = |text: &&str| json!(original).to_string().contains(&json!(text).to_string());
        let Some(system) = self.system.as_deref().filter(|it| !is_own(it)) else { return asked };
        match &mut asked {
            Value::Array(all) => all.retain(|it| it["role"] != "system" || it["content"] != system),
            Value::String(text) => {
                *text = text.strip_prefix(&format!("{system}\n\n")).unwrap_or(text).into();
            }
            _ => {}
        }
        asked
    }
}

/// Returns the messages of a prompt with those of its completion. A last message of the assistant is
/// continued by the first turn.
fn conversation(asked: Value, reply: &Reply) -> Value {
    let (asked, mut turns) = match episode_of(reply) {
        Some(episode) => (episode.observed(asked), episode.messages.clone()),
        None => (asked, vec![turn_message(reply)]),
    };
    let Value::Array(mut messages) = asked else { return asked };
    if let Some(first) = turns.first_mut()
        && let Some(mut begun) = messages.pop_if(|last| last["role"] == "assistant")
    {
        let texts = [&begun, first].map(|it| it["content"].as_str().unwrap_or_default());
        first["content"] = texts.concat().into();
        first.as_object().into_iter().flatten().for_each(|(name, it)| begun[name] = it.clone());
        *first = begun;
    }
    messages.extend(turns);
    messages.into()
}
