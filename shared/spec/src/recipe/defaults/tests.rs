//! The defaults of each edition, which the folder `defaults` of this crate records.

use std::path::Path;
use std::{env, fs};

use serde_json::{Map, Value, json};

use super::*;
use crate::recipe::split::split_seed;

/// Recipes that together use all defaults. The records name them, so none may change.
const RECIPES: [&str; 19] = [
    "",
    "test_split_size: 2, seed: 7",
    "dataset_probabilities: [1], over_length: truncate, packing: true, load_in_4bit: true",
    "eval_dataset: e, eval_tasks: t, early_stopping_patience: 9, optim: adamw_anyprecision",
    "use_peft: false, optim: sgd, max_grad_norm: 0, lr_scheduler_type: polynomial",
    "peft_type: IA3, task: reward, max_steps: 7",
    "task: dpo, loss_type: discopop, f_divergence_type: alpha_divergence, init_adapter: i",
    "task: dpo",
    "task: kto, warmup_ratio: 0.1",
    "task: orpo",
    "task: simpo",
    "task: grpo, rewards: [json], use_adaptive_entropy: true, dynamic_sampling: true",
    "task: grpo, rewards: [json], loss_type: sapo, use_peft: false, beta: 1, sync_ref_model: true",
    "task: grpo, rewards: [json], loss_type: vespo",
    "task: rloo, rewards: [json]",
    "task: online_dpo, rewards: [json]",
    "task: ppo, rewards: [json]",
    "task: generate, rewards: [json], num_generations: 2",
    "task: loop",
];

fn keys(own: &str, edition: u64) -> RecipeKeys {
    let data = if own == "task: loop" { "" } else { "dataset_name: d" };
    let text = format!("model_name_or_path: m\n{data}\n{}", own.replace(", ", "\n"));
    RecipeKeys::read(&text).unwrap().with_edition(edition).unwrap()
}

/// Returns a line with a value in the first recipe, and in each other recipe where it differs.
fn line(name: &str, recipes: &[Recipe], read: impl Fn(&Recipe) -> Value) -> String {
    let usual = read(&recipes[0]);
    let all = RECIPES.iter().zip(recipes).map(|(own, recipe)| ((*own).to_owned(), read(recipe)));
    let others: Map<String, Value> = all.filter(|(_, value)| *value != usual).collect();
    format!("{name} {usual} {}", Value::Object(others))
}

fn lines(edition: u64) -> BTreeSet<String> {
    let recipes = RECIPES.map(|own| keys(own, edition).into_accepted().unwrap());
    let of_keys = Key::all().map(|key| line(key.name(), &recipes, |it| json!(key.effective(it))));
    // Decisions that no row shows.
    let later = [
        line("split_seed()", &recipes, |it| json!(split_seed(it))),
        line("guesses_encoding()", &recipes, |it| json!(it.keys().guesses_encoding())),
    ];
    of_keys.chain(later).collect()
}

#[test]
fn stored_work_keeps_the_defaults_of_its_edition() {
    for edition in FIRST..=NEWEST {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("defaults/{edition}.txt"));
        let recorded: BTreeSet<_> =
            fs::read_to_string(&path).unwrap().lines().map(str::to_owned).collect();
        let found = lines(edition);
        let lost = Vec::from_iter(recorded.difference(&found));
        assert!(
            lost.is_empty() || edition == NEWEST,
            "work of edition {edition} has lost these defaults; keep them with `default_since`: {lost:#?}"
        );
        if env::var_os("FLEETUNE_FREEZE").is_some() {
            let text: String = found.iter().flat_map(|line| [line.as_str(), "\n"]).collect();
            fs::write(path, text).unwrap();
            continue;
        }
        let changed = Vec::from_iter(found.symmetric_difference(&recorded));
        assert!(
            changed.is_empty(),
            "the defaults of edition {edition} have changed: {changed:#?}\nRaise `NEWEST` if a release \
             has it and a default has changed, and then run this test with FLEETUNE_FREEZE=1"
        );
    }
}

#[test]
fn the_edition_alone_changes_neither_a_lineage_nor_whether_a_run_resumes() {
    let [mut new, old] = [NEWEST, FIRST].map(|edition| keys("r: 4", edition));
    let [of_new, of_old] = [&new, &old].map(|it| it.clone().into_accepted().unwrap());
    assert_eq!(of_old.lineage_json(), of_new.canonical_json());
    assert!(!new.differing_keys(&old).contains("defaults_edition"));
    assert!(keys("r: 8", FIRST).differing_keys(&old).into_iter().eq(["r"]));

    new.keep_defaults_of(&old);
    assert_eq!(new.check_resumes(&old, None), Ok(()));
    assert_eq!(new.default_since(NEWEST, "new", "old"), "old");
}

#[test]
fn a_recipe_names_only_an_earlier_edition() {
    let read = |edition: u64| RecipeKeys::read(&format!("defaults_edition: {edition}"));
    assert_eq!(read(FIRST).unwrap().defaults_edition, Some(FIRST));
    assert_eq!(read(NEWEST), Ok(RecipeKeys::default()));
    for unknown in [0, NEWEST + 1] {
        let error = read(unknown).unwrap_err().to_string();
        assert!(error.contains(&format!("`defaults_edition` is {unknown}")), "{error}");
    }
}

#[test]
fn only_windows_1252_counts_as_the_guess_of_the_first_edition() {
    let key = Key::named("dataset_encoding").unwrap();
    for (edition, name, is_same) in [
        (FIRST, "windows-1252", true),
        (FIRST, "cp1252", true),
        (FIRST, "windows-1250", false),
        (NEWEST, "windows-1252", false),
    ] {
        let (old, new) = (keys("", edition), keys(&format!("dataset_encoding: {name}"), NEWEST));
        assert_eq!(old.differing_keys(&new).is_empty(), is_same, "{name}");
        assert_eq!(new.check_resumes(&old, None).is_ok(), is_same, "{name}");
        let [old, new] = [old, new].map(|it| it.into_accepted().unwrap());
        assert_eq!(key.differs(&old, &new), !is_same, "{name}");
    }
}

#[test]
fn an_invalid_recipe_differs_from_itself_in_another_edition() {
    let [new, old] =
        [NEWEST, FIRST].map(|it| RecipeKeys { model_name_or_path: None, ..keys("r: 4", it) });
    let differing = old.differing_keys(&new);
    assert!(differing.contains("seed") && !differing.contains("r"));
    assert!(old.differing_keys(&old).is_empty());
}
