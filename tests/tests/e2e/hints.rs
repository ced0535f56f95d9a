//! A user makes a mistake or a guess, and pastes each command that the answer proposes into a shell.

use std::fs;

use fleetune_tests::{command, demo_asset};
use serde_json::json;

use crate::PROGRAM;
use crate::removals::in_terminal;
use crate::small_model::small_model;
use crate::sweeps::commands::Lab;

/// Runs a line in a shell. Returns whether the line succeeded, and its output with single spaces.
fn enter(lab: &Lab, line: &str) -> (bool, String) {
    if line == "top" {
        return in_terminal(lab, "stty rows 24 cols 80; exec \"$0\" top", &[("desk", "q")]);
    }
    let output = command("/bin/sh")
        .args(["-c", &format!("exec \"$0\" {line} 2>&1"), PROGRAM])
        .env("FLEETUNE_COORDINATOR", lab.0.url())
        .env("XDG_CACHE_HOME", lab.0.folder().join("cache"))
        .current_dir(lab.0.folder())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    (output.status.success(), Vec::from_iter(said.split_whitespace()).join(" "))
}

/// Runs `typed`, and then each command that its output proposes, with the `values` of placeholders. A
/// proposed `--set` is added to `retyped`. Asserts the `count` of proposals, and that each succeeds.
#[track_caller]
fn follow(lab: &Lab, (typed, retyped): (&str, &str), values: &[(&str, &str)], count: usize) {
    let said = enter(lab, typed).1;
    let as_line = |quoted: &str| match quoted.strip_prefix("fleetune ") {
        Some(line) => Some(line.to_owned()),
        None => quoted.starts_with("--set ").then(|| format!("{retyped} {quoted}")),
    };
    // An error of usage begins with the name of the mistyped command.
    let is_usage = said.starts_with("error: `fleetune");
    let quoted = said.split('`').skip(if is_usage { 3 } else { 1 }).step_by(2);
    let lines = Vec::from_iter(quoted.filter_map(as_line));
    assert_eq!(lines.len(), count, "{typed}: {said}");
    for line in lines {
        let line = values.iter().fold(line, |line, (name, value)| line.replace(name, value));
        let (has_succeeded, output) = enter(lab, &line);
        assert!(has_succeeded, "`{line}` fails with: {output}\nit was proposed in: {said}");
    }
}

/// Returns a fleet with the recipe `r.yaml`, the pipeline `p.yaml` and the model `base`.
fn lab() -> Lab {
    let lab = Lab::new();
    std::os::unix::fs::symlink(small_model(), lab.0.folder().join("base")).unwrap();
    fs::copy(demo_asset("data.jsonl"), lab.0.folder().join("rows.jsonl")).unwrap();
    lab.recipe("r", &json!({"max_steps": 1, "test_split_size": 2}));
    lab.write("p.yaml", "stages: {one: {recipe: r.yaml}}");
    lab
}

#[test]
#[ignore = "slow"]
fn a_guess_from_another_tool_works_or_names_commands_that_work() {
    let lab = lab();
    lab.json("submit r.yaml --wait");
    for (line, part) in [("nodes", "desk"), ("get jobs", "succeeded"), ("describe job 1", "r")] {
        lab.run(line, 0, part);
    }
    let values = [
        ("RECIPE", "r.yaml"),
        ("FILE", "p.yaml"),
        ("DIR", "out"),
        ("JOB", "1"),
        ("MODEL DATA", "base rows.jsonl --vram 1GiB --out -"),
        ("MODEL", "base"),
    ];
    for (typed, retyped, count) in [
        ("run r.yaml", "", 3),
        ("dashboard", "", 2),
        ("get pods", "", 2),
        ("sacct", "", 2),
        ("train --model base", "train r.yaml --out other", 2),
        ("submit r.yaml --dependency afterok:1", "", 3),
        ("sweep r.yaml --lr 1e-4,3e-4", "sweep r.yaml --dry-run", 1),
        ("sweep r.yaml", "sweep r.yaml --dry-run", 1),
        ("submit r.yaml --lr 1e-4 3e-4", "", 1),
        ("submit r.yaml --set 'r=[2, 4]'", "", 1),
        ("train r.yaml --out no --set r=2,4", "", 1),
        ("submit r.yaml --target_modules q_proj,v_proj", "submit r.yaml --dry-run", 1),
        ("submit r.yaml --system_prompt \"It's calm\"", "submit r.yaml --dry-run", 1),
        ("submit r.yaml --set max_stepz=3", "", 1),
        ("submit p.yaml", "", 1),
        ("job show 1 --recipe", "", 1),
        ("job cancel --all", "", 1),
    ] {
        follow(&lab, (typed, retyped), &values, count);
    }
}

#[test]
#[ignore = "slow"]
fn the_hints_on_waiting_work_can_be_followed() {
    let lab = lab();
    lab.json("agent drain desk");
    lab.json("submit r.yaml");
    follow(&lab, ("hold 1", ""), &[("JOB", "1")], 3);
    assert_eq!(lab.json("job show 2")["phase"], "queued");
    follow(&lab, ("cancel --all", ""), &[], 1);
    assert_eq!(lab.json("job show 2")["phase"], "cancelled");
    follow(&lab, ("job resume 2", ""), &[], 1);

    lab.json("sweep r.yaml --set r=[2,4] --name s");
    lab.json("sweep pause s");
    follow(&lab, ("sweep concurrency s 1", ""), &[], 1);
    follow(&lab, ("job priority --sweep s -1", ""), &[], 1);
    follow(&lab, ("sweep remove s", ""), &[], 1);
    lab.json("pipeline p.yaml");
    follow(&lab, ("pipeline remove p", ""), &[], 1);
    assert_eq!(lab.json("job list --phase queued").as_array().unwrap().len(), 1);
}

#[test]
#[ignore = "slow"]
fn the_hints_of_an_ended_sweep_can_be_followed() {
    let lab = lab();
    // The higher of these small rates is always the better one.
    lab.json("sweep r.yaml --set lr=[1e-5,1e-4,1e-3] --set max_steps=3 --name s --wait");
    follow(&lab, ("sweep show s", ""), &[("DIR", "best")], 2);
    let sweep = lab.json("sweep wait s");
    assert_eq!(sweep["trials"][3]["values"]["learning_rate"], "0.01", "{sweep}");
    follow(&lab, ("sweep extend s --trials 1", ""), &[("KEY=VALUE", "lr=3e-4")], 1);
    follow(&lab, ("sweep extend s --lr 2e-4", "sweep extend s"), &[], 1);
    assert_eq!(lab.json("sweep wait s")["trials"].as_array().unwrap().len(), 6);
}
