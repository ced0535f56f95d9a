//! Patterns that name a key or a value in JSON.
//!
//! | pattern | matches |
//! |---|---|
//! | `a.b` | the key `b` directly in a key `a`, at any depth; lists do not count, `*` is any key |
//! | `a.b=word` | the word as a key or in a value, anywhere below `b`; `word_` is a prefix |
//! | `a.b & a.c` | both |

use memchr::memmem::Finder;
use serde_json::Value;

/// Keys with the same content as another one: the parameters of a sweep, their conditions and the
/// values of a trial are keys of a recipe.
const SAME_CONTENT: [(&str, &str); 4] =
    [("recipe", "parameters"), ("recipe", "when"), ("recipe", "values"), ("spec", "specs")];

/// Separator of the conditions of a pattern.
pub(super) const AND: &str = " & ";

/// Searches text for the names without which a pattern cannot match.
pub(super) struct Prefilter(Vec<Finder<'static>>);

impl Prefilter {
    pub(super) fn new(pattern: &'static str) -> Self {
        let is_literal = |name: &&str| *name != "*" && SAME_CONTENT.iter().all(|it| it.0 != *name);
        // The first name may be the root, which is not in the text. The last one is the rarest.
        let tails = pattern.split(AND).filter_map(|it| it.split_once(['.', '=']));
        let names = tails.flat_map(|(_, tail)| tail.rsplit(['.', '=']));
        Self(names.filter(is_literal).map(Finder::new).collect())
    }

    /// Returns `false` if the text alone shows that the pattern does not occur.
    pub(super) fn may_occur(&self, json: &str) -> bool {
        self.0.iter().all(|name| name.find(json.as_bytes()).is_some())
    }
}

pub(super) fn occurs(pattern: &str, value: &Value) -> bool {
    pattern.split(AND).all(|condition| {
        let (path, word) = condition.split_once('=').unzip();
        let keys: Vec<_> = path.unwrap_or(condition).split('.').collect();
        any_within(value, &|value| has_path(value, &keys, word))
    })
}

/// Returns the pattern as a user would write it in a recipe.
pub(super) fn describe(pattern: &str) -> String {
    let quoted = |it: &str| format!("`{}`", it.trim_start_matches("recipe.").replace('=', ": "));
    pattern.split(AND).map(quoted).collect::<Vec<_>>().join(" with ")
}

/// Tests a value and all values in it, but a list only by its items.
fn any_within(value: &Value, test: &dyn Fn(&Value) -> bool) -> bool {
    match value {
        Value::Array(items) => items.iter().any(|item| any_within(item, test)),
        Value::Object(map) => test(value) || map.values().any(|inner| any_within(inner, test)),
        _ => test(value),
    }
}

fn has_path(value: &Value, keys: &[&str], word: Option<&str>) -> bool {
    let Some((&first, rest)) = keys.split_first() else {
        return word.is_none_or(|word| any_within(value, &|value| has_word(value, word)));
    };
    match value {
        Value::Array(items) => items.iter().any(|item| has_path(item, keys, word)),
        Value::Object(map) => map.iter().any(|(key, inner)| {
            let is_first = first == key || first == "*" || SAME_CONTENT.contains(&(first, key));
            // A parameter of a sweep may list its choices under `values`.
            let has_choices = key == "values" && inner.is_array();
            (is_first && has_path(inner, rest, word))
                || (has_choices && has_path(inner, keys, word))
        }),
        _ => false,
    }
}

fn has_word(value: &Value, word: &str) -> bool {
    let is_word = |text: &str| text == word || (word.ends_with('_') && text.starts_with(word));
    match value {
        Value::Object(map) => map.keys().any(|key| is_word(key)),
        // `optim_args` has several words in one text.
        Value::String(text) => text.split([',', '=']).map(str::trim).any(is_word),
        other => is_word(&other.to_string()),
    }
}
