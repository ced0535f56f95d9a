//! The model of speed, fed by reports as the leader feeds it.

use std::collections::BTreeMap;

use fleetune_scheduler::calibration::EstimateKey;
use fleetune_scheduler::calibration::step_rates::StepRates;
use fleetune_scheduler::ends::length::EpochRows;
use fleetune_scheduler::ends::live::with_live_steps;
use fleetune_scheduler::ends::measured_speeds;
use fleetune_scheduler::ends::planned::durations;
use fleetune_scheduler::state::idle_fleet::IdleFleet;
use fleetune_scheduler::state::speed::relative_speed;
use fleetune_scheduler::state::stored::read_entry;
use fleetune_scheduler::state::{Command, Report, State};
use fleetune_shared::{
    ArtifactKind, Attempt, BlobHash, ByteSize, Input, InputRole, JobId, JobSpec, Offer, Recipe,
    StageSpec, StageWork, TrainSummary, Work,
};
use serde_json::json;

use crate::scenario::{Fleet, GIB, artifact, asks, checkpoint_with, finished, gpu, name, offer};

const DAY_MS: u64 = 86_400_000;

/// Returns a fleet whose agents have the same GPU model if they have the same size.
fn fleet(gpus: &[(&str, f64)]) -> Fleet {
    let mut fleet = Fleet::new();
    fleet.version = env!("CARGO_PKG_VERSION");
    for (agent, gib) in gpus {
        fleet.join(agent, *gib, &[]);
    }
    fleet
}

fn work(keys: &str) -> JobSpec {
    asks(1.0, &format!("max_steps: 10\n{keys}"))
}

/// Returns work with one file of 3 GB.
fn with_file(role: InputRole, blob: u8) -> JobSpec {
    let mut file = checkpoint_with(0, "file").files.remove(0);
    (file.blob, file.bytes) = (BlobHash([blob; 32]), ByteSize(3_000_000_000));
    JobSpec { inputs: vec![Input { role, file }], ..work("") }
}

fn assign(fleet: &mut Fleet, agent: &str, spec: JobSpec) -> JobId {
    let (job, now_ms) = (fleet.submit(spec), fleet.now_ms);
    let command = Command::Assign { job, agent: name(agent), vram_bytes: ByteSize(GIB), now_ms };
    fleet.apply(command).reply.unwrap();
    job
}

fn begin(fleet: &mut Fleet, agent: &str, spec: JobSpec) -> JobId {
    let job = assign(fleet, agent, spec);
    fleet.start(job);
    job
}

fn run(fleet: &mut Fleet, agent: &str, spec: JobSpec, seconds: u64) {
    let job = begin(fleet, agent, spec);
    fleet.wait(seconds * 1000);
    fleet.finish(job);
}

/// Runs `spec` on all `agents` at once for `ms`. The leader logs these timings in any fleet.
pub(crate) fn measure(fleet: &mut Fleet, agents: &[&str], spec: &JobSpec, ms: u64) {
    let version = std::mem::replace(&mut fleet.version, env!("CARGO_PKG_VERSION"));
    let jobs = Vec::from_iter(agents.iter().map(|agent| begin(fleet, agent, spec.clone())));
    fleet.wait(ms);
    jobs.into_iter().for_each(|job| fleet.finish(job));
    fleet.version = version;
}

/// Runs a job whose trainer reports its tokens per second.
fn run_at(fleet: &mut Fleet, agent: &str, spec: JobSpec, seconds: u64, tokens_per_second: f64) {
    let steps = spec.steps().unwrap();
    let job = begin(fleet, agent, spec);
    fleet.wait(seconds * 1000);
    fleet.steps(job, 1..=steps, tokens_per_second);
    let summary = Box::new(TrainSummary { steps, tokens_per_second, ..TrainSummary::default() });
    let report = Report::Finished { artifact: artifact(ArtifactKind::Adapter, steps), summary };
    fleet.report(job, 1, agent, report).reply.unwrap();
}

/// Returns the agent that a further job gets, and cancels that job.
fn chosen(fleet: &mut Fleet) -> String {
    let job = fleet.submit(work(""));
    fleet.settle();
    let agent = fleet.place(job).unwrap().to_owned();
    fleet.release(job);
    fleet.apply(Command::Cancel { job, now_ms: fleet.now_ms }).reply.unwrap();
    agent
}

/// Returns the speeds of all agents by name, in percent; 0 for an unknown one.
fn percents(state: &State) -> Vec<u64> {
    let speeds = state.agents().map(|agent| relative_speed(state, agent).unwrap_or(0.0));
    speeds.map(|speed| (speed * 100.0).round() as u64).collect()
}

fn expected_ms(fleet: &mut Fleet, agent: &str, spec: JobSpec) -> Option<u64> {
    let job = fleet.submit(spec);
    fleet.state.ms_expected(fleet.job(job), fleet.state.agent(&name(agent)).unwrap())
}

#[test]
fn a_slowed_card_differs_from_its_model_and_a_new_one_does_not() {
    let tiny = r#"{"model_type":"llama","hidden_size":8,"intermediate_size":8,"num_hidden_layers":1,
        "num_attention_heads":1,"num_key_value_heads":1,"vocab_size":16,"max_position_embeddings":64,
        "rms_norm_eps":1e-5,"tie_word_embeddings":true}"#;
    let model = fleetune_shared::ModelSpec::from_hf_config(tiny).unwrap();
    for spec in [work(""), work("task: dpo"), JobSpec { model, ..work("max_length: 16") }] {
        let mut fleet = fleet(&[("a", 10.0), ("b", 10.0), ("c", 10.0), ("d", 24.0)]);
        run(&mut fleet, "a", spec.clone(), 100);
        run(&mut fleet, "b", spec.clone(), 400);
        assert_eq!(percents(&fleet.state), [100, 25, 100, 0]);
        let found = ["b", "c", "d"].map(|agent| expected_ms(&mut fleet, agent, spec.clone()));
        assert_eq!(found, [400_000, 100_000, 100_000].map(Some));
    }
}

#[test]
fn cheap_work_is_not_taken_for_a_fast_card() {
    let mut fleet = fleet(&[("a", 10.0), ("b", 16.0), ("c", 24.0)]);
    let (short_rows, long_rows) = (with_file(InputRole::Data, 1), with_file(InputRole::Data, 2));
    run(&mut fleet, "a", short_rows.clone(), 20);
    run(&mut fleet, "c", long_rows.clone(), 500);
    assert_eq!(percents(&fleet.state).iter().sum::<u64>(), 100, "nothing connects them yet");
    run(&mut fleet, "b", short_rows, 10);
    run(&mut fleet, "b", long_rows.clone(), 1_000);
    assert_eq!(percents(&fleet.state), [25, 50, 100]);
    assert_eq!(expected_ms(&mut fleet, "a", long_rows), Some(2_000_000));
}

#[test]
fn tokens_per_second_compare_cards_that_had_different_data() {
    let mut fleet = fleet(&[("a", 10.0), ("b", 24.0)]);
    run_at(&mut fleet, "a", with_file(InputRole::Data, 1), 10, 1e3);
    run_at(&mut fleet, "b", with_file(InputRole::Data, 2), 90, 4e3);
    assert_eq!(percents(&fleet.state), [25, 100]);
}

#[test]
fn a_checkpoint_compares_cards_that_had_different_data() {
    let mut fleet = fleet(&[("a", 10.0), ("b", 24.0)]);
    run_at(&mut fleet, "b", with_file(InputRole::Data, 2), 90, 4e3);
    let job = begin(&mut fleet, "a", with_file(InputRole::Data, 1));
    fleet.wait(600_000);
    for step in 1..=3 {
        // A quarter of its tokens are computed.
        fleet.step_rates(job).add_metrics(&fleetune_shared::StepMetrics {
            step,
            loss: 1.0,
            grad_norm: 1.0,
            learning_rate: 1e-4,
            supervised_tokens: 1,
            tokens_per_second: 4e3,
            epoch: 0.5,
            extra: [("shared_tokens".into(), 300.0), ("computed_tokens".into(), 100.0)].into(),
        });
    }
    fleet.checkpoint(job, 3);
    assert_eq!(percents(&fleet.state), [25, 100]);
    let live = with_live_steps(&fleet.state, &|_| Some(4), fleet.now_ms);
    assert_eq!(percents(&live), [25, 100], "a later step keeps the token rate");
    *fleet.step_rates(job) = StepRates::default();
    fleet.checkpoint(job, 5);
    assert_eq!(percents(&fleet.state), [25, 100], "so does a leader that has seen no step");
}

/// Returns the cards `fast` and `slow`, which have run the same job in 50 and in 100 seconds.
fn fast_and_slow() -> Fleet {
    let mut fleet = fleet(&[("fast", 24.0), ("slow", 10.0)]);
    run_at(&mut fleet, "fast", work(""), 50, 2e3);
    run_at(&mut fleet, "slow", work(""), 100, 1e3);
    fleet
}

#[test]
fn a_stall_lengthens_the_work_and_leaves_the_speed_of_its_card() {
    let mut fleet = fast_and_slow();
    let job = begin(&mut fleet, "fast", work(""));
    fleet.steps(job, 1..=9, 2e3);
    fleet.steps(job, 10..=10, 20.0);
    fleet.wait(545_000);
    fleet.finish(job);
    assert_eq!(percents(&fleet.state), [100, 50]);
    assert_eq!(chosen(&mut fleet), "fast");
    assert!(expected_ms(&mut fleet, "slow", work("")).unwrap() > 200_000);
}

#[test]
fn a_few_fast_steps_do_not_outweigh_a_whole_run() {
    let mut fleet = fast_and_slow();
    run_at(&mut fleet, "slow", asks(1.0, "max_steps: 3"), 2, 16e3);
    assert_eq!(chosen(&mut fleet), "fast");
}

#[test]
fn validation_leaves_the_speed_of_its_card() {
    let mut fleet = fast_and_slow();
    run_at(&mut fleet, "fast", work("test_split_size: 0.3\neval_steps: 1"), 500, 2e3);
    assert_eq!(percents(&fleet.state), [100, 50]);
    assert_eq!(chosen(&mut fleet), "fast");
}

#[test]
fn slow_rewards_leave_the_speed_of_their_card() {
    let grpo =
        |name: &str| work(&format!("task: grpo\nrewards: [{{expression: '1', name: {name}}}]"));
    let mut fleet = fast_and_slow();
    for (agent, gib) in [("fast", 24.0), ("slow", 10.0)] {
        fleet.join_with(agent, offer(gib), &[]);
    }
    run_at(&mut fleet, "slow", grpo("quick"), 100, 1e3);
    run_at(&mut fleet, "fast", grpo("judged"), 10_000, 10.0);
    assert_eq!(percents(&fleet.state), [100, 50], "other rewards are other work");
    run_at(&mut fleet, "slow", grpo("judged"), 10_000, 10.0);
    assert_eq!(percents(&fleet.state), [100, 50], "equal times for rewards hardly count");
}

#[test]
fn the_steps_of_a_lost_attempt_do_not_count_for_the_next_card() {
    let mut fleet = fast_and_slow();
    let job = begin(&mut fleet, "slow", asks(1.0, "max_steps: 100"));
    fleet.steps(job, 1..=90, 1e3);
    fleet.release(job);
    fleet.settle();
    assert_eq!(fleet.place(job), Some("fast"));
    fleet.start(job);
    fleet.steps(job, 1..=5, 2e3);
    fleet.wait(25_000);
    fleet.checkpoint(job, 5);
    assert_eq!(percents(&fleet.state), [100, 50]);
}

/// Runs jobs one after another where the scheduler puts them. Returns those that `slow` has got,
/// counted from 1. Its steps have this speed, and those of `fast` 2,000.
fn jobs_of_slow(fleet: &mut Fleet, jobs: u64, slow_tokens_per_second: f64) -> Vec<u64> {
    let mut found = Vec::new();
    for number in 1..=jobs {
        let job = fleet.submit(work(""));
        fleet.settle();
        let is_slow = fleet.place(job) == Some("slow");
        let rate = if is_slow { slow_tokens_per_second } else { 2e3 };
        found.extend(is_slow.then_some(number));
        fleet.start(job);
        fleet.steps(job, 1..=10, rate);
        fleet.wait((1e8 / rate) as u64);
        fleet.finish(job);
    }
    found
}

#[test]
fn a_card_that_is_passed_over_is_tried_again_ever_more_seldom() {
    assert_eq!(jobs_of_slow(&mut fast_and_slow(), 45, 1e3), [5, 16, 39]);
}

#[test]
fn a_try_corrects_the_speed_of_a_card_that_has_recovered() {
    assert_eq!(jobs_of_slow(&mut fast_and_slow(), 8, 6e3), [5, 6, 7, 8]);
}

#[test]
fn the_checkpoints_of_one_long_job_pass_no_card_over() {
    let mut fleet = fast_and_slow();
    let job = begin(&mut fleet, "fast", asks(1.0, "max_steps: 1000"));
    for step in 1..=20 {
        fleet.wait(5_000);
        fleet.checkpoint(job, step);
    }
    fleet.apply(Command::Cancel { job, now_ms: fleet.now_ms });
    assert_eq!(chosen(&mut fleet), "fast");
}

#[test]
fn only_a_job_with_steps_tries_a_card_again() {
    let mut fleet = fast_and_slow();
    jobs_of_slow(&mut fleet, 4, 1e3);
    let scripted = Recipe::read("model_name_or_path: m\ntask: loop").unwrap();
    let work_of_loop = Work::Train { recipe: Box::new(scripted) };
    let job = fleet.submit(JobSpec { work: work_of_loop, ..work("") });
    fleet.settle();
    assert_eq!(fleet.place(job), Some("fast"));
    fleet.release(job);
    fleet.apply(Command::Cancel { job, now_ms: fleet.now_ms });
    let job = fleet.submit(work(""));
    let why = fleet.explain(job).summary;
    assert!(why.contains("it gets `slow`: this GPU is tried again"), "{why}");
}

#[test]
fn a_card_that_was_always_shared_is_compared_too() {
    let mut fleet = fleet(&[("b", 10.0)]);
    fleet.join_with("a", Offer { max_jobs_per_gpu: Some(2), ..offer(10.0) }, &[]);
    run(&mut fleet, "b", work(""), 100);
    let job = begin(&mut fleet, "a", work(""));
    run(&mut fleet, "a", work(""), 800);
    fleet.finish(job);
    assert_eq!(percents(&fleet.state), [25, 100]);
    assert_eq!(chosen(&mut fleet), "b");
}

#[test]
fn the_overhead_of_a_short_run_does_not_make_its_card_slow() {
    let mut fleet = fleet(&[("a", 10.0), ("b", 24.0)]);
    run_at(&mut fleet, "a", asks(1.0, "max_steps: 1000"), 3_200, 1e3);
    run_at(&mut fleet, "b", asks(1.0, "max_steps: 5"), 5 + 40, 3.2e3);
    assert_eq!(percents(&fleet.state), [31, 100]);
}

#[test]
fn the_twin_of_a_timed_card_is_tried_once() {
    let mut fleet = fleet(&[("a", 10.0), ("b", 10.0)]);
    run(&mut fleet, "a", work(""), 100);
    assert_eq!(chosen(&mut fleet), "b");
    run(&mut fleet, "b", work(""), 120);
    assert_eq!(chosen(&mut fleet), "a");
}

#[test]
fn a_card_on_probation_is_not_tried() {
    let mut fleet = fleet(&[("a", 10.0), ("b", 24.0)]);
    run(&mut fleet, "a", work(""), 100);
    assert_eq!(chosen(&mut fleet), "b");
    for _ in 0..3 {
        let job = begin(&mut fleet, "b", work(""));
        fleet.fault(job, "broken");
        fleet.apply(Command::Cancel { job, now_ms: fleet.now_ms });
        fleet.wait(3_600_000);
    }
    assert!(fleet.state.agent(&name("b")).unwrap().health.is_on_probation());
    assert_eq!(chosen(&mut fleet), "a");
}

#[test]
fn cards_without_common_work_are_ranked_alike_whichever_has_reported_last() {
    let mut fleet = fleet(&[("a", 10.0), ("b", 24.0)]);
    run_at(&mut fleet, "a", work("task: dpo"), 100, 1e3);
    run_at(&mut fleet, "b", work(""), 100, 4e3);
    let before = percents(&fleet.state);
    assert_eq!(chosen(&mut fleet), "b");
    run_at(&mut fleet, "a", work("task: dpo"), 100, 1e3);
    assert_eq!(percents(&fleet.state), before);
    assert_eq!(chosen(&mut fleet), "b");
    assert_eq!(expected_ms(&mut fleet, "a", work("")), Some(400_000));
}

#[test]
fn work_that_generates_answers_times_other_work_only_until_that_has_run() {
    let mut fleet = fleet(&[("a", 10.0)]);
    run(&mut fleet, "a", work("task: grpo\nrewards: [{expression: '1', name: one}]"), 1_000);
    assert!(expected_ms(&mut fleet, "a", work("")).is_some());
    run(&mut fleet, "a", work("max_length: 512"), 100);
    assert_eq!(expected_ms(&mut fleet, "a", work("max_length: 2048")), Some(400_000));
}

#[test]
fn an_attempt_is_timed_anew_once_it_has_its_card_alone() {
    let mut fleet = fleet(&[("a", 10.0)]);
    fleet.join_with("b", Offer { max_jobs_per_gpu: Some(2), ..offer(24.0) }, &[]);
    let job = begin(&mut fleet, "b", work(""));
    run(&mut fleet, "b", work("task: dpo"), 60);
    for step in 1..10 {
        fleet.wait(600_000);
        fleet.checkpoint(job, step);
    }
    fleet.wait(600_000);
    fleet.finish(job);
    run(&mut fleet, "a", work(""), 12_000);
    assert_eq!(percents(&fleet.state), [50, 100]);
    assert_eq!(expected_ms(&mut fleet, "b", work("")), Some(6_000_000));
}

#[test]
fn checkpoints_tell_all_speeds_before_a_job_ends() {
    let gpus = ["a", "b", "c", "d", "e", "f", "g", "h"].map(|agent| (agent, 10.0));
    let mut fleet = fleet(&gpus);
    let trial = |at: usize| work(&format!("learning_rate: 0.00{}", at + 1));
    let jobs: Vec<JobId> = (0..8).map(|at| begin(&mut fleet, gpus[at].0, trial(at))).collect();
    fleet.wait(600_000);
    for (job, step) in jobs.iter().zip([1, 2, 3, 4, 5, 5, 2, 1]) {
        fleet.checkpoint(*job, step);
    }
    fleet.release(jobs[0]);
    assert_eq!(percents(&fleet.state), [20, 40, 60, 80, 100, 100, 40, 20]);
}

#[test]
fn max_length_changes_a_duration_only_if_rows_reach_it() {
    let limited = |tokens: u64| {
        let rows = "per_device_train_batch_size: 1\ngradient_accumulation_steps: 1";
        work(&format!("{rows}\nmax_length: {tokens}"))
    };
    for (row_tokens, seconds) in [(32.0, [32, 64, 64]), (1024.0, [1, 8, 128])] {
        let mut fleet = fleet(&[("a", 24.0)]);
        run_at(&mut fleet, "a", limited(1024), 64, 10.0 * row_tokens / 64.0);
        let found = [16, 128, 2048].map(|tokens| expected_ms(&mut fleet, "a", limited(tokens)));
        assert_eq!(found, seconds.map(|it: u64| Some(it * 1000)), "{row_tokens}");
    }
}

#[test]
fn clients_get_the_median_card_without_its_start_also_for_another_task() {
    let mut fleet = fleet(&[]);
    for (agent, run_ms) in [("a", 50_000), ("b", 100_000), ("c", 400_000)] {
        fleet.join_with(agent, gpu(24.0), &[]);
        let job = assign(&mut fleet, agent, work(ROWS));
        fleet.wait(60_000);
        fleet.start(job);
        fleet.wait(run_ms);
        fleet.finish(job);
    }
    assert_eq!(planned_seconds(&fleet, work(ROWS)), 100);
    assert_eq!(planned_seconds(&fleet, work(&format!("{ROWS}\ntask: dpo"))), 100);
}

#[test]
fn start_fetch_and_sharing_are_added_to_the_steps() {
    let mut fleet = fleet(&[("a", 10.0)]);
    fleet.join_with("b", Offer { blobs_cached: [BlobHash([1; 32])].into(), ..offer(10.0) }, &[]);
    let spec = || with_file(InputRole::Model, 1);
    for (agent, start_ms) in [("a", 900_000), ("b", 7_000)] {
        let job = assign(&mut fleet, agent, spec());
        fleet.wait(start_ms);
        fleet.start(job);
        fleet.wait(100_000);
        fleet.finish(job);
    }
    assert_eq!(percents(&fleet.state), [100, 100]);
    assert_eq!(expected_ms(&mut fleet, "a", spec()), Some(137_000));
    assert_eq!(expected_ms(&mut fleet, "b", spec()), Some(107_000));
    begin(&mut fleet, "b", spec());
    assert_eq!(expected_ms(&mut fleet, "b", spec()), Some(207_000));
}

#[test]
fn neither_a_neighbour_nor_a_late_report_makes_a_card_slow() {
    let mut fleet = fleet(&[("a", 10.0)]);
    let two = Offer { max_jobs_per_gpu: Some(2), ..offer(24.0) };
    fleet.join_with("b", two.clone(), &[]);
    run(&mut fleet, "a", work(""), 200);
    run(&mut fleet, "b", work(""), 100);
    let job = begin(&mut fleet, "b", work(""));
    run(&mut fleet, "b", work(""), 500);
    fleet.finish(job);
    assert_eq!(percents(&fleet.state), [50, 100]);

    let job = begin(&mut fleet, "b", work(""));
    fleet.wait(3_600_000);
    fleet.join_with("b", two, &[(job, Attempt(1))]);
    fleet.finish(job);
    assert_eq!(percents(&fleet.state), [50, 100]);
}

#[test]
fn a_slow_card_is_forgotten_after_days_in_which_others_worked() {
    let mut fleet = fleet(&[("a", 10.0), ("b", 10.0)]);
    run(&mut fleet, "b", work(""), 400);
    fleet.wait(7 * DAY_MS);
    run(&mut fleet, "a", work(""), 100);
    assert_eq!(percents(&fleet.state), [100, 25], "the fleet was idle");
    for _ in 0..8 {
        run(&mut fleet, "a", work(""), 100);
    }
    assert_eq!(percents(&fleet.state), [100, 100]);
    run(&mut fleet, "b", work(""), 100);
    assert_eq!(percents(&fleet.state), [100, 99], "the old timing hardly counts");
}

#[test]
fn the_next_allocation_has_the_speed_of_its_model_and_not_of_its_name() {
    let mut fleet = fleet(&[("a", 24.0)]);
    run(&mut fleet, "a", work(""), 100);
    for (host, gib, before, seconds) in
        [(1, 24.0, 100, 400), (2, 10.0, 0, 200), (3, 24.0, 100, 100), (4, 10.0, 50, 200)]
    {
        let offer = Offer { host_id: Some(host), ..offer(gib) };
        fleet.join_in(Some(host), "pod", offer, &[]).reply.unwrap();
        assert_eq!(percents(&fleet.state), [100, before], "{host}");
        run(&mut fleet, "pod", work(""), seconds);
    }
}

#[test]
fn timings_are_bounded_and_survive_the_log_and_a_snapshot() {
    let mut fleet = fleet(&[("a", 10.0), ("b", 10.0)]);
    let mut follower = fleet.state.clone();
    fleet.log = Some(Vec::new());
    for data in 0..20 {
        run(&mut fleet, "a", with_file(InputRole::Data, data), 100);
        run(&mut fleet, "b", with_file(InputRole::Data, 19), 400);
    }
    for entry in fleet.log.take().unwrap() {
        let entry = serde_json::from_str(&json!(entry).to_string()).unwrap();
        follower.apply_entry(entry).reply.unwrap();
    }
    let snapshot = json!(follower);
    let cards = snapshot["timings"]["cards"].as_object().unwrap().values();
    assert_eq!(cards.map(|it| it["latest"].as_array().unwrap().len()).sum::<usize>(), 16 + 4);
    let restored: State = serde_json::from_str(&snapshot.to_string()).unwrap();
    assert_eq!(restored.hash(), fleet.state.hash());
    assert_eq!(percents(&restored), [100, 25]);
}

#[test]
fn a_kind_of_work_keeps_its_cost_unless_a_release_logged_its_loss() {
    let grpo = || work("task: grpo\nrewards: [{expression: '1', name: one}]");
    let mut fleet = fleet(&[("a", 10.0)]);
    let mut released = fleet.state.clone();
    fleet.log = Some(Vec::new());
    run(&mut fleet, "a", grpo(), 1_000);
    for data in 0..20 {
        run(&mut fleet, "a", with_file(InputRole::Data, data), 100);
    }
    for entry in fleet.log.take().unwrap() {
        let mut entry = json!(entry);
        if let Some(decided) = entry.get_mut("consequences") {
            decided.as_object_mut().unwrap().shift_remove("keeps_kinds");
        }
        released.apply_entry(read_entry(entry.to_string().as_bytes()).unwrap()).reply.unwrap();
    }
    assert!(!json!(released).to_string().contains("earlier_kinds"));
    assert_eq!(serde_json::from_value::<State>(json!(fleet.state)).unwrap(), fleet.state);
    assert_eq!(expected_ms(&mut fleet, "a", grpo()), Some(1_000_000));
    assert_eq!(expected_ms(&mut fleet, "a", work("")), Some(100_000));
    run(&mut fleet, "a", grpo(), 500);
    assert_eq!(expected_ms(&mut fleet, "a", grpo()), Some(500_000));
    assert!(!json!(fleet.state).to_string().contains("earlier_kinds"));
}

#[test]
fn the_average_speeds_of_a_release_are_dropped() {
    let mut fleet = fleet(&[("a", 10.0)]);
    let job = begin(&mut fleet, "a", work(""));
    fleet.wait(100_000);
    let (agent, attempt, now_ms) = (name("a"), Attempt(1), fleet.now_ms);
    let entry =
        fleet.state.decide(Command::Report { agent, job, attempt, report: finished(), now_ms });
    let (family, key) = (fleet.state.agents().next().unwrap().family, EstimateKey::of(&work("")));
    let mut released = json!(entry);
    let changes = released.as_object_mut().unwrap().shift_remove("changes").unwrap();
    released["command"] = changes[0]["report"].clone();
    released["command"]["command"] = json!("report");
    released["consequences"]["speed"] = json!([family, key, 800]);
    assert_eq!(read_entry(released.to_string().as_bytes()).unwrap(), entry);

    fleet.state.apply_entry(entry).reply.unwrap();
    let mut snapshot = json!(fleet.state);
    snapshot["agents"]["a"]["speed"] = json!(800);
    snapshot["speeds"] = json!([{"family": family, "speed": 800, "at": 1}]);
    assert_eq!(serde_json::from_value::<State>(snapshot).unwrap(), fleet.state);
    assert_eq!(expected_ms(&mut fleet, "a", work("")), None);
}

/// Steps of 1,000 tokens. A GPU takes 20 for a pass, and 200 for the forward pass of a row.
const ROWS: &str = "max_length: 500\nper_device_train_batch_size: 2\n\
                    gradient_accumulation_steps: 1\ndtype: bfloat16";
/// Ten answers after steps 5 and 10.
const ANSWERS: &str = "predict_with_generate: true\neval_max_new_tokens: 100\ntest_split_size: 10\n\
                       eval_steps: 5";

/// Returns work whose evaluations decode so many answers in a pass.
fn answering(width: u64) -> JobSpec {
    work(&format!("{ROWS}\n{ANSWERS}\nper_device_eval_batch_size: {width}"))
}

/// Returns a fleet whose GPU has run some work.
fn after(spec: JobSpec, seconds: u64) -> Fleet {
    let mut fleet = fleet(&[]);
    fleet.join_with("a", gpu(24.0), &[]);
    run(&mut fleet, "a", spec, seconds);
    fleet
}

fn expected_seconds(fleet: &mut Fleet, spec: JobSpec) -> u64 {
    (expected_ms(fleet, "a", spec).unwrap() + 500) / 1000
}

/// Returns the duration that `estimate` and dry runs give.
fn planned_seconds(fleet: &Fleet, spec: JobSpec) -> u64 {
    let work = StageWork::Job { spec: Box::new(spec) };
    let stages = [StageSpec { name: String::new(), needs: Vec::new(), work }];
    let agents = fleetune_scheduler::view::agents(&fleet.state, &fleet.liveness);
    let speeds = serde_json::from_value(json!(measured_speeds(&fleet.state))).unwrap();
    let found = durations(
        &IdleFleet::of_agents(&agents),
        &speeds,
        &BTreeMap::new(),
        &stages,
        &EpochRows::default(),
    );
    (found[0].forecast.end.unwrap().at_ms + 500) / 1000
}

#[test]
fn validation_answers_are_added_to_the_steps_whichever_work_was_timed() {
    // A step takes 10 s. Ten answers take as long as 22 steps one at a time, and as 12 in pairs.
    for (timed, seconds) in [(work(ROWS), 100), (answering(1), 540), (answering(2), 340)] {
        let mut fleet = after(timed, seconds);
        // The base answers too.
        for (spec, expected) in [(work(ROWS), 100), (answering(1), 760), (answering(2), 460)] {
            assert_eq!(planned_seconds(&fleet, spec.clone()), expected, "after {seconds} s");
            assert_eq!(expected_seconds(&mut fleet, spec), expected, "after {seconds} s");
        }
    }
}

#[test]
fn a_duration_follows_the_number_and_length_of_answers_and_evaluations() {
    let mut fleet = after(work(ROWS), 100);
    for (from, to, seconds) in [
        ("test_split_size: 10", "test_split_size: 20", 100 + 3 * 440),
        ("eval_max_new_tokens: 100", "eval_max_new_tokens: 50", 100 + 3 * 120),
        ("eval_steps: 5", "eval_steps: 3", 100 + 5 * 220),
        ("eval_steps: 5", "eval_strategy: no", 100),
        ("test_split_size: 10", "eval_dataset: e\nmax_eval_samples: 10", 100 + 3 * 220),
    ] {
        let keys = format!("{ROWS}\n{}\nper_device_eval_batch_size: 1", ANSWERS.replace(from, to));
        assert_eq!(expected_seconds(&mut fleet, work(&keys)), seconds, "{to}");
    }
}

#[test]
fn without_a_batch_size_a_gpu_decodes_all_answers_together() {
    let mut fleet = after(work(ROWS), 100);
    assert_eq!(expected_seconds(&mut fleet, answering(8)), 100 + 3 * 60);
    assert_eq!(expected_seconds(&mut fleet, work(&format!("{ROWS}\n{ANSWERS}"))), 100 + 3 * 40);
}

#[test]
fn counted_steps_tell_the_evaluations_and_answers_of_epochs() {
    let mut fleet = after(work(ROWS), 100);
    let keys = "num_train_epochs: 2\ntest_split_size: 0.5\npredict_with_generate: true\n\
                eval_max_new_tokens: 100\nper_device_eval_batch_size: 1";
    // Its ten steps show ten training rows, and so ten others.
    let job = begin(&mut fleet, "a", asks(1.0, &format!("{ROWS}\n{keys}")));
    let ms = fleet.state.ms_expected(fleet.job(job), fleet.state.agent(&name("a")).unwrap());
    assert_eq!((ms.unwrap() + 500) / 1000, 100 + 3 * 220);
}

#[test]
fn the_answers_of_a_removed_job_do_not_count_twice() {
    let mut fleet = after(answering(1), 540);
    fleet.apply(Command::RemoveJobs { jobs: [JobId(1)].into() }).reply.unwrap();
    fleet.state = serde_json::from_str(&serde_json::to_string(&fleet.state).unwrap()).unwrap();
    assert_eq!(expected_seconds(&mut fleet, answering(1)), 540);
}

#[test]
fn a_removed_job_does_not_lengthen_the_steps_of_one_that_is_left() {
    let mut fleet = after(answering(1), 540);
    run(&mut fleet, "a", answering(1), 540);
    fleet.apply(Command::RemoveJobs { jobs: [JobId(1)].into() }).reply.unwrap();
    fleet.state = serde_json::from_str(&serde_json::to_string(&fleet.state).unwrap()).unwrap();
    assert_eq!(expected_seconds(&mut fleet, answering(1)), 760);
}
