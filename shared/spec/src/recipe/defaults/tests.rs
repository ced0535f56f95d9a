//! Recipes of different editions. The scheduler's `recorded_defaults` has the values of each edition.

use super::*;

const FIRST: Edition = Edition::FIRST;
const NEWEST: Edition = Edition::NEWEST;

fn keys(own: &str, edition: Edition) -> RecipeKeys {
    let text = format!("model_name_or_path: m\ndataset_name: d\n{own}");
    RecipeKeys::read(&text).unwrap().with_edition(edition).unwrap()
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
    assert_eq!(new.default_since(NEWEST.0, "new", "old"), "old");
}

#[test]
fn new_work_splits_alike_for_every_seed() {
    let seed = |own: &str, edition| {
        crate::recipe::split::split_seed(&keys(own, edition).into_accepted().unwrap())
    };
    let own = "test_split_size: 2\nseed: 7";
    assert_eq!([seed(own, NEWEST), seed(own, FIRST)], [42, 7]);
    assert_eq!(seed(&format!("{own}\nsplit_seed: 7"), NEWEST), 7);
    assert_eq!(seed("seed: 7", NEWEST), 7, "without a split, `seed` mixes the rows");
    assert!(keys(own, FIRST).differing_keys(&keys(own, NEWEST)).contains("split_seed"));
}

#[test]
fn new_work_that_evaluates_returns_its_best_weights() {
    for (own, edition, expected) in [
        ("eval_dataset: e", NEWEST, true),
        ("test_split_size: 2", NEWEST, true),
        ("eval_dataset: e", FIRST, false),
        ("", NEWEST, false),
        ("eval_dataset: e\neval_strategy: 'no'", NEWEST, false),
        ("eval_dataset: e\nload_best_model_at_end: false", NEWEST, false),
    ] {
        let recipe = keys(own, edition).into_accepted().unwrap();
        assert_eq!(recipe.evaluation.best.load_at_end, expected, "{own}");
    }
}

#[test]
fn a_recipe_names_only_an_earlier_edition() {
    let read = |edition: u64| RecipeKeys::read(&format!("defaults_edition: {edition}"));
    assert_eq!(read(FIRST.0).unwrap().edition(), FIRST);
    assert_eq!(read(NEWEST.0), Ok(RecipeKeys::default()));
    for unknown in [0, NEWEST.0 + 1] {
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
        (FIRST, "latin-1", true),
        (FIRST, "windows_1252", true),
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

#[test]
fn evaluations_score_alike_unless_a_default_besides_the_guess_differs() {
    let new = EvalDefaults::of(NEWEST);
    assert!(EvalDefaults { guesses_encoding: true, ..new }.score_like(new));
    let dense_storage = crate::recipe::Quantization::Float32;
    assert!(!EvalDefaults { dense_storage, ..new }.score_like(new));
}
