//! Two versions of a sweep's winner, through load, removals and the loss of coordinators.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::{fs, thread};

use async_openai::types::chat::CreateChatCompletionResponse;
use fleetune_tests::{wait_for, wait_until};
use serde_json::{Value, json};

use super::lab::{Lab, User};
use super::{PROMPT, hashes_in, recipe};
use crate::serving::{Api, read};

const VERSIONS: [&str; 2] = ["model:tone@1", "model:tone@2"];
const CLIENTS: usize = 6;
const ALIAS_MOVES: usize = 10;

/// Returns the model that has answered, and its answer, as OpenAI's types read them.
fn ask(api: &Api, model: &str) -> (String, String) {
    let messages = [json!({"role": "user", "content": PROMPT})];
    let body = json!({"model": model, "messages": messages, "temperature": 0, "max_tokens": 8});
    let (status, reply) = read(api.send("/v1/chat/completions", &body));
    assert_eq!(status, 200, "{model}: {reply}");
    let mut reply: CreateChatCompletionResponse = serde_json::from_value(reply).unwrap();
    (reply.model, reply.choices.remove(0).message.content.unwrap())
}

/// All that a colleague gets of both versions.
#[derive(Debug, PartialEq)]
struct Seen {
    files: [BTreeMap<String, String>; 2],
    cards: [String; 2],
    answers: [(String, String); 2],
    shown: Value,
}

impl Seen {
    fn by(user: &User, lab: &Lab) -> Self {
        let user = lab.at_new_machine(user);
        let api = user.http(lab.address(lab.leader()));
        let files = [1, 2].map(|number| {
            user.json(&format!("adapters pull model:tone@{number} --out v{number}"));
            hashes_in(&user.path(&format!("v{number}")))
        });
        Self {
            files,
            cards: VERSIONS.map(|it| user.says(&format!("adapters card {it}"))),
            answers: VERSIONS.map(|it| ask(&api, it)),
            shown: user.json("model show tone"),
        }
    }
}

/// Moves `prod` back and forth while clients ask all coordinators for it.
fn move_alias_under_load(lab: &Lab, (owner, user): (&User, &User), answers: &[(String, String)]) {
    let apis = [0, 1, 2].map(|member| user.http(lab.address(member)));
    let (counts, is_over) = (Mutex::new([0; 2]), AtomicBool::new(false));
    thread::scope(|scope| {
        let client = |api| {
            while !is_over.load(Relaxed) {
                let reply = ask(api, "model:tone@prod");
                let version = answers.iter().position(|it| *it == reply);
                let version = version.unwrap_or_else(|| panic!("{reply:?} is of no version"));
                counts.lock().unwrap()[version] += 1;
            }
        };
        let clients = Vec::from_iter(
            apis.iter().cycle().take(CLIENTS).map(|it| scope.spawn(move || client(it))),
        );
        let moves = scope.spawn(|| {
            for version in [1, 0].into_iter().cycle().take(ALIAS_MOVES) {
                owner.json(&format!("model alias {} prod", VERSIONS[version]));
                for api in &apis {
                    assert_eq!(ask(api, "model:tone@prod"), answers[version], "the next request");
                }
            }
        });
        let moved = moves.join();
        is_over.store(true, Relaxed);
        assert!(clients.into_iter().all(|it| it.join().is_ok()) && moved.is_ok());
    });
    let counts = counts.into_inner().unwrap();
    eprintln!("answers of both versions during {ALIAS_MOVES} moves: {counts:?}");
    assert!(counts.iter().all(|count| *count > 0), "{counts:?}");
}

fn all_jobs(lab: &Lab) -> Vec<Value> {
    lab.admin.json("jobs --all").as_array().unwrap().clone()
}

fn cancel_servers(lab: &Lab) {
    let jobs = || all_jobs(lab);
    let is_unfinished = |job: &Value| job["ended"].is_null();
    for job in jobs().iter().filter(|job| is_unfinished(job)) {
        lab.admin.json(&format!("job cancel {}", job["id"]));
    }
    wait_until("all jobs to end", || !jobs().iter().any(is_unfinished));
}

/// Cancels the servers, and removes every job.
fn remove_all_jobs(lab: &Lab) {
    cancel_servers(lab);
    let jobs = || all_jobs(lab);
    let ids = Vec::from_iter(jobs().iter().map(|job| job["id"].to_string()));
    lab.admin.json(&format!("job remove --yes {}", ids.join(" ")));
    assert_eq!(jobs(), [(); 0].map(|()| Value::Null));
    lab.admin.json("coordinator gc");
}

/// Checks that a version merges to a model with its answer, and that a training continues it.
fn merge_and_continue(lab: &Lab, user: &User, name: &str, (version, answer): &(String, String)) {
    let merge = user.json(&format!("merge {name} --fleet --wait"));
    assert_eq!(merge["name"], format!("merge of {version}"), "{merge:#}");
    let line = format!("generate job:{} {PROMPT} --max-new-tokens 8", merge["id"]);
    assert_eq!(user.json(&line)["answer"], *answer);

    let keys = json!({
        "model_name_or_path": null, "init_adapter": name, "max_steps": 1, "learning_rate": 1e-6,
    });
    recipe(user, "further", answer, &keys);
    let job = user.json("submit further.json --wait");
    let text = job.to_string();
    assert!(text.contains(version) && !text.contains("@prod"), "{job:#}");
    assert_eq!(ask(&user.http(lab.address(0)), &format!("job:{}", job["id"])).1, *answer);
}

#[test]
#[ignore = "slow"]
fn what_is_being_served_outlasts_removals_retention_and_a_restart() {
    let mut lab = Lab::new(1);
    let (_agent, ann) = (lab.agent(), lab.user("ann"));
    recipe(&ann, "ship", "A ship.", &json!({"max_steps": 1}));
    for seed in 1..=2 {
        ann.json(&format!("submit ship.json --set seed={seed} --wait"));
        ann.json(&format!("model register {seed} tone"));
    }
    let api = ann.http(lab.address(0));
    let answers = ["job:1", VERSIONS[0]].map(|it| ask(&api, it));
    let removed = ann.json("adapters remove --ended-before 0s");
    assert_eq!(json!([removed["jobs"], removed["kept"][0]["jobs"]]), json!([[2], [1]]));
    assert_eq!(removed["kept"][0]["served"], true);
    ann.refused("model remove tone", "serving model:tone@1;");
    ann.json("model remove tone@2");

    for options in [None, Some("--keep-results 1s")] {
        if let Some(options) = options {
            lab.start(0, options);
            lab.leader();
            assert_eq!(ann.json("job show 1")["retention"]["kept_by"], "a server");
        }
        ann.refused("job remove 1", "serving job 1;");
        ann.refused("model remove tone@1", "serving model:tone@1;");
    }
    assert_eq!(["job:1", VERSIONS[0]].map(|it| ask(&api, it)), answers);
    assert_eq!(ann.json("job remove 1 --yes")["jobs"], json!([1]));
    assert_eq!(ann.json("model remove tone --yes")["versions"], json!([VERSIONS[0]]));
}

#[test]
#[ignore = "slow"]
fn two_versions_outlast_their_jobs_the_leader_and_the_fleet() {
    let mut lab = Lab::new(3);
    let agent = lab.agent();
    let [ann, bob, eve] = ["ann", "bob", "eve"].map(|name| lab.user(name));
    let sweep = json!({"sweep": {"parameters": {"learning_rate": [1e-12, 0.02]}}});
    recipe(&ann, "rates", "A ship.", &sweep);
    recipe(&ann, "sea", "The sea.", &json!({}));
    assert_eq!(ann.json("sweep rates.json --wait")["best"], 2);
    assert_eq!(ann.json("model register sweep:rates tone --alias prod")["job"], 2);
    ann.json("submit sea.json --wait");
    assert_eq!(ann.json("model register job:sea tone --note calmer")["version"], 2);
    ann.json("eval model:tone@prod --fleet --data rates.jsonl --max-new-tokens 2 --wait");
    let scored = wait_for("the scores", || {
        eve.json("model show tone@1")["versions"][0]["tests"].get(0).cloned()
    });
    assert!(scored["kept"] == true && scored["scores"]["loss"].is_f64(), "{scored:#}");

    let api = bob.http(lab.address(0));
    let answers = VERSIONS.map(|it| ask(&api, it));
    assert_ne!(answers[0].1, answers[1].1);
    move_alias_under_load(&lab, (&ann, &bob), &answers);
    let seen = Seen::by(&eve, &lab);
    assert_eq!(seen.answers, answers);
    assert_eq!(seen.shown["history"].as_array().unwrap().len(), 1 + ALIAS_MOVES);

    // A removal starts the clean-up at once.
    cancel_servers(&lab);
    (0..3).for_each(|member| lab.start(member, "--keep-results 1s"));
    lab.leader();
    ann.json("job remove 4");
    wait_until("the results to expire", || ann.json("adapters list") == json!([]));
    remove_all_jobs(&lab);
    let stored = lab.admin.json("coordinator du --by-user");
    assert_eq!(stored["kinds"], json!({"registered": stored["bytes"]}), "{stored:#}");

    // The next agent has no cache.
    drop(agent);
    lab.kill(lab.leader());
    lab.leader();
    let agent = lab.agent();
    assert_eq!(Seen::by(&eve, &lab), seen, "without the leader");

    remove_all_jobs(&lab);
    let mut restored = lab.restored_elsewhere();
    drop((agent, lab));
    let (lab, agent) = (&restored, restored.agent());
    assert_eq!(Seen::by(&eve, lab), seen, "from the backup");
    let [ann, eve] = [ann, eve].map(|user| lab.at_new_machine(&user));
    merge_and_continue(lab, &eve, "model:tone@prod", &answers[0]);
    merge_and_continue(lab, &eve, "model:tone", &answers[1]);

    remove_all_jobs(lab);
    drop(agent);
    ann.refused("model remove tone@1", "has the alias `prod`");
    for line in ["submit further.json", "merge model:tone@2 --fleet"] {
        let job = eve.json(line)["id"].clone();
        ann.refused("model remove tone@2", &format!("is used by job {job}"));
        eve.json(&format!("job cancel {job}"));
    }
    remove_all_jobs(lab);
    // A coordinator keeps the files of Eve's uploads for a while, unless it restarts.
    restored.start(0, "");
    let lab = &restored;
    lab.admin.json("coordinator gc");
    ann.json("model remove tone@2");
    eve.refused("adapters pull model:tone@2 --out v2", "was removed");
    ann.json("model alias tone prod --remove");
    // The fleet may have given more numbers after the backup.
    let copy = ann.json("model register model:tone@1 tone")["version"].as_u64().unwrap();
    assert!(copy > 3, "{copy}");
    assert_eq!(ann.json("model remove tone@1")["bytes_freed"], 0);
    ann.json("adapters pull model:tone --out v3");
    let weights = fs::read(ann.path("v3/adapter_model.safetensors")).unwrap();
    assert_eq!(blake3::hash(&weights).to_string(), seen.files[0]["adapter_model.safetensors"]);

    let stored = lab.admin.json("coordinator du --by-user");
    assert_eq!(ann.json("model remove tone")["bytes_freed"], stored["bytes"]);
    let base = crate::small_model::small_model();
    let of_base = hashes_in(&base);
    let files = Vec::from_iter(seen.files.iter().chain([&of_base]).flat_map(BTreeMap::values));
    wait_until("the files to go", || lab.blobs(0).iter().all(|it| !files.contains(&it)));
    let register = format!("model register {} tone", base.display());
    eve.refused(&register, "belongs to `ann`");
    assert_eq!(ann.json(&register)["version"], copy + 1);
}
