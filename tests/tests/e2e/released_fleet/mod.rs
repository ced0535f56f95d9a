//! A fleet of version 0.8.0 that has lost power: three coordinators with TLS, agents and a login.
//! `tests/fixtures/releases/make-fleet` has recorded it.

mod fleet;

use std::collections::BTreeSet;
use std::fs;

use fleetune_tests::wait_for_end;
use serde_json::Value;

use fleet::{Fleet, MEMBERS};

/// Checks that `found` has all values of `stored`. It may have further keys, and fractions may differ
/// by the relative `tolerance`.
#[track_caller]
fn assert_has(found: &Value, stored: &Value, tolerance: f64, at: &str) {
    match (found, stored) {
        (Value::Object(_), Value::Object(stored)) => {
            for (key, stored) in stored {
                assert_has(&found[key], stored, tolerance, &format!("{at}.{key}"));
            }
        }
        (Value::Array(found), Value::Array(stored)) if found.len() == stored.len() => {
            for (index, (found, stored)) in found.iter().zip(stored).enumerate() {
                assert_has(found, stored, tolerance, &format!("{at}[{index}]"));
            }
        }
        (Value::Number(found), Value::Number(stored)) if stored.is_f64() => {
            let (found, stored) = (found.as_f64().unwrap(), stored.as_f64().unwrap());
            assert!(
                (found - stored).abs() <= tolerance * stored.abs(),
                "{at}: {found}, was {stored}"
            );
        }
        _ => assert_eq!(found, stored, "{at}"),
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().unwrap()
}

/// Checks the members, the list of jobs and each recorded answer. Returns the job of the submission
/// that no majority had, if the fleet has it.
fn assert_whole(fleet: &Fleet) -> Option<Value> {
    let (view, stored) = (fleet.json("ada", "coordinator members"), &fleet.expected["members"]);
    let ids = |view: &Value| {
        BTreeSet::from_iter(items(&view["members"]).iter().map(|it| it["id"].to_string()))
    };
    assert_eq!((&view["cluster"], ids(&view)), (&stored["cluster"], ids(stored)));

    let mut jobs = fleet.json("ada", "job list --all");
    let has_tail = jobs[0]["name"] == "uncommitted";
    let tail = has_tail.then(|| jobs.as_array_mut().unwrap().remove(0));
    assert_has(&jobs, &fleet.expected["jobs"], 0.0, "job list");
    for answer in items(&fleet.expected["answers"]) {
        let [user, line] = ["user", "command"].map(|key| answer[key].as_str().unwrap());
        assert_has(&fleet.json(user, line), &answer["output"], 0.0, &format!("{user}: {line}: "));
    }
    tail
}

/// Starts two coordinators, whose election decides about the uncommitted entry, and then the last.
/// Checks the fleet under each leader, and after a further loss of power.
fn assert_whole_under_each_leader(order: [&str; 3], keeps_tail: bool) -> Fleet {
    let mut fleet = Fleet::at_free_ports();
    fleet.start(&order[..2]);
    fleet.json("ada", "job list");
    fleet.start(&order[2..]);
    for member in MEMBERS {
        fleet.elect(member);
        assert_eq!(assert_whole(&fleet).is_some(), keeps_tail, "under {member}");
    }
    fleet.cut_power();
    fleet.start(&MEMBERS);
    assert_eq!(assert_whole(&fleet).is_some(), keeps_tail, "after a restart");
    fleet
}

#[test]
#[ignore = "slow"]
fn the_old_leader_commits_its_last_entry_on_every_member() {
    // The second member cannot win, because its log is shorter.
    let fleet = assert_whole_under_each_leader(["first", "second", "third"], true);
    let last = fleet.job("acknowledged");
    let job = fleet.json("ann", &format!("job show {}", last + 1));
    assert!(
        job["phase"] == "queued" && job["user"] == "ann" && job["recipe"]["seed"] == 6,
        "{job}"
    );
    assert_eq!(fleet.json("ann", "job clone 1")["id"], last + 2);
}

#[test]
#[ignore = "slow"]
fn a_majority_without_the_last_entry_drops_it_on_every_member() {
    let fleet = assert_whole_under_each_leader(["second", "third", "first"], false);
    assert_eq!(fleet.json("ann", "job clone 1")["id"], fleet.job("acknowledged") + 1);
}

/// Returns the fleet under the leader `member`.
fn led_by(member: &str) -> Fleet {
    let mut fleet = Fleet::at_free_ports();
    fleet.start(&MEMBERS);
    fleet.elect(member);
    fleet
}

/// Runs `check` under a leader that has read the work from log entries, and under one that has read
/// it from a snapshot.
fn from_log_and_snapshot(check: fn(Fleet)) {
    for member in ["second", "third"] {
        eprintln!("under the leader {member}");
        check(led_by(member));
    }
}

#[test]
fn results_and_saves_keep_their_bytes() {
    let fleet = led_by("second");
    assert_whole(&fleet);
    let mut pulled = 0;
    for answer in items(&fleet.expected["answers"]) {
        let job = &answer["output"];
        let result = job["artifact"].is_object().then(|| (job["id"].to_string(), &job["artifact"]));
        let saves = job["saves"].as_array().into_iter().flatten();
        let saves =
            saves.map(|save| (save["path"].as_str().unwrap().to_owned(), &save["artifact"]));
        for (name, artifact) in result.into_iter().chain(saves) {
            pulled += 1;
            let user = answer["user"].as_str().unwrap();
            fleet.json(user, &format!("adapters pull {name} --out pulled-{pulled}"));
            let is_main = |file: &&Value| {
                file["name"] == "adapter_model.safetensors" || file["name"] == "answers.jsonl"
            };
            let file = items(&artifact["files"]).iter().find(is_main).unwrap();
            let path = format!("pulled-{pulled}/{}", file["name"].as_str().unwrap());
            let bytes = fs::read(fleet.folder().join(path)).unwrap();
            assert_eq!(blake3::hash(&bytes).to_hex().as_str(), file["blob"], "{name}");
        }
    }
    assert_eq!(pulled, 14);
}

#[test]
#[ignore = "slow"]
fn users_keep_their_roles_shares_and_revocations() {
    from_log_and_snapshot(|fleet| {
        for (user, line) in [
            ("eve", "job list"),
            ("replaced", "job list"),
            ("vic", "job clone 1"),
            ("bob", "job show 2"),
            ("bob", "job remove 1"),
            ("bob", "token create --agent"),
            ("ann", "token create --agent"),
        ] {
            let output = fleet.run(user, line);
            let reply: Value = serde_json::from_slice(&output.stdout).unwrap();
            assert_eq!(reply["error"]["code"], "denied", "{user}: {line}: {reply}");
        }
        for reader in ["bob", "vic"] {
            assert_eq!(fleet.json(reader, "job show 1")["private"], false);
        }
        // The revocation has ended Eve's share and her role.
        fleet.json("ada", "token create --user eve");
        let users = fleet.json("ada", "token list");
        let eve = items(&users["users"]).iter().find(|it| it["name"] == "eve").unwrap();
        assert_eq!(eve["role"], "submitter");
        assert_eq!(fleet.json("ann", "job show 1")["readers"], serde_json::json!(["bob", "vic"]));
    });
}

#[test]
#[ignore = "slow"]
fn agents_keep_their_admissions_and_join_tokens_their_uses() {
    from_log_and_snapshot(|mut fleet| {
        let with = |fleet: &Fleet, token| format!("--vram 1GiB --token {}", fleet.token(token));
        fleet.start_agent("rack", "--vram 1GiB");
        fleet.start_agent("new", &with(&fleet, "one use left"));
        for (name, options, why) in [
            ("gone", "--vram 1GiB".to_owned(), "revoked"),
            ("other", with(&fleet, "one use left"), "used"),
            ("other", with(&fleet, "token of desk"), "`desk`"),
            ("other", with(&fleet, "expired"), "expired"),
        ] {
            let mut agent = fleet.spawn_agent(name, &options);
            assert!(!agent.wait().success() && agent.output().contains(why), "{}", agent.output());
        }
        let agents = fleet.json("ada", "agent list");
        let connected = items(&agents).iter().filter(|it| it["connected"] == true);
        assert_eq!(Vec::from_iter(connected.map(|it| &it["name"])), ["new", "rack"]);
    });
}

/// Lets the stored agents end the unfinished work, and compares it with that of the release.
fn assert_work_ends_as_with_the_release(fleet: &mut Fleet) {
    for agent in ["desk", "rack"] {
        fleet.start_agent(agent, "--vram 1GiB");
    }
    fleet.json("bob", "sweep resume search");
    let outcome = &fleet.expected["outcome"];
    for (name, stored) in outcome["jobs"].as_object().unwrap() {
        fleet.json("ada", &format!("job wait {} --timeout 15m", stored["id"]));
        let job = fleet.json("ada", &format!("job show {}", stored["id"]));
        for key in ["phase", "steps", "losses", "results"] {
            assert_has(&job[key], &stored[key], 1e-4, &format!("{name}.{key}"));
        }
        // Other processors round differently.
        if cfg!(target_arch = "x86_64") && job["kind"] == "train" {
            let weights = |job: &Value| {
                let mut files = items(&job["artifact"]["files"]).iter();
                files.find(|it| it["name"] == "adapter_model.safetensors").unwrap()["blob"].clone()
            };
            assert_eq!(weights(&job), weights(stored), "{name}");
        }
    }
    let half = fleet.job("half-trained");
    let log = fleet.json("ann", &format!("job logs {half}")).to_string();
    assert!(log.contains("resuming from the checkpoint"), "{log}");
    assert_eq!(
        fleet.json("ann", &format!("job show {half}"))["oom_retry"]["change"]["micro_batch"],
        4
    );

    fleet.json("bob", "sweep wait search --timeout 15m");
    assert_has(&fleet.json("bob", "sweep show search"), &outcome["search"], 1e-4, "search");
}

#[test]
#[ignore = "slow"]
fn unfinished_work_ends_as_with_the_release() {
    from_log_and_snapshot(|mut fleet| assert_work_ends_as_with_the_release(&mut fleet));
}

#[test]
#[ignore = "slow"]
fn a_move_continues_and_an_autoscaler_stays_announced() {
    from_log_and_snapshot(|mut fleet| {
        let reason = fleet.json("ann", &format!("job explain {}", fleet.job("for-cluster")));
        assert!(reason.to_string().contains("the autoscaler `north` of bob"), "{reason:#}");

        let job = fleet.job("moving");
        fleet.start_agent("small", "--vram 256MiB --label pair");
        wait_for_end("the move", || {
            let job = fleet.json("bob", &format!("job show {job}"));
            (job["agent"] == "small" && job["phase"] == "running").then_some(())
        });
        let reason = fleet.json("bob", &format!("job explain {job}"));
        let waiting = fleet.job("needs-large");
        let cause = format!("from `large` to `small` to leave the larger GPU to job {waiting}");
        assert!(reason.to_string().contains(&cause), "{reason:#}");
    });
}

/// The other tests give the fleet new addresses, and its agents renew their expired certificates.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs iproute2, faketime, and root or user namespaces"]
fn stored_addresses_and_certificates_work_unchanged() {
    use fleetune_tests::network::{in_namespaces, shell};

    in_namespaces(|_| {
        shell("ip link set lo up");
        let mut fleet = Fleet::as_recorded();
        let certificate = |fleet: &Fleet| {
            let stored = fs::read(fleet.folder().join("desk/fleet.json")).unwrap();
            serde_json::from_slice::<Value>(&stored).unwrap()["chain"].as_str().unwrap().to_owned()
        };
        let stored = certificate(&fleet);
        fleet.start(&MEMBERS);
        assert_whole(&fleet);
        assert_work_ends_as_with_the_release(&mut fleet);
        assert_eq!(certificate(&fleet), stored, "the agent had to renew its certificate");
    });
}
