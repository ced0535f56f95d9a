//! The questions of `init`, in a pseudo-terminal and without one.

use std::collections::BTreeSet;
use std::fs;

use fleetune_tests::{command, fixture};
use serde_json::{Value, json};

use super::lab::Lab;
use crate::PROGRAM;

const INIT: &str = "init base rated.csv --vram 8GiB --overwrite";
pub(super) const ENTER: (&str, &str) = ("Press Enter", "\n");

fn lab() -> Lab {
    let lab = Lab::new();
    let rows: String = (0..12).map(|n| format!("where is {n},in pen {n},no idea {n}\n")).collect();
    lab.write("rated.csv", format!("frage,gut,schlecht\n{rows}"));
    lab
}

/// Runs a line of the shell, in which `$0` is the program. Each step waits for a text and presses
/// keys. Returns whether the line succeeded, and the screen.
pub(super) fn in_terminal(lab: &Lab, line: &str, steps: &[(&str, &str)]) -> (bool, String) {
    let output = command("python3")
        .args(["-c", include_str!("terminal.py"), json!(steps).to_string().as_str()])
        .args(["sh", "-c", line])
        .arg(PROGRAM)
        .env("NO_COLOR", "1")
        .env("XDG_CACHE_HOME", lab.path("cache"))
        .current_dir(lab.path(""))
        .output()
        .unwrap();
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
#[ignore = "slow"]
fn answers_in_a_terminal_give_the_recipe_of_their_flags() {
    let lab = lab();
    let pairs = "--set task=dpo --set dataset_columns.chosen=gut \
        --set dataset_columns.rejected=schlecht --prompt-column frage";
    let as_table = [ENTER, ("to write?", "j\n"), ("read?", " \n")];
    let as_pairs = [ENTER, ("to write?", "jjj\n"), ("better?", "\n")];
    for (steps, flags) in
        [(&as_table[..], "--answer-column gut --prompt-column frage"), (&as_pairs[..], pairs)]
    {
        let (is_done, screen) = in_terminal(&lab, &format!("exec \"$0\" {INIT}"), steps);
        assert!(is_done && screen.contains("in pen 0 | in pen 1"), "{screen}");
        assert!(screen.contains("in pen 0<|im_end|>") && screen.contains('⟦'), "{screen}");
        let answered = fs::read_to_string(lab.path("recipe.yaml")).unwrap();
        assert_eq!(lab.run(&format!("{INIT} {flags}")).unwrap()["text"], answered.trim_end());
    }
}

#[test]
#[ignore = "slow"]
fn each_command_of_a_refusal_writes_another_recipe() {
    let lab = lab();
    let error: Value = serde_json::from_str(&lab.run(INIT).unwrap_err()).unwrap();
    assert!(!lab.path("recipe.yaml").exists());
    let commands = error["commands"].as_array().unwrap();
    let recipes = BTreeSet::from_iter(commands.iter().map(|command| {
        let line = command.as_str().unwrap().replacen("fleetune", "\"$0\"", 1);
        let (is_done, screen) = in_terminal(&lab, &line, &[]);
        assert!(is_done, "{line}: {screen}");
        fs::read_to_string(lab.path("recipe.yaml")).unwrap()
    }));
    assert!(recipes.len() > 2 && recipes.len() == commands.len(), "{error:#}");
}

#[test]
#[ignore = "slow"]
fn scripts_and_unattended_terminals_fail_with_the_commands() {
    let lab = lab();
    for (line, waits) in [
        (format!("\"$0\" {INIT}; exit $?"), false),
        (format!("exec \"$0\" {INIT} --json"), false),
        (format!("exec \"$0\" {INIT} </dev/null"), false),
        (format!("exec \"$0\" {INIT}"), true),
    ] {
        let (is_done, screen) = in_terminal(&lab, &line, &[]);
        let flags = "--answer-column gut --prompt-column frage";
        assert!(!is_done && screen.contains(flags), "{line}: {screen}");
        assert!(!lab.path("recipe.yaml").exists(), "{line}");
        assert_eq!(screen.contains(ENTER.0), waits, "{line}: {screen}");
    }
}

#[test]
#[ignore = "slow"]
fn a_line_that_waits_in_the_terminal_is_left_to_the_shell() {
    // With `-m`, the shell gives the command a process group, as an interactive one does.
    let line =
        format!("set -m; echo ready; read first; \"$0\" {INIT}; read next; echo \"got $next\"");
    let (is_done, screen) = in_terminal(&lab(), &line, &[("ready", "one\ntwo\n")]);
    assert!(is_done && screen.contains("got two") && !screen.contains(ENTER.0), "{screen}");
}

#[test]
#[ignore = "slow"]
fn ctrl_c_in_a_menu_writes_nothing_and_restores_the_cursor() {
    let lab = lab();
    let steps = [ENTER, ("to write?", "\x03")];
    let (is_done, screen) = in_terminal(&lab, &format!("exec \"$0\" {INIT}"), &steps);
    assert!(!is_done && screen.ends_with("\x1b[?25h"), "{screen:?}");
    assert!(!lab.path("recipe.yaml").exists());
}

#[test]
#[ignore = "slow"]
fn only_a_model_that_sees_gets_the_images_beside_text_files() {
    let lab = Lab::new();
    lab.vision_model("idefics3");
    let image = fs::read(fixture("vision/pixels/alpha.png")).unwrap();
    for n in 0..12 {
        lab.write(&format!("pages/{n}.png"), &image);
        lab.write(&format!("pages/{n}.txt"), format!("a letter from sender {n}"));
    }
    for (model, sees) in [("idefics3", true), ("base", false)] {
        let output = lab.0.cli(&["init", model, "pages", "--vram", "8GiB", "--out", "-"]);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{said}");
        assert_eq!(String::from_utf8_lossy(&output.stdout).contains("image_folder: "), sees);
        assert_eq!(said.contains("12 images are left out"), !sees, "{said}");
    }
}

#[test]
#[ignore = "slow"]
fn the_folder_of_scans_and_a_second_transcript_are_open_questions() {
    let lab = Lab::new();
    lab.vision_model("idefics3");
    let image = fs::read(fixture("vision/pixels/alpha.png")).unwrap();
    let rows: String = (0..12).map(|n| format!("a.png,sender {n},from {n}\n")).collect();
    lab.write("scans/rows.csv", format!("image,ground_truth,target_sequence\n{rows}"));
    for (folder, is_open) in [("first", false), ("second", true)] {
        lab.write(&format!("scans/{folder}/a.png"), &image);
        let error = lab.run("init idefics3 scans/rows.csv --vram 8GiB --out -").unwrap_err();
        assert!(error.contains("should read `ground_truth`"), "{error}");
        assert_eq!(error.contains("image_folder=second"), is_open, "{error}");
    }
}

#[test]
#[ignore = "slow"]
fn no_answer_is_cut_and_most_rows_are_not_dropped_unasked() {
    let lab = Lab::new();
    let answer = |n: usize| if n == 7 { "word ".repeat(60) } else { format!("pen {n}") };
    let rows: String = (0..200).map(|n| format!("is {n},{}\n", answer(n))).collect();
    lab.write("asked.csv", format!("instruction,output\n{rows}"));
    let init = "init base asked.csv --vram 8GiB --overwrite";
    for (keys, dropped) in [("", 0), ("--set max_length=96", 1)] {
        lab.run(&format!("{init} {keys}")).unwrap();
        let stats = &lab.run("data check recipe.yaml").unwrap()["stats"];
        assert_eq!([&stats["truncated"], &stats["dropped"]], [0, dropped], "{keys}");
    }
    let rows: String = (0..20).map(|n| format!("is {n},{}\n", answer(n.min(7)))).collect();
    lab.write("asked.csv", format!("instruction,output\n{rows}"));
    let error = lab.run(&format!("{init} --set max_length=96")).unwrap_err();
    assert!(error.contains("13 of 20 rows") && error.contains("over_length=drop"), "{error}");
}
