//! Rules of routes: who may use each, and what the audit log calls it. The table of gRPC methods is
//! here, and that of HTTP routes in `http_routes`.
//!
//! The gate refuses a route that is in neither. Ownership of a job, sweep or pipeline depends on
//! the request's body, so handlers check it with [`Caller`](crate::requests::Caller).

use fleetune_shared::Role::{self, Admin, Submitter, Viewer};

/// Callers that may use a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Open {
    /// Everybody. The route has no data of the fleet, or its request contains its own proof.
    All,
    /// Users with at least this role.
    Users(Role),
    /// Agents, and users with at least this role.
    AgentsAnd(Role),
    Agents,
    /// Other coordinators. The member that gets the request answers it.
    Members,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Rule {
    pub(super) open: Open,
    /// Name in the audit log.
    pub(super) action: &'static str,
    /// Completes "cannot …" in a refusal.
    pub(super) verb: &'static str,
    /// Whether the audit log also has the requests that are allowed.
    pub(super) changes: bool,
    /// Whether field 1 of the gRPC request is the number or the name of its subject.
    pub(super) is_named: bool,
    /// Whether a member without a leader answers by itself.
    pub(super) needs_no_leader: bool,
}

pub(super) const fn allow(open: Open, action: &'static str) -> Rule {
    Rule { open, action, verb: action, changes: false, is_named: false, needs_no_leader: false }
}

pub(super) const fn read(action: &'static str) -> Rule {
    allow(Open::Users(Viewer), action)
}

const fn change(role: Role, action: &'static str, verb: &'static str) -> Rule {
    Rule { verb, changes: true, ..allow(Open::Users(role), action) }
}

impl Rule {
    const fn named(self) -> Self {
        Self { is_named: true, ..self }
    }

    pub(super) const fn without_leader(self) -> Self {
        Self { needs_no_leader: true, ..self }
    }
}

const MEMBERS: Rule = allow(Open::Members, "act as a coordinator");
pub(super) const SUBMIT: Rule = change(Submitter, "submit", "submit jobs");
pub(super) const CANCEL: Rule = change(Submitter, "cancel", "cancel jobs").named();
pub(super) const STOP: Rule = change(Submitter, "stop", "stop jobs").named();
pub(super) const RESUME: Rule = change(Submitter, "resume", "resume jobs").named();
pub(super) const ANNOTATE: Rule = change(Submitter, "annotate", "change tags and notes").named();
pub(super) const CHANGE_SWEEP: Rule = change(Submitter, "change sweep", "change sweeps").named();
pub(super) const STOP_SWEEP: Rule = change(Submitter, "stop sweep", "stop sweeps");
pub(super) const STOP_PIPELINE: Rule = change(Submitter, "stop pipeline", "stop pipelines");
pub(super) const SET_ALIAS: Rule = change(Submitter, "set alias", "move aliases");
pub(super) const READ_MODELS: Rule = read("see models");
pub(super) const READ_JOB: Rule = Rule { verb: "read jobs", ..read("read job").named() };

/// Returns the rule of a gRPC method, such as `Fleet/Submit`.
pub(super) fn grpc(method: &str) -> Option<Rule> {
    Some(match method {
        "Access/Enroll" => allow(Open::All, "renew certificate"),
        "Access/Ping" => allow(Open::All, "find the leader"),
        "Access/WhoAmI" => read("log in"),
        "Access/CheckAgent" => allow(Open::Agents, "check agents"),
        "Access/CreateJoinToken" => change(Admin, "create join token", "create tokens"),
        "Access/CreateUser" => change(Admin, "create user", "create tokens").named(),
        "Access/ListIdentities" => allow(Open::Users(Admin), "list users"),
        "Access/Revoke" => change(Admin, "revoke", "revoke access").named(),

        "Accounting/GetLimits" => read("see limits"),
        "Accounting/ChangeLimits" => change(Admin, "change limits", "change limits"),
        "Accounting/GetUsage" => read("see usage"),

        "Admission/Check" | "Pipelines/Check" => allow(Open::Users(Submitter), "check submissions"),
        "Admission/Submit" | "Pipelines/Submit" => SUBMIT,
        "Annotations/Change" => ANNOTATE,

        "AgentHistories/Get" => read("see the history of agents"),
        "Agents/Session" | "AgentSites/Report" => allow(Open::Agents, "connect as an agent"),
        "Serving/Tunnel" => allow(Open::Agents, "run servers"),
        // The handler asks with the rights of the job's user.
        "Judges/Grade" => allow(Open::Agents, "ask judges"),
        // Not a `change` rule, so that the stream ends when its caller loses the permission.
        "Loops/Drive" => allow(Open::Users(Submitter), "drive loops"),

        // The handler has it audited.
        "Backups/Take" => allow(Open::Users(Admin), "back up"),
        "BackupTimes/Record" => allow(Open::Users(Admin), "record backups"),
        "BackupTimes/Latest" => read("see the time of the last backup"),

        "Blobs/Stat" | "Blobs/Put" | "Blobs/PutSmall" => {
            allow(Open::AgentsAnd(Submitter), "upload files")
        }
        "Blobs/Get" | "Blobs/Outboard" | "Blobs/Outline" => {
            allow(Open::AgentsAnd(Viewer), "download files")
        }
        "Downloads/Turn" => allow(Open::Agents, "download base models"),

        "Bookings/Book" => change(Submitter, "book", "book GPUs"),
        "Bookings/End" => change(Submitter, "end booking", "end bookings"),
        "Bookings/List" | "Bookings/Get" => read("see bookings"),

        "Registry/Register" => change(Submitter, "register model", "register models"),
        "Registry/SetAlias" => SET_ALIAS,
        "Registry/Remove" => change(Submitter, "remove model", "remove models"),
        "Registry/List" | "Registry/Get" | "Registry/GetVersion" => READ_MODELS,

        "Cluster/Members" => read("list coordinators").without_leader(),
        "Cluster/RemoveMember" => change(Admin, "remove coordinator", "remove coordinators"),
        "Cluster/TransferLeadership" => change(Admin, "transfer leadership", "change the leader"),
        "Cluster/CreateMemberToken" => change(Admin, "create coordinator token", "create tokens"),
        "Cluster/Join" => allow(Open::All, "join"),
        "Peers/Link" | "Peers/SnapshotOffset" | "Peers/PutSnapshot" | "Peers/Announce" => MEMBERS,

        "Storage/Scrub" => change(Admin, "scrub", "scrub files"),
        "DiskUse/Get" => read("see stored bytes"),
        "Replication/Hold" | "Replication/Find" | "Replication/Missing" => MEMBERS,
        "Replication/Read" | "Replication/ReadOutboard" => MEMBERS,
        "Replication/Release" | "Replication/Sweep" | "Replication/ScrubMember" => MEMBERS,
        "Replication/WatchFiles" | "Replication/ReadFiles" | "Replication/MergeFile" => MEMBERS,

        "LoopJobs/Get" => READ_JOB,
        "LoopJobs/Finish" => STOP,
        "LoopJobs/NameCheckpoint" => {
            change(Submitter, "save checkpoint", "save checkpoints").named()
        }
        "LoopJobs/ExpireCheckpoint" => {
            change(Submitter, "set expiry", "change checkpoints").named()
        }
        "LoopJobs/DeleteCheckpoint" => {
            change(Submitter, "delete checkpoint", "delete checkpoints").named()
        }

        "SweepControl/Adjust" => Rule { is_named: false, ..CHANGE_SWEEP },
        "SweepSpecs/Get" => allow(Open::Users(Submitter), "read the recipes of sweeps"),
        "GroupStops/StopSweep" => STOP_SWEEP,
        "GroupStops/StopPipeline" => STOP_PIPELINE,

        "Autoscalers/Announce" => change(Submitter, "announce GPUs", "announce GPUs"),
        "Demands/Get" => read("see the demand"),
        "Speeds/Get" => read("see the speeds of GPUs"),
        "Corrections/Get" => read("see the corrections of estimates"),

        "Hub/Check" | "Hub/Fetch" => allow(Open::Users(Submitter), "fetch models"),

        "Fleet/ListJobs" | "Fleet/Queue" | "Fleet/GetJobs" | "JobViews/ListJobs"
        | "JobViews/Queue" | "JobViews/GetJobs" => read("list jobs"),
        "Fleet/WatchJobs" | "JobViews/WatchJobs" => read("watch jobs"),
        "Fleet/Compare" => read("compare jobs"),
        "Fleet/Plan" => read("plan jobs"),
        "Fleet/Explain" => read("explain jobs").named(),
        "Fleet/GetJob" | "Fleet/Watch" | "Fleet/Metrics" | "Fleet/Logs" => READ_JOB,
        "Fleet/GetSamples" | "Fleet/GetJobSpec" | "JobViews/GetJob" | "JobViews/Watch" => READ_JOB,
        "Fleet/ListAgents" => read("list agents"),
        "Fleet/History" => read("read the history"),
        "Fleet/ListSweeps" | "Fleet/GetSweep" => read("see sweeps"),
        "Fleet/ListPipelines" | "Fleet/GetPipeline" => read("see pipelines"),
        "FleetViews/Overview" | "FleetViews/LastJob" => read("list jobs"),
        "FleetViews/ListAgents" => read("list agents"),
        "FleetViews/ListSweeps" | "FleetViews/ListWholeSweeps" => read("see sweeps"),
        "FleetViews/GetSweep" => read("see sweeps"),
        "FleetViews/ListPipelines" | "FleetViews/GetPipeline" => read("see pipelines"),
        "FleetViews/FindName" => read("see sweeps and pipelines"),
        "Fleet/Submit" => SUBMIT,
        "Fleet/Cancel" => CANCEL,
        "Fleet/StopJob" => STOP,
        "Fleet/ResumeJob" => RESUME,
        "Fleet/SetPriority" => change(Submitter, "set priority", "change priorities").named(),
        "Fleet/Share" => change(Viewer, "share job", "share jobs").named(),
        "Fleet/StartSweep" => change(Submitter, "start sweep", "submit jobs"),
        "Fleet/ChangeSweep" => CHANGE_SWEEP,
        "Fleet/StartPipeline" => change(Submitter, "start pipeline", "submit jobs"),
        "Fleet/CancelPipeline" => change(Submitter, "cancel pipeline", "cancel pipelines").named(),
        "Fleet/RemoveJobs" => change(Submitter, "remove jobs", "remove jobs"),
        "Fleet/RemoveFiles" => change(Submitter, "remove files", "remove files"),
        "Fleet/Drain" => change(Admin, "drain agent", "drain agents").named(),
        // The handler lets an agent pause only itself.
        "Fleet/Pause" => {
            Rule { open: Open::AgentsAnd(Admin), ..change(Admin, "pause agent", "pause agents") }
                .named()
        }
        "Fleet/ForgetAgent" => change(Admin, "remove agent", "remove agents").named(),
        "Fleet/CollectGarbage" => change(Admin, "collect garbage", "remove files"),
        _ => return None,
    })
}
