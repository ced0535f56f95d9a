//! Result of one check.

use schemars::JsonSchema;
use serde::Serialize;

use crate::Failure;

/// Subject of a finding, in the order of the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum Check {
    Program,
    Driver,
    Sandbox,
    Coordinators,
    Login,
    Certificates,
    Versions,
    Agents,
    Disks,
    Clocks,
    Copies,
    Backup,
}

/// Outcome of a check, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum Status {
    Ok,
    /// The check could not be made.
    Unchecked,
    /// Work goes on, with a risk or with less capacity.
    Warning,
    /// This machine or a coordinator cannot do its work.
    Error,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(super) struct Finding {
    /// What [was checked](cli.md#fleetune-doctor), such as `driver` or `disks`. A check can have
    /// several findings.
    pub(super) check: Check,
    /// `ok`, `unchecked`, `warning` or `error`.
    pub(super) status: Status,
    /// `message`, `remedy`: What was found, and what to do about it.
    pub(super) message: String,
    pub(super) remedy: Option<String>,
}

impl Check {
    pub(super) fn ok(self, message: impl Into<String>) -> Finding {
        Finding { check: self, status: Status::Ok, message: message.into(), remedy: None }
    }

    pub(super) fn found(self, status: Status, message: impl Into<String>, remedy: &str) -> Finding {
        Finding { status, remedy: Some(remedy.into()), ..self.ok(message) }
    }

    /// Reports an error with its own hint, or else with `remedy`.
    pub(super) fn failed(self, status: Status, failure: &Failure, remedy: &str) -> Finding {
        match failure {
            Failure::Error(it) => {
                self.found(status, &it.message, it.hint.as_deref().unwrap_or(remedy))
            }
            _ => self.found(status, "the check was interrupted", remedy),
        }
    }

    /// Reports a check that the subject of another finding prevents.
    pub(super) fn blocked(self, why: &str) -> Finding {
        Finding { status: Status::Unchecked, ..self.ok(why) }
    }
}

impl Finding {
    /// Names the machine or the folder that the message is about.
    pub(super) fn about(self, subject: impl std::fmt::Display) -> Self {
        Self { message: format!("{subject}: {}", self.message), ..self }
    }
}

/// Joins the findings about this machine and the fleet. A disk here may be a coordinator's, which has
/// its own threshold, so none is called good while a coordinator lacks space.
pub(super) fn merged(mut machine: Vec<Finding>, fleet: Vec<Finding>) -> Vec<Finding> {
    if fleet.iter().any(|it| it.check == Check::Disks && it.status >= Status::Warning) {
        machine.retain(|it| it.check != Check::Disks || it.status != Status::Ok);
    }
    machine.extend(fleet);
    machine
}
