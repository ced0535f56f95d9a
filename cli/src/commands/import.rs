//! `fleetune import`.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::{Value, json};

use crate::Failure;
use crate::context::Context;
use crate::import::{Expected, Imported, import, normalize_number};
use crate::output::{Show, Style};

/// Translates a config of Axolotl, LLaMA-Factory or TRL to a recipe, and says what has no
/// counterpart. `train`, `submit` and `sweep` also accept such files directly.
#[derive(Debug, Args)]
pub(crate) struct Import {
    /// The config
    config: PathBuf,
    /// File for the recipe, in the folder of the config [default: print it]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Leave out keys without a counterpart, although the result will differ
    #[arg(long)]
    allow_differences: bool,
}

impl Import {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let io = |error| Failure::io(&self.config, &error);
        let text = fs::read_to_string(&self.config).map_err(io)?;
        let folder = self.config.parent().unwrap_or(Path::new(""));
        let imported = import(&text, folder, Expected::Config)?.ok_or_else(|| {
            let message =
                format!("{}: has no key of Axolotl, LLaMA-Factory or TRL", self.config.display());
            Failure::new("recipe", message).hint("is it a recipe of Fleetune already?")
        })?;
        imported.print_warnings(&context.output);
        if self.allow_differences {
            for key in &imported.refused {
                context.output.note(&format!("warning: left out: {key}"));
            }
        } else {
            imported.require_all()?;
        }
        let result = Translated(&imported);
        if let Some(out) = &self.out {
            let text = result.table(Style::PLAIN) + "\n";
            return fs::write(out, text).map_err(|error| Failure::io(out, &error));
        }
        context.output.show(&result)
    }
}

struct Translated<'a>(&'a Imported);

impl Show for Translated<'_> {
    /// Returns the recipe as YAML. Values are written as JSON, which YAML contains.
    fn table(&self, _style: Style) -> String {
        let Ok(Value::Object(recipe)) = serde_json::to_value(&self.0.recipe) else {
            return String::new();
        };
        let lines =
            recipe.into_iter().map(|(key, value)| format!("{key}: {}", normalize_number(value)));
        lines.collect::<Vec<_>>().join("\n")
    }

    fn json(&self) -> Value {
        json!({
            "tool": self.0.tool.name(),
            "recipe": self.0.recipe,
            "ignored": self.0.ignored,
            "warnings": self.0.warnings,
            "refused": self.0.refused,
        })
    }

    fn quiet(&self) -> String {
        self.table(Style::PLAIN)
    }
}
