//! Sources of an evaluation's scorers: `--score`, a recipe, or the training of the model.

use std::path::{Path, PathBuf};

use fleetune_card::ModelCard;
use fleetune_card::job::has_scorers;
use fleetune_card::stages::scored_stage;
use fleetune_proto::Client;
use fleetune_scheduler::compare::direction::Directions;
use fleetune_shared::Recipe;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::recipe::reward::PythonFunction;
use fleetune_shared::recipe::settings::scorer::{HasScorers, Scorer, ScorerKind};
use fleetune_shared::recipe::settings::text_score::TextScore;
use fleetune_shared::recipe::validate::scorers::ScorerList;
use fleetune_shared::recipe::validate::tools::ToolKeys;
use fleetune_shared::recipe::{FinetuningTask, OneOrMany, Prompting, RecipeKeys};
use fleetune_shared::view::JobView;
use fleetune_train::tasks::options::set_scorers;
use fleetune_train::tasks::references::check_scorable;
use fleetune_train::tasks::{EvalOptions, TaskSet};
use serde_json::{Value, json};

use crate::Failure;
use crate::context::{Context, block_on_to_the_end};
use crate::model_card::scored_ancestor_of;
use crate::output::{Output, sanitize_line};
use crate::recipe::{make_absolute, recipe_of, saved_card};

/// Scorers of a recipe, with what they depend on.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scoring {
    pub(crate) scorers: ScorerList,
    /// Folder that their Python files are relative to.
    pub(crate) folder: PathBuf,
    /// The recipe's limit of the completions in its evaluations, if it sets one.
    pub(crate) max_new_tokens: Option<usize>,
    pub(crate) directions: Directions,
    pub(crate) training: ScoredTraining,
    /// Scorers of an earlier training that the evaluation does not inherit.
    pub(crate) left_out: Vec<Scorer>,
}

/// Training that an evaluation takes its scoring from.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScoredTraining {
    pub(crate) main: Option<MainScore>,
    /// Whether it came before the one of the evaluated weights.
    pub(crate) is_earlier: bool,
}

impl ScoredTraining {
    fn own(main: Option<MainScore>) -> Self {
        Self { main, is_earlier: false }
    }
}

impl Scoring {
    pub(crate) fn of(recipe: &Recipe, folder: &Path) -> Self {
        let max_new_tokens = recipe.named_answer_limit();
        Self {
            scorers: ScorerList::of(recipe),
            folder: folder.into(),
            max_new_tokens,
            directions: Directions::of(recipe),
            training: ScoredTraining::own(Some(MainScore::of_training(
                &recipe.evaluation.best.metric,
            ))),
            left_out: Vec::new(),
        }
    }

    /// Returns whether it takes the place of an earlier training's.
    pub(crate) fn is_set(&self) -> bool {
        MainScore::sets_scoring(self.training.main.as_ref(), !self.scorers.scorers().is_empty())
    }

    /// Returns that of a job. Its Python files are among its inputs.
    fn of_job(job: &JobView) -> Result<Self, Failure> {
        if !has_scorers(job) {
            let training = ScoredTraining::own(job.main_score.clone());
            return Ok(Self { training, ..Self::default() });
        }
        Ok(Self::of(&recipe_of(job)?.into_accepted()?, Path::new("")))
    }

    /// Returns the scoring of a folder or a registered version, by its model card.
    pub(super) fn of_result(context: &Context, name: &Path) -> Result<Self, Failure> {
        let text = name.to_string_lossy();
        let card = block_on_to_the_end(saved_card(context, Path::new(""), &text, name))?;
        let Some(card) = card else { return Ok(Self::default()) };
        match scored_stage(&card) {
            Some(earlier) => Self::of_card(earlier)?.for_later_stage(),
            None => Self::of_card(&card),
        }
    }

    fn of_card(card: &ModelCard) -> Result<Self, Failure> {
        let ranking = card.ranking()?;
        let training = ScoredTraining::own(Some(MainScore::of_training(&ranking.metric)));
        let Some(Value::Array(entries)) = card.recipe().get("scorers") else {
            return Ok(Self { training, ..Self::default() });
        };
        let tokens = card.recipe().get("eval_max_new_tokens").and_then(Value::as_u64);
        Ok(Self {
            scorers: ScorerList::read(entries.clone())?,
            max_new_tokens: tokens.and_then(|it| usize::try_from(it).ok()),
            directions: Directions::by(ranking),
            training,
            ..Self::default()
        })
    }

    /// Returns it for the weights of a later training without scorers, which may have learned another
    /// task. Only scorers that need nothing but the expected reply stay. The main score becomes the
    /// first, so that it still leads once the earlier job is removed.
    pub(crate) fn for_later_stage(mut self) -> Result<Self, Failure> {
        self.training.is_earlier = true;
        if self.scorers.scorers().is_empty() {
            return Ok(Self { max_new_tokens: None, ..self });
        }
        let mut entries = self.scorers.entries().to_vec();
        let is_main =
            |it: &Scorer| self.training.main.as_ref().is_some_and(|main| main.is(&it.name));
        if let Some(at) = self.scorers.scorers().iter().position(is_main) {
            entries[..=at].rotate_right(1);
        }
        let mut scorers = ScorerList::read(entries)?;
        let left_out = scorers.retain(|it| {
            matches!(
                it.kind,
                ScorerKind::Verdict | ScorerKind::Text(TextScore { column: None, .. })
            )
        });
        let max_new_tokens = self.max_new_tokens.filter(|_| !scorers.scorers().is_empty());
        Ok(Self { scorers, max_new_tokens, left_out, ..self })
    }

    /// Returns the warning about [`Self::left_out`], with the flag or key that `asks` for scorers.
    pub(crate) fn left_out_warning(&self, asks: &str) -> Option<String> {
        (!self.left_out.is_empty()).then(|| {
            let names = names_of(&self.left_out);
            format!(
                "an earlier stage also scores with {names}, which later stages do not inherit; \
                 name all the scorers that you want with {asks}"
            )
        })
    }
}

/// Takes the scorers of an earlier stage out of `options` if `rows` lack their references, and then
/// returns a warning. The later stage may have learned another task.
pub(super) fn drop_unfit_scorers(
    options: &mut EvalOptions,
    rows: &Path,
    trained: &Prompting,
) -> Option<String> {
    if options.eval_scorers().is_empty() {
        return None;
    }
    let tasks = TaskSet::preview(rows, trained, options);
    let why = tasks.and_then(|it| check_scorable(&it, options.eval_scorers())).err()?;
    set_scorers(options, ScorerList::default());
    // The caller reports a fault of the file itself.
    let is_readable = TaskSet::preview(rows, trained, options).is_ok();
    is_readable.then(|| format!("the scorers of the earlier stage are left out: {why}"))
}

/// Returns the training of a job's weights. A merge stands for the training of its adapter.
pub(super) async fn training_of(client: &Client, job: &JobView) -> Result<JobView, Failure> {
    let parents = job.lineage.as_ref().map_or(&[][..], |it| &it.parents);
    let parent = client.readable_jobs(parents).await?.into_iter().next();
    Ok(parent.unwrap_or_else(|| job.clone()))
}

/// Returns the scoring of a job's weights, and the job that it comes from: their training, or else
/// the nearest earlier one that sets it.
pub(super) async fn scoring_of(
    client: &Client,
    job: &JobView,
    output: &Output,
) -> Result<(Scoring, JobView), Failure> {
    let training = training_of(client, job).await?;
    let inherit = |earlier: JobView| -> Result<_, Failure> {
        Ok((Scoring::of_job(&earlier)?.for_later_stage()?, earlier))
    };
    let found = scored_ancestor_of(client, &training).await;
    match found.and_then(|it| it.map(inherit).transpose()) {
        Ok(Some(inherited)) => return Ok(inherited),
        Ok(None) => {}
        // The evaluation does not need them.
        Err(Failure::Error(why)) => {
            let text = format!("the scorers of earlier stages are unknown: {}", why.message);
            output.warn(&sanitize_line(&text));
        }
        Err(other) => return Err(other),
    }
    Ok((Scoring::of_job(&training)?, training))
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

/// Returns whether a file has keys besides those of a [`Scoring`] and of tools.
pub(super) fn has_more_than_scorers(file: &RecipeKeys) -> bool {
    let of_scoring = ["name", "scorers", "eval_max_new_tokens"];
    let is_other = |name| !of_scoring.contains(&name) && !ToolKeys::NAMES.contains(&name);
    !file.values_of(|key| is_other(key.name())).is_empty()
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
    let has_tasks = file.has_scorers() || file.eval_tasks.is_some();
    if file.eval_max_new_tokens.is_some() && !has_tasks {
        file.predict_with_generate = Some(true);
    }
    let answers_held_out = file.has_scorers() || file.predict_with_generate == Some(true);
    if answers_held_out && file.test_split_size.is_none() && file.eval_dataset.is_none() {
        file.test_split_size = Some(0.5);
    }
}

/// Keys that no evaluation reads from its recipe. It gets its images in packs, has its own option for
/// text, decodes greedily, and neither makes rows nor trains. Its job has fields for streaming and for
/// the edition of its defaults.
const UNREAD_KEYS: [&str; 15] = [
    "check_result",
    "defaults_edition",
    "eval_do_sample",
    "fan_in_fan_out",
    "first_part",
    "image_folder",
    "int8_matmul",
    "layer_offloading",
    "prefix_tokens",
    "sample_by",
    "split_seed",
    "sweep_grow",
    "sweep_prune_by_loss",
    "use_idle_gpus",
    "with_probability",
];

/// Returns a recipe whose `scorers` and tools are given to the evaluation apart from it.
///
/// It also lacks the [`UNREAD_KEYS`], so that they do not change the hash of the options.
pub(super) fn without_scorers(recipe: &Recipe) -> Result<Recipe, Failure> {
    // The recipe becomes an input of the job, which its readers can download.
    let sweep = recipe.keys().clone().without_secrets().sweep;
    let keys = RecipeKeys { scorers: None, notify: None, sweep, ..recipe.keys().clone() };
    let is_left_out = |name: &str| UNREAD_KEYS.contains(&name) || ToolKeys::NAMES.contains(&name);
    Ok(keys.without(|key| is_left_out(key.name())).into_accepted()?)
}

#[cfg(test)]
mod tests {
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
    fn a_later_stage_gets_the_main_score_as_its_first_scorer() {
        let keys = "model_name_or_path: m\ndataset_name: d\ntest_split_size: 8\n\
                    scorers: [json, chrf, rougeL]\nmetric_for_best_model: rougeL";
        let scoring = Scoring::of(&Recipe::read(keys).unwrap(), Path::new(""));
        let later = scoring.for_later_stage().unwrap();
        assert_eq!(names_of(later.scorers.scorers()), "`rougeL`, `chrf`");
    }

    #[test]
    fn a_later_stage_inherits_a_main_score_without_a_scorer() {
        let keys = "model_name_or_path: m\ndataset_name: d\ntest_split_size: 8\n\
                    predict_with_generate: true\nmetric_for_best_model: macro_f1";
        let scoring = Scoring::of(&Recipe::read(keys).unwrap(), Path::new(""));
        assert!(scoring.is_set());
        let later = scoring.for_later_stage().unwrap();
        assert_eq!(later.training.main.unwrap().name(), "macro_f1");
    }

    #[test]
    fn a_later_stage_inherits_text_scores_with_their_token_limit() {
        for (flags, tokens, expected) in [
            (["a.py:runs", "chrf: {column: gold}"], 200, (2, None)),
            (["json", "chrf"], 200, (1, Some(200))),
            (["exact_match", "chrf"], 8, (0, Some(8))),
        ] {
            let scorers = of_flags(&flags.map(String::from), Path::new("")).unwrap();
            let scoring = Scoring { scorers, max_new_tokens: Some(tokens), ..Scoring::default() };
            let later = scoring.for_later_stage().unwrap();
            assert_eq!((later.left_out.len(), later.max_new_tokens), expected, "{flags:?}");
        }
    }

    #[test]
    fn scorers_are_not_blamed_for_a_malformed_file() {
        let folder = tempfile::tempdir().unwrap();
        let rows = folder.path().join("rows.jsonl");
        for (text, is_warned) in [(r#"{"text": "sand"}"#, true), (r#"{"text": "#, false)] {
            std::fs::write(&rows, text).unwrap();
            let mut options = EvalOptions::default();
            set_scorers(&mut options, ScorerList::read(vec![json!("chrf")]).unwrap());
            let warning = drop_unfit_scorers(&mut options, &rows, &Prompting::default());
            assert_eq!(warning.is_some(), is_warned, "{text}");
        }
    }

    #[test]
    fn options_lack_the_keys_that_no_evaluation_reads() {
        use fleetune_shared::recipe::keys::Key;

        let keys = "model_name_or_path: m\ndataset_name: d\ntest_split_size: 8\nsplit_seed: 1";
        let sent = without_scorers(&Recipe::read(keys).unwrap()).unwrap();
        assert_eq!(sent.keys().split_seed, None);
        assert!(UNREAD_KEYS.iter().all(|name| Key::all().any(|key| key.name() == *name)));
    }

    #[test]
    fn a_file_needs_no_task_model_or_data_set() {
        for (text, has_more, counts) in [
            ("scorers: [json]\neval_max_new_tokens: 9", false, (0, 1)),
            ("scorers: [json]\nsystem_prompt: Be brief.", true, (0, 1)),
            ("rewards: [json]", true, (1, 0)),
            ("scorers: [json]\ntools: ['a.py:f']", false, (0, 1)),
            ("task: grpo\nenvironment_factory: a.py:E", true, (0, 0)),
            ("prompt_template: '{{ a }}'\neval_max_new_tokens: 9", true, (0, 0)),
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
