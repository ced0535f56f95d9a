//! Warnings and hints reach the user, and a dry run agrees with its submission.

use serde_json::json;

use super::commands::{notes, pipeline, stage};
use super::lab::Lab;

const REWARD: &str = "task=reward dataset_name=pairs.jsonl";

#[track_caller]
fn says_once(lab: &Lab, line: &str, part: &str) {
    let notes = notes(lab, line);
    assert_eq!(notes.matches(part).count(), 1, "{line}: {notes}");
}

#[track_caller]
fn refuses(lab: &Lab, line: &str, part: &str) {
    let error = lab.run(line).expect_err(line);
    assert!(error.contains(part), "{line}: {error}");
}

#[test]
#[ignore = "slow"]
fn a_large_adapter_is_noted_until_the_recipe_has_its_keys() {
    let mut lab = Lab::new();
    lab.0.start_agent_with("one", &["--vram", "2GiB"], &[("FLEETUNE_MAX_CPU_ISA", "avx2")]);
    lab.recipe("run", "");
    lab.run("submit run.json --set r=16 --set use_dora=true --wait").unwrap();
    let log = String::from_utf8(lab.0.cli(&["job", "logs", "1"]).stdout).unwrap();
    assert!(log.contains("FLEETUNE_MAX_CPU_ISA=avx2"), "{log}");

    let line = "submit run.json --set init_adapter=job:1 --dry-run";
    says_once(&lab, line, "add `r: 16`, `use_dora: true` to the recipe that continues it");
    assert!(!notes(&lab, &format!("{line} --set r=16 --set use_dora=true")).contains("raises"));
    let recipe = &lab.run("init job:1 rows.jsonl --vram 8GiB --out -").unwrap()["recipe"];
    assert!(recipe["r"] == 16 && recipe["use_dora"] == true, "{recipe}");

    for (parameters, note) in [
        (json!({"lora_alpha": [8, 16]}), "add `r: 16` to the recipe"),
        (json!({"r": [12, 16]}), "depends on a sweep"),
    ] {
        let sweep =
            json!({"sweep": "run.json", "set": {"r": 16, "sweep": {"parameters": parameters}}});
        pipeline(&lab, &json!({"a": sweep, "b": stage("init_adapter=job:a")}));
        says_once(&lab, "pipeline p.json --dry-run", note);
    }
}

#[test]
#[ignore = "slow"]
fn results_of_other_jobs_are_named_and_checked() {
    let mut lab = Lab::new();
    lab.0.start_agent("one", "2GiB");
    lab.recipe("run", "");
    pipeline(&lab, &json!({"a": stage(""), "b": stage("init_adapter=job:a"), "c": {"merge": "b"}}));
    lab.run("pipeline p.json --wait").unwrap();
    assert!(!notes(&lab, "pipeline p.json --gpu H100 --dry-run").contains("cannot run"));
    says_once(&lab, "pipeline p.json --gpu H100 --set seed=9 --dry-run", "`a` cannot run");
    lab.recipe("reward", REWARD);
    lab.run("submit reward.json --wait").and_then(|_| lab.run("merge 4 --fleet --wait")).unwrap();
    assert_eq!(lab.run("job clone 2 --print").unwrap()["recipe"]["init_adapter"], "job:1");

    for (line, part) in [
        ("eval 5 --fleet --data rows.jsonl", "is a whole reward model"),
        ("eval 4 --fleet --data rows.jsonl", "\"adapter: it is a reward model"),
        ("submit run.json --set model_name_or_path=job:5", "job:5: is a whole reward model"),
        ("submit run.json --set init_adapter=job:3", "`job:3` is a whole model"),
    ] {
        refuses(&lab, &format!("{line} --dry-run"), part);
    }
    let merged = "submit run.json --set model_name_or_path=job:3";
    says_once(&lab, &format!("{merged} --dry-run"), "leaves out the base's weight files");
    let twice = format!("{merged} --set init_adapter=job:2");
    refuses(&lab, &twice, "the adapter was trained on another base");
    lab.run(&format!("{twice} --set allow_other_base=true")).unwrap();
    for command in
        [merged, "job clone 1 --dry-run", "job clone 1 --set dataset_name=more.jsonl --dry-run"]
    {
        says_once(&lab, &format!("{command} --set rank_pattern.typo=4"), "`typo`");
    }
    for route in ["/plan", "/jobs"] {
        let reply =
            lab.post(route, 1, r#"test_split_size=1 sweep={"parameters":{"r":[2,4]}}"#).unwrap();
        assert!(reply["warnings"].to_string().contains("`sweep` is left out"), "{reply}");
    }
    lab.run("adapters remove 1").unwrap();
    says_once(&lab, "job clone 2 --print", "`job:a` may now mean other weights");
}

#[test]
fn a_clean_submission_is_short_and_only_a_dry_run_shows_rows() {
    let lab = Lab::new();
    lab.recipe(
        "run",
        r#"dtype=float32 test_split_size=2 sweep={"parameters":{"learning_rate":[0.01,0.02]}}"#,
    );
    for line in ["submit run.json", "sweep run.json"] {
        // The result is the fifth line.
        let notes = notes(&lab, line);
        assert!(notes.lines().count() <= 4 && !notes.contains("row 1, "), "{line}: {notes}");
    }
    says_once(&lab, "submit run.json --dry-run", "row 1, ");
    says_once(&lab, "submit run.json", "warning: the recipe's `sweep` is left out");
}

#[test]
#[ignore = "slow"]
fn local_commands_know_how_an_adapter_was_quantised() {
    let lab = Lab::new();
    lab.train("q", "load_in_4bit=true bnb_4bit_use_double_quant=true");
    let merged = |out: &str, onto: &str| {
        lab.run(&format!("merge q --base base --out {out} --onto {onto}")).unwrap();
        std::fs::read(lab.path(out).join("model.safetensors")).unwrap()
    };
    let trained = merged("a", "as-trained");
    assert!(trained == merged("b", "dequantized-4bit --bnb-4bit-use-double-quant"));
    assert!(trained != merged("c", "dequantized-4bit"));
    let eval = "eval q --base base --data rows.jsonl --max-new-tokens 2";
    says_once(&lab, eval, "quantised to nf4-dq as in the training of q");

    // A recipe that cannot be read may have quantised the base.
    let card = std::fs::read_to_string(lab.path("q/.fleetune-card.json")).unwrap();
    std::fs::write(lab.path("q/.fleetune-card.json"), card.replace("load_in_4bit", "load_in_5bit"))
        .unwrap();
    let eval = format!("{eval} --no-tools");
    let refusal = lab.run(&eval).unwrap_err();
    assert!(refusal.contains("cannot tell how the training of q stored its base"), "{refusal}");
    lab.run(&format!("{eval} --quantization nf4-dq")).unwrap();
}

#[test]
fn stages_know_what_earlier_ones_make() {
    let lab = Lab::new();
    lab.recipe("run", "");
    let whole = stage(&format!("{REWARD} use_peft=false"));
    for stages in [
        json!({"b": whole, "c": {"eval": "rows.jsonl", "of": "b"}}),
        json!({"a": stage(REWARD), "b": {"merge": "a"}, "c": stage("model_name_or_path=job:b")}),
    ] {
        pipeline(&lab, &stages);
        refuses(&lab, "pipeline p.json", "job:b: is a whole reward model");
    }
    let twice = stage("model_name_or_path=job:b init_adapter=job:a");
    pipeline(&lab, &json!({"a": stage(""), "b": {"merge": "a"}, "c": twice}));
    refuses(&lab, "pipeline run p.json --dry-run", "is trained on another base");
    lab.run("pipeline run p.json --set c:allow_other_base=true --dry-run").unwrap();
    refuses(&lab, "pipeline p.json --set c:init_adapter=job:a@latest", "only its result");
    refuses(&lab, "submit p.json", "`fleetune pipeline FILE`");
}

#[test]
#[ignore = "slow"]
fn local_mistakes_get_their_remedy() {
    let lab = Lab::new();
    lab.recipe("run", "");
    lab.recipe("dpo", "task=dpo dataset_name=labels.jsonl prompt_template={{text}}");
    for (line, part) in [
        ("submit dpo.json", "`text`"),
        ("submit run.json --set eval_tasks=questions.jsonl", "`test_split_size: 0.1`"),
        ("submit run.json --set init_adapter=base", "is a whole model"),
        ("eval tone --data rows.jsonl", "`job:tone`"),
        ("export tone --out out.gguf", "`job:tone`"),
    ] {
        refuses(&lab, line, part);
    }
    refuses(&lab, "train run.json --out base", "that the command also reads");
}
