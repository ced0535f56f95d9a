//! Models, adapters and data sets of a hub in every command, and in a fleet that downloads for itself.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Output, Stdio};

use fleetune_test_support::{FakeHub, HUB_TOKEN, HubFault, HubFiles, hub_files};
use fleetune_tests::{Sandbox, command, demo_asset, unreachable_url};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::PROGRAM;
use crate::small_model::small_model;

const WEIGHTS: &str = "model.safetensors";

/// Returns JSON Lines with one row for each mark.
fn rows(marks: &str) -> Vec<u8> {
    let row = |mark| format!("{}\n", json!({"text": format!("row {mark} ends")}));
    marks.split(' ').map(row).collect::<String>().into_bytes()
}

fn data_files(files: &[(&str, &str)]) -> HubFiles {
    files.iter().map(|(name, marks)| ((*name).to_owned(), rows(marks))).collect()
}

/// Starts a hub with a small model as `lab/tiny` and `lab/gated`, and rows as `lab/talks`.
fn hub() -> FakeHub {
    let hub = FakeHub::start();
    for name in ["lab/tiny", "lab/gated"] {
        hub.put(name, &hub_files(&small_model()));
    }
    let files = [("train1.jsonl", "a b c"), ("train2.jsonl", "d e f"), ("test1.jsonl", "t a")];
    hub.put("datasets/lab/talks", &data_files(&files));
    hub
}

/// A user with a home folder and a hub.
pub(crate) struct User {
    pub(crate) hub: FakeHub,
    home: TempDir,
    variables: Vec<(&'static str, String)>,
}

impl User {
    pub(crate) fn new() -> Self {
        let hub = hub();
        let variables = vec![("HF_ENDPOINT", hub.url())];
        Self { hub, home: tempfile::tempdir().expect("a folder"), variables }
    }

    /// Sends the user's commands to a fleet.
    pub(crate) fn of(fleet: &Sandbox) -> Self {
        let mut user = Self::new();
        user.variables.push(("FLEETUNE_COORDINATOR", fleet.url()));
        user
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.home.path().join(name)).expect(name)
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.home.path().join(name);
        fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
        fs::write(path, content).expect("a file");
    }

    pub(crate) fn recipe(&self, model: &str, keys: &str) {
        self.write("recipe.yaml", format!("model_name_or_path: {model}\nmax_steps: 2\n{keys}\n"));
    }

    fn run(&self, line: &str) -> Output {
        let mut command = command(PROGRAM);
        // The user inherits no variable, such as a proxy or a token.
        let own: Vec<_> = command
            .get_envs()
            .filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned())))
            .collect();
        command.args(line.split(' ')).current_dir(self.home.path()).env_clear().envs(own);
        command.env("HOME", self.home.path()).env("USER", "ann").envs(self.variables.clone());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the program runs");
        // A command that fails early does not read its input.
        let _ = child.stdin.take().expect("a pipe").write_all(b"Hello\n");
        child.wait_with_output().expect("its output")
    }

    /// Returns all that a command prints, and checks how it ends.
    pub(crate) fn says(&self, line: &str, succeeds: bool) -> String {
        let output = self.run(line);
        let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
        assert_eq!(output.status.success(), succeeds, "{line}\n{text}");
        text
    }

    pub(crate) fn json(&self, line: &str) -> Value {
        let output = self.run(&format!("--output json {line}"));
        assert!(output.status.success(), "{line}\n{output:?}");
        serde_json::from_slice(&output.stdout).expect("JSON")
    }
}

#[test]
fn a_missing_coordinator_or_login_is_named_before_any_download() {
    let user = User::new();
    user.recipe("lab/tiny", "dataset_name: lab/talks\nsweep: {parameters: {r: [2, 4]}}");
    user.write("pipeline.yaml", "stages: {sft: {recipe: recipe.yaml}}");
    let plain = unreachable_url();
    let secured = plain.replace("http:", "https:");
    for (line, address, expected) in [
        ("submit recipe.yaml", &plain, "no coordinator answers"),
        ("sweep recipe.yaml", &secured, "there is no login"),
        ("pipeline pipeline.yaml", &secured, "there is no login"),
    ] {
        let text = user.says(&format!("{line} --coordinator {address}"), false);
        assert!(text.contains(expected), "{text}");
    }
    assert_eq!([WEIGHTS, "config.json", "train1.jsonl"].map(|it| user.hub.bytes_sent(it)), [0; 3]);
}

#[test]
#[ignore = "slow"]
fn checks_download_no_weights_of_a_whole_reward_model() {
    let user = User::new();
    let base = fleetune_tests::fixture("models/tiny-llama");
    let mut whole = hub_files(&base);
    let config = String::from_utf8_lossy(&whole["config.json"]);
    let config = config.replace("ForCausalLM", "ForSequenceClassification");
    whole.insert("config.json".into(), config.into());
    user.hub.put("lab/whole", &whole);
    user.hub.put("lab/adapter", &hub_files(&fleetune_tests::fixture("rl/reward_adapter")));
    user.write("rows.jsonl", "{\"prompt\": \"Count\"}\n".repeat(8));
    let estimate = |name: &str| {
        let keys = "task: grpo\ndataset_name: rows.jsonl\nmax_length: 64\nmax_completion_length: 4";
        user.recipe(&base.to_string_lossy(), &format!("{keys}\nrewards: [{{model: {name}}}]"));
        let estimate = user.json("estimate recipe.yaml");
        user.says("data check recipe.yaml", true);
        user.says("train recipe.yaml --preview 1", true);
        estimate["estimate"]["weights"].as_u64().unwrap_or_else(|| panic!("{estimate:#}"))
    };
    let with_whole = estimate("lab/whole");
    assert_eq!(user.hub.bytes_sent(WEIGHTS), 0);
    assert!(with_whole > estimate("lab/adapter"));
}

#[test]
#[ignore = "slow"]
fn a_model_on_the_hub_works_in_every_command() {
    let mut user = User::new();
    user.recipe("lab/tiny", "dataset_name: lab/talks\nsweep: {parameters: {r: [2, 4]}}");
    user.write("rows.jsonl", rows("a"));
    user.says("estimate recipe.yaml", true);
    user.write(
        "names.yaml",
        "model_name_or_path: lab/tiny\ndataset_name: rows.jsonl\nrank_pattern: {x: 2}",
    );
    assert!(user.says("data check names.yaml", true).contains("`x` in `rank_pattern`"));
    assert_eq!(user.hub.bytes_sent(WEIGHTS), 0);
    user.says("train recipe.yaml --out out", true);
    user.hub.put("lab/adapter", &hub_files(&user.home.path().join("out")));
    let size = hub_files(&small_model())[WEIGHTS].len();
    for line in [
        "generate lab/adapter --base lab/tiny --max-new-tokens 4 Hello",
        "chat lab/adapter --base lab/tiny --max-new-tokens 4",
        "eval base lab/adapter --base lab/tiny --data rows.jsonl",
        "merge lab/adapter --base lab/tiny --out merged",
        "adapters combine lab/adapter out --out combined",
        "adapters show lab/adapter",
        "init lab/adapter rows.jsonl --vram 8GB --out continued.yaml",
        "export lab/adapter --base lab/tiny --out adapter.gguf",
        "export lab/tiny --out tiny.gguf",
        "submit --dry-run recipe.yaml",
        "sweep --dry-run recipe.yaml",
    ] {
        user.says(line, true);
    }
    assert_eq!(user.hub.bytes_sent(WEIGHTS) - user.hub.bytes_sent("adapter_model"), size);
    let text = user.says("export out --base tiny.gguf --out ./tiny.gguf", false);
    assert!(text.contains("also reads that file"), "{text}");
    let gguf = fs::read(user.home.path().join("tiny.gguf")).expect("the export");
    user.hub.put("lab/quants", &HubFiles::from([("tiny.gguf".into(), gguf)]));
    user.says("generate lab/quants/tiny.gguf --max-new-tokens 4 Hello", true);

    let gated = "generate lab/gated --max-new-tokens 4 Hello";
    assert!(user.says(gated, false).contains("HF_TOKEN"));
    user.write(".cache/huggingface/token", HUB_TOKEN);
    user.says(gated, true);

    user.variables = vec![("HF_ENDPOINT", unreachable_url())];
    assert!(
        user.says("train recipe.yaml --out again", true).contains("using the downloaded files")
    );
    assert!(user.says("generate lab/other Hello", false).contains("is there a network?"));
}

#[test]
#[ignore = "slow"]
fn the_fleet_generates_with_an_adapter_of_the_hub() {
    let mut fleet = Sandbox::new(PROGRAM);
    fleet.start_agent("desk", "64MiB");
    let user = User::of(&fleet);
    user.recipe("lab/tiny", "dataset_name: lab/talks\nlearning_rate: 0.1");
    user.says("train recipe.yaml --out out", true);
    user.hub.put("lab/adapter", &hub_files(&user.home.path().join("out")));
    user.write("prompts.jsonl", "{\"prompt\": \"Count\"}\n");
    let [remote, local, base] = ["lab/adapter --fleet", "out", "lab/tiny"].map(|model| {
        let flags =
            "--data prompts.jsonl --out rows.jsonl --overwrite --max-new-tokens 8 --temperature 0";
        user.says(&format!("generate {model} {flags}"), true);
        user.read("rows.jsonl")
    });
    assert_eq!(remote, local);
    assert_ne!(remote, base);
}

#[test]
fn a_model_without_its_weights_is_never_trained_from_random_ones() {
    let mut user = User::new();
    user.recipe("lab/tiny", "dataset_name: lab/talks\nuse_peft: false");
    user.says("data check recipe.yaml", true);
    user.variables.push(("HF_HUB_OFFLINE", "1".into()));
    let text = user.says("train recipe.yaml --out out", false);
    assert!(text.contains("lab/tiny: model.safetensors is not downloaded"), "{text}");
    let commit = user.hub.put("lab/tiny", &hub_files(&small_model()));
    let snapshot = format!("~/.cache/huggingface/hub/models--lab--tiny/snapshots/{commit}");
    user.recipe(&snapshot, "dataset_name: lab/talks\nuse_peft: false");
    assert!(user.says("train recipe.yaml --out out", false).contains("weights are not downloaded"));
}

#[test]
fn a_proxy_is_chosen_by_the_scheme() {
    let mut user = User::new();
    let (hub, nobody) = (user.hub.url(), unreachable_url());
    let is_proxied =
        |user: &User| user.hub.requests().pop().expect("a request").path.starts_with("http://");
    user.variables = vec![("HF_ENDPOINT", hub.clone()), ("HTTPS_PROXY", nobody.clone())];
    user.says("estimate --model lab/tiny", true);
    assert!(!is_proxied(&user));
    let socks = nobody.replace("http", "socks5");
    user.variables.extend([("HTTP_PROXY", hub), ("ALL_PROXY", socks)]);
    user.says("estimate --model lab/tiny", true);
    assert!(is_proxied(&user));
    user.variables.push(("NO_PROXY", "localhost, 127.0.0.1".into()));
    user.says("estimate --model lab/tiny", true);
    assert!(!is_proxied(&user));
}

#[test]
#[ignore = "slow"]
fn splits_are_printed_sliced_and_kept_apart() {
    let user = User::new();
    user.recipe("lab/tiny", "dataset_name: lab/talks\ndataset_split: train[:2]");
    let text = user.says("data check recipe.yaml", true);
    assert!(
        text.contains("train[:2]: train1.jsonl; left out: test1.jsonl, train2.jsonl"),
        "{text}"
    );
    assert!(text.contains("2 rows"), "{text}");
    assert_eq!(user.hub.bytes_sent("train2"), 0);

    let mut failures = 2;
    user.hub.fail(move |request| {
        failures -= i32::from(request.path.contains("test1"));
        (request.path.contains("test1") && failures >= 0).then_some(HubFault::Status(502, ""))
    });
    user.recipe("lab/tiny", "dataset_name: lab/talks\neval_dataset: lab/talks");
    for line in ["train recipe.yaml --out out", "data check recipe.yaml"] {
        let text = user.says(line, true);
        assert!(text.contains("lab/talks, split test: test1.jsonl"), "{text}");
        assert!(text.contains("1 of 2 validation rows also occur in the training rows"), "{text}");
    }

    assert!(user.read("out/README.md").contains("load_best_model_at_end: false"));

    let nested = [("rl/train.jsonl", "a b"), ("rl/test.jsonl", "t"), ("sft/train.jsonl", "c d e")];
    user.hub.put("datasets/lab/nested", &data_files(&nested));
    for (path, rows) in [("rl", 2), ("sft/train.jsonl", 3), ("*/train*#train[1:]", 4)] {
        user.recipe("lab/tiny", &format!("dataset_name: hf://datasets/lab/nested@main/{path}"));
        assert_eq!(user.json("data check recipe.yaml")["stats"]["rows"], rows, "{path}");
    }

    user.hub.put("datasets/lab/plain", &data_files(&[("rows.jsonl", "a b c d")]));
    user.recipe("lab/tiny", "dataset_name: lab/plain\neval_dataset: lab/plain");
    assert!(user.says("data check recipe.yaml", false).contains("has no split for evaluation"));
    let apart = "dataset_name: ['lab/plain#train[:-1]', 'lab/talks#test[:1]']\n\
                 eval_dataset: lab/plain\neval_dataset_split: train[-1:]";
    user.recipe("lab/tiny@main", apart);
    let text = user.says("train recipe.yaml --out apart", true);
    assert!(text.contains("4 rows") && !text.contains("also occur"), "{text}");
    let config = fs::read(user.home.path().join("apart/adapter_config.json")).expect("a result");
    let config: Value = serde_json::from_slice(&config).expect("JSON");
    assert_eq!([&config["base_model_name_or_path"], &config["revision"]], ["lab/tiny", "main"]);

    let files = [("train_sft.jsonl", "a"), ("test_gen.jsonl", "b"), ("test_sft.jsonl", "c")];
    user.hub.put("datasets/lab/sft", &data_files(&files));
    user.recipe("lab/tiny", "dataset_name: lab/sft#train_sft\neval_dataset: lab/sft");
    assert!(user.says("data check recipe.yaml", true).contains("test_sft: test_sft.jsonl;"));
}

#[test]
fn an_imported_recipe_finds_its_files_from_another_folder() {
    let user = User::new();
    let sets = "datasets: [{path: rows.jsonl, type: completion, split: 'train[:2]'}]";
    user.write("theirs/config.yml", format!("base_model: lab/tiny\nadapter: lora\n{sets}"));
    user.write("theirs/rows.jsonl", rows("a b c"));
    let text = user.says("import theirs/config.yml --out theirs/config.yml", false);
    assert!(text.contains("also reads that file"), "{text}");
    user.says("import theirs/config.yml --out recipe.yaml", true);
    assert_eq!(user.json("data check recipe.yaml")["stats"]["rows"], 2);
}

#[test]
fn a_checkpoint_resumes_with_the_files_that_a_release_chose() {
    let user = User::new();
    user.write("set/data/train-00000-of-00001.jsonl", rows("a b c"));
    user.write("set/raw/train.jsonl", rows("d e"));
    let model = small_model().display().to_string();
    // The releases read the folder as this version reads the pattern.
    user.recipe(&model, "dataset_name: set/*/*\nsave_steps: 1");
    let whole = user.json("train recipe.yaml --out whole");
    user.recipe(&model, "dataset_name: set\nsave_steps: 1");
    let resumed = user.json("train recipe.yaml --out resumed --resume whole/checkpoint-1");
    assert_eq!(resumed["summary"]["loss_last"], whole["summary"]["loss_last"]);
    assert!(user.says("train recipe.yaml --out new", true).contains("3 rows"));
}

/// Returns whether any file below a folder contains a text.
fn holds(folder: &Path, text: &str) -> bool {
    fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path()).any(
        |path| match path.is_dir() {
            true => holds(&path, text),
            false => String::from_utf8_lossy(&fs::read(path).expect("a file")).contains(text),
        },
    )
}

#[test]
#[ignore = "slow"]
fn the_fleet_downloads_public_weights_once_and_only_from_its_own_hub() {
    let (mut user, own) = (User::new(), hub());
    let mut fleet = Sandbox::new(PROGRAM);
    user.variables.extend([("FLEETUNE_COORDINATOR", fleet.url()), ("HF_TOKEN", HUB_TOKEN.into())]);
    // A token in the coordinator's environment is none that its admin gave it.
    fleet.kill_coordinator();
    fleet.start_coordinator_with(&["--hub", &own.url()], &[("HF_TOKEN", HUB_TOKEN)]);
    fleet.start_agent("one", "8 GiB");
    let size = hub_files(&small_model())[WEIGHTS].len();
    let mut cuts = 1;
    own.fail(move |request| {
        let is_whole =
            request.is_get && request.path.starts_with("/cdn/") && request.range.is_none();
        cuts -= i32::from(is_whole);
        (is_whole && cuts >= 0).then_some(HubFault::Cut(1000))
    });
    user.recipe("lab/tiny", "dataset_name: lab/talks\nsweep: {parameters: {r: [2]}}");
    let fetched = user.json("submit recipe.yaml --wait");
    fleet.kill_coordinator();
    fleet.start_coordinator_with(&["--hub", &own.url()], &[("HF_TOKEN", HUB_TOKEN)]);
    user.write("pipeline.yaml", "stages: {sft: {recipe: recipe.yaml}, whole: {merge: sft}}");
    for line in ["submit recipe.yaml", "sweep recipe.yaml", "pipeline pipeline.yaml --wait"] {
        assert!(user.says(line, true).contains("the coordinator gets the weights of commit"));
    }
    // Each of two checks asks for one byte.
    assert_eq!((user.hub.bytes_sent(WEIGHTS), own.bytes_sent(WEIGHTS)), (0, size + 2));

    // The same job as with an upload.
    user.recipe(&small_model().display().to_string(), "dataset_name: lab/talks");
    let uploaded = user.json("submit recipe.yaml --wait");
    assert_eq!(fetched["inputs"], uploaded["inputs"]);

    let mut other = hub_files(&small_model());
    *other.get_mut(WEIGHTS).and_then(|bytes| bytes.last_mut()).expect("weights") ^= 1;
    for hub in [&user.hub, &own] {
        hub.put("lab/gated", &other);
    }
    user.recipe("lab/gated", "dataset_name: lab/talks");
    assert!(user.says("submit recipe.yaml --wait", true).contains("go through this machine"));
    assert_eq!(user.hub.bytes_sent(WEIGHTS), size);
    assert!(own.requests().iter().all(|request| request.token.is_none()));
    assert!(!holds(&fleet.folder().join("coordinator"), HUB_TOKEN));

    user.write("token", format!("{HUB_TOKEN}\n"));
    let token = user.home.path().join("token").display().to_string();
    fleet.kill_coordinator();
    fleet.start_coordinator_with(&["--hub", &own.url(), "--hub-token-file", &token], &[]);
    // The hub fails after the check, so the weights are uploaded after all.
    own.fail(|request| {
        (request.is_get && request.path.starts_with("/cdn/") && request.range.is_none())
            .then_some(HubFault::Damage)
    });
    let text = user.says("submit recipe.yaml", true);
    assert!(text.contains("the coordinator gets") && text.contains("size and hash"), "{text}");
    own.fail(|_| None);
    assert!(!user.says("submit recipe.yaml", true).contains("go through this machine"));
    assert!(!holds(&fleet.folder().join("coordinator"), HUB_TOKEN));
}

#[test]
#[ignore = "slow"]
fn the_coordinator_checks_weights_that_only_it_has() {
    let (mut user, own) = (User::new(), hub());
    let fleet = Sandbox::new(PROGRAM);
    user.variables.push(("FLEETUNE_COORDINATOR", fleet.url()));
    fleet.kill_coordinator();
    fleet.start_coordinator_with(&["--hub", &own.url()], &[]);
    let mut files = hub_files(&small_model());
    files.get_mut(WEIGHTS).expect("weights").pop();
    for hub in [&user.hub, &own] {
        hub.put("lab/cut", &files);
    }
    user.recipe("lab/cut", "dataset_name: lab/talks\nsweep: {parameters: {r: [2]}}");
    user.write("pipeline.yaml", "stages: {sft: {recipe: recipe.yaml}}");
    for line in ["submit recipe.yaml", "sweep recipe.yaml", "pipeline pipeline.yaml"] {
        let text = user.says(line, false);
        assert!(text.lines().any(|it| it.starts_with("error") && it.contains(WEIGHTS)), "{text}");
    }
    assert_eq!((user.hub.bytes_sent(WEIGHTS), user.json("jobs --all")), (0, json!([])));
}

#[test]
#[ignore = "slow"]
fn a_job_starts_from_the_result_of_another() {
    let mut fleet = Sandbox::new(PROGRAM);
    fleet.start_agent("one", "8 GiB");
    let submit = |name: &str, more: &str| {
        let text = format!(
            "model_name_or_path: {}\ndataset_name: {}\nmax_steps: 2\nmax_samples: 16\n{more}\n",
            small_model().display(),
            demo_asset("data.jsonl").display()
        );
        let path = fleet.folder().join(name);
        fs::write(&path, text).expect("a recipe");
        let job = fleet.submit(&path);
        let job = fleet.wait_job(job);
        assert_eq!(job["phase"], "succeeded", "{job}");
        job
    };
    let first = submit("first.yaml", "name: first");
    let second = submit("second.yaml", "init_adapter: job:last");
    let has_adapter = |input: &Value| input["role"] == "adapter";
    assert!(second["inputs"].as_array().expect("files").iter().any(has_adapter));

    let id = first["id"].to_string();
    let pulled = fleet.cli(&["adapters", "pull", &id, "--out", "pulled"]);
    assert!(pulled.status.success(), "{}", String::from_utf8_lossy(&pulled.stderr));
    let read = |name: &str| fs::read_to_string(fleet.folder().join("pulled").join(name));
    assert_eq!(read("metrics.jsonl").expect("metrics").lines().count(), 2);
    let report: Value =
        serde_json::from_str(&read("report.json").expect("a report")).expect("JSON");
    assert_eq!(report["steps"], 2);
}

#[test]
#[ignore = "slow"]
fn an_inherited_base_keeps_its_revision() {
    let mut fleet = Sandbox::new(PROGRAM);
    fleet.start_agent("one", "8 GiB");
    let user = User::of(&fleet);
    let commit = user.hub.put("lab/tiny", &hub_files(&small_model()));
    user.recipe("lab/tiny", "dataset_name: lab/talks");
    user.json("submit recipe.yaml --wait");
    user.json("model register 1 tone");
    for (id, parent) in [(2, "job:1"), (3, "model:tone@1")] {
        let recipe = format!("init_adapter: {parent}\ndataset_name: lab/talks\nmax_steps: 2\n");
        user.write("more.yaml", recipe);
        user.json("submit more.yaml");
        let provenance = &user.json(&format!("job show {id}"))["provenance"];
        assert_eq!(provenance["bases"], json!([{"name": "lab/tiny", "revision": commit}]));
        assert_eq!(provenance["parents"], json!([parent]));
    }
    for (id, origin) in [(4, "1"), (5, "model:tone@1")] {
        user.json(&format!("adapters pull {origin} --out pulled{id}"));
        let recipe = format!("init_adapter: pulled{id}\ndataset_name: lab/talks\nmax_steps: 2\n");
        user.write("more.yaml", recipe);
        user.json("submit more.yaml");
        let provenance = &user.json(&format!("job show {id}"))["provenance"];
        assert_eq!(provenance["bases"], json!([{"name": "lab/tiny", "revision": commit}]));
    }
    let found = user.json(&format!("job list --all --base lab/tiny@{commit}"));
    assert_eq!(found.as_array().expect("a list").len(), 5);
}
