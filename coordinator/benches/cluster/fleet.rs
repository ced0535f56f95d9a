//! Coordinators on loopback, each a process with a fresh folder.

use std::path::{Path, PathBuf};
use std::process::Command;

use fleetune_proto::Client;
use tempfile::TempDir;

use crate::Result;
use crate::server::{Server, until};

pub(crate) struct Fleet {
    pub(crate) servers: Vec<Server>,
    /// `HOST:PORT` of each server.
    addresses: Vec<String>,
    program: PathBuf,
    /// Removed last, after the processes have ended.
    folder: TempDir,
}

impl Fleet {
    /// Starts `nodes` coordinators, with their folders below `parent`.
    pub(crate) async fn start(program: &Path, nodes: usize, parent: &Path) -> Result<Self> {
        let (program, folder) = (program.to_owned(), TempDir::new_in(parent)?);
        let mut fleet = Self { servers: Vec::new(), addresses: Vec::new(), program, folder };
        for node in 0..nodes {
            let (server, address) = fleet.launch(node, "127.0.0.1:0").await?;
            fleet.servers.push(server);
            fleet.addresses.push(address);
        }
        Ok(fleet)
    }

    /// Starts a node again with its folder and address.
    pub(crate) async fn restart(&mut self, node: usize) -> Result<()> {
        self.servers[node].end();
        self.servers[node] = self.launch(node, &self.addresses[node]).await?.0;
        Ok(())
    }

    async fn launch(&self, node: usize, listen: &str) -> Result<(Server, String)> {
        let data = self.folder.path().join(format!("node{node}"));
        let mut command = Command::new(&self.program);
        command.args(["coordinator", "--listen", listen, "--data-dir"]).arg(&data);
        if node > 0 {
            command.args(["--join", &self.addresses[0]]);
        }
        let server = Server::start(&mut command, data.with_extension("log"))?;
        let address = until("a coordinator to start", || async {
            let output = server.output()?;
            let rest = output.split_once("coordinator at http://").map(|(_, rest)| rest);
            let address = rest.and_then(|rest| Some(rest.split_once(',')?.0.to_owned()));
            address.ok_or_else(|| output.into())
        });
        let address = address.await?;
        Ok((server, address))
    }

    pub(crate) fn url(&self, node: usize) -> String {
        format!("http://{}", self.addresses[node])
    }

    /// Waits until all nodes vote and have the whole log, and returns the leader.
    pub(crate) async fn leader(&self) -> Result<usize> {
        // Earlier coordinators cannot list members.
        if self.servers.len() == 1 {
            return Ok(0);
        }
        let client = Client::connect(&self.url(0))?;
        until("all members to vote", || async {
            let view = client.members().await?;
            let ready = view.voters().filter(|it| it.reachable && it.lag == Some(0)).count();
            let leader = view.leader().filter(|_| ready == self.servers.len());
            let leads = |node: &usize| leader.is_some_and(|it| it.address == self.url(*node));
            (0..self.servers.len()).find(leads).ok_or_else(|| format!("{view:#?}").into())
        })
        .await
    }
}
