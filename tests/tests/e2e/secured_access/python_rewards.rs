//! A user's Python rewards on the agent of another user.

use std::fs;

use fleetune_tests::{fixture, wait_until};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::Home;

const FUNCTIONS: &str = r#"
import asyncio, os
LENGTHS = []
def length(prompts, completions, log_metric, **rest):
    print("system:", prompts[0][0]["content"])
    log_metric("calls", 3)
    LENGTHS[:] = [len(completion[0]["content"]) for completion in completions]
    return LENGTHS
def version(**rest):
    return [VERSION for _ in LENGTHS]
async def epoch(trainer_state):
    await asyncio.sleep(0)
    return [trainer_state.epoch for _ in LENGTHS]
def partial(answer):
    return [None, float("nan"), *answer[2:]]
def reads(secret):
    return [os.system(f"cat {secret[0]} 2> /dev/null") == 0] * len(LENGTHS)
"#;

#[test]
#[ignore = "needs Python"]
fn a_reward_file_travels_with_every_kind_of_job() {
    let owner = Home::new();
    let ann =
        Home { address: owner.address.clone(), coordinator: None, folder: TempDir::new().unwrap() };
    ann.json(&format!("login {} --token {}", ann.address, owner.token("--user ann")));
    let said = |line: &str| {
        let output = ann.run(line);
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let says = |line: &str, part: &str| {
        let text = said(line);
        assert!(text.contains(part), "{line}: no `{part}` in {text}");
    };
    let write = |name: &str, text: String| fs::write(ann.path(name), text).unwrap();
    let edit = |version: u32| write("rl/mine.py", format!("VERSION = {version}{FUNCTIONS}"));
    let version = |line: &str| {
        let job = ann.json(&format!("{line} --wait"));
        job["latest"]["rewards/version/mean"].as_f64().unwrap_or_else(|| panic!("{job:#}"))
    };
    fs::create_dir(ann.path("rl")).and_then(|()| fs::write(owner.path("secret"), "")).unwrap();
    let row = |n| {
        let prompt = json!([{"role": "user", "content": format!("Count to {n}")}]);
        format!("{}\n", json!({"prompt": prompt, "answer": 5, "secret": owner.path("secret")}))
    };
    write("rl/rows.jsonl", (0..4).map(row).collect());
    let names = ["length", "version", "epoch", "partial", "reads"];
    let rewards = names.map(|name| json!({"python": format!("mine.py:{name}")}));
    let mut recipe = json!({
        "task": "generate", "model_name_or_path": fixture("models/tiny-llama"),
        "dataset_name": "rows.jsonl", "system_prompt": "Be brief.", "rewards": rewards,
        "num_generations": 4, "max_completion_length": 4, "max_length": 128,
    });
    write("rl/generate.json", recipe.to_string());
    let training = json!({
        "task": "grpo", "r": 4, "per_device_train_batch_size": 4, "gradient_accumulation_steps": 1,
        "max_steps": 2,
    });
    recipe.as_object_mut().unwrap().extend(training.as_object().unwrap().clone());
    write("rl/r.json", recipe.to_string());

    says("submit rl/r.json", "Python file rl/mine.py: ");
    edit(7);
    let checked = said("data check rl/r.json");
    for part in ["mine.py: system: Be brief.", "sandbox: the empty answer gets 1 here and 0 there"]
    {
        assert!(checked.contains(part), "no `{part}` in {checked}");
    }
    let agent = owner.agent(&format!("--token {}", owner.token("--agent")));
    says("submit rl/r.json", "job 1 waits: `desk` is large enough");
    says("job explain 1", "--allow-reward-python");
    drop(agent);
    let agent = owner.agent("--allow-reward-python python3");
    edit(8);
    assert_eq!(version("submit rl/r.json"), 8.0);
    ann.json("job wait 1");
    let job = ann.json("job show 1");
    let found = ["version/mean", "epoch/mean", "partial/mean", "reads/mean", "length/calls"]
        .map(|name| &job["latest"][format!("rewards/{name}")]);
    assert_eq!(json!(found), json!([7.0, 0.25, 5.0, 0.0, 3.0]), "{job:#}");
    says("job logs 1", "mine.py: system: Be brief.");
    for line in ["job logs 1", "job show 1"] {
        let text = said(line);
        assert_eq!(text.matches("the sandbox ").count(), 1, "{text}");
        assert!(text.contains("the sandbox refused to read or run /"), "{text}");
    }
    assert_eq!(ann.json("compare 1 2")["keys"], json!(["rewards"]));
    assert_eq!(version("job clone 1"), 7.0);

    let scores = |it: Value| json!([it[0]["rewards/version/mean"], it[0]["rewards/reads/mean"]]);
    let eval = "eval --recipe rl/r.json --data rl/rows.jsonl";
    assert_eq!(scores(ann.json(&format!("{eval} 1 --fleet --wait"))), json!([8.0, 0.0]));
    // The user's own machine has no sandbox.
    assert_eq!(scores(ann.json(&format!("{eval} job:1"))), json!([8.0, 1.0]));
    ann.json("submit rl/generate.json --wait");
    says("job logs last", "mine.py: system: Be brief.");

    let last = || ann.json("job show last")["latest"]["rewards/version/mean"].clone();
    write("rl/p.yaml", "stages: {rl: {recipe: r.json}}".into());
    edit(9);
    ann.json("pipeline rl/p.yaml --wait");
    assert_eq!(last(), 9.0);
    edit(10);
    ann.json(
        "sweep rl/r.json --wait --set eval_dataset=rl/rows.jsonl --set sweep.parameters.r=[2]",
    );
    assert_eq!(last(), 10.0);

    write("rl/mine.py", "raise ValueError('no luck')".into());
    says("submit rl/r.json --dry-run", "mine.py has no function `epoch`");
    write("rl/mine.py", format!("raise ValueError('no luck'){FUNCTIONS}"));
    says("submit rl/r.json --wait", "ValueError: no luck");
    edit(11);
    says("job retry last --wait", "ValueError: no luck");
    let again = r#"rewards=[{"python":"rl/mine.py:length"},{"python":"rl/mine.py:version"}]"#;
    assert_eq!(version(&format!("job clone last --set {again}")), 11.0);

    drop(agent);
    let _agent = owner.agent("");
    says(&format!("{eval} 1 --fleet"), "--allow-reward-python");
    let command = r#"rewards=[{"command":["python3","reward.py","mine.py:length"]}]"#;
    says(&format!("submit rl/r.json --set {command}"), "the agent's own files, not your mine.py#");
}

#[test]
#[ignore = "needs Python"]
fn a_python_scorer_measures_an_sft_job_and_its_later_evaluations() {
    let home = Home::new();
    let token = home.token("--agent");
    let _agent = home.agent(&format!("--token {token} --allow-reward-python python3"));
    let write = |name: &str, text: String| fs::write(home.path(name), text).unwrap();
    let function = "def size(answer, **rest):\n    return [factor() * len(it) for it in answer]\n";
    write("mine.py", format!("from util import factor\n{function}"));
    write("util.py", "def factor():\n    return int(open('tables/factor.txt').read())\n".into());
    fs::create_dir(home.path("tables")).unwrap();
    let edit = |factor: u32| write("tables/factor.txt", factor.to_string());
    let row = |output| format!("{}\n", json!({"instruction": "Calm?", "output": output}));
    write("rows.jsonl", ["No", "Calm"].map(row).concat());
    let recipe = json!({
        "model_name_or_path": fixture("models/tiny-llama"), "dataset_name": "rows.jsonl",
        "eval_dataset": "rows.jsonl", "max_steps": 1, "max_length": 64, "eval_max_new_tokens": 2,
        "scorers": [{"python": "mine.py:size", "files": ["tables/"]}, "json"],
    });
    write("r.json", recipe.to_string());
    edit(1);
    assert_eq!(
        home.json("data check r.json")["scorer_check"]["answers"][0]["rewards"]["size"],
        2.0
    );
    let job = home.json("submit r.json --wait");
    assert_eq!(job["summary"]["best"]["metric"], "eval_size", "{job:#}");
    assert_eq!(job["latest"]["eval_size"], 3.0);

    // A job has the stored file, and this machine runs only a file that the user names.
    edit(2);
    let eval =
        |flags: &str| home.json(&format!("eval --data rows.jsonl --no-base {flags}"))[0].clone();
    assert_eq!(eval("1 --fleet --wait")["size"], 3.0);
    let local = eval("job:1");
    assert!(local["size"].is_null() && local["json"].is_number(), "{local:#}");
    let entry = json!({"python": "mine.py:size", "files": ["tables"]});
    assert_eq!(eval(&format!("job:1 --score {entry}"))["size"], 6.0);
    let merge = home.json("merge 1 --fleet --wait")["id"].clone();
    assert_eq!(eval(&format!("{merge} --fleet --wait"))["size"], 3.0);

    let forgetful = home.run("eval --data rows.jsonl 1 --fleet --score mine.py:size --dry-run");
    let said = String::from_utf8_lossy(&forgetful.stderr);
    assert!(said.contains("mine.py travels with util.py"), "{said}");
    assert!(said.contains("warning: util.py names `tables/factor.txt`"), "{said}");

    let stages = "{sft: {recipe: r.json}, score: {eval: rows.jsonl, of: sft}}";
    write("p.yaml", format!("stages: {stages}"));
    let stages = &home.json("pipeline p.yaml --wait")["stages"];
    assert_eq!(stages[1]["results"]["size"], 6.0, "{stages:#}");
    let shown = String::from_utf8(home.run("pipeline show p").stderr).unwrap();
    assert!(shown.contains("stage `score`: 2 of 2 evaluated rows also occur"), "{shown}");

    let stages = json!({
        "sft": {"recipe": "r.json"},
        "more": {"recipe": {"init_adapter": "job:sft", "dataset_name": "rows.jsonl", "max_length": 64}},
        "score": {"eval": "rows.jsonl", "of": "more"},
    });
    write("more.yaml", json!({"stages": stages}).to_string());
    let said = String::from_utf8(home.run("pipeline more.yaml --dry-run").stderr).unwrap();
    assert!(said.contains("`size`, `json`, which later stages do not inherit"), "{said}");
    assert!(said.contains("`scorers` in this stage"), "{said}");

    let sweep = home.json("sweep r.json --wait --set sweep.parameters.r=[2]");
    assert_eq!([&sweep["metric"], &sweep["goal"]], ["eval_size", "maximize"], "{sweep:#}");
    assert_eq!(sweep["trials"][0]["values"], json!({"r": "2"}));
}

/// Reward that runs the statement `SECOND` in the second call of its process. Only the last of three
/// steps has scores that differ.
const INTERRUPTED: &str = r"
import itertools, time
CALLS = itertools.count(1)
def score(completion_ids, trainer_state):
    if next(CALLS) == 2:
        SECOND
    return [sum(ids) * (trainer_state.global_step == 2) for ids in completion_ids]
";

#[test]
#[ignore = "needs Python"]
fn a_repaired_and_stopped_job_resumes_to_the_weights_of_an_undisturbed_one() {
    let home = Home::new();
    let token = home.token("--agent");
    let _agent = home.agent(&format!("--token {token} --allow-reward-python python3"));
    let said = |line: &str| {
        let output = home.run(line);
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let says = |line: &str, part: &str| {
        let text = said(line);
        assert!(text.contains(part), "{line}: no `{part}` in {text}");
    };
    let write = |name: &str, text: String| fs::write(home.path(name), text).unwrap();
    let edit = |statement: &str| write("mine.py", INTERRUPTED.replace("SECOND", statement));
    let recipe = json!({
        "task": "grpo", "model_name_or_path": fixture("models/tiny-llama"), "r": 4,
        "dataset_name": "rows.jsonl", "rewards": [{"python": "mine.py:score", "timeout": "10m"}],
        "max_completion_length": 4, "max_length": 64, "max_steps": 3,
    });
    write("r.json", recipe.to_string());
    write("rows.jsonl", "{\"prompt\": \"Count\"}\n".repeat(8));

    edit("raise ValueError('no luck')");
    says("submit r.json --wait", "ValueError: no luck");
    edit("print('asleep'); time.sleep(600)");
    home.json("submit r.json --resume 1");
    wait_until("the repaired function runs", || said("job logs 2").contains("mine.py: asleep"));
    home.json("job stop 2 --wait");
    says("job show 2", "learned nothing from the rewards in 2 steps");
    says("job logs 2", "warning: step 2: the model has learned nothing");

    fs::remove_file(home.path("mine.py")).unwrap();
    home.json("job resume 2 --wait");
    assert!(!said("job show 3").contains("learned nothing"));
    edit("pass");
    home.json(&format!("job clone 3 --wait --set rewards={}", recipe["rewards"]));
    let [stopped, resumed, undisturbed] = [2, 3, 4].map(|job| {
        home.json(&format!("adapters pull {job} --out pulled-{job}"));
        fs::read(home.path(&format!("pulled-{job}/adapter_model.safetensors"))).unwrap()
    });
    assert!(resumed == undisturbed && resumed != stopped);
}
