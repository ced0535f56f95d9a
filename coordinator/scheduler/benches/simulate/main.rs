//! Simulates workloads with the scheduler of a real fleet, and with two simple schedulers for
//! comparison.
//!
//! ```text
//! cargo bench -p fleetune-scheduler --bench simulate                  # all parts, generated jobs
//! cargo bench -p fleetune-scheduler --bench simulate -- scale         # duration of a plan
//! cargo bench -p fleetune-scheduler --bench simulate -- policies [TRACE]  # waiting times
//! cargo bench -p fleetune-scheduler --bench simulate -- draw FOLDER   # the same as charts
//! cargo bench -p fleetune-scheduler --bench simulate -- forecast      # errors of forecasts
//! cargo bench -p fleetune-scheduler --bench simulate -- speeds        # sweeps on unequal cards
//! cargo bench -p fleetune-scheduler --bench simulate -- timed FILE    # for bench/gpu/default-sweep
//! cargo bench -p fleetune-scheduler --bench simulate -- divided FILE  # likewise
//! ```
//!
//! `TRACE` is a CSV file with a header and the columns
//! `timestamp,duration,num_gpus,gpu_time,cluster`, such as the Philly trace that was
//! published with the SC'21 Helios paper.
#![expect(clippy::disallowed_methods, reason = "a bench measures time")]
#![expect(clippy::print_stdout, reason = "a bench prints what it measured")]

mod forecast;
mod lab;
mod leader;
mod plain;
mod plot;
mod policies;
mod real;
mod replay;
mod scale;
mod speeds;
mod timed;
mod workload;

fn main() {
    let words: Vec<String> = std::env::args().skip(1).filter(|a| !a.starts_with("--")).collect();
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => {
            policies::run(None);
            speeds::run();
            scale::run();
            forecast::run();
        }
        ["forecast"] => forecast::run(),
        ["scale"] => scale::run(),
        ["speeds"] => speeds::run(),
        ["timed", file] => timed::run(file),
        ["divided", file] => timed::divide(file),
        ["policies"] => policies::run(None),
        ["policies", trace] => policies::run(Some(trace)),
        ["draw", folder] => {
            if let Err(error) = policies::draw(folder) {
                println!("{folder}: {error}");
            }
        }
        _ => println!(
            "expected nothing, `scale`, `speeds`, `forecast`, `policies [TRACE]`, `timed FILE`, `divided FILE` or `draw FOLDER`, found {words:?}"
        ),
    }
}
