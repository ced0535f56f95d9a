//! Extensions that arrive together with other decisions about their sweep.

use std::time::Duration;

use fleetune_proto::Client;
use fleetune_proto::client::sweep_control::{adjust_sweep, sweep_spec};
use fleetune_shared::sweep_control::SweepAdjustment;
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

#[tokio::test(flavor = "multi_thread")]
async fn added_values_overwrite_no_change_that_arrives_with_them() {
    let rig = Rig::start().await;
    let client = rig.client();
    let job = spec(&client, rig.folder.path(), "job").await;
    let grid = |ranks: &[u64]| sweep(&job, &format!("sweep: {{parameters: {{r: {ranks:?}}}}}"));
    let adjust = async |change| adjust_sweep(&rig.client(), "sweep", change).await.is_ok();
    let mut ranks = vec![1, 2];
    client.start_sweep(&RequestId("sweep".into()), grid(&ranks)).await.unwrap();
    for round in 2..7 {
        let wider = [2 * round, 2 * round + 1].map(|rank| [&ranks[..], &[rank]].concat());
        let add = |ranks| adjust(SweepAdjustment::AddValues { spec: Box::new(grid(ranks)) });
        let limit = adjust(SweepAdjustment::Concurrency { trials: round });
        let (first, second, is_limited) = tokio::join!(add(&wider[0]), add(&wider[1]), limit);
        assert!(first != second && is_limited, "round {round}: {first} {second} {is_limited}");
        ranks.clone_from(&wider[usize::from(second)]);
        let stored = sweep_spec(&client, "sweep").await.unwrap().recipe.sweep.unwrap();
        assert_eq!(stored.parameters, grid(&ranks).recipe.sweep.unwrap().parameters);
        assert_eq!(stored.max_concurrent, Some(round));
    }
    rig.stop().await;
}
