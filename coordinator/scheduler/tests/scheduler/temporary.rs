//! Temporary agents: the next allocation inherits only its machine's faults, and earlier GPUs count
//! for a while.

use fleetune_scheduler::demand::demand;
use fleetune_scheduler::documented_limits::{
    DORMANT_NAMES_MAX, GONE_AGENTS_MAX, TEMPORARY_KEPT_MS,
};
use fleetune_scheduler::state::agent_records::news::agent_news;
use fleetune_scheduler::state::agent_records::report::agent_histories;
use fleetune_scheduler::state::agents::temporary::TemporaryChange;
use fleetune_scheduler::state::log::record_change::RecordChange;
use fleetune_scheduler::state::transitions::siblings::temporary_admission;
use fleetune_scheduler::state::transitions::temporary::{
    after_join, expiry, on_machine, replacement,
};
use fleetune_scheduler::state::{
    AccessChange, Admission, ClockReading, Command, Entry, Health, Refusal, State, Submitted,
};
use fleetune_shared::agent_history::{AgentHistoryQuery, AgentTime, IncidentKind};
use fleetune_shared::demand::ALLOCATION_LABEL;
use fleetune_shared::{Device, JobId, JobSpec, Offer, RequestId};

use crate::oom_retry::{runs_out, trains};
use crate::scenario::{Fleet, GIB, is_queued, name, needs, offer, phase};
use crate::supply::{announce, up_to};
use crate::sweep::spec;

const HOUR: u64 = 3_600_000;

fn timed_fleet() -> Fleet {
    let mut fleet = Fleet::new();
    (fleet.now_ms, fleet.stopwatch) = (20_000 * 24 * HOUR, Some((1, 0)));
    fleet.apply(Command::Clock { now_ms: fleet.now_ms });
    fleet
}

fn entry(fleet: &Fleet, changes: Vec<Command>) -> Entry {
    let reading = fleet.stopwatch.map(|(id, ms)| ClockReading::new(id, ms, fleet.now_ms));
    fleet.state.decide(changes).timed(reading)
}

fn operate(fleet: &mut Fleet, operation: Command) -> Result<(), Refusal> {
    let entry = entry(fleet, vec![Command::Clock { now_ms: fleet.now_ms }, operation]);
    fleet.state.apply_entry(entry).reply.map(drop)
}

/// Lets an agent join as the leader does.
fn join(fleet: &mut Fleet, agent: &str, gib: f64, allocation: Option<u64>) {
    join_on(fleet, agent, gib, allocation, None);
}

/// Begins a new allocation with 10 GiB on a machine.
fn allocate(fleet: &mut Fleet, agent: &str, machine: &str) {
    let allocation = fleet.now_ms;
    join_on(fleet, agent, 10.0, Some(allocation), Some(machine));
}

fn join_on(
    fleet: &mut Fleet,
    agent: &str,
    gib: f64,
    allocation: Option<u64>,
    machine: Option<&str>,
) {
    fleet.liveness.connected.insert(name(agent));
    fleet.wait(1);
    let labels = allocation.iter().map(|number| format!("{ALLOCATION_LABEL}{number}")).collect();
    let command = Command::Join {
        agent: name(agent),
        key_hash: fleet.state.access().key_of(&name(agent)).copied().unwrap_or_default(),
        instance: 1,
        offer: Offer { labels, ..offer(gib) },
        active: Vec::new(),
        version: fleet.version.into(),
        protocol: fleet.protocol,
        now_ms: fleet.now_ms,
    };
    let next = after_join(&fleet.state, &name(agent), allocation).map(|next| match machine {
        Some(machine) => on_machine(next, machine.into()),
        None => next,
    });
    let entry = entry(fleet, command.followed_by(next));
    fleet.state.apply_entry(entry).reply.unwrap();
    fleet.settle();
}

fn leave(fleet: &mut Fleet, agent: &str) -> Result<(), Refusal> {
    let joined_ms = fleet.state.agent(&name(agent)).unwrap().joined_ms;
    operate(fleet, Command::Temporary(TemporaryChange::Leave { agent: name(agent), joined_ms }))?;
    fleet.disconnect(agent);
    Ok(())
}

/// Runs an allocation that gets no job.
fn lend(fleet: &mut Fleet, agent: &str, gib: f64) {
    let allocation = fleet.now_ms;
    join(fleet, agent, gib, Some(allocation));
    leave(fleet, agent).unwrap();
}

fn expire_after(fleet: &mut Fleet, ms: u64) {
    fleet.wait(ms);
    fleet.apply(Command::Clock { now_ms: fleet.now_ms });
    if let Some(operation) = expiry(&fleet.state) {
        operate(fleet, operation).unwrap();
    }
    assert_eq!(expiry(&fleet.state), None);
    let read: State = serde_json::from_slice(&serde_json::to_vec(&fleet.state).unwrap()).unwrap();
    assert_eq!(read, fleet.state);
}

fn accepts(fleet: &Fleet, gib: f64) -> bool {
    let mut state = fleet.state.clone();
    let request = RequestId("probe".into());
    let submit = Command::Submit { request, specs: vec![needs(gib)], now_ms: fleet.now_ms };
    state.apply(submit).reply.unwrap();
    state.last_job() > fleet.state.last_job()
}

fn add_token(fleet: &mut Fleet, token: u8, uses: u32) {
    let expires_ms = fleet.now_ms + 30 * 24 * HOUR;
    let change = AccessChange::AddJoinToken { token_hash: [token; 32], uses, expires_ms };
    fleet.apply(Command::Access { change, now_ms: fleet.now_ms }).reply.unwrap();
}

/// Admits an agent as the leader does.
fn enroll(fleet: &mut Fleet, agent: &str, key: u16, token: u8) -> Result<(), Refusal> {
    let mut key_hash = [0; 32];
    key_hash[..2].copy_from_slice(&key.to_le_bytes());
    let admission = Admission { token_hash: [token; 32], renews_with_token: true };
    if let Some(operation) = replacement(&fleet.state, &name(agent), key_hash, Some(admission)) {
        return operate(fleet, operation);
    }
    let change = AccessChange::Admit { agent: name(agent), key_hash, admission };
    fleet.apply(Command::Access { change, now_ms: fleet.now_ms }).reply.map(drop)
}

/// Admits an agent that says that it is temporary.
fn enroll_allocation(fleet: &mut Fleet, agent: &str, key: u8, token: u8) -> Result<(), Refusal> {
    let mut key_hash = [0; 32];
    key_hash[0] = key;
    let admission = Admission { token_hash: [token; 32], renews_with_token: true };
    let operation = temporary_admission(&fleet.state, &name(agent), key_hash, admission);
    operate(fleet, operation.unwrap())
}

#[test]
fn only_a_new_allocation_forgets_drain_pause_and_faults() {
    for (first, second, forgets) in [
        (Some(1), Some(2), true),
        (None, Some(2), true),
        (Some(1), None, true),
        (Some(1), Some(1), false),
        (None, None, false),
    ] {
        let mut fleet = timed_fleet();
        join(&mut fleet, "a", 10.0, first);
        let job = fleet.submit(needs(6.0));
        fleet.settle();
        fleet.start(job);
        fleet.fault(job, "disk full");
        fleet.apply(Command::Drain { agent: name("a"), draining: true });
        fleet.apply(Command::Pause { agent: name("a"), paused: true });
        join(&mut fleet, "a", 10.0, second);
        let agent = fleet.state.agent(&name("a")).unwrap();
        let is_healthy = agent.health == Health::default();
        let found = [!agent.draining, !agent.paused, is_healthy, fleet.job(job).avoids.is_empty()];
        assert_eq!(found, [forgets; 4], "{first:?}, then {second:?}");
    }
}

#[test]
fn an_agent_cannot_leave_with_an_assignment_and_gets_none_afterwards() {
    let mut fleet = timed_fleet();
    join(&mut fleet, "a", 10.0, Some(1));
    let first = fleet.submit(needs(6.0));
    fleet.settle();
    assert_eq!(leave(&mut fleet, "a"), Err(Refusal::Connected(name("a"))));
    fleet.start(first);
    fleet.finish(first);
    leave(&mut fleet, "a").unwrap();
    fleet.liveness.connected.insert(name("a"));
    let second = fleet.submit(needs(6.0));
    fleet.settle();
    assert!(is_queued(fleet.job(second)));
}

#[test]
fn a_job_waits_for_the_gpu_of_an_earlier_allocation() {
    let mut fleet = timed_fleet();
    join(&mut fleet, "a", 24.0, Some(1));
    let assigned = fleet.submit(needs(20.0));
    fleet.settle();
    join(&mut fleet, "a", 8.0, Some(2));
    assert!(is_queued(fleet.job(assigned)));
    let job = fleet.submit(needs(20.0));
    let why = fleet.explain(job).summary;
    assert!(why.contains("a GPU like the one that `a` had (24 GiB GPU"), "{why}");
    assert!(matches!(fleet.try_submit(needs(30.0)), Submitted::Refused(_)));
    join(&mut fleet, "b", 24.0, Some(3));
    assert_eq!(fleet.place(assigned), Some("b"));
}

#[test]
fn a_sweep_loses_no_trial_to_a_small_gpu() {
    let mut fleet = timed_fleet();
    lend(&mut fleet, "a", 80.0);
    join(&mut fleet, "a", 0.1, Some(1));
    let (request, spec) = (RequestId("s".into()), Box::new(spec("{parameters: {r: [4, 8]}}")));
    fleet.apply(Command::StartSweep { request, spec, now_ms: fleet.now_ms }).reply.unwrap();
    fleet.settle();
    assert!(is_queued(fleet.job(JobId(1))));
    join(&mut fleet, "a", 80.0, Some(2));
    assert_eq!(fleet.place(JobId(1)), Some("a"));
}

#[test]
fn an_oom_retry_waits_for_the_gpu_of_an_earlier_allocation() {
    let asked = trains("per_device_train_batch_size: 1\ngradient_checkpointing: block");
    let gib = asked.vram_bytes_needed(Device::Cpu).unwrap().0 as f64 / GIB as f64;
    let mut fleet = timed_fleet();
    lend(&mut fleet, "a", 10.0 * gib);
    join(&mut fleet, "a", 1.1 * gib, Some(1));
    let job = fleet.submit(asked);
    fleet.settle();
    while fleet.place(job).is_some() {
        runs_out(&mut fleet, job, 1);
    }
    assert!(is_queued(fleet.job(job)) && !fleet.job(job).attempts.is_empty());
}

#[test]
fn an_earlier_gpu_counts_until_it_is_forgotten_or_expires() {
    let ends: [fn(&mut Fleet); 3] = [
        |fleet| expire_after(fleet, 2 * HOUR),
        |fleet| _ = fleet.apply(Command::Forget { agent: name("a"), now_ms: fleet.now_ms }),
        |fleet| join(fleet, "a", 8.0, None),
    ];
    for end in ends {
        let mut fleet = timed_fleet();
        join(&mut fleet, "desk", 8.0, None);
        lend(&mut fleet, "a", 24.0);
        expire_after(&mut fleet, TEMPORARY_KEPT_MS - HOUR);
        lend(&mut fleet, "a", 8.0);
        assert!(accepts(&fleet, 20.0));
        end(&mut fleet);
        assert!(!accepts(&fleet, 20.0));
    }
}

#[test]
fn a_step_of_the_date_expires_nothing() {
    let mut fleet = timed_fleet();
    lend(&mut fleet, "a", 24.0);
    fleet.now_ms += 3 * TEMPORARY_KEPT_MS;
    expire_after(&mut fleet, HOUR);
    assert!(fleet.state.agent(&name("a")).is_some());
    expire_after(&mut fleet, TEMPORARY_KEPT_MS);
    assert!(fleet.state.agent(&name("a")).is_none() && !fleet.state.is_temporary(&name("a")));
}

#[test]
fn only_the_same_token_takes_a_temporary_name_that_is_gone() {
    let mut fleet = timed_fleet();
    add_token(&mut fleet, 1, 2);
    add_token(&mut fleet, 2, 9);
    for (agent, key, allocation) in [("pod", 1, Some(1)), ("desk", 2, None)] {
        enroll(&mut fleet, agent, key, 1).unwrap();
        join(&mut fleet, agent, 8.0, allocation);
    }
    assert_eq!(enroll(&mut fleet, "pod", 3, 1), Err(Refusal::Connected(name("pod"))));
    for agent in ["pod", "desk"] {
        fleet.apply(Command::AgentLost { agent: name(agent), now_ms: fleet.now_ms });
        assert_eq!(enroll(&mut fleet, agent, 3, 2), Err(Refusal::NameTaken(name(agent))));
    }
    for key in [3, 4] {
        enroll(&mut fleet, "pod", key, 1).expect("a replacement needs no further use");
        lend(&mut fleet, "pod", 8.0);
    }
    assert!(enroll(&mut fleet, "desk", 5, 1).is_err() && enroll(&mut fleet, "new", 5, 1).is_err());
    expire_after(&mut fleet, TEMPORARY_KEPT_MS + HOUR);
    assert!(fleet.state.access().key_of(&name("pod")).is_some());
    assert!(matches!(enroll(&mut fleet, "pod", 6, 7), Err(Refusal::JoinToken(_))));
    enroll(&mut fleet, "pod", 6, 2).expect("a dormant name is free");
    assert!(enroll(&mut fleet, "new", 7, 1).is_err(), "the first token got no use back");
    assert_eq!(enroll(&mut fleet, "desk", 8, 2), Err(Refusal::NameTaken(name("desk"))));
}

#[test]
fn pods_with_fresh_names_displace_no_reused_name_and_no_large_gpu() {
    let mut fleet = timed_fleet();
    let pods = DORMANT_NAMES_MAX as u16 + 5;
    add_token(&mut fleet, 1, u32::from(pods) + 2);
    for (agent, key, gib) in [("large", 1_000, 24.0), ("slurm", 1_001, 8.0)] {
        enroll(&mut fleet, agent, key, 1).unwrap();
        lend(&mut fleet, agent, gib);
    }
    lend(&mut fleet, "slurm", 8.0);
    for pod in 0..pods {
        enroll(&mut fleet, &format!("pod-{pod}"), pod, 1).unwrap();
        lend(&mut fleet, &format!("pod-{pod}"), 8.0);
    }
    expire_after(&mut fleet, HOUR);
    assert_eq!(fleet.state.agents().count(), GONE_AGENTS_MAX);
    assert!(fleet.state.agent(&name("large")).is_none() && accepts(&fleet, 20.0));
    expire_after(&mut fleet, TEMPORARY_KEPT_MS);
    assert_eq!(fleet.state.agents().count(), 0);
    assert_eq!(fleet.state.access().agents().count(), DORMANT_NAMES_MAX);
    assert!(fleet.state.access().key_of(&name("slurm")).is_some());
    assert!(enroll(&mut fleet, "more", 2_000, 1).is_err(), "expiry gives no use back");
}

#[test]
fn the_history_has_only_the_allocations_and_no_news() {
    let mut fleet = timed_fleet();
    join(&mut fleet, "a", 8.0, Some(1));
    operate(&mut fleet, Command::AgentRecords(RecordChange::Begin)).unwrap();
    fleet.wait(HOUR);
    leave(&mut fleet, "a").unwrap();
    expire_after(&mut fleet, 50 * HOUR);
    join(&mut fleet, "a", 8.0, Some(2));
    fleet.wait(HOUR);
    leave(&mut fleet, "a").unwrap();
    let history = |state: &State| {
        assert!(agent_news(state, 0).is_empty());
        agent_histories(state, &AgentHistoryQuery::default()).unwrap().remove(0)
    };
    let orderly = history(&fleet.state);
    assert_eq!(orderly.total, AgentTime { idle_ms: 2 * HOUR, ..AgentTime::default() });
    assert!(orderly.incidents.is_empty());
    join(&mut fleet, "a", 8.0, Some(3));
    fleet.apply(Command::AgentLost { agent: name("a"), now_ms: fleet.now_ms });
    assert_eq!(history(&fleet.state).incidents[0].kind, IncidentKind::Disappeared);
}

#[test]
fn a_pod_that_never_joins_is_temporary_and_a_listed_agent_is_not() {
    let mut fleet = timed_fleet();
    let pods = DORMANT_NAMES_MAX as u16 + 5;
    add_token(&mut fleet, 1, u32::from(pods) + 1);
    let expect = |agent: &str| Command::Temporary(TemporaryChange::Expect { agent: name(agent) });
    enroll(&mut fleet, "desk", 1_000, 1).unwrap();
    join(&mut fleet, "desk", 8.0, None);
    operate(&mut fleet, expect("desk")).unwrap();
    assert!(!fleet.state.is_temporary(&name("desk")));
    for pod in 0..pods {
        enroll(&mut fleet, &format!("pod-{pod}"), pod, 1).unwrap();
        operate(&mut fleet, expect(&format!("pod-{pod}"))).unwrap();
    }
    enroll(&mut fleet, "pod-0", 2_000, 1).expect("its replacement takes the name");
    expire_after(&mut fleet, TEMPORARY_KEPT_MS + HOUR);
    assert_eq!(fleet.state.access().agents().count(), DORMANT_NAMES_MAX + 1);
}

#[test]
fn faults_follow_the_machine_and_end_by_themselves() {
    let mut fleet = timed_fleet();
    allocate(&mut fleet, "a", "bad");
    let jobs = [fleet.submit(needs(4.0)), fleet.submit(needs(4.0))];
    for job in jobs {
        fleet.settle();
        fleet.fault(job, "disk full");
    }
    for (agent, machine) in [("b", "bad"), ("a", "good"), ("b", "good"), ("c", "bad"), ("c", "bad")]
    {
        allocate(&mut fleet, agent, machine);
        let health = &fleet.state.agent(&name(agent)).unwrap().health;
        let is_avoided = fleet.job(jobs[0]).avoids.contains_key(&name(agent));
        let found = [health.backoff(fleet.now_ms).is_some(), is_avoided];
        assert_eq!(found, [machine == "bad"; 2], "{agent} on {machine}");
    }
    for agent in ["a", "b", "c"] {
        leave(&mut fleet, agent).unwrap();
    }
    expire_after(&mut fleet, HOUR);
    allocate(&mut fleet, "a", "bad");
    for job in jobs {
        fleet.settle();
        fleet.finish(job);
    }
    allocate(&mut fleet, "a", "bad");
    assert_eq!(fleet.state.agent(&name("a")).unwrap().health, Health::default());
}

/// Lets jobs fail in daily allocations, which take turns on a number of machines, until the first
/// ends or has failed 12 times.
fn fail_in_allocations(fleet: &mut Fleet, jobs: &[JobId], machines: u32) {
    for round in 0..12 {
        if fleet.job(jobs[0]).is_final() {
            return;
        }
        fleet.wait(24 * HOUR);
        allocate(fleet, "a", &format!("node{}", round % machines));
        for job in jobs {
            fleet.fault(*job, "disk full");
        }
        leave(fleet, "a").unwrap();
    }
}

#[test]
fn bad_nodes_use_up_no_job_that_waits_for_a_busy_workstation() {
    for machines in [1, 3, 100] {
        let mut fleet = timed_fleet();
        join(&mut fleet, "desk", 10.0, None);
        let (long, job) = (fleet.submit(needs(9.0)), fleet.submit(needs(9.0)));
        fleet.settle();
        fleet.start(long);
        fail_in_allocations(&mut fleet, &[job], machines);
        fleet.wait(HOUR / 4);
        allocate(&mut fleet, "b", "node0");
        let why = "waits for `desk`, where it has not failed, after 12 faults in a row, the last on \
                   `a`: disk full";
        let summary = fleet.explain(job).summary;
        assert!(summary.starts_with(why), "{summary}");
        fleet.finish(long);
        fleet.settle();
        assert_eq!(fleet.place(job), Some("desk"));
    }
}

#[test]
fn a_job_that_fails_on_every_node_ends_and_clears_them() {
    for (machines, attempts) in [(1, 8), (2, 8), (3, 5), (100, 5)] {
        let mut fleet = timed_fleet();
        let id = fleet.submit(needs(9.0));
        fail_in_allocations(&mut fleet, &[id], machines);
        let job = fleet.job(id);
        assert_eq!((phase(job), job.machine_failures), ("failed", attempts), "{machines}");
        allocate(&mut fleet, "b", "node0");
        let is_cleared = fleet.state.agent(&name("b")).unwrap().health == Health::default();
        assert_eq!(is_cleared, machines > 1, "{machines}");
    }
}

#[test]
fn nodes_on_which_other_jobs_fail_do_not_show_that_a_job_is_the_cause() {
    let mut fleet = timed_fleet();
    let jobs = [fleet.submit(needs(4.0)), fleet.submit(needs(4.0))];
    fail_in_allocations(&mut fleet, &jobs, 100);
    assert_eq!(jobs.map(|job| fleet.job(job).machine_failures), [8, 8], "they end after a week");
}

#[test]
fn trials_of_one_sweep_that_all_crash_are_the_cause() {
    let mut fleet = timed_fleet();
    let trial = || JobSpec { sweep: Some("rates".into()), ..needs(4.0) };
    let jobs = [fleet.submit(trial()), fleet.submit(trial())];
    fail_in_allocations(&mut fleet, &jobs, 100);
    for job in jobs.map(|id| fleet.job(id)) {
        assert_eq!((phase(job), job.machine_failures), ("failed", 5));
    }
}

#[test]
fn a_crashing_job_waits_a_week_for_a_workstation_that_is_off() {
    let mut fleet = timed_fleet();
    join(&mut fleet, "off", 10.0, None);
    fleet.apply(Command::AgentLost { agent: name("off"), now_ms: fleet.now_ms });
    let id = fleet.submit(needs(9.0));
    fail_in_allocations(&mut fleet, &[id], 100);
    assert_eq!((phase(fleet.job(id)), fleet.job(id).machine_failures), ("failed", 8));

    join(&mut fleet, "desk", 20.0, None);
    expire_after(&mut fleet, TEMPORARY_KEPT_MS + HOUR);
    let id = fleet.submit(needs(9.0));
    // The week counts from the first fault, so the seventh does not end the job.
    for _ in 0..8 {
        assert!(!fleet.job(id).is_final());
        fleet.wait(25 * HOUR);
        fleet.settle();
        fleet.fault(id, "a defect in the trainer");
    }
    assert_eq!(phase(fleet.job(id)), "failed", "also without allocations");
}

#[test]
fn a_job_that_crashes_slowly_reaches_every_workstation_and_ends() {
    let mut fleet = timed_fleet();
    for number in 0..8 {
        join(&mut fleet, &format!("desk{number}"), 10.0, None);
    }
    let job = fleet.submit(needs(9.0));
    for _ in 0..12 {
        fleet.wait(HOUR / 3);
        fleet.settle();
        if fleet.place(job).is_some() {
            fleet.fault(job, "a defect in the trainer");
        }
    }
    assert_eq!((phase(fleet.job(job)), fleet.job(job).avoids.len()), ("failed", 8));
}

#[test]
fn a_job_on_a_bad_workstation_becomes_demand_for_an_autoscaler() {
    let mut fleet = timed_fleet();
    join(&mut fleet, "desk", 10.0, None);
    let job = fleet.submit(needs(9.0));
    for _ in 0..5 {
        fleet.settle();
        fleet.fault(job, "disk full");
        fleet.wait(HOUR / 10);
        announce(&mut fleet, up_to(1));
    }
    fleet.settle();
    assert_eq!(demand(&fleet.state, &fleet.liveness, &up_to(1).kind, fleet.now_ms).gpus, 1);
    let summary = fleet.explain(job).summary;
    assert!(summary.starts_with("waits for an allocation on another machine"), "{summary}");
    allocate(&mut fleet, "a", "node0");
    assert_eq!(fleet.place(job), Some("a"));
}

#[test]
fn the_faults_of_a_node_outlast_its_agent() {
    let mut fleet = timed_fleet();
    let jobs = [fleet.submit(needs(4.0)), fleet.submit(needs(4.0))];
    allocate(&mut fleet, "a", "bad");
    for job in jobs {
        fleet.fault(job, "disk full");
    }
    leave(&mut fleet, "a").unwrap();
    expire_after(&mut fleet, TEMPORARY_KEPT_MS + HOUR);
    assert!(fleet.state.agent(&name("a")).is_none());
    allocate(&mut fleet, "b", "bad");
    assert!(fleet.state.agent(&name("b")).unwrap().health.is_on_probation());
}

#[test]
fn after_months_a_temporary_key_takes_only_free_names_like_its_own() {
    let mut fleet = timed_fleet();
    for (agent, key) in [("ann-1", 1), ("ann-9", 2), ("student-12-1", 3)] {
        add_token(&mut fleet, key, 1);
        enroll_allocation(&mut fleet, agent, key, key).unwrap();
    }
    expire_after(&mut fleet, 100 * 24 * HOUR);
    // This also removes the expired tokens.
    add_token(&mut fleet, 4, 1);
    for (agent, key) in [("ann-2", 1), ("ann-2", 1), ("student-12-2", 3)] {
        enroll_allocation(&mut fleet, agent, key, key).unwrap();
        assert!(fleet.state.is_temporary(&name(agent)));
    }
    for (agent, key, token) in
        [("ann-4", 5, 1), ("ann-4", 1, 2), ("ann-2-1", 1, 1), ("student-13-1", 3, 3)]
    {
        let refusal = enroll_allocation(&mut fleet, agent, key, token);
        assert_eq!(refusal, Err(Refusal::JoinToken("is unknown".into())), "{agent}");
    }
    // The key of `ann-1` is in use, although that name is not.
    let refusal = enroll_allocation(&mut fleet, "ann-1", 4, 4);
    assert_eq!(refusal, Err(Refusal::NameTaken(name("ann-1"))));
    assert!(enroll_allocation(&mut fleet, "ann-9", 1, 1).is_err());
    fleet.apply(Command::Forget { agent: name("ann-1"), now_ms: fleet.now_ms }).reply.unwrap();
    enroll_allocation(&mut fleet, "ann-1", 1, 1).unwrap();
}

#[test]
fn a_later_claim_to_be_temporary_gives_no_further_names() {
    let mut fleet = timed_fleet();
    add_token(&mut fleet, 1, 1);
    enroll(&mut fleet, "gpu-1", 1, 1).unwrap();
    lend(&mut fleet, "gpu-1", 8.0);
    for (agent, key) in [("gpu-1", 1), ("gpu-2", 1), ("gpu-1", 2)] {
        enroll_allocation(&mut fleet, agent, key, 1).unwrap();
    }
    expire_after(&mut fleet, 100 * 24 * HOUR);
    let refusal = enroll_allocation(&mut fleet, "gpu-3", 2, 1);
    assert_eq!(refusal, Err(Refusal::JoinToken("has expired".into())));
}

#[test]
fn a_revoked_token_gives_none_of_its_keys_further_names() {
    let mut fleet = timed_fleet();
    add_token(&mut fleet, 1, 2);
    enroll_allocation(&mut fleet, "ann-1", 1, 1).unwrap();
    enroll_allocation(&mut fleet, "ann-2", 2, 1).unwrap();
    let change = AccessChange::ExpireJoinTokens { agent: name("ann-1") };
    fleet.apply(Command::Access { change, now_ms: fleet.now_ms }).reply.unwrap();
    enroll_allocation(&mut fleet, "ann-2", 2, 1).unwrap();
    let refusal = enroll_allocation(&mut fleet, "ann-3", 2, 1);
    assert_eq!(refusal, Err(Refusal::JoinToken("has expired".into())));
}
