//! Translation of training configs of Axolotl, LLaMA-Factory and TRL to recipes.
//!
//! ```text
//!   config ─▶ tool, by its keys ─▶ keys with rules of their own (axolotl, llamafactory, trl)
//!                                ─▶ all other keys by the tool's table (*.tsv) ─▶ recipe, notes
//!          └▶ a recipe ─▶ keys of other tools (borrowed) ─▶ recipe, notes
//! ```
//!
//! A table has one line for each key: `translate` with the recipe's key, `ignore` if the key cannot
//! change the result, `warn` if it changes the result a little, `refuse` if the result would be
//! another one.

mod axolotl;
mod borrowed;
mod data;
mod detect;
mod llamafactory;
mod trl;
mod wandb;

use std::collections::HashMap;
use std::path::Path;
use std::sync::LazyLock;

use fleetune_shared::compat::rename_recipe_keys;
use fleetune_shared::recipe::{RecipeFile, read_values};
use serde_json::{Map, Value, json};

use crate::Failure;
use crate::output::Output;

pub(crate) use detect::Expected;
pub(crate) use wandb::read_sweep;

/// Training program whose configs can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Tool {
    Axolotl,
    LlamaFactory,
    Trl,
    /// A recipe with some keys of the others.
    Fleetune,
}

impl Tool {
    const OTHERS: [Self; 3] = [Self::Trl, Self::Axolotl, Self::LlamaFactory];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Axolotl => "Axolotl",
            Self::LlamaFactory => "LLaMA-Factory",
            Self::Trl => "TRL",
            Self::Fleetune => "Fleetune",
        }
    }

    /// Iterates over the keys of the tool's table, each with the rest of its line.
    fn table(self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let table = match self {
            Self::Axolotl => include_str!("axolotl.tsv"),
            Self::LlamaFactory => include_str!("llamafactory.tsv"),
            Self::Trl => include_str!("trl.tsv"),
            Self::Fleetune => "",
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

/// Translated config.
#[derive(Debug)]
pub(crate) struct Imported {
    pub(crate) tool: Tool,
    pub(crate) recipe: RecipeFile,
    /// Keys without an effect on the result.
    pub(crate) ignored: Vec<String>,
    /// Differences that change the result a little.
    pub(crate) warnings: Vec<String>,
    /// Keys without a counterpart that would change the result.
    pub(crate) refused: Vec<String>,
}

/// Translates the text of a config in `folder`. Returns `None` for a recipe without keys of other
/// tools.
pub(crate) fn import(
    text: &str,
    folder: &Path,
    expected: Expected,
) -> Result<Option<Imported>, Failure> {
    let Ok(Value::Object(mut config)) = read_values(text) else { return Ok(None) };
    rename_recipe_keys(&mut config);
    if config.keys().all(|key| RecipeFile::is_key(key)) {
        return Ok(None);
    }
    let tool = detect::tool_of(&config, expected)?;
    let mut translation = Translation {
        tool,
        folder,
        left: config,
        recipe: Map::new(),
        ignored: Vec::new(),
        warnings: Vec::new(),
        refused: Vec::new(),
    };
    match tool {
        Tool::Axolotl => axolotl::translate(&mut translation),
        Tool::LlamaFactory => llamafactory::translate(&mut translation)?,
        Tool::Trl => trl::translate(&mut translation),
        Tool::Fleetune => borrowed::translate(&mut translation)?,
    }
    translation.keep_fleet_keys();
    translation.translate_rest();
    let Translation { recipe, ignored, warnings, refused, .. } = translation;
    let recipe = RecipeFile::from_value(Value::Object(recipe))?;
    Ok(Some(Imported { tool, recipe, ignored, warnings, refused }))
}

impl Imported {
    /// Prints the warnings and the number of ignored keys.
    pub(crate) fn print_warnings(&self, output: &Output) {
        let tool = self.tool.name();
        let ignored = match self.ignored.len() {
            0 => String::new(),
            1 => "; 1 key without an effect on the result is left out".into(),
            count => format!("; {count} keys without an effect on the result are left out"),
        };
        if self.tool != Tool::Fleetune {
            let is_full = self.recipe.use_peft == Some(false);
            let method = if is_full { ", which train the model itself and no adapter" } else { "" };
            output.note(&format!("reading a config of {tool}, with its defaults{method}{ignored}"));
        } else if !self.ignored.is_empty() {
            output.note(&format!("without an effect in a recipe: `{}`", self.ignored.join("`, `")));
        }
        for warning in &self.warnings {
            output.note(&format!("warning: {warning}"));
        }
    }

    /// Returns an error that names all keys without a counterpart.
    pub(crate) fn require_all(&self) -> Result<(), Failure> {
        if self.refused.is_empty() {
            return Ok(());
        }
        let (tool, keys) = (self.tool.name(), self.refused.join("; "));
        let message = format!("this config of {tool} has keys without a counterpart: {keys}");
        Err(Failure::new("recipe", message).hint(
            "the result would differ; `fleetune import FILE --allow-differences` leaves them out",
        ))
    }
}

/// Config in translation.
struct Translation<'a> {
    tool: Tool,
    /// Folder of the config.
    folder: &'a Path,
    /// Keys that are not translated yet.
    left: Map<String, Value>,
    recipe: Map<String, Value>,
    ignored: Vec<String>,
    warnings: Vec<String>,
    refused: Vec<String>,
}

impl Translation<'_> {
    /// Removes a key and returns its value. Returns `None` for a missing or empty value.
    fn take(&mut self, key: &str) -> Option<Value> {
        self.left.shift_remove(key).filter(|value| !value.is_null())
    }

    fn take_text(&mut self, key: &str) -> Option<String> {
        self.take(key).map(|value| match value {
            Value::String(text) => text,
            other => other.to_string(),
        })
    }

    fn take_flag(&mut self, key: &str) -> bool {
        self.take(key).is_some_and(|value| value == true || value == "true")
    }

    fn take_number(&mut self, key: &str) -> Option<f64> {
        self.take(key).and_then(|value| number(&value))
    }

    /// Leaves out keys that have no effect on the result.
    fn ignore(&mut self, is_without_effect: impl Fn(&str) -> bool) {
        let keys = self.left.keys().filter(|key| is_without_effect(key)).cloned();
        let keys: Vec<String> = keys.collect();
        self.left.retain(|key, _| !keys.contains(key));
        self.ignored.extend(keys);
    }

    fn set(&mut self, key: &str, value: impl Into<Value>) {
        self.recipe.insert(key.into(), value.into());
    }

    /// Moves a value to a key of the recipe. Uses `default` if the config has none.
    fn move_or(&mut self, from: &str, to: &str, default: impl Into<Value>) {
        let value = self.take(from).unwrap_or_else(|| default.into());
        self.set(to, normalize_number(value));
    }

    fn move_if_any(&mut self, from: &str, to: &str) {
        if let Some(value) = self.take(from) {
            self.set(to, normalize_number(value));
        }
    }

    fn warn(&mut self, text: impl Into<String>) {
        self.warnings.push(text.into());
    }

    /// Sets an entry of a recipe key that contains names, such as `dataset_columns`. The names hold
    /// for all data sets, so two data sets cannot differ.
    fn rename(&mut self, key: &str, expected: &str, name: impl Into<Value>) {
        let name = name.into();
        if name.is_null() || name == "" || name == expected {
            return;
        }
        let names = self.recipe.entry(key).or_insert_with(|| json!({}));
        match names.get(expected) {
            Some(other) if *other != name => {
                self.refuse(&format!("{expected} in one of the data sets"), &name);
            }
            _ => names[expected] = name,
        }
    }

    fn refuse(&mut self, key: &str, found: &Value) {
        self.refused.push(format!("`{key}: {found}`"));
    }

    /// Returns whether the recipe so far trains the model itself.
    fn is_full(&self) -> bool {
        self.recipe.get("use_peft") == Some(&Value::Bool(false))
    }

    fn keep_fleet_keys(&mut self) {
        for key in detect::FLEET_KEYS {
            if let Some(value) = self.take(key) {
                self.set(key, value);
            }
        }
    }

    /// Translates the remaining keys by the tool's table.
    fn translate_rest(&mut self) {
        let is_full = self.is_full();
        for (key, value) in std::mem::take(&mut self.left) {
            match self.tool.rule(&key) {
                Some(("translate", target)) if !target.is_empty() && !target.contains('.') => {
                    if !value.is_null() && !self.recipe.contains_key(target) {
                        self.set(target, normalize_number(value));
                    }
                }
                Some(("ignore", _)) => self.ignored.push(key),
                _ if is_off(&value) => self.ignored.push(key),
                Some(("warn", _)) => {
                    self.warn(format!(
                        "`{key}` has no counterpart; the result may differ slightly"
                    ));
                }
                Some(_) => self.refuse(&key, &value),
                None if is_full && detect::is_adapter_key(&key) => self.refuse(&key, &value),
                None => self.warn(format!("`{key}` is unknown to {}", self.tool.name())),
            }
        }
    }

    /// Returns a path of the config for the recipe. Other tools resolve paths from the folder in
    /// which they are started.
    fn path(&self, text: &str) -> String {
        let text = text.strip_prefix("./").unwrap_or(text);
        if !self.folder.join(text).exists()
            && let Ok(path) = Path::new(text).canonicalize()
        {
            return path.to_string_lossy().into_owned();
        }
        text.to_owned()
    }

    fn move_model(&mut self, from: &str) {
        let revisions = ["model_revision", "revision_of_model"].map(|key| self.take_text(key));
        let revision = revisions.into_iter().flatten().next().filter(|name| name != "main");
        if let Some(model) = self.take_text(from) {
            let mut model = self.path(&model);
            if let Some(revision) = revision {
                model = format!("{model}@{revision}");
            }
            self.set("model_name_or_path", model);
        }
    }

    /// Translates an optimizer's name.
    fn move_optimizer(&mut self, from: &str) {
        let Some(name) = self.take_text(from) else { return };
        let known = match name.as_str() {
            "adamw_torch_fused"
            | "adamw_torch_xla"
            | "adamw_torch_npu_fused"
            | "adamw_apex_fused"
            | "adamw_hf" => "adamw_torch",
            "adamw_bnb_8bit" => "adamw_8bit",
            "paged_lion_32bit" => "lion_32bit",
            "paged_lion_8bit" => "lion_8bit",
            "adamw_torch_8bit" | "adamw_torch_4bit" | "ao_adamw_8bit" | "ao_adamw_4bit"
            | "ao_adamw_fp8" => {
                self.warn(format!("the optimizer {name} becomes adamw_8bit"));
                "adamw_8bit"
            }
            "optimi_adamw" | "flash_adamw" => "adamw_torch",
            "adamw_torch" | "adamw_8bit" | "paged_adamw_32bit" | "paged_adamw_8bit"
            | "adafactor" | "lion_32bit" | "lion_8bit" | "sgd" | "adamw_anyprecision" => &name,
            _ => return self.refuse(from, &json!(name)),
        };
        if known != "adamw_torch" {
            self.set("optim", known);
        }
    }

    /// Sets `save_steps` from a strategy.
    fn move_save_strategy(&mut self) {
        match self.take_text("save_strategy").as_deref() {
            Some("no" | "false") => self.set("save_steps", 0),
            Some("best") => self.set("load_best_model_at_end", true),
            _ => {}
        }
    }
}

/// Converts a text that contains a number, such as `"2e-4"`, and whole floats.
pub(crate) fn normalize_number(value: Value) -> Value {
    match &value {
        Value::String(text) if text.starts_with(|c: char| c.is_ascii_digit()) => {
            text.parse::<f64>().map_or(value, |number| json!(number))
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
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use super::*;

    /// Keys that do not change the weights of the result.
    const WITHOUT_EFFECT: [&str; 11] = [
        "name",
        "gradient_checkpointing",
        "eval_strategy",
        "eval_steps",
        "eval_on_start",
        "per_device_eval_batch_size",
        "save_steps",
        "save_total_limit",
        "bnb_4bit_quant_type",
        "packing_strategy",
        "unfrozen_parameters",
    ];

    fn configs() -> PathBuf {
        PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures/imports")
    }

    /// Values of a recipe that differ from the defaults.
    fn values(recipe: &RecipeFile) -> Map<String, Value> {
        let Value::Object(mut values) = serde_json::to_value(recipe).unwrap() else { panic!() };
        values.retain(|key, _| !WITHOUT_EFFECT.contains(&key.as_str()));
        let defaults = json!({
            "adam_beta1": 0.9, "assistant_only_loss": true, "lora_dropout": 0, "seed": 42,
            "gradient_accumulation_steps": 1, "lr_scheduler_type": "linear", "max_grad_norm": 1,
            "num_train_epochs": 3, "per_device_train_batch_size": 8, "target_modules": "all-linear",
            "warmup_steps": 0, "weight_decay": 0, "completion_only_loss": true, "max_length": 1024,
            "bnb_4bit_use_double_quant": false, "optim": "adamw_torch", "use_peft": true,
            "task": "sft", "packing": false, "beta": 0.1, "dataset_split": "train",
        });
        values.retain(|key, value| normalize_number(value.clone()) != defaults[key]);
        values.into_iter().map(|(key, value)| (key, normalize_number(value))).collect()
    }

    #[test]
    fn configs_of_other_tools_become_the_recipes_that_were_written_for_them() {
        let (mut compared, mut differences) = (0, Vec::new());
        for entry in fs::read_dir(configs()).unwrap().flatten() {
            let path = entry.path();
            let name = path.file_name().unwrap().to_str().unwrap();
            let is_config = |stem: &&str| !stem.ends_with(".recipe") && *stem != "public_keys";
            let Some(stem) = name.strip_suffix(".yaml").filter(is_config) else { continue };
            let text = fs::read_to_string(&path).unwrap();
            let imported = import(&text, &configs(), Expected::Any).unwrap().expect(stem);
            let more = "\nname: a\ngpu: A\nsweep: {parameters: {seed: [1, 2]}}";
            let RecipeFile { name, gpu, sweep, .. } = RecipeFile::read(more).unwrap();
            let swept = import(&(text + more), &configs(), Expected::Any).unwrap().unwrap();
            assert_eq!(swept.recipe, RecipeFile { name, gpu, sweep, ..imported.recipe.clone() });
            let expected = fs::read_to_string(configs().join(format!("{stem}.recipe.yaml")));
            let expected = RecipeFile::read(&expected.unwrap()).unwrap();
            let (found, expected) = (values(&imported.recipe), values(&expected));
            let keys = found.keys().chain(expected.keys());
            let differing = keys.filter(|key| found.get(*key) != expected.get(*key));
            for key in differing {
                let (found, expected) = (found.get(key), expected.get(key));
                differences.push(format!("{stem}: {key}: {found:?}, expected {expected:?}"));
            }
            differences.extend(imported.refused.iter().map(|key| format!("{stem}: refused {key}")));
            compared += 1;
        }
        assert!(differences.is_empty(), "{}", differences.join("\n"));
        assert_eq!(compared, 14);
    }

    #[test]
    fn no_key_is_lost_in_silence() {
        let text = "base_model: m\nlisa_n_layers: 2\nlora_on_cpu: true\ngroup_by_length: true\n\
                    my_key: 1\nrelora: false\nadapter: lora\ndatasets: [{path: d, type: alpaca}]";
        let imported = import(text, Path::new(""), Expected::Any).unwrap().unwrap();
        assert_eq!(imported.refused, ["`lisa_n_layers: 2`"]);
        assert_eq!(imported.ignored, ["lora_on_cpu", "relora"]);
        let warnings = imported.warnings.join("\n");
        assert!(warnings.contains("`group_by_length` has no counterpart"), "{warnings}");
        assert!(warnings.contains("`my_key` is unknown to Axolotl"), "{warnings}");
        assert!(imported.require_all().is_err());
        assert!(
            import("model_name_or_path: m\ndataset_name: d", Path::new(""), Expected::Any)
                .unwrap()
                .is_none()
        );
    }

    /// Values that mean the same as an absent key.
    const DEFAULTS: [(&str, &str); 2] = [("stage", "sft"), ("finetuning_type", "lora")];

    #[test]
    fn no_key_of_thirty_public_configs_is_lost_in_silence() {
        let text = fs::read_to_string(configs().join("public_keys.yaml")).unwrap();
        let all = read_values(&text).unwrap();
        let configs_of_others = all["configs"].as_array().unwrap();
        assert_eq!(configs_of_others.len(), 30);
        let mut lost = Vec::new();
        for one in configs_of_others {
            let known = &all["values"][one["tool"].as_str().unwrap()];
            let value = |key: &str| {
                let own = one["values"].get(key).unwrap_or(&known[key]);
                (key.to_owned(), own.clone())
            };
            let config: Map<_, _> = one["keys"].as_str().unwrap().split(' ').map(value).collect();
            let result = |config: &Map<String, Value>, lost: &mut Vec<String>| {
                let text = serde_json::to_string(config).unwrap();
                let found = import(&text, &configs(), Expected::Config)
                    .map_err(|failure| format!("{failure:?}"));
                let found = found.unwrap_or_else(|why| {
                    lost.push(format!("{}: {why}", one["from"]));
                    None
                });
                found.map(|it| (it.recipe, it.ignored, it.warnings, it.refused))
            };
            let tool = detect::tool_of(&config, Expected::Any).unwrap();
            assert_eq!(tool.name().replace('-', "").to_lowercase(), one["tool"], "{}", one["from"]);
            let whole = result(&config, &mut lost);
            if whole.is_none() {
                continue;
            }
            for key in config.keys() {
                let rest = config.iter().filter(|(other, _)| *other != key);
                let rest = rest.map(|(key, value)| (key.clone(), value.clone())).collect();
                let is_default =
                    DEFAULTS.iter().any(|(name, value)| name == key && config[key] == *value);
                if result(&rest, &mut lost) == whole && !is_default {
                    lost.push(format!("{}: {key}", one["from"]));
                }
            }
        }
        assert!(lost.is_empty(), "{}", lost.join("\n"));
    }
}
