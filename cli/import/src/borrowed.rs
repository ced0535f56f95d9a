//! Keys of other tools in a recipe. Each gets its meaning, a note or an error, and brings no
//! default of its tool along.

use std::path::Path;

use fleetune_shared::Notice;
use fleetune_shared::recipe::keys::Key;
use fleetune_shared::recipe::{RecipeError, synonym};
use serde_json::{Map, Value, json};

use super::{
    Tool, Translation, detect, is_off, llamafactory, normalize_number, offloading, sampler,
};

/// Keys of a recipe with the meaning of some keys of other tools.
#[derive(Debug, Default)]
pub struct Borrowed {
    pub keys: Map<String, Value>,
    /// Lines for the user about the keys that have no counterpart.
    pub notes: Vec<String>,
}

impl Borrowed {
    /// Returns whether another tool has a key of this name.
    pub fn knows(key: &str) -> bool {
        sampler::knows(key) || Tool::OTHERS.iter().any(|tool| tool.rule(key).is_some())
    }

    /// Translates keys as if they stood in the file of `recipe`, except that they replace its values.
    /// A key that a file must not have is returned as it is.
    pub fn translate(
        keys: Map<String, Value>,
        recipe: &Map<String, Value>,
    ) -> Result<Self, RecipeError> {
        let mut t = Translation::new(Tool::Fleetune, Path::new(""), keys);
        t.recipe = recipe.clone();
        method(&mut t)?;
        t.recipe.retain(|key, _| key == "use_peft");
        rest(&mut t);
        t.recipe.shift_remove("use_peft");
        if !t.refused.is_empty() {
            return Err(RecipeError::Type(format!("no counterpart for {}", t.refused.join(", "))));
        }
        Ok(Self { notes: notes(&t.ignored, &t.warnings), keys: t.recipe })
    }
}

/// Returns lines for the user about keys that are left out of a recipe.
pub(super) fn notes(ignored: &[String], warnings: &[String]) -> Vec<String> {
    let note = format!(
        "without an effect in a recipe: `{}`{}",
        ignored.join("`, `"),
        reporting_hint(ignored)
    );
    let warnings = warnings.iter().map(|warning| Notice::warning(warning).to_string());
    (!ignored.is_empty()).then_some(note).into_iter().chain(warnings).collect()
}

/// Returns the end of a note on `ignored` keys that ask for a tracker or an upload.
pub(super) fn reporting_hint(ignored: &[String]) -> String {
    const HINTS: [(&[&str], &str); 2] = [
        (
            &["report_to", "wandb_project", "use_tensorboard"],
            "; `fleetune job metrics JOB --follow` feeds TensorBoard, or W&B with `--format wandb`",
        ),
        (
            &["push_to_hub", "hub_model_id", "export_hub_model_id"],
            "; `fleetune adapters publish JOB --out DIR` writes a folder for `hf upload`",
        ),
    ];
    let asked = HINTS.iter().filter(|(keys, _)| ignored.iter().any(|it| keys.contains(&&**it)));
    asked.map(|(_, hint)| *hint).collect()
}

pub(super) fn translate(t: &mut Translation<'_>) -> Result<(), RecipeError> {
    if !detect::names_method(&t.left) {
        t.warn("this is read as a recipe and trains a LoRA adapter; `use_peft: false` trains the whole model");
    }
    let file = std::mem::take(&mut t.left);
    let keys = file.clone().into_iter();
    (t.recipe, t.left) = keys.partition(|(key, _)| detect::is_recipe_key(&file, key));
    t.recipe.retain(|_, value| !value.is_null());
    for key in Key::all() {
        for alias in key.aliases() {
            let Some(value) = t.take(alias).map(normalize_number) else { continue };
            let found = t.recipe.entry(key.name()).or_insert_with(|| value.clone());
            require_same(alias, &value, key.name(), found)?;
        }
    }
    method(t)?;
    rest(t);
    Ok(())
}

/// Translates the keys that are neither aliases nor choose a method.
fn rest(t: &mut Translation<'_>) {
    precision(t);
    offloading::translate(t);
    sampler::translate(t, "");
    if !t.recipe.contains_key("chat_template") && !t.recipe.contains_key("chat_template_kwargs") {
        llamafactory::template(t);
    }
    for (key, value) in std::mem::take(&mut t.left) {
        other(t, key, value);
    }
}

/// Returns an error if a key contradicts the recipe's own key of the same meaning.
fn require_same(key: &str, value: &Value, own: &str, expected: &Value) -> Result<(), RecipeError> {
    if *value == normalize_number(expected.clone()) {
        return Ok(());
    }
    let expected = format!("{expected}, as `{own}` says; remove `{key}` and set `{own}`");
    Err(RecipeError::Value { key: key.into(), found: value.to_string(), expected })
}

/// Accepts keys that choose a method only if they repeat that of the recipe.
fn method(t: &mut Translation<'_>) -> Result<(), RecipeError> {
    let task = t.recipe.get("task").cloned().unwrap_or_else(|| json!("sft"));
    let kind = json!(if t.is_full() { "full" } else { "lora" });
    let is_4bit = t.recipe.get("load_in_4bit") == Some(&json!(true));
    let (of_adapter, adapter) = match t.left.get("adapter").is_some_and(|name| name == "qlora") {
        true => ("load_in_4bit", if is_4bit { json!("qlora") } else { kind.clone() }),
        false => ("use_peft", kind.clone()),
    };
    for (key, own, expected) in [
        ("stage", "task", &task),
        ("rl", "task", &task),
        ("finetuning_type", "use_peft", &kind),
        ("adapter", of_adapter, &adapter),
    ] {
        if let Some(value) = t.take(key) {
            require_same(key, &value, own, expected)?;
            t.ignored.push(key.into());
        }
    }
    Ok(())
}

/// Translates mixed precision, in which the trained weights keep 32 bits.
fn precision(t: &mut Translation<'_>) {
    for key in ["bf16", "fp16"] {
        let Some(value) = t.take(key) else { continue };
        if is_off(&value) || value == "false" || t.recipe.contains_key("dtype") {
            t.ignored.push(key.into());
        } else if t.is_full() {
            t.warn(format!("`{key}` is ignored: full fine-tuning trains weights in the data type `dtype`, by default bfloat16 on a GPU and float32 on the CPU"));
        } else {
            t.set("dtype", "bfloat16");
            t.warn(format!("`{key}` is read as `dtype: bfloat16`"));
        }
    }
}

/// Treats a key by the strictest rule of the tools that know it.
fn other(t: &mut Translation<'_>, key: String, value: Value) {
    let rules: Vec<&str> =
        Tool::OTHERS.iter().filter_map(|tool| Some(tool.rule(&key)?.0)).collect();
    let all_in = |allowed: &[&str]| {
        !rules.is_empty()
            && synonym(&key).is_none()
            && rules.iter().all(|rule| allowed.contains(rule))
    };
    match key.as_str() {
        "run_name" | "wandb_name" if !t.recipe.contains_key("name") => t.set("name", value),
        "run_name" | "wandb_name" => t.ignored.push(key),
        "save_strategy" if value == "no" || value == false => t.set("save_steps", 0),
        "save_strategy" if value == "steps" => t.ignored.push(key),
        "save_strategy" => t.warn("`save_strategy` is left out; `save_steps` and `load_best_model_at_end` choose checkpoints"),
        "model_revision" if value == "main" => t.ignored.push(key),
        "dataset_test_split" => t.warn("`dataset_test_split` is left out; `eval_dataset` or `test_split_size` chooses validation rows"),
        _ if all_in(&["ignore"]) || (is_off(&value) && all_in(&["ignore", "warn", "refuse"])) => t.ignored.push(key),
        _ if all_in(&["ignore", "warn"]) => t.warn(format!("`{key}` has no counterpart and is left out")),
        // The reader of recipes refuses it, and names the key to use.
        _ => t.set(&key, value),
    }
}

#[cfg(test)]
mod tests {

    use super::super::Expected;
    use super::*;
    use crate::imported::{Imported, import};
    use fleetune_shared::recipe::RecipeKeys;

    const MINIMAL: &str = "model_name_or_path: m\ndataset_name: d\n";

    fn read(text: &str) -> Result<Imported, String> {
        let found = import(text, Path::new(""), Expected::Any);
        found.map(Option::unwrap).map_err(|error| format!("{error}; {:?}", error.hint))
    }

    #[test]
    #[ignore = "slow"]
    fn no_key_of_another_tool_changes_more_than_its_counterpart() {
        let keys = Tool::OTHERS.into_iter().flat_map(Tool::table).map(|(key, _)| key);
        let keys: std::collections::BTreeSet<_> =
            keys.filter(|key| !RecipeKeys::is_key(key)).collect();
        let mut accepted = 0;
        for own in [
            "",
            "lora_alpha: 4",
            "name: a\nr: 4\neval_dataset: e",
            "sweep: {parameters: {seed: [1]}}",
            "task: dpo\npeft_type: IA3",
            "name: a\nuse_peft: false",
        ] {
            let before = json!(RecipeKeys::read(&format!("{MINIMAL}{own}")).unwrap());
            let values =
                [json!(true), json!(false), json!(4), json!("full"), json!("lora"), json!("dpo")];
            // Only the value of a key with a counterpart is interpreted.
            let tried = |key| if synonym(key).is_some() { &values[..] } else { &values[..1] };
            for (key, value) in
                keys.iter().flat_map(|key| tried(key).iter().map(move |value| (*key, value)))
            {
                let mut file = before.clone();
                file[key] = value.clone();
                let mut after = match read(&file.to_string()) {
                    Ok(imported) => json!(imported.recipe),
                    Err(error) => {
                        let names = |key: &str| error.contains(&format!("`{key}`"));
                        assert!(
                            names(key) || synonym(key).is_some_and(|own| names(&own)),
                            "{file}: {error}"
                        );
                        continue;
                    }
                };
                for key in ["task", "use_peft", "peft_type", "use_dora", "load_in_4bit"] {
                    assert_eq!(after[key], before[key], "{file}");
                }
                if let Some(own) = synonym(key).filter(|own| before.get(own).is_none()) {
                    after.as_object_mut().unwrap().remove(&own);
                }
                assert_eq!(after, before, "{file}");
                accepted += 1;
            }
        }
        assert!(accepted > 2_000, "{accepted}");
    }

    #[test]
    fn habitual_keys_keep_their_meaning() {
        let keys = "report_to: wandb\noutput_dir: o\nlogging_steps: 1\nbf16: true\nlora_r: 4\n\
                    cutoff_len: 64\ntemplate: llama3\nstage: sft\nrun_name: '12'\nsave_strategy: 'no'";
        let own = "dtype: bfloat16\nr: 4\nmax_length: 64\nchat_template: llama-3\nname: '12'\nsave_steps: 0";
        let found = read(&format!("{MINIMAL}{keys}")).unwrap();
        assert_eq!(found.recipe, RecipeKeys::read(&format!("{MINIMAL}{own}")).unwrap());
        assert_eq!(found.ignored, ["stage", "report_to", "output_dir", "logging_steps"]);
        assert!(Key::all().flat_map(Key::aliases).all(|key| synonym(key).is_some()));
    }

    #[test]
    fn keys_of_sampling_are_left_out_unless_the_task_samples() {
        let keys = "max_prompt_length: 9\nshuffle_dataset: true\ntemperature: 0.5\nreport_to: none";
        let found = read(&format!("{MINIMAL}task: dpo\n{keys}")).unwrap();
        assert_eq!(found.recipe, RecipeKeys::read(&format!("{MINIMAL}task: dpo")).unwrap());
        for task in ["grpo", "generate"] {
            let found = read(&format!("{MINIMAL}task: {task}\n{keys}")).unwrap();
            assert_eq!((found.recipe.temperature, found.ignored.len()), (Some(0.5), 1));
        }
    }

    #[test]
    fn settings_for_vllm_keep_their_meaning() {
        let keys = "use_vllm: true\nvllm_mode: colocate\nmin_p: 0.5\nvllm_sampling_params: \
                    {min_p: 0.1, top_k: -1, stop: ['</a>'], include_stop_str_in_output: true, n: 2}";
        let found = read(&format!("{MINIMAL}task: grpo\n{keys}")).unwrap();
        let own = "task: grpo\nmin_p: 0.1\ntop_k: 0\nstop: ['</a>']";
        assert_eq!(found.recipe, RecipeKeys::read(&format!("{MINIMAL}{own}")).unwrap());
        assert_eq!(found.refused, ["`vllm_sampling_params.n: 2`"]);
    }

    #[test]
    fn contradictions_and_misspellings_are_refused() {
        for (keys, expected) in [
            ("r: 8\nlora_r: 16", "`lora_r` is 16, expected 8"),
            ("finetuning_type: full", "set `use_peft`"),
            ("adapter: qlora", "set `load_in_4bit`"),
            ("task: grpo\nreward_funcs: [f]", "`reward_funcs`: list functions under `rewards`"),
            ("r: 8\nbf16: true\nmax_stepz: 1", "did you mean `max_steps`"),
        ] {
            let error = read(&format!("{MINIMAL}{keys}")).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        assert_eq!(read("base_model: m\nr: 8").unwrap().refused, ["`r: 8`"]);
    }
}
