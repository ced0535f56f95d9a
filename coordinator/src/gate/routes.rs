//! Rules of the gRPC methods in the `.proto` files. The routes of clients have theirs in
//! `fleetune_proto::routes`, and those of HTTP in `http_routes`.
//!
//! The gate refuses a route that has no rule. Ownership of a job, sweep or pipeline depends on
//! the request's body, so handlers check it with [`Caller`](crate::requests::Caller).

use fleetune_proto::routes::RULES;
use fleetune_proto::routes::rule::{Open, PAUSE, READ_JOB, Rule, allow};
use fleetune_shared::Role::{Admin, Submitter, Viewer};

const MEMBERS: Rule = allow(Open::Members, "act as a coordinator");

/// Returns the rule of a gRPC method, such as `Jobs/Get`.
pub(super) fn grpc(method: &str) -> Option<Rule> {
    Some(match method {
        "Access/Enroll" => allow(Open::All, "renew certificate"),
        "Access/Ping" => allow(Open::All, "find the leader"),
        "Access/CheckAgent" => allow(Open::Agents, "check agents"),

        "Agents/Session" | "AgentSites/Report" => allow(Open::Agents, "connect as an agent"),
        "Serving/Tunnel" => allow(Open::Agents, "run servers"),
        // The handler asks with the rights of the job's user.
        "Judges/Grade" => allow(Open::Agents, "ask judges"),
        // Not a `change` rule, so that the stream ends when its caller loses the permission.
        "Loops/Drive" => allow(Open::Users(Submitter), "drive loops"),

        // The handler has it audited.
        "Backups/Take" => allow(Open::Users(Admin), "back up"),

        "Blobs/Stat" | "Blobs/Put" | "Blobs/PutSmall" => {
            allow(Open::AgentsAnd(Submitter), "upload files")
        }
        "Blobs/Get" | "Blobs/Outboard" => allow(Open::AgentsAnd(Viewer), "download files"),
        "Downloads/Turn" => allow(Open::Agents, "download base models"),

        "Cluster/Join" => allow(Open::All, "join"),
        "Peers/Link" | "Peers/SnapshotOffset" | "Peers/PutSnapshot" | "Peers/Announce" => MEMBERS,

        "Replication/Hold" | "Replication/Find" | "Replication/Missing" => MEMBERS,
        "Replication/Read" | "Replication/ReadOutboard" => MEMBERS,
        "Replication/Release" | "Replication/Sweep" | "Replication/ScrubMember" => MEMBERS,
        "Replication/WatchFiles" | "Replication/ReadFiles" | "Replication/MergeFile" => MEMBERS,

        "Fleet/Metrics" => READ_JOB,
        "Fleet/Pause" => PAUSE,
        _ => return RULES.iter().find(|(name, _)| *name == method).map(|(_, rule)| *rule),
    })
}
