//! Placeholders for the URLs and commands of rewards.

use serde_json::{Map, Value, json};

use super::is_name;
use super::kinds::function_in;

/// Placeholder of a URL.
pub(in crate::recipe) const URL: &str = "https://your-server.invalid/";
/// Placeholder of a program.
pub(in crate::recipe) const PROGRAM: &str = "YOUR_COMMAND";

/// Replaces the URL or the command in an entry of `rewards`. The reward keeps its name and options.
pub(in crate::recipe) fn hide_reward_target(entry: &mut Map<String, Value>) {
    for (key, value) in entry {
        match (key.as_str(), value) {
            (_, Value::Null) => {}
            ("http" | "command", Value::Object(options)) => hide_reward_target(options),
            ("http" | "url", url) => *url = URL.into(),
            ("command" | "args", args) => *args = command_like(args),
            _ => {}
        }
    }
}

/// Returns a command that gives a reward the same default name as `args`.
fn command_like(args: &Value) -> Value {
    let last = args.as_array().and_then(|args| args.last()).unwrap_or(args);
    match last.as_str().and_then(function_in).filter(|name| is_name(name)) {
        Some(function) => json!([PROGRAM, format!("FILE.py:{function}")]),
        None => json!([PROGRAM]),
    }
}
