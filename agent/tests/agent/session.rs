//! Tests of an agent with a coordinator: reports, stored files and recovery after faults.

mod rewards;
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod tools;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

use crate::fleet::{Agent, Fleet, artifact, job, until};
use fleetune_agent::ShareSettings;
use fleetune_proto::client::{Client, ErrorCode};
use fleetune_proto::convert::json::to_json;
use fleetune_proto::v1::agent_message::Message as Up;
use fleetune_proto::v1::report::Change;
use fleetune_proto::v1::{FailureKind, StopReason};
use fleetune_shared::{ArtifactFile, BlobHash, ByteSize, Input, InputRole, JobSpec, Recipe, Work};
use tonic::Status;

fn folder() -> tempfile::TempDir {
    tempfile::tempdir().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_is_fetched_trained_and_delivered() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let agent = Agent::join(
        &fleet,
        folder.path(),
        "[ $1 = trainer ] && grep -q '\"kind\": \"train\"' $2 || exit 9
        grep -q '\"memory_bytes_limit\": 1073741824' $2 || exit 9
        grep -q llama model/config.json && grep -q prompt data/a.jsonl || exit 9
        echo careful >&2; started; step 1; checkpoint 5; finished",
    );
    let hello = fleet.hello().await;
    assert_eq!((hello.name.as_str(), hello.key.len(), hello.active.len()), ("bench-1", 36, 0));
    let gpu = hello.offer.unwrap().gpu.unwrap();
    assert_eq!((gpu.name.as_str(), gpu.vram_bytes_total), ("RTX 3080", 10 << 30));

    fleet.start_job(7, 1, job(&fleet), None);
    let (mut log, mut losses, mut checkpoints) = (Vec::new(), Vec::new(), Vec::new());
    let finished = fleet
        .next("finish", |message| match message {
            Up::Log(line) => {
                assert_eq!((line.job, line.attempt), (7, 1));
                log.push(line.text);
                None
            }
            Up::Metrics(metrics) => {
                losses.push(metrics.metrics.unwrap().loss);
                None
            }
            Up::Report(report) => match report.change.unwrap() {
                Change::Checkpoint(checkpoint) => {
                    checkpoints.push(checkpoint);
                    None
                }
                Change::Finished(finished) => Some(finished),
                Change::Started(_) => None,
                other => panic!("{other:?}"),
            },
            _ => None,
        })
        .await;
    assert_eq!(log.iter().filter(|line| *line == "careful").count(), 1, "{log:?}");
    assert_eq!(losses, [1.5]);
    if let [checkpoint] = &checkpoints[..] {
        assert_eq!(fleet.read(checkpoint, "state"), "state 5\n");
    }
    let adapter = finished.artifact.unwrap();
    let names: Vec<_> = adapter.files.iter().map(|file| file.name.as_str()).collect();
    assert_eq!(names, ["adapter_config.json", "adapter_model.safetensors"]);
    assert_eq!(fleet.read(&adapter, "adapter_model.safetensors"), "weights\n");
    assert_eq!(finished.summary.unwrap().steps, 9);
    // Heartbeats do not wait behind uploads.
    let [session, uploads] = fleet.connections().map(Option::unwrap);
    assert_ne!(session, uploads);
    until("the attempt's folder is gone", || !agent.attempt("7-1").exists()).await;
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn job_resumes_from_its_checkpoint_with_cached_inputs() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let trainer = "grep -q '\"resume_from\": \".*/checkpoint\"' $2 || finished
        grep -q 'state 4' checkpoint/state || failed input 'no checkpoint'
        finished";
    let agent = Agent::join(&fleet, folder.path(), trainer);
    fleet.hello().await;
    let spec = job(&fleet);
    fleet.start_job(1, 1, spec.clone(), None);
    assert!(matches!(fleet.report().await.1, Change::Finished(_)));
    for input in &spec.inputs {
        fleet.corrupt(input.file.blob);
    }
    fleet.start_job(1, 2, spec, Some(artifact(&fleet, "state", "state 4")));
    assert!(matches!(fleet.report().await.1, Change::Finished(_)));
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_paused_here_downloads_only_the_files_that_differ() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let trainer = r#"if [ -d checkpoint ]; then
            cat checkpoint/moments checkpoint/state > out/resumed; finished; exit
        fi
        mkdir out/checkpoint-4; cd out/checkpoint-4; echo moments > moments; echo here > state
        echo '{"event":"paused","folder":"checkpoint-4","summary":{"steps":4}}'"#;
    let agent = Agent::join(&fleet, folder.path(), trainer);
    fleet.hello().await;
    fleet.start_job(1, 1, job(&fleet), None);
    let Change::Finished(paused) = fleet.report().await.1 else { panic!() };
    let mut checkpoint = paused.artifact.unwrap();
    checkpoint.files[1] = artifact(&fleet, "state", "away\n").files.remove(0);
    fleet.start_job(1, 2, job(&fleet), Some(checkpoint));
    let Change::Finished(finished) = fleet.report().await.1 else { panic!() };
    assert_eq!(fleet.read(&finished.artifact.unwrap(), "resumed"), "moments\naway\n");
    let given = ["moments\n", "away\n"].map(|text| fleet.given(fleet.store(text.as_bytes())));
    assert_eq!(given, [0, 5]);
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_cached_blob_is_refetched_and_corrupt_download_is_refused() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let trainer = "grep -q llama model/config.json && finished";
    let agent = Agent::join(&fleet, folder.path(), trainer);
    fleet.hello().await;
    let spec = job(&fleet);
    let blob = spec.inputs[0].file.blob.to_string();
    let kept = agent.data_dir.join("blobs").join(&blob[..2]).join(&blob);
    fs::create_dir_all(kept.parent().unwrap()).unwrap();
    // The blob is damaged before the first job that reads it, and again between two jobs.
    for attempt in 1..=2 {
        let _ = fs::remove_file(&kept);
        fs::write(&kept, "rotten").unwrap();
        fleet.start_job(1, attempt, spec.clone(), None);
        assert!(matches!(fleet.report().await.1, Change::Finished(_)));
    }

    let mut other = spec;
    other.inputs = vec![Input { role: InputRole::Model, ..other.inputs[0].clone() }];
    other.inputs[0].file.blob = fleet.store(b"something else");
    other.inputs[0].file.bytes = fleetune_shared::ByteSize(14);
    fleet.corrupt(other.inputs[0].file.blob);
    fleet.start_job(2, 1, other, None);
    let Change::Failed(failed) = fleet.report().await.1 else { panic!() };
    assert_eq!(failed.kind(), FailureKind::Machine);
    assert!(failed.message.contains("config.json"), "{}", failed.message);
    agent.shut_down().await.unwrap();
}

/// Returns a model file that is large enough to be reported to the coordinator.
fn weights(fleet: &Fleet) -> Input {
    let bytes: Vec<u8> = (0..17_u32 << 20).map(|i| (i % 251) as u8 ^ (i >> 16) as u8).collect();
    let (name, bytes_in_all) = ("model.safetensors".to_owned(), ByteSize(bytes.len() as u64));
    let name = name.try_into().unwrap();
    let file = ArtifactFile { name, blob: fleet.store(&bytes), bytes: bytes_in_all };
    Input { role: InputRole::Model, file }
}

/// Returns the path of a blob in the cache of an agent.
fn kept(agent: &Agent, blob: BlobHash) -> PathBuf {
    let name = blob.to_string();
    agent.data_dir.join("blobs").join(&name[..2]).join(&name)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn agent_serves_only_cached_blobs() {
    let (mut there, mut here, folder) = (Fleet::start(), Fleet::start(), folder());
    for name in ["1", "2", "3"] {
        fs::create_dir(folder.path().join(name)).unwrap();
    }
    let monitor = Agent::join_with(&there, &folder.path().join("2"), "finished", |settings| {
        let listen = "127.0.0.1:0".parse().unwrap();
        settings.share = Some(ShareSettings { listen, advertised: None });
    });
    let address = there.hello().await.offer.unwrap().share.unwrap();
    let input = weights(&there);
    let blob = input.file.blob;
    let mut spec = job(&there);
    spec.inputs.push(input);
    there.start_job(1, 1, spec.clone(), None);
    assert!(matches!(there.report().await.1, Change::Finished(_)));
    assert_eq!(there.given(blob), 17 << 20);

    // Another agent with another coordinator, which names the first agent as a source of the model.
    let reader = Agent::join(&here, &folder.path().join("1"), "finished");
    assert_eq!(here.hello().await.offer.unwrap().share, None);
    job(&here);
    assert_eq!(weights(&here).file.blob, blob);
    here.recommend(&address, &[blob]);
    here.start_job(1, 1, spec.clone(), None);
    let line = here
        .next("word of the model", |message| match message {
            Up::Log(log) if log.text.starts_with("model.safetensors") => Some(log.text),
            _ => None,
        })
        .await;
    assert_eq!(line, "model.safetensors: 17.0 MiB from agent bench-2");
    assert!(matches!(here.report().await.1, Change::Finished(_)));
    assert_eq!(here.given(blob), 0);
    reader.shut_down().await.unwrap();

    // A damaged blob is not sent any more. The rest comes from the coordinator.
    let path = kept(&monitor, blob);
    let mut bytes = fs::read(&path).unwrap();
    bytes[9 << 20] ^= 1;
    fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
    fs::write(&path, bytes).unwrap();
    let reader = Agent::join(&here, &folder.path().join("3"), "finished");
    here.hello().await;
    here.start_job(2, 1, spec, None);
    assert!(matches!(here.report().await.1, Change::Finished(_)));
    assert_eq!(here.given(blob), 8 << 20, "what came before the damage is kept");
    assert!(!path.exists());
    reader.shut_down().await.unwrap();

    let client = Client::connect(&address).unwrap().connect_peer(&address).unwrap();
    assert_eq!(client.stat(&[blob]).await.unwrap(), [Some(0)]);
    let unknown = BlobHash([7; 32]);
    let nothing = folder.path().join("nothing");
    let error = client.download(unknown, ByteSize(9), &nothing, |_, _| {}).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::NotFound, "{error}");
    fs::write(&nothing, "an upload").unwrap();
    let error = client.upload_file(&nothing, |_, _| {}).await.unwrap_err();
    assert!(error.message.contains("does not accept uploads"), "{error}");
    monitor.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn training_continues_without_the_coordinator() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let agent = Agent::join(
        &fleet,
        folder.path(),
        "started; step 1; touch out/.ready
        while [ ! -e out/.go ]; do sleep 0.01; done
        step 2; checkpoint 2; step 3; finished; touch ../done",
    );
    let hello = fleet.hello().await;
    fleet.start_job(3, 1, job(&fleet), None);
    let attempt = agent.attempt("3-1");
    until("the trainer is up", || attempt.join("out/.ready").exists()).await;
    fleet.next("step 1", |m| matches!(m, Up::Metrics(_)).then_some(())).await;
    fleet.down();
    fs::write(attempt.join("out/.go"), "").unwrap();
    until("the result is marked", || attempt.join("result.json").exists()).await;
    assert!(attempt.join("out/adapter_model.safetensors").exists());

    fleet.up();
    let again = fleet.hello().await;
    assert_eq!(again.key, hello.key);
    assert_eq!((again.active[0].job, again.active[0].attempt), (3, 1));
    let mut steps = Vec::new();
    let finished = fleet
        .next("finish", |message| match message {
            Up::Metrics(metrics) => {
                steps.push(metrics.metrics.unwrap().step);
                None
            }
            Up::Report(report) => match report.change.unwrap() {
                Change::Finished(finished) => Some(finished),
                _ => None,
            },
            _ => None,
        })
        .await;
    steps.dedup();
    assert!(steps.ends_with(&[2, 3]), "{steps:?}");
    assert_eq!(fleet.read(&finished.artifact.unwrap(), "adapter_model.safetensors"), "weights\n");
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_report_that_was_not_acknowledged_is_sent_again_with_its_number() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let agent = Agent::join(&fleet, folder.path(), "finished");
    fleet.hello().await;
    fleet.hold_acks(true);
    fleet.start_job(3, 1, job(&fleet), None);
    let (sequence, change) = fleet.report().await;
    assert!(matches!(change, Change::Finished(_)));
    fleet.down();
    fleet.up();
    fleet.hello().await;
    assert_eq!(fleet.report().await, (sequence, change));
    assert!(agent.attempt("3-1").exists());
    fleet.ack(sequence);
    until("the attempt's folder is gone", || !agent.attempt("3-1").exists()).await;
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_result_outlives_the_agent_and_nothing_else_does() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let trainer = "grep -q '\"name\": \"endless\"' $2 && { started; exec sleep 600; }; finished";
    let agent = Agent::join(&fleet, folder.path(), trainer);
    let key = fleet.hello().await.key;
    fleet.hold_acks(true);
    fleet.start_job(1, 1, job(&fleet), None);
    let (first, _) = fleet.report().await;
    let mut endless = job(&fleet);
    endless.work = fleetune_shared::Work::Train {
        recipe: Box::new(
            fleetune_shared::Recipe::read(
                "name: endless\nmodel_name_or_path: base\ndataset_name: a.jsonl",
            )
            .unwrap(),
        ),
    };
    fleet.start_job(2, 1, endless, None);
    fleet.next("start", |m| matches!(m, Up::Report(_)).then_some(())).await;
    let attempts = agent.data_dir.join("attempts");
    agent.die().await;

    let agent = Agent::join(&fleet, folder.path(), trainer);
    let hello = fleet.hello().await;
    assert_eq!(hello.key, key);
    let active: Vec<_> = hello.active.iter().map(|active| (active.job, active.attempt)).collect();
    assert_eq!(active, [(1, 1)]);
    assert!(!attempts.join("2-1").exists());
    let (second, change) = fleet.report().await;
    assert!(matches!(change, Change::Finished(_)));
    assert!(second > first);
    fleet.ack(second);
    until("the attempt's folder is gone", || !attempts.join("1-1").exists()).await;
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fenced_result_is_kept_only_if_the_fleet_has_another_history() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let agent = Agent::join(&fleet, folder.path(), "finished");
    assert_eq!(fleet.hello().await.point, None);
    fleet.hold_acks(true);
    for id in [1, 2] {
        fleet.start_job(id, 1, job(&fleet), None);
        fleet.report().await;
    }
    agent.die().await;

    let agent = Agent::join(&fleet, folder.path(), "finished");
    assert_eq!(fleet.hello().await.point.unwrap().last_job, 2);
    fleet.stop_job(1, 1, StopReason::Fenced);
    let entries = |name: &str| std::fs::read_dir(agent.data_dir.join(name)).unwrap();
    until("the first attempt is gone", || entries("attempts").count() == 1).await;
    let welcome = fleetune_proto::v1::Welcome { is_other_history: true, ..Default::default() };
    fleet.send(fleetune_proto::v1::coordinator_message::Message::Welcome(welcome));
    fleet.stop_job(2, 1, StopReason::Fenced);
    until("the second attempt is gone", || entries("attempts").count() == 0).await;
    let kept: Vec<_> = entries("set-aside").map(|entry| entry.unwrap().path()).collect();
    assert!(kept.len() == 1 && kept[0].file_stem().unwrap() == "2-1", "{kept:?}");
    assert_ne!(kept[0].read_dir().unwrap().count(), 0);
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_attempt_ends_at_once_without_more_reports() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let agent = Agent::join(&fleet, folder.path(), "echo $$ > ../pid; started; exec sleep 600");
    fleet.hello().await;
    fleet.start_job(4, 1, job(&fleet), None);
    fleet.next("start", |m| matches!(m, Up::Report(_)).then_some(())).await;
    let pid = fs::read_to_string(agent.data_dir.join("attempts/pid")).unwrap();
    fleet.stop_job(4, 1, StopReason::Cancelled);
    until("the folder is gone", || !agent.attempt("4-1").exists()).await;
    assert!(!fs::exists(format!("/proc/{}", pid.trim())).unwrap());
    assert_eq!(fleet.reports_within(Duration::from_millis(300)).await, []);
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attempt_that_yields_uploads_a_checkpoint_before_it_is_released() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let trainer = "started; read word; [ $word = stop ] && checkpoint 8; exit 3";
    let agent = Agent::join(&fleet, folder.path(), trainer);
    fleet.hello().await;
    fleet.start_job(5, 2, job(&fleet), None);
    fleet.next("start", |m| matches!(m, Up::Report(_)).then_some(())).await;
    fleet.stop_job(5, 2, StopReason::Yield);
    let Change::Checkpoint(checkpoint) = fleet.report().await.1 else { panic!() };
    assert_eq!((checkpoint.step, fleet.read(&checkpoint, "state").as_str()), (8, "state 8\n"));
    let Change::Released(released) = fleet.report().await.1 else { panic!() };
    assert_eq!(released.message, "the coordinator has asked it to stop");
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_coordinator_gets_a_checkpoint_that_is_too_slow_for_a_shutdown() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let trainer = r#"started; read word
        for n in $(seq 20); do echo '{"event":"progress","units":'$n'}'; sleep 0.1; done
        checkpoint 8; exit 3"#;
    let agent = Agent::join_with(&fleet, folder.path(), trainer, |settings| {
        settings.stop_grace = Duration::from_secs(1);
    });
    fleet.hello().await;
    fleet.start_job(5, 1, job(&fleet), None);
    fleet.next("start", |m| matches!(m, Up::Report(_)).then_some(())).await;
    fleet.stop_job(5, 1, StopReason::Yield);
    let Change::Checkpoint(checkpoint) = fleet.report().await.1 else { panic!() };
    assert_eq!(checkpoint.step, 8);
    assert!(matches!(fleet.report().await.1, Change::Released(_)));
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trainer_that_will_not_stop_is_killed_within_the_grace() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let trainer = "started; checkpoint 1; exec sleep 600";
    let agent = Agent::join_with(&fleet, folder.path(), trainer, |settings| {
        settings.stop_grace = Duration::from_millis(200);
    });
    fleet.hello().await;
    fleet.start_job(5, 1, job(&fleet), None);
    assert!(matches!(fleet.report().await.1, Change::Checkpoint(_)));
    fleet.stop_job(5, 1, StopReason::Yield);
    assert!(matches!(fleet.report().await.1, Change::Released(_)));
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trainer_that_hangs_after_a_stop_is_released_by_either_limit() {
    for seconds in [[1, 600], [600, 2]] {
        let (mut fleet, folder) = (Fleet::start(), folder());
        let trainer = "started; read word; sleep 10; checkpoint 8; exit 3";
        let agent = Agent::join_with(&fleet, folder.path(), trainer, |settings| {
            [settings.stop_grace, settings.silence_max] = seconds.map(Duration::from_secs);
        });
        fleet.hello().await;
        fleet.start_job(5, 1, job(&fleet), None);
        fleet.next("start", |m| matches!(m, Up::Report(_)).then_some(())).await;
        fleet.stop_job(5, 1, StopReason::Yield);
        let Change::Released(released) = fleet.report().await.1 else { panic!("{seconds:?}") };
        assert!(released.message.ends_with("not ready in time"), "{released:?}");
        agent.shut_down().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_is_finished_before_that_of_a_newer_checkpoint_begins() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let trainer = "started; checkpoint 1
        while [ ! -e out/.go ]; do sleep 0.01; done
        checkpoint 2; checkpoint 3; exec sleep 600";
    let agent = Agent::join(&fleet, folder.path(), trainer);
    fleet.hello().await;
    let held = fleet.hold_uploads().await;
    fleet.start_job(5, 1, job(&fleet), None);
    until("the first upload has begun", || fleet.uploads_begun() == 1).await;
    let attempt = agent.attempt("5-1");
    fs::write(attempt.join("out/.go"), "").unwrap();
    let waits = |step: u64| attempt.join(format!("outgoing/checkpoint-{step}")).exists();
    until("only the newest waits", || waits(1) && waits(3) && !waits(2)).await;
    drop(held);
    for step in [1, 3] {
        let Change::Checkpoint(checkpoint) = fleet.report().await.1 else { panic!() };
        assert_eq!(checkpoint.step, step);
    }
    agent.die().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attempt_says_what_it_waits_for() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let agent = Agent::join(&fleet, folder.path(), "started; finished");
    fleet.hello().await;
    fleet.lose_uploads(usize::MAX);
    fleet.start_job(5, 1, job(&fleet), None);
    let is_wait = |line: &fleetune_proto::v1::Log| line.text.contains("to keep the uploaded files");
    fleet.next("line", |m| matches!(m, Up::Log(line) if is_wait(&line)).then_some(())).await;
    fleet.next("notice", |m| matches!(m, Up::Waiting(line) if is_wait(&line)).then_some(())).await;
    agent.die().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_uploads_are_repeated_during_training() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let trainer = "started; checkpoint 1
        while [ ! -e out/.go ]; do sleep 0.01; done
        finished";
    let agent = Agent::join(&fleet, folder.path(), trainer);
    fleet.hello().await;
    fleet.lose_uploads(1);
    fleet.start_job(5, 1, job(&fleet), None);
    for _ in 0..2 {
        assert!(matches!(fleet.report().await.1, Change::Checkpoint(_)));
    }
    fleet.lose_uploads(1);
    fs::write(agent.attempt("5-1").join("out/.go"), "").unwrap();
    for _ in 0..2 {
        assert!(matches!(fleet.report().await.1, Change::Finished(_)));
    }
    until("the attempt's folder is gone", || !agent.attempt("5-1").exists()).await;
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_attempt_ends_without_a_report() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let trainer = "started; checkpoint 1; exec sleep 600";
    let agent = Agent::join(&fleet, folder.path(), trainer);
    fleet.hello().await;
    fleet.fence(6, 1);
    fleet.start_job(6, 1, job(&fleet), None);
    fleet.next("start", |m| matches!(m, Up::Report(_)).then_some(())).await;
    until("the folder is gone", || !agent.attempt("6-1").exists()).await;
    let said = fleet.reports_within(Duration::from_millis(300)).await;
    assert!(!said.iter().any(|change| matches!(change, Change::Failed(_))), "{said:?}");
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_attempt_waits_until_the_old_trainer_is_gone() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let trainer = "echo $$ > ../pid; started; exec sleep 600";
    let agent = Agent::join(&fleet, folder.path(), trainer);
    fleet.hello().await;
    fleet.start_job(6, 1, job(&fleet), None);
    fleet.next("start", |m| matches!(m, Up::Report(_)).then_some(())).await;
    let pid = fs::read_to_string(agent.data_dir.join("attempts/pid")).unwrap();
    fleet.start_job(6, 2, job(&fleet), None);
    until("the second is at work", || agent.attempt("6-2/order.json").exists()).await;
    assert!(!fs::exists(format!("/proc/{}", pid.trim())).unwrap());
    agent.die().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trainer_that_is_killed_fails_as_the_machines_fault() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let agent = Agent::join(&fleet, folder.path(), "started; echo last words >&2; kill -9 $$");
    fleet.hello().await;
    fleet.start_job(8, 1, job(&fleet), None);
    let Change::Failed(failed) = fleet.report().await.1 else { panic!() };
    assert_eq!(failed.kind(), FailureKind::Machine);
    assert_eq!(failed.message, "the trainer was ended by SIGKILL; its last output:\nlast words");
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_this_version_cannot_read_is_no_bad_input() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let agent = Agent::join(&fleet, folder.path(), "finished");
    fleet.hello().await;
    let mut spec = serde_json::json!(job(&fleet));
    spec["work"]["recipe"]["key_of_2031"] = 1.into();
    let spec = Some(to_json(&spec));
    let start = fleetune_proto::v1::Start { job: 8, attempt: 1, spec, ..Default::default() };
    fleet.send(fleetune_proto::v1::coordinator_message::Message::Start(start));
    let Change::Unreadable(unreadable) = fleet.report().await.1 else { panic!() };
    assert!(unreadable.message.contains("key_of_2031"), "{}", unreadable.message);
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn failure_keeps_the_trainers_message() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let agent = Agent::join(&fleet, folder.path(), "failed input 'a.jsonl: row 1: no column'");
    fleet.hello().await;
    fleet.start_job(8, 1, job(&fleet), None);
    let Change::Failed(failed) = fleet.report().await.1 else { panic!() };
    assert_eq!(failed.kind(), FailureKind::Input);
    assert_eq!(failed.message, "a.jsonl: row 1: no column");
    agent.shut_down().await.unwrap();
}

/// The coordinator refuses such a job too, but a forged or outdated one may not.
#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_names_a_file_of_this_machine_is_not_started() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let agent = Agent::join(&fleet, folder.path(), "started; finished");
    fleet.hello().await;
    let recipe = "model_name_or_path: base\ndataset_name: a.jsonl\nchat_template_path: /etc/shadow";
    let recipe = Box::new(Recipe::read(recipe).unwrap());
    fleet.start_job(8, 1, JobSpec { work: Work::Train { recipe }, ..job(&fleet) }, None);
    let Change::Failed(failed) = fleet.report().await.1 else { panic!() };
    assert_eq!(failed.kind(), FailureKind::Input);
    assert!(failed.message.contains("`chat_template_path` is \"/etc/shadow\""), "{failed:?}");
    assert!(!agent.attempt("8-1").exists());
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trainer_that_makes_no_progress_hangs() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let trainer = r#"started
        while :; do echo busy >&2; echo '{"event":"progress","units":7}'; sleep 0.05; done"#;
    let agent = Agent::join_with(&fleet, folder.path(), trainer, |settings| {
        settings.silence_max = Duration::from_millis(500);
    });
    fleet.hello().await;
    fleet.start_job(9, 1, job(&fleet), None);
    let Change::Failed(failed) = fleet.report().await.1 else { panic!() };
    assert_eq!(failed.kind(), FailureKind::Hung);
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_that_shuts_down_gives_its_jobs_back() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let trainer = "started; read word; checkpoint 2; exit 3";
    let agent = Agent::join(&fleet, folder.path(), trainer);
    fleet.hello().await;
    fleet.start_job(1, 1, job(&fleet), None);
    fleet.start_job(2, 1, job(&fleet), None);
    for _ in 0..2 {
        fleet.next("start", |m| matches!(m, Up::Report(_)).then_some(())).await;
    }
    agent.shut_down().await.unwrap();
    let mut said = Vec::new();
    for _ in 0..4 {
        said.push(fleet.report().await.1);
    }
    said.extend(fleet.reports_within(Duration::from_millis(300)).await);
    let released = said.iter().filter(|change| matches!(change, Change::Released(_))).count();
    let checkpoints = said.iter().filter(|change| matches!(change, Change::Checkpoint(_))).count();
    assert_eq!((released, checkpoints), (2, 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_shuts_down_without_a_coordinator() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let agent = Agent::join(&fleet, folder.path(), "started; read word; checkpoint 2; exit 3");
    fleet.hello().await;
    fleet.start_job(1, 1, job(&fleet), None);
    fleet.next("start", |m| matches!(m, Up::Report(_)).then_some(())).await;
    fleet.down();
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_belongs_to_another_is_refused_for_good() {
    let (fleet, folder) = (Fleet::start(), folder());
    fleet.refuse(Status::already_exists(
        "`bench-1` belongs to another agent; choose another --name",
    ));
    let agent = Agent::join(&fleet, folder.path(), "finished");
    let error = agent.ended().await.unwrap_err().to_string();
    assert!(
        error.ends_with("`bench-1` belongs to another agent; choose another --name"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_that_is_not_there_fails_the_attempt() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let agent = Agent::join_with(&fleet, folder.path(), "", |settings| {
        settings.program = "/nowhere/fleetune".into();
    });
    fleet.hello().await;
    fleet.start_job(1, 1, job(&fleet), None);
    let Change::Failed(failed) = fleet.report().await.1 else { panic!() };
    assert!(failed.message.starts_with("starting /nowhere/fleetune: "), "{}", failed.message);
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_base_waits_for_its_turn_and_a_data_set_does_not() {
    let (mut fleet, folder) = (Fleet::start(), folder());
    let _agent = Agent::join(&fleet, folder.path(), "started; finished");
    fleet.hello().await;
    fleet.queue_downloads(3);
    let bytes = ByteSize(16 << 20);
    let with_large = |role, byte: u8| {
        let (mut spec, blob) = (job(&fleet), fleet.store(&vec![byte; bytes.0 as usize]));
        let name = "large".to_owned().try_into().unwrap();
        spec.inputs.push(Input { role, file: ArtifactFile { name, blob, bytes } });
        (spec, blob)
    };
    let ((with_base, base), (with_data, data)) =
        (with_large(InputRole::Model, 1), with_large(InputRole::Data, 2));

    fleet.start_job(1, 1, with_base, None);
    let pick = |message| if let Up::Waiting(log) = message { Some(log.text) } else { None };
    let why = fleet.next("reason to wait", pick).await;
    assert!(why.starts_with("waiting for its turn to download the base"), "{why}");
    assert!(why.ends_with("3 downloads go first"), "{why}");
    fleet.start_job(2, 1, with_data, None);
    assert!(matches!(fleet.report().await.1, Change::Finished(_)));
    assert_eq!((fleet.given(base), fleet.given(data)), (0, bytes.0));

    fleet.queue_downloads(0);
    assert!(matches!(fleet.report().await.1, Change::Finished(_)));
    assert_eq!(fleet.given(base), bytes.0);
}
