//! Keys of TRL in tasks in which a model learns from its own answers. `online` translates those with
//! rules of their own.

use fleetune_shared::recipe::FinetuningTask;
use serde::Deserialize;
use serde_json::Value;

/// Keys with which a config of TRL names its rewards.
pub(super) const REWARD_KEYS: [&str; 3] =
    ["reward_model_name_or_path", "reward_model_path", "reward_funcs"];

pub(super) fn is_online_task(task: &Value) -> bool {
    FinetuningTask::deserialize(task).is_ok_and(FinetuningTask::is_online)
}

/// Returns how a key of TRL is treated in these tasks, if not as in the others.
pub(super) fn trl_rule(key: &str) -> Option<(&'static str, &'static str)> {
    let mut lines = include_str!("online_keys.tsv").lines();
    let rule = lines.find_map(|line| line.strip_prefix(key)?.strip_prefix('\t'))?;
    Some(rule.split_once('\t').unwrap_or((rule, "")))
}

/// Returns whether a key of TRL is a key of recipes that only these tasks have.
pub(super) fn is_setting(key: &str) -> bool {
    trl_rule(key) == Some(("translate", key))
}
