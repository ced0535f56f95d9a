//! Coordinators of one fleet, each a process on a machine of its own.

use std::time::Duration;

use fleetune_proto::Client;
use fleetune_proto::members::MembersView;
use fleetune_proto::tls::Token;
use fleetune_tests::network::Network;
use fleetune_tests::reserved_address;

use crate::chaos::machine::{Homes, Machine, until};

pub(crate) struct Member {
    pub(crate) machine: Machine,
    /// `HOST:PORT`.
    pub(crate) address: String,
    listen: String,
}

pub(crate) struct Coordinators {
    pub(crate) members: Vec<Member>,
    /// Token of an admin; `None` on loopback.
    pub(crate) admin: Option<Token>,
}

impl Coordinators {
    /// Starts three coordinators without TLS.
    pub(crate) async fn on_loopback(homes: &Homes) -> Self {
        let member = |number| {
            let (machine, address) = (homes.machine(&format!("head{number}")), reserved_address());
            Member { machine, listen: address.clone(), address }
        };
        let mut fleet = Self { members: (1..=3).map(member).collect(), admin: None };
        fleet.start(0);
        fleet.wait_for_leader(&[0]).await;
        fleet.join_all().await
    }

    /// Starts `count` coordinators with TLS and tokens, on new machines of `network`.
    pub(crate) async fn secured(homes: &Homes, network: &mut Network, count: usize) -> Self {
        let member = |number| {
            let mut machine = homes.machine_in_namespace(&format!("head{number}"));
            machine.separate_hardware();
            let address = format!("{}:7070", network.add(&machine.name));
            Member { machine, address, listen: "0.0.0.0:7070".into() }
        };
        let mut fleet = Self { members: (1..=count).map(member).collect(), admin: None };
        fleet.start(0);
        let first = &fleet.members[0].machine;
        until("the first coordinator", async || {
            let log = first.log();
            if log.contains("coordinator at ") { Ok(()) } else { Err(log) }
        })
        .await;
        let created = first.json("token create --user ann --role admin").await;
        fleet.admin = Some(created["token"].as_str().expect("text").parse().expect("a token"));
        fleet.join_all().await
    }

    async fn join_all(mut self) -> Self {
        for member in 1..self.members.len() {
            self.join(member, 0).await;
        }
        self.wait_until_whole().await;
        self
    }

    /// Starts a member with its data folder.
    pub(crate) fn start(&mut self, member: usize) {
        self.start_with(member, "");
    }

    fn start_with(&mut self, member: usize, options: &str) {
        let Member { machine, listen, .. } = &mut self.members[member];
        machine.start(&format!("coordinator --listen {listen} --keep-results 30d {options}"));
    }

    /// Starts a member without data, which joins through the member `known`.
    pub(crate) async fn join(&mut self, member: usize, known: usize) {
        let mut options = format!("--join {}", self.members[known].address);
        if self.admin.is_some() {
            let created = self.client(known).create_member_token(Duration::from_secs(600)).await;
            options += &format!(" --token {}", created.expect("a token for a coordinator").0);
        }
        self.start_with(member, &options);
    }

    /// Returns a new client that knows the address of one member.
    pub(crate) fn client(&self, member: usize) -> Client {
        let address = &self.members[member].address;
        match &self.admin {
            Some(token) => Client::connect_with(address, token.clone().into()),
            None => Client::connect(address),
        }
        .expect("an address")
    }

    /// Returns the numbers of all members but `these`.
    pub(crate) fn others(&self, these: &[usize]) -> Vec<usize> {
        (0..self.members.len()).filter(|member| !these.contains(member)).collect()
    }

    /// Waits until one of `candidates` leads, and returns it.
    pub(crate) async fn wait_for_leader(&mut self, candidates: &[usize]) -> usize {
        self.wait_for("a leader", candidates[0], |_, leader| candidates.contains(&leader)).await
    }

    /// Waits until every member votes and answers, and a majority has each blob. Returns the leader.
    pub(crate) async fn wait_until_whole(&mut self) -> usize {
        let count = self.members.len();
        let is_whole = |view: &MembersView, _| {
            // Only a member that has reported knows its lag.
            let answering = view
                .voters()
                .filter(|it| it.reachable && it.lag.is_some() && it.problem.is_none())
                .count();
            (view.members.len(), answering, view.blobs_under_replicated) == (count, count, 0)
        };
        self.wait_for("all members", 0, is_whole).await
    }

    /// Waits until the member `asked` names a problem of `member` with this word.
    pub(crate) async fn wait_for_problem(&mut self, asked: usize, member: usize, word: &str) {
        let address = self.members[member].address.clone();
        let is_named = |view: &MembersView, _| {
            let member = view.members.iter().find(|it| it.address.ends_with(&address));
            member.and_then(|it| it.problem.as_ref()).is_some_and(|it| it.contains(word))
        };
        self.wait_for(&format!("a problem with the {word}"), asked, is_named).await;
    }

    /// Waits until the member `asked` has a view with a leader for which `holds`. Returns the leader.
    async fn wait_for(
        &mut self,
        what: &str,
        asked: usize,
        holds: impl Fn(&MembersView, usize) -> bool,
    ) -> usize {
        let client = self.client(asked);
        until(what, async || {
            self.members.iter_mut().for_each(|member| member.machine.assert_alive());
            let view = client.members().await.map_err(|error| error.to_string())?;
            let leader = view.leader().and_then(|leader| self.number_of(&leader.address));
            leader.filter(|leader| holds(&view, *leader)).ok_or_else(|| format!("{view:#?}"))
        })
        .await
    }

    /// Makes a member the leader.
    pub(crate) async fn transfer(&mut self, member: usize) {
        let client = self.client(member);
        let view = client.members().await.expect("the members");
        let heir = view.members.iter().find(|it| self.number_of(&it.address) == Some(member));
        client.transfer_leadership(heir.expect("a member").id).await.expect("a transfer");
        self.wait_for_leader(&[member]).await;
    }

    fn number_of(&self, url: &str) -> Option<usize> {
        self.members.iter().position(|member| url.ends_with(&member.address))
    }
}
