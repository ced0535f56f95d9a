//! The keys that the manual describes are those of the output, in both directions.

use std::collections::BTreeSet;

use fleetune_analysis::contrast::Contrast;
use fleetune_analysis::score::Summary;
use fleetune_analysis::{Answers, Page};
use fleetune_estimate::{Rollout, Sizer};
use fleetune_scheduler::compare::Comparison;
use fleetune_scheduler::compare::study::Study;
use fleetune_shared::view::JobSummary;
use fleetune_shared::{
    ByteSize, Device, JobLimit, LimitsView, ModelSpec, Recipe, Removal, Role, UsageReport,
    UsageRow, UserLimits,
};
use serde_json::{Value, from_value, json};

use super::{report, rewards, views};
use crate::failure::Failure;
use crate::output::{
    AdapterList, AgentList, CalibrationReport, ComparisonReport, CredentialSource, ErrorAnalysis,
    EstimateReport, ExplanationReport, Identity, JSON_SECTIONS, JobCard, JobHistory, LimitList,
    Removed, Show, UsageTables, job_line,
};

/// Returns the keys that a section describes, with the objects that hold them.
fn described(heading: &str) -> BTreeSet<String> {
    let has_heading =
        |text: &&&str| text.lines().next().unwrap().ends_with(&format!("# {heading}"));
    let section = JSON_SECTIONS.iter().find(has_heading).expect(heading);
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

#[track_caller]
fn assert_same(headings: &[&str], written: &BTreeSet<String>, described: &BTreeSet<String>) {
    let undescribed = Vec::from_iter(written.difference(described));
    let unwritten = Vec::from_iter(described.difference(written));
    assert!(
        undescribed.is_empty() && unwritten.is_empty(),
        "{headings:?}: the manual lacks {undescribed:?}, and the output lacks {unwritten:?}"
    );
}

/// Compares sections with a sample, or a list of samples that have all optional keys between them.
#[track_caller]
fn assert_describes(headings: &[&str], samples: &Value) {
    let known = headings.iter().flat_map(|heading| described(heading)).collect();
    let mut found = BTreeSet::new();
    add_keys(samples, "", &known, &mut found);
    assert_same(headings, &found, &known);
}

#[test]
#[should_panic(expected = r#"the manual lacks ["more"], and the output lacks ["dry_run", "kept"]"#)]
fn a_difference_in_either_direction_fails() {
    assert_describes(
        &["Removals"],
        &json!({"jobs": [], "bytes_freed": 0, "groups": [], "more": 1}),
    );
}

#[test]
fn jobs() {
    let mut lines = views::summaries();
    lines[0].end_reason = Some("idle".into());
    lines[0].script_failed = true;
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
    assert_describes(&["Adapters and models"], &AdapterList(&lines).json());
    let mut samples = Vec::from_iter(lines.iter().map(job_line));
    assert_describes(&["Jobs"], &json!(samples));

    let mut ended = views::jobs().remove(2);
    ended.stop = from_value(json!({"weights": "best", "reason": "stopped by ann"})).unwrap();
    ended.retention = from_value(json!({"keep_tags": ["paper"]})).unwrap();
    ended.served = true;
    ended.check = from_value(json!({"notes": ["too few rows"]})).unwrap();
    let mut card = JobCard::new(&ended, &[]);
    card.evaluates = from_value(json!({"job": 1, "data": []})).unwrap();
    card.saves = Some(Vec::new());
    card.sandbox_warnings = vec!["a.py: the sandbox refused a network socket".into()];
    assert_describes(&["Attempts"], &card.json()["attempts"]);
    let mut steps = rewards::steps();
    steps[0].extra.insert("initial_eval_reward".into(), 0.125);
    let history = JobHistory::new(&steps, None);
    samples.extend([card.json(), JobCard::of(&rewards::job(), &history).json()]);
    assert_describes(&["Jobs", "Details of a job"], &json!(samples));
}

#[test]
fn parts_of_jobs() {
    let mut job = views::jobs().remove(2);
    let summary = job.summary.as_mut().unwrap();
    summary.rewards = rewards::job().rewards;
    summary.results.insert("acc".into(), 1.0);
    let change = job.oom_retry.as_mut().unwrap().change.as_mut().unwrap();
    change.max_num_seqs = Some(4);
    change.activation_offloading = true;
    job.lineage.as_mut().unwrap().removed_parents.push(views::lineage());
    let files = json!({"artifact": job.artifact, "lineage": job.lineage});
    assert_describes(&["Files and lineage"], &files);
    assert_describes(&["Summary of a run"], &json!(job.summary));
    assert_describes(&["Retries after OOM"], &json!(job.oom_retry));
    assert_describes(&["Parts of an estimate"], &json!(job.estimate));
    assert_describes(&["Metrics and logs"], &json!(job.latest));
    assert_describes(&["Rewards"], &json!(rewards::job().rewards));
    assert_describes(&["Sample completions"], &json!(rewards::samples()));
}

#[test]
fn bookings() {
    let booking: fleetune_shared::booking::BookingView = from_value(json!({
        "id": 3, "user": "ann", "phase": "active", "priority": 0, "duration_ms": 1, "note": "",
        "requested_ms": 1, "private": false, "location": {"host": "desk", "device": "GPU-12ab"},
    }))
    .unwrap();
    assert_describes(&["Bookings"], &crate::output::BookingCard(&booking).json());
    let style = crate::output::Style::of(&std::io::stdout());
    let text = crate::output::BookingCard(&booking).table(style);
    assert!(
        text.contains("Log in to desk") && text.contains("export CUDA_VISIBLE_DEVICES=GPU-12ab")
    );
}

#[test]
fn explanations() {
    let mut why = views::explanation();
    why.limits = vec![
        JobLimit::Priority { requested: 2, max: 1 },
        JobLimit::Gpus { in_use: 1, max: 1 },
        JobLimit::Time { used_ms: 1, expected_ms: None, max_ms: 2 },
    ];
    assert_describes(&["Why a job waits"], &ExplanationReport::new(&why, None).json());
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
    let estimates = crate::output::Estimates { report: estimate, fleet: None, durations };
    assert_describes(&["Memory estimates"], &estimates.json());
    let history = CalibrationReport(&views::history()).json();
    assert_describes(&["Corrections of estimates"], &history);
    assert_describes(&["Accuracy of estimates"], &history["fleet"]);
}

#[test]
fn sweeps_and_comparisons() {
    let mut sweep = views::sweep();
    sweep.sweep.trials[0].results[0].eval_loss = Some(1.0);
    sweep.sweep.mean_over_seeds = Some(2);
    sweep.sweep.best_std = Some(0.5);
    sweep.sweep.incomparable = Some("other rows".into());
    sweep.sweep.best_warnings = vec!["2 of 10 answers do not end".into()];
    sweep.sweep.rungs_by_loss = vec![0];
    let edges = json!([{"key": "r", "side": "high", "next": 64, "message": "at the edge"}]);
    sweep.sweep.edges = from_value(edges).unwrap();
    sweep.sweep.stopping = true;
    sweep.sweep.stopped_trials = from_value(json!([{"job": 1, "seen": 0.5}])).unwrap();
    sweep.sweep.tie_break = Some("tied".into());
    assert_describes(&["Sweeps and pipelines"], &sweep.json());

    let job = json!({"id": 1, "name": "", "user": "", "phase": "succeeded", "status": "",
        "complete": true, "gpu_hours": 1.0, "values": {},
        "metrics": {"eval_loss": {"value": 1.0, "step": 1}}});
    let group = json!({"values": {}, "jobs": [], "left_out": [],
        "metrics": {"eval_loss": {"n": 2, "mean": 1.0, "std": 0.1}}});
    let comparison = json!({"metric": "eval_loss", "goal": "minimize", "keys": [], "warnings": [],
        "metrics": [{"name": "eval_loss", "goal": "minimize", "source": "held_out"}],
        "jobs": [job], "groups": [group, group]});
    let comparison = &from_value::<Comparison>(comparison).unwrap();
    let mut study = Study::of(comparison, &[], &[]);
    let baseline = json!({"name": "", "values": {}, "evaluation": 2, "scores": {}, "marks": [""]});
    study.baselines.push(from_value(baseline).unwrap());
    assert_describes(&["Comparisons"], &ComparisonReport { comparison, study: &study }.json());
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
    let mut page = Page::default();
    page.common = Some(4);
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
    assert_describes(&["Error analysis"], &analysis.json());
    assert_describes(&["Difference between two models"], &analysis.json()["difference"]);
    assert_describes(&["Test of a score"], &analysis.json()["contrasts"]);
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
    offer.serves = true;
    offer.trains_online = true;
    offer.allowed_rewards.python = true;
    assert_describes(&["Agents"], &AgentList { agents: &agents, now_ms: views::NOW }.json());
    let states = agents.iter().map(|agent| json!(agent.offer.availability));
    assert_describes(&["Availability of a GPU"], &states.collect());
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
    assert_describes(&["History of agents"], &card.json());
    let words = |text: String| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let hours = "1.50 1.00 – 0.50 – – – <0.01";
    assert!(words(card.table(Style::PLAIN)).contains(&format!("week of 1970-01-01 {hours}")));
    assert!(
        words(AgentHours(&histories).table(Style::PLAIN)).contains(&format!("desk {hours} 1+"))
    );
}

#[test]
fn demand_and_autoscaling() {
    let round = crate::output::ScalingRound::default();
    assert_describes(&["Demand"], &crate::output::DemandTable(round.demand).json());
    assert_describes(&["Autoscaling"], &round.json(0));
}

#[test]
fn users_and_their_limits() {
    let limits = LimitsView { users: vec![UserLimits::default()], ..LimitsView::default() };
    assert_describes(&["Limits and usage"], &LimitList(&limits).json());
    let row = UsageRow { user: None, machine: "desk".into(), device: Device::Cuda, gpu_ms: 1 };
    let usage = UsageReport { rows: vec![row], ..UsageReport::default() };
    assert_describes(&["Usage"], &UsageTables { report: &usage, by: None }.json());
    let identity = Identity {
        user: "ann".into(),
        role: Role::Viewer,
        coordinator: String::new(),
        credential: CredentialSource::None,
        limits: LimitsView::default(),
    };
    assert_describes(&["Logins and tokens"], &identity.json());
}

#[test]
fn removals_and_errors() {
    let groups = Some(crate::output::JobGroups::default());
    let (removal, kept) = (Removal::default(), crate::output::JobGroups::default());
    let removed = Removed { removal, dry_run: true, jobs_stay: false, groups, kept };
    assert_describes(&["Removals"], &removed.json());
    let failure = Failure::new("refused", "no").detail(String::new(), "refused", json!([]));
    assert_describes(&["Errors"], &report(failure).json());
}

/// File below `src`, and a text in it. The code from that text to the next empty line writes JSON.
type Writer = (&'static str, &'static str);

/// Sections whose output needs a fleet, a model or files, so that there is no cheap sample.
const WRITERS: &[(&str, &[Writer])] = &[
    ("Log lines", &[("commands/job_log.rs", "let json = json!")]),
    (
        "Events while following a job",
        &[
            ("fleet/follow.rs", "json!({\"event\": \"step\""),
            ("fleet/follow.rs", "json!({\"event\": \"samples\""),
            ("fleet/follow.rs", "\"event\": \"log\""),
        ],
    ),
    (
        "New jobs",
        &[
            ("fleet/submission.rs", "fn json("),
            ("commands/watch/job/retry.rs", "fn json("),
            ("commands/training/sweep/mod.rs", "json!({\"sweep\": name})"),
        ],
    ),
    ("Local training", &[("commands/training/train.rs", "json!({\"path\": out")]),
    ("Dry runs", &[("commands/training/submit.rs", "fn json("), ("recipe/inputs.rs", "fn json(")]),
    ("Dry runs of other commands", &[("commands/submission/report.rs", "fn json(")]),
    ("Durations", &[("output/durations.rs", "fn json(")]),
    ("Dry run of a sweep", &[("commands/training/sweep/mod.rs", "fn json(")]),
    (
        "New recipes",
        &[
            ("commands/start/init/mod.rs", "fn json("),
            ("commands/start/init/choice.rs", "fn json("),
        ],
    ),
    (
        "Recipe of a job",
        &[("output/recipe.rs", "fn json("), ("commands/watch/job/clone.rs", "fn json(")],
    ),
    ("Imported recipes", &[("commands/start/import.rs", "fn json(")]),
    (
        "Data checks",
        &[("commands/check/data.rs", "fn json("), ("commands/check/preview.rs", "fn json(")],
    ),
    ("Images of a dataset", &[("output/images.rs", "fn json(")]),
    ("Reward check", &[("commands/check/reward_check.rs", "fn json(")]),
    (
        "Evaluations",
        &[
            ("commands/inference/eval/results.rs", "let mut result = json!"),
            ("commands/inference/eval/results.rs", "let one = |result: &Measured|"),
            ("commands/inference/eval/several.rs", "let one = |row: &JobScores|"),
        ],
    ),
    ("Generation", &[("commands/inference/generate/rows.rs", "fn json(")]),
    ("Serving", &[("commands/inference/serve/mod.rs", "json!({\"address\"")]),
    ("One adapter", &[("output/adapter.rs", "\"config\": self")]),
    ("Pulled results", &[("commands/results/pull.rs", "fn json(")]),
    (
        "Merges and exports",
        &[
            ("commands/results/merge.rs", "json!({\"path\""),
            ("commands/results/combine.rs", "json!({\"path\""),
            ("commands/results/merge_models.rs", "json!({\"path\""),
        ],
    ),
    (
        "Tokens",
        &[
            ("commands/operate/token.rs", "json!({\"token\""),
            ("commands/operate/token.rs", "fn json("),
            ("commands/operate/token.rs", "json!({\"user\": user"),
        ],
    ),
    ("Scrubs", &[("commands/operate/scrub.rs", "fn json(")]),
    (
        "Backups",
        &[
            ("commands/operate/backup.rs", "let json = json!({"),
            ("commands/operate/backup.rs", "let json = json!({\"jobs\""),
            ("commands/operate/backup.rs", "fn missing_json"),
        ],
    ),
    (
        "Services",
        &[
            ("commands/operate/service/install.rs", "let json = json!"),
            ("commands/operate/service/mod.rs", "json!({\"removed\""),
        ],
    ),
    ("GPU report", &[("commands/tools/selftest/report/mod.rs", "let mut json = json!")]),
    ("Quick self-test", &[("commands/tools/selftest/mod.rs", "\"device\": name,")]),
    (
        "Pages of the manual",
        &[
            ("commands/tools/docs.rs", "let json = || json!"),
            ("commands/tools/docs.rs", "let json = entries"),
        ],
    ),
    (
        "Demo and examples",
        &[("commands/start/demo/mod.rs", "output.json(json!({"), ("output/answers.rs", "fn json(")],
    ),
    ("Example files", &[("commands/start/example/mod.rs", "fn json(")]),
    (
        "Other commands",
        &[
            ("commands/results/card.rs", "json!({\"card\""),
            ("commands/operate/agent.rs", "json!({\"agent\""),
            ("commands/operate/members.rs", "json!({\"removed\""),
            ("commands/operate/members.rs", "json!({\"leader\""),
            ("commands/operate/coordinator.rs", "json!({\"removed\""),
        ],
    ),
];

/// Returns the keys in a writer's `json!` literals, and those that it assigns.
fn keys_in_code((file, start): Writer) -> Vec<String> {
    let path = format!("{}/src/{file}", env!("CARGO_MANIFEST_DIR"));
    let source = std::fs::read_to_string(path).expect(file);
    let from = source.find(start).unwrap_or_else(|| panic!("{file} lacks `{start}`"));
    let pieces = Vec::from_iter(source[from..].split("\n\n").next().unwrap().split('"'));
    let is_key = |pair: &&[&str]| {
        let is_word = pair[0].chars().all(|letter| letter.is_alphanumeric() || letter == '_');
        is_word && !pair[0].is_empty() && (pair[1].starts_with(':') || pair[1].starts_with("] = "))
    };
    pieces.windows(2).filter(is_key).map(|pair| pair[0].to_owned()).collect()
}

#[test]
fn outputs_without_a_sample_have_the_keys_in_their_code() {
    for (heading, writers) in WRITERS {
        let written = writers.iter().copied().flat_map(keys_in_code).collect();
        let keys = described(heading);
        let names = keys.iter().flat_map(|key| key.split('.')).map(str::to_owned);
        assert_same(&[heading], &written, &names.collect());
    }
}
