//! `use_idle_gpus` and the size of a sweep, on real sizes.

use fleetune_scheduler::placement::idle_gpus::ExpectedGain;
use fleetune_shared::recipe::SweepStrategy;
use fleetune_shared::{LinkServer, Requirements, WorkerLinks};

use super::*;
use crate::commands::check::estimate::known_gpu;

/// Returns machines with an RTX 4000 Ada each, whose agents have `--share`.
fn machines(count: u64) -> Vec<Offer> {
    let offer = |number: u64| {
        let agent = format!("agent-{number}").parse().unwrap();
        let server = Some(LinkServer { address: format!("host-{number}:7071"), agent });
        Offer {
            host_id: Some(number),
            worker_links: Some(WorkerLinks { process: number, server }),
            ..Offer::of(known_gpu("RTX 4000 Ada").unwrap())
        }
    };
    (0..count).map(offer).collect()
}

struct Outcome {
    keys: RecipeKeys,
    gain: Option<ExpectedGain>,
    summary: String,
}

/// Returns what `init --sweep` writes for Qwen2.5-7B in 4 bits.
fn with_sweep(offers: Vec<Offer>, tokens: u64, pairs: &[&str]) -> Outcome {
    with_sweep_on(offers, &rows_of(tokens), pairs)
}

fn with_sweep_on(offers: Vec<Offer>, rows: &Rows, pairs: &[&str]) -> Outcome {
    with_sweep_in(fleet_of(offers), rows, pairs)
}

fn with_sweep_in(fleet: MeasuredFleet, rows: &Rows, pairs: &[&str]) -> Outcome {
    let mut draft = draft(&[&["load_in_4bit=true"], pairs].concat());
    sweep::describe(&mut draft, 1.0, false);
    let target = Target::of_fleet(fleet, &Requirements::default()).unwrap();
    let fitted = run::describe(&mut draft, &qwen(), &target, rows, 16).unwrap();
    sweep::complete(&mut draft, false, &fitted, rows).unwrap();
    let keys = RecipeKeys::read(&draft.yaml("").unwrap()).unwrap();
    Outcome { keys, gain: fitted.gain, summary: fitted.summary }
}

#[test]
fn long_rows_get_all_idle_gpus_and_one_trial_continues() {
    let Outcome { keys, gain, summary } = with_sweep(machines(5), 880, &[]);
    let (gain, sweep) = (gain.unwrap(), keys.sweep.unwrap());
    assert!(gain.gpus == 5 && (2.5..3.5).contains(&gain.speedup), "{gain:?}");
    assert!(keys.use_idle_gpus == Some(true) && summary.contains("bits"), "{summary}");
    assert_eq!((sweep.strategy, sweep.rungs), (Some(SweepStrategy::Asha), Some(vec![0.333])));
    assert_eq!((sweep.max_trials, sweep.reduction_factor), (Some(5), Some(5)));
}

#[test]
fn the_gain_and_the_trials_count_only_the_gpus_that_the_user_may_have() {
    let outcome = |gpus_max| {
        let mut fleet = fleet_of(machines(5));
        fleet.gpus_max = Some(gpus_max);
        with_sweep_in(fleet, &rows_of(880), &[])
    };
    let Outcome { keys, gain, .. } = outcome(2);
    assert_eq!((gain.unwrap().gpus, keys.sweep.unwrap().max_trials), (2, Some(4)));
    let Outcome { keys, gain, .. } = outcome(1);
    assert!(gain.unwrap().obstacle.unwrap().contains("limit of GPUs"));
    assert_eq!(keys.use_idle_gpus, None);
}

#[test]
fn short_rows_get_a_whole_trial_for_each_gpu() {
    for (gpus, trials, max) in [(1, 4, 6.325e-4), (6, 6, 1.125e-3), (9, 8, 2e-3)] {
        let Outcome { keys, gain, .. } = with_sweep(machines(gpus), 64, &[]);
        let sweep = keys.sweep.unwrap();
        assert_eq!((keys.use_idle_gpus, gain.unwrap().gpus), (None, 1));
        assert_eq!((sweep.strategy, sweep.max_trials), (Some(SweepStrategy::Random), Some(trials)));
        assert_eq!(json!(sweep.parameters)["learning_rate"]["max"], max);
    }
}

#[test]
fn all_trials_on_labels_run_to_their_end() {
    let Outcome { keys, .. } =
        with_sweep_on(machines(5), &Rows { classes: Some(4), ..rows_of(880) }, &[]);
    assert_eq!((keys.use_idle_gpus, keys.sweep.unwrap().rungs), (Some(true), None));
}

#[test]
#[ignore = "slow"]
fn agents_without_a_server_gain_only_within_their_process() {
    let gain = |process: fn(u64) -> u64| {
        let alone = |mut offer: Offer| {
            offer.host_id = offer.host_id.map(process);
            offer.worker_links = offer.host_id.map(|process| WorkerLinks { process, server: None });
            offer
        };
        with_sweep(machines(2).into_iter().map(alone).collect(), 128, &[]).gain.unwrap()
    };
    assert!(gain(|own| own).obstacle.unwrap().ends_with("needs --share"));
    assert!(gain(|_| 0).is_worthwhile());
    // Over the network, such a step is too short.
    assert!(!with_sweep(machines(2), 128, &[]).gain.unwrap().is_worthwhile());
}

#[test]
fn a_gain_that_needs_only_share_is_named() {
    let mut offers = machines(5);
    offers.iter_mut().flat_map(|it| &mut it.worker_links).for_each(|it| it.server = None);
    for (tokens, is_named) in [(880, true), (64, false)] {
        let Outcome { keys, summary, .. } = with_sweep(offers.clone(), tokens, &[]);
        assert_eq!((keys.use_idle_gpus, summary.contains("--share")), (None, is_named));
    }
}

#[test]
#[ignore = "slow"]
fn the_keys_of_the_user_have_the_last_word() {
    for (pair, has_key) in [
        ("use_idle_gpus=false", false),
        ("sweep.strategy=random", true),
        ("sweep.strategy=tpe", true),
        ("sweep.parameters.weight_decay=[0, 0.1]", true),
    ] {
        let Outcome { keys, .. } = with_sweep(machines(5), 880, &[pair]);
        assert_eq!(
            (keys.use_idle_gpus, keys.sweep.unwrap().rungs),
            (Some(has_key), None),
            "{pair}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn the_search_follows_the_trials_and_seeds_of_the_user_and_the_gain() {
    let sweep = |tokens, pair| {
        let sweep = with_sweep(machines(5), tokens, &[pair]).keys.sweep.unwrap();
        (sweep.max_trials.unwrap(), sweep.reduction_factor)
    };
    assert_eq!(sweep(880, "sweep.max_trials=8"), (8, Some(8)));
    assert_eq!(sweep(880, "sweep.max_trials=1"), (1, None));
    assert_eq!(sweep(880, "sweep.reduction_factor=2"), (5, Some(2)));
    assert_eq!(sweep(880, "sweep.parameters.seed=[1, 2]"), (8, None));
    assert_eq!(sweep(64, "use_idle_gpus=true"), (5, None));
}

#[test]
fn another_strategy_displaces_the_keys_of_pruning() {
    let text =
        "sweep: {strategy: asha, rungs: [0.333], reduction_factor: 5, parameters: {r: [4, 8]}}";
    let left_out = |pairs: &[&str]| {
        let changes = Changes::parse(pairs.iter().copied()).unwrap();
        changes.apply(&RecipeKeys::read(text).unwrap()).unwrap().left_out
    };
    assert_eq!(left_out(&["sweep.strategy=tpe"]), ["sweep.reduction_factor", "sweep.rungs"]);
    assert_eq!(left_out(&["sweep.strategy=hyperband"]), ["sweep.rungs"]);
    assert!(left_out(&["sweep.strategy=hyperband", "sweep.rungs=[0.5]"]).is_empty());
    assert!(left_out(&["sweep.max_trials=3"]).is_empty());
}

#[test]
fn full_fine_tuning_and_reinforcement_learning_have_no_workers() {
    let with_workers = |keys: &str| {
        let text = format!("model_name_or_path: m\ndataset_name: d\n{keys}");
        Recipe::read(&text).unwrap().with_workers().is_some()
    };
    let others = ["use_peft: false", "task: grpo\nrewards: [exact_match]", "task: generate"];
    assert_eq!(others.map(with_workers), [false; 3]);
    assert_eq!(["", "task: kto"].map(with_workers), [true; 2]);
}
