//! Three coordinators on loopback whose leader is killed or stopped.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use fleetune_proto::client::Outcome;
use fleetune_proto::protocol::numbered;
use fleetune_proto::routes::messages::SubmitRequest;
use fleetune_proto::{Client, routes};
use fleetune_shared::view::{JobFilter, JobPhase};
use fleetune_shared::{Attempt, JobId, JobSpec, RequestId, Submission};
use fleetune_tests::TIMEOUT;
use fleetune_tests::network::shell;
use nix::sys::signal::Signal;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::chaos::coordinators::Coordinators;
use crate::chaos::machine::{Homes, Machine, until};

/// Longer than an agent's lease, an election, and the wait of a forwarded request.
pub(crate) const BEYOND_ALL_TIMEOUTS: Duration = Duration::from_secs(12);

/// Submits `spec` under a name, which is also the id of the request.
pub(crate) async fn submit_as(client: &Client, name: &str, spec: &JobSpec) -> JobId {
    let spec = JobSpec { name: name.to_owned(), ..spec.clone() };
    match client.submit(&RequestId(name.to_owned()), &[spec]).await.as_deref() {
        Ok([Outcome::Accepted(id)]) => *id,
        other => panic!("{name} is not accepted: {other:?}"),
    }
}

/// Submits the job `first` with the command line, and returns its id and specification.
async fn first_job(homes: &Homes, fleet: &Coordinators) -> (JobId, JobSpec) {
    let desk = homes.machine("desk");
    desk.write_recipe("first", "");
    let submit = format!("--coordinator {} submit first.yaml", fleet.members[0].address);
    let id = JobId(desk.json(&submit).await["id"].as_u64().expect("an id"));
    (id, fleet.client(0).job_spec(id).await.expect("its specification"))
}

/// Returns the ids of all jobs by name. Panics if two have the same name.
async fn jobs(client: &Client) -> BTreeMap<String, JobId> {
    let page = client.jobs(JobFilter::default()).await.expect("the jobs");
    let ids: BTreeMap<_, _> = page.jobs.iter().map(|job| (job.name.clone(), job.id)).collect();
    assert_eq!(ids.len() as u64, page.total, "a job exists twice: {ids:?}");
    ids
}

/// Agent with a job that runs until [`Self::finish`].
struct BusyAgent {
    machine: Machine,
    job: JobId,
}

impl BusyAgent {
    async fn start(homes: &Homes, fleet: &Coordinators, leader: usize, job: JobId) -> Self {
        let mut machine = homes.machine("gpu");
        let (hold, trainer) = (machine.home().join("hold"), machine.home().join("trainer"));
        let script = format!(
            "#!/bin/sh\necho '{{\"event\":\"started\",\"step\":0,\"steps_total\":1}}'\n\
             while [ -e '{}' ] && kill -0 $PPID; do sleep 0.2; done\nexec '{}' \"$@\"\n",
            hold.display(),
            env!("CARGO_BIN_EXE_stub-trainer")
        );
        fs::write(&hold, "").expect("a file");
        fs::write(trainer.with_extension("sh"), script).expect("a script");
        // Children of other tests may inherit a file that this process writes, and it cannot run then.
        shell(&format!("install '{0}.sh' '{0}'", trainer.display()));
        let (address, trainer) = (&fleet.members[leader].address, trainer.display());
        machine
            .start(&format!("agent --join {address} --device cpu --vram 1GiB --trainer {trainer}"));
        let agent = Self { machine, job };
        agent.reaches(&fleet.client(leader), JobPhase::Running).await;
        agent
    }

    /// Waits until the job is in a phase. Panics unless that is in its first attempt.
    async fn reaches(&self, client: &Client, phase: JobPhase) {
        let job = until(phase.as_str(), async || {
            let job = client.job(self.job).await.expect("the job");
            if job.phase == phase { Ok(job) } else { Err(format!("{job:#?}")) }
        });
        assert_eq!(job.await.attempt, Attempt(1), "the job was reassigned");
    }

    async fn finish(&self, client: &Client) {
        self.reaches(client, JobPhase::Running).await;
        fs::remove_file(self.machine.home().join("hold")).expect("the file");
        self.reaches(client, JobPhase::Succeeded).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_leader_killed_during_submissions_leaves_each_job_once() {
    const USERS: usize = 4;
    const JOBS_PER_USER: usize = 8;
    let homes = Homes::new();
    let mut fleet = Coordinators::on_loopback(&homes).await;
    let leader = fleet.wait_until_whole().await;
    let (first, spec) = first_job(&homes, &fleet).await;

    let (sender, mut replies) = mpsc::unbounded_channel();
    for user in 0..USERS {
        let (client, spec, sender) = (fleet.client(user % 3), spec.clone(), sender.clone());
        // The client learns the other addresses from its first reply.
        client.job(first).await.expect("the job");
        tokio::spawn(async move {
            for name in (0..JOBS_PER_USER).map(|job| format!("job-{user}-{job}")) {
                let id = submit_as(&client, &name, &spec).await;
                sender.send((name, id)).expect("the test waits");
            }
        });
    }
    drop(sender);
    let mut acknowledged = BTreeMap::new();
    while let Some((name, id)) = replies.recv().await {
        acknowledged.insert(name, id);
        if acknowledged.len() == USERS * JOBS_PER_USER / 3 {
            fleet.members[leader].machine.kill_9();
        }
    }
    assert_eq!(acknowledged.len(), USERS * JOBS_PER_USER);

    let client = fleet.client(fleet.others(&[leader])[0]);
    for (name, id) in &acknowledged {
        assert_eq!(submit_as(&client, name, &spec).await, *id, "a retry of {name}");
    }
    acknowledged.insert("first".into(), first);
    assert_eq!(jobs(&client).await, acknowledged);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_stopped_leader_is_fenced_when_it_wakes() {
    let homes = Homes::new();
    let mut fleet = Coordinators::on_loopback(&homes).await;
    let old = fleet.wait_until_whole().await;
    let (first, spec) = first_job(&homes, &fleet).await;
    let agent = BusyAgent::start(&homes, &fleet, old, first).await;
    // Unlike `Client`, this connection never turns to another member.
    let url = format!("http://{}", fleet.members[old].address);
    let reader = Client::connect(&url).expect("a client").channel();
    let first_page = routes::LIST_JOBS.send(reader.clone(), numbered(JobFilter::default()));
    first_page.await.expect("a connection");
    let writer = reader.clone();

    fleet.members[old].machine.signal(Signal::SIGSTOP);
    let asleep = sleep(BEYOND_ALL_TIMEOUTS);
    let page = format!("http://{}/", fleet.members[fleet.others(&[old])[0]].address);
    let page = reqwest::get(page).await.and_then(reqwest::Response::error_for_status);
    page.expect("a follower serves the page when its leader does not");
    let new = fleet.wait_for_leader(&fleet.others(&[old])).await;
    let client = fleet.client(new);
    let meanwhile = submit_as(&client, "meanwhile", &spec).await;
    // These requests are the first that the old leader sees when it wakes.
    let late = JobSpec { name: "late".into(), ..spec.clone() };
    let work = Submission::Jobs(vec![late]).into();
    let late = SubmitRequest { request_id: RequestId("late".into()), work };
    let write = tokio::spawn(routes::SUBMIT_WORK.send(writer, numbered(late)));
    let read = tokio::spawn(routes::LIST_JOBS.send(reader, numbered(JobFilter::default())));
    asleep.await;
    fleet.members[old].machine.signal(Signal::SIGCONT);

    // It may refuse them or forward them, but not answer from its own state.
    let answers = timeout(TIMEOUT, async { tokio::try_join!(read, write) }).await;
    let (read, write) = answers.expect("the old leader answers").expect("both tasks");
    if let Ok(list) = read {
        assert!(list.get_ref().jobs.iter().any(|job| job.name == "meanwhile"), "{list:#?}");
    }
    assert_eq!(fleet.wait_until_whole().await, new, "the old leader causes no election");
    let is_stored = jobs(&client).await.contains_key("late");
    assert!(is_stored || write.is_err(), "an acknowledged job is lost");
    let late = submit_as(&fleet.client(old), "late", &spec).await;
    let expected = [("first", first), ("meanwhile", meanwhile), ("late", late)];
    assert_eq!(jobs(&client).await, expected.map(|(name, id)| (name.to_owned(), id)).into());
    agent.finish(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_running_job_keeps_its_attempt_under_a_new_leader() {
    let homes = Homes::new();
    let mut fleet = Coordinators::on_loopback(&homes).await;
    let old = fleet.wait_until_whole().await;
    let (job, _) = first_job(&homes, &fleet).await;
    let agent = BusyAgent::start(&homes, &fleet, old, job).await;

    fleet.members[old].machine.kill_9();
    let new = fleet.wait_for_leader(&fleet.others(&[old])).await;
    let client = fleet.client(new);
    until("the agent to reach the new leader", async || {
        let agents = client.agents().await.expect("the agents");
        agents[0].connected.then_some(()).ok_or_else(|| format!("{agents:#?}"))
    })
    .await;
    agent.finish(&client).await;
}
