//! Values of trials, and the trials that are checked before a sweep is accepted.

use fleetune_scheduler::sweep::Trial;
use fleetune_scheduler::sweep::to_check::trials_to_check;

use super::*;

const RATE: &str = "learning_rate: {min: 1e-4, max: 2e-2, distribution: log_uniform}";
const OTHERS: &str = "r: [4, 8], warmup_steps: {min: 1, max: 50, when: {r: 8}}";

fn sweep(settings: &str) -> String {
    format!("{{{settings}, parameters: {{{RATE}, {OTHERS}}}}}")
}

fn listed(trials: &[Trial]) -> String {
    let values = |trial: &Trial| Vec::from_iter(trial.keys.values().cloned()).join(" ");
    Vec::from_iter(trials.iter().map(values)).join(", ")
}

/// Returns whether each of as many equal parts of [`RATE`] as there are rates has one.
fn is_even<'a>(rates: impl ExactSizeIterator<Item = &'a String>) -> bool {
    let count = rates.len();
    let part = |rate: &String| (rate.parse::<f64>().unwrap() / 1e-4).log(200.0) * count as f64;
    let mut parts = Vec::from_iter(rates.map(|rate| part(rate) as usize));
    parts.sort_unstable();
    parts.into_iter().eq(0..count)
}

/// The values are those that `fleetune sweep --dry-run` of release db33312 prints.
#[test]
fn released_sweeps_keep_their_draws() {
    let random =
        "0.0005794 8 8, 0.0001686 8 39, 0.0005872 4, 0.002256 8 26, 0.0006076 4, 0.0001685 8 46";
    for (settings, expected) in [
        ("strategy: random", random),
        ("strategy: asha", random),
        (
            "strategy: hyperband, seed: 7",
            "0.007919 4, 0.000156 8 18, 0.0003377 4, 0.008664 4, 0.0001467 4, 0.001441 4",
        ),
        (
            "strategy: tpe",
            "0.001064 8 25, 0.0003291 4, 0.0008215 4, 0.0001373 8 45, 0.002823 4, 0.0001078 4",
        ),
        (
            "sampler: tpe, seed: 7",
            "0.01068 4, 0.002069 4, 0.01954 8 47, 0.0002499 8 48, 0.00772 4, 0.0004075 4",
        ),
    ] {
        let trials = expand(&file(&sweep(&format!("{settings}, max_trials: 6")))).unwrap();
        assert_eq!(listed(&trials), expected, "{settings}");
    }
}

#[test]
fn stratified_draws_cover_ranges_choices_and_conditional_keys() {
    for strategy in ["random", "asha", "hyperband", "tpe"] {
        for seed in 0..10 {
            let settings =
                format!("strategy: {strategy}, seed: {seed}, stratified: true, max_trials: 8");
            let trials = expand(&file(&sweep(&settings))).unwrap();
            assert!(is_even(trials.iter().map(|it| &it.keys["learning_rate"])), "{settings}");
            let warmup = trials.iter().filter_map(|it| it.values.get("warmup_steps")?.as_u64());
            let mut quarters = Vec::from_iter(warmup.map(|steps| (steps - 1) * 4 / 50));
            quarters.sort_unstable();
            assert_eq!(quarters, [0, 1, 2, 3], "{settings}");
        }
    }
    let lists = "{strategy: random, stratified: true, parameters: {r: [4, 8], seed: [1, 2, 3]}}";
    assert_eq!(expand(&file(lists)).unwrap().len(), 6, "each combination once");
}

#[test]
fn an_extension_fills_the_gaps_and_tpe_follows_results_after_its_first_trials() {
    let mut simulation = Simulation::new(1);
    let name = simulation.begin(&sweep("strategy: random, stratified: true, max_trials: 6"));
    simulation.finish(&name, false);
    let (change, now_ms) = (SweepChange::Extend { trials: 6 }, simulation.fleet.now_ms);
    simulation.fleet.apply(Command::ChangeSweep { sweep: name.clone(), change, now_ms });
    let trials = simulation.finish(&name, false).trials;
    assert!(trials.len() == 12 && is_even(trials.iter().map(|it| &it.values["learning_rate"])));

    let name = simulation
        .begin(&sweep("strategy: tpe, stratified: true, max_trials: 20, max_concurrent: 1"));
    let trials = simulation.finish(&name, false).trials;
    let halves =
        trials.chunks(10).map(|half| is_even(half.iter().map(|it| &it.values["learning_rate"])));
    assert_eq!(Vec::from_iter(halves), [true, false]);
}

#[test]
fn trials_of_a_stratified_population_stay_readable_for_released_agents() {
    let sweep = format!("{{strategy: pbt, stratified: true, parameters: {{{RATE}}}}}");
    let trials = expand(&file(&sweep)).unwrap();
    assert!(is_even(trials.iter().map(|it| &it.keys["learning_rate"])));
    assert_eq!(trials[0].recipe.keys().sweep.as_ref().unwrap().stratified, None);
}

#[test]
fn choices_and_ends_of_ranges_are_checked_under_their_conditions() {
    let checked = |sweep: &str| listed(&trials_to_check(&file(sweep)).unwrap());
    assert_eq!(
        checked(&sweep("seed: 7, max_trials: 1")),
        "0.007919 4, 0.0001 4, 0.02 4, 0.007919 8 25, 0.007919 8 1, 0.007919 8 50"
    );
    assert_eq!(checked("{parameters: {r: [4, 8]}}"), "4, 8");
    assert_eq!(checked("{max_trials: 1, parameters: {r: [4, 8]}}"), "4, 8");
    let open = checked("{max_trials: 1, parameters: {lora_dropout: {min: 0, max: 1}}}");
    assert!(open.ends_with(", 0.0"), "an end that no job can have is left out: {open}");
}

/// Admits a sweep whose model and data have `files` files each.
pub(super) fn admitted(sweep: &str, files: usize) -> admit::Part {
    use fleetune_shared::{ArtifactFile, BlobHash, ByteSize, Input, InputRole};
    let input = |role, number| {
        let name = format!("{number:x>200}").try_into().unwrap();
        Input { role, file: ArtifactFile { name, blob: BlobHash([1; 32]), bytes: ByteSize(1) } }
    };
    let mut spec = spec(sweep);
    spec.recipe.eval_dataset = None;
    spec.recipe.test_split_size = Some(0.1);
    let both = |number| [input(InputRole::Model, number), input(InputRole::Data, number)];
    spec.inputs[0].files = (0..files).flat_map(both).collect();
    admit::sweep(&State::default(), spec).unwrap().parts.remove(0)
}

#[test]
fn large_trials_are_not_all_kept_in_memory() {
    let part = admitted(&format!("{{parameters: {{r: {:?}}}}}", Vec::from_iter(1..=64)), 500);
    assert!(part.omitted > 0 && part.jobs.len() + part.omitted == 64, "{}", part.omitted);
}

#[test]
fn one_job_stands_for_all_that_differ_only_in_the_learning_rate() {
    let jobs = |others: &str| {
        admitted(
            &format!("{{strategy: random, max_trials: 100, parameters: {{{RATE}{others}}}}}"),
            1,
        )
        .jobs
    };
    assert_eq!(Vec::from_iter(jobs("").into_iter().map(|job| job.name)), ["s-1"]);
    assert_eq!(jobs(", per_device_train_batch_size: [2, 4], r: [2, 4]").len(), 4);
}
