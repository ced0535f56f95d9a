//! Requests and replies that only the routes use. The others are types of `shared`.
//!
//! The first field of a request is its subject, if its rule [is named](super::rule::Rule::is_named).

use fleetune_shared::registry::ModelName;
use fleetune_shared::view::{Explanation, JobSummary, JobView};
use fleetune_shared::{
    AgentName, AnnotatedSubmission, AnnotationChange, Attempt, BlobHash, JobId, JobSelection,
    JobSpec, RequestId, Role, Samples, SavedPath, ScriptEnd, StepMetrics, SweepChange, UserName,
    Weights,
};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::health::FleetHealth;

/// JSON of a type of the scheduler, which this crate does not know.
pub type Document = Box<RawValue>;

/// New work. A retry with the same id gets the first reply.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WorkRequest<T> {
    pub request_id: RequestId,
    pub work: T,
}

pub type SubmitRequest = WorkRequest<AnnotatedSubmission>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SubmitReply {
    /// One for each job, in the order of the request.
    pub outcomes: Vec<Outcome>,
    /// Name that a sweep or pipeline has got; empty for jobs.
    pub group: String,
}

/// Outcome of one submitted job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The job was accepted.
    Accepted(JobId),
    /// The job fits no GPU, for the given reasons.
    Refused(Box<Explanation>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ResumeRequest {
    /// Job whose checkpoint is used.
    pub job: JobId,
    pub request_id: RequestId,
    /// `None` for the recipe and inputs of that job.
    pub spec: Option<Box<JobSpec>>,
    /// Priority without `spec`; `None` for that job's.
    pub priority: Option<i32>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JobBatch {
    pub jobs: Vec<JobView>,
    /// Requested jobs that did not fit into this reply.
    pub remaining: Vec<JobId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CompareRequest {
    /// Numbers of jobs.
    pub jobs: Vec<u64>,
    /// Sweeps whose trials are compared too.
    pub sweeps: Vec<String>,
    /// Metric that ranks the jobs; `None` for that of their recipes.
    pub metric: Option<String>,
    /// Column that orders the jobs; `None` for the ranking metric.
    pub sort: Option<String>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct WatchRequest {
    pub job: JobId,
    /// Whether log lines and sample answers are sent too.
    pub logs: bool,
}

/// Event of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobEvent {
    /// Current state of the job.
    Job(Box<JobView>),
    /// Metrics of a completed step. Each step is reported once and in order.
    Metrics(StepMetrics),
    /// New log line.
    Log(LogLine),
    /// Latest sample answers, sent with the log. A slow reader misses some generations.
    Samples(Samples),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JobsChanged {
    pub jobs: Vec<JobSummary>,
    /// Jobs that do not exist, or not any more.
    pub removed: Vec<JobId>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LogsRequest {
    pub job: JobId,
    /// Whether new lines are sent until the job has ended.
    pub follow: bool,
}

/// Log line of a trainer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    /// Attempt that wrote the line.
    pub attempt: Attempt,
    /// Time in milliseconds since the Unix epoch.
    pub at_ms: u64,
    pub text: String,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct StopRequest {
    pub job: JobId,
    /// `None` for the best weights if the checkpoint has any, and else the latest.
    pub keep: Option<Weights>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct PriorityRequest {
    pub job: JobId,
    pub priority: i32,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShareRequest {
    pub job: JobId,
    pub user: UserName,
    /// Whether the access of the user ends.
    pub undo: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TransferModelRequest {
    pub name: ModelName,
    /// The new owner.
    pub owner: UserName,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AnnotateRequest {
    pub job: JobId,
    pub change: AnnotationChange,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RemoveRequest {
    pub selection: JobSelection,
    /// Whether the reply only says what would be removed.
    pub dry_run: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChangeSweepRequest {
    pub sweep: String,
    pub change: SweepChange,
}

/// Start or end of a drain or a pause.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AgentSwitch {
    pub agent: AgentName,
    pub is_on: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct FinishLoopRequest {
    pub job: JobId,
    pub end: ScriptEnd,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NameCheckpointRequest {
    pub path: SavedPath,
    /// Last command that the stored checkpoint must include.
    pub sequence: u64,
    /// `None` if it never expires.
    pub ttl_seconds: Option<u64>,
    /// Whether it may take the name from other weights.
    pub overwrite: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExpireCheckpointRequest {
    pub path: SavedPath,
    /// Time from now; `None` if it never expires.
    pub ttl_seconds: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NewUser {
    /// An existing user gets a new role and token.
    pub name: UserName,
    pub role: Role,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct JoinTokenRequest {
    /// 0 for 15 minutes.
    pub valid_ms: u64,
    /// Number of agents that can join with the token; 0 for 1.
    pub uses: u32,
}

/// It has no `Debug`, because the token is a secret.
#[derive(Serialize, Deserialize)]
pub struct TokenReply {
    pub token: String,
    /// 0 for a token that does not expire.
    pub valid_ms: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct MemberTokenRequest {
    /// 0 for 15 minutes.
    pub valid_ms: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MembersReply {
    pub fleet: FleetHealth,
    /// [`FleetHealth::clock_ms`], which the JSON of `fleet` lacks.
    pub clock_ms: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Revocation {
    User(UserName),
    Agent(AgentName),
}

/// Users and admitted agents of a fleet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identities {
    pub users: Vec<(UserName, Role)>,
    pub agents: Vec<AgentName>,
}

/// Backup that a client has stored in full.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CompleteBackup {
    pub cluster: String,
    /// Time of its state.
    pub taken_ms: u64,
}

/// A fleet's knowledge of its last complete backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LastBackup {
    /// None was recorded since the fleet was founded, upgraded, restored or recovered.
    Never,
    /// The backup has the state of this time, by the leader's clock.
    At { taken_ms: u64 },
}

/// Progress of the scrub of one coordinator. Its last message has `done`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubProgress {
    pub member: u64,
    pub address: String,
    pub blobs: u64,
    pub bytes: u64,
    pub bytes_verified: u64,
    /// Blobs that did not match their hash.
    pub damaged: u64,
    pub done: bool,
    /// Needed blobs that the coordinator lacks after the repair.
    pub missing: u64,
    /// The first jobs that need a missing blob.
    pub jobs_affected: Vec<u64>,
    /// Reason why some blobs were not verified.
    pub problem: Option<String>,
}

/// File of a model on the one hub that the coordinator's admin has configured. A request has neither
/// an address nor a token.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HubRequest {
    /// ORG/NAME of a model.
    pub repository: String,
    /// 40 hexadecimal digits.
    pub commit: String,
    /// Path in the repository.
    pub file: String,
    pub bytes: u64,
    /// Hash that the hub lists, in hexadecimal digits: SHA-256, or git's SHA-1 for a small file.
    pub digest: String,
    /// Id of the upload that the file belongs to; empty for none.
    pub upload: String,
}

/// State of a file of the hub on the coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HubFileState {
    /// The coordinator has no hub.
    NoHub,
    /// The coordinator's hub does not give it the file, for this reason.
    Refused(String),
    /// The file is on its way, or can be downloaded.
    Coming {
        bytes_done: u64,
    },
    Stored(BlobHash),
}
