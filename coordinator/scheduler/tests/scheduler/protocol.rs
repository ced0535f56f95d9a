//! Agents whose protocol number is not that of the leader.

use fleetune_shared::protocol::PROTOCOL;
use fleetune_shared::{Attempt, JobId};

use crate::scenario::{Fleet, is_queued, name, needs, phase};

const OWN: &str = env!("CARGO_PKG_VERSION");

/// Lets the agent `one` join with a version and its active attempts.
fn join(fleet: &mut Fleet, version: (&'static str, Option<u32>), active: &[(JobId, Attempt)]) {
    (fleet.version, fleet.protocol) = version;
    fleet.join("one", 10.0, active);
    fleet.settle();
}

#[test]
fn a_job_waits_for_the_upgrade_that_its_explanation_names() {
    for (version, upgrade) in [
        (("0.8.0", None), format!("upgrade the agent to {OWN}")),
        (("99.0.0", Some(PROTOCOL + 1)), "upgrade the coordinator to 99.0.0".to_owned()),
    ] {
        let mut fleet = Fleet::new();
        join(&mut fleet, version, &[]);
        let job = fleet.submit(needs(1.0));
        fleet.settle();
        assert!(is_queued(fleet.job(job)));
        let why = fleet.explain(job).summary;
        assert!(why.contains(&upgrade), "{why}");

        join(&mut fleet, (OWN, Some(PROTOCOL)), &[]);
        assert_eq!(fleet.place(job), Some("one"));
    }
}

#[test]
fn an_outdated_agent_keeps_a_running_job_and_loses_one_that_it_has_not_begun() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let [running, assigned] = [(); 2].map(|()| fleet.submit(needs(1.0)));
    fleet.settle();
    fleet.start(running);
    assert_eq!(phase(fleet.job(assigned)), "assigned");

    join(&mut fleet, ("0.8.0", None), &[(running, Attempt(1))]);
    fleet.wait(60_000);
    fleet.settle();
    assert!(is_queued(fleet.job(assigned)));
    fleet.checkpoint(running, 5);
    fleet.finish(running);
    fleet.settle();
    assert_eq!([running, assigned].map(|job| phase(fleet.job(job))), ["succeeded", "queued"]);
}

#[test]
fn an_outdated_agent_keeps_a_job_that_it_began_while_the_coordinator_was_away() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let job = fleet.submit(needs(1.0));
    fleet.settle();
    join(&mut fleet, ("0.8.0", None), &[(job, Attempt(1))]);
    fleet.wait(60_000);
    fleet.disconnect("one");
    fleet.settle();
    assert_eq!(phase(fleet.job(job)), "assigned");

    // The session opens before the log has the join.
    fleet.liveness.connected.insert(name("one"));
    fleet.liveness.opened_ms.insert(name("one"), fleet.now_ms);
    fleet.settle();
    assert_eq!(phase(fleet.job(job)), "assigned");

    join(&mut fleet, ("0.8.0", None), &[(job, Attempt(1))]);
    fleet.start(job);
    fleet.finish(job);
    assert_eq!(phase(fleet.job(job)), "succeeded");
}
