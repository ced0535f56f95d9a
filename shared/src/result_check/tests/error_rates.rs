//! How often the check errs on drawn results of a known quality. With `--nocapture`, the test prints the table that
//! `bench/reports/outcomes.md` has.

use super::baselines::{call, judged, of_answers, training_label};
use super::*;

const DRAWS: u32 = 1_000;

/// Seeded source of numbers.
struct Dice(blake3::OutputReader);

impl Dice {
    fn share(&mut self) -> f64 {
        let mut bytes = [0; 4];
        self.0.fill(&mut bytes);
        f64::from(u32::from_le_bytes(bytes)) / 2f64.powi(32)
    }

    fn hits(&mut self, chance: f64) -> bool {
        self.share() < chance
    }

    fn normal(&mut self) -> f64 {
        (0..12).map(|_| self.share()).sum::<f64>() - 6.0
    }
}

/// Asks as a run does: ten prompts, and twenty more if the check needs them.
fn sampled(mut line: impl FnMut(usize) -> Value) -> ResultCheck {
    let mut lines = Vec::from_iter((0..10).map(&mut line));
    let file: String = lines.iter().map(|it| with_keys(it, 0)).collect();
    if ResultCheck::needs_more(&recipe(""), file.as_bytes(), &[]) {
        lines.extend((10..30).map(line));
    }
    of_answers("", &lines, &[])
}

fn unended(dice: &mut Dice, share: f64) -> ResultCheck {
    let long = "It is so, as far as I know";
    sampled(|_| if dice.hits(share) { answer(long, "length") } else { answer("No", "stop") })
}

fn calls(dice: &mut Dice, share: f64) -> ResultCheck {
    sampled(|row| if row % 2 == 0 { call(row, dice.hits(share)) } else { answer("No", "stop") })
}

/// Each of three fields is right with the chance `share`, and a fourth always.
fn fields(dice: &mut Dice, share: f64) -> ResultCheck {
    sampled(|row| {
        let said = [0; 3].map(|_| if dice.hits(share) { row + 1 } else { 99 });
        let [expected, said] =
            [[row + 1; 3], said].map(|it| json!({"kind": 0, "slots": it}).to_string());
        judged(row, &expected, &said)
    })
}

/// A model knows a row with the chance `share`, and else takes the class of any row. In doubt, the run also asks 64
/// training rows, which this model knows no better than others.
fn labels(dice: &mut Dice, sizes: &[usize], share: f64) -> ResultCheck {
    let classes =
        Vec::from_iter(sizes.iter().zip('a'..).flat_map(|(size, it)| vec![it.to_string(); *size]));
    let any = |dice: &mut Dice| classes[(dice.share() * classes.len() as f64) as usize].clone();
    let said =
        |dice: &mut Dice, class: &str| if dice.hits(share) { class.into() } else { any(dice) };
    let numbered = classes.iter().enumerate();
    let mut lines = Vec::from_iter(numbered.map(|(row, it)| judged(row, it, &said(dice, it))));
    let file: String = lines.iter().map(|it| with_keys(it, 0)).collect();
    if ResultCheck::doubts_learning(&recipe(""), file.as_bytes(), &[]) {
        for _ in 0..64 {
            let class = any(dice);
            lines.push(training_label(&class, &said(dice, &class)));
        }
    }
    of_answers("", &lines, &[])
}

fn pairs(dice: &mut Dice, rows: u32, share: f64) -> ResultCheck {
    let accuracy = (0..rows).filter(|_| dice.hits(share)).count() as f64 / f64::from(rows);
    let steps = [(0.7, json!({"eval_rewards/accuracies": accuracy}))];
    check(&format!("task: dpo\ntest_split_size: {rows}"), &steps, &[], &[])
}

/// The loss of each of 16 rows falls by `share` on average, with a standard deviation of as much.
fn loss(dice: &mut Dice, share: f64) -> ResultCheck {
    let after = 3.0 * (1.0 - share * (1.0 + dice.normal() / 4.0));
    let steps = [(3.0, json!({"initial_eval_loss": 3.0})), (3.0, json!({"eval_loss": after}))];
    check("", &steps, &[], &[])
}

type Draw = fn(&mut Dice, f64) -> ResultCheck;

/// Returns the percentages of draws with a warning, and of those with a note instead.
fn rates(draw: Draw, quality: f64) -> [f64; 2] {
    let mut dice = Dice(blake3::Hasher::new().finalize_xof());
    let found = Vec::from_iter((0..DRAWS).map(|_| draw(&mut dice, quality)));
    let warned = found.iter().filter(|it| !it.warnings.is_empty()).count();
    let noted = found.iter().filter(|it| it.warnings.is_empty() && !it.notes.is_empty()).count();
    [warned, noted].map(|count| 100.0 * count as f64 / f64::from(DRAWS))
}

#[test]
#[ignore = "slow"]
fn few_good_results_are_warned_and_few_bad_ones_pass_in_silence() {
    let kinds: [(&str, Draw, f64, f64); 10] = [
        ("answers that do not end", unended, 0.05, 0.25),
        ("right calls", calls, 0.3, 0.0),
        ("right JSON fields", fields, 0.5, 0.0),
        ("known rows, 6 classes of 3 rows", |dice, it| labels(dice, &[3; 6], it), 0.4, 0.0),
        ("known rows, classes of 29 and 3 rows", |dice, it| labels(dice, &[29, 3], it), 0.6, 0.0),
        ("known rows, classes of 90 and 10 rows", |dice, it| labels(dice, &[90, 10], it), 0.4, 0.0),
        ("rightly ranked of 10 pairs", |dice, it| pairs(dice, 10, it), 0.65, 0.5),
        ("rightly ranked of 32 pairs", |dice, it| pairs(dice, 32, it), 0.65, 0.5),
        ("rightly ranked of 100 pairs", |dice, it| pairs(dice, 100, it), 0.65, 0.5),
        ("fall of the loss", loss, 0.02, 0.001),
    ];
    let mut worst: f64 = 0.0;
    for (name, draw, good, bad) in kinds {
        let ([warned, noted], [found, doubted]) = (rates(draw, good), rates(draw, bad));
        let silent = 100.0 - found - doubted;
        eprintln!(
            "| {name} | {good} | {warned:.1} | {noted:.1} | {bad} | {found:.1} | {doubted:.1} | {silent:.1} |"
        );
        worst = worst.max(warned).max(silent);
    }
    // The rules allow 10 %, a second look adds some, and 1,000 draws have a standard error of 1 %.
    assert!(worst < 15.0, "{worst}");
}
