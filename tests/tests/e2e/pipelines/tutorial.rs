//! The examples `sql` and `summaries`, by the commands of their READMEs, with the demo's model.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Output;

use fleetune_tests::{Sandbox, command, demo_asset};
use serde_json::Value;

use super::stage;
use crate::PROGRAM;

const PAGE: &str = include_str!("../../../../docs/start/text-to-sql.md");
const MODEL: &str = "HuggingFaceTB/SmolLM2-135M-Instruct";
/// Flags of `pipeline` that leave little to compute.
const BRIEF: &str = "--set sft:max_steps=1 --set sft:eval_max_new_tokens=4 \
    --set samples:max_samples=4 --set samples:num_generations=2 \
    --set samples:max_completion_length=4 \
    --set dpo:test_split_size=1 --set dpo:eval_max_new_tokens=4";

/// Script that fails unless the scorer tells right queries from wrong, invalid, writing and slow ones.
const CHECK_SCORER: &str = r#"
from score import execution
right = "SELECT name FROM customers WHERE city = 'Rome'"
slow = right + " AND (SELECT COUNT(*) FROM orders a, orders b, orders c, orders d)"
same = "select name from customers where 'Rome' = city order by age;"
queries = [same, right.replace("Rome", "Oslo"), "Sure!", "", "DROP TABLE customers", slow, right]
scores = execution(queries, [right] * len(queries))
assert scores == [1, 0, 0, 0, 0, 0, 1], scores
"#;

/// Fleet of one agent, and the folder of an example with its first rows.
struct Example {
    sandbox: Sandbox,
    folder: PathBuf,
}

impl Example {
    fn new(name: &str, agent_flags: &[&str]) -> Self {
        let mut sandbox = Sandbox::new(PROGRAM);
        sandbox.start_agent_with("one", &[&["--vram", "2GiB"][..], agent_flags].concat(), &[]);
        sandbox.json(&["example", "--name", name]).expect("the example");
        let example = Self { folder: sandbox.folder().join(name), sandbox };
        // A folder goes before the hub's model of its name.
        let model = example.folder.join(MODEL);
        fs::create_dir(model.parent().unwrap()).unwrap();
        symlink(demo_asset("model"), model).unwrap();
        for (file, rows) in [("train.csv", 12), ("test.csv", 2)] {
            let text = example.read(file);
            let first = String::from_iter(text.split_inclusive('\n').take(1 + rows));
            fs::write(example.folder.join(file), first).unwrap();
        }
        example
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.folder.join(name)).expect(name)
    }

    fn shell(&self, line: &str) -> Output {
        command("sh")
            .args(["-c", &format!("fleetune() {{ \"$PROGRAM\" \"$@\"; }}\n{line}")])
            .env("PROGRAM", PROGRAM)
            .env("FLEETUNE_COORDINATOR", self.sandbox.url())
            .env("XDG_CACHE_HOME", self.sandbox.folder().join("cache"))
            .env("HF_HUB_OFFLINE", "1")
            .current_dir(&self.folder)
            .output()
            .expect("a shell")
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        let done = self.shell(&format!("{line} --output json"));
        assert!(done.status.success(), "{line}: {done:?}");
        serde_json::from_slice(&done.stdout).expect(line)
    }

    /// Checks whether a command succeeds, and that it says `part`.
    #[track_caller]
    fn says(&self, line: &str, succeeds: bool, part: &str) {
        let done = self.shell(line);
        let text = String::from_utf8_lossy(&done.stderr) + String::from_utf8_lossy(&done.stdout);
        assert!(done.status.success() == succeeds && text.contains(part), "{line}: {text}");
    }

    /// Runs the commands of the README, and checks each stage.
    fn run(&self, score: &str) {
        let readme = self.read("README.md");
        let [init, pipeline, card] = commands(&readme)[..] else { panic!("{readme}") };
        self.json(init);
        let done = self.json(&format!("{pipeline} {BRIEF}"));
        let job = |name: &str| stage(&done, name)["job"].as_u64().expect("a job");
        let metric = format!("eval_{score}");

        let name = stage(&done, "sft")["sweep"].as_str().expect("a sweep");
        let sweep = self.json(&format!("fleetune sweep show {name}"));
        assert!(sweep["metric"] == metric && sweep["best"] == job("sft"), "{sweep:#}");
        let trials = sweep["trials"].as_array().expect("trials");
        let value = |trial: &Value| trial["results"][0]["value"].as_f64().expect("a score");
        let best = trials.iter().find(|it| it["job"] == job("sft")).expect("the best trial");
        assert!(trials.len() == 2 && trials.iter().all(|it| value(it) <= value(best)), "{sweep:#}");

        // Only the row's own answer earns the full reward.
        self.json(&format!("fleetune generate --job {} --out pairs.jsonl", job("samples")));
        let pairs = self.read("pairs.jsonl");
        for line in pairs.lines() {
            let pair: Value = serde_json::from_str(line).unwrap();
            let rejected = pair["rejected_reward"].as_f64().expect("a reward");
            assert!(pair["chosen_reward"] == 1.0 && rejected < 1.0, "{pair:#}");
        }
        let dpo = self.sandbox.show(job("dpo"));
        assert_eq!(dpo["summary"]["rows"], pairs.lines().count() - 1, "{dpo:#}");
        assert!(dpo["latest"][metric.as_str()].is_number(), "{dpo:#}");

        self.json(&format!("fleetune adapters pull {} --out tested", job("test")));
        for file in ["tested/results.json", "tested/base_results.json"] {
            let results: Value = serde_json::from_str(&self.read(file)).unwrap();
            assert!(results[score].is_number(), "{file}: {results}");
        }

        let card = self.json(card);
        let card = card["card"].as_str().expect("a card");
        for part in ["Task: `sft`", "Task: `generate`", "Task: `dpo`", "train.csv", "on `test.csv"]
        {
            assert!(card.contains(part), "{part}: {card}");
        }
        assert!(card.contains(&format!("| `{score}` ")), "{card}");
    }
}

/// Returns the lines of a page that call the program.
fn commands(page: &str) -> Vec<&str> {
    page.lines().filter(|line| line.starts_with("fleetune ")).collect()
}

#[test]
#[ignore = "needs Python"]
fn text_to_sql_goes_from_init_to_a_card_by_its_own_scorer() {
    let example = Example::new("sql", &["--allow-reward-python", "python3"]);
    let mut python = command("python3");
    let checked = python.args(["-B", "-c", CHECK_SCORER]).current_dir(&example.folder).output();
    let checked = checked.expect("Python");
    assert!(checked.status.success(), "{checked:?}");

    // The page starts a fleet and writes the example before those commands.
    let page = commands(PAGE);
    assert_eq!(page[2..5], commands(&example.read("README.md")));
    example.run("execution");
    for line in &page[5..] {
        example.json(line);
    }
}

#[test]
#[ignore = "slow"]
fn summaries_go_from_init_to_a_card_by_rouge() {
    let example = Example::new("summaries", &[]);
    example.run("rougeL");

    let dry = "fleetune pipeline pipeline.yaml --dry-run";
    let single = "--set samples:keep=all --set samples:include_expected=false";
    example.says(&format!("{dry} {single}"), false, "`keep: pairs`");
    let row = "{\"prompt\": \"Hi\", \"completion\": \" there\"}\n";
    let other = "{\"prompt\": \"Good\", \"completion\": \" day\"}\n";
    fs::write(example.folder.join("texts.jsonl"), [row, other].concat()).unwrap();
    // The inherited system prompt would make each text a user's message.
    let plain = "--set dpo:task=sft --set dpo:dataset_name=texts.jsonl \
        --set dpo:dataset_format=prompt_completion --set 'dpo:scorers=[chrf]' \
        --set 'dpo:system_prompt=\"\"'";
    example.says(&format!("{dry} {plain}"), true, "trained in the chat style");

    let recipe = &example.json("fleetune init job:4 train.csv --out next.yaml")["recipe"];
    assert_eq!(recipe["init_adapter"], "job:4");
    assert!(recipe["model_name_or_path"].as_str().unwrap().ends_with(MODEL), "{recipe}");
    example.says("fleetune submit next.yaml --dry-run", true, "Summarise.");
}
