//! Output for jobs that were evaluated, stopped, or computed by a CPU.

use fleetune_shared::chosen_by::ChosenBy;
use fleetune_shared::ending::{Status, StopCause};
use fleetune_shared::job_kind::JobKind;
use fleetune_shared::overview::stored::Recorded;
use fleetune_shared::view::{JobPhase, JobSummary, JobView};
use fleetune_shared::{BestEvaluation, Device, JobId, RewardProgress, StepMetrics, Stop, Weights};
use insta::assert_snapshot;
use serde_json::json;

use super::views;
use crate::output::{JobCard, JobHistory, JobList, Show, Style};

/// Returns steps whose second evaluation is the best.
fn steps() -> Vec<StepMetrics> {
    let step = |(step, loss): (u64, f64)| StepMetrics {
        extra: [("eval_loss".into(), loss), ("eval_acc".into(), 0.5)].into(),
        ..views::metrics(step, 1.0 / step as f64)
    };
    [(10, 2.0), (20, 1.25), (40, 1.5)].map(step).into()
}

fn on_cpu(mut job: JobView) -> JobView {
    let recipe = json!({
        "model_name_or_path": "org/small", "dataset_name": "data/tone.jsonl", "learning_rate": 3e-4,
    });
    job.device = Some(Device::Cpu);
    job.recipe_json = recipe.to_string();
    job.gpu_ms = 360_000;
    job.sweep = None;
    job
}

#[test]
fn a_stopped_job_says_what_it_kept() {
    let stop = Some(Stop { weights: Weights::Best, reason: "stopped by ann".into() });
    let history = JobHistory::new(&steps(), None);
    let card = |job: JobView| {
        let mut job = on_cpu(job);
        job.stop.clone_from(&stop);
        job.status = Status::of_job(job.phase, Some(StopCause::User));
        job.resumed_from = Some(JobId(1));
        JobCard::of(&job, &history).table(Style::PLAIN)
    };
    let cards: Vec<String> = views::jobs().drain(1..3).map(card).collect();
    assert_snapshot!("job_show_stopped", cards.join("\n\n"));
}

#[test]
fn a_job_shows_the_tokens_that_common_prompts_saved() {
    let mut job = views::jobs().remove(2);
    let extra = [("shared_tokens_total".into(), 2380.0)].into();
    job.latest = Some(StepMetrics { extra, ..views::metrics(40, 1.0) });
    let card = JobCard::new(&job, &[]);
    assert!(card.table(Style::PLAIN).contains("2380 tokens were not computed again"));
    assert_eq!(card.json()["latest"]["shared_tokens_total"], 2380.0);
}

#[test]
fn the_time_of_the_last_attempt_is_not_that_of_all_tokens() {
    let mut job = views::jobs().remove(2);
    job.summary.as_mut().unwrap().tokens *= 2;
    let history = JobHistory::new(&steps(), None);
    let text = JobCard::of(&job, &history).table(Style::PLAIN);
    assert!(text.contains("tokens; the last attempt ran 6m 20s at 259 tokens/s"), "{text}");
}

#[test]
fn a_list_has_the_mean_reward_of_a_finished_generation() {
    let mut job = views::summaries().remove(2);
    job.job_kind = JobKind::Generate;
    job.rewards = Some(RewardProgress { reward: 0.2896, ..RewardProgress::default() });
    job.results.insert("reward".into(), 0.2121);
    let text = JobList::new(&[job]).table(Style::PLAIN);
    assert!(text.contains("0.2121") && !text.contains("0.2896"), "{text}");
}

#[test]
fn a_result_leads_with_the_scores_of_its_weights() {
    let mut job = views::jobs().remove(2);
    let totals = job.summary.as_mut().unwrap();
    totals.best = Some(BestEvaluation { step: 20, metric: "eval_acc".into(), value: 0.5 });
    (totals.steps, totals.eval_loss_last) = (40, Some(1.5));
    job.recipe_json = json!({"load_best_model_at_end": true}).to_string();
    let history = JobHistory::new(&steps(), None);
    let card = JobCard::of(&job, &history);
    let (shown, text) = (card.json(), card.table(Style::PLAIN));
    let metrics = json!({"eval_acc": 0.5, "eval_loss": 1.25});
    assert_eq!(shown["scores"], json!({"step": 20, "metrics": metrics}));
    assert_eq!([&shown["eval_loss"], &shown["eval_metrics"]["eval_loss"]], [1.25, 1.5]);
    assert!(text.contains("loss 1.2500 at step 20\n  last measured acc"), "{text}");
}

#[test]
fn a_list_has_the_score_that_chose_a_result() {
    let mut jobs = views::summaries();
    let chosen = json!({"metric": "eval_rougeL", "value": 0.625});
    jobs[2].chosen_by = serde_json::from_value(chosen).unwrap();
    let text = JobList::new(&jobs).table(Style::PLAIN);
    assert!(text.contains("rougeL 0.6250"), "{text}");
}

#[test]
fn a_job_that_never_started_counts_from_its_submission() {
    let mut job = views::jobs().remove(3);
    job.started_ms = None;
    let text = JobCard::new(&job, &[]).table(Style::PLAIN);
    assert!(text.ends_with(", 1m 50s after submission"), "{text}");
}

#[test]
fn one_job_has_every_key_of_a_list() {
    let (job, history) = (on_cpu(views::jobs().remove(1)), JobHistory::new(&steps(), None));
    let shown = JobCard::of(&job, &history).json();
    let listed = JobList::new(&[JobSummary::from(&job)]).json();
    assert!(listed[0].as_object().unwrap().keys().all(|key| shown.get(key).is_some()));
    assert_eq!((&shown["eval_loss"], &shown["eval_loss_best"]), (&json!(1.5), &json!(1.25)));
    assert_eq!(shown["eval_metrics"], json!({"eval_acc": 0.5, "eval_loss": 1.5}));
    assert_eq!(
        (&shown["sweep_keys"]["r"], &shown["sweep_values"]["r"]),
        (&json!("16"), &json!(16))
    );
}

#[test]
fn a_narrow_list_gives_up_losses_before_the_machine() {
    let mut jobs = views::summaries();
    jobs[1].name = "a-name-that-fills-its-column".into();
    jobs[1].user = "ben".into();
    jobs[1].eval_loss = Some(1.25);
    jobs[1].chosen_by = Some(ChosenBy { metric: "eval_rougeL".into(), value: 0.25 });
    let list = JobList { jobs: &jobs, now_ms: views::NOW };
    let table = list.table(Style { colour: false, width: Some(80) });
    assert!(table.contains("AGENT") && table.contains("CHOSEN BY"), "{table}");
}

#[test]
fn a_narrow_list_keeps_its_reasons() {
    let mut jobs = views::summaries();
    jobs[1] = (&on_cpu(views::jobs().remove(1))).into();
    jobs[1].eval_loss = Some(1.25);
    jobs[1].expected_end_ms = Some(views::NOW + 90_000);
    let mut server = jobs[3].clone();
    server.id = JobId(5);
    server.job_kind = JobKind::Serve;
    server.kind = "serve".into();
    server.phase = JobPhase::Cancelled;
    server.status = Status::of_job(server.phase, None);
    server.end_reason = Some("job 1 waits for its GPU".into());
    jobs.push(server);
    let list = JobList { jobs: &jobs, now_ms: views::NOW };
    let table = list.table(Style { colour: false, width: Some(80) });
    assert!(table.lines().all(|line| line.chars().count() <= 80), "{table}");
    assert_snapshot!("jobs_narrow", table);
}

#[test]
fn the_kind_of_a_released_view_is_derived_and_then_kept() {
    let with_data = |task| json!({"task": task, "model_name_or_path": "m", "dataset_name": "d"});
    let of_loop = json!({"task": "loop", "model_name_or_path": "m", "key_of_a_later_version": 1});
    for (name, recipe, expected) in [
        ("train", with_data(None).to_string(), JobKind::Train),
        ("train", with_data(Some("grpo")).to_string(), JobKind::Train),
        ("train", with_data(Some("task_of_a_later_version")).to_string(), JobKind::Train),
        ("train", of_loop.to_string(), JobKind::Loop),
        ("generate", with_data(Some("generate")).to_string(), JobKind::Generate),
        ("eval", String::new(), JobKind::Evaluate),
        ("merge", String::new(), JobKind::Merge),
        ("serve", String::new(), JobKind::Serve),
        ("unknown", String::new(), JobKind::Unknown),
    ] {
        let mut job = views::jobs().remove(0);
        job.kind = name.into();
        job.recipe_json = recipe;
        // A recording of a release has no `job_kind`.
        let mut recorded = json!(job);
        recorded.as_object_mut().unwrap().remove("job_kind").unwrap();
        let job = serde_json::from_value::<JobView>(recorded).unwrap().completed();
        assert_eq!(job.kind(), expected);
        let line = JobSummary::from(&job);
        assert_eq!(line.kind(), expected);
        assert_eq!(serde_json::from_value::<JobSummary>(json!(line)).unwrap(), line);
        assert_eq!(expected.name(), name);
    }
}

#[test]
fn a_card_and_a_list_print_the_kind_and_the_status() {
    let mut job = views::jobs().remove(2);
    job.job_kind = JobKind::Loop;
    let line = JobSummary::from(&job);
    let shown = JobCard::new(&job, &[]).json();
    let listed = JobList::new(std::slice::from_ref(&line)).json();
    assert_eq!(shown["job_kind"], "loop");
    let whole = json!(job);
    for key in ["job_kind", "ending", "status"] {
        assert_eq!([&shown[key], &listed[0][key]], [&whole[key]; 2], "{key}");
    }
}
