//! Samples check the keys that no schema can: those that are renamed for printing, and those inside
//! values without a schema.

use std::collections::BTreeSet;

use fleetune_analysis::contrast::Contrast;
use fleetune_analysis::score::Summary;
use fleetune_analysis::{Answers, Page};
use fleetune_estimate::{Rollout, Sizer};
use fleetune_scheduler::compare::Comparison;
use fleetune_scheduler::compare::study::Study;
use fleetune_shared::view::JobSummary;
use fleetune_shared::{ByteSize, Device, LimitsView, ModelSpec, Recipe, UserLimits};
use serde_json::{Value, from_value, json};

use super::{rewards, views};
use crate::output::json_sections::{
    AGENT_HISTORY, AGENTS, ANALYSIS, BOOKINGS, COMPARISONS, DETAILS, ESTIMATES, JOBS, LIMITS,
    REMOVALS, SWEEPS,
};
use crate::output::{
    AgentList, ComparisonReport, ErrorAnalysis, EstimateReport, JobCard, JobHistory, LimitList,
    Section, Show, job_line,
};

/// Returns the keys that a section describes, with the objects that hold them.
fn described(section: &Section) -> BTreeSet<String> {
    let section = section.markdown().unwrap();
    let mut keys = BTreeSet::new();
    for item in section.split("\n- ").skip(1) {
        let (names, _) = item.split_once("`:").expect(item);
        for key in names.split('`').skip(1).step_by(2) {
            keys.extend(key.match_indices('.').map(|(end, _)| key[..end].to_owned()));
            keys.insert(key.to_owned());
        }
    }
    keys
}

/// Adds the keys of a value to `found`. It enters only objects of which some key is described.
fn add_keys(value: &Value, start: &str, known: &BTreeSet<String>, found: &mut BTreeSet<String>) {
    for item in value.as_array().into_iter().flatten() {
        add_keys(item, start, known, found);
    }
    for (name, inner) in value.as_object().into_iter().flatten() {
        let any = format!("{start}NAME");
        let key = if known.contains(&any) { any } else { format!("{start}{name}") };
        let below = format!("{key}.");
        if known.iter().any(|it| it.starts_with(&below)) {
            add_keys(inner, &below, known, found);
        }
        found.insert(key);
    }
}

/// Compares sections with a sample, or a list of samples that have all optional keys between them.
#[track_caller]
fn assert_describes(sections: &[Section], samples: &Value) {
    let known = sections.iter().flat_map(described).collect();
    let mut found = BTreeSet::new();
    add_keys(samples, "", &known, &mut found);
    let undescribed = Vec::from_iter(found.difference(&known));
    let unwritten = Vec::from_iter(known.difference(&found));
    assert!(
        undescribed.is_empty() && unwritten.is_empty(),
        "the manual lacks {undescribed:?}, and the output lacks {unwritten:?}"
    );
}

#[test]
#[should_panic(expected = r#"the manual lacks ["more"], and the output lacks ["dry_run", "kept"]"#)]
fn a_difference_in_either_direction_fails() {
    assert_describes(&[REMOVALS], &json!({"jobs": [], "bytes_freed": 0, "groups": [], "more": 1}));
}

#[test]
fn jobs() {
    let mut lines = views::summaries();
    lines[0].end_reason = Some("idle".into());
    lines[0].script_failed = true;
    lines[0].gpu_speedup = Some(1.8);
    lines[0].status.stopping = true;
    lines[0].max_new_tokens = Some(64);
    lines[0].unused_max_new_tokens = Some(64);
    lines[0].quantization = Some("nf4".into());
    lines[0].main_score = from_value(json!("acc")).unwrap();
    lines[0].score_mark = Some("spoiled".into());
    lines[0].readers = vec!["ann".into()];
    lines[0].results.insert("acc".into(), 1.0);
    lines[0].chosen_by = from_value(json!({"metric": "eval_acc", "value": 1.0})).unwrap();
    lines.push(JobSummary::from(&rewards::job()));
    let mut samples = Vec::from_iter(lines.iter().map(job_line));
    assert_describes(&[JOBS], &json!(samples));

    let mut ended = views::jobs().remove(2);
    ended.stop = from_value(json!({"weights": "best", "reason": "stopped by ann"})).unwrap();
    ended.retention = from_value(json!({"keep_tags": ["paper"]})).unwrap();
    ended.served = true;
    ended.check = from_value(json!({"notes": ["too few rows"]})).unwrap();
    let mut card = JobCard::new(&ended, &[]);
    card.evaluates = from_value(json!({"job": 1, "data": []})).unwrap();
    card.provenance = Some(fleetune_card::ModelCard::default().provenance());
    card.provenance_error = Some("the card of model:tone@1: not found".into());
    card.saves = Some(Vec::new());
    card.sandbox_warnings = vec!["a.py: the sandbox refused a network socket".into()];
    let mut steps = rewards::steps();
    steps[0].extra.insert("initial_eval_reward".into(), 0.125);
    let history = JobHistory::new(&steps, None);
    samples.extend([card.json(), JobCard::of(&rewards::job(), &history).json()]);
    assert_describes(&[JOBS, DETAILS], &json!(samples));
}

#[test]
fn bookings() {
    let booking: fleetune_shared::booking::BookingView = from_value(json!({
        "id": 3, "user": "ann", "phase": "active", "priority": 0, "duration_ms": 1, "note": "",
        "requested_ms": 1, "private": false, "location": {"host": "desk", "device": "GPU-12ab"},
    }))
    .unwrap();
    assert_describes(&[BOOKINGS], &crate::output::BookingCard(&booking).json());
    let style = crate::output::Style::of(&std::io::stdout());
    let text = crate::output::BookingCard(&booking).table(style);
    assert!(
        text.contains("Log in to desk") && text.contains("export CUDA_VISIBLE_DEVICES=GPU-12ab")
    );
}

#[test]
fn estimates() {
    let config = fleetune_estimate::known_config("llama-3.1-8b").unwrap();
    let model = Box::new(ModelSpec::from_hf_config(&config).unwrap());
    let sizer = Sizer::Fleetune { model, device: Device::Cuda };
    let keys = "model_name_or_path: m\ndataset_name: d\nload_in_4bit: true\ndtype: bfloat16\n\
                per_device_train_batch_size: 1\nmax_length: 20000\nint8_matmul: true";
    let recipe = Recipe::read(keys).unwrap();
    let need = sizer.size(&recipe);
    let rollout = Rollout { estimate: views::estimate(), cache: ByteSize(1), sequences: 1 };
    let phases = Some((rollout, need.total()));
    let estimate = EstimateReport { phases, ..super::report_on(&sizer, &recipe, &[24, 8]) };
    let durations = crate::output::Durations::Absent;
    let gain = fleetune_scheduler::placement::idle_gpus::ExpectedGain {
        gpus: 2,
        speedup: 1.5,
        obstacle: None,
        asked: None,
        assumes_length: true,
        speedup_if_shared: 1.5,
    };
    let prediction = crate::output::Prediction { durations, gains: vec![(String::new(), gain)] };
    let estimates = crate::output::Estimates { report: estimate, fleet: None, prediction };
    assert_describes(&[ESTIMATES], &estimates.json());
}

#[test]
fn sweeps() {
    let mut sweep = views::sweep();
    sweep.sweep.trials[0].results[0].eval_loss = Some(1.0);
    sweep.sweep.mean_over_seeds = Some(2);
    sweep.sweep.lasting_name = Some("tone:first".into());
    sweep.sweep.best_std = Some(0.5);
    sweep.sweep.incomparable = Some("other rows".into());
    sweep.sweep.best_warnings = vec!["2 of 10 answers do not end".into()];
    sweep.sweep.rungs_by_loss = vec![0];
    let edges = json!([{"key": "r", "side": "high", "next": 64, "message": "at the edge"}]);
    sweep.sweep.edges = from_value(edges).unwrap();
    sweep.sweep.stopping = true;
    sweep.sweep.stopped_trials = from_value(json!([{"job": 1, "seen": 0.5}])).unwrap();
    sweep.sweep.tie_break = Some("tied".into());
    assert_describes(&[SWEEPS], &sweep.json());
}

#[test]
fn comparisons() {
    let job = json!({"id": 1, "name": "", "user": "", "phase": "succeeded", "status": "",
        "complete": true, "gpu_hours": 1.0, "values": {},
        "metrics": {"eval_loss": {"value": 1.0, "step": 1, "mark": ""}}});
    let group = json!({"values": {}, "jobs": [], "left_out": [],
        "metrics": {"eval_loss": {"n": 2, "mean": 1.0, "std": 0.1}}});
    let comparison = json!({"metric": "eval_loss", "goal": "minimize", "keys": [], "warnings": [],
        "metrics": [{"name": "eval_loss", "goal": "minimize", "source": "held_out"}],
        "jobs": [job], "groups": [group, group]});
    let of_jobs = from_value::<Comparison>(comparison).unwrap();
    let mut study = Study::of(&of_jobs, &[], &[]);
    let baseline = json!({"name": "", "values": {}, "evaluation": 2, "scores": {}, "marks": [""]});
    study.configurations[0].marks.insert(String::new());
    study.baselines.push(from_value(baseline).unwrap());
    let sample = |comparison: &Comparison| ComparisonReport { comparison, study: &study }.json();
    assert_describes(&COMPARISONS[..1], &sample(&of_jobs));
    assert_describes(COMPARISONS, &sample(&Comparison { has_versions: true, ..of_jobs }));
}

#[test]
fn analyses() {
    let read = |answers: &str| {
        let line = |(row, (expected, answer)): (usize, (char, char))| {
            let line = json!({"row_hash": row.to_string(), "expected": expected, "answer": answer,
                "correct": expected == answer, "probability": 0.5, "spoiled": ["stop_in_expected"],
                "calls": row, "failed_calls": row / 3});
            format!("{line}\n")
        };
        let file: String = "aabb".chars().zip(answers.chars()).enumerate().map(line).collect();
        Answers::read(file.as_bytes(), None).unwrap()
    };
    let own = read("abbx");
    let page = Page { common: Some(4), ..Page::default() };
    let analysis = ErrorAnalysis {
        name: String::new(),
        analysis: Summary::of(&own),
        base: None,
        against: String::new(),
        other: None,
        difference: own.difference(&read("aabb"), None),
        contrasts: Contrast::usual(&own, &read("aabb"), "macro_f1"),
        listed_by: None,
        page,
        listed: String::new(),
        classes_max: 1,
    };
    assert_describes(&[ANALYSIS], &analysis.json());
    let table = analysis.table(crate::output::Style::PLAIN);
    let baseline =
        "trivial answer, always the commonest answer: exact_match 0.5000, macro_f1 0.3333";
    assert!(table.contains(": the stop text spoils 4 of 4 rows\n"), "{table}");
    assert!(table.contains(" with tools: 1.5 calls per completion, 17 % failed\n"), "{table}");
    assert!(table.contains(baseline) && table.contains("macro_f1 -0.4167 is within"), "{table}");
}

#[test]
fn agents() {
    let mut agents = views::closed_agents();
    agents[0].needed_upgrade = Some(String::new());
    agents[0].host_link.whole_machine = true;
    agents[0].host_link.programs_bytes = Some(ByteSize(1));
    let offer = &mut agents[0].offer;
    offer.host_memory_bytes = Some(ByteSize(1));
    offer.host_id = Some(1);
    offer.worker_links = Some(fleetune_shared::WorkerLinks { process: 1, server: None });
    offer.serves = true;
    offer.trains_online = true;
    offer.allowed_rewards.python = true;
    assert_describes(&[AGENTS], &AgentList { agents: &agents, now_ms: views::NOW }.json());
}

#[test]
fn history_of_agents() {
    use crate::output::{AgentCard, AgentHours, Style};

    let time = json!({"jobs_ms": 3_600_000, "booked_ms": 0, "idle_ms": 1_800_000, "owner_ms": 0,
        "drained_ms": 0, "faulty_ms": 0, "offline_ms": 1});
    let history = json!({"agent": "desk", "known_since_ms": 1, "since_ms": 0, "total": time,
        "periods": [{"start_ms": 0, "days": 7, "time": time}], "lacks_incidents": true,
        "incidents": [{"at_ms": 1, "kind": "of_a_later_version", "message": "", "jobs": [3]}]});
    let histories = [from_value(history).unwrap()];
    let card = AgentCard { now: &AgentList::new(&[]), history: &histories[0] };
    assert_describes(&[AGENT_HISTORY], &card.json());
    let words = |text: String| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let hours = "1.50 1.00 – 0.50 – – – <0.01";
    assert!(words(card.table(Style::PLAIN)).contains(&format!("week of 1970-01-01 {hours}")));
    assert!(
        words(AgentHours(&histories).table(Style::PLAIN)).contains(&format!("desk {hours} 1+"))
    );
}

#[test]
fn users_and_their_limits() {
    let limits = LimitsView { users: vec![UserLimits::default()], ..LimitsView::default() };
    assert_describes(&[LIMITS], &LimitList(&limits).json());
}
