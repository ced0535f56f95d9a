//! Rounds of faults in a secured fleet of three or five coordinators, while agents train and a user
//! submits. Each machine is a network namespace.
//!
//! `FLEETUNE_CHAOS_ROUNDS` is the number of rounds (2 by default). `FLEETUNE_CHAOS_SEED` repeats
//! their faults.

mod disasters;
mod faults;
mod record;

use std::collections::BTreeMap;
use std::fs;
use std::time::Instant;

use fleetune_proto::Client;
use fleetune_shared::view::{JobFilter, JobPhase, JobSummary};
use fleetune_shared::{JobId, JobSpec};
use fleetune_tests::network::{Network, in_namespaces};
use jiff::Timestamp;
use tokio::time::sleep;

use crate::chaos::Moments;
use crate::chaos::coordinators::Coordinators;
use crate::chaos::failover::submit_as;
use crate::chaos::machine::{Homes, Machine, until};
use faults::{Outage, Plan, Planner};
use record::Record;

/// Jobs that are submitted and cancelled without a pause while the faults of a round begin.
const QUICK_JOBS: u64 = 6;
const WEIGHTS: &str = "adapter_model.safetensors";

#[test]
#[ignore = "needs iproute2, libfaketime, and root or user namespaces"]
fn three_coordinators_lose_nothing() {
    in_namespaces(|progress| run(3, progress));
}

#[test]
#[ignore = "needs iproute2, libfaketime, and root or user namespaces"]
fn five_coordinators_lose_nothing() {
    in_namespaces(|progress| run(5, progress));
}

#[tokio::main(worker_threads = 1)]
async fn run(members: usize, progress: &dyn Fn(&str)) {
    let rounds = std::env::var("FLEETUNE_CHAOS_ROUNDS");
    let rounds = rounds.map_or(2, |text| text.parse().expect("a number of rounds"));
    let moments = Moments::new();
    let title = format!("{members} coordinators, seed {}", moments.0);
    let mut planner = Planner::new(moments, members);
    let mut homes = Homes::new();
    homes.stage = format!("{title}, the start");
    let mut lab = Lab::start(&homes, members).await;

    for round in 1..=rounds {
        let (begun, stage) = (Instant::now(), format!("{title}, round {round} of {rounds}"));
        if let Some((disaster, distance)) = planner.disaster() {
            homes.stage = format!("{stage} ({disaster:?})");
            lab.disaster(round, disaster, distance).await;
        } else {
            let plan = planner.plan(round);
            let outage = Outage::of(&plan, &lab.fleet, lab.leader);
            let agent = if plan.kills_agent { ", Kill agent" } else { "" };
            homes.stage = format!("{stage} ({}{agent})", outage.description);
            lab.round(round, &plan, &outage).await;
        }
        let (now, seconds) = (Timestamp::now(), begun.elapsed().as_secs_f64());
        progress(&format!("{now:.1} {}: {seconds:.1} s", homes.stage));
    }

    homes.stage = format!("{title}, the comparison of all members");
    progress(&homes.stage);
    lab.compare_members().await;
    let (reassigned, killed) = lab.record.check_attempts(&lab.client).await;
    homes.stage = format!("{title}, the comparison with undisturbed runs");
    progress(&homes.stage);
    lab.compare_weights().await;
    for (path, log) in homes.logs() {
        assert!(!log.contains("panicked"), "{} tells of a panic", path.display());
    }
    eprintln!(
        "{title}: {rounds} rounds, {} jobs acknowledged and stored once, {} results equal to \
         undisturbed runs, {reassigned} attempts reassigned, {killed} of them from killed agents",
        lab.record.jobs(),
        lab.record.trainings.len()
    );
}

/// Fleet under test, with its user.
struct Lab {
    network: Network,
    fleet: Coordinators,
    /// Leader at the end of the last round.
    leader: usize,
    agents: BTreeMap<String, Machine>,
    /// Machine of the user's command line.
    desk: Machine,
    /// The user's client, which lives through all rounds.
    client: Client,
    /// Job that waits, because only a drained agent has its label.
    waiting: JobSpec,
    record: Record,
    /// Number of lines about forks that the logs had after the last real one.
    forks_reported: usize,
}

impl Lab {
    async fn start(homes: &Homes, members: usize) -> Self {
        let mut network = Network::create();
        let mut fleet = Coordinators::secured(homes, &mut network, members).await;
        let mut machine = |name: &str| {
            network.add(name);
            homes.machine_in_namespace(name)
        };
        let (desk, client) = (machine("desk"), fleet.client(0));
        let admin = fleet.admin.as_ref().expect("a token");
        desk.json(&format!("login {} --token {admin}", fleet.members[0].address)).await;
        let mut agents = BTreeMap::new();
        for name in ["gpu1", "gpu2", "drained"] {
            let token = desk.json("token create --agent").await["token"].clone();
            let mut agent = machine(name);
            let command = agent_command(&fleet, name);
            agent.start(&format!("{command} --token {}", token.as_str().expect("a token")));
            agents.insert(name.to_owned(), agent);
        }
        until("the agents", async || {
            let listed = client.agents().await.expect("the agents");
            let joined = listed.iter().filter(|agent| agent.connected).count();
            (joined == agents.len()).then_some(()).ok_or_else(|| format!("{listed:#?}"))
        })
        .await;
        desk.json("agent drain drained").await;

        let (id, name) = submit(&desk, "waiting", "labels: [drained]").await;
        let waiting = client.job_spec(id).await.expect("its specification");
        client.cancel(id).await.expect("a cancellation");
        let mut record = Record::default();
        record.cancelled.insert(id, name);
        let leader = fleet.wait_until_whole().await;
        Self { network, fleet, leader, agents, desk, client, waiting, record, forks_reported: 0 }
    }

    async fn round(&mut self, round: u64, plan: &Plan, outage: &Outage) {
        // Seeds differ, so that no two trainings share a checkpoint or a result.
        let train = |desk: &Machine, seed: u64| {
            tokio::spawn(submit(desk, &format!("train-{seed}"), &format!("seed: {seed}")))
        };
        let mut submissions = vec![train(&self.desk, 2 * round)];
        let doomed = match plan.kills_agent {
            true => self.agent_with_checkpoint(|| submissions[0].is_finished()).await,
            false => {
                sleep(plan.delay).await;
                None
            }
        };
        let quick =
            tokio::spawn(submit_and_cancel(self.client.clone(), self.waiting.clone(), round));
        sleep(plan.lead).await;
        outage.begin(&mut self.fleet, &self.network);
        if let Some(name) = doomed {
            let agent = self.agents.get_mut(&name).expect("an agent");
            agent.start(&agent_command(&self.fleet, &name));
            self.record.killed_agents.push((name, Timestamp::now().as_millisecond() as u64));
        }
        if plan.submits_meanwhile {
            submissions.push(train(&self.desk, 2 * round + 1));
        }
        if plan.awaits_majority {
            self.fleet.wait_for_leader(&outage.majority).await;
            let is_done = async || quick.is_finished().then_some(()).ok_or_else(|| "no".into());
            until("the majority to acknowledge commands", is_done).await;
        }
        sleep(plan.hold).await;
        outage.end(&mut self.fleet, &self.network).await;

        self.record.cancelled.extend(quick.await.expect("the quick submissions"));
        for submission in submissions {
            self.record.trainings.extend([submission.await.expect("a submission")]);
        }
        self.wait_for_trainings(2).await;
        self.check_round().await;
    }

    /// Waits for all members, compares the fleet with the record, and takes a backup.
    async fn check_round(&mut self) {
        self.leader = self.fleet.wait_until_whole().await;
        self.agents.values_mut().for_each(Machine::assert_alive);
        self.record.check_jobs(&self.client, Some(4 * QUICK_JOBS as u32)).await;
        self.record.check_results(&self.client, &self.desk.home().join("pulled")).await;
        assert_eq!(self.back_up().await, self.record.jobs(), "jobs of the backup");
        assert_eq!(self.fork_reports(), self.forks_reported, "a fork is reported without one");
    }

    async fn unfinished(&self) -> Vec<JobSummary> {
        let phases = JobPhase::ALL.into_iter().filter(|phase| !phase.is_final()).collect();
        self.client.jobs(JobFilter { phases, ..JobFilter::default() }).await.expect("jobs").jobs
    }

    /// Waits for a running job with a checkpoint and returns its agent. Returns `None` if all jobs
    /// end before one is seen.
    async fn agent_with_checkpoint(&self, is_submitted: impl Fn() -> bool) -> Option<String> {
        until("a checkpoint", async || {
            let (is_submitted, jobs) = (is_submitted(), self.unfinished().await);
            let is_fit =
                |it: &&JobSummary| it.phase == JobPhase::Running && it.checkpoint_step.is_some();
            match jobs.iter().find(is_fit) {
                Some(job) => Ok(job.agent.as_ref().map(ToString::to_string)),
                None if is_submitted && jobs.is_empty() => Ok(None),
                None => Err(format!("{jobs:#?}")),
            }
        })
        .await
    }

    /// Waits until at most `left` trainings have not ended.
    async fn wait_for_trainings(&self, left: usize) {
        until("trainings to end", async || {
            let jobs = self.unfinished().await;
            (jobs.len() <= left).then_some(()).ok_or_else(|| format!("{jobs:#?}"))
        })
        .await;
    }

    /// Lets each member lead in turn, because only the leader answers from its own state.
    async fn compare_members(&mut self) {
        self.wait_for_trainings(0).await;
        let jobs = self.record.check_jobs(&self.client, None).await;
        self.record.check_results(&self.client, &self.desk.home().join("pulled")).await;
        assert_eq!(self.desk.json("coordinator verify backup").await["jobs"], jobs.len());
        for member in 0..self.fleet.members.len() {
            self.fleet.transfer(member).await;
            let (client, folder) = (self.fleet.client(member), self.desk.home().join("again"));
            assert_eq!(
                self.record.check_jobs(&client, None).await,
                jobs,
                "jobs of member {member}"
            );
            self.record.check_results(&client, &folder).await;
            self.record.pull_all(&client, &folder).await;
            fs::remove_dir_all(folder).expect("the pulled results");
        }
    }

    /// Repeats each training outside the fleet.
    async fn compare_weights(&self) {
        let home = self.desk.home();
        for (id, name) in &self.record.trainings {
            self.desk.json(&format!("train {name}.yaml --out undisturbed")).await;
            let weights =
                |folder: &str| fs::read(home.join(folder).join(WEIGHTS)).expect("weights");
            let are_equal = weights(&format!("pulled/{id}")) == weights("undisturbed");
            assert!(are_equal, "the weights of job {id} differ from those of an undisturbed run");
            fs::remove_dir_all(home.join("undisturbed")).expect("the run's folder");
        }
    }
}

/// Returns the command of an agent. It names the first coordinator only.
fn agent_command(fleet: &Coordinators, name: &str) -> String {
    let gpu = "--device cpu --vram 1GiB --max-jobs-per-gpu 1";
    format!("agent --join {} --name {name} --label {name} {gpu}", fleet.members[0].address)
}

/// Starts `fleetune submit` for a recipe with further `keys`.
fn submit(desk: &Machine, name: &str, keys: &str) -> impl Future<Output = (JobId, String)> + use<> {
    desk.write_recipe(name, keys);
    let (output, name) = (desk.json(&format!("submit {name}.yaml")), name.to_owned());
    async move { (JobId(output.await["id"].as_u64().expect("an id")), name) }
}

async fn submit_and_cancel(client: Client, spec: JobSpec, round: u64) -> Vec<(JobId, String)> {
    let mut jobs = Vec::new();
    for name in (0..QUICK_JOBS).map(|job| format!("waiting-{round}-{job}")) {
        let id = submit_as(&client, &name, &spec).await;
        client.cancel(id).await.expect("a cancellation");
        jobs.push((id, name));
    }
    jobs
}
