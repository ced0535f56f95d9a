//! Test of the defaults of each edition, which the folder `shared/spec/defaults` records: those of
//! recipes, of sweeps and of evaluations.

use std::collections::BTreeSet;
use std::path::Path;
use std::{env, fs};

use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::defaults::{Edition, EvalDefaults};
use fleetune_shared::recipe::keys::Key;
use fleetune_shared::recipe::split::split_seed;
use serde_json::{Map, Value, json};

use crate::sweep::Search;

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

/// Sweeps that together use all defaults of a search. The records name them too.
const SWEEPS: [&str; 8] = [
    "sweep: {parameters: {r: [4, 8]}}",
    "sweep: {parameters: {r: [4, 8], seed: [1, 2]}}",
    "sweep: {parameters: {r: [4, 8]}}\nsweep_grow: true",
    "sweep: {parameters: {r: [4, 8]}}\nscorers: [bleu]",
    "sweep: {parameters: {num_train_epochs: {min: 1, max: 3}}}",
    "sweep: {parameters: {learning_rate: {min: 0.001, max: 0.01}}}",
    "sweep: {strategy: pbt, parameters: {learning_rate: {min: 0.001, max: 0.01}}}",
    "sweep: {parameters: {r: {min: 4, max: 64}, seed: [1, 2]}}\nsweep_mean_over_seeds: true",
];

fn keys(own: &str, edition: Edition) -> RecipeKeys {
    let data = if own == "task: loop" { "" } else { "dataset_name: d" };
    let text = format!("model_name_or_path: m\ndefaults_edition: {}\n{data}\n{own}", edition.0);
    RecipeKeys::read(&text).unwrap()
}

/// Returns a line with a value in the first case, and in each other case where it differs.
fn line<T>(name: &str, cases: &[(&str, T)], read: impl Fn(&T) -> Value) -> String {
    let usual = read(&cases[0].1);
    let all = cases.iter().map(|(own, case)| ((*own).to_owned(), read(case)));
    let others: Map<String, Value> = all.filter(|(_, value)| *value != usual).collect();
    format!("{name} {usual} {}", Value::Object(others))
}

/// Returns a line for each field of the objects in `cases`.
fn field_lines(subject: &str, cases: &[(&str, Value)]) -> Vec<String> {
    let fields = cases[0].1.as_object().unwrap().keys();
    fields.map(|key| line(&format!("{subject}().{key}"), cases, |it| it[key].clone())).collect()
}

fn lines(edition: Edition) -> BTreeSet<String> {
    let recipes =
        RECIPES.map(|own| (own, keys(&own.replace(", ", "\n"), edition).into_accepted().unwrap()));
    let of_keys = Key::all().map(|key| line(key.name(), &recipes, |it| json!(key.effective(it))));
    // Decisions that no row shows.
    let later = [
        line("split_seed()", &recipes, |it| json!(split_seed(it))),
        line("guesses_encoding()", &recipes, |it| json!(it.keys().guesses_encoding())),
    ];
    let search = |own: &str| Search::of_keys(&keys(&format!("{own}\ntest_split_size: 2"), edition));
    let searches = SWEEPS.map(|own| (own, search(own).unwrap().options()));
    let of_evaluations = field_lines("evaluation", &[("", json!(EvalDefaults::of(edition)))]);
    of_keys.chain(later).chain(field_lines("search", &searches)).chain(of_evaluations).collect()
}

#[test]
fn stored_work_keeps_the_defaults_of_its_edition() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../shared/spec/defaults");
    for edition in Edition::FIRST.0..=Edition::NEWEST.0 {
        let path = folder.join(format!("{edition}.txt"));
        let recorded: BTreeSet<_> =
            fs::read_to_string(&path).unwrap().lines().map(str::to_owned).collect();
        let found = lines(Edition(edition));
        let lost = Vec::from_iter(recorded.difference(&found));
        assert!(
            lost.is_empty() || edition == Edition::NEWEST.0,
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
