//! The stages that led to a result, as paragraphs and as one pipeline file.

use std::collections::BTreeMap;

use fleetune_shared::InputRole;
use fleetune_shared::earlier_stage::weights_among;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::tool_use::ToolUse;
use serde_json::{Value, json};

use crate::card::{ModelCard, STAGES_MAX};
use crate::figures::{figure, kept};
use crate::quoting::{code, yaml_block, yaml_line};
use crate::reference::{Content, Link};
use crate::{provenance, tables};

/// It is the same for a removed job and for another user's, so that it tells nothing of either.
const MISSING: &str = "The stage that made it is missing, so the chain ends here: its job or its \
    files were removed, the writer of this card may not read it, or it left no card.";

/// All stages of a result, each after those that it used. The last is the result's own.
pub(crate) struct Chain<'a> {
    result: &'a ModelCard,
    cards: Vec<&'a ModelCard>,
    /// Whether a pipeline can run each.
    runs: Vec<bool>,
}

impl<'a> Chain<'a> {
    pub(crate) fn of(result: &'a ModelCard) -> Self {
        let cards = result.stages.iter().map(|stage| &stage.card).chain([result]).collect();
        let mut chain = Self { result, cards, runs: Vec::new() };
        for at in 0..chain.cards.len() {
            let card = chain.cards[at];
            let runs = if card.merge.is_empty() {
                !card.recipe.is_empty() && !card.is_scripted()
            } else {
                chain.merged(card).is_some()
            };
            chain.runs.push(runs);
        }
        chain
    }

    /// Returns the index of the stage that made an input.
    fn maker(&self, link: &Link) -> Option<usize> {
        self.result.stages.iter().position(|stage| stage.content == link.content)
    }

    /// Does the same, if that stage is in the pipeline.
    fn running_maker(&self, link: &Link) -> Option<usize> {
        self.maker(link).filter(|at| self.runs.get(*at) == Some(&true))
    }

    /// Returns the stage of the pipeline whose adapter a card merges into its base.
    fn merged(&self, card: &ModelCard) -> Option<usize> {
        let adapter = card.links.iter().find(|link| link.role == InputRole::Adapter)?;
        if card.is_adapter() { None } else { self.running_maker(adapter) }
    }

    /// Returns the name of a stage in the pipeline, such as `sft-1`.
    fn name(&self, at: usize) -> String {
        format!("{}-{}", work(self.cards[at]), at + 1)
    }

    /// Returns the section on the stages; none if no stage came before the result's own.
    pub(crate) fn paragraphs(&self) -> Vec<String> {
        if self.result.stages.is_empty() {
            let missing = self.sources(self.result);
            return missing.map_or_else(Vec::new, |it| vec!["## Stages".into(), it]);
        }
        let mut parts = vec!["## Stages".to_owned()];
        if self.result.stages.len() >= STAGES_MAX {
            parts.push(format!("A card lists at most {STAGES_MAX} earlier stages."));
        }
        for (at, card) in self.cards.iter().enumerate() {
            let title = if card.name.is_empty() { work(card) } else { card.name.as_str() };
            parts.push(format!("### {}. {}", at + 1, code(title)));
            let place = if self.runs[at] {
                format!("It is {} in the pipeline.", code(&self.name(at)))
            } else {
                "No pipeline can run it, so make its result first.".into()
            };
            parts.push(format!("Task: {}.{} {place}", code(work(card)), facts(card)));
            parts.extend(self.sources(card));
            if !self.runs[at] && card.merge.is_empty() {
                parts.push(yaml_block(&card.recipe));
            }
            // The other sections have those of the result.
            if at + 1 < self.cards.len() {
                parts.extend(provenance::paragraphs(&provenance::run(card, &self.result.stages)));
                parts.extend(details(card));
            }
        }
        parts
    }

    /// Lists the results that a stage has used, and those whose stages are missing.
    fn sources(&self, card: &ModelCard) -> Option<String> {
        let recipe = json!(card.recipe);
        let subject = |pointer: &str, role: InputRole| match pointer.split('/').nth(1) {
            Some(key) => code(key),
            None if role == InputRole::Adapter => "A merged adapter".into(),
            None => "A merged model".into(),
        };
        let missing = |pointer: &str, role: InputRole| {
            let name = recipe.pointer(pointer).and_then(Value::as_str);
            let name = name.map_or_else(|| "an earlier result".into(), code);
            format!("- {} is {name}. {MISSING}", subject(pointer, role))
        };
        let mut lines = Vec::new();
        for link in &card.links {
            if let Some(at) = self.maker(link) {
                let subject = subject(&link.pointer, link.role);
                lines.push(format!("- {subject} is the result of stage {}.", at + 1));
            } else if link.is_result {
                lines.push(missing(&link.pointer, link.role));
            }
        }
        // A card that version 0.4.0 has stored has no links.
        if card.links.is_empty() && card.recipe.contains_key("init_adapter") {
            lines.push(missing("/init_adapter", InputRole::Adapter));
        }
        (!lines.is_empty()).then(|| lines.join("\n"))
    }

    /// Returns the stages that a pipeline can run as a block of YAML; `None` if there are none.
    pub(crate) fn pipeline(&self) -> Option<String> {
        let mut lines = Vec::new();
        let mut data = BTreeMap::new();
        for at in (0..self.cards.len()).filter(|at| self.runs[*at]) {
            let card = self.cards[at];
            if !card.merge.is_empty() {
                let stage = json!({"merge": self.merged(card).map(|it| self.name(it))});
                lines.push(format!("  {}", yaml_line(&self.name(at), &stage)));
                continue;
            }
            let heading = yaml_line(&self.name(at), &Value::Null);
            lines.push(format!("  {}\n    recipe:", heading.trim_end_matches(" null")));
            let recipe = self.recipe(at, &mut data);
            let keys = recipe.as_object().into_iter().flatten();
            lines.extend(keys.map(|(key, value)| format!("      {}", yaml_line(key, value))));
        }
        (!lines.is_empty()).then(|| format!("```yaml\nstages:\n{}\n```", lines.join("\n")))
    }

    /// Returns a recipe that names earlier stages as a pipeline does. `data` has the local data
    /// sets of those stages; another one of the same name gets a folder.
    fn recipe(&self, at: usize, data: &mut BTreeMap<String, Content>) -> Value {
        let card = self.cards[at];
        let mut recipe = json!(card.recipe);
        for link in &card.links {
            let Some(Value::String(name)) = recipe.pointer_mut(&link.pointer) else { continue };
            let is_rows = link.role == InputRole::Data;
            let is_local = !name.contains('/') || name.starts_with("./");
            if let Some(maker) = self.running_maker(link) {
                let split = if is_rows { name.rfind('#') } else { None };
                *name = format!("job:{}{}", self.name(maker), split.map_or("", |it| &name[it..]));
            } else if is_rows && is_local && !link.is_result {
                let first = data.entry(name.clone()).or_insert_with(|| link.content.clone());
                if *first != link.content {
                    *name = format!("./{}/{}", self.name(at), name.trim_start_matches("./"));
                }
            }
        }
        recipe
    }
}

/// Returns the earlier stage whose scoring `result` inherits, by [`MainScore::sets_scoring`].
#[must_use]
pub fn scored_stage(result: &ModelCard) -> Option<&ModelCard> {
    if sets_scoring(result) {
        return None;
    }
    let mut card = result;
    for _ in &result.stages {
        let link = weights_among(&card.links, |link, role| link.role == role)?;
        card = &result.stages.iter().find(|stage| stage.content == link.content)?.card;
        if sets_scoring(card) {
            return Some(card);
        }
    }
    None
}

fn sets_scoring(card: &ModelCard) -> bool {
    let metric = card.recipe.get("metric_for_best_model").and_then(Value::as_str);
    let has_scorers = card.recipe.get("scorers").is_some_and(|it| !it[0].is_null());
    MainScore::sets_scoring(metric.map(MainScore::of_training).as_ref(), has_scorers)
}

fn work(card: &ModelCard) -> &str {
    if card.merge.is_empty() { card.task().unwrap_or("job") } else { "merge" }
}

/// Returns sentences on the run of a stage, each after a space. A merge has none.
fn facts(card: &ModelCard) -> String {
    if card.merge.is_empty() { run_facts(card) } else { String::new() }
}

/// Returns sentences on the training or generation that a card describes, each after a space.
pub(crate) fn run_facts(card: &ModelCard) -> String {
    let mut facts = Vec::new();
    facts.extend(card.step.map(|step| format!(" Its weights are those after step {step}.")));
    if let Some(rows) = card.rows {
        facts.push(if card.task() == Some("generate") {
            format!(" It {}.", kept(rows, card.generated.keys()))
        } else {
            format!(" It was trained on {rows} row{}.", if rows == 1 { "" } else { "s" })
        });
    }
    let named =
        |(name, it): (&String, &f64)| Some(format!("{} {}", code(name), figure(name, *it)?));
    let measured = MainScore::sorted(None, &card.generated).into_iter().filter_map(named);
    let measured = Vec::from_iter(measured);
    if !measured.is_empty() {
        facts.push(format!(" Its completions had {}.", measured.join(", ")));
    }
    facts.extend(ToolUse::of(&card.generated).map(|it| format!(" With tools, it made {it}.")));
    if let Some(trial) = &card.trial {
        let keys = Vec::from_iter(trial.keys.iter().map(|key| code(key))).join(", ");
        facts.push(format!(" It is a trial of the sweep {} over {keys}.", code(&trial.sweep)));
    }
    if card.is_resumed {
        facts.push(" It continued the checkpoint of an earlier job.".into());
    }
    if let Some(cause) = card.stop_cause {
        let why = cause.shortfall().map(|why| format!(": {why}")).unwrap_or_default();
        facts.push(format!(" Its job was {} before its end{why}.", cause.word()));
    }
    facts.concat()
}

/// Returns the scores and the files of an earlier stage.
fn details(card: &ModelCard) -> Vec<String> {
    let mut parts = Vec::new();
    if card.merge.len() > 1 {
        parts.push(yaml_block(&card.merge));
    }
    parts.extend(card.evaluations.iter().map(|it| tables::scores(card, it)));
    parts.extend(tables::files(&card.inputs));
    parts
}
