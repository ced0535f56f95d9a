//! Rules of routes: who may use each, and what the audit log calls it. The coordinator's gate applies
//! them. The constants are those that several routes share, also over HTTP.

use fleetune_shared::Role::{self, Admin, Submitter, Viewer};

/// Callers that may use a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Open {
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
pub struct Rule {
    pub open: Open,
    /// Name in the audit log.
    pub action: &'static str,
    /// Completes "cannot …" in a refusal.
    pub verb: &'static str,
    /// Whether the audit log also has the requests that are allowed.
    pub changes: bool,
    /// Whether the gRPC request, or its first field, is the number or the name of its subject.
    pub is_named: bool,
    /// Whether the gRPC request is JSON.
    pub is_json: bool,
    /// Whether a member without a leader answers by itself.
    pub needs_no_leader: bool,
}

pub const fn allow(open: Open, action: &'static str) -> Rule {
    Rule {
        open,
        action,
        verb: action,
        changes: false,
        is_named: false,
        is_json: false,
        needs_no_leader: false,
    }
}

pub const fn read(action: &'static str) -> Rule {
    allow(Open::Users(Viewer), action)
}

pub const fn change(role: Role, action: &'static str, verb: &'static str) -> Rule {
    Rule { verb, changes: true, ..allow(Open::Users(role), action) }
}

impl Rule {
    #[must_use]
    pub const fn named(self) -> Self {
        Self { is_named: true, ..self }
    }

    pub(super) const fn with_json(self) -> Self {
        Self { is_json: true, ..self }
    }

    #[must_use]
    pub const fn without_leader(self) -> Self {
        Self { needs_no_leader: true, ..self }
    }
}

pub const SUBMIT: Rule = change(Submitter, "submit", "submit jobs");
pub const CANCEL: Rule = change(Submitter, "cancel", "cancel jobs").named();
pub const STOP: Rule = change(Submitter, "stop", "stop jobs").named();
pub const RESUME: Rule = change(Submitter, "resume", "resume jobs").named();
pub const ANNOTATE: Rule = change(Submitter, "annotate", "change tags and notes").named();
pub const CHANGE_SWEEP: Rule = change(Submitter, "change sweep", "change sweeps").named();
pub const STOP_SWEEP: Rule = change(Submitter, "stop sweep", "stop sweeps");
pub const STOP_PIPELINE: Rule = change(Submitter, "stop pipeline", "stop pipelines");
pub const REGISTER: Rule = change(Submitter, "register model", "register models");
pub const SET_ALIAS: Rule = change(Submitter, "set alias", "move aliases");
pub const READ_MODELS: Rule = read("see models");
pub const READ_JOB: Rule = Rule { verb: "read jobs", ..read("read job").named() };
/// The handler lets an agent pause only itself.
pub const PAUSE: Rule =
    Rule { open: Open::AgentsAnd(Admin), ..change(Admin, "pause agent", "pause agents").named() };
