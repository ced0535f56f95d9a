//! Open sessions of agents, and the time of each agent's last message. An agent has one session; a
//! new one ends the old one.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use fleetune_proto::v1;
use fleetune_scheduler::Liveness;
use fleetune_shared::agent_site::AgentSite;
use fleetune_shared::booking::GpuLocation;
use fleetune_shared::{AgentName, Telemetry};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::clock::Clock;

/// Maximum number of messages that wait for an agent. Above that, the agent is unresponsive.
const MESSAGES_WAITING_MAX: usize = 256;

/// Maximum number of sites that wait for a session. Above that, the oldest is dropped.
const EXPECTED_SITES_MAX: usize = 4096;

/// Minimum change of the machine's clock that is logged.
const LOGGED_CLOCK_STEP_MS: u64 = 10_000;

pub(crate) type Outgoing = Result<v1::CoordinatorMessage, Status>;

#[derive(Debug, Default)]
pub(crate) struct Sessions(Mutex<Open>);

#[derive(Debug, Default)]
struct Open {
    /// Shared with readers. Cloned if it changes while a reader uses it.
    liveness: Arc<Liveness>,
    sessions: HashMap<AgentName, SessionHandle>,
    /// Sites that wait for the sessions of their agents, oldest first.
    expected: VecDeque<AgentSite>,
    opened: u64,
}

/// The coordinator's record of an open session.
#[derive(Debug)]
struct SessionHandle {
    number: u64,
    sender: mpsc::Sender<Outgoing>,
    ended: CancellationToken,
    telemetry: Option<Telemetry>,
    /// Place of a bookable GPU.
    location: Option<GpuLocation>,
    /// `None` if its report has not reached this leader.
    site: Option<AgentSite>,
    lacks_sandbox: bool,
}

/// Session as its task uses it.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) agent: AgentName,
    number: u64,
    pub(crate) sender: mpsc::Sender<Outgoing>,
    /// Cancelled when the coordinator ends the session.
    pub(crate) ended: CancellationToken,
}

impl Sessions {
    fn lock(&self) -> MutexGuard<'_, Open> {
        self.0.lock()
    }

    /// Opens a session. The receiver returns the messages for the agent.
    pub(crate) fn open(
        &self,
        agent: &AgentName,
        location: Option<GpuLocation>,
        site: Option<AgentSite>,
        clock: &Clock,
    ) -> (Session, mpsc::Receiver<Outgoing>) {
        let (sender, receiver) = mpsc::channel(MESSAGES_WAITING_MAX);
        let ended = CancellationToken::new();
        let mut open = self.lock();
        open.opened += 1;
        let number = open.opened;
        let line = SessionHandle {
            number,
            sender: sender.clone(),
            ended: ended.clone(),
            telemetry: None,
            location,
            site,
            lacks_sandbox: false,
        };
        if let Some(older) = open.sessions.insert(agent.clone(), line) {
            older.ended.cancel();
        }
        let liveness = Arc::make_mut(&mut open.liveness);
        liveness.connected.insert(agent.clone());
        liveness.opened_ms.insert(agent.clone(), clock.now_ms());
        liveness.last_contact_ms.insert(agent.clone(), clock.now_ms());
        (Session { agent: agent.clone(), number, sender, ended }, receiver)
    }

    /// Records that a message arrived from the agent. Returns `false` if the session is not the
    /// open one.
    pub(crate) fn record_contact(&self, session: &Session, clock: &Clock) -> bool {
        let mut open = self.lock();
        let current =
            open.sessions.get(&session.agent).is_some_and(|line| line.number == session.number);
        if current {
            Arc::make_mut(&mut open.liveness)
                .last_contact_ms
                .insert(session.agent.clone(), clock.now_ms());
        }
        current
    }

    /// Returns the time since the last message of an agent, if this process has had one.
    pub(crate) fn silence_ms(&self, agent: &AgentName, clock: &Clock) -> Option<u64> {
        let open = self.lock();
        Some(clock.now_ms().saturating_sub(*open.liveness.last_contact_ms.get(agent)?))
    }

    /// Keeps a site for the next session of its agent. An open session on the same machine gets the new
    /// `programs_bytes`.
    pub(crate) fn expect_site(&self, site: AgentSite) {
        let mut open = self.lock();
        let current = open.sessions.get_mut(&site.agent).and_then(|line| line.site.as_mut());
        if let Some(current) = current.filter(|it| it.machine == site.machine) {
            current.host_link.programs_bytes = site.host_link.programs_bytes;
        }
        open.expected.retain(|it| it.agent != site.agent);
        if open.expected.len() >= EXPECTED_SITES_MAX {
            open.expected.pop_front();
        }
        open.expected.push_back(site);
    }

    /// Takes the site that an agent has reported since its last hello.
    pub(crate) fn take_site(&self, agent: &AgentName) -> Option<AgentSite> {
        let mut open = self.lock();
        let at = open.expected.iter().position(|it| it.agent == *agent)?;
        open.expected.remove(at)
    }

    /// Returns the place of a bookable GPU, if its connected agent has reported it.
    pub(crate) fn location(&self, agent: &AgentName) -> Option<GpuLocation> {
        self.lock().sessions.get(agent)?.location.clone()
    }

    /// Returns the machine that a connected agent has reported.
    pub(crate) fn machine(&self, agent: &AgentName) -> Option<String> {
        self.lock().sessions.get(agent)?.site.as_ref()?.machine.clone()
    }

    /// Returns the changes that `change_of` finds in the known sites of the connected agents.
    pub(crate) fn changes_of_sites<T>(
        &self,
        change_of: impl Fn(&AgentName, &AgentSite) -> Option<T>,
    ) -> Vec<T> {
        let open = self.lock();
        let lines = open.sessions.iter();
        lines.filter_map(|(agent, line)| change_of(agent, line.site.as_ref()?)).collect()
    }

    /// Stores the telemetry of an agent's GPU.
    pub(crate) fn record_telemetry(&self, session: &Session, telemetry: Telemetry) {
        if let Some(line) = self.lock().sessions.get_mut(&session.agent) {
            line.telemetry = Some(telemetry);
        }
    }

    /// Records that the trainers of a session's agent run without a sandbox.
    pub(crate) fn record_lack_of_sandbox(&self, session: &Session) {
        if let Some(line) = self.lock().sessions.get_mut(&session.agent) {
            line.lacks_sandbox = true;
        }
    }

    /// Returns the connected agents whose trainers run without a sandbox.
    pub(crate) fn without_sandbox(&self) -> Vec<AgentName> {
        let open = self.lock();
        open.sessions.iter().filter(|it| it.1.lacks_sandbox).map(|it| it.0.clone()).collect()
    }

    /// Returns the latest telemetry of each agent's GPU.
    pub(crate) fn telemetry(&self) -> HashMap<AgentName, Telemetry> {
        let open = self.lock();
        let known = |(agent, line): (&AgentName, &SessionHandle)| {
            Some((agent.clone(), line.telemetry.clone()?))
        };
        open.sessions.iter().filter_map(known).collect()
    }

    /// Closes a session whose task has ended.
    pub(crate) fn close(&self, session: &Session) {
        let mut open = self.lock();
        if open.sessions.get(&session.agent).is_some_and(|line| line.number == session.number) {
            open.end(&session.agent);
        }
    }

    /// Ends the session of an agent whose access was revoked.
    pub(crate) fn end(&self, agent: &AgentName) {
        self.lock().end(agent);
    }

    /// Sends a message to an agent if it is connected. Ends the session of an unresponsive agent.
    pub(crate) fn send(&self, agent: &AgentName, message: v1::coordinator_message::Message) {
        let mut open = self.lock();
        let message = v1::CoordinatorMessage { message: Some(message) };
        let sent = open.sessions.get(agent).is_none_or(|l| l.sender.try_send(Ok(message)).is_ok());
        if !sent {
            tracing::warn!(%agent, "is unresponsive, its session ends");
            open.end(agent);
        }
    }

    /// Adjusts the clock to the machine's clock, and moves the times of the last messages by the
    /// same step. The lock prevents new messages from being recorded meanwhile.
    pub(crate) fn sync_clock(&self, clock: &Clock) {
        let mut open = self.lock();
        let Some(step_ms) = clock.sync_to_wall_clock() else { return };
        Arc::make_mut(&mut open.liveness).move_times(step_ms);
        if step_ms.unsigned_abs() > LOGGED_CLOCK_STEP_MS {
            tracing::warn!(seconds = step_ms / 1000, "this machine's clock was set");
        }
    }

    /// Ends sessions that are open but silent.
    pub(crate) fn expire(&self, clock: &Clock, lease_ms: u64) {
        let mut open = self.lock();
        let now_ms = clock.now_ms();
        let silent: Vec<_> = open
            .sessions
            .keys()
            .filter(|agent| open.liveness.silence_ms(agent, now_ms) > lease_ms)
            .cloned()
            .collect();
        for agent in silent {
            tracing::warn!(%agent, "is silent, its session ends");
            open.end(&agent);
        }
    }

    /// Records that this node is the leader from now on. Silence before this time does not count.
    pub(crate) fn on_become_leader(&self, clock: &Clock) {
        Arc::make_mut(&mut self.lock().liveness).leader_since_ms = clock.now_ms();
    }

    /// Ignores the silence of agents until now, because this process caused it.
    pub(crate) fn reset_liveness(&self, clock: &Clock) {
        let mut open = self.lock();
        let liveness = Arc::make_mut(&mut open.liveness);
        liveness.leader_since_ms = liveness.leader_since_ms.max(clock.now_ms());
    }

    /// Ends all sessions, because this node is not the leader any more.
    pub(crate) fn close_all(&self) {
        let mut open = self.lock();
        for agent in open.sessions.keys().cloned().collect::<Vec<_>>() {
            open.end(&agent);
        }
    }

    /// Returns the current liveness of all agents.
    pub(crate) fn liveness(&self) -> Arc<Liveness> {
        Arc::clone(&self.lock().liveness)
    }

    /// Calls `read` with the current liveness of all agents. No lock is held meanwhile.
    pub(crate) fn with_liveness<T>(&self, read: impl FnOnce(&Liveness) -> T) -> T {
        read(&self.liveness())
    }
}

impl Open {
    fn end(&mut self, agent: &AgentName) {
        if let Some(line) = self.sessions.remove(agent) {
            line.ended.cancel();
        }
        let liveness = Arc::make_mut(&mut self.liveness);
        liveness.connected.remove(agent);
        liveness.opened_ms.remove(agent);
    }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::host_link::HostLink;

    use super::*;

    fn site(agent: &AgentName, machine: Option<String>) -> AgentSite {
        let (agent, host_link) = (agent.clone(), HostLink::default());
        AgentSite { agent, machine, hours: None, host_link, host_bytes_used: None }
    }

    #[test]
    fn liveness_has_the_start_of_a_session_while_it_is_open() {
        let (sessions, agent) = (Sessions::default(), "desk".parse::<AgentName>().unwrap());
        let clock = Clock::start();
        let before_ms = clock.now_ms();
        let (session, _messages) = sessions.open(&agent, None, None, &clock);
        assert!((before_ms..=clock.now_ms()).contains(&sessions.liveness().opened_ms[&agent]));
        sessions.close(&session);
        assert!(sessions.liveness().opened_ms.is_empty());
    }

    #[test]
    fn a_lost_site_erases_no_hours() {
        for (has_site, erased) in [(false, 0), (true, 1)] {
            let (sessions, agent) = (Sessions::default(), "desk".parse::<AgentName>().unwrap());
            let site = has_site.then(|| site(&agent, None));
            let _open = sessions.open(&agent, None, site, &Clock::start());
            assert_eq!(sessions.changes_of_sites(|_, _| Some(())).len(), erased);
        }
    }

    #[test]
    fn only_its_own_machine_renews_the_programs_of_an_open_session() {
        let (sessions, agent) = (Sessions::default(), "desk".parse::<AgentName>().unwrap());
        let on = |machine: &str| site(&agent, Some(machine.into()));
        let _open = sessions.open(&agent, None, Some(on("own")), &Clock::start());
        for (machine, bytes) in [("own", 1), ("other", 2)] {
            let mut renewed = on(machine);
            renewed.host_link.programs_bytes = Some(fleetune_shared::ByteSize(bytes));
            sessions.expect_site(renewed);
        }
        let programs = sessions.changes_of_sites(|_, site| site.host_link.programs_bytes);
        assert_eq!(programs, [fleetune_shared::ByteSize(1)]);
    }

    #[test]
    fn the_last_reported_site_serves_one_session_and_ends_with_it() {
        let (sessions, agent) = (Sessions::default(), "pod-1".parse::<AgentName>().unwrap());
        for machine in ["earlier", "node-7"] {
            let machine = Some(machine.to_owned());
            sessions.expect_site(site(&agent, machine));
        }
        let location = GpuLocation { host: "pod-1".into(), device: None };
        let site = sessions.take_site(&agent);
        let (session, _messages) = sessions.open(&agent, Some(location), site, &Clock::start());
        assert_eq!(sessions.machine(&agent).as_deref(), Some("node-7"));
        sessions.close(&session);
        let left =
            (sessions.machine(&agent), sessions.location(&agent), sessions.take_site(&agent));
        assert_eq!(left, (None, None, None));
    }
}
