//! Aliases of `max_completion_length`: TRL's `max_new_tokens` and `response_length`.
//!
//! A fleet accepts each in only one task, so the command line renames it in the others. A recipe that
//! is valid as written keeps its keys, and so its hash.

use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::keys::Key;

const KEY: &str = "max_completion_length";

/// Renames an alias that the task lacks. Two lengths are left for validation to refuse.
pub(super) fn rename_alias(file: &mut RecipeKeys) {
    let task = file.task.unwrap_or_default();
    let is_of_task = |name: &str| Key::named(name).is_some_and(|key| key.belongs_to(task));
    if !is_of_task(KEY) || file.swept(KEY).is_some() || file.swept("task").is_some() {
        return;
    }
    file.max_completion_length =
        match (file.max_completion_length, file.max_new_tokens, file.response_length) {
            (None, Some(_), None) if !is_of_task("max_new_tokens") => file.max_new_tokens.take(),
            (None, None, Some(_)) if !is_of_task("response_length") => file.response_length.take(),
            (length, ..) => length,
        };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_alias_of_another_task_is_renamed() {
        for (keys, expected) in [
            ("task: generate\nmax_new_tokens: 9", [Some(9), None, None]),
            ("task: grpo\nresponse_length: 9", [Some(9), None, None]),
            ("task: online_dpo\nmax_new_tokens: 9", [None, Some(9), None]),
            ("task: ppo\nresponse_length: 9", [None, None, Some(9)]),
            ("task: sft\nmax_new_tokens: 9", [None, Some(9), None]),
            ("task: grpo\nmax_completion_length: 8\nmax_new_tokens: 9", [Some(8), Some(9), None]),
        ] {
            let mut file = RecipeKeys::read(keys).unwrap();
            rename_alias(&mut file);
            let found = [file.max_completion_length, file.max_new_tokens, file.response_length];
            assert_eq!(found, expected, "{keys}");
        }
    }
}
