//! Extensions that arrive while the leader decides to end their sweep.

use std::time::Duration;

use fleetune_proto::Client;
use fleetune_shared::{JobId, RequestId, SweepChange, SweepPhase};

use crate::rig::{Rig, spec, sweep};

/// Waits for the job of the trial with this number, from 0.
async fn job_of(client: &Client, trial: usize) -> JobId {
    loop {
        let found = client.sweep("sweep").await.unwrap();
        assert_eq!(found.phase, SweepPhase::Running, "the sweep has ended before trial {trial}");
        let jobs = found.trials.iter().filter_map(|it| it.job);
        if let Some(newest) = jobs.max().filter(|_| found.trials.len() > trial) {
            return newest;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sweep_that_is_extended_as_it_ends_begins_the_new_trial() {
    let rig = Rig::start().await;
    let client = rig.client();
    let job = spec(&client, rig.folder.path(), "job").await;
    let keys = "test_split_size: 0.1\n\
        sweep: {max_trials: 1, parameters: {learning_rate: {min: 0.001, max: 0.01}}}";
    client.start_sweep(&RequestId("sweep".into()), sweep(&job, keys)).await.unwrap();
    for round in 0..10 {
        // A cancelled trial is replaced once, so the sweep would end with the second one.
        client.cancel(job_of(&client, 2 * round).await).await.unwrap();
        let last = job_of(&client, 2 * round + 1).await;
        let extend = client.change_sweep("sweep", SweepChange::Extend { trials: 1 });
        let (cancelled, extended) = tokio::join!(client.cancel(last), extend);
        cancelled.unwrap();
        extended.unwrap();
    }
    job_of(&client, 20).await;
    rig.stop().await;
}
