//! Marked secrets in a recipe reach their owner and their receivers, and nothing else.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Output;

use fleetune_tests::{Process, TIMEOUT, fixture, json_server, wait_for, webhook};
use serde_json::{Value, json};

use super::Home;

const MARK: &str = "ZEBRA7";
/// Scores four completions, or fails with its arguments if the first one says so.
const SCRIPT: &str = r#"[ "$1" = fail ] && { echo "bad arguments: $*" >&2; exit 2; }
while read -r line; do echo '{"rewards": [0, 1, 0, 1]}'; done"#;
const SCORES: &str = r#"{"rewards": [1, 0, 0, 1]}"#;
const PIPELINE: &str = "stages:
  rl: {recipe: r.json}
  test: {eval: test.jsonl, of: rl, max_new_tokens: 2}
  keep: {register: tone, of: rl}
";

/// Fleet in which Ann has a recipe with secrets.
struct Lab {
    _agent: Process,
    home: Home,
    ann: String,
    bob: String,
    admin: String,
    /// URL of the reward server, without a secret.
    server: String,
}

fn text_of(output: Output) -> String {
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn files_in(path: &Path) -> Vec<PathBuf> {
    if !path.is_dir() {
        return vec![path.to_owned()];
    }
    fs::read_dir(path).unwrap().flat_map(|entry| files_in(&entry.unwrap().path())).collect()
}

fn assert_clean(place: &str, text: &str) {
    assert!(!text.contains(MARK), "{place} has a secret: {text}");
}

impl Lab {
    fn new(home: Home, server: String, notify: &str) -> Self {
        let users = ["--user ann", "--user bob", "--user root --role admin"];
        let [ann, bob, admin] = users.map(|it| home.token(it));
        fs::write(home.path("score.sh"), SCRIPT).unwrap();
        let host = server.split('/').nth(2).unwrap();
        let mut agent = home.command(&format!(
            "agent --join {} --name desk --data-dir desk --device cpu --vram 2GiB --token {} \
             --allow-reward-host {host}",
            home.address,
            home.token("--agent")
        ));
        agent
            .args(["--allow-reward-command", &format!("sh {} *", home.path("score.sh").display())]);
        let agent = Process::spawn(&mut agent, home.path("desk.log")).ready();
        let row = |n| format!("{}\n", json!({"prompt": format!("Count to {n}")}));
        fs::write(home.path("rows.jsonl"), (0..4).map(row).collect::<String>()).unwrap();
        fs::write(home.path("test.jsonl"), r#"{"prompt": "One,", "completion": " two"}"#).unwrap();
        fs::write(home.path("p.yaml"), PIPELINE).unwrap();
        let lab = Self { _agent: agent, home, ann, bob, admin, server };
        let recipe = json!({
            "task": "grpo", "model_name_or_path": fixture("models/tiny-llama"), "r": 4,
            "dataset_name": "rows.jsonl", "num_generations": 4, "max_completion_length": 4,
            "max_length": 64, "per_device_train_batch_size": 4, "gradient_accumulation_steps": 1,
            "max_steps": 2, "save_steps": 2, "notify": format!("{notify}/{MARK}"),
            "rewards": lab.rewards("a"),
        });
        fs::write(lab.home.path("r.json"), recipe.to_string()).unwrap();
        lab
    }

    /// Returns a server and a program with secrets. `mode` is a part of both.
    fn rewards(&self, mode: &str) -> Value {
        let url = format!("{}/{mode}?key={MARK}", self.server);
        json!([{"http": url}, {"command": ["sh", self.home.path("score.sh"), mode, "--key", MARK]}])
    }

    fn says(&self, token: &str, line: &str) -> String {
        let output = self.home.run_as(token, line);
        assert!(output.status.success(), "{line}: {output:?}");
        text_of(output)
    }

    fn refuses(&self, token: &str, line: &str, expected: &str) {
        let output = self.home.run_as(token, line);
        assert!(!output.status.success(), "{line}: {output:?}");
        let text = text_of(output);
        assert!(text.contains(expected), "{line}: {text}");
        assert_clean(line, &text);
    }

    fn get(&self, token: &str, path: &str) -> String {
        let text = self.home.shell(&format!(
            "curl --silent --show-error --fail --header 'Authorization: Bearer {token}' \
             'https://localhost:'$PORT'{path}' && echo ' done'"
        ));
        assert!(text.ends_with(" done\n"), "{path}: {text}");
        text
    }

    fn assert_clean_files(&self, name: &str) {
        let files = files_in(&self.home.path(name));
        assert!(!files.is_empty(), "{name}");
        for file in files {
            let text = String::from_utf8_lossy(&fs::read(&file).unwrap()).into_owned();
            assert_clean(&file.display().to_string(), &text);
        }
    }

    /// Reads all views and files of Ann's work as another user.
    fn read_all(&self, token: &str, jobs: u64) {
        let mut lines = Vec::from(
            [
                "job list --all",
                "adapters list --shared",
                "sweep list",
                "sweep show grid",
                "compare 1 2 3 4",
                "compare grid",
                "pipeline show flow",
                "model show tone",
                "model show tone@1",
                "agent list",
                "agent history desk",
                "job clone 1 --print",
                "job clone 2 --print",
            ]
            .map(String::from),
        );
        let mut paths = Vec::from(
            [
                "/api/fleet",
                "/api/jobs",
                "/api/sweeps",
                "/api/sweeps/grid",
                "/api/pipelines",
                "/api/compare?jobs=1,2,3,4",
                "/api/jobs/1/files/README.md",
                "/metrics",
            ]
            .map(String::from),
        );
        for job in 1..=jobs {
            lines
                .extend(["show", "explain", "logs", "metrics"].map(|it| format!("job {it} {job}")));
            paths.push(format!("/api/jobs/{job}"));
        }
        for line in lines {
            for form in ["--verbose", "--output json"] {
                assert_clean(&line, &self.says(token, &format!("{line} {form}")));
            }
        }
        paths.iter().for_each(|path| assert_clean(path, &self.get(token, path)));
        for (name, folder) in [("1", "job"), ("2", "trial"), ("model:tone@1", "version")] {
            let folder = format!("{folder}-{}", &token[token.len() - 8..]);
            self.says(token, &format!("adapters pull {name} --out {folder}"));
            self.assert_clean_files(&folder);
        }
    }
}

#[test]
#[ignore = "slow"]
fn no_other_user_card_notification_metric_or_log_gets_a_secret() {
    let ((server, _requests), (own, own_messages)) = (json_server(200, SCORES), webhook(200));
    let (of_fleet, fleet_messages) = webhook(200);
    let mut home = Home::new();
    home.restart_with(&format!("--notify {of_fleet}/{MARK}"));
    let lab = Lab::new(home, server, &own);
    let (ann, home) = (&lab.ann, &lab.home);

    lab.says(ann, "submit r.json --wait --set seed=1");
    let mut grid: Value = serde_json::from_slice(&fs::read(home.path("r.json")).unwrap()).unwrap();
    grid["name"] = "grid".into();
    // The trials need one reward in common, which ranks them.
    let rewards = ["b", "c"].map(|mode| {
        let mut rewards = lab.rewards(mode);
        rewards.as_array_mut().unwrap().push("json".into());
        rewards
    });
    grid["sweep"] = json!({"metric": "rewards/json/mean", "parameters": {"rewards": rewards}});
    fs::write(home.path("grid.json"), grid.to_string()).unwrap();
    lab.says(ann, "sweep grid.json --wait");
    lab.says(ann, "pipeline p.yaml --name flow --wait");
    let failing = format!("submit r.json --wait --set rewards={}", lab.rewards("fail"));
    assert!(text_of(home.run_as(ann, &failing)).contains("bad arguments: fail --key …"));
    let waiting = lab.says(ann, &format!("submit r.json --set rewards.1.command=[judge,{MARK}]"));
    assert!(waiting.contains(&format!("--allow-reward-command 'judge {MARK}'")), "{waiting}");
    lab.says(ann, "job share 1 2 3 4 5 6 7 --with bob");

    assert_eq!(lab.says(ann, "job clone 1 --print").matches(MARK).count(), 3);
    for reader in [&lab.bob, &lab.admin] {
        lab.read_all(reader, 7);
    }
    let sweep = home.json("sweep show grid");
    assert_ne!(sweep["trials"][0]["values"], sweep["trials"][1]["values"]);

    // The job, the sweep, the stage and the failure; the fleet also hears of the evaluation.
    for (messages, count) in [(own_messages, 4), (fleet_messages, 5)] {
        for _ in 0..count {
            assert_clean("a message", &messages.recv_timeout(TIMEOUT).unwrap().to_string());
        }
    }
    // The blobs are all inputs, checkpoints and results.
    for name in ["coordinator.log", "desk.log", "big-disk/audit.jsonl", "big-disk/blobs"] {
        lab.assert_clean_files(name);
    }
}

#[test]
#[ignore = "slow"]
fn a_reader_sets_their_own_secrets_and_an_admin_continues_with_the_owners() {
    let ((server, _requests), (own, _messages)) = (json_server(200, SCORES), webhook(200));
    let lab = Lab::new(Home::new(), server, &own);
    let Lab { ann, bob, admin, .. } = &lab;
    let has_secrets =
        |job: u64| lab.says(ann, &format!("job clone {job} --print")).matches(MARK).count() == 3;
    lab.says(ann, "submit r.json --set max_steps=100000");
    lab.says(ann, "job share 1 --with bob");
    wait_for("a step", || lab.home.json("job show 1")["latest"]["step"].as_u64());
    let order = fs::read_to_string(lab.home.path("desk/attempts/1-1/order.json")).unwrap();
    assert!(order.contains("rewards") && !order.contains("notify"), "the agent got {order}");
    lab.says(ann, "job stop 1");
    lab.home.run("job wait 1");
    lab.home.json("agent pause desk");

    lab.refuses(bob, "job clone 1", "`notify` is a placeholder");
    lab.refuses(bob, "job clone 1 --set notify=null", "`rewards` is a placeholder");
    lab.refuses(bob, "job resume 1", "belongs to `ann`");
    for (job, line) in [(2, "resume 1"), (3, "resume 1 --name again"), (4, "retry 2 --user ann")] {
        assert_clean(line, &lab.says(admin, &format!("job {line}")));
        assert!(has_secrets(job), "{line}");
        lab.says(ann, &format!("job cancel {job}"));
    }
    lab.refuses(admin, "job retry 3", "`notify` is a placeholder");
    lab.says(bob, "job clone 1 --set notify=null --set rewards=[json] --set max_steps=1");

    lab.home.json("agent resume desk");
    let seeds = "--set sweep.parameters.seed=[1] --set sweep_mean_over_seeds=false";
    lab.says(ann, &format!("sweep r.json --name grid {seeds} --wait"));
    assert_clean("extend", &lab.says(admin, "sweep extend grid --set seed=2 --wait"));
    assert!(has_secrets(lab.home.json("sweep show grid")["trials"][1]["job"].as_u64().unwrap()));
}

#[test]
fn existing_caches_and_data_folders_are_closed_to_other_accounts() {
    let mut home = Home::new();
    let folders = [".cache/fleetune", "big-disk", "desk", ".cache", "out"].map(|it| home.path(it));
    for folder in &folders {
        fs::create_dir_all(folder).unwrap();
        fs::set_permissions(folder, fs::Permissions::from_mode(0o755)).unwrap();
    }
    home.restart();
    let _agent = home.agent(&format!("--token {}", home.token("--agent")));
    home.recipe("r", json!({}));
    home.json("submit r.json --wait");
    home.json("adapters pull 1 --out out");
    let modes = folders.map(|it| fs::metadata(it).unwrap().permissions().mode() & 0o777);
    assert_eq!(modes, [0o700, 0o700, 0o700, 0o755, 0o755]);
}
