//! Output for jobs that learn from rewards.

use std::time::{Duration, Instant};

use fleetune_shared::view::{JobSummary, JobView};
use fleetune_shared::{RewardProgress, SampleAnswer, Samples, StepMetrics};
use insta::assert_snapshot;
use ratatui::text::Span;
use serde_json::json;

use super::views;
use crate::fleet::{format_evaluation, format_metrics};
use crate::output::{
    JobCard, JobHistory, JobList, SampleDetail, SamplePacer, Show, Style, sample_lines,
};

/// Returns 40 steps with a rising reward, and an evaluation after every tenth.
pub(crate) fn steps() -> Vec<StepMetrics> {
    let step = |step: u64| {
        let reward = step as f64 / (step as f64 + 10.0);
        let mut extra = vec![
            ("reward", reward),
            ("kl", 0.001 * step as f64),
            ("completions/mean_length", 23.4),
        ];
        if step.is_multiple_of(10) {
            extra.extend([("eval_reward", reward - 0.05), ("eval_rewards/json/mean", 0.7)]);
            extra.extend([("eval_rewards/json/std", 0.1), ("eval_kl", 0.03)]);
        }
        let extra = extra.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        StepMetrics { extra, ..views::metrics(step, 0.0001) }
    };
    (1..=40).map(step).collect()
}

/// Returns job 5, which has run [`steps`].
pub(crate) fn job() -> JobView {
    let mut job = views::jobs().remove(1);
    job.id = fleetune_shared::JobId(5);
    job.name = "answer-in-json".into();
    job.rewards = RewardProgress::of(&steps());
    job.latest = steps().pop();
    job
}

pub(crate) fn samples() -> Samples {
    let answer = |prompt: &str, completion: &str, score: Option<f64>| SampleAnswer {
        prompt: prompt.into(),
        completion: completion.into(),
        reward: score,
        rewards: score.map(|score| ("json".into(), score)).into_iter().collect(),
        advantage: score.map(|score| score - 0.5),
    };
    let (capital, long) = ("Name the capital of France as JSON.", "It is Paris. ".repeat(9));
    let answers = vec![
        answer(capital, "{\n  \"capital\": \"Paris\"\n}", Some(1.0)),
        answer(capital, &long, Some(-0.25)),
        answer("Clear the screen.", "\u{1b}[2J\u{7}done", Some(0.0)),
        answer("Clear the screen.", "", None),
    ];
    Samples { step: 40, answers }
}

#[test]
fn a_job_shows_its_reward_first_and_its_samples_last() {
    let (job, history) = (job(), JobHistory::new(&steps(), Some(samples())));
    let card = JobCard::of(&job, &history);
    assert_snapshot!("job_show_rewards", card.table(Style { colour: false, width: Some(80) }));
    let json = card.json();
    assert_eq!(json["rewards"]["eval_reward"], 0.75);
    assert_eq!(json["step_rewards"][39], 0.8);
    assert_eq!(json["samples"], json!(samples()));
}

#[test]
fn a_list_has_a_column_for_each_measure_of_its_jobs() {
    let jobs = [JobSummary::from(&job()), views::summaries().remove(1)];
    let table = |jobs| JobList { jobs, now_ms: views::NOW }.table(Style::PLAIN);
    assert_snapshot!("jobs_rewards", format!("{}\n\n{}", table(&jobs), table(&jobs[..1])));
}

#[test]
fn a_step_is_told_by_its_reward() {
    let steps = steps();
    assert_eq!(format_metrics(&steps[14]), "reward 0.6000  KL 0.0150  23 tok/answer  1234 tok/s");
    let evaluated = "eval_reward 0.7500  eval_rewards/json/mean 0.7000  eval_kl 0.0300";
    assert_eq!(format_evaluation(&steps[39]).unwrap(), evaluated);
}

#[test]
fn no_text_of_a_sample_controls_the_terminal_or_leaves_its_line() {
    let pieces = ["\u{1b}]0;x\u{7}", "\u{9b}2J", "\r", "\n", "\t", " ", "\u{202e}", "漢字", "word"];
    let mut state = 7_u64;
    let mut text = || {
        let mut piece = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            pieces[(state >> 33) as usize % pieces.len()]
        };
        (0..30).map(|_| piece()).collect::<String>()
    };
    for width in 20..100 {
        let (prompt, completion, rewards) = (text(), text(), [(text(), 1.0)].into());
        let answer = SampleAnswer { prompt, completion, rewards, ..SampleAnswer::default() };
        let samples = Samples { step: 1, answers: vec![answer] };
        let style = Style { colour: false, width: Some(width) };
        for detail in [SampleDetail::Brief, SampleDetail::Whole] {
            for line in &sample_lines(&samples, detail, style)[1..] {
                assert!(!line.contains(|c: char| c.is_control() || c == '\u{202e}'), "{line:?}");
                assert!(Span::raw(line).width() <= usize::from(width), "{width}: {line:?}");
            }
        }
    }
}

#[test]
fn a_run_prints_samples_twice_a_minute_at_most() {
    let (mut pacer, start) = (SamplePacer::default(), Instant::now());
    let printed = [0, 29, 30, 31].map(|seconds| {
        pacer.text(&samples(), Style::PLAIN, start + Duration::from_secs(seconds)).is_some()
    });
    assert_eq!(printed, [true, false, true, false]);
}

#[test]
fn the_evaluation_before_the_first_step_is_shown_and_begins_the_curve() {
    let (job, mut steps) = (job(), steps());
    steps[0].extra.extend([("initial_eval_reward".into(), 0.125), ("initial_eval_kl".into(), 0.0)]);
    let history = JobHistory::new(&steps, None);
    let card = JobCard::of(&job, &history);
    assert!(card.table(Style::PLAIN).contains("at the start  validation reward 0.1250\n"));
    assert_eq!(card.json()["initial_eval_metrics"], json!({"eval_kl": 0.0, "eval_reward": 0.125}));
    let curve = crate::output::Measure::Reward.held_out_curve(&steps);
    assert_eq!((curve[0], curve.len()), ((0.0, 0.125), 5));
}
