//! Reward functions and reward models of a config as entries of `rewards`.

use std::path::Path;

use fleetune_shared::reward_permissions::reward_script_command;
use serde_json::{Value, json};

use crate::online_keys::REWARD_KEYS;
use crate::{Translation, normalize_number};

/// Rewards of open-r1 that have a counterpart.
const OPEN_R1: [&str; 5] =
    ["accuracy", "format", "tag_count", "repetition_penalty", "soft_overlong_punishment"];
/// Keys of open-r1 with options of its rewards. One that ends in `_` stands for all that begin so.
const OPTIONS: [&str; 10] = [
    "code_",
    "cosine_",
    "e2b_",
    "ioi_",
    "max_completion_len",
    "morph_",
    "parallel_code_exec_per_proc",
    "repetition_max_penalty",
    "repetition_n_grams",
    "soft_punish_cache",
];
/// Tags of open-r1's format, as Jinja strings.
const TAGS: [&str; 4] = [r"'<think>\n'", r"'\n</think>\n'", r"'\n<answer>\n'", r"'\n</answer>'"];

/// Returns whether a config has rewards by the names that open-r1 gives them.
pub(super) fn are_open_r1s(t: &Translation<'_>) -> bool {
    let names = list(t.left.get("reward_funcs").cloned());
    names.iter().any(|name| OPEN_R1.iter().any(|known| name == known))
}

pub(super) fn list(value: Option<Value>) -> Vec<Value> {
    match value {
        Some(Value::Array(items)) => items,
        one => one.into_iter().collect(),
    }
}

/// Translates the rewards and their weights. Each key begins with `prefix`.
pub(crate) fn translate(t: &mut Translation<'_>, prefix: &str) {
    // A refused reward keeps its place, so that the others keep their weights.
    let mut entries: Vec<Option<Value>> = Vec::new();
    for name in REWARD_KEYS {
        let key = format!("{prefix}{name}");
        for reward in list(t.take(&key)) {
            let entry = match reward.as_str() {
                Some(folder) if name != "reward_funcs" || is_model(t, folder) => {
                    Some(model(t, folder))
                }
                Some(function) => builtin(t, function).or_else(|| python(t, function)),
                None => None,
            };
            if entry.is_none() {
                let why = "no built-in reward; name a Python function as `module.function`";
                t.refuse_because(&key, &reward, why);
            }
            entries.push(entry);
        }
    }
    if entries.is_empty() && !t.recipe.contains_key("environment_factory") {
        let why = "the config must name its rewards, such as `module.function`";
        t.refuse_because(&format!("{prefix}reward_funcs"), &Value::Null, why);
    }
    let key = format!("{prefix}reward_weights");
    let weights = list(t.take(&key));
    if weights.len() == entries.len() {
        for (entry, weight) in entries.iter_mut().zip(weights) {
            if let Some(entry) = entry {
                entry["weight"] = normalize_number(weight);
            }
        }
    } else if !weights.is_empty() {
        let why = format!("expected {}, one for each reward", entries.len());
        t.refuse_because(&key, &json!(weights), &why);
    }
    t.set("rewards", entries.into_iter().flatten().collect::<Vec<_>>());
    t.ignore(|key| {
        OPTIONS.iter().any(|it| key == *it || (it.ends_with('_') && key.starts_with(it)))
    });
}

fn is_model(t: &Translation<'_>, name: &str) -> bool {
    let config = |file: &str| t.folder.join(t.path(name)).join(file).exists();
    name.contains('/')
        || fleetune_shared::registry::names_stored_weights(name)
        || ["adapter_config.json", "config.json"].into_iter().any(config)
}

fn model(t: &Translation<'_>, name: &str) -> Value {
    json!({"model": t.path(name)})
}

/// Translates a reward of TRL or open-r1, under the name that it has in their metrics.
fn builtin(t: &mut Translation<'_>, name: &str) -> Option<Value> {
    let name = name.strip_prefix("trl.rewards.").unwrap_or(name);
    let option = |t: &mut Translation<'_>, key, default: i64| {
        t.take(key).map_or(json!(default), normalize_number)
    };
    Some(match name {
        "accuracy" | "accuracy_reward" | "reasoning_accuracy_reward" => {
            t.warn(format!(
                "`{name}` compares numbers and texts here, not formulas; for TRL's own, use \
                 `command: [python3, reward.py, 'trl.rewards:accuracy_reward']`"
            ));
            let kind = if name == "accuracy" { "accuracy_reward" } else { name };
            json!({kind: {"column": "solution"}})
        }
        "think_format_reward" => json!({name: {}}),
        // The arguments of TRL's command line.
        "get_soft_overlong_punishment" => {
            json!({name: {"max_completion_len": 1280, "soft_punish_cache": 256}})
        }
        "soft_overlong_punishment" => json!({"get_soft_overlong_punishment": {
            "max_completion_len": option(t, "max_completion_len", 16_384),
            "soft_punish_cache": option(t, "soft_punish_cache", 4096),
        }}),
        "repetition_penalty" => {
            t.warn("`repetition_penalty` of open-r1 counts n-grams of words, this one of tokens");
            json!({"get_repetition_penalty_reward": {
                "ngram_size": option(t, "repetition_n_grams", 3),
                "max_penalty": option(t, "repetition_max_penalty", -1),
            }})
        }
        "format" => json!({
            "regex": r"(?sm)\A<think>\n.*?\n</think>\n<answer>\n.*?\n</answer>$",
            "name": "format_reward",
        }),
        "tag_count" => {
            let terms = TAGS.map(|tag| format!("(0.25 if completion.count({tag}) == 1 else 0)"));
            json!({"expression": terms.join(" + "), "name": "tag_count_reward"})
        }
        _ => return None,
    })
}

/// Splits `module.function`.
fn split_name(name: &str) -> Option<(&str, &str)> {
    let is_word =
        |word: &str| !word.is_empty() && word.chars().all(|c| c.is_alphanumeric() || c == '_');
    name.rsplit_once('.').filter(|_| name.split('.').all(is_word))
}

/// Translates `module.function` to `FILE.py:FUNCTION`, if that file can travel with a job.
pub(super) fn file_function(t: &Translation<'_>, name: &str) -> Option<String> {
    let (module, function) = split_name(name)?;
    let file = t.path(&format!("{}.py", module.replace('.', "/")));
    let exists = |path: &Path| t.folder.join(path).is_file();
    // A module of a package may import its neighbours, and a missing file may be an installed module.
    let is_in_package =
        module.contains('.') && exists(&Path::new(&file).with_file_name("__init__.py"));
    (exists(Path::new(&file)) && !is_in_package).then(|| format!("{file}:{function}"))
}

/// Translates `module.function` to a file that travels with the job, or else to a command.
fn python(t: &mut Translation<'_>, name: &str) -> Option<Value> {
    if let Some(function) = file_function(t, name) {
        return Some(json!({"python": function}));
    }
    let (module, function) = split_name(name)?;
    let target = format!("{module}:{function}");
    t.warn(
        "functions of packages run through reward.py: write it beside the recipe with `fleetune \
         reward-script > reward.py`; in a fleet, an agent needs `--allow-reward-command` for each",
    );
    let mut entry = json!({"command": reward_script_command(&target)});
    if function.is_ascii() && function.len() <= 64 {
        entry["name"] = function.into();
    }
    Some(entry)
}
