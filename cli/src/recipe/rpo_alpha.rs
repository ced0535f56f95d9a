//! `rpo_alpha` in a recipe whose task is no longer DPO.
//!
//! A key of another task is refused, since it shows a mistake. But `init` writes this key unasked,
//! and scripts then change or sweep only `task`.

use std::collections::BTreeMap;

use fleetune_shared::Notice;
use fleetune_shared::recipe::{FinetuningTask, RecipeKeys, SweepOptions, SweepValues};
use serde_json::{Value, json};

/// Returns whether a value of `task` names DPO.
pub(super) fn is_dpo(task: &Value) -> bool {
    task.as_str().is_some_and(|name| name.eq_ignore_ascii_case("dpo"))
}

/// Removes the key from a recipe that names another task, and returns a warning if it was there.
pub(crate) fn drop_idle_rpo_alpha(file: &mut RecipeKeys) -> Option<Notice> {
    let task = json!(file.task.filter(|task| *task != FinetuningTask::Dpo)?);
    file.rpo_alpha.take()?;
    Some(Notice::warning(format!(
        "`rpo_alpha` is left out, because only DPO has it and `task` is {task}"
    )))
}

/// Keeps the key from those trials of a sweep that have another task, and returns a warning if so.
pub(crate) fn confine_rpo_alpha(file: &mut RecipeKeys) -> Option<Notice> {
    let parameters = &mut file.sweep.as_mut()?.parameters;
    let tasks = parameters.get("task")?.choices()?;
    if tasks.iter().all(is_dpo) {
        return None;
    }
    let values = vec![json!(file.rpo_alpha.take()?)];
    if let Some(dpo) = tasks.iter().find(|task| is_dpo(task)) {
        let when = BTreeMap::from([("task".to_owned(), dpo.clone())]);
        let of_dpo = SweepValues::Options(SweepOptions { values, when });
        parameters.entry("rpo_alpha".to_owned()).or_insert(of_dpo);
    }
    Some(Notice::warning("`rpo_alpha` is left out of the trials whose `task` is not DPO"))
}

#[cfg(test)]
mod tests {
    use fleetune_scheduler::sweep::to_check::trials_to_check;

    use super::*;

    #[test]
    fn only_the_trials_of_dpo_keep_the_key() {
        for (tasks, expected, warns) in [
            ("dpo, orpo", &[Some(1.0), None][..], true),
            ("orpo", &[None], true),
            ("dpo", &[Some(1.0)], false),
        ] {
            let text = format!(
                "model_name_or_path: m\ndataset_name: d\ntest_split_size: 2\ntask: dpo\nrpo_alpha: 1\n\
                 sweep: {{parameters: {{task: [{tasks}]}}}}"
            );
            let mut file = RecipeKeys::read(&text).unwrap();
            assert_eq!(confine_rpo_alpha(&mut file).is_some(), warns, "{tasks}");
            let trials = trials_to_check(&file).unwrap();
            let mut found = Vec::from_iter(trials.iter().map(|it| it.recipe.keys().rpo_alpha));
            found.dedup();
            assert_eq!(found, expected, "{tasks}");
        }
    }
}
