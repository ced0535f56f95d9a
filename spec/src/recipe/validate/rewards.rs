//! Validation of `rewards`.

use std::time::Duration;

use serde_json::Value;

use super::super::reward::{Builtin, External, Reward, RewardKind, Target};
use super::super::{RecipeError, RecipeFile};
use super::range::{Rules, refuse};

pub(super) fn rewards(_rules: Rules, file: &RecipeFile) -> Result<Vec<Reward>, RecipeError> {
    let entries = file.rewards.as_deref().filter(|entries| !entries.is_empty());
    let expected = "a list of functions that score answers";
    entries.ok_or(RecipeError::Missing { key: "rewards", expected })?.iter().map(reward).collect()
}

fn reward(entry: &Value) -> Result<Reward, RecipeError> {
    let text = |key: &str| entry[key].as_str().map(str::to_owned);
    let external =
        |target| RewardKind::External(External { target, timeout: Duration::from_secs(60) });
    let command = serde_json::from_value(entry["command"].clone()).ok();
    let (name, kind) = match (text("expression"), text("model"), text("http"), command) {
        (Some(source), ..) => ("expression", RewardKind::Builtin(Builtin::Expression(source))),
        (_, Some(model), ..) => ("model", RewardKind::Model(model)),
        (_, _, Some(url), _) => ("http", external(Target::Http(url))),
        (.., Some(command)) => ("command", external(Target::Command(command))),
        _ => return refuse("rewards", entry, "a known reward"),
    };
    Ok(Reward { name: text("name").unwrap_or(name.into()), weight: 1.0, kind })
}
