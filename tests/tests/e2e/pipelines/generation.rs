//! Answers to data sets: on this machine, as jobs, and as stages.

use std::fs;
use std::os::unix::fs::symlink;

use fleetune_tests::{Sandbox, demo_asset, wait_until};
use serde_json::{Value, json};

use super::stage;
use crate::PROGRAM;
use crate::small_model::small_model;

/// Reward whose scores depend on the request. At the row `gate`, it runs the file `fault` once.
const SCORE: &str = r#"cd "$(dirname "$0")"
while read -r line; do
    case $line in *'"gate"'*) if [ -e fault ]; then mv fault ran; . ./ran; fi;; esac
    n=$(printf %s "$line" | cksum | cut -d ' ' -f 1)
    echo "{\"rewards\": [$((n % 7)), 3, $((n / 7 % 7)), 3]}"
done"#;

const RECIPE: &str = "task: generate
model_name_or_path: demo
dataset_name: rows.csv
num_generations: 2
generation_batch_size: 4
keep: best
max_completion_length: 8
temperature: 2
save_steps: 2
";

/// Fleet of one agent, in a folder with two models and a recipe.
struct Fleet(Sandbox);

impl Fleet {
    fn new() -> Self {
        let mut fleet = Self(Sandbox::new(PROGRAM));
        let folder = fleet.0.folder().to_owned();
        symlink(demo_asset("model"), folder.join("demo")).unwrap();
        symlink(small_model(), folder.join("small")).unwrap();
        let script = folder.join("score.sh").display().to_string();
        fleet.write("score.sh", SCORE);
        fleet.write(
            "rows.csv",
            "id,prompt\n1,Who?\n2,How?\n3,Why?\n4,When?\ngate,What?\n6,Where?\n",
        );
        fleet.write(
            "best.yaml",
            &format!("{RECIPE}rewards: [{{command: [sh, {script}], timeout: 1h}}]"),
        );
        fleet.start_agent("one", &[]);
        fleet
    }

    /// Starts an agent that may run the reward.
    fn start_agent(&mut self, name: &str, flags: &[&str]) {
        let allowed = format!("sh {}", self.0.folder().join("score.sh").display());
        let common = ["--vram", "1GiB", "--allow-reward-command", &allowed];
        self.0.start_agent_with(name, &[&common[..], flags].concat(), &[]);
    }

    /// Writes `count` rows. Those at `gates` have the id `gate`.
    fn write_rows(&self, count: u32, gates: &[u32]) {
        let id = |row: u32| if gates.contains(&row) { "gate".to_owned() } else { row.to_string() };
        let rows = (0..count).map(|row| format!("{},Who is {row}?\n", id(row)));
        self.write("rows.csv", &format!("id,prompt\n{}", String::from_iter(rows)));
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.folder().join(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.folder().join(name)).expect(name)
    }

    #[track_caller]
    fn run(&self, line: &str) -> Value {
        let done =
            self.0.cli(&Vec::from_iter(["--output=json"].into_iter().chain(line.split(' '))));
        assert!(done.status.success(), "{line}: {done:?}");
        serde_json::from_slice(&done.stdout).expect(line)
    }

    /// Checks whether a command succeeds, and that it says `part`.
    #[track_caller]
    fn says(&self, line: &str, succeeds: bool, part: &str) {
        let done = self.0.cli(&Vec::from_iter(line.split(' ')));
        let text = String::from_utf8_lossy(&done.stderr) + String::from_utf8_lossy(&done.stdout);
        assert!(done.status.success() == succeeds && text.contains(part), "{line}: {text}");
    }

    fn rows_of(&self, job: &str) -> String {
        self.run(&format!("generate --job {job} --out fetched.jsonl --overwrite"));
        self.read("fetched.jsonl")
    }

    /// Submits job `id`, and waits until its reward hangs after four prompts.
    fn hang(&self, id: u64, line: &str) {
        self.write("fault", "exec sleep 3600");
        self.run(line);
        self.0.job_when(id, "to save four prompts", |job| job.checkpoint_step == Some(4));
        wait_until("the reward to hang", || !self.0.folder().join("fault").exists());
    }
}

#[test]
#[ignore = "slow"]
fn generated_rows_are_the_same_here_and_in_a_killed_or_stopped_job() {
    let fleet = Fleet::new();
    fleet.run("generate --recipe best.yaml --out whole.jsonl");
    let whole = fleet.read("whole.jsonl");
    assert_eq!(whole.lines().count(), 6);

    let local = "generate --recipe best.yaml --out out.jsonl";
    fleet.write("out.jsonl", "mine");
    fleet.write("fault", "echo nonsense");
    fleet.says(local, false, "nonsense");
    assert_eq!(fleet.read("out.jsonl"), "mine");
    fleet.says(&format!("{local} --seed 1"), false, "remove .out.jsonl.partial");
    fleet.says(&format!("{local} --set max_num_seqs=1"), true, "resuming after 4 of 6 prompts");
    assert_eq!([fleet.read("out.jsonl"), fleet.read(".earlier/1/out.jsonl")], [&whole, "mine"]);
    assert!(!fleet.0.folder().join(".out.jsonl.partial").exists());

    fleet.hang(1, "generate --recipe best.yaml --fleet");
    let first = fleet.rows_of("1");
    assert!(first.lines().eq(whole.lines().take(4)));
    fleet.says("generate demo --data job:1 --fleet", false, "only some of its rows");
    assert!(fleet.0.kill_trainer());
    assert_eq!(fleet.0.wait_job(1)["attempt"], 2);
    fleet.says("job logs 1", true, "resuming after 4 of 6 prompts");
    assert_eq!(fleet.rows_of("last"), whole);
    assert_eq!(fleet.0.show(1)["main_score"], "reward");
    assert_eq!(fleet.run("job metrics 1 --format json")[0]["loss"], 0.0);
    for format in ["tensorboard", "wandb"] {
        let run = fleet.run(&format!("job metrics 1 --format {format}"));
        let folder = fleet.0.folder().join(run["path"].as_str().unwrap());
        let file = fs::read_dir(folder).unwrap().flatten().find(|it| it.path().is_file());
        let bytes = fs::read(file.unwrap().path()).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        assert!(text.contains("train/reward"), "{format}");
        for name in ["train/loss", "train/grad_norm", "train/learning_rate"] {
            assert!(!text.contains(name), "{format}: {name}");
        }
    }

    fleet.hang(2, "job clone 1 --set max_num_seqs=3");
    fleet.run("job stop 2");
    assert_eq!(fleet.0.wait_job(2)["summary"]["rows"], 4);
    assert_eq!(fleet.rows_of("2"), first);
    fleet.run("job resume 2 --wait");
    assert_eq!(fleet.rows_of("3"), whole);

    let schema = json!({"type": "json_schema", "json_schema": {"schema": {"enum": ["up"], "uniqueItems": true}}});
    fleet.run(&format!(
        "generate demo --data rows.csv --fleet --out up.jsonl --set response_format={schema}"
    ));
    assert_eq!(fleet.read("up.jsonl").matches(r#""completion":"\"up\"""#).count(), 6);
    let mut strict = schema;
    strict["json_schema"]["strict"] = json!(true);
    for (line, why) in [
        ("generate job:1 Hi", "job 1 generates rows"),
        ("compare 1", "only training jobs"),
        ("merge 1 --fleet", "job 1 generates rows"),
        ("eval 1 --fleet --data rows.csv", "job 1 generates rows"),
        ("chat --fleet --base 1", "generate"),
        ("adapters pull last --out pulled", "fleetune submit"),
        ("generate demo --data job:1 --fleet", "would overwrite the column `completion`"),
        ("generate demo --data whole.jsonl --out whole.jsonl", "also reads that file"),
        (&format!("submit best.yaml --set response_format={strict}"), "cannot be enforced"),
        ("generate --recipe best.yaml --out -", "expected a regular file"),
        ("train best.yaml --out trained", "generate --recipe"),
    ] {
        fleet.says(line, false, why);
    }
}

#[test]
#[ignore = "slow"]
fn the_examples_of_distillation_and_rejection_sampling_train_on_generated_rows() {
    let fleet = Fleet::new();
    fleet.run("example --name distill");
    fleet
        .write("things.csv", "question\nWhat colour is snow?\nWhat is the capital of Italy?\nHi\n");
    fleet.write("things_test.csv", "question,pattern\nWhat colour is snow?,white\n");
    let set = "--set model_name_or_path=demo --set student:max_steps=2";
    let distill = format!("pipeline distill.yaml {set} --set student:model_name_or_path=small");
    fleet.says(
        &format!("{distill} --dry-run --set student:max_length=40"),
        true,
        "a generated row can have",
    );
    fleet.run(&format!("{distill} --dry-run --skip-check"));
    for (key, why) in [
        ("init_adapter=job:teacher", "has rows and no weights"),
        ("task=dpo", "chosen"),
        ("dataset_name=job:teacher#train[:2]", "passes on all its rows"),
    ] {
        fleet.says(&format!("{distill} --set student:{key}"), false, why);
    }
    assert_eq!(fleet.run(&format!("{distill} --wait"))["phase"], "succeeded");
    let student = fleet.0.show(2);
    assert_eq!(student["summary"]["rows"], 3);
    fleet.says("adapters card 2", true, "dataset_name: \"job:generate-1\"");

    // The same recipe outside its pipeline.
    let recipe = String::from_utf8(fleet.0.cli(&["job", "clone", "2", "--print"]).stdout).unwrap();
    assert!(recipe.contains("job:1"), "{recipe}");
    fleet.write("student.yaml", &recipe);
    let alone = fleet.run("submit student.yaml --wait");
    assert_eq!(alone["summary"]["loss_last"], student["summary"]["loss_last"]);
    fleet.says("submit student.yaml --set dataset_name=job:2", false, "has no rows");

    fleet.write("more.csv", "instruction,output\nHi,Hello\n");
    let mixed = r#"--set student:dataset_name=[more.csv,"job:teacher"] --set student:eval_dataset=job:teacher"#;
    let again = fleet.run(&format!("{distill} {mixed} --wait"));
    assert_eq!(stage(&again, "teacher")["phase"], "reused");
    assert_eq!(fleet.0.show(5)["summary"]["rows"], 4);

    let template = "--set student:prompt_template=Q:{{question}}";
    fleet.run(&format!("pipeline rejection.yaml {set} {template} --wait"));
    let kept = fleet.rows_of("last");
    assert!(kept.lines().all(|line| line.contains(r#""reward":1.0"#)), "{kept}");
    assert_eq!(fleet.0.show(8)["summary"]["rows"], kept.lines().count());

    // A result is asked as it was trained.
    let asked = "generate job:last --max-new-tokens 8";
    fleet.run(&format!("{asked} --data things.csv#train[2:] --fleet --out own.jsonl"));
    let row: Value = serde_json::from_str(&fleet.read("own.jsonl")).unwrap();
    assert_eq!(row["messages"][0]["content"], "Q:Hi");
    assert_eq!(row["completion"], fleet.run(&format!("{asked} --column question=Hi"))["answer"]);
    fleet.run("generate --job last --out own.csv");
    let table = fleet.read("own.csv");
    assert!(table.starts_with("\u{FEFF}question,") && table.contains("Q:Hi"), "{table}");
}

#[test]
#[ignore = "slow"]
fn a_stage_that_continues_a_version_leaves_its_prompts_out_of_generated_rows() {
    let fleet = Fleet::new();
    fleet.write("taught.csv", "prompt,completion\nWho?,Me\n");
    let keys = "model_name_or_path: demo, max_length: 64";
    fleet.write("first.yaml", &format!("{{{keys}, max_steps: 1, dataset_name: taught.csv}}"));
    fleet.run("submit first.yaml --wait");
    fleet.run("model register 1 tone");

    fleet.write("more.csv", "prompt,completion\nHi,Hello\n");
    let draw = format!("{keys}, task: generate, max_completion_length: 4, dataset_name: rows.csv");
    let tune = format!("{keys}, max_steps: 1, init_adapter: 'model:tone', dataset_name: more.csv");
    let stages = format!(
        "stages:
  rows: {{recipe: {{{draw}}}}}
  tuned: {{recipe: {{{tune}, eval_dataset: 'job:rows'}}}}"
    );
    fleet.write("stages.yaml", &stages);
    fleet.run("pipeline stages.yaml --dry-run");
    assert_eq!(fleet.run("pipeline stages.yaml --skip-check --wait")["phase"], "succeeded");
    fleet.says("job logs 3", true, "validation rows also occur in the training rows");
}

#[test]
fn an_adapter_answers_on_the_quantised_base_of_its_training() {
    let fleet = Fleet::new();
    fleet.write("taught.csv", "instruction,output\nHi,Hello\n");
    let keys = "model_name_or_path: demo, max_length: 64";
    // Greedy answers would be the same on both bases.
    let draw = format!("{keys}, task: generate, temperature: 4");
    let tune = format!("{keys}, max_steps: 1, load_in_4bit: true, bnb_4bit_quant_type: fp4");
    let stages = format!(
        "stages:
  tuned: {{recipe: {{{tune}, dataset_name: taught.csv}}}}
  rows: {{recipe: {{{draw}, dataset_name: rows.csv, init_adapter: 'job:tuned'}}}}"
    );
    fleet.write("stages.yaml", &stages);
    fleet.run("pipeline stages.yaml --wait");
    let answers = |model: &str, flags: &str| {
        let rows =
            "--data rows.csv --out own.jsonl --overwrite --temperature 4 --set max_length=64";
        fleet.run(&format!("generate {model} {rows}{flags}"));
        fleet.read("own.jsonl")
    };
    let local = |flags| answers("job:1", flags);
    let quantised = local(" --set load_in_4bit=true --set bnb_4bit_quant_type=fp4");
    assert_eq!(fleet.rows_of("2"), quantised);
    assert_eq!(local(""), quantised);
    assert_ne!(local(" --set load_in_4bit=false"), quantised);
    fleet.run("adapters pull 1 --out pulled");
    assert_eq!(answers("pulled", ""), quantised);

    // Stages take slices of the rows of a job that has ended.
    fleet.run("generate demo --data rows.csv --fleet --wait --set generation_batch_size=1");
    let shown = String::from_utf8(fleet.0.cli(&["job", "show", "last"]).stdout).unwrap();
    assert!(shown.contains("prompts") && !shown.contains("training loss"), "{shown}");
    let stages = format!(
        "stages:
  tuned: {{recipe: {{{tune}, dataset_name: 'job:3#train[:2]'}}}}
  score: {{eval: 'job:3#train[2:]', of: tuned, max_new_tokens: 2}}"
    );
    fleet.write("stages.yaml", &stages);
    assert_eq!(fleet.run("pipeline stages.yaml --wait")["phase"], "succeeded");
    assert_eq!(fleet.0.show(4)["summary"]["rows"], 2);

    // A note about the rows of a stage names the stage.
    fleet.write("rows.csv", "topic,prompt\nsea,Who?\nland,How?\n");
    let stages = format!(
        "stages:
  rows: {{recipe: {{{draw}, dataset_name: rows.csv}}}}
  tuned: {{recipe: {{{tune}, dataset_name: 'job:rows'}}}}"
    );
    fleet.write("stages.yaml", &stages);
    let notes = fleet.0.cli(&["pipeline", "stages.yaml", "--dry-run"]).stderr;
    let notes = String::from_utf8(notes).unwrap();
    assert!(notes.contains("`topic` (first seen in job:rows/rows-00000.jsonl"), "{notes}");
}

#[test]
#[ignore = "slow"]
fn a_job_on_idle_gpus_is_one_job_with_the_same_rows_after_a_loss_or_a_stop() {
    let mut fleet = Fleet::new();
    fleet.write_rows(30, &[4]);
    let alone = fleet.run("generate --recipe best.yaml --out whole.jsonl");
    let whole = fleet.read("whole.jsonl");
    // The first agent hangs in its second part, of four prompts.
    let hang = |fleet: &Fleet| {
        fleet.write("fault", "exec sleep 3600");
        fleet.run("generate --recipe best.yaml --fleet --set use_idle_gpus=true");
        let job = fleet.run("job show last")["id"].as_u64().unwrap();
        fleet.0.job_when(job, "to save a part", |job| job.checkpoint_step == Some(4));
        wait_until("the reward to hang", || !fleet.0.folder().join("fault").exists());
        job
    };

    let stopped = hang(&fleet);
    assert!(fleet.rows_of(&stopped.to_string()).lines().eq(whole.lines().take(4)));
    fleet.run(&format!("job stop {stopped}"));
    assert_eq!(fleet.0.wait_job(stopped)["summary"]["rows"], 4);
    fleet.write("other.csv", "id,prompt\n1,Who?\n");
    fleet.says(
        &format!("job resume {stopped} --set dataset_name=other.csv"),
        false,
        "cannot be resumed",
    );
    fleet.says("generate --recipe best.yaml --fleet --set first_part=1", false, "remove the key");
    fleet.run(&format!("job resume {stopped} --wait"));
    assert_eq!(fleet.rows_of("last"), whole);
    for line in ["resuming with the 4 prompts that job 1", "starting at prompt 5 of 30 (on `one`)"]
    {
        fleet.says("job logs last", true, line);
    }
    let [first, all] =
        [&stopped.to_string(), "last"].map(|it| fleet.run(&format!("job show {it}")));
    let of = |job: &serde_json::Value, key: &str| job["summary"][key].as_f64().unwrap();
    let timed = of(&all, "tokens_per_second") * of(&all, "seconds");
    assert_eq!(timed.round(), of(&all, "tokens") - of(&first, "tokens"));

    let job = hang(&fleet);
    fleet.start_agent("two", &[]);
    fleet.0.job_when(job, "to have rows of the other agent", |job| {
        job.checkpoint.as_ref().is_some_and(|it| it.file("part-00007.json").is_some())
    });
    assert_eq!(["phase", "status"].map(|key| fleet.0.show(job)[key].clone()), ["running"; 2]);
    assert_eq!(fleet.run(&format!("job explain {job}"))["placed_on"], "one");
    fleet.0.kill_coordinator();
    fleet.0.kill_agent("one");
    fleet.0.start_coordinator();
    let ended = fleet.0.wait_job(job);
    assert_eq!(fleet.rows_of(&job.to_string()), whole);
    for key in ["steps", "rows", "tokens", "results"] {
        assert_eq!(ended["summary"][key], alone["summary"][key], "{key}");
    }
    assert!(ended["summary"]["rewards"]["reward"].is_number(), "{ended:#}");
    assert_eq!(fleet.run("jobs").as_array().unwrap().len(), 3);
    for part in ["30 prompts", "(on `one`)", "(on `two`)"] {
        fleet.says(&format!("job logs {job}"), true, part);
    }
}

#[test]
#[ignore = "slow"]
fn the_log_of_a_job_on_idle_gpus_explains_a_returned_gpu_and_a_gap() {
    let mut fleet = Fleet::new();
    fleet.write_rows(100, &[4, 88]);
    fleet.hang(1, "generate --recipe best.yaml --fleet --set use_idle_gpus=true");

    // The second agent takes the later parts, and hangs at the second gate.
    fleet.write("fault", "exec sleep 3600");
    fleet.start_agent("two", &["--max-jobs-per-gpu", "1"]);
    fleet.0.job_when(1, "to have the part before that gate", |job| {
        job.checkpoint.as_ref().is_some_and(|it| it.file("part-00021.json").is_some())
    });
    fleet.says("job show 1", true, "one; 2 attempts on all agents");

    fleet.run("agent drain one");
    fleet.run("generate --recipe best.yaml --fleet");
    wait_until("the GPU to be asked back", || {
        let log = fleet.0.cli(&["job", "logs", "1"]).stdout;
        String::from_utf8_lossy(&log).contains("attempt 2 on `two` ends early")
    });
    fleet.run("job stop 1");
    assert_eq!(fleet.0.wait_job(1)["summary"]["rows"], 4);
    fleet.says("job logs 1", true, "cannot skip the missing prompt 5");

    // No agent is left, so this job has no row of its own.
    fleet.run("agent drain two");
    fleet.says("job resume 1", true, "continues job 1 with all its saved rows");
    let resumed = fleet.run("job show last")["id"].as_u64().unwrap();
    fleet.says(&format!("job stop {resumed}"), true, "continues from its checkpoint");
    assert_eq!(fleet.0.wait_job(resumed)["phase"], "cancelled");
    fleet.says(&format!("job logs {resumed}"), true, "without a row to keep");
}
