//! A short loop in two halves, between which a test causes a fault.

use fleetune_gateway::driver::{Driver, DriverError};
use fleetune_proto::Client;
use fleetune_proto::client::Outcome;
use fleetune_shared::loop_commands::{AdamStep, Command, Loss, Reply, Row, Sample, StopAt};
use fleetune_shared::{
    ArtifactFile, BlobHash, Input, InputRole, JobId, JobSpec, Recipe, RequestId, SavedKind,
    SavedPath, ScriptEnd, Work,
};
use fleetune_tests::TIMEOUT;
use tokio::time::timeout;

use crate::small_model::small_model;

/// With `eps: 1`, a gradient that is counted twice changes the weights.
pub(super) const STEP: Command = Command::Step(AdamStep {
    learning_rate: 0.05,
    beta1: 0.9,
    beta2: 0.95,
    eps: 1.0,
    weight_decay: 0.0,
    grad_clip_norm: 0.0,
});

/// Returns a row of consecutive tokens.
pub(super) fn row(first: u32, length: usize) -> Row {
    let from = |token: u32| (token..).take(length).collect();
    let weights = vec![1.0; length];
    Row { tokens: from(first), targets: from(first + 1), weights, logprobs: Vec::new() }
}

fn backward(first: u32) -> Command {
    Command::Forward { rows: vec![row(first, 8)], loss: Loss::CrossEntropy, backward: true }
}

pub(crate) fn sample(snapshot: u64) -> Sample {
    Sample {
        snapshot: Some(snapshot),
        prompt: vec![10, 11],
        count: 2,
        max_tokens: Some(6),
        temperature: 1.0,
        stop: StopAt::Tokens(Vec::new()),
        ..Sample::default()
    }
}

/// Submits a loop with further keys. Its name must be new in the fleet.
async fn submit(client: &Client, name: &str, keys: &str) -> JobId {
    let (folder, mut inputs) = (small_model(), Vec::new());
    for name in ["config.json", "model.safetensors", "tokenizer.json", "tokenizer_config.json"] {
        let (blob, bytes) = client.upload_file(&folder.join(name), |_, _| {}).await.unwrap();
        let file = ArtifactFile { name: name.to_owned().try_into().unwrap(), blob, bytes };
        inputs.push(Input { role: InputRole::Model, file });
    }
    let recipe = format!("task: loop\nmodel_name_or_path: model\nr: 2\nmax_length: 64\n{keys}");
    let work = Work::Train { recipe: Box::new(Recipe::read(&recipe).unwrap()) };
    let spec = JobSpec::new(name.into(), work, inputs, fleetune_model::spec_of(&folder).unwrap());
    match client.submit(&RequestId(name.into()), &[spec]).await.as_deref() {
        Ok([Outcome::Accepted(job)]) => *job,
        other => panic!("the loop is not accepted: {other:?}"),
    }
}

/// Returns the hash of the adapter that a job has left.
pub(super) async fn weights(client: &Client, job: JobId) -> BlobHash {
    let job = client.job(job).await.unwrap();
    let mut files = job.artifact.iter().flat_map(|artifact| &artifact.files);
    let file = files.find(|file| file.name.as_str() == "adapter_model.safetensors");
    file.unwrap_or_else(|| panic!("no result: {job:#?}")).blob
}

/// Waits for a request that must succeed.
pub(super) async fn answer<T>(pending: impl Future<Output = Result<T, DriverError>>) -> T {
    timeout(TIMEOUT, pending).await.expect("no hang").unwrap()
}

/// Replies and final weights, which no fault may change.
#[derive(Debug, PartialEq)]
pub(crate) struct Transcript {
    pub(super) replies: Vec<Reply>,
    pub(super) weights: BlobHash,
}

pub(crate) struct Script {
    client: Client,
    pub(crate) driver: Driver,
    /// Ids of a snapshot in the stored checkpoint, and of a later one.
    pub(crate) snapshots: [u64; 2],
    /// Samples of the snapshots when they were new.
    samples: [Reply; 2],
}

impl Script {
    /// Returns the transcript of a run without faults.
    pub(crate) async fn undisturbed(client: &Client) -> Transcript {
        Self::begin(client, "undisturbed", "").await.end().await
    }

    /// Runs until a backward pass is answered. The stored checkpoint has open gradients, and lacks a
    /// refused batch, a step, a snapshot and that pass.
    pub(crate) async fn begin(client: &Client, name: &str, keys: &str) -> Self {
        let driver = Driver::start(client, Box::pin(submit(client, name, keys)).await);
        drop([driver.send(backward(10)), driver.send(STEP)]);
        let first = answer(driver.snapshot()).await;
        let of_first = answer(driver.sample(sample(first))).await;
        answer(driver.send(backward(20))).await;
        let path = SavedPath::new(driver.job(), SavedKind::Weights, "early").unwrap();
        answer(driver.save(path, None, false)).await;

        let beyond_vocabulary = driver.send(backward(1 << 30));
        answer(driver.send(STEP)).await;
        assert!(matches!(beyond_vocabulary.await, Err(DriverError::Refused(_))));
        let second = answer(driver.snapshot()).await;
        let of_second = answer(driver.sample(sample(second))).await;
        assert_ne!(of_first, of_second);
        answer(driver.send(backward(30))).await;
        let (snapshots, samples) = ([first, second], [of_first, of_second]);
        Self { client: client.clone(), driver, snapshots, samples }
    }

    /// Sends all remaining requests now. The future returns the replies to the commands.
    pub(super) fn train_on(&self) -> impl Future<Output = Vec<Reply>> + use<> {
        let samples = self.snapshots.map(|id| self.driver.sample(sample(id)));
        let commands = [STEP, backward(40), STEP].map(|command| self.driver.send(command));
        let expected = self.samples.clone();
        async move {
            for (pending, expected) in samples.into_iter().zip(expected) {
                assert_eq!(answer(pending).await, expected, "a snapshot has changed");
            }
            let mut replies = Vec::new();
            for pending in commands {
                replies.push(answer(pending).await);
            }
            assert!(matches!(replies[2], Reply::Step { step: 4, .. }), "{replies:?}");
            replies
        }
    }

    /// Sends all remaining requests now. The future finishes the job.
    pub(crate) fn end(self) -> impl Future<Output = Transcript> {
        let replies = self.train_on();
        async move {
            let replies = replies.await;
            answer(self.driver.finish(ScriptEnd::Success)).await;
            Transcript { replies, weights: weights(&self.client, self.driver.job()).await }
        }
    }
}
