//! The recipe that `init` writes for labels, in a sweep, its best trial and clones.

use super::lab::Lab;

#[test]
#[ignore = "slow"]
fn a_sorted_table_is_validated_on_all_its_classes() {
    let mut lab = Lab::new();
    lab.0.start_agent("one", "2GiB");
    let rows = (0..30).map(|n| format!("{n},row {n},{}\n", ["a", "b", "c"][n / 10]));
    let table = format!("id,text,category\n{}", rows.collect::<String>());
    std::fs::create_dir(lab.path("tags")).unwrap();
    std::fs::write(lab.path("tags/train.csv"), table).unwrap();
    std::fs::write(lab.path("tags/test.csv"), "never read").unwrap();
    lab.run("init base tags --sweep --set max_steps=2 --set sweep.max_trials=1").unwrap();
    lab.run("sweep recipe.yaml --wait").unwrap();
    assert_eq!(lab.run("sweep show last").unwrap()["metric"], "eval_exact_match");
    let answers = lab.run("answers 1").unwrap();
    let classes = answers["analysis"]["labels"]["classes"].as_array().unwrap();
    assert_eq!(Vec::from_iter(classes.iter().map(|it| &it["support"])), [2, 2, 2]);
    for line in [
        "sweep best last --submit",
        "job clone 1 --set seed=2",
        "job clone 1 --set eval_dataset=tags/train.csv",
        "job clone 1 --set eval_tasks=tags/train.csv",
    ] {
        lab.run(&format!("{line} --wait")).expect(line);
    }
    let row = |n| format!("{{\"question\": \"is {n} odd\", \"answer\": {}}}\n", n % 2);
    std::fs::write(lab.path("odd.jsonl"), (0..20).map(row).collect::<String>()).unwrap();
    let written = lab.run("init base odd.jsonl --out -").unwrap();
    assert_eq!(written["recipe"]["metric_for_best_model"], "exact_match");
    assert_eq!(written["recipe"]["per_device_eval_batch_size"], 8);
    assert!(!written["text"].as_str().unwrap().contains("per_device_eval_batch_size"));
    let error = lab.run("job clone 1 --set stratify_by_column=kind").unwrap_err();
    assert!(error.contains("`kind`, which `stratify_by_column` names, is missing"), "{error}");
}

#[test]
fn a_partly_labelled_table_is_sized_by_its_labelled_rows() {
    let lab = Lab::new();
    let label = |n: usize| if n < 20 { ["a", "b", " a", "b "][n % 4] } else { "" };
    let rows: String = (0..300).map(|n| format!("row {n},{}\n", label(n))).collect();
    std::fs::write(lab.path("some.csv"), format!("text,label\n{rows}")).unwrap();
    let recipe = &lab.run("init base some.csv --vram 8GiB --out -").unwrap()["recipe"];
    assert_eq!(recipe["test_split_size"].as_f64(), Some(4.0));
    assert_eq!(recipe["completion_template"], "{{ label | trim }}");
}

#[test]
fn test_rows_that_the_training_file_has_too_are_counted() {
    let lab = Lab::new();
    std::fs::create_dir(lab.path("tags")).unwrap();
    for (name, numbers) in [("tags/train.csv", 0..24), ("tags/test.csv", 16..26)] {
        let rows: String = numbers.map(|n| format!("row {n},{}\n", ["a", "b"][n % 2])).collect();
        std::fs::write(lab.path(name), format!("text,label\n{rows}")).unwrap();
    }
    let output = lab.0.cli(&["init", "base", "tags", "--vram", "8GiB", "--out", "-"]);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("8 of 10 rows of test.csv also occur in the training rows"), "{said}");
}

#[test]
fn a_table_that_quotes_no_cells_keeps_all_its_rows() {
    let lab = Lab::new();
    let text = |n: usize| match n {
        12 => "\"so it goes".into(),
        21 => "a screen of 15\"".into(),
        _ => format!("row {n}"),
    };
    let rows: String = (0..22).map(|n| format!("{}\t{}\n", text(n), ["a", "b"][n % 2])).collect();
    std::fs::write(lab.path("glue.tsv"), format!("sentence\tlabel\n{rows}")).unwrap();
    let written = lab.run("init base glue.tsv --vram 8GiB --out -").unwrap();
    assert!(written["text"].as_str().unwrap().contains("not trained on, of 22"), "{written}");
}

#[test]
#[ignore = "slow"]
fn free_text_gets_a_score_and_a_limit_for_its_answers() {
    let lab = Lab::new();
    let rows: String = (0..20).map(|n| format!("{n},talk {n},a b c d e f {n}\n")).collect();
    std::fs::write(lab.path("talks.csv"), format!("id,dialogue,summary\n{rows}")).unwrap();
    let init = "init base talks.csv --vram 8GiB --sweep";
    let written = lab.run(&format!("{init} --out -")).unwrap();
    let roles = written["columns"].as_array().unwrap().iter().map(|it| &it["role"]);
    assert_eq!(Vec::from_iter(roles), ["left_out", "prompt", "answer"]);
    let recipe = &written["recipe"];
    assert_eq!(recipe["scorers"][0], "rougeL");
    let [answer, length] = ["eval_max_new_tokens", "max_length"].map(|it| recipe[it].as_u64());
    assert!(Some(8) <= answer && answer < length, "{recipe}");

    std::fs::write(lab.path("own.py"), "def runs(completions, **_):\n    return []\n").unwrap();
    let own = lab.run(&format!("{init} --score own.py:runs --out set/own.yaml")).unwrap();
    let function = own["recipe"]["scorers"][0]["python"].as_str().unwrap();
    assert!(function.starts_with('/') && function.ends_with("/own.py:runs"), "{own}");
}
