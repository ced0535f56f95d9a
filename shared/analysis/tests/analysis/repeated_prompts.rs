//! Intervals and tests on rows that share their prompts.

use fleetune_analysis::Answers;
use fleetune_analysis::contrast::Contrast;
use serde_json::{Value, json};

use super::read;

/// Returns a line for each prompt and score `own`. A score above a half is right.
fn lines(rows: impl IntoIterator<Item = (usize, f64)>) -> Vec<Value> {
    let line = |(row, (prompt, score)): (usize, (usize, f64))| {
        json!({"row_hash": row.to_string(), "prompt": prompt.to_string(), "answer": "",
            "correct": score > 0.5, "scores": {"own": score}})
    };
    rows.into_iter().enumerate().map(line).collect()
}

fn answers(lines: &[Value]) -> Answers {
    read(&Vec::from_iter(lines.iter().map(Value::to_string)).join("\n"))
}

/// Returns `count` rows for each score, which are no neighbours.
fn copies(scores: &[f64], count: usize) -> Vec<Value> {
    lines((0..count).flat_map(|_| scores.iter().copied().enumerate()))
}

fn contrast(first: &[Value], second: &[Value], name: &str) -> Contrast {
    Contrast::named(&answers(first), &answers(second), name).unwrap()
}

#[test]
fn copies_of_rows_add_no_evidence() {
    let scores = [0.75, 0.875, 0.625, 0.75, 1.0, 0.25, 0.25, 0.25];
    for (name, others) in [("own", 8), ("exact_match", 8), ("exact_match", 9)] {
        let other = vec![0.25; others];
        let [once, thrice] =
            [1, 3].map(|it| contrast(&copies(&scores, it), &copies(&other, it), name));
        let figures = |it: &Contrast| [it.first.low, it.first.high, it.p_value].map(Option::unwrap);
        for (a, b) in figures(&once).into_iter().zip(figures(&thrice)) {
            assert!((a - b).abs() < 1e-12, "{once:?} {thrice:?}");
        }
        if others == scores.len() {
            // Of the 32 swaps of five prompts, two are as extreme.
            assert_eq!(thrice.p_value, Some(0.0625));
            assert!(thrice.text.contains("of 24 rows with 8 prompts"), "{}", thrice.text);
        }
    }
}

#[test]
fn choices_with_one_last_message_are_one_draw_only_if_their_rows_are_equal() {
    for (hashes, p_value) in [(["a", "b", "c", "d"], 0.125), (["a", "b", "a", "b"], 0.5)] {
        let [first, second] = [true, false].map(|correct| {
            hashes.map(|hash| {
                json!({"kind": "choice", "row_hash": hash, "prompt": "Was that polite?",
                    "choices": ["Yes", "No"], "answer": "Yes", "correct": correct})
            })
        });
        let found = contrast(&first, &second, "acc");
        assert!((found.p_value.unwrap() - p_value).abs() < 1e-9, "{found:?}");
    }
}

#[test]
fn images_tell_equal_texts_apart() {
    for (key, p_value) in [("images", 0.125), ("unread", 1.0)] {
        let [first, second] = [0.75, 0.25].map(|score| {
            let mut all = copies(&[score], 4);
            for (line, text) in all.iter_mut().zip(["a", "b", "c", "d"]) {
                line[key] = json!([{"blake3": text}]);
            }
            all
        });
        assert_eq!(contrast(&first, &second, "own").p_value, Some(p_value), "{key}");
    }
}

#[test]
fn corrected_verdicts_are_not_tested_against_earlier_ones() {
    let earlier = copies(&[0.25, 0.75], 1);
    let [unchanged, corrected] = [false, true].map(|is_corrected| {
        let mut all = earlier.clone();
        all[0]["corrected"] = false.into();
        all[1]["corrected"] = is_corrected.into();
        all
    });
    for (first, second) in [(&corrected[..], &earlier[..1]), (&earlier[..], &corrected[..])] {
        let found = contrast(first, second, "exact_match");
        assert!(found.p_value.is_none() && found.text.contains("not comparable"), "{found:?}");
    }
    assert_eq!(contrast(&corrected, &earlier, "own").p_value, Some(1.0));
    for other in [&earlier, &corrected] {
        assert_eq!(contrast(&unchanged, other, "exact_match").p_value, Some(1.0));
    }
}

#[test]
fn joined_references_are_not_tested_against_single_ones() {
    let single = copies(&[0.25], 2);
    let mut joined = single.clone();
    joined[0]["joined_scores"] = json!(["own"]);
    joined[1]["scores"]["own"] = Value::Null;
    let found = contrast(&joined, &single, "own");
    assert!(found.p_value.is_none() && found.text.contains("not comparable"), "{found:?}");
    assert_eq!(contrast(&joined, &single, "exact_match").p_value, Some(1.0));
    assert_eq!(contrast(&joined, &joined, "own").p_value, Some(1.0));
}

#[test]
#[ignore = "slow"]
fn equal_models_differ_in_one_of_twenty_draws() {
    let mut state = 1_u64;
    let mut uniform = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 40) as f64 / f64::from(1_u32 << 24)
    };
    // There are 24 prompts with 1 to 8 rows. The answer decides most of a score, its row the rest.
    let mut model = || {
        let mut rows = Vec::new();
        for prompt in 0..24_usize {
            let quality = uniform();
            rows.extend((0..=prompt % 8).map(|_| (prompt, 0.8 * quality + 0.2 * uniform())));
        }
        answers(&lines(rows))
    };
    let mut counts = [("own", 0_usize), ("exact_match", 0)];
    for _ in 0..1000 {
        let (first, second) = (model(), model());
        for (name, count) in &mut counts {
            let found = Contrast::named(&first, &second, name).unwrap();
            *count += usize::from(!found.within_noise.unwrap());
        }
    }
    eprintln!("significant at 5 % in 1,000 draws: {counts:?}");
    assert!(counts.iter().all(|(_, count)| (30..=70).contains(count)), "{counts:?}");
}
