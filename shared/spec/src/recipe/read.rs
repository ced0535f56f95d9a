//! Parser of recipes in YAML or JSON. An unknown key is refused with the most similar known key.

use serde::Deserialize;
use serde_json::{Map, Value};

use super::error::{RecipeError, advice};
use super::keys::Key;
use super::spelling::{SCHEMA, fold_words, stands_for_text};
use super::wording::{self, YamlWording};
use super::{Recipe, RecipeKeys, verbatim};
use crate::abridge::abridged;
use crate::limits::RECIPE_BYTES_MAX;

/// Reads keys and values from YAML or JSON, without checking them. JSON is also valid YAML, but a
/// JSON parser gives clearer errors.
///
/// # Errors
/// [`RecipeError::Syntax`].
pub fn read_values(text: &str) -> Result<Value, RecipeError> {
    if text.len() > RECIPE_BYTES_MAX {
        let kib = text.len() / 1024;
        let limit = RECIPE_BYTES_MAX / 1024;
        return Err(RecipeError::Syntax(format!(
            "{kib} KiB of text, expected at most {limit} KiB"
        )));
    }
    let text = text.strip_prefix('\u{FEFF}').unwrap_or(text);
    if begins_as_json(text) {
        serde_json::from_str(text).map_err(|e| RecipeError::Syntax(wording::json(&e)))
    } else {
        crate::yaml::parse(text)
            .map_err(|e| RecipeError::Syntax(e.render_with_formatter(&YamlWording)))
    }
}

/// Returns whether a text begins as a JSON object or a Python dict does, unlike the YAML `{r: 4}`.
///
/// Malformed JSON is not retried as YAML, which would read a mistake such as `None` as a string.
fn begins_as_json(text: &str) -> bool {
    let body = text.trim_start().strip_prefix('{');
    body.is_some_and(|body| body.trim_start().starts_with(['"', '\'', '}']))
}

/// Reads like [`read_values`], but keeps a number or truth value as it is written if `is_text` says
/// so. `is_text` gets the keys that lead to the value, without positions in lists.
///
/// # Errors
/// [`RecipeError::Syntax`].
pub fn read_values_with(
    text: &str,
    is_text: &dyn Fn(&[&str], &Value) -> bool,
) -> Result<Value, RecipeError> {
    let mut values = read_values(text)?;
    verbatim::restore(&mut values, text.trim_start_matches('\u{FEFF}'), is_text)
        .map_err(|e| RecipeError::Syntax(e.render_with_formatter(&YamlWording)))?;
    Ok(values)
}

/// Reads like [`read_values`], and spells the values of recipe keys as a stored recipe does.
///
/// # Errors
/// [`RecipeError::Syntax`].
pub fn read_recipe_values(text: &str) -> Result<Value, RecipeError> {
    let mut values = read_values_with(text, &stands_for_text)?;
    fold_words(&mut values, &[]);
    Ok(values)
}

impl RecipeKeys {
    /// Returns whether the recipe adds tokens to the model's vocabulary.
    #[must_use]
    pub fn adds_tokens(&self) -> bool {
        let tokens = [&self.add_tokens, &self.add_special_tokens];
        tokens.into_iter().flatten().any(|tokens| !tokens.is_empty())
    }

    /// Returns whether recipes have a key of this name.
    #[must_use]
    pub fn is_key(key: &str) -> bool {
        Key::named(key).is_some()
    }

    /// Reads a recipe from YAML or JSON.
    ///
    /// # Errors
    /// [`RecipeError::Syntax`], [`RecipeError::UnknownKeys`] or [`RecipeError::Type`].
    pub fn read(text: &str) -> Result<Self, RecipeError> {
        Self::from_value(read_values_with(text, &stands_for_text)?)
    }

    /// Reads a recipe from a JSON value.
    ///
    /// # Errors
    /// [`RecipeError::UnknownKeys`], [`RecipeError::Type`], or [`RecipeError::Value`] for an unknown
    /// edition of the defaults.
    pub fn from_value(mut value: Value) -> Result<Self, RecipeError> {
        if let Some(Value::Object(parameters)) = value.pointer_mut("/sweep/parameters") {
            replace_aliases(parameters)?;
            let conditions = parameters.values_mut().filter_map(|values| values.get_mut("when"));
            conditions.filter_map(Value::as_object_mut).try_for_each(replace_aliases)?;
        }
        if let Some(Value::Object(tied)) = value.get_mut("sweep_tied_keys") {
            replace_aliases(tied)?;
            for name in tied.values_mut().filter_map(|rule| rule.get_mut("follows")) {
                if let Some(key) = name.as_str().and_then(Key::aliased) {
                    *name = key.name().into();
                }
            }
        }
        fold_words(&mut value, &[]);
        if let Value::Object(keys) = &mut value {
            super::rename_recipe_keys(keys);
            read_warmup_fraction(keys);
            // vLLM's way to keep all tokens.
            keys.get_mut("top_k").filter(|it| **it == -1).into_iter().for_each(|it| *it = 0.into());
        }
        let Value::Object(map) = &value else {
            return Err(RecipeError::Type("expected keys and values at the top".into()));
        };
        let unknown = map.keys().filter(|key| !Self::is_key(key));
        let unknown: Vec<_> = unknown.map(|key| (key.clone(), nearest_key(key))).collect();
        if !unknown.is_empty() {
            return Err(RecipeError::UnknownKeys(unknown));
        }
        let keys = Self::deserialize(&value).map_err(|error| mistyped(map, &error))?;
        let edition = keys.edition();
        keys.with_edition(edition)
    }
}

/// Gives the keys that a sweep sets or tests their own names.
fn replace_aliases(keys: &mut Map<String, Value>) -> Result<(), RecipeError> {
    for (name, value) in std::mem::take(keys) {
        let own = Key::aliased(&name).map_or(name.as_str(), |key| key.name());
        if keys.insert(own.to_owned(), value).is_some() {
            return Err(RecipeError::Type(format!(
                "`sweep` has `{own}` under two names; remove one"
            )));
        }
    }
    Ok(())
}

/// Reads `warmup_steps` as transformers 5 does: a number below 1 is a fraction of all steps.
fn read_warmup_fraction(keys: &mut Map<String, Value>) {
    let steps = keys.get("warmup_steps").filter(|steps| steps.is_f64());
    match steps.and_then(Value::as_f64) {
        Some(steps) if steps >= 0.0 && steps.fract() == 0.0 => {
            keys.insert("warmup_steps".into(), (steps as u64).into());
        }
        Some(fraction @ 0.0..1.0) => {
            keys.shift_remove("warmup_steps");
            keys.insert("warmup_ratio".into(), fraction.into());
        }
        _ => {}
    }
}

/// Parses each key of a refused recipe separately, to name the key with the wrong type.
fn mistyped(map: &Map<String, Value>, whole: &serde_json::Error) -> RecipeError {
    let alone = |(key, value): (&String, &Value)| {
        let read = |value: Value| {
            let mut one = Map::from_iter([(key.clone(), value)]);
            read_warmup_fraction(&mut one);
            RecipeKeys::deserialize(&Value::Object(one))
        };
        type_mistake(key, value, read)
    };
    RecipeError::Type(map.iter().find_map(alone).unwrap_or_else(|| whole.to_string()))
}

/// Says what `key` expects instead of `value`; `None` if `read` takes the value.
pub fn type_mistake<T>(
    key: &str,
    value: &Value,
    read: impl Fn(Value) -> serde_json::Result<T>,
) -> Option<String> {
    let error = read(value.clone()).err()?;
    let why = wording::mistyped(value, &error, |other| read(other).is_ok());
    Some(format!("`{key}` is {}: {why}", abridged(&value.to_string(), 60)))
}

impl Recipe {
    /// Reads and validates a recipe.
    ///
    /// # Errors
    /// Any [`RecipeError`].
    pub fn read(text: &str) -> Result<Self, RecipeError> {
        RecipeKeys::read(text)?.try_into()
    }
}

/// Returns the JSON Schema of recipe files, for editors.
#[must_use]
pub fn schema() -> Value {
    SCHEMA.clone()
}

/// Keys of other tools, each with its counterpart, which may take other values.
const SYNONYMS: &str = include_str!("synonyms.tsv");

/// Returns the counterpart of another tool's key.
#[must_use]
pub fn synonym(key: &str) -> Option<String> {
    let mut synonyms = SYNONYMS.lines().filter_map(|line| line.split_once('\t'));
    let listed = || synonyms.find(|(theirs, _)| *theirs == key).map(|(_, ours)| ours);
    Key::aliased(key).map(Key::name).or_else(listed).map(str::to_owned)
}

/// Returns the known key that is probably meant by `key`: the counterpart of another tool's key, or
/// the most similar key if it is similar enough. A key with [`advice`] has none.
#[must_use]
pub fn nearest_key(key: &str) -> Option<String> {
    if let Some(ours) = synonym(key) {
        return Some(ours);
    }
    if advice(key).is_some() {
        return None;
    }
    Key::all()
        .filter(|known| !known.is_internal())
        .map(|known| (strsim::jaro_winkler(key, known.name()), known.name()))
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .filter(|(similarity, _)| *similarity > 0.75)
        .map(|(_, known)| known.to_owned())
}

#[cfg(test)]
mod tests {
    use super::super::Warmup;
    use super::*;

    fn read(keys: &str) -> Result<Recipe, RecipeError> {
        Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}"))
    }

    #[test]
    fn warmup_steps_below_one_are_a_fraction() {
        let warmup = |keys| read(keys).unwrap().schedule.warmup;
        assert_eq!(warmup("warmup_steps: 0.5\nwarmup_ratio: 0.1"), Warmup::Ratio(0.5));
        assert_eq!(warmup("warmup_steps: 10.0"), Warmup::Steps(10));
        assert_eq!(warmup("warmup_steps: 1"), Warmup::Steps(1));
    }

    #[test]
    fn a_sweep_takes_the_aliases_of_keys() {
        let sweep = |[rate, optim, rank]: [&str; 3]| {
            let rank = format!("{rank}: {{values: [4], when: {{{optim}: SGD}}}}");
            read(&format!("sweep: {{parameters: {{{rate}: [0.1], {optim}: [SGD], {rank}}}}}"))
        };
        let own = sweep(["learning_rate", "optim", "r"]).unwrap();
        assert_eq!(sweep(["lr", "optimizer", "lora_r"]), Ok(own));
        let twice = sweep(["r", "optim", "rank"]).unwrap_err().to_string();
        assert!(twice.contains("`r` under two names"), "{twice}");
    }

    #[test]
    fn flow_style_yaml_is_read_and_malformed_json_is_refused() {
        let block = read_recipe_values("name: '007'\nr: 4").unwrap();
        for text in ["{name: 007, r: 4}", "\n{ # a comment\n  'name': 007,\n  r: 4,\n}\n"] {
            assert_eq!(read_recipe_values(text).unwrap(), block, "{text}");
        }
        for text in ["{ \"name\": None}", "{'name': None}", "{r: 4", "{r: 4}\nseed: 5"] {
            assert!(matches!(read_values(text), Err(RecipeError::Syntax(_))), "{text}");
        }
    }

    #[test]
    fn a_byte_order_mark_is_no_part_of_the_recipe() {
        for text in ["r: 4", "{\"r\": 4}"] {
            assert_eq!(read_values(&format!("\u{FEFF}{text}")), read_values(text));
        }
    }

    #[test]
    #[ignore = "slow"]
    fn errors_name_the_cause() {
        let doubling = (1..30).map(|i| format!("a{i}: &a{i} [*a{0}, *a{0}]\n", i - 1));
        let doubling = format!("a0: &a0 [1]\n{}", doubling.collect::<String>());
        for (keys, expected) in [
            ("learning_rate: '2e-3'", "`learning_rate` is \"2e-3\": a number in quotation marks"),
            ("warmup_steps: '0.5'", "a number in quotation marks"),
            ("learning_rate: 0,002", "a number with a decimal comma"),
            ("packing: 'true'", "true or false in quotation marks"),
            ("learning_rate: fast", "`learning_rate` is \"fast\": expected a number"),
            ("warmup_steps: 1.5", "`warmup_steps` is 1.5: expected a whole number"),
            ("optim: adam", "unknown value `adam`, expected one of"),
            ("vllm_mode: server", "unknown key `vllm_mode`: answers are sampled from the trained"),
            ("reward_funcs: [a]", "unknown key `reward_funcs`: list functions under `rewards`"),
            (
                "rewards: [json]",
                "where `task` is sft, its default; set `task` to one of grpo, rloo",
            ),
            ("rpo_alpha: 1", "set `task` to dpo"),
            ("task: grpo\nrewards: [{command: python3 a.py}]", "such as [python3, score.py]"),
            ("task: grpo\nrewards: ['a.py:f']", "`python: a.py:f`"),
            ("task: grpo\nrewards: [{python: a.py}]", "a file and its function"),
            ("task: grpo\nrewards: [{python: 'a:f'}]", "a file and its function"),
            ("task: grpo\nrewards: [{python: 'a.py:f()'}]", "a file and its function"),
            ("task: grpo\nrewards: [is_polite]", "`python: FILE.py:FUNCTION`"),
            ("group_size: 8", "did you mean `num_generations`?"),
            ("r: 4\nr: 8", "the key `r` is set twice"),
            ("---\nr: 4", "begins a second document"),
            (&format!("r: {}{}", "[".repeat(64), "]".repeat(64)), "more than 64 levels"),
            (&format!("r: [{}]", "1,".repeat(250_000)), "more than 250000 keys and values"),
            (&doubling, "with aliases expanded"),
            (&"#".repeat(1 << 20), "expected at most 1024 KiB"),
        ] {
            let error = read(keys).unwrap_err().to_string();
            assert!(error.contains(expected), "{expected}: {error}");
        }
    }
}
