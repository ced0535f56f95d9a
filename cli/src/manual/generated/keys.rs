//! The reference of recipe keys, from their JSON Schema and the table of keys.

use fleetune_shared::recipe::keys::Key;
use fleetune_shared::recipe::{FinetuningTask, schema};
use serde_json::Value;

/// Heading and first key of each section of `RecipeKeys`, whose order the schema keeps.
const SECTIONS: [(&str, &str); 13] = [
    ("General", "name"),
    ("Data", "dataset_name"),
    ("Method", "use_peft"),
    ("Images", "freeze_vision_tower"),
    ("Training", "learning_rate"),
    ("Preferences", "loss_type"),
    ("Generation", "rewards"),
    ("GRPO", "epsilon"),
    ("PPO", "num_ppo_epochs"),
    ("Checkpoints", "save_steps"),
    ("Evaluation", "eval_strategy"),
    ("Loop", "idle_seconds"),
    ("Sweep", "sweep"),
];

pub(super) fn markdown() -> String {
    let schema = Schema(schema());
    let tasks = schema.tasks();
    let mut blocks = Vec::new();
    for entry in schema.entries() {
        let section = SECTIONS.iter().find(|(_, first)| *first == entry.path);
        blocks.extend(section.map(|(heading, _)| format!("## {heading}")));
        blocks.push(format!("### `{}`", entry.path));
        blocks.extend(description(entry.form).split("\n\n").map(one_line));

        let mut facts = vec![format!("Value: {}.", schema.holds(entry.form))];
        if let Some(key) = Key::named(&entry.path) {
            facts.extend(tasks_of(key, &tasks).map(|tasks| format!("Tasks: {tasks}.")));
            if !key.aliases().is_empty() {
                facts.push(format!("Other names: {}.", in_code(key.aliases())));
            }
        }
        blocks.push(facts.join("\n"));

        let item = |(word, form)| format!("- `{word}`: {}", one_line(description(form)));
        let words = Vec::from_iter(schema.words(entry.form).map(item));
        if !words.is_empty() {
            blocks.push(words.join("\n"));
        }
    }
    blocks.join("\n\n")
}

/// Returns all tasks, each with its word in a recipe.
pub(super) fn tasks() -> Vec<(String, FinetuningTask)> {
    Schema(schema()).tasks()
}

/// Returns names as code spans, with commas between them.
pub(super) fn in_code(names: &[impl AsRef<str>]) -> String {
    Vec::from_iter(names.iter().map(|name| format!("`{}`", name.as_ref()))).join(", ")
}

/// Names the tasks that may set a key, or the others if those are fewer. Returns `None` for all.
fn tasks_of(key: &Key, tasks: &[(String, FinetuningTask)]) -> Option<String> {
    let words = |has_key: bool| {
        let chosen = tasks.iter().filter(|(_, task)| key.belongs_to(*task) == has_key);
        Vec::from_iter(chosen.map(|(word, _)| word))
    };
    match (words(true), words(false)) {
        (_, without) if without.is_empty() => None,
        (with, without) if without.len() < with.len() => {
            Some(format!("all but {}", in_code(&without)))
        }
        (with, _) => Some(in_code(&with)),
    }
}

fn description(form: &Value) -> &str {
    form["description"].as_str().unwrap_or_default()
}

/// Joins the lines of a doc comment, which end where the source is full.
fn one_line(text: &str) -> String {
    text.replace('\n', " ")
}

/// Key at any depth.
struct Entry<'a> {
    /// Names from the top of the recipe, with dots between them. `KEY` stands for any name.
    path: String,
    /// Its part of the schema.
    form: &'a Value,
}

/// JSON Schema of recipes. A form is a part of it that describes a value.
struct Schema(Value);

impl Schema {
    /// Returns all keys, each before those inside it.
    fn entries(&self) -> Vec<Entry<'_>> {
        let mut entries = Vec::new();
        self.add_inner("", &self.0, &mut entries);
        entries
    }

    fn add_inner<'a>(&'a self, prefix: &str, form: &'a Value, entries: &mut Vec<Entry<'a>>) {
        for choice in self.choices(form) {
            for (name, form) in choice["properties"].as_object().into_iter().flatten() {
                let path = format!("{prefix}{name}");
                // Two choices may have the same key.
                if entries.iter().all(|entry| entry.path != path) {
                    entries.push(Entry { path: path.clone(), form });
                    self.add_inner(&format!("{path}."), form, entries);
                }
            }
            if let Some(values) = choice.get("additionalProperties") {
                self.add_inner(&format!("{prefix}KEY."), values, entries);
            }
        }
    }

    /// Returns the forms that a value may take, without references and unions.
    fn choices<'a>(&'a self, form: &'a Value) -> Vec<&'a Value> {
        let referred = form["$ref"].as_str().and_then(|it| self.0.pointer(it.strip_prefix('#')?));
        let form = referred.unwrap_or(form);
        match form["anyOf"].as_array().or(form["oneOf"].as_array()) {
            Some(union) => union.iter().flat_map(|form| self.choices(form)).collect(),
            None => vec![form],
        }
    }

    /// Iterates over the fixed words that a value may be, each with its form.
    fn words<'a>(&'a self, form: &'a Value) -> impl Iterator<Item = (&'a str, &'a Value)> {
        self.choices(form).into_iter().filter_map(|form| Some((form["const"].as_str()?, form)))
    }

    fn tasks(&self) -> Vec<(String, FinetuningTask)> {
        let task = |(word, _): (&str, _)| {
            let task = serde_json::from_value(word.into()).expect("the schema lists only tasks");
            (word.to_owned(), task)
        };
        self.words(&self.0["properties"]["task"]).map(task).collect()
    }

    /// Says what a value may be, such as "text, or a list of texts".
    fn holds(&self, form: &Value) -> String {
        let mut nouns = self.nouns(form, |[one, _]| one);
        nouns.dedup();
        nouns.join(", or ")
    }

    /// Says what the values in a list or mapping may be, such as "numbers".
    fn each_holds(&self, form: &Value) -> String {
        let mut nouns = self.nouns(form, |[_, many]| many);
        nouns.dedup();
        if nouns.is_empty() { "values".into() } else { nouns.join(" or ") }
    }

    fn nouns(&self, form: &Value, number: fn([String; 2]) -> String) -> Vec<String> {
        self.choices(form).into_iter().filter_map(|form| self.noun(form)).map(number).collect()
    }

    /// Returns the singular and the plural for one choice, or `None` for null and for any value.
    fn noun(&self, form: &Value) -> Option<[String; 2]> {
        // An optional key has its type first, and then `null`.
        let kind = form["type"].as_str().or(form["type"][0].as_str())?;
        let plain = match kind {
            "string" if form.get("const").is_some() => ["one of the words below", "words"],
            "string" => ["text", "texts"],
            "boolean" => ["`true` or `false`"; 2],
            "integer" => ["a whole number", "whole numbers"],
            "number" => ["a number", "numbers"],
            "object" if form.get("properties").is_some() => {
                ["a mapping with the keys below", "mappings with the keys below"]
            }
            "object" => {
                let values = self.each_holds(&form["additionalProperties"]);
                return Some(
                    ["a mapping", "mappings"].map(|it| format!("{it} from names to {values}")),
                );
            }
            "array" => {
                let items = self.each_holds(&form["items"]);
                return Some(["a list", "lists"].map(|it| format!("{it} of {items}")));
            }
            _ => return None,
        };
        Some(plain.map(str::to_owned))
    }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::recipe::{CpoLoss, DpoLoss, GrpoLoss, KtoLoss};
    use pulldown_cmark::{Event, Parser, Tag};

    use super::*;
    use crate::manual::Section;

    fn section(heading: &str) -> String {
        let page = markdown();
        let found = Section::all(&page).into_iter().find(|it| it.heading == heading);
        found.unwrap_or_else(|| panic!("no section `{heading}`")).whole.to_owned()
    }

    #[test]
    fn every_key_and_word_has_a_description_and_every_key_a_type() {
        let schema = Schema(schema());
        for Entry { path, form } in schema.entries() {
            assert!(!description(form).is_empty(), "`{path}` needs a doc comment");
            assert!(!schema.holds(form).is_empty(), "`{path}` has an unknown type");
            for (word, form) in schema.words(form) {
                assert!(!description(form).is_empty(), "`{path}: {word}` needs a doc comment");
            }
        }
    }

    #[test]
    fn the_page_has_every_key_at_every_depth() {
        let (page, schema) = (markdown(), schema());
        for key in Key::all() {
            assert_eq!(
                page.matches(&format!("### `{}`\n", key.name())).count(),
                1,
                "{}",
                key.name()
            );
        }
        for (name, form) in schema["$defs"].as_object().unwrap() {
            for (key, form) in form["properties"].as_object().into_iter().flatten() {
                let start = one_line(description(form).split("\n\n").next().unwrap());
                assert!(page.contains(&format!(".{key}`\n\n{start}")), "{name}.{key}");
            }
        }
    }

    #[test]
    fn the_sections_are_those_of_the_declaration() {
        let source = include_str!("../../../../shared/spec/src/recipe/file.rs");
        let section = |text: &str| {
            let heading = text.split(' ').next().unwrap().to_lowercase();
            let field = text.split("\n    pub ").nth(1).unwrap();
            (heading, field.split(':').next().unwrap().to_owned())
        };
        let declared = Vec::from_iter(source.split("// ── ").skip(1).map(section));
        assert_eq!(declared, SECTIONS.map(|(heading, key)| (heading.to_lowercase(), key.into())));
    }

    #[test]
    fn a_key_has_its_type_tasks_other_names_and_words() {
        for (heading, part) in [
            ("Method", "### `lora_alpha`\n\nNumerator"),
            ("r", "Value: a whole number.\nTasks: all but `generate`.\nOther names: `lora_r`, "),
            ("simpo_gamma", "Tasks: `cpo`, `simpo`."),
            ("priority", "Value: a whole number.\n\n"),
            ("dataset_name", "Value: text, or a list of texts."),
            ("rank_pattern", "Value: a mapping from names to whole numbers."),
            ("rewards", "Value: a list of values."),
            ("gradient_checkpointing", "Value: `true` or `false`, or one of the words below."),
            ("over_length", "\n\n- `error`: Refuses the run"),
            ("Training", "### `lr_scheduler_kwargs.decay_type`"),
            ("Sweep", "### `sweep.budget.gpu_hours`"),
            ("sweep.parameters.KEY.distribution", "- `log_uniform`: "),
        ] {
            let text = section(heading);
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn the_description_of_loss_type_names_every_loss() {
        let text = section("loss_type");
        let losses = [
            &DpoLoss::ALL.map(|it| it.0)[..],
            &KtoLoss::ALL.map(|it| it.0)[..],
            &CpoLoss::ALL.map(|it| it.0)[..],
            &GrpoLoss::ALL.map(|it| it.0)[..],
        ];
        for loss in losses.concat() {
            assert!(text.contains(&format!("`{loss}`")), "{loss}");
        }
    }

    #[test]
    fn no_description_turns_into_markup() {
        for event in Parser::new(&markdown()) {
            let is_markup = matches!(
                event,
                Event::Html(_) | Event::InlineHtml(_) | Event::Start(Tag::Emphasis | Tag::Strong)
            );
            assert!(!is_markup, "{event:?}");
        }
    }
}
