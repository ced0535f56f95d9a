//! Trial of the user's own Python file with and without a sandbox, before a job depends on it.

use std::env;
use std::path::Path;
use std::sync::mpsc;

use fleetune_spec::abridge::abridged;
use fleetune_spec::episode::Episode;
use fleetune_spec::recipe::settings::scorer::Scorer;
use fleetune_spec::{AnswerParts, BasicError, Notice, RewardInput, RewardRequest, Scores};

use super::project::PythonProject;
use super::{Externals, own_python};
use crate::sandbox::PythonSandbox;
use crate::sandbox::warnings::sandbox_warning;
use crate::score::excerpt;

/// Forms in which rewards look for a result, each as its mark and the texts around the result. Many
/// run code only if they find it in a fence, and a wrong answer scores the same everywhere.
const FORMS: [[&str; 3]; 2] = [["```", "```python\n", "\n```"], ["\\boxed", "\\boxed{", "}"]];
/// Most right answers that are tried in those forms too.
const REFERENCES_MAX: usize = 3;
/// Difference, relative to the larger of a score and 1, that another number of threads may cause.
const TOLERANCE: f64 = 1e-6;

/// Scores `request` with the functions of one Python file, in a sandbox and without one, and returns
/// what the user should know. `references` are the positions of the right answers in `request`.
/// Scorers of other kinds get no notices.
///
/// # Errors
/// As [`Externals::new`], and if the file's modules and `files` cannot travel.
pub fn compare_with_sandbox(
    scorers: &[Scorer],
    folder: &Path,
    request: &RewardRequest,
    references: &[usize],
) -> Result<Vec<Notice>, BasicError> {
    let Some(function) = scorers.first().and_then(Scorer::python) else { return Ok(Vec::new()) };
    let (file, scratch) = (&function.file, env::temp_dir());
    let sandbox = PythonSandbox::new(&own_python()?, PythonSandbox::MEMORY);
    let sandbox = sandbox.map_err(|error| error.to_string());
    let sandbox = match sandbox.and_then(|it| it.check(&scratch).map(|()| it)) {
        Ok(sandbox) => sandbox,
        Err(why) => {
            return Ok(vec![Notice::warning(format!(
                "{file} was not tried in a job's sandbox, as this machine has none: {why}"
            ))]);
        }
    };
    let shown = request.answers.len();
    let request = with_forms(request, references);
    let score = |mut externals: Externals| {
        externals.score(&request, &|| false).map(Option::unwrap_or_default)
    };
    let parts =
        PythonProject::find(file, scorers.iter().filter_map(Scorer::python), folder)?.parts()?;
    let path_of = |name: &str| folder.join(name);
    let job =
        Externals::of_job(scorers, folder, &path_of, &|_| parts.clone(), Some(&sandbox), &scratch)?;
    let (log, lines) = mpsc::channel::<String>();
    let inside = score(job.logging(move |line| _ = log.send(line)));
    let refusals = lines.try_iter().filter_map(|line| sandbox_warning(&line));
    let mut notices = Vec::from_iter(refusals.map(Notice::warning));
    let score_outside = || Externals::new(scorers, folder).and_then(score);
    match (inside, score_outside()) {
        (_, Err(error)) => {
            notices.push(Notice::warning(format!(
                "{file} was not compared with a job's sandbox, as it fails without one on a \
                 further made-up answer: {error}"
            )));
        }
        (Err(error), Ok(_)) => {
            notices.push(Notice::warning(format!("{file} fails only in a job's sandbox: {error}")));
        }
        (Ok(inside), Ok(outside)) => {
            let is_same = inside.iter().zip(&outside).all(|(a, b)| differences(a, b).is_empty());
            let again = if is_same { outside.clone() } else { score_outside()? };
            for (scorer, (inside, (outside, again))) in
                scorers.iter().zip(inside.iter().zip(outside.iter().zip(&again)))
            {
                let title = scorer.title();
                notices.push(verdict(&title, &request.answers, shown, inside, [outside, again]));
            }
            notices.push(Notice::note(format!(
                "this check ran {file} with {}; on the machine that runs the job, an agent's Python may \
                 have other packages; FLEETUNE_PYTHON chooses the Python of this check",
                sandbox.interpreter().display()
            )));
        }
    }
    Ok(notices)
}

/// Adds the first right answers in each of the [`FORMS`], between the tags of R1. They keep their
/// tokens, and a fence or a box that they have. They get no expected reply, which no function reads.
fn with_forms(request: &RewardRequest, references: &[usize]) -> RewardRequest {
    let mut longer = request.clone();
    for reference in references.iter().take(REFERENCES_MAX).map(|at| &request.answers[*at]) {
        let text = reference.reply();
        for [mark, before, after] in FORMS {
            let (before, after) = if text.contains(mark) { ("", "") } else { (before, after) };
            let completion = format!(
                "<think>\nI know this.\n</think>\n<answer>\n{before}{text}{after}\n</answer>"
            );
            let parts = reference.episode().map(|episode| ending_with(episode, &completion));
            let answer = RewardInput { completion, parts, ..reference.clone() };
            longer.answers.push(answer);
        }
    }
    longer
}

/// Returns the parts of an answer that has the environment of `episode`, and `reply` as its only turn.
fn ending_with(episode: &Episode, reply: &str) -> AnswerParts {
    let mut parts = AnswerParts::default();
    (parts.reply, parts.raw, parts.tagged) = (reply.into(), reply.into(), reply.into());
    let messages = vec![serde_json::json!({"role": "assistant", "content": reply})];
    parts.with_episode(Some(Episode { messages, ..episode.clone() }))
}

/// Returns the positions at which two lists of scores differ.
fn differences(a: &Scores, b: &Scores) -> Vec<usize> {
    let differs = |at: &usize| match (a[*at], b[*at]) {
        (Some(a), Some(b)) => (a - b).abs() > TOLERANCE * a.abs().max(1.0),
        (a, b) => a != b,
    };
    (0..a.len()).filter(differs).collect()
}

fn score_text(score: Option<f64>) -> String {
    score.map_or_else(|| "none".into(), |it| it.to_string())
}

fn answer_text(answer: &RewardInput) -> String {
    match answer.completion.as_str() {
        "" => "the empty answer".to_owned(),
        text => excerpt(&abridged(text, 100)),
    }
}

/// Describes a function's scores from one run inside a sandbox and two outside. The user sees the
/// first `shown` of the `answers` in a table; the others are from [`with_forms`].
fn verdict(
    title: &str,
    answers: &[RewardInput],
    shown: usize,
    inside: &Scores,
    [outside, again]: [&Scores; 2],
) -> Notice {
    if !differences(outside, again).is_empty() {
        return Notice::note(format!(
            "{title} gives other scores each time, so they cannot be compared with those in a \
             job's sandbox"
        ));
    }
    let (different, count) = (differences(outside, inside), answers.len());
    if let Some(&at) = different.first() {
        return Notice::warning(format!(
            "{title} scores {} of {count} made-up answers differently in a job's sandbox: {} gets \
             {} here and {} there; likely causes are your environment variables, files and the \
             network, which a sandbox lacks",
            different.len(),
            answer_text(&answers[at]),
            score_text(outside[at]),
            score_text(inside[at]),
        ));
    }
    let same = format!("{title} gives the same scores in a job's sandbox with the same Python");
    match outside.iter().position(|it| *it != outside[0]) {
        Some(at) if at < shown => Notice::note(same),
        Some(at) => Notice::note(format!(
            "{same}; all answers in the table get {}, but {} gets {}",
            score_text(outside[0]),
            answer_text(&answers[at]),
            score_text(outside[at]),
        )),
        None => {
            // Only right answers have further forms.
            let advice = if answers.len() == shown {
                "; to compare a right answer too, put one in the column `solution`"
            } else if answers.iter().any(|it| it.prompt.is_array()) {
                "; for a chat prompt, each of `completions` is a list of messages"
            } else {
                ""
            };
            Notice::note(format!(
                "{title} gives all made-up answers one score, here and in a job's sandbox{advice}"
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Map, Value, json};

    use super::*;

    fn said(prompt: &Value, shown: usize, scores: [f64; 3]) -> String {
        let answers = ["", "plain", "boxed"].map(|text| RewardInput {
            prompt: prompt.clone(),
            completion: text.into(),
            completion_ids: Vec::new(),
            columns: Map::new(),
            parts: None,
        });
        let scores: Scores = scores.into_iter().map(Some).collect();
        verdict("f", &answers, shown, &scores, [&scores, &scores]).to_string()
    }

    #[test]
    fn an_answer_outside_the_table_is_named_if_only_it_has_another_score() {
        let text = json!("question");
        assert!(said(&text, 2, [0.0, 0.0, 1.0]).ends_with("table get 0, but `boxed` gets 1"));
        assert!(said(&text, 2, [0.0, 0.5, 1.0]).ends_with("with the same Python"));
    }

    #[test]
    fn a_right_answer_is_advised_only_if_none_was_tried() {
        let (text, chat) = (json!("question"), json!([{"role": "user", "content": "question"}]));
        assert!(said(&text, 3, [0.0; 3]).ends_with("the column `solution`"));
        assert!(said(&text, 2, [0.0; 3]).ends_with("in a job's sandbox"));
        assert!(said(&chat, 2, [0.0; 3]).ends_with("a list of messages"));
    }
}
