//! Running jobs under a clock that is set, and a loss that diverges.

use fleetune_scheduler::state::{Command, Report};
use fleetune_shared::{Attempt, FailureKind, JobId};

use crate::scenario::{Fleet, LEASE_MS, checkpoint_with, is_queued, name, needs, phase};

const HOUR_MS: i64 = 3_600_000;

fn running(fleet: &mut Fleet) -> JobId {
    let job = fleet.submit(needs(6.0));
    fleet.settle();
    fleet.start(job);
    job
}

#[test]
fn a_clock_that_jumps_by_an_hour_neither_ends_nor_extends_a_lease() {
    for step_ms in [HOUR_MS, -HOUR_MS] {
        let mut fleet = Fleet::with(&[("a", 10.0), ("b", 10.0), ("c", 10.0)]);
        fleet.wait(24 * HOUR_MS.unsigned_abs());
        let jobs = [(); 3].map(|()| running(&mut fleet));
        let silent = fleet.place(jobs[0]).unwrap().to_owned();
        fleet.disconnect(&silent);
        fleet.wait(LEASE_MS / 2);

        fleet.now_ms = fleet.now_ms.saturating_add_signed(step_ms);
        fleet.liveness.move_times(step_ms);
        fleet.settle();
        assert_eq!(jobs.map(|job| phase(fleet.job(job))), ["running"; 3], "{step_ms}");

        fleet.wait(LEASE_MS / 2 + 1);
        fleet.settle();
        assert!(is_queued(fleet.job(jobs[0])), "{step_ms}");
        for job in &jobs[1..] {
            assert_eq!((phase(fleet.job(*job)), fleet.job(*job).attempt), ("running", Attempt(1)));
        }
    }
}

#[test]
fn a_diverged_job_keeps_its_last_checkpoint_and_is_not_tried_again() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let job = running(&mut fleet);
    let checkpoint = checkpoint_with(5, "state.json");
    let (kind, message) = (FailureKind::Diverged, "step 7: loss is NaN".into());
    let failed = Report::Failed { kind, message, vram_bytes_peak: None };
    for report in [Report::Checkpoint { artifact: checkpoint.clone() }, failed] {
        let (agent, attempt, now_ms) = (name("one"), Attempt(1), fleet.now_ms);
        fleet.apply(Command::Report { agent, job, attempt, report, now_ms });
    }
    fleet.wait(HOUR_MS.unsigned_abs());
    fleet.settle();
    assert_eq!(phase(fleet.job(job)), "failed");
    assert_eq!(fleet.job(job).resumable_checkpoint(), Some(&checkpoint));
}
