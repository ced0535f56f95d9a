//! Model cards of local results and of a fleet's. `tests/interop/run_publish.py` uploads them.

use fleetune_test_support::hub_files;
use fleetune_tests::Sandbox;

use crate::PROGRAM;
use crate::hub::User;
use crate::small_model::small_model;

const KEYS: &str = "dataset_name: lab/talks\neval_dataset: lab/talks\neval_on_start: true\n\
    eval_strategy: steps\neval_steps: 1\nlearning_rate: 1e-2\nload_best_model_at_end: false";

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    parts.iter().for_each(|part| assert!(text.contains(part), "`{part}` is not in:\n{text}"));
}

#[test]
#[ignore = "slow"]
fn a_cards_recipe_trains_again_and_an_edited_card_stays() {
    let user = User::new();
    user.recipe("lab/tiny", &format!("{KEYS}\npush_to_hub: true"));
    assert_has(&user.says("train recipe.yaml --out out", true), &["hf upload"]);
    let card = user.read("out/README.md");
    assert!(!card.contains("not measured"), "{card}");
    assert_has(&card, &["datasets: [\"lab/talks\"]", "lab/tiny@", "lab/talks@", "| `loss` |"]);
    let (_, recipe) = card.rsplit_once("```yaml\n").unwrap();
    user.write("recipe.yaml", recipe.split_once("```").unwrap().0);
    user.says("train recipe.yaml --out again", true);
    assert_eq!(user.read("again/README.md"), card);

    user.write("out/README.md", "mine");
    let longer = |out| user.says(&format!("train recipe.yaml --set max_steps=3 --out {out}"), true);
    assert_has(&longer("out --overwrite"), &["README.md has your text"]);
    longer("again");
    assert_eq!(
        [user.read("out/README.md"), user.read("again/.earlier/1/README.md")],
        ["mine", &card]
    );
    assert_eq!(user.says("adapters card out", true), user.read("again/README.md"));

    user.write("merged/.gitignore", "mine");
    user.says("merge out --out merged", true);
    assert_has(&user.says("adapters show merged", false), &["is a whole model"]);
    assert!(user.read("merged/.gitignore").starts_with("mine\n# Fleetune"));
    let merged = user.read("merged/README.md");
    assert_has(&merged, &["library_name: transformers", "before the merge", "max_steps: 3"]);
    user.says("adapters combine out again --out both", true);
    let both = user.read("both/README.md");
    assert_has(&both, &["base_model: [\"lab/tiny\"]", "method: svd"]);
    assert!(!merged.contains("model-index") && !both.contains("Scores"));

    user.says("train recipe.yaml --set init_adapter=out --set max_steps=1 --out next", true);
    let next = user.read("next/README.md");
    assert_has(&next, &["max_steps: 3", "init_adapter: \"job:sft-1\""]);
}

#[test]
#[ignore = "slow"]
fn a_jobs_card_has_its_commit_and_the_scores_of_its_own_weights() {
    let mut fleet = Sandbox::new(PROGRAM);
    fleet.start_agent("desk", "2GiB");
    let user = User::of(&fleet);
    let base = format!("lab/tiny@{}", user.hub.put("lab/tiny", &hub_files(&small_model())));
    let rows = "{\"prompt\": \"Hi\", \"completion\": \" you\"}\n";
    user.write("private/rows/train.jsonl", rows);
    user.recipe("lab/tiny", KEYS);
    for line in [
        "submit recipe.yaml --tag private --note private",
        "job clone 1 --set dataset_name=private/rows",
        "eval 2 --fleet --data private/rows/train.jsonl --tag later",
    ] {
        user.says(&format!("{line} --wait"), true);
    }
    let merged = user.says("merge 2 --fleet --tag later --wait", true);
    assert!(merged.contains("the merged weights keep"), "{merged}");
    assert_eq!(user.says("--output quiet jobs --tag later", true), "4\n3\n");
    user.says("adapters pull 2 --out out", true);
    let (card, loss) =
        (user.read("out/README.md"), &fleet.show(2)["scores"]["metrics"]["eval_loss"]);
    let (loss, hash) =
        (format!("| {:.4} |\n", loss.as_f64().unwrap()), blake3::hash(rows.as_bytes()));
    assert_has(
        &card,
        &[&base, &loss, &hash.to_hex(), "on `train.jsonl (1 row, max_new_tokens 64)`"],
    );
    assert!(["private", "datasets:", "not measured"].iter().all(|it| !card.contains(it)), "{card}");
    for (result, left_out) in [("2", "trained_prompts.hashes"), ("out", "report.json")] {
        let line = format!("adapters publish {result} --out public --overwrite");
        let published = user.json(&line);
        assert!(
            published["left_out"].as_array().unwrap().contains(&left_out.into()),
            "{published}"
        );
        assert_has(&published["files"].to_string(), &["README.md", "adapter_model.safetensors"]);
        assert_eq!(user.read("public/README.md"), card);
        assert_has(&user.read("public/adapter_config.json"), &["lab/tiny"]);
    }
    assert_has(&user.says("adapters publish 4 --out out --overwrite", false), &["report.json"]);
    assert_has(&user.says("adapters publish 3 --out scores", false), &["is an evaluation"]);
    let merged = user.says("adapters card 4", true);
    assert_has(&merged, &[&base, &loss, "before the merge", "merge-2: {merge: sft-1}"]);
    for adapter in ["2", "out"] {
        assert_has(&user.says(&format!("adapters show {adapter}"), true), &["style: plain"]);
    }

    user.says("job clone 1 --set max_steps=100000 --set save_steps=2 --note long", true);
    fleet.wait_checkpoint(5);
    user.says("job cancel 5", true);
    for weights in ["best", "latest"] {
        let step = &user.json(&format!("adapters pull job:5@{weights} --out out"))["step"];
        assert_has(&user.read("out/README.md"), &[&format!("after step {step}."), "| `loss` |"]);
    }
    user.says("job resume 5 --tag more", true);
    assert_has(&user.says("job show 6", true), &["more, private", "long"]);
}

#[test]
#[ignore = "slow"]
fn every_view_names_the_conditions_in_which_scores_differ() {
    let mut fleet = Sandbox::new(PROGRAM);
    fleet.start_agent("desk", "2GiB");
    let user = User::of(&fleet);
    user.hub.put("lab/tiny", &hub_files(&small_model()));
    let row = |n| format!("{{\"prompt\": \"Hi {n}\", \"completion\": \" you\"}}\n");
    user.write("trained.jsonl", String::from_iter((0..12).map(row)));
    user.write("rows.jsonl", String::from_iter((12..24).map(row)));
    let recipe =
        "model_name_or_path: lab/tiny\ndataset_name: trained.jsonl\nmax_steps: 1\nmax_length: 32";
    user.write(
        "s.yaml",
        format!("{recipe}\nname: s\ntest_split_size: 4\nsweep: {{parameters: {{seed: [1, 2]}}}}"),
    );
    user.says("sweep s.yaml --wait", true);
    assert!(!user.says("sweep show s", true).contains("the validation rows differ"));

    for flags in
        ["1 --max-new-tokens 3 --score chrf", "2 --max-new-tokens 3", "2 --max-new-tokens 2"]
    {
        user.says(
            &format!("eval {flags} --fleet --data rows.jsonl --score rougeL --limit 2 --wait"),
            true,
        );
    }
    let warnings = user.json("compare 1 2")["warnings"].to_string();
    assert_has(&warnings, &["`max_new_tokens` (3 in job 1; 2 in job 2)", "`rougeL@rows.jsonl`"]);
    assert!(!warnings.contains("scorers") && !warnings.contains("`loss@"), "{warnings}");
    assert_has(&user.says("answers 4 --against 5", true), &["(3 in job 4; 2 in job 5)"]);
    assert_has(&user.says("job show 5", true), &["at most 2 tokens"]);
    let labels = ["(2 rows, limit 2, max_new_tokens 2)", "(2 rows, limit 2, max_new_tokens 3)"];
    assert_has(&user.says("adapters card 2", true), &labels);

    user.write("r.yaml", recipe);
    let stages = "a: {eval: rows.jsonl, of: sft, scorers: [chrf], max_new_tokens: 1}, \
                  b: {eval: rows.jsonl, of: sft, scorers: [chrf], max_new_tokens: 2}";
    user.write("p.yaml", format!("stages: {{sft: {{recipe: r.yaml}}, {stages}}}"));
    assert_has(&user.says("pipeline p.yaml --wait", true), &["differ in `max_new_tokens`"]);
}
