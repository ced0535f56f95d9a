//! Expected ends, compared with the ends on the real scheduler in simulated time.

use std::collections::BTreeMap;

use fleetune_scheduler::Liveness;
use fleetune_scheduler::ends::length::EpochRows;
use fleetune_scheduler::ends::outcomes::EndForecast;
use fleetune_scheduler::ends::planned::durations;
use fleetune_scheduler::ends::{ExpectedEnds, expected_ends, measured_speeds};
use fleetune_scheduler::placement::Forecast;
use fleetune_scheduler::state::bookings::booking::BookingChange;
use fleetune_scheduler::state::idle_fleet::IdleFleet;
use fleetune_scheduler::state::{Command, Job};
use fleetune_shared::booking::{BOOKABLE_LABEL, BookingRequest};
use fleetune_shared::{JobSpec, Limits, Offer, PipelineSpec, StageNeed, StageSpec, StageWork};

use super::*;
use crate::scenario::{asks, gpu, of};

/// Memory in GiB and relative speed of each kind of GPU.
const KINDS: [(f64, f64); 3] = [(12.0, 1.0), (16.0, 1.6), (24.0, 2.5)];
/// Time of a step at speed 1, and from a reservation to the start of its trainer.
const STEP_MS: f64 = 40_000.0;
const SETUP_MS: u64 = 20_000;

/// Fleet whose attempts take time.
struct Lab {
    simulation: Simulation,
    speeds: BTreeMap<String, f64>,
    /// Time of each job's steps as a multiple of `STEP_MS`. No recipe shows it.
    slowness: Vec<f64>,
}

impl Lab {
    /// Creates a fleet of `kinds`, whose jobs are up to `1 + spread` times as slow as `STEP_MS`.
    fn new(seed: u64, kinds: &[usize], spread: f64) -> Self {
        let mut simulation = Simulation { fleet: Fleet::new(), random: seed };
        simulation.fleet.version = env!("CARGO_PKG_VERSION");
        let mut speeds = BTreeMap::new();
        for (number, kind) in kinds.iter().enumerate() {
            let agent = format!("gpu-{number}");
            simulation.fleet.join_with(&agent, gpu(KINDS[*kind].0), &[]);
            speeds.insert(agent, KINDS[*kind].1);
        }
        let slowness =
            (0..128).map(|_| 1.0 + spread * simulation.draw(1000) as f64 / 1e3).collect();
        Self { simulation, speeds, slowness }
    }

    fn step_ms(&self, job: &Job) -> f64 {
        let agent = job.lease().unwrap().agent.as_str();
        STEP_MS * self.slowness[job.id.0 as usize % self.slowness.len()] / self.speeds[agent]
    }

    /// Returns when a job on a GPU reports next, and the step at which its attempt ends.
    fn next_report(&self, job: &Job) -> Option<(u64, JobId, u64)> {
        let started_ms = job.lease()?.since_ms + SETUP_MS;
        let last = (job.pause_at().unwrap_or(1.0) * job.spec.steps()? as f64).ceil() as u64;
        let steps = if job.is_running() { last - job.progress?.began.0 } else { 0 };
        Some((started_ms + (steps as f64 * self.step_ms(job)) as u64, job.id, last))
    }

    /// Lets the next report arrive. Returns whether there was one.
    fn advance(&mut self) -> bool {
        let fleet = &self.simulation.fleet;
        let next = fleet.state.jobs().filter_map(|job| self.next_report(job)).min();
        let Some((at_ms, id, steps)) = next else { return false };
        let job = fleet.job(id);
        let tokens_per_second = 1e7 / self.step_ms(job);
        let report = if job.is_running() {
            let rate = job.spec.sweep_keys.get("learning_rate");
            let summary = TrainSummary {
                steps,
                eval_metric: rate.map(|rate| loss(rate, job.pause_at().unwrap_or(1.0))),
                tokens_per_second,
                ..TrainSummary::default()
            };
            let pauses = job.pause_at().is_some();
            let kind = if pauses { ArtifactKind::Checkpoint } else { ArtifactKind::Adapter };
            Report::Finished { artifact: artifact(kind, steps), summary: Box::new(summary) }
        } else {
            Report::Started { steps_total: job.spec.steps().unwrap() }
        };
        let agent = fleet.place(id).unwrap().to_owned();
        let attempt = job.attempt.0;
        let frees_gpu = job.is_running();
        let fleet = &mut self.simulation.fleet;
        fleet.wait(at_ms - fleet.now_ms);
        if frees_gpu {
            fleet.steps(id, 1..=steps, tokens_per_second);
        }
        fleet.report(id, attempt, &agent, report).reply.unwrap();
        if frees_gpu {
            self.settle();
        }
        true
    }

    fn settle(&mut self) {
        let fleet = &mut self.simulation.fleet;
        fleet.advance_pipelines();
        fleet.settle();
    }

    /// Returns the forecast of a state at a time before its next change.
    fn ends_at(&self, state: &State, now_ms: u64) -> ExpectedEnds {
        let step_of = |id: JobId| {
            let job = state.job(id)?;
            let (step, since_ms) = job.progress?.began;
            Some(step + ((now_ms - since_ms) as f64 / self.step_ms(job)) as u64)
        };
        expected_ends(state, &self.simulation.fleet.liveness, &step_of, now_ms)
    }

    fn ends(&self) -> ExpectedEnds {
        self.ends_at(&self.simulation.fleet.state, self.simulation.fleet.now_ms)
    }

    /// Runs a sweep. Returns the real, expected, earliest and latest remaining time after a quarter.
    fn remaining_after_a_quarter(&mut self, sweep: &str) -> Option<[f64; 4]> {
        let name = self.simulation.begin(sweep);
        self.settle();
        let mut history = Vec::new();
        while self.simulation.fleet.state.sweep(&name).unwrap().ended_ms.is_none() {
            history.push((self.simulation.fleet.now_ms, self.simulation.fleet.state.clone()));
            assert!(self.advance(), "no trial of {sweep} runs");
        }
        let end_ms = self.simulation.fleet.now_ms;
        let now_ms = history[0].0 + (end_ms - history[0].0) / 4;
        let (_, state) = history.iter().rfind(|(ms, _)| *ms <= now_ms).unwrap();
        let end = self.ends_at(state, now_ms).sweeps[&name].end?;
        Some([end_ms, end.at_ms, end.earliest_ms, end.latest_ms].map(|ms| (ms - now_ms) as f64))
    }
}

fn rates(count: u64) -> String {
    let rates = Vec::from_iter((1..=count).map(|number| format!("{}", number as f64 / 1e4)));
    format!("learning_rate: [{}]", rates.join(", "))
}

/// Draws a fleet and a sweep, as `bench/reports/scheduling.md` describes them.
fn drawn(seed: u64, is_small: bool) -> (Lab, String) {
    let mut draws = Simulation { fleet: Fleet::new(), random: seed };
    // The first numbers of neighbouring seeds are alike.
    draws.draw(1);
    let kinds = Vec::from_iter((0..2 + draws.draw(3)).map(|_| draws.draw(3) as usize));
    let shows_lengths = draws.draw(2) == 0;
    let mut lab = Lab::new(draws.draw(1 << 30), &kinds, if shows_lengths { 0.2 } else { 1.0 });
    if draws.draw(3) == 0 {
        for _ in 0..4 + draws.draw(9) {
            lab.simulation.fleet.submit(of("bob", asks(8.0, "max_steps: 60")));
        }
    }
    let lengths = if shows_lengths { ", max_steps: [90, 180]" } else { "" };
    let trials = if is_small { 8 + 4 * draws.draw(4) } else { 24 + 8 * draws.draw(3) };
    let (search, rates) = match seed % 3 {
        0 => ("strategy: grid".to_owned(), rates(if shows_lengths { trials / 2 } else { trials })),
        1 => (format!("strategy: random, max_trials: {trials}"), RATES.to_owned()),
        _ => {
            let trials = if is_small { 9 + draws.draw(45) } else { 54 + draws.draw(28) };
            (format!("strategy: asha, max_trials: {trials}"), RATES.to_owned())
        }
    };
    let concurrent = if draws.draw(4) == 0 { 2 } else { 99 };
    let settings = format!("{search}, seed: {seed}, max_concurrent: {concurrent}");
    (lab, format!("{{{settings}, parameters: {{{rates}{lengths}}}}}"))
}

/// Prints the figures of sweeps, each with its error and whether its range has covered its end.
/// Returns the shares within 25 % and within the range.
fn print_figures(class: &str, sweeps: &[(f64, bool)]) -> (f64, f64) {
    let mut errors = Vec::from_iter(sweeps.iter().map(|(error, _)| *error));
    errors.sort_by(f64::total_cmp);
    let count = sweeps.len();
    let near = errors.partition_point(|error| *error <= 0.25);
    let covered = sweeps.iter().filter(|(_, is_covered)| *is_covered).count();
    eprintln!(
        "{class}: {count} sweeps, {near} within 25 %, {covered} within the range; median error {:.1} %",
        100.0 * errors[count / 2]
    );
    (near as f64 / count as f64, covered as f64 / count as f64)
}

/// `FLEETUNE_SWEEP_SEEDS=0..1000` chooses the seeds.
#[test]
#[ignore = "slow"]
fn after_a_quarter_of_a_sweep_its_remaining_time_is_known() {
    let seeds = std::env::var("FLEETUNE_SWEEP_SEEDS").unwrap_or_else(|_| "0..30".into());
    let (first, end) = seeds.split_once("..").expect("FLEETUNE_SWEEP_SEEDS=FIRST..END");
    let mut classes: BTreeMap<String, Vec<(f64, bool)>> = BTreeMap::new();
    for seed in first.parse::<u64>().unwrap()..end.parse().unwrap() {
        for size in ["small", "large"] {
            let (mut lab, sweep) = drawn(seed, size == "small");
            let times = lab.remaining_after_a_quarter(&sweep);
            let error = times.map_or(f64::INFINITY, |[real, expected, ..]| expected / real - 1.0);
            let is_covered = times.is_some_and(|[real, _, low, high]| low <= real && real <= high);
            if error.abs() > 0.25 {
                eprintln!("seed {seed}: {:+.0} % for {sweep}", 100.0 * error);
            }
            let strategy = ["grid", "random", "halving"][(seed % 3) as usize];
            for class in ["all".to_owned(), size.to_owned(), format!("{size} {strategy}")] {
                classes.entry(class).or_default().push((error.abs(), is_covered));
            }
        }
    }
    let figures = BTreeMap::from_iter(
        classes.iter().map(|(class, sweeps)| (class.as_str(), print_figures(class, sweeps))),
    );
    // Small sweeps are not held to the target: one long trial on a slow GPU can decide their end.
    let (near, covered) = figures["large"];
    assert!(near >= 0.9 && covered >= 0.8);
    assert!(figures["small"].0 >= 0.5);
}

#[test]
fn populations_brackets_budgets_and_limits_count() {
    let random = "strategy: random, max_trials: 12";
    for (settings, gpus_max) in [
        ("strategy: pbt, max_trials: 4, min_resource: 0.25".to_owned(), None),
        ("strategy: hyperband, max_trials: 17".to_owned(), None),
        (format!("{random}, budget: {{gpu_hours: 3.5}}"), None),
        (format!("{random}, budget: {{steps: 300}}"), None),
        (format!("{random}, max_concurrent: 1"), None),
        (random.to_owned(), Some(1)),
    ] {
        let mut lab = Lab::new(0, &[0, 0], 0.0);
        lab.simulation.fleet.limit(Some("ann"), Limits { gpus_max, ..Limits::default() });
        let sweep = format!("{{{settings}, parameters: {{{RATES}}}}}");
        let [real, expected, ..] = lab.remaining_after_a_quarter(&sweep).expect(&sweep);
        assert!((expected / real - 1.0).abs() < 0.3, "{sweep}: {expected} ms, not {real}");
    }
}

#[test]
fn every_seed_of_a_group_counts() {
    let parameters = format!("parameters: {{{}, seed: [1, 2, 3, 4]}}", rates(3));
    // The budget is spent within the first group, which still ends.
    for settings in ["max_concurrent: 1", "max_concurrent: 1, budget: {steps: 10}"] {
        let sweep = format!("{{{settings}, {parameters}}}\nsweep_mean_over_seeds: true");
        let times = Lab::new(0, &[0], 0.0).remaining_after_a_quarter(&sweep);
        let [real, expected, ..] = times.expect(&sweep);
        assert!((expected / real - 1.0).abs() < 0.25, "{sweep}: {expected} ms, not {real}");
    }
}

#[test]
fn a_sweep_without_an_end_says_why() {
    let mut lab = Lab::new(0, &[0], 0.0);
    let name = lab.simulation.begin(&format!("{{parameters: {{{}}}}}", rates(4)));
    lab.settle();
    let why = |ends: ExpectedEnds| {
        assert_eq!(ends.sweeps[&name].end, None);
        ends.sweeps[&name].note.clone().unwrap()
    };
    assert_eq!(why(lab.ends()), "no comparable job has been measured yet");
    assert!(lab.advance() && lab.advance());
    assert!(lab.ends().sweeps[&name].end.is_some());
    let Fleet { state, now_ms, .. } = &lab.simulation.fleet;
    let away = expected_ends(state, &Liveness::default(), &|_| None, *now_ms);
    assert_eq!(why(away), "no GPU is available");
}

#[test]
fn a_trial_that_waits_for_its_retry_does_not_begin_before() {
    let mut lab = Lab::new(0, &[0], 0.0);
    let sweep = format!("{{max_concurrent: 1, parameters: {{{}}}}}", rates(2));
    let name = lab.simulation.begin(&sweep);
    lab.settle();
    assert!(lab.advance() && lab.advance());
    lab.simulation.fleet.fault(JobId(2), "No space left on device");
    let fleet = &lab.simulation.fleet;
    let retry_ms = fleet.job(JobId(2)).retry_ms;
    assert!(retry_ms > fleet.now_ms);
    let end_ms = |now_ms| lab.ends_at(&fleet.state, now_ms).sweeps[&name].end.unwrap().at_ms;
    assert_eq!(end_ms(fleet.now_ms), end_ms(retry_ms));
}

/// Returns two trainings of an hour and one of unknown length, each after the one before.
fn stages() -> Vec<StageSpec> {
    let stage = |(number, keys): (u32, &str)| StageSpec {
        name: format!("stage-{number}"),
        needs: Vec::from_iter(number.checked_sub(1).map(|stage| StageNeed { stage, role: None })),
        work: StageWork::Job { spec: Box::new(asks(8.0, &format!("{keys}\ndtype: float32"))) },
    };
    let keys = ["max_steps: 90\nseed: 1", "max_steps: 90\nseed: 2", "num_train_epochs: 1"];
    (0..).zip(keys).map(stage).collect()
}

/// Returns a fleet in which one job has run for an hour, on the smaller GPU.
fn measured_lab() -> Lab {
    let mut lab = Lab::new(0, &[0], 0.0);
    lab.simulation.fleet.submit(asks(8.0, "max_steps: 90\ndtype: float32"));
    lab.settle();
    while lab.advance() {}
    lab
}

/// Returns a sweep whose trials are like the job of [`measured_lab`].
fn measured_sweep(sweep: &str) -> SweepSpec {
    // Without a data type, the fleet's GPUs would get another one than the measured job had.
    let mut sweep = spec(sweep);
    sweep.recipe.dtype = Some(fleetune_shared::recipe::Dtype::Float32);
    sweep
}

fn hours(forecast: &EndForecast, now_ms: u64) -> Option<f64> {
    forecast.end.map(|end| ((end.at_ms - now_ms) as f64 / 3.6e6 * 10.0).round() / 10.0)
}

#[test]
fn later_stages_count_or_are_named() {
    let mut lab = measured_lab();
    let now_ms = lab.simulation.fleet.now_ms;
    let spec = Box::new(PipelineSpec { name: "p".into(), user: "ann".into(), stages: stages() });
    let start = Command::StartPipeline { request: RequestId("p".into()), spec, now_ms };
    lab.simulation.fleet.apply(start).reply.unwrap();
    lab.settle();
    let ends = lab.ends();
    assert_eq!(hours(&ends.pipelines["p"], now_ms), Some(2.0));
    let note = ends.pipelines["p"].note.as_deref();
    assert_eq!(note, Some("this leaves out `stage-2`, whose duration is unknown"));
}

#[test]
fn only_measured_gpus_have_a_duration() {
    let mut fleet = measured_lab().simulation.fleet;
    fleet.join_with("twin", gpu(12.0), &[]);
    fleet.join_with("unmeasured", gpu(24.0), &[]);
    fleet.join_with("too-small", gpu(2.0), &[]);
    let sweep = measured_sweep(&format!("{{parameters: {{{}}}}}", rates(2)));
    let work = StageWork::Sweep { spec: Box::new(sweep) };
    let stages = [StageSpec { name: String::new(), needs: Vec::new(), work }];
    let agents = fleetune_scheduler::view::agents(&fleet.state, &fleet.liveness);
    let found = durations(
        &IdleFleet::of_agents(&agents),
        &measured_speeds(&fleet.state),
        &BTreeMap::new(),
        &stages,
        &EpochRows::default(),
    );
    let [small, large] = &found[..] else { panic!("{found:?}") };
    assert!(hours(&small.forecast, 0).is_some_and(|it| (0.8..=1.4).contains(&it)), "{small:?}");
    assert_eq!((small.count, large.count, large.forecast.end), (2, 1, None));
}

#[test]
fn a_duration_counts_only_the_gpus_that_the_user_may_have() {
    let mut fleet = measured_lab().simulation.fleet;
    fleet.join_with("twin", gpu(12.0), &[]);
    let sweep = measured_sweep(&format!("{{parameters: {{{}}}}}", rates(2)));
    let work = StageWork::Sweep { spec: Box::new(sweep) };
    let stages = [StageSpec { name: String::new(), needs: Vec::new(), work }];
    let agents = fleetune_scheduler::view::agents(&fleet.state, &fleet.liveness);
    let [free, limited] = [None, Some(1)].map(|gpus_max| {
        let found = durations(
            &IdleFleet::of_agents(&agents).with_gpus_max(gpus_max),
            &measured_speeds(&fleet.state),
            &BTreeMap::new(),
            &stages,
            &EpochRows::default(),
        );
        (found[0].count, hours(&found[0].forecast, 0).unwrap().round())
    });
    // Each of the two trials takes an hour.
    assert_eq!((free, limited), ((2, 1.0), (1, 2.0)));
}

#[test]
fn a_duration_is_that_of_the_agents_with_the_jobs_label() {
    let mut fleet = measured_lab().simulation.fleet;
    fleet.join_with("slow", Offer { labels: ["slow".to_owned()].into(), ..gpu(12.0) }, &[]);
    let agents = fleetune_scheduler::view::agents(&fleet.state, &fleet.liveness);
    let speeds = measured_speeds(&fleet.state);
    let relative = BTreeMap::from([(name("gpu-0"), 1.0), (name("slow"), 0.25)]);
    let [any, slow] = [None, Some(vec!["slow".to_owned()])].map(|labels| {
        let mut sweep = measured_sweep(&format!("{{parameters: {{{}}}}}", rates(1)));
        sweep.recipe.labels = labels;
        let work = StageWork::Sweep { spec: Box::new(sweep) };
        let stages = [StageSpec { name: String::new(), needs: Vec::new(), work }];
        let found = durations(
            &IdleFleet::of_agents(&agents),
            &speeds,
            &relative,
            &stages,
            &EpochRows::default(),
        );
        (found[0].count, found[0].forecast.end.unwrap().at_ms)
    });
    assert_eq!((any.0, slow.0), (2, 1));
    assert!((slow.1 as f64 / any.1 as f64 - 4.0).abs() < 0.01, "{slow:?} and {any:?}");
}

#[test]
fn excluded_kinds_have_no_row_and_slow_cards_are_slow_together() {
    let mut lab = Lab::new(0, &[0, 1, 2], 0.0);
    for _ in 0..3 {
        lab.simulation.fleet.submit(asks(8.0, "max_steps: 90\ndtype: float32"));
    }
    lab.settle();
    while lab.advance() {}
    let mut fleet = lab.simulation.fleet;
    for (agent, gib) in [("a", 12.0), ("b", 16.0)] {
        fleet.join_with(agent, Offer { labels: ["slow".to_owned()].into(), ..gpu(gib) }, &[]);
    }
    let agents = fleetune_scheduler::view::agents(&fleet.state, &fleet.liveness);
    let speeds = measured_speeds(&fleet.state);
    let rows = |label: &str, speed: f64| {
        let relative = [("gpu-0", 1.0), ("gpu-1", 1.0), ("a", speed), ("b", speed)];
        let relative = BTreeMap::from(relative.map(|(agent, speed)| (name(agent), speed)));
        let mut sweep = measured_sweep(&format!("{{parameters: {{{}}}}}", rates(2)));
        sweep.recipe.labels = Some(vec![label.to_owned()]);
        let work = StageWork::Sweep { spec: Box::new(sweep) };
        let stages = [StageSpec { name: String::new(), needs: Vec::new(), work }];
        durations(
            &IdleFleet::of_agents(&agents),
            &speeds,
            &relative,
            &stages,
            &EpochRows::default(),
        )
    };
    assert!(rows("absent", 1.0).is_empty());
    let (usual, slow) = (rows("slow", 1.0), rows("slow", 0.25));
    assert_eq!(Vec::from_iter(slow.iter().map(|it| it.count)), [1, 1, 2]);
    for (usual, slow) in usual.iter().zip(&slow) {
        let [usual, slow] = [usual, slow].map(|it| it.forecast.end.unwrap().at_ms as f64);
        assert!((slow / usual - 4.0).abs() < 0.01, "{slow} and {usual} ms");
    }
}

#[test]
fn a_range_is_wide_as_far_as_its_rows_have_not_run() {
    // An hour of timed work comes first. Another `max_length` stands for other rows.
    for (steps, needs, factors) in [(1, 1, 1.3..1.6), (4_500, 1, 3.9..4.1), (90, 0, 3.9..4.1)] {
        let mut lab = Lab::new(0, &[0], 0.0);
        let job = |steps: u64, length: u64| {
            asks(8.0, &format!("max_steps: {steps}\nmax_length: {length}\ndtype: float32"))
        };
        lab.simulation.fleet.submit(job(80, 500));
        lab.settle();
        while lab.advance() {}
        let mut stages = stages();
        stages.truncate(2);
        stages[0].work = StageWork::Job { spec: Box::new(job(90, 500)) };
        stages[1].work = StageWork::Job { spec: Box::new(job(steps, 499)) };
        stages[1].needs.truncate(needs);
        let now_ms = lab.simulation.fleet.now_ms;
        let spec = Box::new(PipelineSpec { name: "p".into(), user: "ann".into(), stages });
        let start = Command::StartPipeline { request: RequestId("p".into()), spec, now_ms };
        lab.simulation.fleet.apply(start).reply.unwrap();
        lab.settle();
        let end = lab.ends().pipelines["p"].end.unwrap();
        let factor = (end.latest_ms - now_ms) as f64 / (end.at_ms - now_ms) as f64;
        assert!(factors.contains(&factor), "{factor} with {steps} steps");
    }
}

#[test]
fn a_sweep_ends_after_a_booking_that_waits_ahead_of_it() {
    let mut lab = measured_lab();
    let fleet = &mut lab.simulation.fleet;
    let offer = Offer { labels: [BOOKABLE_LABEL.to_owned()].into(), ..gpu(KINDS[0].0) };
    fleet.apply(Command::Offer { agent: name("gpu-0"), offer }).reply.unwrap();
    let duration_ms = 48 * 3_600_000;
    let asked = BookingRequest { user: "bob".into(), duration_ms, ..BookingRequest::default() };
    let request = BookingChange::Request { request_id: RequestId("b".into()), asked: asked.into() };
    fleet.apply_now(Command::Booking(request)).reply.unwrap();
    lab.simulation.begin_with(measured_sweep(&format!("{{parameters: {{{}}}}}", rates(2))));
    lab.settle();
    let Fleet { state, liveness, now_ms, .. } = &lab.simulation.fleet;
    let start_ms = Forecast::new(state, liveness, *now_ms).expected_ms(JobId(2)).unwrap();
    assert_eq!(start_ms, now_ms + duration_ms);
    let forecast = &lab.ends().sweeps["s"];
    assert!(forecast.end.unwrap().earliest_ms >= start_ms, "{forecast:?}");
    assert!((1.6..=2.4).contains(&hours(forecast, start_ms).unwrap()), "{forecast:?}");
}

#[test]
fn a_preempted_trial_continues_after_the_urgent_job() {
    let mut lab = measured_lab();
    lab.simulation.begin_with(measured_sweep(&format!("{{parameters: {{{}}}}}", rates(2))));
    lab.settle();
    assert!(lab.advance());
    let fleet = &mut lab.simulation.fleet;
    fleet.wait(1_800_000);
    fleet.submit(JobSpec { priority: 1, ..asks(8.0, "max_steps: 90\ndtype: float32") });
    let now_ms = fleet.now_ms;
    let left = hours(&lab.ends().sweeps["s"], now_ms).unwrap();
    assert!((2.2..=2.8).contains(&left), "{left} h for a job and one and a half trials");
}

#[test]
fn the_largest_sweep_has_an_end() {
    let mut lab = measured_lab();
    let sweep = format!("{{strategy: random, max_trials: 1000, parameters: {{{RATES}}}}}");
    lab.simulation.begin_with(measured_sweep(&sweep));
    lab.settle();
    let left = hours(&lab.ends().sweeps["s"], lab.simulation.fleet.now_ms).unwrap();
    assert!((950.0..=1_060.0).contains(&left), "{left} h");
}
