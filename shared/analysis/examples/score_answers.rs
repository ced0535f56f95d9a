//! Scores answers with ROUGE-L, BLEU and chrF as an evaluation does, for `bench/answers`.
//!
//! It copies JSON lines with `question`, `expected` and `answer` from stdin to stdout, and adds
//! their scores. With an argument, which is the commonest expected answer, it adds `baselines` too.

use std::error::Error;
use std::io::{self, BufWriter, Write};

use fleetune_analysis::baseline::{COMMONEST_ANSWER, COPIED_QUESTION};
use fleetune_analysis::scores::{BleuTokenizer, ReferenceError, Rouge, RowScore, TextMetric};
use serde_json::{Value, json};

const METRICS: [(&str, TextMetric); 3] = [
    ("rougeL", TextMetric::Rouge { variant: Rouge::Lcs, use_stemmer: false }),
    ("bleu", TextMetric::Bleu(BleuTokenizer::Mteval13a)),
    ("chrf", TextMetric::Chrf { word_order: 0 }),
];

fn add_scores(line: &mut Value, reply: &str, expected: &str) -> Result<(), ReferenceError> {
    for (name, metric) in METRICS {
        let RowScore { value, counts } = metric.score(reply, &[expected])?;
        line["scores"][name] = json!(value);
        if let Some(counts) = counts {
            line["score_counts"][name] = json!(counts);
        }
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let commonest = std::env::args().nth(1);
    let mut out = BufWriter::new(io::stdout().lock());
    for line in io::stdin().lines() {
        let mut line: Value = serde_json::from_str(&line?)?;
        let [question, expected, answer] = ["question", "expected", "answer"]
            .map(|key| line[key].as_str().map(String::from).ok_or(format!("a line lacks `{key}`")));
        let expected = expected?;
        add_scores(&mut line, &answer?, &expected)?;
        if let Some(commonest) = &commonest {
            add_scores(&mut line["baselines"][COPIED_QUESTION], &question?, &expected)?;
            add_scores(&mut line["baselines"][COMMONEST_ANSWER], commonest, &expected)?;
        }
        writeln!(out, "{line}")?;
    }
    Ok(out.flush()?)
}
