//! Sources of an evaluation's scorers: `--score`, a recipe, or the training of the model.

use std::path::{Path, PathBuf};

use fleetune_card::ModelCard;
use fleetune_card::internal::earlier_scorers;
use fleetune_proto::Client;
use fleetune_proto::internal::ReadsJobs;
use fleetune_scheduler::internal::Directions;
use fleetune_shared::Recipe;
use fleetune_shared::internal::{HasKeys, HasKind, JobDetails, RecipeKeys, Scorer, ScorerList};
use fleetune_shared::recipe::reward::PythonFunction;
use fleetune_shared::recipe::{FinetuningTask, OneOrMany};
use serde_json::{Value, json};

use crate::Failure;
use crate::model_card::{ancestry_of, read_card};
use crate::output::{Output, sanitize_line};
use crate::recipe::{make_absolute, recipe_of};

/// Scorers of a recipe, with what they depend on.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scoring {
    pub(crate) scorers: ScorerList,
    /// Folder that their Python files are relative to.
    pub(crate) folder: PathBuf,
    /// The recipe's `eval_max_new_tokens`, if its evaluations generate completions.
    pub(crate) max_new_tokens: Option<usize>,
    pub(crate) directions: Directions,
}

impl Scoring {
    pub(crate) fn of(recipe: &Recipe, folder: &Path) -> Self {
        let max_new_tokens = recipe.evaluation.tasks.as_ref().map(|it| it.max_new_tokens);
        Self {
            scorers: ScorerList::of(recipe),
            folder: folder.into(),
            max_new_tokens,
            directions: Directions::of(recipe),
        }
    }

    /// Returns that of a job, if it has scorers. Its Python files are among its inputs.
    pub(super) fn of_job(job: &JobDetails) -> Result<Option<Self>, Failure> {
        // A recipe without scorers may have keys of a later version.
        let keys = serde_json::from_str::<Value>(&job.recipe_json);
        if job.recipe_json.is_empty() || keys.is_ok_and(|keys| keys["scorers"].is_null()) {
            return Ok(None);
        }
        let scoring = Self::of(&recipe_of(job)?.into_accepted()?, Path::new(""));
        Ok((!scoring.scorers.scorers().is_empty()).then_some(scoring))
    }

    /// Returns that of the training whose result is in `folder`, if its model card has scorers.
    /// Otherwise it warns of an earlier stage's scorers.
    pub(super) fn of_result(folder: &Path, output: &Output) -> Result<Option<Self>, Failure> {
        let card = if folder.is_dir() { read_card(folder)? } else { None };
        let Some(card) = card else { return Ok(None) };
        let Some(Value::Array(entries)) = card.recipe().get("scorers") else {
            warn_of_earlier_scorers(&card, output);
            return Ok(None);
        };
        let tokens = card.recipe().get("eval_max_new_tokens").and_then(Value::as_u64);
        Ok(Some(Self {
            scorers: ScorerList::read(entries.clone())?,
            folder: PathBuf::new(),
            max_new_tokens: tokens.and_then(|it| usize::try_from(it).ok()),
            directions: directions_on(&card)?,
        }))
    }
}

/// Returns the directions that the recipe on a card gives to its scores.
pub(super) fn directions_on(card: &ModelCard) -> Result<Directions, Failure> {
    let of_ranking = ["rewards", "scorers", "metric_for_best_model", "greater_is_better"];
    let mut keys = card.recipe().clone();
    keys.retain(|key, _| of_ranking.contains(&key.as_str()));
    Ok(Directions::by(RecipeKeys::from_value(keys.into())?.requested_ranking()))
}

/// Returns the job whose scorers a result has: for a merge the training of its adapter, if the user
/// may read that, and else the job itself.
pub(super) async fn training_of(client: &Client, job: &JobDetails) -> Result<JobDetails, Failure> {
    let parents = job.lineage.as_ref().map_or(&[][..], |it| &it.parents);
    let parent = client.views().readable_jobs(parents).await?.into_iter().next();
    Ok(parent.unwrap_or_else(|| job.clone()))
}

/// Returns the scoring of a training job. If it has none, warns of an earlier stage's scorers.
pub(super) async fn scoring_of(
    client: &Client,
    training: &JobDetails,
    output: &Output,
) -> Result<Option<Scoring>, Failure> {
    let scoring = Scoring::of_job(training)?;
    if scoring.is_none() {
        match ancestry_of(client, training).await {
            // The evaluation does not need them.
            Err(Failure::Error(why)) => {
                let text = format!("the scorers of earlier stages are unknown: {}", why.message);
                output.warn(&sanitize_line(&text));
            }
            card => warn_of_earlier_scorers(&card?, output),
        }
    }
    Ok(scoring)
}

/// Names the flags for the scorers of an earlier stage, given a card that has none of its own.
fn warn_of_earlier_scorers(card: &ModelCard, output: &Output) {
    if let Some((stage, entries)) = earlier_scorers(card) {
        let flags = Vec::from_iter(entries.iter().map(flag_of)).join(" ");
        output.warn(&sanitize_line(&earlier_scorers_warning(stage, &format!("add `{flags}`"))));
    }
}

/// Returns the warning that an evaluation leaves out the scorers of an earlier `stage`.
pub(crate) fn earlier_scorers_warning(stage: &str, remedy: &str) -> String {
    format!(
        "the scorers of the earlier stage `{stage}` are not measured, because the last training \
         has no `scorers`; {remedy}"
    )
}

/// Returns the flag for a scorer on a card, which hides commands and addresses.
fn flag_of(entry: &Value) -> String {
    let text = match entry {
        Value::String(kind) => kind.clone(),
        _ if !entry["command"].is_null() || !entry["http"].is_null() => "ENTRY".into(),
        // The space tells an entry from `FILE:FUNCTION`.
        _ => entry.to_string().replacen("\":", "\": ", 1),
    };
    format!("--score {}", shell_words::quote(&text))
}

/// Returns the names of `scorers` for a message.
pub(crate) fn names_of(scorers: &[Scorer]) -> String {
    format!("`{}`", Vec::from_iter(scorers.iter().map(|it| it.name.as_str())).join("`, `"))
}

/// Reads the values of `--score`. Their Python files are relative to the current folder, and stay
/// the same files beside a recipe in another `folder`.
pub(crate) fn of_flags(texts: &[String], folder: &Path) -> Result<ScorerList, Failure> {
    let mut entries = Vec::new();
    for text in texts {
        if !text.contains(": ") && PythonFunction::parse(text).is_some() {
            entries.push(json!({"python": text}));
        } else {
            let list = format!("scorers:\n  - {}", text.replace('\n', "\n    "));
            entries.extend(RecipeKeys::read(&list).map_err(of_flag)?.scorers.unwrap_or_default());
        }
    }
    if !folder.as_os_str().is_empty() {
        let here = std::env::current_dir().map_err(|error| Failure::io(Path::new("."), &error))?;
        for entry in &mut entries {
            make_absolute("scorers", &[], entry, &here);
        }
    }
    ScorerList::read(entries).map_err(of_flag)
}

fn of_flag(error: impl Into<Failure>) -> Failure {
    error.into().reworded(|message| format!("--score: {}", message.trim_start_matches("recipe: ")))
}

/// Returns whether a file has keys besides those of a [`Scoring`].
pub(super) fn has_more_than_scorers(file: &RecipeKeys) -> bool {
    let of_scoring = ["name", "scorers", "eval_max_new_tokens"];
    !file.values_of(|key| !of_scoring.contains(&key.name())).is_empty()
}

/// Gives a file the keys that a training needs and an evaluation does not read.
pub(super) fn complete(file: &mut RecipeKeys) {
    file.model_name_or_path.get_or_insert_with(|| "model".into());
    if file.task.is_none() && file.rewards.is_some() {
        file.task = Some(FinetuningTask::Grpo);
    }
    if !file.kind().is_scripted() {
        file.dataset_name.get_or_insert_with(|| OneOrMany::One("rows".into()));
    }
    if file.has_scorers() && file.test_split_size.is_none() && file.eval_dataset.is_none() {
        file.test_split_size = Some(0.5);
    }
}

/// Returns a recipe whose `scorers` are given to the evaluation apart from it.
pub(super) fn without_scorers(recipe: &Recipe) -> Result<Recipe, Failure> {
    Ok(RecipeKeys { scorers: None, ..recipe.keys().clone() }.into_accepted()?)
}

#[cfg(test)]
mod tests {
    use fleetune_shared::internal::HasScorers;

    use super::*;

    #[test]
    fn a_flag_has_a_kind_a_function_or_an_entry() {
        let texts = [
            "exact_match",
            "my dir/sql.py:runs",
            "python: sql.py:other",
            "regex: 007\nname: bond",
            r#"{"json":{"partial":0}}"#,
        ];
        let list = of_flags(&texts.map(String::from), Path::new("")).unwrap();
        assert_eq!(names_of(list.scorers()), "`exact_match`, `runs`, `other`, `bond`, `json`");
        assert_eq!(list.entries()[3]["regex"], "007");
        let beside = of_flags(&["sql.py:runs".into()], Path::new("recipes")).unwrap();
        assert!(Path::new(&beside.scorers()[0].python().unwrap().file).is_absolute());
        let Err(Failure::Error(report)) = of_flags(&["jsn".into()], Path::new("")) else {
            panic!("a misspelt kind is accepted")
        };
        assert!(report.message.starts_with("--score: ") && report.message.contains("`json`?"));
    }

    #[test]
    fn the_flag_for_an_entry_reads_as_that_entry() {
        for entry in [json!("chrf"), json!({"python": "a.py:runs", "files": ["shop.sql"]})] {
            let words = shell_words::split(&flag_of(&entry)).unwrap();
            assert_eq!(of_flags(&words[1..], Path::new("")).unwrap().entries()[0], entry);
        }
    }

    #[test]
    fn a_file_needs_no_task_model_or_data_set() {
        for (text, has_more, counts) in [
            ("scorers: [json]\neval_max_new_tokens: 9", false, (0, 1)),
            ("scorers: [json]\nsystem_prompt: Be brief.", true, (0, 1)),
            ("rewards: [json]", true, (1, 0)),
        ] {
            let mut file = RecipeKeys::read(text).unwrap();
            assert_eq!(has_more_than_scorers(&file), has_more, "{text}");
            complete(&mut file);
            let recipe = Recipe::try_from(file).unwrap();
            assert_eq!((recipe.reward_scorers().len(), recipe.eval_scorers().len()), counts);
            assert!(without_scorers(&recipe).unwrap().eval_scorers().is_empty());
        }
    }
}
