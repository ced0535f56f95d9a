//! Every form of a reference in every kind of command and route, and results that must survive.

use std::collections::HashMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::{Value, json};

use super::commands::Lab;

/// Returns the JSON of a route of the coordinator.
pub(super) fn get(lab: &Lab, path: &str) -> Value {
    let address = lab.0.url().replace("http://", "");
    let mut stream = TcpStream::connect(&address).unwrap();
    write!(stream, "GET {path} HTTP/1.0\r\nhost: {address}\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
}

fn read(lab: &Lab, path: &str) -> Vec<u8> {
    fs::read(lab.0.folder().join(path)).unwrap()
}

fn adapter(lab: &Lab, folder: &str) -> Vec<u8> {
    read(lab, &format!("{folder}/adapter_model.safetensors"))
}

fn ids(jobs: &Value) -> Vec<u64> {
    let jobs = jobs.as_array().unwrap_or_else(|| panic!("{jobs}"));
    let mut ids: Vec<_> = jobs.iter().map(|job| job["id"].as_u64().unwrap()).collect();
    ids.sort_unstable();
    ids
}

/// Returns a value for each job that the forms name.
fn by_job<T>(value: impl Fn(u64) -> T) -> HashMap<u64, T> {
    [1, 2, 4].map(|id| (id, value(id))).into()
}

#[test]
#[ignore = "slow"]
fn every_form_names_the_same_job_in_every_command_and_route() {
    let lab = Lab::new();
    let sweep = json!({"max_trials": 1, "parameters": {"r": [2, 4]}});
    lab.recipe("s", &json!({"test_split_size": 1, "sweep": sweep}));
    lab.json("sweep s.yaml --wait");
    for (name, seed) in ["001", "tone", "tone"].into_iter().zip(1..) {
        lab.recipe(name, &json!({"seed": seed}));
        lab.json(&format!("submit {name}.yaml --wait"));
    }
    lab.write("rows.jsonl", r#"{"text": "Snow is white."}"#);
    let forms = [
        (1, "1 001 job:1 s sweep:s sweep:last"),
        (2, "name:001 job:name:001"),
        (4, "last job:last tone job:tone"),
    ];
    let forms = forms.iter().flat_map(|(id, forms)| forms.split(' ').map(|form| (*id, form)));
    let recipe = |job: &str| lab.run(&format!("job clone {job} --print"), 0, "");
    let recipes = by_job(|id| recipe(&id.to_string()));
    for (id, form) in forms.clone() {
        assert_eq!(lab.json(&format!("job show {form}"))["id"], id, "{form}");
        assert_eq!(get(&lab, &format!("/api/jobs/{form}"))["job"]["id"], id, "{form}");
        let all = if form.ends_with("tone") { vec![3, 4] } else { vec![id] };
        assert_eq!(ids(&lab.json(&format!("compare {form}"))["jobs"]), all, "{form}");
        let page = get(&lab, &format!("/api/compare?jobs={form}"));
        assert_eq!(ids(&page["comparison"]["jobs"]), all);
        assert_eq!(page["columns"][0], page["comparison"]["metric"]);
        assert_eq!(recipe(form), recipes[&id], "{form}");
    }

    // An evaluation is the last job now, but has no weights.
    lab.json("eval sweep:s --fleet --data rows.jsonl --wait");
    lab.json("agent pause desk");
    let exported = |name: &str| {
        lab.json(&format!("export {name} --out a.gguf --overwrite"));
        read(&lab, "a.gguf")
    };
    let exports = by_job(|id| exported(&format!("job:{id}")));
    let results = by_job(|id| lab.0.show(id));
    let has_adapter_of = |command: &str, id: u64| {
        let new = lab.json(command)["id"].as_u64().unwrap();
        let inputs = lab.0.show(new)["inputs"].to_string();
        let files = results[&id]["artifact"]["files"].as_array().unwrap();
        let weights = files.iter().find(|it| it["name"] == "adapter_model.safetensors").unwrap();
        assert!(inputs.contains(weights["blob"].as_str().unwrap()), "{command}");
        lab.json(&format!("job cancel {new}"));
        lab.json(&format!("job remove {new}"));
    };
    for (id, form) in forms {
        assert_eq!(lab.json(&format!("adapters pull {form} --out p{id}"))["job"], id, "{form}");
        has_adapter_of(&format!("merge {form}@latest --fleet"), id);
        has_adapter_of(&format!("eval {form} --fleet --data rows.jsonl"), id);
        lab.run(&format!("chat --fleet {form}"), 0, "");
        if form.starts_with("job:") || form.starts_with("sweep:") {
            assert_eq!(get(&lab, &format!("/v1/models/{form}@latest"))["job"], id, "{form}");
        }
        if ["s", "tone"].contains(&form) {
            lab.run(&format!("export {form} --out a.gguf"), 1, form);
            continue;
        }
        assert!(exported(form) == exports[&id], "{form}");
        lab.run(&format!("generate {form} --max-new-tokens 1 Hi"), 0, "");
        has_adapter_of(&format!("submit tone.yaml --set r=null --set init_adapter={form}"), id);
    }
    let commit =
        |repo: &str| get(&lab, &format!("/api/models/{repo}"))["sha"].as_str().unwrap().to_owned();
    let older = format!("jobs/tone/revision/{}", commit("jobs/3"));
    for (repo, id) in [("jobs/tone", 4), ("jobs/last", 4), ("sweeps/last", 1), (&older, 3)] {
        assert_eq!(commit(repo), commit(&format!("jobs/{id}")), "{repo}");
    }
    assert_eq!(get(&lab, "/v1/models/base:tone")["job"], 4);
    lab.run("chat --fleet --compare 1 typo", 1, "no job of yours is named `typo`");
    lab.run("job remove sweep:s", 1, "`--sweep s` takes its trials");
    lab.run("job remove 1@best", 2, "names weights, expected a job");

    // A path that exists keeps its meaning.
    lab.json("adapters pull 4 --out 1");
    has_adapter_of("submit tone.yaml --set init_adapter=1", 4);

    lab.run("adapters pull 2 --out 1", 0, "the earlier result is kept in 1/.earlier/1");
    assert!(adapter(&lab, "1/.earlier/1") == adapter(&lab, "p4"));
    lab.run("adapters pull 5 --out 1", 0, "the earlier result is kept in 1/.earlier/2");
    assert!(adapter(&lab, "1/.earlier/2") == adapter(&lab, "p2"));
    assert!(!lab.0.folder().join("p4/.earlier").exists());

    lab.json("sweep extend s --trials 1");
    fleetune_tests::wait_until("a trial", || ids(&lab.json("job list --sweep s")).len() == 2);
    assert_eq!(ids(&lab.json("job show --sweep sweep:s --list")).len(), 2);
    lab.run("job priority --sweep s -2", 0, "has priority -2");
    assert_eq!(lab.json("job cancel --sweep last")[0]["phase"], "cancelled");
    lab.run("sweeps --json", 0, "\"cancelled\"");
    assert_eq!(lab.json("jobs --phase stopped"), json!([]));

    lab.recipe("long", &json!({"max_steps": 100_000}));
    let long = lab.json("submit long.yaml")["id"].as_u64().unwrap();
    lab.json("agent resume desk");
    lab.0.job_when(long, "to take a step", |job| job.latest.is_some());
    lab.json("job stop job:long --wait");
    assert_eq!(ids(&lab.json("jobs --phase stopped")), [long]);
}

#[test]
#[ignore = "slow"]
fn a_command_that_runs_twice_keeps_its_first_result() {
    let lab = Lab(fleetune_tests::Sandbox::new(crate::PROGRAM));
    lab.recipe("r", &json!({"learning_rate": 0.01}));
    lab.json("train r.yaml --out a");
    lab.json("train r.yaml --out b --set seed=2");
    for name in ["a", "b"] {
        lab.json(&format!("merge {name} --out model-{name}"));
        let models = [name, "a"]
            .map(|it| json!({"model": format!("model-{it}"), "parameters": {"weight": 1}}));
        lab.write(
            &format!("{name}.yaml"),
            &json!({"merge_method": "linear", "models": models}).to_string(),
        );
    }
    for (command, folder, file) in [
        ("train r.yaml --set init_adapter=X --out t", "t", "adapter_model.safetensors"),
        ("adapters combine a X --out c", "c", "adapter_model.safetensors"),
        ("merge X --out m", "m", "model.safetensors"),
        ("merge-models X.yaml --no-compare --out w", "w", "model.safetensors"),
        ("export X --out x.gguf", ".", "x.gguf"),
    ] {
        lab.json(&command.replace('X', "a"));
        let first = read(&lab, &format!("{folder}/{file}"));
        lab.run(&command.replace('X', "b"), 0, "the earlier result is kept in");
        assert!(first != read(&lab, &format!("{folder}/{file}")), "{command}");
        assert!(first == read(&lab, &format!("{folder}/.earlier/1/{file}")), "{command}");
        lab.json(&(command.replace('X', "a") + " --overwrite"));
        assert!(!lab.0.folder().join(folder).join(".earlier/2").exists(), "{command}");
    }
}

/// Asserts all lines about the meaning of a name that a quiet command prints to stderr.
#[track_caller]
fn assert_choices(lab: &Lab, command: &str, expected: &[&str]) {
    let line = format!("--output quiet {command}");
    let output = lab.0.cli(&Vec::from_iter(line.split(' ')));
    let notes = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command}: {notes}");
    let choices = notes.lines().filter(|it| it.contains("` means ") || it.contains("of that name"));
    assert_eq!(Vec::from_iter(choices), expected, "{command}");
}

#[test]
#[ignore = "slow"]
fn a_name_with_several_meanings_says_once_which_it_took() {
    let lab = Lab::new();
    // Job 1 wins, because job 2 learns nothing.
    let sweep = json!({"strategy": "grid", "parameters": {"learning_rate": [3e-3, 1e-12]}});
    let rows = fleetune_tests::demo_asset("data.jsonl");
    lab.recipe("s", &json!({"eval_dataset": rows, "sweep": sweep}));
    lab.recipe("single", &json!({"name": "s"}));
    lab.json("sweep s.yaml --wait");
    let pulls = |name: &str, job: u64, expected: &[&str]| {
        let command = format!("adapters pull {name} --out p{job}");
        assert_choices(&lab, &command, expected);
        assert_eq!(lab.json(&command)["job"], job, "{name}");
    };
    pulls("s", 1, &[]);
    pulls("last", 2, &["`last` means job 2; the best trial of its sweep is `job:1`"]);

    lab.json("submit single.yaml --wait");
    let newer = "`s` means job 1, the best of sweep `s`; a newer job of that name is `job:3`";
    pulls("s", 1, &[newer]);
    let older = "`s` means job 3; an older sweep of that name is `sweep:s`";
    assert_choices(&lab, "job show s s", &[older]);
    for (name, job) in [("job:3", 3), ("job:s", 3), ("last", 3), ("sweep:s", 1)] {
        pulls(name, job, &[]);
    }

    lab.json("sweep s.yaml --wait");
    let repeat = "the previous sweep of that name is `sweep:s:first`";
    let newest = format!("`sweep:s` means job 4, the best of sweep `s-2`; {repeat}");
    for command in [
        "job logs sweep:s",
        "generate sweep:s --max-new-tokens 1 Hi",
        "submit single.yaml --set init_adapter=sweep:s --dry-run",
    ] {
        assert_choices(&lab, command, &[newest.as_str()]);
    }
    assert_choices(&lab, "sweep show s", &[&format!("`s` means sweep `s-2`; {repeat}")]);
    assert_choices(&lab, "compare sweep:s", &[&format!("`sweep:s` means sweep `s-2`; {repeat}")]);
    pulls("sweep:s", 4, &[newest.as_str()]);
    pulls("sweep:s:first", 1, &[]);
    let trial = "`s-2` means job 2; a newer sweep of that name is `sweep:s-2`";
    assert_choices(&lab, "job show s-2", &[trial]);
    pulls("sweep:s-2", 4, &[]);
}
