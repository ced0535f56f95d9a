//! Logs of the releases replay to the states that the releases had, and today's entries replay
//! without today's rules.

use std::io::{BufRead, BufReader};

use crate::scenario::{Fleet, name, needs, with_whole_jobs};
use fleetune_scheduler::state::stored::{listed_sweep, replay, upgraded};
use fleetune_scheduler::state::{Command, Entry, Phase, Reply, Report, State, Submitted};
use fleetune_scheduler::sweep::details::ranked_sweep;
use fleetune_shared::stored::Release;
use fleetune_shared::{Attempt, JobId, JobSpec, PeakSource, RequestId, SweepPhase};
use serde_json::{Value, json};

/// Simulated run of a release: its entries, and its states with the number of entries before them.
struct StoredLog {
    entries: Vec<Vec<u8>>,
    states: Vec<(usize, Vec<u8>)>,
}

fn stored(commit: &str) -> StoredLog {
    let root = env!("CARGO_MANIFEST_DIR");
    let path = format!("{root}/../../tests/fixtures/releases/{commit}/log.jsonl.gz");
    let text = flate2::read::GzDecoder::new(std::fs::File::open(path).unwrap());
    let mut log = StoredLog { entries: Vec::new(), states: Vec::new() };
    for line in BufReader::new(text).lines() {
        let line: Value = serde_json::from_str(&line.unwrap()).unwrap();
        match line.get("entry") {
            Some(entry) => log.entries.push(entry.to_string().into()),
            None => log.states.push((log.entries.len(), line["state"].to_string().into())),
        }
    }
    log
}

/// Returns a state without the stored replies to retries, and without the fields that the release
/// did not have. Release 7ebb097 worded its own messages differently.
fn comparable(release: Release, state: &State) -> Value {
    let mut state = with_whole_jobs(state);
    for key in ["requests", "next_answer", "fenced"] {
        state[key].take();
    }
    if release == Release::First {
        for job in state["jobs"].as_object_mut().unwrap().values_mut() {
            job.pointer_mut("/failure/message").map(Value::take);
        }
        for agent in state["agents"].as_object_mut().unwrap().values_mut() {
            agent["joined_ms"].take();
        }
    }
    state
}

/// Sets a key to `null` in all nested objects that have it.
fn clear(value: &mut Value, key: &str) {
    for (name, inner) in value.as_object_mut().into_iter().flatten() {
        if name == key {
            inner.take();
        }
        clear(inner, key);
    }
}

/// Panics at the first difference, with its path.
fn assert_same(found: &Value, expected: &Value, path: &str) {
    if let (Value::Object(found), Value::Object(expected)) = (found, expected) {
        assert!(found.keys().eq(expected.keys()), "{path}: {found:?} != {expected:?}");
        for (key, inner) in found {
            assert_same(inner, &expected[key], &format!("{path}.{key}"));
        }
    }
    assert_eq!(found, expected, "{path}");
}

fn assert_replays(release: Release, commit: &str) -> State {
    let StoredLog { entries, states } = stored(commit);
    let empty = br#"{"jobs":{},"agents":{},"requests":{},"next_job":0,"next_answer":0}"#;
    let [(half, middle), (_, end)] = &states[..] else { panic!("two states") };
    let expected = replay(release, end, []).unwrap();
    for (snapshot, entries) in [(&empty[..], &entries[..]), (middle, &entries[*half..])] {
        let found = replay(release, snapshot, entries.iter().map(Vec::as_slice)).unwrap();
        assert_same(&comparable(release, &found), &comparable(release, &expected), commit);
    }
    // The run reaches every rule that decides.
    let text = json!(expected).to_string();
    for part in
        ["smaller_micro_batch", "more_checkpointing", "bigger_gpu", "nothing is left", "refused"]
    {
        assert!(text.contains(part), "{part}");
    }
    assert!(expected.jobs().any(|job| job.machine_failures == 5 && job.phase == Phase::Failed));
    assert!(!expected.corrections().is_empty());
    let mut kept: Value = serde_json::from_slice(end).unwrap();
    clear(&mut kept, "speeds");
    clear(&mut kept["jobs"], "ends_ms");
    clear(&mut kept["agents"], "speed");
    assert_numbers_kept(&kept, &with_whole_jobs(&expected));
    expected
}

/// Checks that decoding loses no value, as it would for a renamed optional field.
fn assert_numbers_kept(stored: &Value, decoded: &Value) {
    fn numbers(value: &Value) -> Vec<String> {
        match value {
            Value::Number(number) => vec![number.to_string()],
            Value::Array(items) => items.iter().flat_map(numbers).collect(),
            Value::Object(fields) => fields.values().flat_map(numbers).collect(),
            _ => Vec::new(),
        }
    }
    let (mut stored, mut decoded) = (numbers(stored), numbers(decoded));
    stored.sort();
    decoded.sort();
    let mut decoded = decoded.into_iter();
    for number in stored {
        assert!(decoded.any(|kept| kept == number), "{number} was lost");
    }
}

#[test]
#[ignore = "slow"]
fn log_of_7ebb097_replays_to_its_state() {
    let state = assert_replays(Release::First, "7ebb097");
    assert!(state.agents().all(|agent| agent.offer.max_jobs_per_gpu == Some(2)));
}

#[test]
#[ignore = "slow"]
fn log_of_1ada988_replays_to_its_state() {
    let state = assert_replays(Release::Second, "1ada988");
    assert!(state.sweeps().flat_map(|sweep| &sweep.trials).any(|trial| trial.job.is_none()));
    assert!(state.pipelines().count() > 0);
}

#[test]
fn an_unreadable_entry_is_named_and_never_skipped() {
    let snapshot = serde_json::to_vec(&State::default()).unwrap();
    let entries = [&br#"{"command":"clock","now_ms":1}"#[..], br#"{"command":"new"}"#];
    for release in [Release::First, Release::Second] {
        let error = replay(release, &snapshot, entries).unwrap_err().to_string();
        assert!(error.starts_with("command 2 after the snapshot cannot be read"), "{error}");
    }
}

/// Returns the entry of a leader whose rules `change` its decision.
fn decided_otherwise(state: &State, command: Command, change: impl FnOnce(&mut Value)) -> Entry {
    let mut entry = json!(state.decide(command));
    change(&mut entry);
    serde_json::from_value(entry).unwrap()
}

#[test]
fn the_logged_admission_counts_and_not_the_rule_of_this_version() {
    let mut fleet = Fleet::with(&[("a", 10.0)]);
    let (request, specs) = (RequestId("r".into()), vec![needs(20.0), needs(1.0)]);
    let submit = Command::Submit { request, specs, now_ms: 1_000 };
    let entry = decided_otherwise(&fleet.state, submit, |entry| {
        assert_eq!(entry["refusals"][0][0], 0);
        entry["refusals"][0][0] = 1.into();
    });
    let Ok(Reply::Submitted(outcomes)) = fleet.state.apply_entry(entry).reply else { panic!() };
    assert!(matches!(outcomes[..], [Submitted::Accepted(JobId(1)), Submitted::Refused(_)]));
    assert_eq!(fleet.job(JobId(1)).spec.to_spec(), needs(20.0));
}

#[test]
fn the_logged_retry_counts_and_not_the_rule_of_this_version() {
    let mut fleet = Fleet::with(&[("a", 10.0)]);
    let job = fleet.submit(needs(1.0));
    fleet.settle();
    let report = Report::OutOfMemory { message: String::new(), vram_bytes_peak: None };
    let command =
        Command::Report { agent: name("a"), job, attempt: Attempt(1), report, now_ms: 1_000 };
    let entry = decided_otherwise(&fleet.state, command, |entry| {
        let retry = &mut entry["consequences"]["oom_retry"];
        assert!(retry["try"].is_object(), "{retry}");
        *retry = json!({"refuse": "no"});
    });
    fleet.state.apply_entry(entry);
    assert_eq!(fleet.job(job).phase, Phase::Failed);
}

#[test]
fn an_attempt_from_before_a_restore_is_not_issued_again() {
    let mut fleet = Fleet::new();
    fleet.join("a", 10.0, &[(JobId(1), Attempt(2))]);
    let job = fleet.submit(needs(1.0));
    fleet.settle();
    assert_eq!((job, fleet.job(job).attempt), (JobId(1), Attempt(3)));
    assert!(crate::scenario::is_stale(&fleet.report(job, 2, "a", crate::scenario::finished())));
}

#[test]
fn jobs_with_only_the_name_of_a_sweep_are_ranked_by_their_loss() {
    let mut fleet = Fleet::with(&[("a", 10.0)]);
    let trial = || JobSpec { sweep: Some("old".into()), ..needs(1.0) };
    let jobs = [fleet.submit(trial()), fleet.submit(trial())];
    fleet.settle();
    for (job, loss) in jobs.into_iter().zip([2.0, 1.0]) {
        assert_eq!(listed_sweep(&fleet.state, "old").unwrap().phase, SweepPhase::Running);
        let mut report = crate::scenario::finished();
        if let Report::Finished { summary, .. } = &mut report {
            summary.loss_last = loss;
        }
        fleet.report(job, 1, "a", report);
    }
    let sweep = listed_sweep(&fleet.state, "old").unwrap();
    let sweep = ranked_sweep(&fleet.state, sweep);
    assert_eq!((sweep.phase, sweep.best().unwrap().job), (SweepPhase::Ended, Some(jobs[1])));
    assert!(listed_sweep(&fleet.state, "other").is_none());
}

#[test]
fn an_upgrade_forgets_only_the_corrections_from_the_driver() {
    let StoredLog { states, .. } = stored("1ada988");
    let state = replay(Release::Second, &states[1].1, []).unwrap();
    let sources = |state: &State| -> Vec<_> {
        state.corrections().kinds().iter().map(|kind| kind.source).collect()
    };
    let mut expected = sources(&state);
    assert!(expected.contains(&PeakSource::Driver) && expected.contains(&PeakSource::Trainer));
    expected.retain(|source| *source == PeakSource::Trainer);
    assert_eq!(sources(&upgraded(state)), expected);
}
