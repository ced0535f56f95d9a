//! A recipe without secrets, local paths and the names of a fleet's machines.

use std::collections::BTreeMap;

use fleetune_shared::input_names::may_name_plain_text;
use fleetune_shared::inputs::{python_parts, written_recipe};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::keys::{Fact, Topic};
use fleetune_shared::recipe::reward::PythonFunction;
use fleetune_shared::recipe::sample_by::SampleBy;
use fleetune_shared::recipe::settings::scorer::{HasScorers, Scorer, ScorerRole};
use fleetune_shared::recipe::settings::tools::{HasTools, Tool};
use fleetune_shared::recipe::split::fixed_split_seed;
use fleetune_shared::{Input, InputSlot, Recipe};
use serde_json::{Map, Value, json};

use crate::source::{Source, is_path_of_machine, last_part};

/// Returns whether a training seems to have read plain text by lines only because of its edition.
pub(crate) fn assumes_lines(keys: &RecipeKeys, inputs: &[Input]) -> bool {
    let is_text_file = |input: &Input| {
        matches!(input.slot(), InputSlot::Training(_) | InputSlot::HeldOut)
            && may_name_plain_text(input.file.name.as_str())
    };
    // The input of a slice is a copy in another format.
    let is_text_set = |name: &str| name.split('#').any(may_name_plain_text);
    let is_table = keys.dataset_quoting.is_some()
        || keys.dataset_text_field.as_deref().is_some_and(|it| it != "text");
    keys.learns_lines_by_default()
        && !is_table
        && (inputs.iter().any(is_text_file)
            || keys.data_sets().iter().any(|(_, name)| is_text_set(name)))
}

/// Writes out the keys whose defaults depend on the edition, since a card names none.
fn with_defaults_of_edition(mut keys: RecipeKeys, inputs: &[Input]) -> RecipeKeys {
    if assumes_lines(&keys, inputs) {
        keys.sample_by = Some(SampleBy::Line);
    }
    if keys.holds_out_rows() {
        keys.load_best_model_at_end = Some(keys.loads_best_model());
    }
    if keys.test_split_size.is_some() {
        keys.split_seed = fixed_split_seed(&keys).or(keys.seed);
    }
    keys
}

/// Keys of a recipe that decide its result.
pub(crate) fn public_recipe(recipe: &Recipe, inputs: &[Input]) -> Map<String, Value> {
    let mut keys = with_defaults_of_edition(written_recipe(recipe.keys(), inputs), inputs)
        .without_secrets()
        .values_of(|key| !key.schedules() && !key.is_internal() && key.topic() != Topic::Sweep);
    let (slots, mut names) = (recipe.input_slots(), PublicNames::default());
    for (key, value) in keys.iter_mut().filter(|(key, _)| Fact::Path.holds_for(key)) {
        let slot = slots.iter().find(|slot| slot.key() == key);
        replace_texts(value, &mut |name| {
            names.of(
                name,
                slot.map_or_else(|| Source::path(name), |it| Source::of_slot(it, name, inputs)),
            )
        });
    }
    if let Some(folder) = keys.get_mut("image_folder") {
        replace_texts(folder, &mut public_place);
    }
    for role in [ScorerRole::Reward, ScorerRole::Metric] {
        let scorers = recipe.scorers_as(role);
        match keys.get_mut(role.key()) {
            Some(Value::Array(entries)) if !scorers.is_empty() => {
                for (entry, scorer) in entries.iter_mut().zip(scorers) {
                    if let Some(encoder) = scorer.encoder() {
                        let name = &encoder.model;
                        entry[encoder.key()] = names.of(name, Source::model(name)).into();
                    }
                    let Some((kind, value)) = stand_in(scorer, inputs, &mut names) else {
                        continue;
                    };
                    let files = entry.get("files").cloned();
                    *entry = json!({kind: value, "name": scorer.name});
                    if let Some(mut files) = files {
                        replace_texts(&mut files, &mut public_place);
                        entry["files"] = files;
                    }
                    if role == ScorerRole::Reward {
                        entry["weight"] = json!(scorer.weight);
                    }
                }
            }
            _ => _ = keys.shift_remove(role.key()),
        }
    }
    if let Some(tools) = recipe.tools() {
        let functions = keys.get_mut("tools").and_then(Value::as_array_mut).into_iter().flatten();
        for (entry, tool) in functions.zip(&tools.functions) {
            publish_tool(entry, tool, inputs, &mut names);
        }
        if let Some((entry, tool)) =
            keys.get_mut("environment_factory").zip(tools.environment.as_ref())
        {
            publish_tool(entry, tool, inputs, &mut names);
        }
    }
    keys
}

/// Replaces the local paths in the entry of a tool.
fn publish_tool(entry: &mut Value, tool: &Tool, inputs: &[Input], names: &mut PublicNames) {
    if let Some(files) = entry.get_mut("files") {
        replace_texts(files, &mut public_place);
    }
    let written = if entry.is_object() { &mut entry["python"] } else { entry };
    *written = public_function(&tool.function, inputs, names).into();
}

/// Returns the kind and the value that stand for a reward with a path.
fn stand_in(
    reward: &Scorer,
    inputs: &[Input],
    names: &mut PublicNames,
) -> Option<(&'static str, Value)> {
    if let Some(name) = reward.model() {
        return Some(("model", names.of(name, Source::model(name)).into()));
    }
    Some(("python", public_function(reward.python()?, inputs, names).into()))
}

/// Returns `FILE.py:NAME` without the folders of a machine.
fn public_function(function: &PythonFunction, inputs: &[Input], names: &mut PublicNames) -> String {
    // Modules and data files lie around the place that the file had in its job.
    let main = python_parts(inputs, &function.file).into_iter().find(|(part, _)| part.is_main);
    let path = Source::path(&function.file);
    let name = main.map_or(path.name, |(part, _)| part.place);
    let file = names.of(&function.file, Source { name, repo: path.repo });
    format!("{file}:{}", function.name)
}

/// Returns an entry of `files`. The code depends on its path within the recipe's folder.
fn public_place(path: &str) -> String {
    if is_path_of_machine(path) { last_part(path).into() } else { path.into() }
}

/// Paths by their public names, which differ if the paths do.
#[derive(Default)]
struct PublicNames(BTreeMap<String, String>);

impl PublicNames {
    fn of(&mut self, written: &str, Source { name, repo }: Source) -> String {
        if repo.is_some() {
            return name;
        }
        // A pattern gets a folder, since it would match the other files too.
        let mut number = usize::from(name.contains(['*', '?']));
        loop {
            let public = if number == 0 { name.clone() } else { format!("./{number}/{name}") };
            if self.0.entry(public.clone()).or_insert_with(|| written.into()) == written {
                return public;
            }
            number += 1;
        }
    }
}

fn replace_texts(value: &mut Value, replace: &mut dyn FnMut(&str) -> String) {
    match value {
        Value::String(text) => *text = replace(text),
        Value::Array(items) => items.iter_mut().for_each(|it| replace_texts(it, replace)),
        Value::Object(keys) => keys.values_mut().for_each(|it| replace_texts(it, replace)),
        _ => {}
    }
}
