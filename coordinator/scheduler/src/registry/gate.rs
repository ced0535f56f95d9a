//! The rule by which a version may take an alias from another: a paired test of their answers.
//!
//! The command line, pipelines and HTTP all get their findings from here, through the coordinator,
//! which reads the answers. [`Promotion::of`](fleetune_shared::registry::Promotion::of) turns the
//! findings into an outcome.

use fleetune_analysis::Answers;
use fleetune_analysis::contrast::{Contrast, PairedRows, SIGNIFICANCE};
use fleetune_analysis::score::Score;
use fleetune_shared::JobId;
use fleetune_shared::conditions::Aspect;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::recipe::SweepGoal;
use fleetune_shared::registry::{
    GateDemand, GateTest, ModelVersion, ScoreChange, ScoreGoal, TestScores, better_end,
};
use fleetune_shared::trained_rows::TrainedRows;

use crate::compare::comparable::{EvaluationJob, Unlike};
use crate::compare::{cost, usual_goal};

/// Largest loss that counts as no worse, as a share of the incumbent's score. On a few rows, even the
/// loss of every answer is within the noise.
const LOSS_SHARE_MAX: f64 = 0.1;

/// Fewest rows on which a paired test can show a loss: five losses in five have a chance of 1 in 32.
const LOSS_ROWS_MIN: u64 = 5;

const NO_SCORED_ANSWERS: &str = "no answer has a score, and a loss cannot be tested; use rows with expected answers, or a scorer";

const BOTH_SCORE_ZERO: &str =
    "both versions score 0, so no loss could show; check the scorer, the tools and the token limit";

/// Name and direction of the deciding score, as the trainings and the request state them.
#[derive(Clone, Debug, Default)]
pub struct Criterion {
    /// Score by which the candidate's training chose its weights.
    main: Option<MainScore>,
    /// Directions that the request, the candidate's training and the incumbent's training state.
    goals: [Option<ScoreGoal>; 3],
}

impl Criterion {
    /// Returns the criterion for a candidate, which comes first, and an incumbent. The training of each may state the
    /// direction of its own score, and the `goal` of a request overrules both if they agree.
    #[must_use]
    pub fn of(goal: Option<ScoreGoal>, versions: [&ModelVersion; 2]) -> Self {
        let stated =
            |it: &ModelVersion| Some(ScoreGoal { score: it.main.clone()?, direction: it.goal? });
        let [new, old] = versions.map(stated);
        Self { main: versions[0].main.clone(), goals: [goal, new, old] }
    }

    /// Returns the direction of a score, or an obstacle if the two trainings have opposite ones.
    fn direction(&self, score: &str) -> Result<SweepGoal, String> {
        let [asked, new, old] = self
            .goals
            .each_ref()
            .map(|goal| goal.as_ref().filter(|it| it.score.is(score)).map(|it| it.direction));
        // A request has the direction of the candidate's earlier stage, if the last one states none.
        if let (Some(own), Some(other)) = (new.or(asked), old)
            && own != other
        {
            let [own, other] = [own, other].map(better_end);
            return Err(format!(
                "{own} `{score}` is better for the new version, and {other} for the present one; \
                 correct `greater_is_better`, or set the alias without a gate"
            ));
        }
        Ok(asked.or(new).or(old).unwrap_or_else(|| usual_goal(score)))
    }
}

/// Evaluation of one version.
#[derive(Clone, Copy)]
pub struct Tested<'a> {
    /// The job, with its settings read.
    pub job: &'a EvaluationJob,
    /// Its answers; `None` if it has written none.
    pub answers: Option<&'a Answers>,
}

/// Tests the answers of the candidate, which come first, against those of the incumbent.
#[must_use]
pub fn paired_test(
    demand: GateDemand,
    criterion: &Criterion,
    [new, old]: [Tested<'_>; 2],
) -> GateTest {
    let found = paired_change(criterion, [new, old]).and_then(|it| require_power(demand, it));
    judged(demand, new.job.evaluation.rows_name(), [new.job.job.id, old.job.job.id], found)
}

/// Compares the scores that two versions keep, for evaluations whose answers cannot be tested.
/// Returns `None` unless their main score is comparable.
#[must_use]
pub fn kept_test(criterion: &Criterion, [new, old]: [&TestScores; 2]) -> Option<GateTest> {
    let score = new.main.as_ref()?.name();
    let (after, before) = (*new.values.get(score)?, *old.values.get(score)?);
    if !new.is_measured_like(old, score) {
        return None;
    }
    let found = criterion.direction(score).map(|direction| {
        let (gain, rows) = (gain_of(direction, after - before), new.rows);
        ScoreChange { score: score.into(), direction, before, after, gain, rows, p_value: None }
    });
    let jobs = [new.evaluation, old.evaluation];
    Some(judged(GateDemand::NotKnownWorse, new.rows_name.clone(), jobs, found))
}

/// Returns a failed test for the first version of an alias, if it scores 0 in all its `kept` tests. It has no rival,
/// but is known to be of no use.
#[must_use]
pub fn first_test(criterion: &Criterion, kept: &[TestScores]) -> Option<GateTest> {
    let failed = |test: &TestScores| {
        let score = test.main.as_ref()?.name();
        let is_zero = *test.values.get(score)? == 0.0
            && criterion.direction(score) == Ok(SweepGoal::Maximize);
        let why = format!(
            "no version has the alias, and this one has 0 in {score}; check its training, and its answers"
        );
        is_zero.then(|| {
            judged(GateDemand::Better, test.rows_name.clone(), [test.evaluation; 2], Err(why))
        })
    };
    kept.iter().map(failed).collect::<Option<Vec<_>>>()?.pop()
}

/// Returns the test of a demand on the file `data`, for the change or the obstacle that was `found`.
fn judged(
    demand: GateDemand,
    data: String,
    [candidate, incumbent]: [JobId; 2],
    found: Result<ScoreChange, String>,
) -> GateTest {
    let passed = found.as_ref().is_ok_and(|change| meets(demand, change));
    let obstacle = found.as_ref().err().cloned();
    GateTest { data, demand, passed, candidate, incumbent, obstacle, change: found.ok() }
}

/// Returns a change, unless the demand is `NoWorse` and the test could not have shown a loss.
fn require_power(demand: GateDemand, change: ScoreChange) -> Result<ScoreChange, String> {
    let ScoreChange { direction, before, after, rows, .. } = change;
    if demand != GateDemand::NoWorse {
        return Ok(change);
    }
    // Where lower is better, 0 is a good score.
    if direction == SweepGoal::Maximize && before == 0.0 && after == 0.0 {
        return Err(BOTH_SCORE_ZERO.into());
    }
    if rows < LOSS_ROWS_MIN {
        return Err(format!(
            "a loss needs {LOSS_ROWS_MIN} rows to show, and both versions have a score on {rows}"
        ));
    }
    Ok(change)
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
    criterion: &Criterion,
    [new, old]: [Tested<'_>; 2],
) -> Result<ScoreChange, String> {
    let answers = new.answers.zip(old.answers).ok_or(NO_SCORED_ANSWERS)?;
    let mut shared = Vec::from_iter(Score::all(answers.0).iter().map(Score::name));
    shared.retain(|name| Score::named(answers.1, name).is_ok());
    let scorers = new.job.evaluation.scorers();
    let main = MainScore::of_evaluation(criterion.main.as_ref(), scorers, &shared);
    let main = main.ok_or(NO_SCORED_ANSWERS)?;
    require_comparable(main.name(), [new.job, old.job])?;
    change_in(main.name(), criterion.direction(main.name())?, answers.into())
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

/// Tests the difference in a score, on the rows that are scored for both.
fn change_in(
    score: &str,
    direction: SweepGoal,
    [new, old]: [&Answers; 2],
) -> Result<ScoreChange, String> {
    let found = Contrast::on_common_rows(new, old, score).ok_or(NO_SCORED_ANSWERS)?;
    let PairedRows { rows, higher, lower } =
        found.paired.ok_or("no row is scored for both versions")?;
    let all = found.first.rows.max(found.second.rows);
    if 2 * rows < all {
        return Err(format!(
            "both versions have a score on only {rows} of {all} rows, expected at least half"
        ));
    }
    let values = Contrast::paired_values(new, old, score);
    let (two_sided, [after, before]) = found.p_value.zip(values).ok_or(found.text)?;
    let gain = gain_of(direction, found.change);
    if ![before, after, gain].into_iter().all(f64::is_finite) {
        return Err(format!("`{score}` is not a finite number"));
    }
    // A paired test is symmetric, and a gate asks about one direction. Without a difference, every
    // outcome of the test is as extreme as the observed one.
    let one_sided = if higher + lower == 0 && gain == 0.0 { 1.0 } else { two_sided / 2.0 };
    let (rows, p_value) = (rows as u64, Some(one_sided));
    Ok(ScoreChange { score: score.into(), direction, before, after, gain, rows, p_value })
}

/// Returns the `rise` of a score with a sign that makes higher better.
fn gain_of(direction: SweepGoal, rise: f64) -> f64 {
    // A negation would turn a tie into -0.
    0.0 - cost(direction, rise)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::GateDemand::{Better, NoWorse, NotKnownWorse};
    use super::SweepGoal::{Maximize, Minimize};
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
    fn tested(rows: &[[Option<bool>; 2]]) -> Result<ScoreChange, String> {
        let [new, old] = [0, 1].map(|side| answers(rows.iter().map(|row| row[side])));
        change_in("exact_match", Maximize, [&new, &old])
    }

    fn change(rows: &[[Option<bool>; 2]]) -> ScoreChange {
        tested(rows).unwrap()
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
    fn a_test_without_differing_rows_has_a_p_value_of_one() {
        assert_eq!(change(&[TIED; 9]).p_value, Some(1.0));
        let of_one_win = change(&[WON, TIED]).p_value.unwrap();
        assert!((of_one_win - 0.5).abs() < 1e-9, "{of_one_win}");
    }

    #[test]
    fn rows_that_one_version_has_learned_count_for_neither() {
        let rows =
            |learned| [vec![[None, Some(false)]; learned], vec![WON], vec![TIED; 9]].concat();
        let found = change(&rows(10));
        assert_eq!((found.rows, found.gain, meets(Better, &found)), (10, 0.1, false));
        assert_eq!((found.before, found.after), (0.9, 1.0));
        assert!(tested(&rows(11)).unwrap_err().contains("only 10 of 21 rows"));
    }

    #[test]
    fn two_versions_that_are_always_wrong_do_not_count_as_no_worse() {
        let zero = change(&[[Some(false); 2]; 9]);
        assert_eq!(require_power(NoWorse, zero.clone()), Err(BOTH_SCORE_ZERO.into()));
        assert!(require_power(NotKnownWorse, zero.clone()).is_ok());
        assert!(require_power(NoWorse, ScoreChange { direction: Minimize, ..zero }).is_ok());
    }

    #[test]
    fn a_few_rows_do_not_count_as_no_worse() {
        let passes = |rows| require_power(NoWorse, change(&vec![TIED; rows])).is_ok();
        assert_eq!([1, 4, 5].map(passes), [false, false, true]);
    }

    /// Returns the scores that a version keeps. `rows` are the given ones, and those that it has measured.
    fn kept(wer: f64, rows: (Option<&str>, &str), tokens: u32) -> TestScores {
        let conditions = json!([["rows", {"exact": rows.1}], [{"setting": "max_new_tokens"}, {"exact": tokens}]]);
        let scores = json!({
            "evaluation": 9, "rows_name": "test.csv", "rows": 5, "settings": [], "main": "wer",
            "values": {"wer": wer}, "given_rows": rows.0, "conditions": {"wer": conditions},
        });
        serde_json::from_value(scores).unwrap()
    }

    #[test]
    fn kept_scores_are_compared_although_one_version_has_learned_a_row() {
        let old = kept(0.85, (Some("a"), "a"), 8);
        let passed = |rows, tokens| {
            kept_test(&Criterion::default(), [&kept(0.25, rows, tokens), &old]).map(|it| it.passed)
        };
        assert_eq!(passed((Some("a"), "a less one"), 8), Some(false));
        assert_eq!(passed((None, "a"), 8), Some(false));
        assert_eq!(passed((Some("b"), "b"), 8), None);
        assert_eq!(passed((Some("a"), "a"), 64), None);
    }

    #[test]
    fn a_first_version_fails_only_if_it_scores_zero_everywhere() {
        let fails = |criterion: &Criterion, scores: &[f64]| {
            let tests = Vec::from_iter(scores.iter().map(|it| kept(*it, (None, "a"), 8)));
            first_test(criterion, &tests).is_some_and(|it| !it.passed)
        };
        let usual = Criterion::default();
        assert_eq!(
            [&[0.0, 0.0][..], &[0.0, 0.1], &[]].map(|it| fails(&usual, it)),
            [true, false, false]
        );
        assert!(!fails(&stating([None, Some(Minimize), None]), &[0.0]));
    }

    #[test]
    fn a_goal_sets_the_direction_of_its_own_score() {
        let [new, old] = [0.25, 0.85].map(|wer| kept(wer, (None, "a"), 8));
        let text = |score| {
            let goal = ScoreGoal { score: MainScore::of_training(score), direction: Minimize };
            let goals = [Some(goal), None, None];
            kept_test(&Criterion { main: None, goals }, [&new, &old]).unwrap().to_string()
        };
        assert!(
            text("wer").starts_with("no worse on test.csv: wer 0.8500 to 0.2500 (lower is better")
        );
        assert!(
            text("cer").starts_with("worse on test.csv: wer 0.8500 to 0.2500 (higher is better")
        );
    }

    /// Returns the criterion for a request, a candidate and an incumbent with these directions of `wer`.
    fn stating(directions: [Option<SweepGoal>; 3]) -> Criterion {
        let goal = |direction| ScoreGoal { score: MainScore::of_training("wer"), direction };
        Criterion { main: None, goals: directions.map(|it| it.map(goal)) }
    }

    #[test]
    fn trainings_with_opposite_directions_give_none() {
        let (up, down) = (Some(Maximize), Some(Minimize));
        for (stated, expected) in [
            ([None, up, down], None),
            ([None, down, up], None),
            ([down, down, up], None),
            ([down, None, up], None),
            ([down, up, up], down),
            ([None, down, down], down),
            ([None, None, down], down),
            ([None, None, None], up),
        ] {
            assert_eq!(stating(stated).direction("wer").ok(), expected, "{stated:?}");
            assert_eq!(stating(stated).direction("cer"), Ok(Maximize));
        }
    }

    #[test]
    fn opposite_directions_also_keep_an_alias_without_a_gate() {
        let [new, old] = [0.85, 0.25].map(|wer| kept(wer, (None, "a"), 8));
        let criterion = stating([None, Some(Maximize), Some(Minimize)]);
        let test = kept_test(&criterion, [&new, &old]).unwrap();
        let start =
            "not comparable on test.csv: higher `wer` is better for the new version, and lower";
        assert!(!test.passed && test.to_string().starts_with(start), "{test}");
    }

    #[test]
    fn a_lower_value_is_a_gain_if_lower_is_better() {
        let [few, many] = [1.5, 4.5].map(|errors| {
            let line = |row| {
                format!("{{\"row_hash\":\"{row}\",\"answer\":\"\",\"scores\":{{\"errors\":{errors}}}}}\n")
            };
            Answers::read(String::from_iter((0..8).map(line)).as_bytes(), None).unwrap()
        });
        let passes = |goal| meets(Better, &change_in("errors", goal, [&few, &many]).unwrap());
        assert_eq!([Minimize, Maximize].map(passes), [true, false]);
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
