//! Life cycle of jobs, with interruptions.

use std::collections::BTreeMap;
use std::time::Duration;

use fleetune_proto::client::watch::JobEvent;
use fleetune_proto::convert::json::to_json;
use fleetune_proto::v1;
use fleetune_shared::view::JobPhase;
use fleetune_shared::{ArtifactKind, Attempt, Availability, JobId, Offer, Source};

use crate::agent::{FakeAgent, checkpoint, finished, offer, released, started};
use crate::rig::{GIB, Rig, artifact, spec, submit};

#[tokio::test]
async fn a_job_is_submitted_placed_trained_and_published() {
    let rig = Rig::start().await;
    let (client, folder) = (rig.client(), rig.folder.path());
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let id = submit(&client, "one", spec(&client, folder, "first").await).await.unwrap();
    let mut watch = client.watch(id, true);

    let start = agent.started().await;
    assert_eq!((start.job, start.attempt, start.checkpoint), (id.0, 1, None));
    let estimate = client.job(id).await.unwrap().estimate;
    assert_eq!(start.vram_bytes_limit, estimate.total().0);

    assert!(agent.report(id.0, 1, started(30)).await.accepted);
    for step in 1..=3 {
        agent.step(id.0, 1, step, 3.0 / step as f64).await;
    }
    agent.log(id.0, 1, "half way").await;
    let saved = artifact(&client, folder, ArtifactKind::Checkpoint, 15).await;
    assert!(agent.report(id.0, 1, checkpoint(saved)).await.accepted);
    let job = client.job(id).await.unwrap();
    assert_eq!((job.phase, job.checkpoint_step), (JobPhase::Running, Some(15)));
    assert_eq!(job.latest.as_ref().unwrap().step, 3);

    let result = artifact(&client, folder, ArtifactKind::Adapter, 30).await;
    assert!(agent.report(id.0, 1, finished(result.clone())).await.accepted);
    // An agent that misses the acknowledgement reports again.
    assert!(agent.report(id.0, 1, finished(result.clone())).await.accepted);
    let job = client.job(id).await.unwrap();
    assert_eq!((job.phase, job.artifact), (JobPhase::Succeeded, Some(result)));
    assert_eq!(job.lineage.unwrap().job, id);

    let (mut phases, mut steps, mut lines) = (Vec::new(), Vec::new(), Vec::new());
    while let Some(event) = watch.next().await.unwrap() {
        match event {
            JobEvent::Job(job) => phases.push(job.phase),
            JobEvent::Metrics(metrics) => steps.push(metrics.step),
            JobEvent::Log(line) => lines.push(line.text),
            JobEvent::Samples(samples) => panic!("{samples:?}"),
        }
    }
    phases.dedup();
    assert_eq!(phases.last(), Some(&JobPhase::Succeeded));
    assert_eq!(steps, [1, 2, 3]);
    assert_eq!(lines, ["half way"]);
    assert_eq!(client.metrics(id).await.unwrap().len(), 3);
    rig.stop().await;
}

#[tokio::test]
async fn a_submit_repeated_is_the_same_submit() {
    let rig = Rig::start().await;
    let client = rig.client();
    let spec = spec(&client, rig.folder.path(), "once").await;
    let id = submit(&client, "same", spec.clone()).await.unwrap();
    assert_eq!(submit(&client, "same", spec.clone()).await.unwrap(), id);
    let rig = rig.restart().await;
    assert_eq!(submit(&rig.client(), "same", spec.clone()).await.unwrap(), id);
    assert_eq!(submit(&rig.client(), "other", spec).await.unwrap(), JobId(id.0 + 1));
    rig.stop().await;
}

#[tokio::test]
async fn nothing_is_lost_when_the_coordinator_restarts_in_the_middle() {
    let rig = Rig::start().await;
    let client = rig.client();
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let waiting = spec(&client, rig.folder.path(), "big").await;
    let id = submit(&client, "one", spec(&client, rig.folder.path(), "first").await).await.unwrap();
    agent.started().await;
    agent.report(id.0, 1, started(30)).await;
    agent.step(id.0, 1, 1, 2.0).await;
    let saved = artifact(&client, rig.folder.path(), ArtifactKind::Checkpoint, 10).await;
    agent.report(id.0, 1, checkpoint(saved.clone())).await;
    // Enough changes for one or two snapshots.
    for i in 0..30 {
        client.drain(&"bench-1".parse().unwrap(), i % 2 == 0).await.unwrap();
    }
    let before = client.job(id).await.unwrap();

    let rig = rig.restart().await;
    assert!(agent.next().await.is_none(), "its session has ended");
    let mut after = client.job(id).await.unwrap();
    // The time on the GPU follows the clock.
    after.gpu_ms = before.gpu_ms;
    assert_eq!(after, before);
    assert_eq!(client.metrics(id).await.unwrap().len(), 1);

    // The trainer kept running: the attempt continues and nothing is started again.
    let mut agent =
        FakeAgent::join_with(&rig, "bench-1", "secret", GIB, &[(id.0, 1)]).await.unwrap();
    agent.hears_nothing().await;
    let second = submit(&client, "two", waiting).await.unwrap();
    assert_eq!(agent.started().await.job, second.0);
    let result = artifact(&client, rig.folder.path(), ArtifactKind::Adapter, 30).await;
    assert!(agent.report(id.0, 1, finished(result)).await.accepted);
    assert_eq!(client.job(id).await.unwrap().phase, JobPhase::Succeeded);
    rig.stop().await;
}

#[tokio::test]
async fn silent_agents_job_is_moved_and_late_reports_are_refused() {
    let rig = Rig::start_with_lease(Duration::from_secs(3)).await;
    let (client, folder) = (rig.client(), rig.folder.path());
    let mut zombie = FakeAgent::join(&rig, "bench-1", GIB).await;
    let zombie_beats = zombie.keep_alive(GIB);
    let id = submit(&client, "one", spec(&client, folder, "first").await).await.unwrap();
    zombie.started().await;
    zombie.report(id.0, 1, started(30)).await;
    let saved = artifact(&client, folder, ArtifactKind::Checkpoint, 10).await;
    zombie.report(id.0, 1, checkpoint(saved.clone())).await;

    // The first agent is silent for longer than a lease, but its connection is open.
    let mut heir = FakeAgent::join(&rig, "bench-2", GIB).await;
    let _beats = heir.keep_alive(GIB);
    drop(zombie_beats);
    let start = heir.started().await;
    assert_eq!((start.job, start.attempt), (id.0, 2));
    assert_eq!(start.checkpoint, Some(saved.into()), "it goes on from the last checkpoint");
    assert!(zombie.next().await.is_none(), "its session was ended");

    // When it returns, it is told to stop, and its reports are refused.
    let active = [(id.0, 1)];
    let mut zombie = FakeAgent::join_with(&rig, "bench-1", "secret", GIB, &active).await.unwrap();
    let stop = zombie.stopped().await;
    assert_eq!((stop.job, stop.attempt), (id.0, 1));
    assert_eq!(stop.reason(), v1::StopReason::Fenced);
    let stale = artifact(&client, folder, ArtifactKind::Adapter, 30).await;
    let ack = zombie.report(id.0, 1, finished(stale)).await;
    assert!(!ack.accepted && ack.reason.contains("not the live attempt"), "{ack:?}");
    assert_eq!(ack.refusal(), v1::AckRefusal::Stale);
    zombie.log(id.0, 1, "boo").await;
    zombie.step(id.0, 1, 29, 0.0).await;
    heir.log(id.0, 2, "going on").await;
    assert!(heir.report(id.0, 2, released("asked to")).await.accepted);

    let job = client.job(id).await.unwrap();
    assert!(job.attempt >= Attempt(2) && job.phase != JobPhase::Succeeded);
    assert_eq!(job.latest, None);
    let mut log = client.logs(id, false);
    assert_eq!(log.next().await.unwrap().unwrap().text, "going on");
    assert!(log.next().await.unwrap().is_none());
    rig.stop().await;
}

#[tokio::test]
async fn lost_start_message_is_resent() {
    let rig = Rig::start().await;
    let client = rig.client();
    let agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let id = submit(&client, "one", spec(&client, rig.folder.path(), "first").await).await.unwrap();
    while client.job(id).await.unwrap().phase != JobPhase::Assigned {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    drop(agent);
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let start = agent.started().await;
    assert_eq!((start.job, start.attempt), (id.0, 1));
    rig.stop().await;
}

#[tokio::test]
async fn a_cancelled_job_stops_and_stays_cancelled() {
    let rig = Rig::start().await;
    let (client, folder) = (rig.client(), rig.folder.path());
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let id = submit(&client, "one", spec(&client, folder, "first").await).await.unwrap();
    agent.started().await;
    agent.report(id.0, 1, started(30)).await;
    assert_eq!(client.cancel(id).await.unwrap().phase, JobPhase::Cancelled);
    let stop = agent.stopped().await;
    assert_eq!((stop.job, stop.reason()), (id.0, v1::StopReason::Cancelled));
    // If the attempt finishes at the same time, only one of the two outcomes counts.
    let result = artifact(&client, folder, ArtifactKind::Adapter, 30).await;
    assert!(!agent.report(id.0, 1, finished(result)).await.accepted);
    assert_eq!(client.cancel(id).await.unwrap().phase, JobPhase::Cancelled);
    rig.stop().await;
}

#[tokio::test]
async fn an_agent_that_takes_no_jobs_has_no_available_memory() {
    let rig = Rig::start().await;
    let client = rig.client();
    let _agent = FakeAgent::join(&rig, "desk", GIB).await;
    let free = client.agents().await.unwrap()[0].vram_bytes_available.0;
    assert!(free > 0);
    for (is_drained, expected) in [(true, 0), (false, free)] {
        client.drain(&"desk".parse().unwrap(), is_drained).await.unwrap();
        assert_eq!(client.agents().await.unwrap()[0].vram_bytes_available.0, expected);
    }
    rig.stop().await;
}

#[tokio::test]
async fn agent_receives_peers_that_cache_its_inputs() {
    let rig = Rig::start().await;
    let (client, folder) = (rig.client(), rig.folder.path());
    let keeper = FakeAgent::join(&rig, "keeper", GIB).await;
    client.drain(&"keeper".parse().unwrap(), true).await.unwrap();
    let spec = spec(&client, folder, "second").await;
    let data = spec.inputs[0].file.blob;
    let share = Some("desk-3:7071".to_owned());
    let offer = Offer { blobs_cached: [data].into(), share: share.clone(), ..offer(GIB) };
    let heartbeat = v1::Heartbeat { offer: Some(offer.into()), telemetry: None, now_ms: 0 };
    keeper.say(v1::agent_message::Message::Heartbeat(heartbeat)).await;
    while client.agents().await.unwrap()[0].offer.share != share {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let mut reader = FakeAgent::join(&rig, "reader", GIB).await;
    submit(&client, "one", spec).await.unwrap();
    let (agent, address) = ("keeper".parse().unwrap(), "desk-3:7071".into());
    let source = Source { agent, address, blobs: [data].into() };
    assert_eq!(reader.started().await.sources, [to_json(&source)]);
    rig.stop().await;
}

#[tokio::test]
async fn only_the_agent_of_an_attempt_writes_its_log() {
    let rig = Rig::start().await;
    let (client, folder) = (rig.client(), rig.folder.path());
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let id = submit(&client, "one", spec(&client, folder, "first").await).await.unwrap();
    agent.started().await;
    let mut other = FakeAgent::join(&rig, "bench-2", GIB).await;
    let forge = async |other: &mut FakeAgent, step| {
        other.log(id.0, 1, "forged").await;
        other.step(id.0, 1, step, 0.0).await;
        // Earlier messages are processed before this report is answered.
        other.report(99, 1, started(1)).await;
    };
    forge(&mut other, 8).await;
    let result = artifact(&client, folder, ArtifactKind::Adapter, 30).await;
    assert!(agent.report(id.0, 1, finished(result)).await.accepted);
    // A job that has ended has no lease, but its own agent may still send the last lines.
    forge(&mut other, 9).await;
    agent.log(id.0, 1, "last words").await;
    agent.report(99, 1, started(1)).await;

    let mut log = client.logs(id, false);
    assert_eq!(log.next().await.unwrap().unwrap().text, "last words");
    assert!(log.next().await.unwrap().is_none());
    assert!(client.metrics(id).await.unwrap().is_empty());
    rig.stop().await;
}

#[tokio::test]
async fn several_jobs_are_followed_over_one_stream_until_all_have_ended() {
    let rig = Rig::start().await;
    let (client, folder) = (rig.client(), rig.folder.path());
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let mut ids = Vec::new();
    for request in ["one", "two"] {
        let spec = spec(&client, folder, request).await;
        ids.push(submit(&client, request, spec).await.unwrap());
    }
    let mut watch = client.watch_jobs(&[ids[0], ids[1], JobId(99)]);
    let first = watch.next().await.unwrap().unwrap();
    assert_eq!(first.iter().map(|job| job.id).collect::<Vec<_>>(), ids);

    let start = agent.started().await;
    agent.started().await;
    agent.report(start.job, 1, started(30)).await;
    agent.step(start.job, 1, 12, 1.5).await;
    let lists_the_step = async {
        loop {
            let jobs = watch.next().await.unwrap().expect("the stream continues");
            if jobs.iter().any(|job| (job.id.0, job.steps) == (start.job, Some(12))) {
                break;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(60), lists_the_step).await.expect("its last step");

    let result = artifact(&client, folder, ArtifactKind::Adapter, 30).await;
    agent.report(start.job, 1, finished(result)).await;
    for id in &ids {
        client.cancel(*id).await.unwrap();
    }
    let mut phases = BTreeMap::new();
    while let Some(jobs) = watch.next().await.unwrap() {
        phases.extend(jobs.into_iter().map(|job| (job.id, job.phase)));
    }
    let other = ids.iter().find(|id| id.0 != start.job).unwrap();
    assert_eq!(phases[other], JobPhase::Cancelled);
    assert_eq!(phases[&JobId(start.job)], JobPhase::Succeeded);
    rig.stop().await;
}

#[tokio::test]
async fn offer_times_use_the_coordinators_clock() {
    const HOUR_MS: u64 = 3_600_000;
    let rig = Rig::start().await;
    let client = rig.client();
    let agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let now_ms = || {
        let since = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap();
        since.as_millis() as u64
    };
    // Its clock is a day behind, and its GPU opens in an hour.
    let agent_ms = now_ms() - 24 * HOUR_MS;
    let available_at_ms = Some(agent_ms + HOUR_MS);
    let availability = Availability::OffHours { hours: "19:00-08:00".into(), available_at_ms };
    let offer = Some(Offer { availability, ..offer(GIB) }.into());
    let heartbeat = v1::Heartbeat { offer, telemetry: None, now_ms: agent_ms };
    agent.say(v1::agent_message::Message::Heartbeat(heartbeat)).await;
    let available_at_ms = loop {
        let fleet = Box::pin(client.overview()).await.unwrap();
        if let Some(available_at_ms) = fleet.agents[0].offer.availability.available_at_ms() {
            break available_at_ms;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    };
    assert!(available_at_ms.abs_diff(now_ms() + HOUR_MS) < 60_000, "{available_at_ms}");
    rig.stop().await;
}
