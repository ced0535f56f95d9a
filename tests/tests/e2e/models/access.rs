//! What the other users of a fleet can do with a model, and what they cannot.

use std::process::Stdio;
use std::{fs, iter};

use fleetune_proto::ErrorCode;
use fleetune_shared::ByteSize;
use fleetune_tests::{wait_until, webhook};
use serde_json::{Value, json};

use super::lab::{Lab, User, printed};
use super::{hashes_in, recipe};
use crate::small_model::small_model;

/// Word in all that stays private.
const PRIVATE: &str = "plover";

/// Lets all users register the same folder at once. Returns the number or the refusal of each.
fn register_at_once(users: &[&User], name: &str) -> Vec<Result<u64, String>> {
    let line = format!("model register {} {name} --json", small_model().display());
    let start = |user: &&User| {
        user.command(&line).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let outputs = Vec::from_iter(users.iter().map(start)).into_iter();
    let outcomes = outputs.map(|it| it.wait_with_output().unwrap()).map(|output| {
        let reply: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        reply["version"].as_u64().ok_or_else(|| printed(&output))
    });
    outcomes.collect()
}

#[test]
#[ignore = "slow"]
fn users_who_register_at_once_get_different_numbers_or_a_refusal() {
    let lab = Lab::new(1);
    let [ann, bob] = ["ann", "bob"].map(|name| lab.user(name));
    let outcomes = register_at_once(&[&ann, &bob, &ann, &bob], "base");
    let shown = ann.json("model show base");
    let owner = shown["owner"].as_str().unwrap();
    let mut numbers = Vec::new();
    for (user, outcome) in iter::zip(["ann", "bob", "ann", "bob"], outcomes) {
        match outcome {
            Ok(number) if user == owner => numbers.push(number),
            Err(why) if user != owner => assert!(why.contains("belongs to"), "{why}"),
            other => panic!("{user} got {other:?} for a model of {owner}"),
        }
    }
    let owner = if owner == "ann" { &ann } else { &bob };
    numbers.extend(register_at_once(&[owner, &lab.admin], "base").into_iter().map(Result::unwrap));
    numbers.sort_unstable();
    assert_eq!(numbers, [1, 2, 3, 4]);
}

#[test]
#[ignore = "slow"]
fn another_user_changes_nothing_and_reaches_no_private_file() {
    let lab = Lab::new(1);
    let _agent = lab.agent();
    let [ann, bob, vic] = ["ann", "bob", "vic --role viewer"].map(|name| lab.user(name));
    let (hook, _messages) = webhook(204);
    let keys = json!({
        "max_steps": 2, "predict_with_generate": true, "eval_max_new_tokens": 2,
        "notify": format!("{hook}/{PRIVATE}"),
    });
    recipe(&ann, "ship", &format!("A {PRIVATE}."), &keys);
    ann.json("submit ship.json --wait");
    ann.json("eval 1 --fleet --data ship.jsonl --max-new-tokens 2 --wait");
    ann.json("job share 1 --with bob");
    bob.refused("model register 1 taken", "belongs to `ann`");
    ann.json("job share 1 --with bob --undo");
    let told = ann.says("model register 1 tone --alias prod");
    assert!(told.contains("every user of the fleet can load"), "{told}");
    // A pulled folder has the sample answers and the hashes of the prompts.
    ann.json("adapters pull 1 --out pulled");
    ann.json("model register pulled tone");
    let own = hashes_in(&ann.path("pulled"));

    let before = bob.json("model show tone");
    for line in [
        "model register model:tone@1 tone",
        "model alias tone@2 prod",
        "model alias tone prod --remove",
        "model remove tone@2",
    ] {
        bob.refused(line, "belongs to `ann`");
        vic.refused(line, "has the role viewer");
    }
    assert_eq!(vic.json("model show tone"), before);
    for line in ["job show 1", "job logs 1", "job show 2", "adapters pull 1 --out job"] {
        bob.refused(line, "belongs to `ann`");
    }

    let (api, mut texts) = (bob.http(lab.address(0)), vec![before.to_string()]);
    let mut public = Vec::from_iter(hashes_in(&small_model()).into_values());
    for number in [1, 2] {
        let (version, folder) = (format!("model:tone@{number}"), format!("v{number}"));
        bob.json(&format!("adapters pull {version} --out {folder}"));
        texts.extend(["card", "show"].map(|it| bob.says(&format!("adapters {it} {version}"))));
        let pulled = hashes_in(&bob.path(&folder));
        for (name, hash) in pulled {
            let content = fs::read(bob.path(&folder).join(&name)).unwrap();
            texts.push(String::from_utf8_lossy(&content).into_owned());
            assert!(!name.ends_with(".jsonl"), "{name}");
            assert!(name != "trained_prompts.hashes" || hash != own[&name]);
            public.push(hash);
        }
        let (status, info) = api.get(&format!("/api/models/models/tone/revision/{number}"));
        assert_eq!(status, 200, "{info}");
        let listed = info["siblings"].as_array().unwrap().iter();
        let listed = Vec::from_iter(listed.map(|it| it["rfilename"].as_str().unwrap()));
        for name in own.keys() {
            let reply = api.fetch(&format!("/models/tone/resolve/{number}/{name}"));
            assert_eq!(reply.status(), if listed.contains(&&**name) { 200 } else { 404 }, "{name}");
            texts.push(String::from_utf8_lossy(&reply.bytes().unwrap()).into());
        }
        texts.push(info.to_string());
    }
    for path in ["/jobs/1/resolve/main/README.md", "/api/jobs/1/answers", "/api/jobs/2"] {
        assert_eq!(api.fetch(path).status(), 403, "{path}");
    }

    // Of all that the coordinator stores, Bob gets only the versions' files and their cards.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime.block_on(async { bob.client(lab.address(0)) });
    let mut denied = Vec::new();
    for hash in lab.blobs(0).into_iter().filter(|it| !public.contains(it)) {
        let stored = lab.data(0).join("blobs").join(&hash[..2]).join(&hash);
        let (bytes, path) = (ByteSize(fs::metadata(stored).unwrap().len()), bob.path(&hash));
        match runtime.block_on(client.download(hash.parse().unwrap(), bytes, &path, |_, _| {})) {
            Ok(_) => texts.push(fs::read_to_string(path).unwrap()),
            Err(error) if error.code == ErrorCode::Denied => denied.push(hash),
            Err(error) => panic!("{hash}: {error}"),
        }
    }
    let rows = blake3::hash(&fs::read(ann.path("ship.jsonl")).unwrap()).to_string();
    for private in [&rows, &own["eval_answers.jsonl"], &own["trained_prompts.hashes"]] {
        assert!(denied.contains(private), "{private} is not among {denied:?}");
    }
    // A job can read any file whose hash it names.
    let home = ann.path("").display().to_string();
    for word in denied.iter().map(String::as_str).chain([PRIVATE, &home]) {
        let found = texts.iter().find(|text| text.contains(word));
        assert!(found.is_none(), "`{word}` is in {found:?}");
    }

    lab.admin.json("model alias tone@2 prod");
    ann.json("model remove tone@1 --yes");
    for entry in [
        r#""who":"user ann","action":"register model","subject":"tone@1 as prod from job:1"#,
        r#""who":"user root","action":"set alias","subject":"tone@prod to version 2""#,
        r#""who":"user ann","action":"remove model","subject":"model:tone@1""#,
        r#""who":"user bob","action":"set alias""#,
    ] {
        let log = || fs::read_to_string(lab.data(0).join("audit.jsonl")).unwrap();
        wait_until(entry, || log().contains(entry));
    }
}

#[test]
#[ignore = "slow"]
fn names_and_notes_stay_text() {
    let lab = Lab::new(1);
    let ann = lab.user("ann");
    let folder = "<i>\u{1b}[2Jbase";
    std::os::unix::fs::symlink(small_model(), ann.path(folder)).unwrap();
    let register = |name: &str, note: &str| {
        ann.command("model register").args([folder, name, "--note", note]).output().unwrap()
    };
    for name in ["<b>x", "../x", "a\u{1b}[2Jb", "a\nb", "a@1"] {
        let text = printed(&register(name, "calm"));
        assert!(text.contains("is not the name of a model") && !text.contains('\u{1b}'), "{text}");
    }
    ann.refused("model alias base@1 <b>", "is not an alias");
    let markup = "<script>alert(1)</script> | **$(id)**";
    let outputs = [markup, "\u{1b}]0;title\u{7}\u{9b}2J\r\u{202e}"].map(|it| register("base", it));
    assert!(outputs[0].status.success(), "{}", printed(&outputs[0]));
    assert_eq!(ann.json("model show base@1")["versions"][0]["note"], markup);
    let tables = ["model show base", "model list"].map(|line| ann.says(line));
    assert!(tables[0].contains("<script>"), "{}", tables[0]);
    for text in outputs.iter().map(printed).chain(tables) {
        assert!(!text.contains(|it: char| it.is_control() && it != '\n'), "{text:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_name_keeps_its_owner_until_an_admin_transfers_it() {
    let lab = Lab::new(1);
    let [ann, bob, _vic] = ["ann", "bob", "vic --role viewer"].map(|name| lab.user(name));
    let register = format!("model register {} tone", small_model().display());
    ann.json(&register);
    ann.json("model remove tone");
    bob.refused(&register, "belongs to `ann`");
    ann.refused("model transfer tone bob", "requires the role admin");
    for user in ["vic", "nobody"] {
        lab.admin.refused(&format!("model transfer tone {user}"), "cannot own a model");
    }
    assert_eq!(lab.admin.json("model transfer tone bob")["owner"], "bob");
    ann.refused(&register, "belongs to `bob`");
    assert_eq!(bob.json(&register)["version"], 2);
}

#[test]
#[ignore = "slow"]
fn a_pipeline_that_could_not_register_its_result_is_refused_at_submission() {
    let lab = Lab::new(1);
    let _agent = lab.agent();
    let [ann, bob] = ["ann", "bob"].map(|name| lab.user(name));
    let aliases = String::from_iter((0..50).map(|day| format!(" --alias day-{day}")));
    bob.json(&format!("model register {} full{aliases}", small_model().display()));
    recipe(&ann, "ship", "A ship.", &json!({"max_steps": 2}));
    ann.json("submit ship.json --wait");
    ann.json("merge job:1 --fleet --wait");
    ann.json("job share 2 --with bob");
    for (keys, name, why) in [
        (json!({}), "full", "at most 50 aliases"),
        (json!({"model_name_or_path": "job:2"}), "tone", "ask `ann` to register job 2"),
    ] {
        recipe(&bob, "sea", "The sea.", &keys);
        let keep = json!({"register": name, "of": "sft", "alias": "prod"});
        let stages = json!({"sft": {"recipe": "sea.json"}, "keep": keep});
        bob.write("p.json", &json!({"name": "p", "stages": stages}).to_string());
        bob.refused("pipeline p.json", why);
    }
}
