//! Rewards and sample answers of jobs that learn from their own answers.

use fleetune_proto::client::watch::JobEvent;
use fleetune_proto::v1::{self, agent_message::Message};
use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::{ArtifactKind, JobId, JobSelection, RewardProgress, Samples};

use crate::agent::{FakeAgent, finished, started};
use crate::rig::{GIB, Rig, artifact, spec, submit};

fn samples(attempt: u32, step: u64, answers: Vec<v1::SampleAnswer>) -> Message {
    let samples = Some(v1::Samples { step, answers });
    Message::Samples(v1::AttemptSamples { job: 1, attempt, samples })
}

fn answer(completion: &str) -> v1::SampleAnswer {
    v1::SampleAnswer { completion: completion.into(), reward: Some(1.0), ..Default::default() }
}

/// Starts a coordinator, and an agent with job 1.
async fn assigned() -> (Rig, FakeAgent, JobId) {
    let rig = Rig::start().await;
    let client = rig.client();
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let id = submit(&client, "r", spec(&client, rig.folder.path(), "job").await).await.unwrap();
    agent.started().await;
    (rig, agent, id)
}

async fn listed(client: &Client) -> Option<RewardProgress> {
    client.jobs(Default::default()).await.unwrap().jobs[0].rewards
}

#[tokio::test]
async fn rewards_and_the_latest_samples_outlast_the_job_and_a_restart() {
    let (rig, mut agent, id) = assigned().await;
    let client = rig.client();
    assert_eq!(client.samples(id).await.unwrap(), None);
    let steps: [&[(&str, f64)]; 3] = [
        &[("reward", 0.25), ("eval_reward", 0.75)],
        &[("reward", 0.5), ("eval_reward", 0.5)],
        &[("reward", 1.0), ("kl", 0.125), ("completions/mean_length", 9.5)],
    ];
    for (step, extra) in (1..).zip(steps) {
        agent.say(samples(1, step, vec![answer(&format!("answer {step}"))])).await;
        let extra = extra.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect();
        let metrics = Some(v1::StepMetrics { step, extra, ..Default::default() });
        agent.say(Message::Metrics(v1::Metrics { job: 1, attempt: 1, metrics })).await;
    }
    agent.say(samples(2, 9, vec![answer("of another attempt")])).await;
    agent.report(1, 1, started(3)).await;
    let expected = Some(RewardProgress {
        reward: 1.0,
        reward_first: 0.25,
        eval_reward: Some(0.5),
        eval_reward_best: Some(0.75),
        kl: Some(0.125),
        completion_length: Some(9.5),
    });
    assert_eq!(listed(&client).await, expected);
    assert_eq!(client.job(id).await.unwrap().rewards, expected);

    let result = artifact(&client, rig.folder.path(), ArtifactKind::Adapter, 3).await;
    assert!(agent.report(1, 1, finished(result)).await.accepted);
    let rig = rig.restart().await;
    let client = rig.client();
    assert_eq!(listed(&client).await, expected);
    let latest = client.samples(id).await.unwrap().unwrap();
    assert_eq!((latest.step, latest.answers[0].completion.as_str()), (3, "answer 3"));
    for (with_log, expected) in [(true, vec![latest]), (false, Vec::new())] {
        let (mut watch, mut sent) = (client.watch(id, with_log), Vec::new());
        while let Some(event) = watch.next().await.unwrap() {
            if let JobEvent::Samples(samples) = event {
                sent.push(samples);
            }
        }
        assert_eq!(sent, expected);
    }

    let file = rig.folder.path().join("jobs/1.samples.json");
    assert!(file.exists());
    let selection = JobSelection { jobs: [id].into(), ..Default::default() };
    client.remove_jobs(&selection, false).await.unwrap();
    assert_eq!(client.samples(id).await.unwrap_err().code, ErrorCode::NotFound);
    crate::removal::disappears(&file).await;
    rig.stop().await;
}

#[tokio::test]
async fn samples_beyond_the_limits_are_shortened() {
    let (rig, mut agent, id) = assigned().await;
    let rewards = (0..100).map(|index| (format!("{index:03}{}", "n".repeat(200)), 1.0));
    let large = v1::SampleAnswer {
        prompt: "ü".repeat(Samples::TEXT_CHARS_MAX),
        completion: "ü".repeat(Samples::TEXT_CHARS_MAX + 1),
        reward: Some(f64::NAN),
        rewards: rewards.chain([("!".into(), f64::INFINITY)]).collect(),
        advantage: Some(-0.5),
    };
    agent.say(samples(1, 1, vec![large; 40])).await;
    assert!(agent.report(1, 1, started(3)).await.accepted, "the session continues");

    // The file shows what the coordinator keeps; a client applies the limits again.
    let file = std::fs::read(rig.folder.path().join("jobs/1.samples.json")).unwrap();
    let kept: Samples = serde_json::from_slice(&file).unwrap();
    assert_eq!(kept.answers.len(), Samples::ANSWERS_MAX);
    let answer = &kept.answers[0];
    assert_eq!(answer.prompt, "ü".repeat(Samples::TEXT_CHARS_MAX));
    assert_eq!(answer.completion, "ü".repeat(Samples::TEXT_CHARS_MAX - 1) + "…");
    assert_eq!((answer.reward, answer.advantage), (None, Some(-0.5)));
    assert_eq!(answer.rewards.len(), Samples::REWARDS_MAX);
    assert!(answer.rewards.keys().all(|name| name.chars().count() == Samples::NAME_CHARS_MAX));
    assert_eq!(rig.client().samples(id).await.unwrap(), Some(kept));
    rig.stop().await;
}
