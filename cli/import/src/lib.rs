//! Translation of training configs of Axolotl, LLaMA-Factory, TRL and torchtune to recipes.
//!
//! ```text
//!   config ─▶ tool, by its keys ─▶ keys with rules of their own (one module for each tool)
//!                                ─▶ all other keys by the tool's table (*.tsv)
//!                                ─▶ without idle keys (settle) ─▶ recipe, notes
//!          └▶ a recipe ─▶ keys of other tools (borrowed) ─▶ recipe, notes
//! ```
//!
//! A table has one line for each key: `translate` with the recipe's key, `ignore` if the key cannot
//! change the result, `warn` if it changes the result a little, `refuse` if the result would be
//! another one.

mod axolotl;
mod borrowed;
mod data;
mod defaults;
pub mod detect;
mod error;
mod images;
pub mod imported;
mod llamafactory;
mod offloading;
mod online;
mod online_keys;
mod sampler;
mod sets;
mod settle;
mod torchtune;
mod translation;
mod trl;
mod wandb;

use std::collections::HashMap;
use std::sync::LazyLock;

use serde_json::{Value, json};

use translation::Translation;

pub use borrowed::Borrowed;
pub use detect::Expected;
pub use error::{Cause, ImportError};
pub use trl::TASKS as TRL_TASKS;
pub use wandb::read_sweep;

/// Training program whose configs can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Tool {
    Axolotl,
    LlamaFactory,
    Trl,
    Torchtune,
    /// A recipe with some keys of the others.
    Fleetune,
}

impl Tool {
    /// Tools with a table of keys.
    const OTHERS: [Self; 3] = [Self::Trl, Self::Axolotl, Self::LlamaFactory];

    pub fn name(self) -> &'static str {
        match self {
            Self::Axolotl => "Axolotl",
            Self::LlamaFactory => "LLaMA-Factory",
            Self::Trl => "TRL",
            Self::Torchtune => "torchtune",
            Self::Fleetune => "Fleetune",
        }
    }

    /// Iterates over the keys of the tool's table, each with the rest of its line.
    fn table(self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let table = match self {
            Self::Axolotl => include_str!("axolotl.tsv"),
            Self::LlamaFactory => include_str!("llamafactory.tsv"),
            Self::Trl => include_str!("trl.tsv"),
            Self::Torchtune | Self::Fleetune => "",
        };
        table.lines().filter_map(|line| line.split_once('\t'))
    }

    /// Returns how a key is treated, with the recipe's key if it is translated.
    fn rule(self, key: &str) -> Option<(&'static str, &'static str)> {
        static RULES: LazyLock<HashMap<(Tool, &str), &str>> = LazyLock::new(|| {
            let rules = |tool: Tool| tool.table().map(move |(key, rule)| ((tool, key), rule));
            Tool::OTHERS.into_iter().flat_map(rules).collect()
        });
        let rule = *RULES.get(&(self, key))?;
        Some(rule.split_once('\t').unwrap_or((rule, "")))
    }
}

/// Converts a text that contains a number, such as `"2e-4"`, and whole floats.
pub fn normalize_number(value: Value) -> Value {
    match &value {
        Value::String(text) if text.starts_with(|c: char| c.is_ascii_digit()) => {
            text.parse::<f64>().map_or(value, |number| normalize_number(json!(number)))
        }
        Value::Number(number) => match number.as_f64() {
            Some(float) if float.fract() == 0.0 && float.abs() < 1e15 => json!(float as i64),
            _ => value,
        },
        _ => value,
    }
}

/// Returns whether a value turns something off, and so has no effect in any tool.
fn is_off(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(on) => !on,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(items) => items.is_empty(),
    }
}

fn number(value: &Value) -> Option<f64> {
    value.as_f64().or_else(|| value.as_str()?.parse().ok())
}

#[cfg(test)]
mod tests;
