//! Makespan, waiting times, wasted memory and fairness of each scheduler.

use std::path::Path;
use std::time::Instant;

use super::leader::Mode;
use super::plain::FirstFit;
use super::plot::{Line, Plot};
use super::real::Real;
use super::replay::{Outcome, Scheduler, replay};
use super::workload::{self, Task};

const SEED: u64 = 42;
const GPUS: usize = 100;
pub(crate) const CONTENTION: [f64; 2] = [0.0, 0.3];
const MIXED: &str = "4,000 jobs of mixed size in an hour, 100 GPUs";

pub(crate) fn mixed() -> Vec<Task> {
    workload::burst(4_000, 20, SEED)
}

pub(crate) fn run(trace: Option<&str>) {
    match trace.map(|path| workload::trace(path, SEED)) {
        Some(Ok(tasks)) => {
            // A large cluster's whole trace leaves no GPU idle, so placement has no choice.
            let fewer: Vec<Task> = tasks.iter().step_by(5).cloned().collect();
            compare(&format!("every fifth job of a trace, {GPUS} GPUs"), &fewer, CONTENTION[1]);
            compare(&format!("all its {} jobs", tasks.len()), &tasks, CONTENTION[1]);
        }
        Some(Err(error)) => println!("{error}"),
        None => {
            for contention in CONTENTION {
                compare(MIXED, &mixed(), contention);
            }
        }
    }
}

/// Draws charts of the mixed workload into `folder`.
pub(crate) fn draw(folder: &str) -> std::io::Result<()> {
    let outcomes = outcomes(&mixed(), 0.0);
    let lines = |points: &dyn Fn(&Outcome) -> Vec<(f64, f64)>| {
        let line =
            |(name, outcome): &(&'static str, Outcome)| Line { name, points: points(outcome) };
        outcomes.iter().map(line).collect()
    };
    let waits = |outcome: &Outcome| {
        let (waits, all) = (&outcome.waits_h, outcome.waits_h.len() as f64);
        waits.iter().enumerate().map(|(i, wait)| (*wait, 100.0 * (i + 1) as f64 / all)).collect()
    };
    let memory = |outcome: &Outcome| {
        outcome.reserved.iter().map(|(hours, part)| (*hours, 100.0 * part)).collect()
    };
    let title = |what: &str| format!("{what}: {MIXED}");
    for (file, what, x, y, lines) in [
        (
            "waits.svg",
            "How long jobs waited",
            "hours waited",
            "% of jobs that waited no longer",
            lines(&waits),
        ),
        (
            "memory.svg",
            "Memory in use",
            "hours since the first job",
            "% of all GPU memory reserved",
            lines(&memory),
        ),
    ] {
        let title = title(what);
        let plot = Plot { title: &title, x, y, y_max: 100.0, lines };
        std::fs::write(Path::new(folder).join(file), plot.svg())?;
    }
    Ok(())
}

/// Simulates the same tasks with every scheduler. Fleetune with one job per GPU comes before its
/// other settings.
pub(crate) fn outcomes(tasks: &[Task], contention: f64) -> [(&'static str, Outcome); 5] {
    let fleet = workload::gpus(GPUS);
    let usable = || fleet.iter().map(|card| card.gpu().usable().0).collect();
    let run = |name: &'static str, scheduler: &mut dyn Scheduler| {
        let began = Instant::now();
        let outcome = replay(tasks, &fleet, contention, scheduler);
        eprintln!("  {name}: {:.1} s", began.elapsed().as_secs_f64());
        (name, outcome)
    };
    [
        run("first in, first out, whole GPUs", &mut FirstFit::new(tasks, usable(), 1)),
        run("first in, first fit by VRAM", &mut FirstFit::new(tasks, usable(), usize::MAX)),
        run("Fleetune, one job per GPU", &mut Real::new(tasks, &fleet, 1, Mode::WithMoves)),
        run("Fleetune, two jobs per GPU", &mut Real::new(tasks, &fleet, 2, Mode::WithMoves)),
        run("Fleetune, as many as fit", &mut Real::new(tasks, &fleet, u32::MAX, Mode::WithMoves)),
    ]
}

/// Simulates the tasks with one job per GPU, to show the effect of timings and moves.
fn outcomes_by_mode(tasks: &[Task]) -> [(&'static str, Outcome); 3] {
    let (equal, unequal) = (workload::gpus(GPUS), workload::unequal_gpus(GPUS));
    [
        ("one job per GPU, by memory alone", &equal, Mode::MemoryAlone),
        ("three speeds, by memory alone", &unequal, Mode::MemoryAlone),
        ("three speeds, by time with moves", &unequal, Mode::WithMoves),
    ]
    .map(|(name, fleet, mode)| {
        (name, replay(tasks, fleet, 0.0, &mut Real::new(tasks, fleet, 1, mode)))
    })
}

fn compare(title: &str, tasks: &[Task], contention: f64) {
    println!(
        "\n{title}; each of k jobs on a GPU runs at 1/(1 + {contention} (k - 1)) of its speed"
    );
    println!(
        "| scheduler | makespan h | mean wait h | p95 wait h | mean wait of large jobs h | unused memory | fairness of waits | equal shares |"
    );
    println!("|---|---:|---:|---:|---:|---:|---:|---:|");
    let outcomes = outcomes(tasks, contention);
    for (name, outcome) in outcomes.iter().chain(&outcomes_by_mode(tasks)) {
        let Outcome { makespan_h, wait_mean_h, wait_p95_h, wasted, fairness, shares, .. } = outcome;
        let shares = shares.map_or("\u{2013}".into(), |shares| format!("{shares:.3}"));
        println!(
            "| {name} | {makespan_h:.1} | {wait_mean_h:.2} | {wait_p95_h:.2} | {:.2} | {:.0} % | {fairness:.3} | {shares} |",
            outcome.wait_large_h,
            100.0 * wasted
        );
    }
    let [_, _, (_, whole), packed @ ..] = &outcomes;
    for (name, outcome) in packed {
        let less = 100.0 * (1.0 - outcome.makespan_h / whole.makespan_h);
        println!("{name}: makespan {less:.0} % below whole-GPU slots");
    }
}
