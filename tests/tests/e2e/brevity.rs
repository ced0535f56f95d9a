//! A command leaves its answer on a terminal, and few lines of progress in a pipe.

use std::fs;

use fleetune_tests::{Sandbox, command, demo_asset};

use crate::PROGRAM;
use crate::small_model::small_model;
use crate::sweeps::commands::Lab;

const COLUMNS: usize = 120;
const FOUR_TRIALS: &str = "--set sweep.parameters.learning_rate=[1e-4,1e-3] \
    --set sweep.parameters.seed=[1,2]";

/// Rows of a terminal that understands the codes which the program sends.
#[derive(Default)]
struct Screen {
    rows: Vec<Vec<char>>,
    row: usize,
    column: usize,
}

impl Screen {
    /// Returns the lines that `output` leaves, with a line for each part of a wrapped one.
    fn lines_of(output: &str) -> Vec<String> {
        let (mut screen, mut chars) = (Self::default(), output.chars());
        while let Some(next) = chars.next() {
            match next {
                '\r' => screen.column = 0,
                '\n' => screen.row += 1,
                '\x1b' => match chars.find(char::is_ascii_alphabetic) {
                    Some('A') => screen.row -= 1,
                    Some('K') => screen.current().clear(),
                    code => assert_eq!(code, Some('m'), "{output:?}"),
                },
                letter => screen.put(letter),
            }
        }
        let text = Vec::from_iter(screen.rows.iter().map(String::from_iter)).join("\n");
        text.trim_end().lines().map(String::from).collect()
    }

    fn current(&mut self) -> &mut Vec<char> {
        self.rows.resize(self.rows.len().max(self.row + 1), Vec::new());
        &mut self.rows[self.row]
    }

    fn put(&mut self, letter: char) {
        if self.column == COLUMNS {
            (self.row, self.column) = (self.row + 1, 0);
        }
        let column = self.column;
        let row = self.current();
        row.resize(row.len().max(column + 1), ' ');
        row[column] = letter;
        self.column += 1;
    }
}

/// Runs a command in a pseudo-terminal, and asserts that it succeeds and leaves at most `lines_max`
/// lines without a progress bar. Returns the lines.
#[track_caller]
fn on_screen(lab: &Lab, line: &str, lines_max: usize) -> String {
    let script = format!("set -f; stty cols {COLUMNS} rows 50; \"$0\" {line}; exit $?");
    let output = command("python3")
        .args(["-c", include_str!("submission/terminal.py"), "[]", "sh", "-c", &script, PROGRAM])
        .env("TERM", "xterm")
        .env("FLEETUNE_COORDINATOR", lab.0.url())
        .env("XDG_CACHE_HOME", lab.0.folder().join("cache"))
        .current_dir(lab.0.folder())
        .output()
        .unwrap();
    let lines = Screen::lines_of(&String::from_utf8_lossy(&output.stdout));
    let text = lines.join("\n");
    assert!(output.status.success(), "{line}:\n{text}");
    assert!(lines.len() <= lines_max, "{line} leaves {} lines:\n{text}", lines.len());
    text
}

/// Returns stdout and stderr of a command that succeeds in a pipe.
#[track_caller]
fn piped(lab: &Lab, line: &str) -> [String; 2] {
    let output = lab.0.cli(&Vec::from_iter(line.split_whitespace()));
    assert!(output.status.success(), "{line}: {output:?}");
    [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap())
}

/// Returns a fleet whose agent runs one job at a time, and the recipe of `init` with many evaluations.
fn lab() -> Lab {
    let mut lab = Lab(Sandbox::new(PROGRAM));
    let options = ["--device", "cpu", "--vram", "1GiB", "--max-jobs-per-gpu", "1"];
    lab.0.start_agent_with("desk", &options, &[]);
    lab.write("rows.jsonl", &fs::read_to_string(demo_asset("data.jsonl")).unwrap());
    let keys = "--set max_steps=30 --set eval_steps=1 --set test_split_size=4";
    let line = format!("init {} rows.jsonl {keys}", small_model().display());
    let written = on_screen(&lab, &line, 24);
    assert!(written.contains("wrote recipe.yaml"), "{written}");
    assert_eq!(written.matches("fleetune ").count(), 1, "{written}");
    lab
}

#[test]
fn a_screen_counts_wrapped_lines_and_no_erased_ones() {
    let output =
        format!("{}\r\nbar\r\nloading\r\x1b[2K\x1b[1A\x1b[2K\x1b[1mend\r\n", "a".repeat(121));
    assert_eq!(Screen::lines_of(&output), [&"a".repeat(120), "a", "end"]);
}

#[test]
#[ignore = "slow"]
fn a_job_leaves_its_answer_and_verbose_has_the_rest() {
    let lab = lab();
    let plan = on_screen(&lab, "submit recipe.yaml --dry-run", 10);
    assert!(plan.ends_with("nothing was sent") && plan.contains("memory: "), "{plan}");
    for line in ["submit recipe.yaml --wait", "job show 1"] {
        let card = on_screen(&lab, line, 24);
        assert!(card.contains("job 1 rows  succeeded") && card.contains("30/30"), "{card}");
        assert!(!card.contains("tok/s") && !card.contains("was given to"), "{card}");
        assert_eq!(card.matches("`fleetune ").count(), 1, "{card}");
    }
    let [whole, _] = piped(&lab, "job show 1");
    assert_eq!(whole, piped(&lab, "job show 1 --verbose")[0]);
    let verbose = on_screen(&lab, "job show 1 --verbose", 200);
    for fact in ["  memory ", "  learning rate ", "  GPU-hours "] {
        assert!(whole.contains(fact) && verbose.contains(fact), "{fact}:\n{whole}\n{verbose}");
    }
    let evaluations = |flag| {
        piped(&lab, &format!("submit recipe.yaml --wait {flag}"))[1].matches("eval_loss").count()
    };
    assert!((1..=4).contains(&evaluations("")));
    assert!(evaluations("--verbose") >= 30);

    let local = on_screen(&lab, "train recipe.yaml --out out", 24);
    let (card, _) = local.split_once("SAMPLE ANSWERS").expect(&local);
    assert!(card.contains("trained 30 steps") && card.contains("at the start"), "{local}");
    for routine in ["supervised", "gradient_checkpointing", "before the first step"] {
        assert!(!local.contains(routine), "{local}");
    }
    assert!(piped(&lab, "train recipe.yaml --out piped")[1].contains("supervised"));
    let flat = "--set early_stopping_patience=1 --set learning_rate=1e-12";
    let early = on_screen(&lab, &format!("train recipe.yaml --out early {flat}"), 24);
    assert!(early.contains("ended early after step "), "{early}");
    for line in ["merge 1 --out merged", "merge 1 --fleet --wait"] {
        let merged = on_screen(&lab, line, 24);
        assert!(merged.contains("of the adapter's change"), "{merged}");
        assert_eq!(merged.matches("logit").count(), 1, "{merged}");
    }
}

#[test]
#[ignore = "slow"]
fn a_sweep_of_four_trials_fits_a_screen_and_has_five_lines_for_each_in_a_pipe() {
    let lab = lab();
    let sweep = format!("sweep recipe.yaml --wait {FOUR_TRIALS}");
    for line in [sweep.as_str(), "sweep show rows"] {
        let table = on_screen(&lab, line, 24);
        assert!(table.contains("4 of 4 trials have results") && !table.contains('░'), "{table}");
    }
    let [_, notes] = piped(&lab, &sweep);
    let is_progress = |line: &&str| line.starts_with("job ") || line.starts_with("sweep ");
    let progress = Vec::from_iter(notes.lines().filter(is_progress));
    assert!(progress.len() <= 4 * 5, "{notes}");
    assert_eq!(progress.iter().filter(|it| it.contains(") succeeded")).count(), 4, "{notes}");

    lab.write("p.yaml", "name: p\nstages: {one: {recipe: recipe.yaml, set: {max_steps: 2}}}");
    let stages = on_screen(&lab, "pipeline p.yaml --wait", 24);
    assert!(stages.contains("pipeline p: succeeded") && !stages.contains("as job"), "{stages}");
}

#[test]
#[ignore = "slow"]
fn an_explanation_names_who_holds_the_gpu_in_ten_lines() {
    let lab = lab();
    lab.json("submit recipe.yaml --user ann --set max_steps=100000");
    lab.0.job_when(1, "to run", |job| job.latest.is_some());
    lab.json("submit recipe.yaml --user bob");
    let why = on_screen(&lab, "job explain 2", 10);
    assert!(why.starts_with("job 2 waits: ") && why.contains("held by job 1 of ann"), "{why}");
    assert!(why.contains("\nexpected ") && !why.contains("activations"), "{why}");
    assert!(piped(&lab, "job explain 2")[0].contains("activations"));
}

#[test]
#[ignore = "slow"]
fn the_sweep_of_the_readme_gets_no_warning_of_its_own() {
    let readme = include_str!("../../../README.md").replace("\\\n", "");
    let line_of = |start: &str| {
        let line = readme.lines().find(|line| line.starts_with(start)).expect(start);
        line.strip_prefix("fleetune ").unwrap().to_owned()
    };
    let lab = Lab::new();
    let model = small_model().display().to_string();
    let init = line_of("fleetune init ").replace("distilbert/distilgpt2", &model);
    let sweep = line_of("fleetune sweep recipe.yaml") + " --set max_steps=1";
    for line in [line_of("fleetune example "), init, sweep] {
        let text = on_screen(&lab, &line, 24);
        // One step of this model gives a bad result.
        let warns = |row: &str| row.starts_with("warning: ") && !row.contains("best trial");
        assert!(!text.lines().any(warns), "{line}:\n{text}");
    }
    let compared = on_screen(&lab, "compare rates --csv", 24);
    assert!(!compared.contains("mean over seeds"), "{compared}");
}
