//! The analysis against scikit-learn and SciPy (`reference.py`), and on files of every kind.

mod explained;
mod repeated_prompts;
mod scores;

use fleetune_analysis::{Answers, Filter, Metric, Verdict, are_labels};
use serde_json::{Value, json};

fn cases(key: &str) -> Vec<Value> {
    let mut cases: Vec<Value> = serde_json::from_str(include_str!("reference.json")).unwrap();
    cases.retain(|case| case.get(key).is_some());
    assert_eq!(cases.len(), 10);
    cases
}

/// Returns a file in which each letter is one row.
fn file(expected: &str, answers: &str) -> String {
    let line = |((expected, answer), row): ((char, char), u32)| {
        let line = json!({"row": row, "row_hash": row.to_string(), "expected": expected,
            "answer": answer, "correct": expected == answer, "prompt_token_ids": [1]});
        format!("{line}\n")
    };
    expected.chars().zip(answers.chars()).zip(1..).map(line).collect()
}

fn reversed(file: &str) -> String {
    Vec::from_iter(file.lines().rev()).join("\n")
}

fn read(file: &str) -> Answers {
    Answers::read(file.as_bytes(), None).unwrap()
}

#[track_caller]
fn assert_close(found: f64, expected: &Value) {
    let expected = expected.as_f64().unwrap();
    assert!((found - expected).abs() <= 1e-9 * expected, "{found}, expected {expected}");
}

#[test]
fn the_spellings_of_a_label_are_one_class() {
    let line = |(expected, answer, correct): (&str, &str, bool)| {
        format!("{}\n", json!({"expected": expected, "answer": answer, "correct": correct}))
    };
    let rows = [("1", "1.0", true), ("1.0", "1", true), ("0", "1.0", false), ("0.0", "0", true)];
    let labels = read(&rows.map(line).concat()).analysis().labels.clone().unwrap();
    assert_eq!((labels.classes.len(), labels.confusions.len(), labels.no_label), (2, 1, 0));
}

#[test]
fn scores_of_labels_equal_scikit_learns() {
    for case in cases("macro_f1") {
        let [expected, said, names] =
            ["expected", "answers", "labels"].map(|key| case[key].as_str().unwrap());
        let labels = read(&file(expected, said)).analysis().labels.clone().unwrap();
        let at = |label: &str| names.find(label).unwrap();
        assert_close(labels.macro_f1, &case["macro_f1"]);
        assert!(labels.classes.len() == names.len() && labels.classes.is_sorted_by_key(|it| it.f1));
        for it in &labels.classes {
            for (found, score) in
                [it.precision, it.recall, it.f1, it.support as f64].iter().zip(0..)
            {
                assert_close(*found, &case["scores"][score][at(&it.label)]);
            }
        }
        let mut matrix: Vec<Vec<usize>> = serde_json::from_value(case["matrix"].clone()).unwrap();
        assert_eq!(labels.no_label, expected.len() - matrix.iter().flatten().sum::<usize>());
        for stray in &labels.no_label_answers {
            assert_eq!(stray.count, said.matches(&stray.answer).count());
        }
        (0..names.len()).for_each(|at| matrix[at][at] = 0);
        for it in &labels.confusions {
            assert_eq!(matrix.iter().flatten().max(), Some(&it.count));
            assert_eq!(std::mem::take(&mut matrix[at(&it.expected)][at(&it.answer)]), it.count);
        }
        assert!(labels.confusions.len() == 20 || matrix.iter().flatten().all(|it| *it == 0));
    }
}

#[test]
fn intervals_and_tests_equal_scipys() {
    for case in cases("mcnemar") {
        let counts: [usize; 4] = serde_json::from_value(case["counts"].clone()).unwrap();
        let model = |verdicts: [&str; 4], more: usize| {
            let said: String = verdicts.iter().zip(counts).map(|(it, n)| it.repeat(n)).collect();
            file(&"y".repeat(said.len() + more), &(said + &"n".repeat(more)))
        };
        let (first, second) = (read(&model(["y", "y", "n", "n"], 0)), ["y", "n", "y", "n"]);
        let paired = first.difference(&read(&reversed(&model(second, 0))), None).unwrap();
        assert_eq!(
            json!(paired.paired),
            json!({"only_first": counts[1], "only_second": counts[2]})
        );
        assert_close(paired.first.low, &case["interval"][0]);
        assert_close(paired.first.high, &case["interval"][1]);
        assert_close(paired.p_value, &case["mcnemar"]);
        assert_eq!(paired.within_noise, case["mcnemar"].as_f64() >= Some(0.05));
        let other_rows = model(second, counts[1]).replacen(r#"hash":""#, r#"hash":"x"#, 1);
        let unpaired = first.difference(&read(&other_rows), None).unwrap();
        assert_eq!(unpaired.paired, None);
        assert_close(unpaired.p_value, &case["fisher"]);
    }
}

#[test]
fn labels_are_few_short_lines_that_repeat() {
    let twice = |texts: &[&str]| are_labels(texts.repeat(2));
    assert!(twice(&["a", &"é".repeat(100)]) && are_labels(["a", " a", "a\n", "b"]));
    assert!(!twice(&["a"]) && !are_labels(["a", "a", "b"]));
    assert!(["", "b\nc", &"é".repeat(101)].iter().all(|text| !twice(&["a", "b", text])));
    let numbers = Vec::from_iter((0..=1000).map(|it| it.to_string()));
    let numbers = Vec::from_iter(numbers.iter().map(String::as_str));
    assert!(twice(&numbers[1..]) && !twice(&numbers));
    for key in [r#"{"kind":"pattern","#, r#"{"expected_tool_calls":[1],"#] {
        assert_eq!(read(&file("aabb", "aabb").replacen('{', key, 1)).analysis().labels, None);
    }
}

#[test]
fn choices_replies_and_models_in_one_file_count_apart() {
    let choices = file("ccdd", "cccc").replace('{', r#"{"kind":"choice","correct_norm":true,"#);
    let both = read(&(file("aabb", "abbb") + &choices));
    let right = Vec::from_iter(Metric::ALL.iter().map(|it| both.analysis().scores[it].right));
    assert_eq!(right, [3, 2, 4]);
    let worst = |of: &Answers| of.analysis().labels.as_ref().unwrap().classes[0].label.clone();
    assert_eq!([worst(&both), worst(&read(&choices))], ["a", "d"]);
    let of = |name: &str| file(name, name).replace('{', &format!(r#"{{"adapter":"{name}","#));
    let text = of("base") + &of("own");
    let rows = |name| Answers::read(text.as_bytes(), name).unwrap().analysis().rows;
    assert_eq!([None, Some("own")].map(rows), [4, 3]);
}

#[test]
fn lists_are_filtered_paired_and_paged() {
    let (own, other) = (file("aabbcc", "abbaaa"), reversed(&file("aabbc", "aacac")));
    let (first, second) = (read(&own), read(&other));
    let listed = |filter: Value, (offset, limit, bytes)| {
        let part = first.select(&serde_json::from_value(filter).unwrap(), None);
        let page = part.part(offset, limit, bytes).read(own.as_bytes(), None).unwrap();
        assert!(page.rows.iter().all(|row| row.get("prompt_token_ids").is_none()));
        json!([Vec::from_iter(page.rows.iter().map(|it| &it["row"])), page.total, page.next])
    };
    assert_eq!(listed(json!({"verdict": "wrong"}), (1, 2, 999)), json!([[4, 5], 4, 3]));
    assert_eq!(listed(json!({"verdict": "right"}), (0, 9, 1)), json!([[1], 2, 1]));
    assert_eq!(
        listed(json!({"expected": "b", "answered": "a"}), (0, 9, 999)),
        json!([[4], 1, null])
    );
    assert_eq!(listed(json!({}), (usize::MAX, 9, 999)), json!([[], 6, null]));
    let disagreeing = first.select(&Filter::default(), Some(&second));
    let page = disagreeing.read(own.as_bytes(), Some(other.as_bytes())).unwrap();
    let rows = Vec::from_iter(page.rows.iter().map(|it| [&it["row"], &it["other"]["answer"]]));
    assert_eq!((json!(rows), page.common), (json!([[2, "a"], [3, "c"], [5, "c"]]), Some(5)));
    let (twice, thrice) = (read(&own.repeat(2)), read(&own.repeat(3)));
    assert!(twice.difference(&twice, None).unwrap().paired.is_some());
    assert!(thrice.difference(&twice, None).unwrap().paired.is_none());
}

#[test]
fn answers_of_a_release_have_no_verdicts() {
    let text = "\u{feff}{\"question\":\"Calm?\",\"answer\":\"Yes\"}\r\n\r\n";
    let answers = read(text);
    assert_eq!((answers.analysis().metric, answers.difference(&answers, None)), (None, None));
    let page = answers.select(&Verdict::Any.into(), None).read(text.as_bytes(), None).unwrap();
    assert_eq!(page.rows, [json!({"question": "Calm?", "answer": "Yes", "row": 1})]);
}

#[test]
fn every_damaged_byte_gives_answers_or_names_its_line() {
    let whole = file("aabb", "ab?b").into_bytes();
    for (at, byte) in (0..whole.len()).flat_map(|at| b"\"\n x1\xff".map(|byte| (at, byte))) {
        let mut text = whole.clone();
        text[at] = byte;
        let listed = Answers::read(&text[..], None)
            .and_then(|it| it.select(&Filter::default(), None).read(&text[..], None));
        match listed {
            Ok(page) => assert_eq!(page.rows.len(), 4),
            Err(error) => assert!(error.to_string().starts_with("line "), "{error}"),
        }
    }
    let endless = Answers::read(std::io::BufReader::new(std::io::repeat(b'{')), None);
    assert_eq!(endless.unwrap_err().to_string(), "line 1: has 16 MiB or more");
}
