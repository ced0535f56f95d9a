//! A removal keeps valued results, at a terminal and in a script, unless the user agrees.

use fleetune_tests::command;
use serde_json::{Value, json};

use crate::PROGRAM;
use crate::sweeps::commands::Lab;

const QUESTION: &str = "[y/N]";

/// Returns a fleet with the ended sweep `lr`, whose trials are the jobs 1 to 3. Job 2 is the best.
fn swept() -> Lab {
    let lab = Lab::new();
    let sweep = json!({"parameters": {"learning_rate": [1e-12, 3e-3, 1e-11]}});
    lab.recipe("lr", &json!({"test_split_size": 2, "sweep": sweep}));
    assert_eq!(lab.json("sweep lr.yaml --wait")["best"], 2);
    lab
}

/// Runs a line of the shell in a pseudo-terminal, in which `$0` is the program. Each step waits for
/// a text and presses keys. Returns whether the line succeeded, and the screen with single spaces.
pub(crate) fn in_terminal(lab: &Lab, line: &str, steps: &[(&str, &str)]) -> (bool, String) {
    let output = command("python3")
        .args(["-c", include_str!("submission/terminal.py"), json!(steps).to_string().as_str()])
        .args(["sh", "-c", line, PROGRAM])
        .env("NO_COLOR", "1")
        .env("FLEETUNE_COORDINATOR", lab.0.url())
        .env("XDG_CACHE_HOME", lab.0.folder().join("cache"))
        .current_dir(lab.0.folder())
        .output()
        .unwrap();
    let screen = String::from_utf8_lossy(&output.stdout);
    (output.status.success(), Vec::from_iter(screen.split_whitespace()).join(" "))
}

/// Types a command, and gives this answer to its question.
pub(crate) fn typed(lab: &Lab, command: &str, answer: &str) -> (bool, String) {
    in_terminal(lab, &format!("exec \"$0\" {command}"), &[(QUESTION, answer)])
}

fn stored(lab: &Lab) -> String {
    lab.run("--output quiet adapters list", 0, "").replace('\n', "")
}

#[test]
#[ignore = "slow"]
fn a_typed_removal_asks_before_it_takes_a_best_or_tagged_result() {
    let lab = swept();
    lab.run("job tag 1 prod", 0, "");
    // The byte follows Ctrl-C, which alone would wait for a terminal in raw mode.
    let (_, screen) = typed(&lab, "sweep remove lr", "\x03 ");
    assert_eq!(stored(&lab), "321", "{screen}");
    let (is_done, screen) = typed(&lab, "adapters remove --sweep lr", "\n");
    for part in
        ["– – – prod 2 ", " lr – – – Either answer removes the files of job 3", "keeping jobs 1-2"]
    {
        assert!(is_done && screen.contains(part), "{part}: {screen}");
    }
    // With `-m`, the shell gives the command a process group, as an interactive one does.
    let pasted = "set -m; echo ready; read first; \"$0\" job remove 1-2; read next; echo got $next";
    let (_, screen) = in_terminal(&lab, pasted, &[("ready", "one\ny\n")]);
    assert!(screen.contains("keeping jobs 1-2") && screen.contains("got y"), "{screen}");
    assert_eq!(stored(&lab), "21");

    let (is_done, screen) = typed(&lab, "adapters remove --sweep lr --keep-best 1", "y\n");
    assert!(is_done && screen.contains("Remove them? [y/N]"), "{screen}");
    assert_eq!(stored(&lab), "2");
    for command in ["job remove 1 3", "job remove 2"] {
        let (is_done, screen) = typed(&lab, command, "n\n");
        assert!(is_done && !screen.contains(QUESTION), "{command}: {screen}");
    }
    assert_eq!(stored(&lab), "");
}

#[test]
#[ignore = "slow"]
fn a_script_keeps_the_same_results_and_says_so_unless_it_has_yes() {
    let lab = swept();
    lab.run("job tag 1 prod", 0, "");
    let removed = lab.json("sweep remove lr");
    let kept = Vec::from_iter(removed["kept"].as_array().unwrap().iter().map(|it| &it["jobs"]));
    assert_eq!(json!([removed["jobs"], kept]), json!([[3], [[1], [2]]]));
    for line in [
        "\"$0\" adapters remove --ended-before 0s; exit $?",
        "\"$0\" job remove 1 2; exit $?",
        "exec \"$0\" job remove --sweep lr </dev/null",
        "exec \"$0\" job remove --ended-before 0s --output quiet",
    ] {
        let (is_done, screen) = in_terminal(&lab, line, &[(QUESTION, "y\n")]);
        assert!(is_done && screen.contains("keeping jobs 1-2; --yes"), "{line}: {screen}");
        assert_eq!(stored(&lab), "21", "{line}");
    }
    // Job 3 is gone, and the range still is no job that is named alone.
    assert_eq!(lab.json("job remove 2-3")["jobs"], json!([]));
    let (is_done, screen) = typed(&lab, "job remove --ended-before 0s --yes", "n\n");
    assert!(is_done && stored(&lab).is_empty(), "{screen}");
}

#[test]
#[ignore = "slow"]
fn a_typed_removal_asks_before_it_follows_an_ambiguous_name() {
    let lab = Lab::new();
    lab.recipe("twice", &json!({"max_steps": 1}));
    lab.recipe("s", &json!({"test_split_size": 2, "sweep": {"parameters": {"r": [2]}}}));
    lab.write("p.yaml", "name: p\nstages: {one: {recipe: twice.yaml, set: {r: 4}}}");
    for command in ["submit twice.yaml", "sweep s.yaml", "pipeline p.yaml"] {
        for seed in 1..=2 {
            lab.json(&format!("{command} --set seed={seed} --wait"));
        }
    }
    for (command, name) in [
        ("job remove twice", "twice"),
        ("adapters remove --sweep s", "s"),
        ("sweep remove s", "s"),
        ("pipeline remove p", "p"),
    ] {
        let (is_done, screen) = typed(&lab, command, "n\n");
        let doubt = format!("`{name}` has several meanings");
        assert!(!is_done && screen.contains(&doubt), "{command}: {screen}");
    }
    assert_eq!(stored(&lab), "654321");
    assert!(typed(&lab, "pipeline remove p", "y\n").0);
    assert!(typed(&lab, "job remove last", "n\n").0);
    assert_eq!(stored(&lab), "4321");
}

#[test]
#[ignore = "slow"]
fn a_dry_run_names_tags_and_keep_best_spares_the_best_stored_result() {
    let lab = swept();
    lab.run("job tag 2 prod", 0, "");
    let plan = lab.json("sweep remove lr --dry-run --yes");
    let marks = |group: &Value| json!([group["jobs"], group["tags"], group["best_of"]]);
    let groups = Vec::from_iter(plan["groups"].as_array().unwrap().iter().map(marks));
    assert_eq!(groups, [json!([[1, 3], [], null]), json!([[2], ["prod"], "lr"])]);
    assert_eq!(lab.json("sweep remove lr --dry-run")["kept"][0], plan["groups"][1]);
    let spared = lab.json("sweep remove lr --dry-run --keep-best 1");
    assert_eq!(spared["jobs"], json!([1, 3]));
    assert!(spared["bytes_freed"].as_u64() < plan["bytes_freed"].as_u64(), "{spared}");
    lab.run("sweep remove lr --keep-best 3", 0, "nothing to remove");
    assert_eq!(stored(&lab), "321");

    lab.run("adapters list --tag prod --kind adapter --since 1h", 0, "prod  learning_rate=0.003");
    for filter in ["--tag test", "--kind model,report", "--ended-before 1h", "--since 2999-01-01"] {
        lab.run(&format!("adapters list {filter}"), 0, "nothing matches the filters");
    }
    lab.run("job clone 2 --set learning_rate=5 --dry-run", 0, "inherits the tags of job 2: prod;");
    assert_eq!(lab.json("job clone 2 --set max_steps=1 --no-tags --wait")["tags"], json!([]));

    lab.run("adapters remove 2 4 --yes", 0, "");
    lab.run("sweep remove lr --keep-best 1", 0, "the best of sweep `lr` stay: ");
    assert_eq!(stored(&lab).len(), 1);
}
