//! Several coordinators in this process.

mod clients;
mod files;
mod forwarding;
mod journals;
mod members;
mod protocol;
mod retries;

use std::time::{Duration, Instant};

use fleetune_coordinator::{Join, Settings};
use fleetune_proto::members::{MemberId, MembersView};
use tempfile::TempDir;

use crate::rig::Rig;

/// Waits until `check` returns a value.
pub(crate) async fn until<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        if let Some(value) = check().await {
            return value;
        }
        assert!(Instant::now() < deadline, "waited in vain: {what}");
        tokio::time::sleep(Duration::from_millis(25)).await;
    }
}

/// The running members of one fleet.
pub(crate) struct Cluster {
    pub(crate) members: Vec<Rig>,
}

impl Cluster {
    /// Starts `count` voters on loopback. The first one leads.
    pub(crate) async fn start(count: usize) -> Self {
        Self::around(Rig::start().await, count).await
    }

    /// Adds members to a running coordinator until there are `count` voters.
    pub(crate) async fn around(first: Rig, count: usize) -> Self {
        let mut cluster = Self { members: vec![first] };
        for _ in 1..count {
            let folder = TempDir::new().unwrap();
            let settings = cluster.join_settings(&folder).await;
            cluster.members.push(Rig::start_in(folder, settings).await);
        }
        cluster.settled(count).await;
        cluster
    }

    /// Returns the settings with which a folder joins through the last member, on a free port.
    pub(crate) async fn join_settings(&self, folder: &TempDir) -> Settings {
        let last = self.members.last().unwrap();
        let token = match last.login() {
            Some(_) => {
                Some(last.client().create_member_token(Duration::from_secs(600)).await.unwrap().0)
            }
            None => None,
        };
        let join = Some(Join { address: format!("127.0.0.1:{}", last.address.port()), token });
        let listen = (last.address.ip(), 0).into();
        Settings {
            data_dir: folder.path().into(),
            listen,
            join,
            advertise: None,
            ..last.settings()
        }
    }

    /// Waits until there is a leader and exactly `count` members, which vote, run and do not lag.
    pub(crate) async fn settled(&self, count: usize) -> MembersView {
        until("a settled cluster", async || {
            let view = self.members[0].client().members().await.ok()?;
            let current = view.voters().filter(|member| member.lag == Some(0)).count();
            let is_settled = current == count && view.members.len() == count;
            (is_settled && view.leader().is_some()).then_some(view)
        })
        .await
    }

    /// Returns the id of a member.
    pub(crate) async fn id(&self, member: usize) -> MemberId {
        let rig = &self.members[member];
        let port = format!(":{}", rig.address.port());
        let view = rig.client().members().await.unwrap();
        view.members.iter().find(|it| it.address.ends_with(&port)).unwrap().id
    }

    /// Waits until a running member leads, and returns its position.
    pub(crate) async fn leader(&self) -> usize {
        until("a leader", async || {
            let view = self.members[0].client().members().await.ok()?;
            let port = view.leader()?.address.rsplit_once(':')?.1.parse().ok();
            self.members.iter().position(|rig| Some(rig.address.port()) == port)
        })
        .await
    }

    /// Stops a member. A leader hands over first.
    pub(crate) async fn stop(&mut self, member: usize) -> (TempDir, Settings) {
        self.members.remove(member).stop().await
    }
}
