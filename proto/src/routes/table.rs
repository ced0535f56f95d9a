//! The table of the clients' routes.

use std::collections::BTreeSet;

use fleetune_shared::Role::{Admin, Submitter, Viewer};
use fleetune_shared::agent_history::{AgentHistoryQuery, MachineHistory};
use fleetune_shared::booking::{BookingId, BookingRequest, BookingView};
use fleetune_shared::demand::{Announcement, Demand, GpuKind};
use fleetune_shared::group_stop::GroupStopRequest;
use fleetune_shared::overview::Overview;
use fleetune_shared::registry::{
    AliasRequest, ModelLine, ModelName, ModelView, PromoteRequest, Promotion, RegisterReply,
    RegisterRequest, RemoveModelReply, RemoveModelRequest, VersionDetails, VersionQuery,
};
use fleetune_shared::stored_bytes::StoredBytes;
use fleetune_shared::sweep_control::{AdjustmentReply, AdjustmentRequest};
use fleetune_shared::sweep_view::SweepSummary;
use fleetune_shared::trial_tests::{PipelineReply, PipelineRequest};
use fleetune_shared::view::{
    AgentView, Explanation, HistoryView, JobFilter, JobPage, JobSummary, JobView,
};
use fleetune_shared::view_query::{
    FoundName, GroupFilter, GroupPage, LastQuery, NameQuery, PipelineQuery, SweepQuery,
};
use fleetune_shared::{
    AgentName, AnnotatedSubmission, DryRun, JobId, JobSpec, LimitsChange, LimitsView, LoopView,
    PipelineSpec, PipelineView, Removal, Role, Samples, SavedPath, SweepSpec, SweepView,
    UsageFilter, UsageReport,
};

use super::messages::{
    AgentSwitch, AnnotateRequest, ChangeSweepRequest, CompareRequest, CompleteBackup, Document,
    ExpireCheckpointRequest, FinishLoopRequest, HubFileState, HubRequest, Identities, JobBatch,
    JobEvent, JobsChanged, JoinTokenRequest, LastBackup, LogLine, LogsRequest, MemberTokenRequest,
    MembersReply, NameCheckpointRequest, NewUser, Outcome, PriorityRequest, RemoveRequest,
    ResumeRequest, Revocation, ScrubProgress, ShareRequest, StopRequest, SubmitReply,
    SubmitRequest, TokenReply, TransferModelRequest, WatchRequest, WorkRequest,
};
use super::route::{Replies, Route};
use super::rule::{self, Open, Rule, allow, change, read};
use crate::members::MemberId;

/// Declares routes, each as `NAME = "Service/Method": Request => Reply, rule;`.
macro_rules! routes {
    ($($name:ident = $method:literal: $request:ty => $reply:ty, $rule:expr;)*) => {
        $(pub const $name: Route<$request, $reply> = Route::new(concat!("/fleetune.v1.", $method));)*

        /// Method and rule of every route.
        pub static RULES: &[(&str, Rule)] = &[$(($method, $rule.with_json())),*];
    };
}

const CHECK: Rule = allow(Open::Users(Submitter), "check submissions");
const READ_JOBS: Rule = read("list jobs");
const READ_SWEEPS: Rule = read("see sweeps");
const READ_PIPELINES: Rule = read("see pipelines");
const FETCH: Rule = allow(Open::Users(Submitter), "fetch models");
const READ_BOOKINGS: Rule = read("see bookings");

routes! {
    CHECK_WORK = "Admission/Check": AnnotatedSubmission => DryRun, CHECK;
    SUBMIT_WORK = "Admission/Submit": SubmitRequest => SubmitReply, rule::SUBMIT;

    PLAN_JOB = "Jobs/Plan": JobSpec => Explanation, read("plan jobs");
    RESUME_JOB = "Jobs/Resume": ResumeRequest => Outcome, rule::RESUME;
    LIST_JOBS = "Jobs/List": JobFilter => JobPage, READ_JOBS;
    LIST_QUEUE = "Jobs/Queue": u32 => JobPage, READ_JOBS;
    GET_JOB = "Jobs/Get": JobId => JobView, rule::READ_JOB;
    GET_JOBS = "Jobs/GetMany": Vec<JobId> => JobBatch, READ_JOBS;
    GET_LAST_JOB = "Jobs/Last": LastQuery => Option<JobSummary>, READ_JOBS;
    GET_JOB_SPEC = "Jobs/GetSpec": JobId => JobSpec, rule::READ_JOB;
    GET_SAMPLES = "Jobs/GetSamples": JobId => Option<Samples>, rule::READ_JOB;
    EXPLAIN_JOB = "Jobs/Explain": JobId => Explanation, read("explain jobs").named();
    COMPARE_JOBS = "Jobs/Compare": CompareRequest => Document, read("compare jobs");
    WATCH_JOB = "Jobs/Watch": WatchRequest => Replies<JobEvent>, rule::READ_JOB;
    WATCH_JOBS = "Jobs/WatchMany": BTreeSet<JobId> => Replies<JobsChanged>, read("watch jobs");
    READ_LOG = "Jobs/Logs": LogsRequest => Replies<LogLine>, rule::READ_JOB;
    CANCEL_JOB = "Jobs/Cancel": JobId => JobView, rule::CANCEL;
    STOP_JOB = "Jobs/Stop": StopRequest => JobView, rule::STOP;
    ANNOTATE_JOB = "Jobs/Annotate": AnnotateRequest => JobView, rule::ANNOTATE;
    SET_PRIORITY = "Jobs/SetPriority": PriorityRequest => JobView,
        change(Submitter, "set priority", "change priorities").named();
    SHARE_JOB = "Jobs/Share": ShareRequest => JobView,
        change(Viewer, "share job", "share jobs").named();
    REMOVE_JOBS = "Jobs/Remove": RemoveRequest => Removal,
        change(Submitter, "remove jobs", "remove jobs");
    REMOVE_FILES = "Jobs/RemoveFiles": RemoveRequest => Removal,
        change(Submitter, "remove files", "remove files");

    GET_LOOP = "LoopJobs/Get": JobId => LoopView, rule::READ_JOB;
    FINISH_LOOP = "LoopJobs/Finish": FinishLoopRequest => LoopView, rule::STOP;
    NAME_CHECKPOINT = "LoopJobs/NameCheckpoint": NameCheckpointRequest => LoopView,
        change(Submitter, "save checkpoint", "save checkpoints").named();
    EXPIRE_CHECKPOINT = "LoopJobs/ExpireCheckpoint": ExpireCheckpointRequest => LoopView,
        change(Submitter, "set expiry", "change checkpoints").named();
    DELETE_CHECKPOINT = "LoopJobs/DeleteCheckpoint": SavedPath => LoopView,
        change(Submitter, "delete checkpoint", "delete checkpoints").named();

    START_SWEEP = "Sweeps/Start": WorkRequest<SweepSpec> => String,
        change(Submitter, "start sweep", "submit jobs");
    LIST_SWEEPS = "Sweeps/List": GroupFilter => GroupPage<SweepSummary>, READ_SWEEPS;
    LIST_WHOLE_SWEEPS = "Sweeps/ListWhole": GroupFilter => GroupPage<SweepView>, READ_SWEEPS;
    GET_SWEEP = "Sweeps/Get": SweepQuery => SweepView, READ_SWEEPS;
    GET_SWEEP_SPEC = "Sweeps/GetSpec": String => SweepSpec,
        allow(Open::Users(Submitter), "read the recipes of sweeps");
    CHANGE_SWEEP = "Sweeps/Change": ChangeSweepRequest => SweepView, rule::CHANGE_SWEEP;
    ADJUST_SWEEP = "Sweeps/Adjust": AdjustmentRequest => AdjustmentReply, rule::CHANGE_SWEEP;
    STOP_SWEEP = "Sweeps/Stop": GroupStopRequest => (), rule::STOP_SWEEP;

    CHECK_PIPELINE = "Pipelines/Check": PipelineRequest => DryRun, CHECK;
    SUBMIT_PIPELINE = "Pipelines/Submit": PipelineRequest => PipelineReply, rule::SUBMIT;
    START_PIPELINE = "Pipelines/Start": WorkRequest<PipelineSpec> => String,
        change(Submitter, "start pipeline", "submit jobs");
    LIST_PIPELINES = "Pipelines/List": GroupFilter => GroupPage<PipelineView>, READ_PIPELINES;
    GET_PIPELINE = "Pipelines/Get": PipelineQuery => PipelineView, READ_PIPELINES;
    CANCEL_PIPELINE = "Pipelines/Cancel": String => PipelineView,
        change(Submitter, "cancel pipeline", "cancel pipelines").named();
    STOP_PIPELINE = "Pipelines/Stop": GroupStopRequest => (), rule::STOP_PIPELINE;

    FIND_NAME = "Groups/FindName": NameQuery => Option<FoundName>, read("see sweeps and pipelines");
    GET_OVERVIEW = "Overview/Get": () => Overview, READ_JOBS;

    LIST_AGENTS = "FleetAgents/List": () => Vec<AgentView>, read("list agents");
    DRAIN_AGENT = "FleetAgents/Drain": AgentSwitch => AgentView,
        change(Admin, "drain agent", "drain agents").named();
    PAUSE_AGENT = "FleetAgents/Pause": AgentSwitch => AgentView, rule::PAUSE;
    FORGET_AGENT = "FleetAgents/Forget": AgentName => (),
        change(Admin, "remove agent", "remove agents").named();
    GET_AGENT_HISTORIES = "AgentHistories/Get": AgentHistoryQuery => Vec<MachineHistory>,
        read("see the history of agents");

    GET_HISTORY = "Estimates/History": () => HistoryView, read("read the history");
    GET_CORRECTIONS = "Corrections/Get": () => Document, read("see the corrections of estimates");
    GET_SPEEDS = "Speeds/Get": () => Document, read("see the speeds of GPUs");
    GET_DEMAND = "Demands/Get": GpuKind => Demand, read("see the demand");
    ANNOUNCE_GPUS = "Autoscalers/Announce": Announcement => (),
        change(Submitter, "announce GPUs", "announce GPUs");

    GET_DISK_USE = "DiskUse/Get": () => StoredBytes, read("see stored bytes");
    COLLECT_GARBAGE = "DiskUse/CollectGarbage": () => u64,
        change(Admin, "collect garbage", "remove files");

    SCRUB = "Storage/Scrub": () => Replies<ScrubProgress>, change(Admin, "scrub", "scrub files");

    RECORD_BACKUP = "BackupTimes/Record": CompleteBackup => (),
        allow(Open::Users(Admin), "record backups");
    GET_LAST_BACKUP = "BackupTimes/Latest": () => LastBackup,
        read("see the time of the last backup");

    LIST_MEMBERS = "Members/List": () => MembersReply, read("list coordinators").without_leader();
    REMOVE_MEMBER = "Members/Remove": MemberId => (),
        change(Admin, "remove coordinator", "remove coordinators");
    TRANSFER_LEADERSHIP = "Members/TransferLeadership": MemberId => (),
        change(Admin, "transfer leadership", "change the leader");
    CREATE_MEMBER_TOKEN = "Members/CreateToken": MemberTokenRequest => TokenReply,
        change(Admin, "create coordinator token", "create tokens");

    WHO_AM_I = "Logins/WhoAmI": () => (String, Role), read("log in");
    LIST_IDENTITIES = "Logins/List": () => Identities, allow(Open::Users(Admin), "list users");
    CREATE_USER = "Logins/CreateUser": NewUser => TokenReply,
        change(Admin, "create user", "create tokens").named();
    CREATE_JOIN_TOKEN = "Logins/CreateJoinToken": JoinTokenRequest => TokenReply,
        change(Admin, "create join token", "create tokens");
    REVOKE = "Logins/Revoke": Revocation => (), change(Admin, "revoke", "revoke access").named();

    CHECK_HUB = "Hub/Check": HubRequest => HubFileState, FETCH;
    FETCH_FROM_HUB = "Hub/Fetch": HubRequest => HubFileState, FETCH;

    GET_LIMITS = "Accounting/GetLimits": () => LimitsView, read("see limits");
    CHANGE_LIMITS = "Accounting/ChangeLimits": LimitsChange => LimitsView,
        change(Admin, "change limits", "change limits");
    GET_USAGE = "Accounting/GetUsage": UsageFilter => UsageReport, read("see usage");

    BOOK = "Bookings/Book": BookingRequest => BookingView, change(Submitter, "book", "book GPUs");
    LIST_BOOKINGS = "Bookings/List": bool => Vec<BookingView>, READ_BOOKINGS;
    GET_BOOKING = "Bookings/Get": BookingId => BookingView, READ_BOOKINGS;
    END_BOOKING = "Bookings/End": BookingId => BookingView,
        change(Submitter, "end booking", "end bookings");

    REGISTER_MODEL = "Registry/Register": RegisterRequest => RegisterReply, rule::REGISTER;
    LIST_MODELS = "Registry/List": () => Vec<ModelLine>, rule::READ_MODELS;
    GET_MODEL = "Registry/Get": ModelName => ModelView, rule::READ_MODELS;
    GET_VERSION = "Registry/GetVersion": VersionQuery => Option<VersionDetails>, rule::READ_MODELS;
    SET_ALIAS = "Registry/SetAlias": AliasRequest => ModelView, rule::SET_ALIAS;
    PROMOTE = "Registry/Promote": PromoteRequest => Promotion, rule::SET_ALIAS;
    TRANSFER_MODEL = "Registry/Transfer": TransferModelRequest => (),
        change(Admin, "transfer model", "transfer models");
    REMOVE_MODEL = "Registry/Remove": RemoveModelRequest => RemoveModelReply,
        change(Submitter, "remove model", "remove models");
}
