//! Jobs with `int8_matmul` in a fleet. [`crate::fit`] shows that the key costs them no GPU.

use fleetune_estimate::known_config;
use fleetune_scheduler::state::Report;
use fleetune_scheduler::state::queue::int8::int8_notes_of_job;
use fleetune_scheduler::state::speed::relative_speed;
use fleetune_shared::{JobId, JobSpec, ModelSpec, Offer, Work};

use crate::scenario::{Fleet, gpu, name, needs, recipe};

const KEY: &str = "int8_matmul: true";
const STEPS: u64 = 1_000;
const AMPERE: (&str, u32) = ("ampere", 8);
const VOLTA: (&str, u32) = ("volta", 7);

/// Returns an upgraded fleet. Each agent's name is also its label and the name of its GPU.
fn fleet(agents: &[(&str, u32)]) -> Fleet {
    let mut fleet = Fleet::new();
    (fleet.version, fleet.stopwatch) = (env!("CARGO_PKG_VERSION"), Some((1, 0)));
    agents.iter().for_each(|agent| join(&mut fleet, *agent));
    fleet
}

fn join(fleet: &mut Fleet, (name, major): (&str, u32)) {
    let mut offer = Offer { labels: [name.to_owned()].into(), ..gpu(19.52) };
    (offer.gpu.name, offer.gpu.compute_capability) = (name.into(), Some((major, 0)));
    fleet.join_with(name, offer, &[]);
}

fn job(fleet: &Fleet, keys: &str) -> JobSpec {
    job_of_rows(fleet, 1, keys)
}

fn job_of_rows(fleet: &Fleet, rows: usize, keys: &str) -> JobSpec {
    let model = ModelSpec::from_hf_config(&known_config("llama-3.2-1b").unwrap()).unwrap();
    let keys = format!(
        "max_length: 2048\nper_device_train_batch_size: {rows}\nmax_steps: {STEPS}\n{keys}"
    );
    let recipe = Box::new(recipe(&keys).fit_model(&model).unwrap());
    let spec = JobSpec { work: Work::Train { recipe }, model, ..needs(0.0) };
    fleet.state.with_defaults(spec).unwrap()
}

/// Runs a whole job on `agent`.
fn run(fleet: &mut Fleet, agent: &str, keys: &str, step_ms: u64) {
    let id = fleet.submit(job(fleet, &format!("labels: [{agent}]\n{keys}")));
    fleet.settle();
    fleet.report(id, 1, agent, Report::Started { steps_total: STEPS }).reply.unwrap();
    fleet.wait(STEPS * step_ms);
    fleet.steps(id, 1..=STEPS, 2048e3 / step_ms as f64);
    fleet.finish(id);
}

fn step_ms(fleet: &Fleet, id: JobId, agent: &str) -> u64 {
    let agent = fleet.state.agent(&name(agent)).unwrap();
    (fleet.state.ms_expected(fleet.job(id), agent).unwrap() + STEPS / 2) / STEPS
}

#[test]
fn steps_in_int8_and_in_floats_are_timed_apart() {
    let mut fleet = fleet(&[AMPERE, VOLTA]);
    run(&mut fleet, "ampere", "", 900);
    run(&mut fleet, "ampere", KEY, 600);
    // This card ignores the key, so it is half as fast, and not a third.
    run(&mut fleet, "volta", KEY, 1_800);
    let speed = relative_speed(&fleet.state, fleet.state.agent(&name("volta")).unwrap()).unwrap();
    assert!((speed - 0.5).abs() < 0.01, "{speed}");
    let [plain, keyed] = ["", KEY].map(|keys| fleet.submit(job(&fleet, keys)));
    assert_eq!([plain, keyed].map(|id| step_ms(&fleet, id, "ampere")), [900, 600]);
    assert_eq!([plain, keyed].map(|id| step_ms(&fleet, id, "volta")), [1_800, 1_800]);
}

#[test]
fn the_other_arithmetic_is_a_first_guess() {
    let mut fleet = fleet(&[AMPERE]);
    run(&mut fleet, "ampere", "", 900);
    // Only a job with the key puts a new field into the state.
    assert!(!serde_json::to_string(&fleet.state).unwrap().contains("int8"));
    let keyed = fleet.submit(job(&fleet, KEY));
    assert_eq!(step_ms(&fleet, keyed, "ampere"), 900);
}

#[test]
fn a_trial_with_the_key_reserves_more_than_its_twin_in_the_same_round() {
    let mut fleet = fleet(&[AMPERE, ("ada", 8)]);
    let keys = |value| format!("gradient_checkpointing: true\nint8_matmul: {value}");
    let specs = [false, true].map(|value| job_of_rows(&fleet, 4, &keys(value)));
    let ids = specs.map(|spec| fleet.submit(spec));
    fleet.settle();
    let [plain, keyed] = ids.map(|id| fleet.job(id).lease().unwrap().vram_bytes);
    assert!(keyed > plain, "{keyed} and {plain}");
}

#[test]
fn a_submission_says_where_the_key_has_no_effect() {
    let notes = |agents: &[(&str, u32)], keys: &str| {
        let fleet = fleet(agents);
        int8_notes_of_job(&fleet.state, &job(&fleet, &format!("{KEY}\n{keys}"))).join("\n")
    };
    let too_old = "`int8_matmul` has no effect on a GPU below compute capability 8.0";
    assert_eq!(notes(&[AMPERE], ""), "");
    assert_eq!(notes(&[VOLTA], ""), too_old);
    assert_eq!(notes(&[AMPERE, VOLTA], ""), format!("volta: {too_old}"));
    assert_eq!(notes(&[AMPERE, VOLTA], "labels: [ampere]"), "");
    for agents in [&[AMPERE, VOLTA][..], &[]] {
        let note = notes(agents, "use_peft: false");
        assert_eq!(note, "`int8_matmul` has no effect without an adapter");
    }
}
