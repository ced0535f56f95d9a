//! Rendered screens on terminals of several sizes.

use fleetune_proto::health::{FleetHealth, Problem, ProblemKind};
use fleetune_proto::members::{MemberId, MemberRole, MemberView, MembersView};
use fleetune_shared::booking::{BookingId, BookingPhase, BookingView};
use fleetune_shared::chosen_by::ChosenBy;
use fleetune_shared::expected_end::ExpectedEnd;
use fleetune_shared::job_kind::JobKind;
use fleetune_shared::overview::Overview;
use fleetune_shared::overview::stored::Recorded;
use fleetune_shared::view::{AgentView, JobPhase, JobSummary};
use fleetune_shared::{
    JobId, PipelinePhase, PipelineView, StagePhase, StageView, StepMetrics, Telemetry,
};
use insta::assert_snapshot;
use proptest::prelude::{ProptestConfig, prop_assert, proptest};
use proptest::test_runner::RngSeed;
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::buffer::{Cell, CellWidth};
use ratatui::crossterm::event::KeyCode;

use super::draw;
use super::messages::{Action, Update};
use super::top::{Item, Page, Top};
use crate::output::tests::rewards;
use crate::output::tests::views::{self, NOW, agents, summaries};

const HOUR_MS: u64 = 3_600_000;
const END: ExpectedEnd = ExpectedEnd {
    at_ms: NOW + 2 * HOUR_MS,
    earliest_ms: NOW + HOUR_MS,
    latest_ms: NOW + 3 * HOUR_MS,
};

fn booking() -> BookingView {
    BookingView {
        id: BookingId(1),
        user: "ben".into(),
        phase: BookingPhase::Active,
        priority: 0,
        duration_ms: 3 * HOUR_MS,
        requested_ms: NOW - HOUR_MS,
        waiting: None,
        expected_start_ms: None,
        started_ms: Some(NOW - HOUR_MS),
        end_ms: Some(NOW + 2 * HOUR_MS),
        end_reason: None,
        agent: Some("bench-4".parse().unwrap()),
        gpu: Some("GPU 24".into()),
        vram_bytes: None,
        location: None,
        note: String::new(),
        private: true,
    }
}

fn pipeline() -> PipelineView {
    let stage = |name: &str, phase, sweep: Option<&str>| StageView {
        name: name.into(),
        needs: Vec::new(),
        phase,
        job: None,
        sweep: sweep.map(str::to_owned),
        message: None,
    };
    let pipeline = PipelineView {
        user: "ann".into(),
        submitted_ms: NOW - HOUR_MS,
        stages: vec![
            stage("samples", StagePhase::Reused, None),
            stage("search", StagePhase::Running, Some("tone")),
            stage("test", StagePhase::Waiting, None),
        ],
        expected_end: Some(END),
        ..PipelineView::new("distil".into(), PipelinePhase::Running)
    };
    pipeline.completed()
}

/// Returns a busy, a booked and an absent agent, and three temporary ones of which two have gone.
fn gpus() -> Vec<AgentView> {
    let mut gpus = agents();
    gpus[0].telemetry = Some(Telemetry {
        utilization_percent: Some(97),
        celsius: Some(71),
        milliwatts: Some(219_500),
        throttled: Vec::new(),
    });
    gpus[1].booking = Some(booking());
    for (name, connected) in [("slurm-83", true), ("slurm-81", false), ("slurm-82", false)] {
        let mut view = agents().remove(1);
        view.name = name.parse().unwrap();
        view.connected = connected;
        gpus.push(AgentView { temporary: true, ..view });
    }
    gpus
}

fn fleet() -> Overview {
    let jobs: Vec<JobSummary> = summaries();
    let (ended, jobs) = jobs.into_iter().partition(|job| job.phase.is_final());
    let mut sweep = views::sweep().sweep;
    sweep.expected_end = Some(END);
    Overview {
        agents: gpus(),
        jobs,
        queued: 1,
        succeeded: 1,
        failed: 1,
        ended,
        sweeps: vec![sweep],
        pipelines: vec![pipeline()],
        failing_autoscalers: Vec::new(),
        bookings: vec![booking()],
    }
}

fn top() -> Top {
    let mut top = Top::new("http://127.0.0.1:7070".into(), "ann".into(), NOW);
    top.apply_update(Update::Fleet(Box::new(fleet())));
    top
}

fn steps(top: &mut Top, id: JobId, count: u64) {
    for step in 1..=count {
        let loss = 2.0 / (step as f64).sqrt();
        let mut metrics = StepMetrics {
            step,
            loss,
            grad_norm: 1.0,
            learning_rate: 1e-4,
            supervised_tokens: 10,
            tokens_per_second: 100.0,
            epoch: 0.1,
            extra: Default::default(),
        };
        if step.is_multiple_of(10) {
            metrics.extra.insert("eval_loss".into(), loss * 1.1);
        }
        top.apply_update(Update::Step(id, metrics));
    }
}

/// Returns the screen as text, with all times of day replaced.
fn drawn(top: &mut Top, width: u16, height: u16) -> String {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| draw::draw(frame, top)).unwrap();
    let text = terminal.backend().to_string();
    let time = regex::Regex::new(r"\d\d:\d\d(:\d\d)?").unwrap();
    time.replace_all(&text, |found: &regex::Captures<'_>| "h".repeat(found[0].len())).into_owned()
}

#[test]
fn the_overview_fits_a_small_terminal() {
    assert_snapshot!("top_80x24", drawn(&mut top(), 80, 24));
}

#[test]
fn coordinators_are_shown_if_there_are_several_or_files_are_lost() {
    let member = |id: u64, role, lag: Option<u64>| MemberView {
        id: MemberId(id),
        address: format!("https://10.0.0.{id}:7070"),
        version: "0.1.0".into(),
        role,
        reachable: lag.is_some(),
        lag,
        blobs_missing: lag.map(|lag| lag / 2),
        problem: None,
    };
    let fleet = |members: &[MemberView], blobs_under_replicated| {
        let members = members.into();
        FleetHealth::from(MembersView { cluster: "c".into(), members, blobs_under_replicated })
    };
    let screen_of = |fleet: &FleetHealth| {
        let mut top = top();
        top.apply_update(Update::Members(super::members::notes(fleet)));
        drawn(&mut top, 80, 24)
    };
    let screen = |members: &[MemberView], lost| screen_of(&fleet(members, lost));
    let members = [
        member(1, MemberRole::Leader, Some(0)),
        member(2, MemberRole::Follower, None),
        member(3, MemberRole::Follower, Some(4)),
    ];
    assert_eq!(screen(&members[..1], 0), drawn(&mut top(), 80, 24));
    assert!(screen(&members[..1], 2).contains("COORDINATORS   lost files: 2"));
    let mut full = fleet(&members[..1], 0);
    let problems = &mut full.verdicts.get_mut(&members[0].id).unwrap().problems;
    problems.push(Problem::new(ProblemKind::Disk, "its disk is full", true));
    assert!(screen_of(&full).contains("10.0.0.1:7070 leader, its disk is full"));
    let three = screen(&members, 2);
    for line in [
        "COORDINATORS   10.0.0.1:7070 leader   10.0.0.2:7070 unreachable",
        "               10.0.0.3:7070 follower, lag 4, files missing: 2",
        "               files with too few copies: 2",
    ] {
        assert!(three.contains(line), "{three}");
    }
}

#[test]
fn a_large_terminal_also_shows_the_selected_job() {
    let mut top = top();
    steps(&mut top, JobId(2), 60);
    top.apply_update(Update::Log(JobId(2), "step 60  loss 0.2582".into()));
    for id in 10..28 {
        let mut job = summaries().remove(2);
        job.id = JobId(id);
        job.name = format!("sql-{id}");
        job.sweep = None;
        let value = id as f64 / 32.0;
        job.chosen_by = Some(ChosenBy { metric: "eval_exact_match".into(), value });
        top.fleet.ended.push(job);
    }
    assert_snapshot!("top_200x50", drawn(&mut top, 200, 50));
    assert!(drawn(&mut top, 80, 24).contains(" 18 more"));
}

#[test]
fn gpus_pipelines_and_bookings_show_their_state() {
    let mut top = top();
    let screen = drawn(&mut top, 80, 24);
    for text in [
        "1 of 4 GPUs busy, 1 free, 1 booked, 1 away",
        "booked by ben until hhhhh",
        "free, temporary",
        "2 temporary",
        "search (sweep tone)",
        "until hhhhh, 2h00 left",
    ] {
        assert!(screen.contains(text), "{text}: {screen}");
    }
    assert!(!screen.contains("slurm-81"), "{screen}");
    (0..3).for_each(|_| _ = top.key(KeyCode::Down));
    top.key(KeyCode::Enter);
    assert!(drawn(&mut top, 80, 24).contains("reused"));
    top.fleet.pipelines.clear();
    assert!(drawn(&mut top, 80, 24).contains("the pipeline has ended"));
}

#[test]
fn groups_show_a_stop_and_their_ending() {
    use fleetune_shared::SweepPhase;
    use fleetune_shared::ending::Ending;

    let row_has = |top: &mut Top, name: &str, word: &str| {
        let screen = drawn(top, 200, 50);
        screen.lines().any(|line| line.contains(name) && line.contains(word))
    };
    let mut top = top();
    top.fleet.pipelines[0].stopping = true;
    assert!(row_has(&mut top, "distil", "stopping"));
    assert!(!row_has(&mut top, "loss  r=32", "stopping"));
    top.fleet.sweeps[0].stopping = true;
    assert!(row_has(&mut top, "loss  r=32", "stopping"));
    top.fleet.sweeps[0].phase = SweepPhase::Ended;
    top.fleet.sweeps[0].ending = Some(Ending::Failed);
    assert!(row_has(&mut top, "loss  r=32", "failed"));
}

#[test]
fn a_pipeline_shows_its_lost_trials_and_what_its_end_leaves_out() {
    let mut top = top();
    let pipeline = &mut top.fleet.pipelines[0];
    pipeline.lost_trials = 2;
    pipeline.end_note = Some("this leaves out `test`".into());
    assert!(drawn(&mut top, 200, 50).contains("2 lost trials"));
    (0..3).for_each(|_| _ = top.key(KeyCode::Down));
    top.key(KeyCode::Enter);
    assert!(drawn(&mut top, 200, 50).contains("this leaves out `test`"));
}

#[test]
fn a_job_shows_the_metric_that_ranks_it() {
    let mut top = top();
    top.fleet.sweeps[0].metric = "eval_chrf".into();
    let chosen = ChosenBy { metric: "eval_exact_match".into(), value: 0.625 };
    top.fleet.jobs[1].chosen_by = Some(chosen);
    let screen = drawn(&mut top, 80, 24);
    let has = |name: &str, score: &str| {
        screen.lines().any(|line| line.contains(name) && line.contains(score))
    };
    assert!(has("tone-2", "0.6250 exact_match"), "{screen}");
    assert!(has("tone-3", "1.5000 chrf"), "{screen}");
}

/// Returns a row of the screen without the cells that wide characters cover.
fn visible(mut cells: &[Cell]) -> String {
    let mut text = String::new();
    while let Some(cell) = cells.first() {
        text += cell.symbol();
        cells = &cells[usize::from(cell.symbol().cell_width()).clamp(1, cells.len())..];
    }
    text
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    #[ignore = "slow"]
    fn names_touch_no_other_cell_at_any_size(
        width in 40..=250u16,
        height in 10..=70u16,
        name in "[漢ж]{1,60}",
        user in "[字ю]{1,30}",
        downs in 0..7usize,
    ) {
        let mut top = top();
        for job in top.fleet.jobs.iter_mut().chain(&mut top.fleet.ended) {
            job.name.clone_from(&name);
            job.user.clone_from(&user);
        }
        (0..downs).for_each(|_| _ = top.key(KeyCode::Down));
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        let frame = terminal.draw(|frame| draw::draw(frame, &mut top)).unwrap();
        let rows: Vec<String> = frame.buffer.content.chunks(width.into()).map(visible).collect();
        let screen = rows.join("\n");
        prop_assert!(screen.contains(['漢', 'ж']), "{}", screen);
        for letters in [['漢', 'ж'], ['字', 'ю']] {
            for word in screen.split_whitespace().filter(|word| word.contains(letters)) {
                let is_alone = word.trim_end_matches('…').chars().all(|it| letters.contains(&it));
                prop_assert!(is_alone, "{}", screen);
            }
        }
    }
}

#[test]
fn enter_opens_the_job_with_its_curve() {
    let mut top = top();
    top.key(KeyCode::Enter);
    assert_eq!(top.page, Page::Details);
    steps(&mut top, JobId(2), 60);
    assert_snapshot!("top_job", drawn(&mut top, 80, 24));
    assert_eq!(top.subscriptions().jobs.into_iter().collect::<Vec<_>>(), [(JobId(2), true)]);
}

#[test]
fn an_opened_sweep_has_curves_and_trials_to_select() {
    let mut top = top();
    let sweep = Item::Sweep(top.fleet.sweeps[0].name.clone());
    for _ in 0..99 {
        if top.item().as_ref() != Some(&sweep) {
            top.key(KeyCode::Down);
        }
    }
    top.key(KeyCode::Enter);
    let trials = top.ranked_trials();
    for job in &trials {
        steps(&mut top, *job, 40);
    }
    assert!(drawn(&mut top, 80, 24).contains("training loss  • r=32"), "four values are no curve");
    for job in &trials {
        steps(&mut top, *job, 50);
    }
    top.key(KeyCode::Down);
    assert_snapshot!("top_sweep", drawn(&mut top, 80, 24));

    top.key(KeyCode::Enter);
    assert_eq!(top.item(), Some(Item::Job(trials[1])));
    top.key(KeyCode::Esc);
    assert_eq!((top.item(), top.selected_trial()), (Some(sweep), Some(trials[1])));
}

#[test]
fn every_trial_of_two_keys_differs_from_the_others() {
    let mut top = top();
    let (running, done) = (summaries().remove(1), summaries().remove(2));
    (top.fleet.jobs, top.fleet.ended) = (Vec::new(), Vec::new());
    (top.fleet.pipelines, top.fleet.bookings) = (Vec::new(), Vec::new());
    let rates = ["0.0001", "0.0003", "0.0005"];
    for (number, (rate, r)) in (1..).zip(rates.into_iter().flat_map(|it| [(it, "8"), (it, "16")])) {
        let mut job = if number > 4 { running.clone() } else { done.clone() };
        job.id = JobId(number);
        job.name = format!("tone-{number}");
        job.sweep_keys = [("learning_rate".into(), rate.into()), ("r".into(), r.into())].into();
        if number > 4 { top.fleet.jobs.push(job) } else { top.fleet.ended.push(job) }
    }
    let pair = regex::Regex::new(r"(?:lr|learning_rate)=(\S+) r=(\d+)").unwrap();
    for (width, height) in [(80, 24), (160, 50)] {
        let screen = drawn(&mut top, width, height);
        let values = |found: regex::Captures<'_>| {
            (found[1].parse::<f64>().unwrap().to_bits(), found[2].to_owned())
        };
        let shown = std::collections::BTreeSet::from_iter(pair.captures_iter(&screen).map(values));
        assert_eq!(shown.len(), 6, "{screen}");
    }
}

#[test]
fn a_small_job_needs_more_than_no_memory() {
    let mut top = top();
    top.fleet.jobs[0].vram_bytes_needed = fleetune_shared::ByteSize(40 << 20);
    assert!(drawn(&mut top, 80, 24).contains(" 0.04 "));
}

#[test]
fn a_generation_counts_its_gpus() {
    let mut top = top();
    top.fleet.agents[1].jobs.push(JobId(2));
    let screen = drawn(&mut top, 120, 30);
    assert!(screen.lines().any(|line| line.contains("33%") && line.contains("2 GPUs")), "{screen}");
}

#[test]
fn a_job_that_does_not_train_shows_its_own_work() {
    let mut top = top();
    top.fleet.ended.retain(|job| job.phase == JobPhase::Succeeded);
    let job = &mut top.fleet.ended[0];
    job.job_kind = JobKind::Generate;
    job.kind = "generate".into();
    job.steps = Some(12);
    assert!(drawn(&mut top, 120, 30).contains("12 prompts in"));
    let job = &mut top.fleet.ended[0];
    job.job_kind = JobKind::Evaluate;
    job.kind = "eval".into();
    job.results = [("exact_match".into(), 0.75)].into();
    job.annotation.tags.insert("paper".into());
    let id = job.id;
    assert!(drawn(&mut top, 80, 24).contains("exact_match 0.7500"));
    let what = serde_json::from_str(r#"{"job": 7, "data": ["test.csv"]}"#).unwrap();
    top.apply_update(Update::Evaluates(id, what));
    top.filter = "tag:paper".into();
    top.key(KeyCode::Enter);
    let screen = drawn(&mut top, 80, 24);
    for text in ["evaluates job 7 on test.csv", "exact_match 0.7500", "[paper]"] {
        assert!(screen.contains(text), "{screen}");
    }
}

#[test]
fn a_key_without_an_effect_is_not_among_a_sweeps_best_values() {
    let mut top = top();
    let sweep = top.fleet.sweeps[0].clone();
    let best = format!("loss  r={}", sweep.best().unwrap().values["r"]);
    assert!(drawn(&mut top, 120, 30).contains(&best));
    top.apply_update(Update::IdleKeys(sweep.name, vec!["r".into()]));
    assert!(!drawn(&mut top, 120, 30).contains(&best));
}

#[test]
fn a_sweep_over_seeds_shows_only_a_mean_as_its_best() {
    let mut top = top();
    let sweep = &mut top.fleet.sweeps[0];
    (sweep.mean_over_seeds, sweep.best_value) = (Some(2), Some(1.5));
    assert!(drawn(&mut top, 200, 50).contains(" mean "));
    top.fleet.sweeps[0].best_value = None;
    assert!(!drawn(&mut top, 200, 50).contains(" mean "));
}

#[test]
fn a_recording_keeps_all_fields_and_one_that_lacks_some_plays() {
    let mut recorded = serde_json::json!(fleet());
    assert_eq!(serde_json::from_value::<Overview>(recorded.clone()).unwrap(), fleet());
    recorded.as_object_mut().unwrap().remove("pipelines").unwrap();
    recorded.as_object_mut().unwrap().remove("bookings").unwrap();
    recorded["sweeps"] = serde_json::json!([views::unranked_sweep()]);
    let older = serde_json::from_value::<Overview>(recorded).unwrap().completed();
    assert_eq!(older.sweeps[0].trial_counts, None);
    assert_eq!(older.sweeps[0].trials, fleet().sweeps[0].trials);
    let mut top = top();
    top.apply_update(Update::Fleet(Box::new(older)));
    let screen = drawn(&mut top, 120, 30);
    assert!(screen.contains("5/24") && screen.contains("1.5000 val loss  r=32"), "{screen}");
}

/// Returns a view whose first running job learns from rewards.
fn top_with_rewards() -> Top {
    let (mut top, job) = (top(), rewards::job());
    top.fleet.jobs.insert(0, JobSummary::from(&job));
    rewards::steps().into_iter().for_each(|step| top.apply_update(Update::Step(job.id, step)));
    top.apply_update(Update::Samples(job.id, rewards::samples()));
    (1..9).for_each(|line| top.apply_update(Update::Log(job.id, format!("line {line}"))));
    top
}

#[test]
fn a_narrow_row_names_the_machine_and_has_its_loss_once() {
    for name in ["tone", "a-name-that-fills-its-column"] {
        let mut top = top();
        top.fleet.jobs.iter_mut().for_each(|job| job.name = name.into());
        let screen = drawn(&mut top, 80, 24);
        let row = screen.lines().find(|line| line.contains("33%")).unwrap();
        assert!(row.contains("bench-3") && row.matches("1.5000").count() == 1, "{screen}");
    }
}

#[test]
fn a_reward_takes_the_place_of_the_loss() {
    let mut top = top_with_rewards();
    let screen = drawn(&mut top, 80, 24);
    for text in ["0.7500 val reward", "1.5000 training loss"] {
        assert!(screen.contains(text), "{screen}");
    }
    top.fleet.jobs[0].rewards.as_mut().unwrap().eval_reward = Some(0.5);
    assert!(drawn(&mut top, 80, 24).contains("0.5000↓ val reward"));
}

#[test]
fn a_job_with_rewards_shows_sample_answers() {
    let mut top = top_with_rewards();
    top.key(KeyCode::Enter);
    assert_snapshot!("top_job_rewards", drawn(&mut top, 80, 24));
    top.key(KeyCode::Char('a'));
    assert!(drawn(&mut top, 40, 12).contains("[json 1.00, advantage +0.50]"));
    (0..9).for_each(|_| _ = top.key(KeyCode::PageDown));
    assert!(drawn(&mut top, 40, 12).contains("(empty)"));
    top.key(KeyCode::Up);
    assert!(!drawn(&mut top, 40, 12).contains("(empty)"), "scrolling stopped at the end");
}

#[test]
fn lost_coordinator_is_shown_after_three_seconds() {
    let mut top = top();
    top.now_ms += 2_999;
    assert!(!drawn(&mut top, 80, 24).contains("NO ANSWER"));
    top.now_ms += 1;
    top.apply_update(Update::Note("connection refused".into()));
    assert!(drawn(&mut top, 80, 24).contains("NO ANSWER for 3 s from http://127.0.0.1:7070"));
    top.apply_update(Update::Fleet(Box::new(fleet())));
    assert!(!drawn(&mut top, 80, 24).contains("NO ANSWER"));
}

#[test]
fn no_size_is_too_small_to_draw() {
    for (width, height) in [(1, 1), (40, 10), (41, 13), (200, 12), (39, 60), (300, 100)] {
        for key in
            [KeyCode::Null, KeyCode::Enter].into_iter().chain("la?".chars().map(KeyCode::Char))
        {
            for mut top in [top(), top_with_rewards()] {
                top.key(key);
                drawn(&mut top, width, height);
            }
            let mut empty = Top::new(String::new(), String::new(), 0);
            empty.key(key);
            drawn(&mut empty, width, height);
        }
    }
}

#[test]
fn a_fleet_is_called_empty_only_after_its_first_view() {
    let mut top = Top::new(String::new(), String::new(), 0);
    assert!(!drawn(&mut top, 100, 30).contains("No agent has joined"));
    top.apply_update(Update::Fleet(Box::default()));
    assert!(drawn(&mut top, 100, 30).contains("No agent has joined"));
}

#[test]
fn the_selection_passes_through_all_tables_and_stays_on_its_row() {
    let mut top = top();
    assert_eq!(top.item(), Some(Item::Job(JobId(2))), "the first running job");
    (0..9).for_each(|_| _ = top.key(KeyCode::Up));
    assert!(matches!(top.item(), Some(Item::Gpu(_))));
    (0..99).for_each(|_| _ = top.key(KeyCode::Down));
    let last = top.item();
    assert!(matches!(last, Some(Item::Job(_))));
    let mut fleet = fleet();
    fleet.agents.pop();
    top.apply_update(Update::Fleet(Box::new(fleet)));
    assert_eq!(top.item(), last, "rows above have left");
}

#[test]
fn a_job_is_cancelled_only_after_a_confirmation() {
    let mut top = top();
    assert!(matches!(top.key(KeyCode::Char('c')), Action::None));
    assert!(drawn(&mut top, 80, 24).contains("Cancel job 2"));
    assert!(matches!(top.key(KeyCode::Char('n')), Action::None));
    top.key(KeyCode::Char('c'));
    assert!(matches!(top.key(KeyCode::Char('y')), Action::Cancel(JobId(2))));
}

#[test]
fn a_job_is_stopped_after_a_confirmation() {
    let mut top = top();
    assert!(matches!(top.key(KeyCode::Char('x')), Action::None));
    assert!(drawn(&mut top, 80, 24).contains("Stop job 2 tone-2? Its weights become its result."));
    assert!(matches!(top.key(KeyCode::Char('y')), Action::Stop(JobId(2))));
}

#[test]
fn the_end_of_a_long_failure_is_shown_at_any_width() {
    for (width, height) in [(80, 16), (160, 50)] {
        let (mut top, mut fleet) = (top(), fleet());
        for failure in fleet.ended.iter_mut().flat_map(|job| &mut job.failure) {
            failure.message = format!("{}max_length", "a row is too long; ".repeat(12));
        }
        top.apply_update(Update::Fleet(Box::new(fleet)));
        (0..5).for_each(|_| _ = top.key(KeyCode::Down));
        assert_eq!(top.item(), Some(Item::Job(JobId(4))));
        for _ in 0..2 {
            let screen = drawn(&mut top, width, height);
            assert!(screen.contains("max_length"), "{screen}");
            top.key(KeyCode::Enter);
        }
    }
}

#[test]
fn filter_keeps_matching_rows() {
    let mut top = top();
    "/user:ben".chars().for_each(|letter| _ = top.key(KeyCode::Char(letter)));
    top.key(KeyCode::Enter);
    assert!(top.rows().running.is_empty());
    top.key(KeyCode::Esc);
    assert_eq!(top.rows().running.len(), 1);
    "/tone".chars().for_each(|letter| _ = top.key(KeyCode::Char(letter)));
    assert_eq!(top.rows().running.len(), 1);
    assert!(top.rows().gpus.iter().all(|agent| agent.jobs.contains(&JobId(2))));
}

#[test]
fn a_large_fleet_shows_both_agents_and_jobs() {
    let (agent, job) = (agents().remove(0), summaries().remove(0));
    let mut fleet = fleet();
    fleet.agents = (0..500)
        .map(|i| AgentView { name: format!("pc-{i}").parse().unwrap(), ..agent.clone() })
        .collect();
    let phase = |i| if i < 450 { JobPhase::Running } else { JobPhase::Queued };
    let numbered = |i| {
        let mut job = job.clone();
        job.id = JobId(i);
        job.phase = phase(i);
        job
    };
    fleet.jobs = (0..10_000).map(numbered).collect();
    let mut top = top();
    top.apply_update(Update::Fleet(Box::new(fleet)));
    let screen = drawn(&mut top, 160, 50);
    assert!(screen.contains("pc-0") && screen.contains(job.name.as_str()), "{screen}");
}
