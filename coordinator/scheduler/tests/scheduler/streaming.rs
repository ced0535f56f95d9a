//! Jobs with `layer_offloading` in a fleet.

use fleetune_estimate::known_config;
use fleetune_scheduler::placement::Policy;
use fleetune_scheduler::state::host_links::{
    host_bytes_of_programs, logged_host_link, programs_note,
};
use fleetune_scheduler::state::idle_fleet::IdleFleet;
use fleetune_scheduler::state::speed::relative_speed;
use fleetune_scheduler::state::{Command, Report, State, Submitted};
use fleetune_scheduler::view;
use fleetune_shared::host_link::HostLink;
use fleetune_shared::{ByteSize, EvalSpec, JobId, JobSpec, ModelSpec, Offer, Work};

use crate::host_memory;
use crate::oom_retry::runs_out;
use crate::scenario::{Fleet, GIB, gpu, name, needs, phase, recipe};

/// Memory of an RTX 3080 and of an RTX 4000 Ada, in GiB.
const SMALL: f64 = 9.64;
const LARGE: f64 = 19.52;
const KEY: &str = "layer_offloading: true";
const STEPS: u64 = 1_000;

/// Returns an upgraded fleet whose agents have these GiB on their GPU, and 24 GiB on a machine each.
fn fleet(agents: &[(&str, f64)]) -> Fleet {
    let mut fleet = Fleet::new();
    (fleet.version, fleet.stopwatch) = (env!("CARGO_PKG_VERSION"), Some((1, 0)));
    for ((name, gib), host) in agents.iter().zip(1..) {
        join(&mut fleet, name, *gib, (host, 24));
    }
    fleet
}

fn join(fleet: &mut Fleet, name: &str, gib: f64, (host, host_gib): (u64, u64)) {
    let (host_id, host_memory_bytes) = (Some(host), Some(ByteSize(host_gib * GIB)));
    fleet.join_with(name, Offer { host_id, host_memory_bytes, ..gpu(gib) }, &[]);
}

/// Returns QLoRA of a known model.
fn job(fleet: &Fleet, model: &str, keys: &str) -> JobSpec {
    let model = ModelSpec::from_hf_config(&known_config(model).unwrap()).unwrap();
    let keys = format!(
        "load_in_4bit: true\nbnb_4bit_use_double_quant: true\nr: 16\nmax_length: 2048\n\
         per_device_train_batch_size: 1\nmax_steps: {STEPS}\n{keys}"
    );
    let recipe = Box::new(recipe(&keys).fit_model(&model).unwrap());
    let spec = JobSpec { work: Work::Train { recipe }, model, ..needs(0.0) };
    fleet.state.with_defaults(spec).unwrap()
}

fn submit(fleet: &mut Fleet, model: &str) -> JobId {
    let id = fleet.submit(job(fleet, model, KEY));
    fleet.settle();
    id
}

fn refusal(mut fleet: Fleet, model: &str, keys: &str) -> String {
    let spec = job(&fleet, model, keys);
    let Submitted::Refused(why) = fleet.try_submit(spec) else { panic!("accepted") };
    format!("{}; {}", why.summary, why.hint.unwrap_or_default())
}

fn start(fleet: &mut Fleet, id: JobId) {
    let (agent, attempt) = (fleet.place(id).unwrap().to_owned(), fleet.job(id).attempt.0);
    fleet.report(id, attempt, &agent, Report::Started { steps_total: STEPS }).reply.unwrap();
}

/// Runs the first `steps` of a placed job, each of 2,048 tokens.
fn run(fleet: &mut Fleet, id: JobId, steps: u64, step_ms: u64) {
    start(fleet, id);
    fleet.wait(steps * step_ms);
    fleet.steps(id, 1..=steps, 2048e3 / step_ms as f64);
}

/// Returns a fleet whose two cards are equally fast, as a small model has shown on each.
fn measured() -> Fleet {
    let mut fleet = fleet(&[("small", SMALL), ("large", 48.0)]);
    let jobs = [(); 2].map(|()| fleet.submit(job(&fleet, "llama-3.1-8b", "")));
    fleet.settle();
    jobs.into_iter().for_each(|id| start(&mut fleet, id));
    fleet.wait(STEPS * 2_000);
    for id in jobs {
        fleet.steps(id, 1..=STEPS, 1024.0);
        fleet.finish(id);
    }
    fleet
}

fn speed(fleet: &Fleet, agent: &str) -> f64 {
    relative_speed(&fleet.state, fleet.state.agent(&name(agent)).unwrap()).unwrap()
}

#[test]
fn a_refusal_names_the_key_with_its_cost() {
    let why = refusal(fleet(&[("a", SMALL)]), "qwen3-32b", "");
    for part in ["with `layer_offloading: true` it fits", "of 64 blocks, locks", "% longer"] {
        assert!(why.contains(part), "{why}");
    }
    let why = refusal(fleet(&[("a", SMALL)]), "qwen3-32b", "layer_offloading: false");
    assert!(!why.contains("layer_offloading"), "{why}");
    let mut small_host = fleet(&[]);
    join(&mut small_host, "a", SMALL, (1, 8));
    let why = refusal(small_host, "qwen3-32b", "");
    assert!(why.contains("for `layer_offloading`, `a` has 8.00 GiB of host memory"), "{why}");
}

#[test]
fn a_small_machine_gets_no_such_job() {
    let mut small_host = fleet(&[]);
    join(&mut small_host, "a", SMALL, (1, 8));
    let why = refusal(small_host, "qwen3-32b", KEY);
    assert!(why.contains("has 8.00 GiB of host memory, the job needs"), "{why}");
}

#[test]
fn a_free_card_that_holds_the_model_wins_and_the_others_stream() {
    for mut fleet in [fleet(&[("small", SMALL), ("large", LARGE)]), measured()] {
        let jobs = [(); 3].map(|()| submit(&mut fleet, "qwen3-14b"));
        assert_eq!(jobs.map(|id| fleet.place(id)), [Some("large"), Some("small"), None]);
    }
}

#[test]
fn every_card_of_a_lab_takes_a_trial_of_14b() {
    let small = ["a", "b", "c", "d", "e", "f"].map(|name| (name, SMALL));
    let placed = |keys: &str| {
        let mut fleet = fleet(&[&small[..], &[("g", LARGE), ("h", LARGE)]].concat());
        let jobs = [(); 8].map(|()| fleet.submit(job(&fleet, "qwen3-14b", keys)));
        fleet.settle();
        jobs.into_iter().filter(|id| fleet.place(*id).is_some()).count()
    };
    assert_eq!(["", KEY].map(placed), [2, 8]);
}

#[test]
fn streamed_blocks_take_the_memory_of_their_machine() {
    let mut fleet = fleet(&[]);
    for name in ["a", "b"] {
        join(&mut fleet, name, SMALL, (1, 24));
    }
    let jobs = [(); 2].map(|()| submit(&mut fleet, "qwen3-32b"));
    assert_eq!(jobs.map(|id| fleet.place(id)), [Some("a"), None]);
    let why = fleet.explain(jobs[1]).summary;
    assert!(why.contains("of host memory, and other jobs hold"), "{why}");
    // A card that holds the model needs none of it.
    join(&mut fleet, "c", 48.0, (1, 24));
    fleet.settle();
    assert_eq!(fleet.place(jobs[1]), Some("c"));
}

#[test]
fn a_machine_must_hold_the_blocks_and_its_owners_reserve() {
    let why = refusal(whole_machine(&["a"], 20), "qwen3-32b", KEY);
    assert!(why.contains("has 20.00 GiB of host memory, the job needs 20."), "{why}");
}

/// Returns a fleet whose agents have a small GPU each, and offer all memory of one machine.
fn whole_machine(agents: &[&str], host_gib: u64) -> Fleet {
    let mut fleet = fleet(&[]);
    for agent in agents {
        join(&mut fleet, agent, SMALL, (1, host_gib));
        report_link(&mut fleet, agent, HostLink { whole_machine: true, ..HostLink::default() });
    }
    fleet
}

/// Logs that an agent has found `gib` GiB of its machine in use. Returns the GiB that count as other programs.
fn report_used(fleet: &mut Fleet, agent: &str, gib: u64) -> u64 {
    let programs = host_bytes_of_programs(&fleet.state, &name(agent), ByteSize(gib * GIB)).unwrap();
    let link =
        HostLink { whole_machine: true, programs_bytes: Some(programs), ..HostLink::default() };
    report_link(fleet, agent, link);
    fleet.settle();
    programs.0 / GIB
}

#[test]
fn a_job_that_locks_memory_waits_for_other_programs_and_preempts_nobody() {
    let mut fleet = whole_machine(&["a"], 24);
    report_used(&mut fleet, "a", 6);
    let small = fleet.submit(job(&fleet, "llama-3.1-8b", ""));
    fleet.settle();
    start(&mut fleet, small);
    fleet.wait(Policy::RUN_MS_MIN);
    let id = fleet.submit(JobSpec { priority: 5, ..job(&fleet, "qwen3-32b", KEY) });
    fleet.settle();
    let preemptor = |fleet: &Fleet| fleet.job(small).lease().unwrap().preempted_by;
    assert_eq!(preemptor(&fleet), None);
    let note = programs_note(&fleet.state, &fleet.job(id).spec.to_spec()).unwrap();
    assert!(note.contains("on 1 of the GPUs that fit (1 in all)"), "{note}");
    let why = fleet.explain(id).summary;
    assert!(why.contains("other programs use 6.00 GiB of the machine's 24.00 GiB"), "{why}");

    report_used(&mut fleet, "a", 3);
    assert_eq!(preemptor(&fleet), Some(id));
    fleet.release(small);
    fleet.settle();
    assert_eq!(fleet.place(id), Some("a"));
}

#[test]
fn the_jobs_of_a_machine_do_not_count_as_its_programs() {
    let mut fleet = whole_machine(&["a", "b"], 48);
    assert_eq!(["a", "b"].map(|agent| report_used(&mut fleet, agent, 4)), [4, 4]);
    let first = submit(&mut fleet, "qwen3-32b");
    assert_eq!(fleet.place(first), Some("a"));
    // The job has between 17 and 18 GiB: it starts, has loaded, and then the programs grow, shrink and grow.
    assert_eq!([5, 22, 32, 22, 32].map(|gib| report_used(&mut fleet, "b", gib)), [0, 4, 14, 4, 14]);
    assert_eq!(host_bytes_of_programs(&fleet.state, &name("new"), ByteSize(32 * GIB)), None);
    let second = submit(&mut fleet, "qwen3-32b");
    let why = fleet.explain(second).gpus.into_iter().filter_map(|it| it.reason).collect::<String>();
    assert!(fleet.place(second).is_none() && why.contains(", beside 14."), "{why}");
}

#[test]
fn a_waiting_job_and_a_later_one_leave_one_reserve() {
    let mut fleet = whole_machine(&["a", "b"], 39);
    let offer = fleet.state.agent(&name("a")).unwrap().offer.clone();
    let offer = Offer { labels: ["lab".to_owned()].into(), ..offer };
    fleet.apply(Command::Offer { agent: name("a"), offer }).reply.unwrap();
    let on_a = format!("{KEY}\nlabels: [lab]");
    let jobs = [("llama-3.1-8b", "labels: [lab]"), ("qwen3-32b", &on_a), ("qwen3-32b", KEY)];
    let jobs = jobs.map(|(model, keys)| fleet.submit(job(&fleet, model, keys)));
    fleet.settle();
    assert_eq!(jobs.map(|id| fleet.place(id)), [Some("a"), None, Some("b")]);
}

#[test]
fn a_limit_loses_no_reserve() {
    let mut fleet = fleet(&[]);
    join(&mut fleet, "a", SMALL, (1, 18));
    let id = submit(&mut fleet, "qwen3-32b");
    assert_eq!(fleet.place(id), Some("a"));
}

#[test]
fn the_jobs_of_a_machine_leave_one_reserve() {
    // Each job needs between 17 and 18 GiB, and the reserve 3 more.
    for (host_gib, second) in [(39, Some("b")), (37, None)] {
        for is_one_round in [false, true] {
            let mut fleet = whole_machine(&["a", "b"], host_gib);
            let jobs = [(); 2].map(|()| {
                let id = fleet.submit(job(&fleet, "qwen3-32b", KEY));
                if !is_one_round {
                    fleet.settle();
                }
                id
            });
            fleet.settle();
            assert_eq!(jobs.map(|id| fleet.place(id)), [Some("a"), second], "{host_gib}");
        }
    }
}

#[test]
fn a_job_that_only_offloads_leaves_the_reserve_of_one_that_streams() {
    for (host_gib, place) in [(28, Some("b")), (25, None)] {
        let mut fleet = whole_machine(&["a", "b"], host_gib);
        submit(&mut fleet, "qwen3-32b");
        let offloading = host_memory::submit(&mut fleet, host_memory::OFFLOADS);
        assert_eq!(fleet.place(offloading), place, "{host_gib}");
    }
}

#[test]
fn streamed_steps_time_the_next_job() {
    let mut fleet = fleet(&[("a", SMALL)]);
    let [first, next] = [(); 2].map(|()| submit(&mut fleet, "qwen3-32b"));
    run(&mut fleet, first, STEPS / 2, 9_000);
    let expected_ms = |fleet: &Fleet| {
        fleet.state.ms_expected(fleet.job(next), fleet.state.agent(&name("a")).unwrap())
    };
    assert_eq!(expected_ms(&fleet), None);
    fleet.checkpoint(first, STEPS / 2);
    // The jobs would take turns. The copies count once, although both timing and prediction have them.
    let ratio = expected_ms(&fleet).unwrap() as f64 / (2 * STEPS * 9_000) as f64;
    assert!((0.99..1.01).contains(&ratio), "{ratio}");
}

#[test]
fn a_host_link_is_stored_until_its_agent_has_none_or_is_removed() {
    let mut fleet = fleet(&[("a", SMALL), ("b", SMALL)]);
    let link = HostLink {
        bus_bytes_per_second: Some(3_200_000_000),
        lockable_bytes: Some(ByteSize(GIB)),
        whole_machine: true,
        programs_bytes: Some(ByteSize(GIB)),
    };
    for agent in ["a", "b", "unknown"].map(name) {
        fleet.apply_now(Command::HostLink { agent, link }).reply.unwrap();
    }
    let snapshot = serde_json::to_string(&fleet.state).unwrap();
    let restored: State = serde_json::from_str(&snapshot).unwrap();
    assert_eq!(logged_host_link(&restored, &name("a")), Some(link));

    let link = HostLink::default();
    fleet.apply_now(Command::HostLink { agent: name("a"), link }).reply.unwrap();
    fleet.apply(Command::Forget { agent: name("b"), now_ms: fleet.now_ms }).reply.unwrap();
    assert!(!serde_json::to_string(&fleet.state).unwrap().contains("host_links"));
}

fn report_link(fleet: &mut Fleet, agent: &str, link: HostLink) {
    fleet.apply_now(Command::HostLink { agent: name(agent), link }).reply.unwrap();
}

#[test]
fn a_driver_that_locks_too_little_gets_only_jobs_that_lock_nothing() {
    let limited = || {
        let mut fleet = fleet(&[("wsl", SMALL)]);
        let link = HostLink { lockable_bytes: Some(ByteSize(GIB / 2)), ..HostLink::default() };
        report_link(&mut fleet, "wsl", link);
        fleet
    };
    for (model, keys) in [("qwen3-14b", KEY), ("llama-3.1-8b", "activation_offloading: true")] {
        let why = refusal(limited(), model, keys);
        assert!(why.contains("can lock only 512.0 MiB of host memory, the job locks"), "{why}");
    }
    let mut fleet = limited();
    let resident = submit(&mut fleet, "llama-3.2-1b");
    assert_eq!(fleet.place(resident), Some("wsl"));
}

#[test]
fn a_job_streams_over_the_faster_bus() {
    for (slow, fast) in [("a", "b"), ("b", "a")] {
        let mut fleet = fleet(&[("a", SMALL), ("b", SMALL)]);
        for (agent, rate) in [(slow, 3_000_000_000), (fast, 24_000_000_000)] {
            report_link(
                &mut fleet,
                agent,
                HostLink { bus_bytes_per_second: Some(rate), ..HostLink::default() },
            );
        }
        let id = submit(&mut fleet, "qwen3-32b");
        assert_eq!(fleet.place(id), Some(fast));
    }
}

#[test]
fn copies_do_not_make_a_card_look_slow() {
    let mut fleet = measured();
    let model = "qwen3.5-35b-a3b";
    let [resident, streamed] = [(); 2].map(|()| submit(&mut fleet, model));
    assert_eq!([resident, streamed].map(|id| fleet.place(id)), [Some("large"), Some("small")]);
    start(&mut fleet, streamed);
    run(&mut fleet, resident, STEPS, 1_000);
    fleet.finish(resident);
    fleet.wait(STEPS * 2_000);
    fleet.steps(streamed, 1..=STEPS, 2048.0 / 3.0);
    fleet.finish(streamed);
    let ratio = speed(&fleet, "small") / speed(&fleet, "large");
    assert!((0.9..1.1).contains(&ratio), "{ratio}");
}

#[test]
fn a_job_moves_from_a_streaming_card_to_one_that_holds_it() {
    let mut fleet = measured();
    fleet.moves = Some(Vec::new());
    let [first, second] = [(); 2].map(|()| submit(&mut fleet, "qwen3.5-35b-a3b"));
    start(&mut fleet, second);
    run(&mut fleet, first, STEPS, 1_000);
    fleet.steps(second, 1..=STEPS / 3, 2048.0 / 3.0);
    fleet.checkpoint(second, STEPS / 3);
    fleet.finish(first);
    fleet.settle();
    let moved = Vec::from_iter(fleet.moves.iter().flatten().map(|it| it.job));
    assert_eq!(moved, [second]);
    fleet.release(second);
    fleet.settle();
    assert_eq!(fleet.place(second), Some("large"));
}

#[test]
fn a_retry_streams_more_blocks_and_retries_end() {
    let mut fleet = fleet(&[]);
    join(&mut fleet, "a", SMALL, (1, 64));
    let id = submit(&mut fleet, "qwen3-32b");
    let mut budgets = Vec::new();
    while let Some(lease) = fleet.job(id).lease().filter(|_| budgets.len() < 20) {
        assert!(lease.basis.vram_bytes_estimated <= lease.vram_bytes_budget());
        budgets.push(lease.vram_bytes_budget());
        runs_out(&mut fleet, id, 1);
    }
    assert!(budgets[..4].is_sorted_by(|a, b| a.0 > b.0 + GIB / 2), "{budgets:?}");
    assert_eq!(phase(fleet.job(id)), "failed", "{budgets:?}");
}

#[test]
fn a_retry_that_streams_more_needs_the_host_memory_for_that() {
    let mut fleet = fleet(&[]);
    join(&mut fleet, "a", SMALL, (1, 64));
    let id = submit(&mut fleet, "qwen3-32b");
    let idle = IdleFleet::of_agents(&view::agents(&fleet.state, &fleet.liveness));
    let spec = fleet.job(id).spec.to_spec();
    let plan = idle.answers(&spec.model, spec.recipe().unwrap(), ByteSize(0))[0].plan.unwrap();
    let offer = Offer { host_memory_bytes: Some(plan.host_bytes), ..gpu(SMALL) };
    fleet.apply(Command::Offer { agent: name("a"), offer }).reply.unwrap();
    runs_out(&mut fleet, id, 1);
    assert_eq!(fleet.place(id), None);
    let why = fleet.explain(id).summary;
    assert!(why.contains("of host memory, the job needs"), "{why}");
}

#[test]
fn the_evaluation_of_a_result_streams_as_its_training_may() {
    for (gib, keys, streams) in [(SMALL, KEY, true), (48.0, KEY, false), (48.0, "", false)] {
        let mut fleet = fleet(&[("desk", gib)]);
        let training = job(&fleet, "qwen3-32b", keys);
        let trained = fleet.submit(training.clone());
        fleet.settle();
        fleet.start(trained);
        fleet.finish(trained);
        let eval = EvalSpec { max_new_tokens: 8, task_tokens: Some(64), ..EvalSpec::default() };
        let work = Work::Eval(EvalSpec { result_of: Some(trained), ..eval });
        let spec = fleet.state.with_defaults(JobSpec { work, ..training }).unwrap();
        assert_eq!(spec.evaluation().unwrap().may_stream, streams, "{gib} GiB");
        let id = fleet.submit(spec);
        fleet.settle();
        assert_eq!(fleet.place(id), Some("desk"), "{gib} GiB");
    }
}
