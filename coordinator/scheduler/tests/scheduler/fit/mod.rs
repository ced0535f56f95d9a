//! One answer to whether a job fits a GPU, on seeded draws of fleets and jobs.

mod draws;

use std::collections::BTreeSet;
use std::ops::Range;

use fleetune_estimate::int8::Int8Use;
use fleetune_scheduler::placement::{Policy, plan};
use fleetune_scheduler::serving::Ending;
use fleetune_scheduler::state::host_links::logged_host_link;
use fleetune_scheduler::state::idle_fleet::{GpuAnswer, IdleFleet};
use fleetune_scheduler::state::{Command, Job, Submitted};
use fleetune_scheduler::{Liveness, explain, view};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::view::{Explanation, Verdict};
use fleetune_shared::{AgentName, ByteSize, Device, JobId, JobSpec, Limits, Recipe, Work};

use self::draws::Draws;
use crate::idle_gpus::simulation::{Simulation, generation};
use crate::oom_retry::runs_out;
use crate::scenario::{Fleet, LEASE_MS, asks, of};

/// Agents that take a job, each with the job's least memory there.
type Takers = BTreeSet<(AgentName, ByteSize)>;

fn takers(explained: &Explanation) -> Takers {
    let fitting = explained.gpus.iter().filter(|it| it.verdict == Verdict::Fits);
    fitting.map(|it| (it.agent.clone(), it.vram_bytes_needed)).collect()
}

/// Returns whether a waiting job is placed if only this agent is connected.
fn is_placed_on(fleet: &Fleet, id: JobId, agent: &AgentName) -> bool {
    let mut liveness = Liveness::default();
    liveness.connected.insert(agent.clone());
    liveness.last_contact_ms = fleet.liveness.last_contact_ms.clone();
    let commands = plan(&fleet.state, &liveness, Policy { lease_ms: LEASE_MS }, fleet.now_ms);
    commands.iter().any(|it| matches!(it, Command::Assign { job, .. } if *job == id))
}

/// Returns a fleet as a client knows it.
fn idle(fleet: &Fleet) -> IdleFleet {
    let agents = view::agents(&fleet.state, &fleet.liveness);
    let link = |name: &AgentName| (name.clone(), logged_host_link(&fleet.state, name).unwrap());
    IdleFleet::of_agents(&agents)
        .corrected_by(fleet.state.corrections().clone())
        .with_host_links(&agents.iter().map(|it| link(&it.name)).collect())
}

/// Checks each draw, and returns what has occurred in them.
fn check_agreement(seeds: Range<u64>) -> BTreeSet<String> {
    let mut seen = BTreeSet::new();
    for seed in seeds {
        let mut draws = Draws::new(seed);
        let mut fleet = draws.fleet();
        let asked = draws.training();
        let answers = idle(&fleet).answers(&asked.model, asked.recipe().unwrap(), ByteSize(0));
        let is_runnable = answers.iter().any(|it| it.plan.is_ok());
        let starting = answers.iter().filter(|it| !it.waits_for_programs);
        let mut of_client =
            Vec::from_iter(starting.filter_map(|it| Some(it.plan.ok()?.vram_bytes)));

        let spec = fleet.state.with_defaults(asked).unwrap();
        let dry_run =
            takers(&explain::plan(&fleet.state, &fleet.liveness, spec.clone(), fleet.now_ms));
        let mut needs = Vec::from_iter(dry_run.iter().map(|(_, bytes)| *bytes));
        of_client.sort_unstable();
        needs.sort_unstable();
        assert_eq!(of_client, needs, "seed {seed}");
        match fleet.try_submit(spec) {
            Submitted::Refused(why) => assert!(!is_runnable, "seed {seed}: {}", why.summary),
            Submitted::Accepted(id) => {
                assert_eq!(takers(&fleet.explain(id)), dry_run, "seed {seed}");
                let agents = fleet.state.agents().map(|it| &it.name);
                let placed = agents.filter(|it| is_placed_on(&fleet, id, it));
                assert!(is_runnable && placed.eq(dry_run.iter().map(|it| &it.0)), "seed {seed}");
            }
        }
        seen.extend(answers.iter().map(|it| match it.plan {
            Ok(_) if it.waits_for_programs => "waits".into(),
            Ok(_) if it.streamed_blocks() > 0 => "streams".into(),
            Ok(_) if it.uses_host_memory() => "offloads".into(),
            Ok(_) => "fits".into(),
            Err(obstacle) => format!("{obstacle:?}").split(' ').next().unwrap().to_owned(),
        }));
    }
    seen
}

#[test]
fn a_client_applies_the_corrections_of_its_fleet() {
    let mut fleet = Fleet::with(&[("a", 24.0)]);
    let spec = fleet.state.with_defaults(asks(0.0, "max_length: 256")).unwrap();
    let id = fleet.submit(spec.clone());
    fleet.settle();
    runs_out(&mut fleet, id, 1);
    let dry_run = explain::plan(&fleet.state, &fleet.liveness, spec.clone(), fleet.now_ms);
    let corrected = dry_run.gpus[0].vram_bytes_needed;
    let plain = IdleFleet::of_agents(&view::agents(&fleet.state, &fleet.liveness));
    let informed = plain.clone().corrected_by(fleet.state.corrections().clone());
    let [plain, informed] = [plain, informed].map(|it| {
        it.answers(&spec.model, spec.recipe().unwrap(), ByteSize(0))[0].plan.unwrap().vram_bytes
    });
    assert!(plain < informed && informed == corrected, "{plain}, {informed}, {corrected}");
}

#[test]
fn clients_dry_runs_explanations_and_placement_agree() {
    assert!(check_agreement(0..4).contains("fits"));
}

#[test]
#[ignore = "slow"]
fn clients_dry_runs_explanations_and_placement_agree_on_every_kind_of_answer() {
    let seen = check_agreement(0..100);
    for kind in ["fits", "offloads", "streams", "waits", "TooSmall", "HostTooSmall", "Requirements"]
    {
        assert!(seen.contains(kind), "{kind} is missing in {seen:?}");
    }
}

/// Checks that the same GPUs take each drawn job with and without `int8_matmul`, and that a client knows what
/// the key does in the reservation that the job gets. Returns those answers.
fn check_int8(seeds: Range<u64>) -> BTreeSet<String> {
    let mut seen = BTreeSet::new();
    for seed in seeds {
        let mut draws = Draws::new(seed);
        let (mut fleet, plain) = (draws.fleet(), draws.training());
        let (model, recipe) = (plain.model.clone(), plain.recipe().unwrap());
        let need = fleetune_estimate::estimate_training(&model, recipe, Device::Cuda).total();
        for number in 0..Draws::AGENTS {
            fleet.join_with(&format!("near{number}"), draws.gpu_near(need), &[]);
        }
        let keys = RecipeKeys { int8_matmul: Some(true), ..recipe.keys().clone() };
        let recipe = Box::new(Recipe::try_from(keys).unwrap().fit_model(&model).unwrap());
        let answers = idle(&fleet).answers(&model, &recipe, ByteSize(0));
        let without = idle(&fleet).answers(&model, plain.recipe().unwrap(), ByteSize(0));
        assert!(answers.iter().map(|it| it.plan).eq(without.iter().map(|it| it.plan)), "{seed}");
        seen.extend(answers.iter().filter_map(|it| Some(format!("{:?}", it.int8?))));

        let keyed = JobSpec { work: Work::Train { recipe }, ..plain.clone() };
        let [plain, keyed] = [plain, keyed].map(|it| fleet.state.with_defaults(it).unwrap());
        let [before, after] = [&plain, &keyed].map(|spec| {
            takers(&explain::plan(&fleet.state, &fleet.liveness, spec.clone(), fleet.now_ms))
        });
        assert_eq!(before, after, "seed {seed}");
        let Submitted::Accepted(id) = fleet.try_submit(keyed.clone()) else {
            assert!(after.is_empty(), "seed {seed}");
            continue;
        };
        let placed = fleet.state.agents().map(|it| &it.name);
        let placed = placed.filter(|it| is_placed_on(&fleet, id, it));
        assert!(placed.eq(before.iter().map(|it| &it.0)), "seed {seed}");
        fleet.settle();
        if let Some(lease) = fleet.job(id).lease() {
            let gpu = &fleet.state.agent(&lease.agent).unwrap().offer.gpu;
            let (recipe, budget) = (keyed.recipe().unwrap(), lease.vram_bytes_budget());
            let foretold = answers.iter().filter(|it| it.gpu == *gpu).find_map(|it| it.int8);
            assert_eq!(foretold, Some(Int8Use::of_attempt(&model, recipe, gpu, budget)), "{seed}");
        }
    }
    seen
}

#[test]
#[ignore = "slow"]
fn int8_matmul_costs_no_job_a_gpu() {
    let seen = check_int8(0..60);
    for kind in ["InEffect", "Unused(NoRoom)", "Unused(OldGpu)"] {
        assert!(seen.contains(kind), "{kind} is missing in {seen:?}");
    }
}

/// Returns a fleet with running jobs, a server and a generation on its idle GPUs, as far as they fit.
fn busy_fleet(draws: &mut Draws) -> (Simulation, Option<JobId>) {
    let mut it = Simulation::on(draws.fleet(), 12_800, &[10.0; Draws::AGENTS]);
    let fleet = &mut it.fleet;
    let target = fleet.target();
    let server = fleet.new_server(&target).ok().filter(|_| draws.one_in(2));
    let server = server.map(|spec| fleet.submit(spec));
    for _ in 0..draws.below(5) {
        fleet.try_submit(fleet.state.with_defaults(draws.small_training("bob", 0)).unwrap());
    }
    fleet.settle();
    for job in Vec::from_iter(fleet.state.jobs().filter(|it| !it.is_final()).map(|it| it.id)) {
        match fleet.place(job) {
            Some(_) => fleet.start(job),
            None => _ = fleet.apply(Command::Cancel { job, now_ms: fleet.now_ms }),
        }
    }
    fleet.wait(Policy::RUN_MS_MIN);
    if draws.one_in(3) {
        let limits = Limits { gpus_max: Some(1 + draws.below(3) as u32), ..Limits::default() };
        fleet.limit(Some("ann"), limits);
    }
    if draws.one_in(2) && matches!(fleet.try_submit(generation()), Submitted::Accepted(_)) {
        it.run(18);
    }
    for job in Vec::from_iter(it.fleet.state.jobs().filter(|it| it.is_waiting()).map(|it| it.id)) {
        it.fleet.apply(Command::Cancel { job, now_ms: it.fleet.now_ms });
    }
    (it, server)
}

/// Checks that the dry run, the explanation and placement agree beside other work and under a quota, and that a
/// client names every GPU that they do. Returns what has occurred.
fn check_agreement_beside_work(seeds: Range<u64>) -> BTreeSet<&'static str> {
    let mut seen = BTreeSet::new();
    for seed in seeds {
        let mut draws = Draws::new(seed);
        let (Simulation { mut fleet, .. }, _) = busy_fleet(&mut draws);
        let asked = if draws.one_in(2) {
            of("ann", draws.training())
        } else {
            draws.small_training("ann", 0)
        };
        let spec = fleet.state.with_defaults(asked).unwrap();
        let answers = idle(&fleet).answers(&spec.model, spec.recipe().unwrap(), ByteSize(0));
        let of_client =
            Vec::from_iter(answers.iter().filter_map(|it| Some(it.plan.ok()?.vram_bytes)));
        let dry_run =
            takers(&explain::plan(&fleet.state, &fleet.liveness, spec.clone(), fleet.now_ms));
        let mut unmatched = answers.clone();
        for (agent, bytes) in &dry_run {
            let gpu = &fleet.state.agent(agent).unwrap().offer.gpu;
            let is_same =
                |it: &GpuAnswer| it.gpu == *gpu && it.plan.is_ok_and(|it| it.vram_bytes == *bytes);
            let at = unmatched.iter().position(is_same);
            unmatched.remove(at.unwrap_or_else(|| panic!("seed {seed}: {agent}, {answers:?}")));
        }
        let Submitted::Accepted(id) = fleet.try_submit(spec) else {
            assert_eq!(of_client, [], "seed {seed}");
            continue;
        };
        let explained = fleet.explain(id);
        assert_eq!(takers(&explained), dry_run, "seed {seed}");
        let gpus_max = fleet.state.limits_of("ann").gpus_max;
        let is_limited = gpus_max.is_some_and(|most| fleet.state.gpus_in_use("ann") >= most);
        let placed =
            fleet.state.agents().map(|it| &it.name).filter(|it| is_placed_on(&fleet, id, it));
        let expected = dry_run.iter().map(|it| &it.0).filter(|_| !is_limited);
        assert!(placed.eq(expected), "seed {seed}: {}", explained.summary);
        assert!(
            !is_limited || explained.summary.contains("limit"),
            "seed {seed}: {}",
            explained.summary
        );
        let has_workers = fleet.state.jobs().any(|it| fleet.state.job_of_worker(it.id).is_some());
        seen.insert(if is_limited {
            "quota"
        } else if dry_run.is_empty() {
            "waits"
        } else {
            "starts"
        });
        seen.extend(has_workers.then_some("workers"));
    }
    seen
}

#[test]
#[ignore = "slow"]
fn all_agree_beside_jobs_workers_and_quotas() {
    assert_eq!(check_agreement_beside_work(0..100), ["quota", "starts", "waits", "workers"].into());
}

/// Checks that a job starts if a job, a server or a worker has left for it. Returns the kinds that have left.
fn check_leaving(seeds: Range<u64>) -> BTreeSet<&'static str> {
    let mut seen = BTreeSet::new();
    for seed in seeds {
        let mut draws = Draws::new(seed);
        let (mut it, server) = busy_fleet(&mut draws);
        let priority = draws.below(2) as i32;
        let spec = it.fleet.state.with_defaults(draws.small_training("ann", priority)).unwrap();
        let Submitted::Accepted(id) = it.fleet.try_submit(spec) else { continue };
        it.fleet.settle();
        if it.fleet.place(id).is_some() && draws.one_in(2) {
            it.fleet.fault(id, "no driver");
            it.fleet.wait(it.fleet.job(id).retry_ms.saturating_sub(it.fleet.now_ms));
            it.fleet.settle();
        }
        if it.fleet.place(id).is_some() {
            continue;
        }
        let Some((kind, agent)) = let_work_leave(&mut it, id, server) else { continue };
        it.fleet.settle();
        let why = it.fleet.explain(id).summary;
        assert!(it.fleet.place(id).is_some(), "seed {seed}: a {kind} has left {agent}, but {why}");
        assert!(kind == "worker" || it.fleet.place(id) == Some(agent.as_str()), "seed {seed}");
        seen.insert(kind);
    }
    seen
}

/// Ends the first kind of work that has to leave for a waiting job. Returns that kind and its agent.
fn let_work_leave(
    it: &mut Simulation,
    waiting: JobId,
    server: Option<JobId>,
) -> Option<(&'static str, String)> {
    let jobs = it.fleet.state.jobs();
    let preempted =
        jobs.filter(|job| job.lease().is_some_and(|it| it.preempted_by == Some(waiting)));
    let preempted = Vec::from_iter(preempted.map(|job| job.id));
    if let Some(first) = preempted.first() {
        let agent = it.fleet.place(*first)?.to_owned();
        preempted.into_iter().for_each(|job| it.fleet.release(job));
        return Some(("job", agent));
    }
    if let Some(job) =
        server.filter(|id| it.fleet.ending(*id, 10_000) == Some(Ending::Yield(waiting)))
    {
        let agent = it.fleet.place(job)?.to_owned();
        it.fleet.apply(Command::Cancel { job, now_ms: it.fleet.now_ms }).reply.unwrap();
        it.run(35);
        return Some(("server", agent));
    }
    let state = it.fleet.state.clone();
    it.run(35);
    // A worker that shares its GPU with a training leaves in any case.
    let is_alone = |worker: &&Job| {
        state.jobs_on(worker.agent().unwrap()).all(|it| it.id == worker.id || Some(it.id) == server)
    };
    let workers = state.jobs().filter(|job| state.job_of_worker(job.id).is_some());
    let gone = workers.filter(is_alone).find(|worker| it.fleet.state.job(worker.id).is_none())?;
    Some(("worker", gone.agent()?.to_string()))
}

#[test]
fn a_job_starts_if_work_has_left_for_it() {
    assert!(!check_leaving(0..6).is_empty());
}

#[test]
#[ignore = "slow"]
fn a_job_starts_if_any_kind_of_work_has_left_for_it() {
    assert_eq!(check_leaving(0..150), ["job", "server", "worker"].into());
}
