//! A small fleet of processes runs many short jobs. Each job must end once with a unique result,
//! and no files may stay open for ended jobs. `just bench-fleet` measures a large fleet.

use std::time::Duration;

use fleetune_tests::rate::{Setup, measure};

use crate::PROGRAM;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_small_fleet_does_many_short_jobs() {
    let setup = Setup {
        program: PROGRAM.into(),
        trainer: env!("CARGO_BIN_EXE_stub-trainer").into(),
        agents: 10,
        jobs: 200,
        submitters: 8,
        sweep: 25,
        agents_in: None,
        idle: Duration::ZERO,
    };
    let rate = measure(&setup).await;
    eprintln!("{rate}");
    assert_eq!(rate.retried, 0, "no attempt was lost");
    // Connections, the database and a few journals, but not two files for each job.
    assert!(rate.coordinator_files_open() < 250, "{rate}");
}
