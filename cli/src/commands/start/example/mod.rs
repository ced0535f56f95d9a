//! `fleetune example`.

mod shapes;

use std::fs;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use fleetune_data::is_data_file;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::Failure;
use crate::commands::options::overwrite::{NO_INPUTS, OverwriteArgs};
use crate::context::Context;
use crate::fleet::if_present;
use crate::output::{Show, Style, to_json};

/// Embeds files, each with its name.
macro_rules! files {
    ($($name:literal),+) => {
        &[$(($name, include_str!(concat!("../../../../assets/example/", $name)))),+]
    };
}

/// Write the recipe and the data of a first job.
///
/// It writes the data, recipes and scripts of the manual's examples, and refuses to replace a file
/// that differs.
#[derive(Debug, Args)]
pub(crate) struct Example {
    /// Folder for the files [default: the current one]
    #[arg(value_name = "DIR")]
    folder: Option<PathBuf>,
    /// The example
    #[arg(long, value_enum, default_value = "captain")]
    name: Name,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Name {
    /// A recipe and 200 rows that teach a small model to answer like a ship's captain
    Captain,
    /// Messages to a shop with ten intents, model-written and model-labelled
    Intents,
    /// Synthetic questions with SQL, a database, a scorer that runs queries, and a pipeline
    Sql,
    /// Model-written help-desk messages with summaries, and a pipeline
    Summaries,
    /// Model-written film reviews, and a pipeline for the DPO paper's experiment
    Sentiment,
    /// Data for the recipe of each method, and recipes that learn from rewards
    Methods,
    /// Pipelines for distillation and rejection sampling
    Distill,
    /// A database, a tool that queries it, and a pipeline of SFT, GRPO and tests
    Tools,
    /// Scripts for `fleetune loop`: a custom loss, a game over several turns, and on-policy distillation
    Loops,
    /// Drawn images of four shapes with invented names, and a recipe for a model that sees
    Shapes,
}

impl Name {
    /// Returns the files, each with its path.
    fn files(self) -> Result<Vec<(String, Vec<u8>)>, Failure> {
        let embedded = self.embedded().iter();
        let mut files = Vec::from_iter(
            embedded.map(|(name, text)| (name.to_string(), text.as_bytes().to_vec())),
        );
        if matches!(self, Self::Shapes) {
            files.extend(shapes::files().map_err(|why| Failure::new("io", why))?);
        }
        Ok(files)
    }

    fn embedded(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Captain => files!["captain.yaml", "captain.jsonl"],
            Self::Intents => files!["intents/train.csv", "intents/test.csv", "intents/README.md"],
            Self::Sql => files![
                "sql/train.csv",
                "sql/test.csv",
                "sql/shop.sql",
                "sql/score.py",
                "sql/pipeline.yaml",
                "sql/README.md"
            ],
            Self::Summaries => files![
                "summaries/train.csv",
                "summaries/test.csv",
                "summaries/pipeline.yaml",
                "summaries/README.md"
            ],
            Self::Sentiment => {
                files!["sentiment/reviews.jsonl", "sentiment/pipeline.yaml", "sentiment/README.md"]
            }
            Self::Distill => {
                files!["distill.yaml", "things.csv", "things_test.csv", "rejection.yaml"]
            }
            Self::Tools => files![
                "tools/pipeline.yaml",
                "tools/conversations.jsonl",
                "tools/questions.jsonl",
                "tools/validation.jsonl",
                "tools/test.jsonl",
                "tools/sft.yaml",
                "tools/grpo.yaml",
                "tools/shops.py",
                "tools/shops.sql",
                "tools/README.md"
            ],
            Self::Loops => files!["custom_loss.py", "guessing_game.py", "distillation.py"],
            Self::Shapes => files!["shapes.yaml"],
            Self::Methods => files![
                "json.yaml",
                "captain_json.jsonl",
                "captain.jsonl",
                "captain_labels.jsonl",
                "captain_pairs.jsonl",
                "captain_questions.jsonl",
                "pipeline.yaml",
                "sft.yaml",
                "reward.yaml",
                "ppo.yaml"
            ],
        }
    }
}

impl Example {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        context.output.show(&write(self.name, &self.folder.unwrap_or_default())?)
    }
}

/// Writes the files. Writes none if one of them exists with other content.
fn write(name: Name, folder: &Path) -> Result<Written, Failure> {
    let files = Vec::from_iter(name.files()?.into_iter().map(|(name, it)| (folder.join(name), it)));
    for (path, content) in &files {
        if if_present(path, fs::read(path))?.is_none_or(|found| found != *content) {
            let hint = "it differs from the example; name another folder: `fleetune example DIR`";
            let file = OverwriteArgs::default().new_file("DIR", path, NO_INPUTS);
            file.map_err(|failure| failure.hint(hint))?;
        }
    }
    for (path, content) in &files {
        let folder = path.parent().unwrap_or(folder);
        fs::create_dir_all(folder).map_err(|error| Failure::io(folder, &error))?;
        fs::write(path, content).map_err(|error| Failure::io(path, &error))?;
    }
    Ok(Written(files.iter().map(|(path, _)| path.display().to_string()).collect()))
}

/// Paths of the files. The main recipe, if there is one, and its data come first.
#[derive(Debug)]
struct Written(Vec<String>);

fn is_recipe(path: &str) -> bool {
    path.ends_with(".yaml")
}

/// `example` prints one object.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ExampleJson<'a> {
    /// `recipe`, `data`, `files`: The paths of the recipe, of the data, and of all written files.
    recipe: Option<&'a String>,
    data: Option<&'a String>,
    files: &'a [String],
}

impl Show for Written {
    fn table(&self, _style: Style) -> String {
        let (images, texts): (Vec<&str>, Vec<&str>) =
            self.0.iter().map(String::as_str).partition(|path| path.ends_with(".png"));
        match &texts[..] {
            files if !images.is_empty() => {
                format!("wrote {} and {} images", files.join(", "), images.len())
            }
            [recipe, data] if is_recipe(recipe) => {
                format!("wrote the recipe {recipe} and its data {data}")
            }
            files => format!("wrote {}", files.join(", ")),
        }
    }

    fn json(&self) -> Value {
        let data = self.0.iter().find(|path| is_data_file(path));
        let recipe = self.0.first().filter(|path| is_recipe(path));
        to_json(&ExampleJson { recipe, data, files: &self.0 })
    }

    fn quiet(&self) -> String {
        self.0[0].clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn an_example_has_the_files_that_its_recipes_name() {
        for name in Name::value_variants() {
            let files = name.files().unwrap();
            let recipes = name.embedded().iter().filter(|(name, _)| is_recipe(name));
            let words = recipes.flat_map(|(_, text)| text.split([' ', ',', '}', '\n']));
            for word in words.filter(|word| word.contains(".yaml") || is_data_file(word)) {
                let is_there = files.iter().any(|(name, _)| Path::new(name).ends_with(word));
                // `init` writes that one.
                assert!(is_there || word == "recipe.yaml", "{word}");
            }
        }
    }

    #[test]
    fn a_script_is_neither_a_recipe_nor_data() {
        let folder = tempfile::tempdir().unwrap();
        let written = write(Name::Loops, folder.path()).unwrap().json();
        assert_eq!([&written["recipe"], &written["data"]], [&Value::Null; 2]);
    }

    #[test]
    fn the_example_can_be_written_twice_but_replaces_no_edit() {
        let home = tempfile::tempdir().unwrap();
        let folder = home.path().join("new");
        write(Name::Captain, &folder).unwrap();
        let written = write(Name::Captain, &folder).unwrap().json();
        let [recipe, data] =
            ["recipe", "data"].map(|it| PathBuf::from(written[it].as_str().unwrap()));
        assert!(fs::read_to_string(&recipe).unwrap().contains("dataset_name: captain.jsonl "));
        assert_eq!(fs::read_to_string(&data).unwrap().lines().count(), 200);

        fs::remove_file(&recipe).unwrap();
        fs::write(&data, "mine").unwrap();
        assert!(write(Name::Captain, &folder).is_err());
        assert_eq!(fs::read_to_string(&data).unwrap(), "mine");
        assert!(!recipe.exists());
    }
}
