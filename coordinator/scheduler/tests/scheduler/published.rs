//! The workloads of the benchmark `simulate` take no longer than `bench/results` publishes.

#[path = "../../benches/simulate"]
#[expect(dead_code, clippy::print_stdout, clippy::disallowed_methods, reason = "a benchmark")]
mod simulate {
    mod lab;
    mod leader;
    mod plain;
    mod plot;
    pub(super) mod policies;
    mod real;
    mod replay;
    pub(super) mod speeds;
    mod workload;
}

use serde_json::Value;
use simulate::{policies, speeds};

/// Asserts that no time in the rows is above the published one, by more than 1 % or its last digit.
fn assert_published(table: &str, rows: &[Vec<f64>]) {
    let results = include_str!("../../../../bench/results/scheduling.json");
    let results: Value = serde_json::from_str(results).unwrap();
    let published = results[table]["rows"].as_array().unwrap();
    eprintln!("{table}: {rows:.3?}");
    assert_eq!(rows.len(), published.len());
    for (row, cells) in rows.iter().zip(published) {
        for (found, cell) in row.iter().zip(&cells.as_array().unwrap()[1..]) {
            let figure: f64 = cell.as_str().unwrap().parse().unwrap();
            assert!(found - figure <= 0.01 * figure.max(1.0), "{row:.3?} is above {cells}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn sweeps_on_unequal_cards_take_their_published_times() {
    assert_published("speeds", &speeds::rows().map(|(_, times)| times.to_vec()));
}

#[test]
#[ignore = "slow"]
fn mixed_jobs_have_their_published_makespan_and_waits() {
    for (table, contention) in ["policies", "policies-slowed"].into_iter().zip(policies::CONTENTION)
    {
        let outcomes = policies::outcomes(&policies::mixed(), contention);
        let rows = outcomes.map(|(_, it)| vec![it.makespan_h, it.wait_mean_h, it.wait_p95_h]);
        assert_published(table, &rows);
    }
}
