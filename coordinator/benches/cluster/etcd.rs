//! Three etcd processes on loopback, and the few messages of its v3 API that are needed.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use prost::Message;
use tempfile::TempDir;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use crate::Result;
use crate::server::{Server, until};

#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member_id: u64,
    /// 1 in a new store; each put adds 1.
    #[prost(int64, tag = "3")]
    revision: i64,
}

#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(message, required, tag = "1")]
    header: ResponseHeader,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

pub(crate) struct Etcd {
    pub(crate) servers: Vec<Server>,
    /// URL for clients of each server.
    urls: Vec<String>,
    /// Removed last, after the processes have ended.
    _folder: TempDir,
}

impl Etcd {
    /// Starts three members with default settings, with their folders below `parent`.
    pub(crate) fn start(program: &Path, parent: &Path) -> Result<Self> {
        let folder = TempDir::new_in(parent)?;
        let ports = (0..6).map(|_| Ok(TcpListener::bind("127.0.0.1:0")?));
        let url = |port: TcpListener| Ok(format!("http://{}", port.local_addr()?));
        let ports: Vec<_> = ports.collect::<Result<_>>()?;
        let mut urls: Vec<_> = ports.into_iter().map(url).collect::<Result<_>>()?;
        let peers = urls.split_off(3);
        let cluster: Vec<_> = (0..3).map(|node| format!("node{node}={}", peers[node])).collect();
        let start = |node: usize| {
            let (name, url, peer) = (format!("node{node}"), &urls[node], &peers[node]);
            let data = folder.path().join(&name);
            let mut command = Command::new(program);
            command.args(["--name", &name, "--initial-cluster", &cluster.join(",")]);
            command.args(["--listen-client-urls", url, "--advertise-client-urls", url]);
            command.args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]);
            Server::start(command.arg("--data-dir").arg(&data), data.with_extension("log"))
        };
        let servers = (0..3).map(start).collect::<Result<_>>()?;
        Ok(Self { servers, urls, _folder: folder })
    }

    /// Waits until all members answer, and returns the URL of the leader.
    pub(crate) async fn leader(&self) -> Result<&str> {
        until("etcd to elect a leader", || async {
            let mut leader = None;
            for url in &self.urls {
                let status = status(url).await?;
                leader = leader.or((status.leader == status.header.member_id).then_some(url));
            }
            Ok(leader.ok_or("no member leads")?.as_str())
        })
        .await
    }

    /// Returns the number of puts that the leader has applied.
    pub(crate) async fn puts(&self) -> Result<u64> {
        Ok(u64::try_from(status(self.leader().await?).await?.header.revision - 1)?)
    }
}

/// Returns the name and version of the program, such as `etcd 3.4.16`.
pub(crate) fn version(program: &Path) -> Result<String> {
    let output = Command::new(program).arg("--version").output().map_err(|error| {
        format!("cannot run {}: {error}; name etcd's program with --etcd", program.display())
    })?;
    let text = String::from_utf8(output.stdout)?;
    Ok(text.lines().next().ok_or("etcd prints no version")?.replace(" Version:", ""))
}

pub(crate) async fn put(channel: Channel, key: Vec<u8>, value: Vec<u8>) -> Result<()> {
    call(channel, "/etcdserverpb.KV/Put", PutRequest { key, value }).await
}

async fn status(url: &str) -> Result<StatusResponse> {
    let channel = Endpoint::from_shared(url.to_owned())?.connect().await?;
    call(channel, "/etcdserverpb.Maintenance/Status", ()).await
}

async fn call<R: Message + Default + 'static>(
    channel: Channel,
    path: &'static str,
    request: impl Message + 'static,
) -> Result<R> {
    let mut grpc = Grpc::new(channel);
    grpc.ready().await?;
    let path = tonic::codegen::http::uri::PathAndQuery::from_static(path);
    Ok(grpc.unary(tonic::Request::new(request), path, ProstCodec::default()).await?.into_inner())
}
