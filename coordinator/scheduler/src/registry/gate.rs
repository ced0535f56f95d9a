//! The rule by which a version may take an alias from another: a paired test of their answers.
//!
//! The command line, pipelines and HTTP all get their findings from here, through the coordinator,
//! which reads the answers. [`Promotion::of`](fleetune_shared::registry::Promotion::of) turns the
//! findings into an outcome.

use fleetune_analysis::Answers;
use fleetune_analysis::contrast::{Contrast, SIGNIFICANCE};
use fleetune_analysis::score::Score;
use fleetune_shared::conditions::{Aspect, differences};
use fleetune_shared::main_score::MainScore;
use fleetune_shared::recipe::SweepGoal;
use fleetune_shared::registry::{GateDemand, GateTest, ModelVersion, ScoreChange, TestScores};
use fleetune_shared::trained_rows::TrainedRows;

use crate::compare::comparable::{EvaluationJob, Unlike};
use crate::compare::usual_goal;

/// Largest loss that counts as no worse, as a share of the incumbent's score. On a few rows, even the
/// loss of every answer is within the noise.
const LOSS_SHARE_MAX: f64 = 0.1;

const NO_SCORED_ANSWERS: &str = "no answer has a score, and a loss cannot be tested; use rows with expected answers, or a scorer";

/// Evaluation of one version.
#[derive(Clone, Copy)]
pub struct Tested<'a> {
    /// The job, with its settings read.
    pub job: &'a EvaluationJob,
    /// Its answers; `None` if it has written none.
    pub answers: Option<&'a Answers>,
}

/// Tests the answers of the `candidate`, which come first, against those of the incumbent.
#[must_use]
pub fn paired_test(
    demand: GateDemand,
    candidate: &ModelVersion,
    [new, old]: [Tested<'_>; 2],
) -> GateTest {
    let found = paired_change(candidate, [new, old]);
    GateTest {
        data: new.job.evaluation.rows_name(),
        demand,
        passed: found.as_ref().is_ok_and(|change| meets(demand, change)),
        candidate: new.job.job.id,
        incumbent: old.job.job.id,
        obstacle: found.as_ref().err().cloned(),
        change: found.ok(),
    }
}

/// Compares the scores that two versions keep, for evaluations whose answers cannot be tested.
/// Returns `None` unless their main score is comparable.
#[must_use]
pub fn kept_test(candidate: &ModelVersion, [new, old]: [&TestScores; 2]) -> Option<GateTest> {
    let score = new.main.as_ref()?.name();
    let (after, before) = (*new.values.get(score)?, *old.values.get(score)?);
    if !differences(&[&new.conditions(score), &old.conditions(score)]).is_empty() {
        return None;
    }
    let (demand, gain) = (GateDemand::NotKnownWorse, sign(candidate, score) * (after - before));
    let change =
        ScoreChange { score: score.into(), before, after, gain, rows: new.rows, p_value: None };
    Some(GateTest {
        data: new.rows_name.clone(),
        demand,
        passed: meets(demand, &change),
        candidate: new.evaluation,
        incumbent: old.evaluation,
        change: Some(change),
        obstacle: None,
    })
}

/// Returns whether a change meets a demand. Without a p-value, no loss counts as noise.
fn meets(demand: GateDemand, change: &ScoreChange) -> bool {
    let ScoreChange { before, gain, p_value, .. } = *change;
    let is_noise = p_value.is_some_and(|it| it >= SIGNIFICANCE);
    match demand {
        GateDemand::Better => gain > 0.0 && p_value.is_some_and(|it| it < SIGNIFICANCE),
        GateDemand::NoWorse => gain >= 0.0 || (is_noise && -gain <= LOSS_SHARE_MAX * before.abs()),
        GateDemand::NotKnownWorse => gain >= 0.0 || is_noise,
    }
}

/// Returns the change in the main score, or the reason why it cannot be tested.
fn paired_change(
    candidate: &ModelVersion,
    [new, old]: [Tested<'_>; 2],
) -> Result<ScoreChange, String> {
    let answers = new.answers.zip(old.answers).ok_or(NO_SCORED_ANSWERS)?;
    let mut shared = Vec::from_iter(Score::all(answers.0).iter().map(Score::name));
    shared.retain(|name| Score::named(answers.1, name).is_ok());
    let scorers = new.job.evaluation.scorers();
    let main = MainScore::of_evaluation(candidate.main.as_ref(), scorers, &shared);
    let main = main.ok_or(NO_SCORED_ANSWERS)?;
    require_comparable(main.name(), [new.job, old.job])?;
    change_in(main.name(), sign(candidate, main.name()), answers.into())
}

/// Returns an error unless two evaluations were given the same rows, and have measured a score alike.
fn require_comparable(score: &str, jobs: [&EvaluationJob; 2]) -> Result<(), String> {
    let ids = jobs.map(|it| it.job.id);
    if !jobs[0].evaluation.has_rows_of(&jobs[1].evaluation) {
        return Err(format!("jobs {} and {} have measured other rows", ids[0], ids[1]));
    }
    for EvaluationJob { job, .. } in jobs {
        let record = job.artifact.as_ref().and_then(|it| it.file(TrainedRows::FILE));
        if record.is_some_and(|it| !TrainedRows::leaves_out(it.blob)) {
            return Err(format!("the model of job {} was trained on all of these rows", job.id));
        }
    }
    // Each version leaves out the rows that it has learned, and the test pairs those that remain.
    let [new, old] = jobs.map(|it| {
        let mut conditions = it.evaluation.conditions(score);
        conditions.remove(&Aspect::Rows);
        conditions
    });
    let mut unlike = Unlike::default();
    unlike.check(score, &ids, &[&new, &old]);
    unlike.warnings("evaluations").into_iter().next().map_or(Ok(()), Err)
}

/// Tests the difference in a score. `sign` is 1 if higher values are better, and else -1.
fn change_in(score: &str, sign: f64, [new, old]: [&Answers; 2]) -> Result<ScoreChange, String> {
    let found = Contrast::on_common_rows(new, old, score).ok_or(NO_SCORED_ANSWERS)?;
    let paired = found.paired.ok_or("no row is scored for both versions")?;
    let two_sided = found.p_value.ok_or(found.text)?;
    let (before, after, gain) = (found.second.value, found.first.value, sign * found.change);
    if ![before, after, gain].into_iter().all(f64::is_finite) {
        return Err(format!("`{score}` is not a finite number"));
    }
    // A paired test is symmetric, and a gate asks about one direction.
    let (rows, p_value) = (paired.rows as u64, Some(two_sided / 2.0));
    Ok(ScoreChange { score: score.into(), before, after, gain, rows, p_value })
}

/// Returns 1 if higher values of a score are better, and else -1. A training may state that for its own score.
fn sign(candidate: &ModelVersion, score: &str) -> f64 {
    let is_main = candidate.main.as_ref().is_some_and(|main| main.is(score));
    match candidate.goal.filter(|_| is_main).unwrap_or_else(|| usual_goal(score)) {
        SweepGoal::Maximize => 1.0,
        SweepGoal::Minimize => -1.0,
    }
}

#[cfg(test)]
mod tests {
    use super::GateDemand::{Better, NoWorse, NotKnownWorse};
    use super::*;

    /// Returns answers with these verdicts. A row without one is left out, as a trained row is.
    fn answers(verdicts: impl Iterator<Item = Option<bool>>) -> Answers {
        let line = |(row, verdict): (usize, Option<bool>)| {
            let correct = verdict?;
            Some(format!("{{\"row_hash\":\"{row}\",\"answer\":\"\",\"correct\":{correct}}}\n"))
        };
        let text = String::from_iter(verdicts.enumerate().filter_map(line));
        Answers::read(text.as_bytes(), None).unwrap()
    }

    /// Returns the change for rows with the verdicts of the candidate and of the incumbent.
    fn change(rows: &[[Option<bool>; 2]]) -> ScoreChange {
        let [new, old] = [0, 1].map(|side| answers(rows.iter().map(|row| row[side])));
        change_in("exact_match", 1.0, [&new, &old]).unwrap()
    }

    const WON: [Option<bool>; 2] = [Some(true), Some(false)];
    const LOST: [Option<bool>; 2] = [Some(false), Some(true)];
    const TIED: [Option<bool>; 2] = [Some(true), Some(true)];

    #[test]
    fn a_gain_must_exceed_the_noise_and_a_loss_must_not() {
        for ((won, lost, tied), expected) in [
            ((5, 0, 95), [true, true, true]),
            ((4, 0, 96), [false, true, true]),
            ((0, 0, 100), [false, true, true]),
            ((0, 4, 96), [false, true, true]),
            ((0, 5, 95), [false, false, false]),
            // Four rows prove nothing, but such a loss is not small.
            ((0, 4, 0), [false, false, true]),
        ] {
            let found = change(&[vec![WON; won], vec![LOST; lost], vec![TIED; tied]].concat());
            let passed = [Better, NoWorse, NotKnownWorse].map(|demand| meets(demand, &found));
            assert_eq!(passed, expected, "{found:?}");
        }
    }

    #[test]
    fn rows_that_one_version_has_learned_count_for_neither() {
        let learned = vec![[None, Some(false)]; 30];
        let found = change(&[learned, vec![WON], vec![TIED; 9]].concat());
        assert_eq!((found.rows, found.gain, meets(Better, &found)), (10, 0.1, false));
    }

    #[test]
    fn a_lower_value_is_a_gain_if_lower_is_better() {
        let [few, many] = [1.5, 4.5].map(|errors| {
            let line = |row| {
                format!("{{\"row_hash\":\"{row}\",\"answer\":\"\",\"scores\":{{\"errors\":{errors}}}}}\n")
            };
            Answers::read(String::from_iter((0..8).map(line)).as_bytes(), None).unwrap()
        });
        let passes = |sign| meets(Better, &change_in("errors", sign, [&few, &many]).unwrap());
        assert_eq!([-1.0, 1.0].map(passes), [true, false]);
    }

    #[test]
    fn a_loss_without_answers_to_test_is_no_noise() {
        let found = ScoreChange { p_value: None, ..change(&[vec![LOST], vec![TIED; 99]].concat()) };
        assert!(!meets(NotKnownWorse, &found));
    }

    /// Returns how many of 1,000 candidates pass on 500 rows. Of 1,000 rows, the versions differ on
    /// 200, and the candidate wins `won`.
    fn promoted_of_1000(won: u64) -> usize {
        let mut state = 1_u64;
        let mut row = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005);
            state = state.wrapping_add(1_442_695_040_888_963_407);
            match (state >> 33) % 1000 {
                200.. => TIED,
                drawn if drawn < won => WON,
                _ => LOST,
            }
        };
        let mut passes = || meets(Better, &change(&Vec::from_iter((0..500).map(|_| row()))));
        (0..1000).filter(|_| passes()).count()
    }

    #[test]
    #[ignore = "slow"]
    fn the_gate_rarely_promotes_an_equal_model_and_mostly_one_that_is_five_points_better() {
        let [equal, better] = [100, 125].map(promoted_of_1000);
        assert!(equal <= 50 && better >= 700, "{equal} and {better} of 1,000");
    }
}
