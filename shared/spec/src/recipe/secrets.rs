//! The secrets in a recipe's written form: `notify`, and the URLs and commands of rewards and scorers.
//!
//! That form is what a coordinator stores, so it serialises them. Other users get placeholders, which
//! no submission may have. Checkpoints, model cards and exports lack all keys with [`Fact::Secret`].

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use serde_json::{Map, Value, json};

use super::keys::{Fact, Key};
use super::validate::{PROGRAM, URL, hide_reward_target};
use super::{Recipe, RecipeError, RecipeKeys};

/// Keys whose values can hold a secret.
const KEYS: [&str; 4] = ["notify", "rewards", "scorers", "sweep"];

/// Replaces the secrets in the value of a recipe key by placeholders.
pub fn hide_value(key: &str, value: &mut Value) {
    match key {
        "notify" => hide_receivers(value),
        "rewards" | "scorers" => hide_targets(value),
        "sweep" => change_in_sweep(value, hide_all),
        _ => {}
    }
}

/// Puts `original` in the place of the value of a recipe key, if that value is its hidden form.
pub fn restore_value(key: &str, value: &mut Value, original: &Value) {
    let mut hidden = original.clone();
    hide_value(key, &mut hidden);
    if *value == hidden {
        value.clone_from(original);
    }
}

fn hide_all(keys: &mut Map<String, Value>) {
    keys.iter_mut().for_each(|(key, value)| hide_value(key, value));
}

/// Removes the secret ones among recipe keys, also within a sweep. The URLs and commands of
/// rewards and scorers, which can contain passwords, become placeholders.
pub fn remove_secrets(keys: &mut Map<String, Value>) {
    keys.retain(|name, _| !Fact::Secret.holds_for(name));
    keys.get_mut("sweep").into_iter().for_each(|sweep| change_in_sweep(sweep, remove_secrets));
    hide_all(keys);
}

/// Applies `change` to the parameters of a sweep, and to the conditions of each.
fn change_in_sweep(sweep: &mut Value, change: fn(&mut Map<String, Value>)) {
    let Some(Value::Object(parameters)) = sweep.get_mut("parameters") else { return };
    change(parameters);
    let conditions = parameters.values_mut().filter_map(|it| it.get_mut("when")?.as_object_mut());
    conditions.for_each(change);
}

/// Hides a value of `notify`, or a sweep's choices of it.
fn hide_receivers(notify: &mut Value) {
    match notify {
        Value::String(text) => *text = URL.into(),
        Value::Array(choices) => choices.iter_mut().for_each(hide_receivers),
        Value::Object(options) => options.get_mut("values").into_iter().for_each(hide_receivers),
        _ => {}
    }
}

/// Hides the targets in a reward, a list of rewards, or a sweep's choices of such lists.
fn hide_targets(rewards: &mut Value) {
    match rewards {
        Value::Array(items) => items.iter_mut().for_each(hide_targets),
        Value::Object(entry) => match entry.get_mut("values") {
            Some(choices) => hide_targets(choices),
            None => hide_reward_target(entry),
        },
        _ => {}
    }
}

/// Returns whether the JSON of a recipe, or of a part of one, has a placeholder.
#[must_use]
pub fn has_placeholder(json: &str) -> bool {
    [URL, PROGRAM].iter().any(|placeholder| json.contains(&format!("\"{placeholder}\"")))
}

/// Returns the text of a value without its secrets. A sweep gives lists as JSON. `--set` gives any YAML,
/// perhaps cut short and under a key such as `rewards.0.http`, so such a text is hidden whole.
#[must_use]
pub fn public_text(key: &str, text: &str) -> String {
    let root = key.split('.').next().unwrap_or(key);
    if !KEYS.contains(&root) {
        return text.to_owned();
    }
    if let (true, Ok(mut list @ Value::Array(_))) = (key == root, serde_json::from_str(text)) {
        hide_value(key, &mut list);
        return list.to_string();
    }
    let whole = format!("{key} {text}").to_lowercase();
    let signs = ["notify", "http", "url", "command", "args", "…"];
    if signs.iter().any(|sign| whole.contains(sign)) { "[secret]" } else { text }.to_owned()
}

/// Returns the values of a trial or of `--set` without their secrets. Texts that differ still do, by a
/// short hash, because rankings tell trials apart by them. Its key is this process's, so nobody can
/// test a guess.
#[must_use]
pub fn public_values(values: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    let public = |(key, text): (&String, &String)| {
        let mut shown = public_text(key, text);
        if shown != *text {
            shown += &format!(" #{:06x}", KEY.hash_one(text) >> 40);
        }
        (key.clone(), shown)
    };
    values.iter().map(public).collect()
}

/// Returns a recipe without `notify`, which only a coordinator needs.
#[must_use]
pub fn without_notify(mut recipe: Recipe) -> Recipe {
    (recipe.keys.notify, recipe.notify) = (None, None);
    recipe
}

impl RecipeKeys {
    /// Returns the recipe after [`remove_secrets`]. It is still valid, and resumes the same runs.
    #[must_use]
    pub fn without_secrets(self) -> Self {
        let keys = self.with_placeholders().with_changed_sweep(remove_secrets);
        keys.without(|key| key.has(Fact::Secret))
    }

    /// Returns the recipe as other users than its owner see it. It is still valid.
    #[must_use]
    pub fn with_placeholders(mut self) -> Self {
        self.notify = self.notify.map(|_| URL.into());
        self.rewards.iter_mut().chain(&mut self.scorers).flatten().for_each(hide_targets);
        self.with_changed_sweep(hide_all)
    }

    fn with_changed_sweep(self, change: fn(&mut Map<String, Value>)) -> Self {
        let mut sweep = json!(self.sweep);
        change_in_sweep(&mut sweep, change);
        // Only an invalid sweep, with an infinite bound, cannot be read back.
        Self { sweep: serde_json::from_value(sweep).unwrap_or_default(), ..self }
    }

    /// Returns the recipe with the secrets of `original` wherever it has their placeholders unchanged.
    #[must_use]
    pub fn with_secrets_of(mut self, original: &Self) -> Self {
        if self.notify.as_deref() == Some(URL) && original.notify.is_some() {
            self.notify.clone_from(&original.notify);
        }
        let lists =
            [(&mut self.rewards, &original.rewards), (&mut self.scorers, &original.scorers)];
        for (entries, originals) in lists {
            for (entry, original) in entries.iter_mut().flatten().zip(originals.iter().flatten()) {
                let mut hidden = original.clone();
                hide_targets(&mut hidden);
                if *entry == hidden {
                    entry.clone_from(original);
                }
            }
        }
        let (mut sweep, originals) = (json!(self.sweep), json!(original.sweep));
        let parameters = sweep.get_mut("parameters").and_then(Value::as_object_mut);
        for (key, parameter) in parameters.into_iter().flatten() {
            restore_value(key, parameter, &originals["parameters"][key]);
        }
        Self { sweep: serde_json::from_value(sweep).unwrap_or(self.sweep), ..self }
    }

    /// Refuses a copy of another user's recipe that still has a placeholder.
    ///
    /// # Errors
    /// [`RecipeError::Value`] with the key.
    pub fn check_own_secrets(&self) -> Result<(), RecipeError> {
        let is_hidden =
            |key: &&Key| self.written(key).is_some_and(|it| has_placeholder(&it.to_string()));
        let Some(key) = KEYS.into_iter().filter_map(Key::named).find(is_hidden) else {
            return Ok(());
        };
        let key = key.name();
        Err(RecipeError::Value {
            key: key.into(),
            found: "a placeholder for a secret that only its owner sees".into(),
            expected: format!(
                "your own URL or command; `--set {key}=…` gives it, and `--set {key}=null` removes the key"
            ),
        })
    }
}

impl fmt::Debug for RecipeKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RecipeKeys({})", json!(self.clone().with_placeholders()))
    }
}

#[cfg(test)]
mod tests;
