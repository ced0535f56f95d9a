//! Pruning by the validation loss while scores have no signal, on invented and on recorded curves.

use fleetune_scheduler::sweep::pruning::set_default;
use serde_json::Value;

use super::*;

pub(super) const SCORER: &str = "scorers: [rougeL]";
const BY_LOSS: &str = "sweep_prune_by_loss: true";
/// Steps of the three rungs.
const STEPS: [u64; 3] = [10, 30, 90];

/// Score and validation loss of a trial at each rung.
type Curve = [(f64, f64); 3];

/// Runs ASHA with further recipe `keys`, one trial at a time, on trials that report these curves.
fn replay(curves: &[Curve], keys: &str) -> SweepView {
    let mut simulation = Simulation::current(0);
    let limits = format!("max_trials: {}, max_concurrent: 1", curves.len());
    simulation.begin(&format!("{{{limits}, parameters: {{{RATES}}}}}\n{SCORER}\n{keys}"));
    while let Some(id) = simulation.next() {
        let trials = &simulation.fleet.state.sweep("s").unwrap().trials;
        let number = trials.iter().position(|it| it.job == Some(id)).unwrap();
        let rung = trials[number].rung as usize;
        let ((score, loss), steps) = (curves[number][rung], STEPS[rung]);
        let summary = Box::new(TrainSummary {
            steps,
            eval_metric: Some(score),
            eval_loss_last: Some(loss),
            ..TrainSummary::default()
        });
        let kind = if rung < 2 { ArtifactKind::Checkpoint } else { ArtifactKind::Adapter };
        simulation.report(id, Report::Finished { artifact: artifact(kind, steps), summary });
    }
    simulation.details("s")
}

/// Returns nine curves. Trial n has the score `n * slope` at each rung, and always the loss `10 - n`.
fn lines(slopes: [f64; 3]) -> Vec<Curve> {
    (1..=9_u8).map(f64::from).map(|n| slopes.map(|slope| (n * slope, 10.0 - n))).collect()
}

#[test]
fn the_loss_prunes_at_each_rung_without_a_signal() {
    let sweep = replay(&lines([-1.0, -1.0, 1.0]), BY_LOSS);
    assert_eq!(sweep.best_value, Some(9.0));
    assert_eq!(sweep.rungs_by_loss, [0, 1]);
    assert_eq!(replay(&lines([0.0, 1.0, 1.0]), BY_LOSS).rungs_by_loss, [0]);
    assert_eq!(replay(&lines([1.0, -1.0, 1.0]), BY_LOSS).rungs_by_loss, [1]);

    let overconfident = lines([1.0, 1.0, -1.0]);
    let sweep = replay(&overconfident, BY_LOSS);
    assert!(sweep.rungs_by_loss.is_empty());
    assert_eq!(sweep.trials, replay(&overconfident, "").trials);
}

#[test]
fn a_stored_sweep_without_the_key_prunes_by_its_score() {
    let sweep = replay(&lines([-1.0, -1.0, 1.0]), "");
    assert_eq!(sweep.best_value, Some(1.0));
    assert!(sweep.rungs_by_loss.is_empty());
}

/// Returns a sweep as the leader stores it.
fn with_default(sweep: &str) -> SweepSpec {
    let request = RequestId("request".into());
    let mut command = Command::StartSweep { request, spec: Box::new(spec(sweep)), now_ms: 0 };
    set_default(&mut command);
    let Command::StartSweep { spec: stored, .. } = command else { unreachable!() };
    *stored
}

#[test]
fn the_default_is_a_key_of_the_sweep_but_not_of_its_trials() {
    let sweep = format!("{{parameters: {{{RATES}}}}}\n{SCORER}");
    let stored = with_default(&sweep);
    assert_eq!(stored.recipe.sweep_prune_by_loss, Some(true));
    assert_eq!(expand(&stored.recipe).unwrap()[0].recipe.keys().sweep_prune_by_loss, None);
    for key in ["sweep_prune_by_loss: false", "task: dpo"] {
        let sweep = format!("{sweep}\n{key}");
        assert_eq!(with_default(&sweep), spec(&sweep));
    }
}

#[test]
fn a_loss_that_cannot_prune_is_no_default_and_is_refused() {
    for (sweep, why) in [
        (format!("{{parameters: {{r: [4, 8]}}}}\n{SCORER}"), "asha or hyperband"),
        (format!("{{parameters: {{{RATES}}}}}"), "ranked by `eval_loss`"),
        (format!("{{parameters: {{{RATES}, max_length: [128, 256]}}}}\n{SCORER}"), "`max_length`"),
    ] {
        assert_eq!(with_default(&sweep), spec(&sweep));
        let file = spec(&format!("{sweep}\n{BY_LOSS}")).recipe;
        let message = check(&file).unwrap_err().to_string();
        assert!(message.contains("sweep_prune_by_loss") && message.contains(why), "{message}");
    }
}

/// Returns the curves that `gen_scores.py` has recorded.
fn recorded(task: &str, score: &str) -> Vec<Curve> {
    let text = include_str!("../../../../../tests/fixtures/sweeps/scores.json");
    let tasks: Value = serde_json::from_str(text).unwrap();
    let curve = |trial: &Value| -> Curve {
        let at = |name: &str, rung: usize| trial[name][rung].as_f64().unwrap();
        std::array::from_fn(|rung| (at(score, rung), at("loss", rung)))
    };
    tasks[task]["trials"].as_array().unwrap().iter().map(curve).collect()
}

/// Totals of a rule over 100 sweeps.
#[derive(Debug, Default)]
struct Figures {
    /// Sweeps that pruned every trial with the best final score.
    dropped: i32,
    /// Mean distance of the winner from that score.
    score_lost: f64,
    /// Mean of the steps, in per cent of those without pruning.
    steps: f64,
}

/// Replays seeded draws of at least six of these trials, in random order.
fn measure(all: &[Curve], keys: &str) -> Figures {
    let (mut random, mut figures) = (Simulation::new(1), Figures::default());
    for _ in 0..100 {
        let (mut left, mut curves) = (all.to_vec(), Vec::new());
        for _ in 0..6 + random.draw(all.len() as u64 - 5) {
            let index = random.draw(left.len() as u64) as usize;
            curves.push(left.remove(index));
        }
        let sweep = replay(&curves, keys);
        let best = curves.iter().map(|curve| curve[2].0).fold(f64::MIN, f64::max);
        let lost = best - sweep.best_value.unwrap();
        let steps: u64 = sweep.trials.iter().map(|it| it.results.last().unwrap().step).sum();
        figures.dropped += i32::from(lost > 0.0);
        figures.score_lost += lost / 100.0;
        figures.steps += steps as f64 / (STEPS[2] * curves.len() as u64) as f64;
    }
    figures
}

#[test]
#[ignore = "slow"]
fn recorded_curves_keep_their_winner_more_often() {
    // The last number is the least gain, in sweeps of 100 that keep their winner.
    for (task, score, gain) in [
        ("smol-intents", "exact_match", 60),
        ("demo-captain", "rougeL", 60),
        ("demo-captain", "exact_match", 0),
        ("demo-captain-long", "rougeL", -5),
        ("demo-captain-long", "exact_match", 0),
        ("demo-intents", "exact_match", -5),
        ("demo-intents-long", "exact_match", 0),
    ] {
        let curves = recorded(task, score);
        let [plain, by_loss] = ["", BY_LOSS].map(|keys| measure(&curves, keys));
        eprintln!(
            "| {task} | {score} | {} → {} | {:.3} → {:.3} | {:.0} → {:.0} |",
            plain.dropped,
            by_loss.dropped,
            plain.score_lost,
            by_loss.score_lost,
            plain.steps,
            by_loss.steps,
        );
        assert!(by_loss.dropped + gain <= plain.dropped, "{task}: {plain:?}, {by_loss:?}");
        assert!(by_loss.steps < plain.steps + 3.0, "{task}: {plain:?}, {by_loss:?}");
    }
}
