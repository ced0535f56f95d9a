//! `fleetune service`: coordinator and agents as systemd services of the machine or of one user.
//!
//! ```text
//!   options ─▶ unit (name, command, secrets) ─▶ text of the unit file ─▶ files ─▶ systemctl
//! ```

mod confinement;
mod files;
mod install;
mod options;
mod scope;
mod syntax;
mod text;
mod unit;

#[cfg(test)]
mod tests;

use std::fs;

use clap::Subcommand;
use fleetune_shared::AgentName;
use fleetune_system::machine::require_linux;
use schemars::JsonSchema;
use serde::Serialize;

use crate::Failure;
use crate::context::Context;
use crate::output::to_json;
use install::Install;
use options::Part;
use scope::{Scope, ScopeArg};

/// Run a coordinator or an agent as a service that starts with the machine.
///
/// The services are units of systemd. With --user, they need no root.
#[derive(Debug, Subcommand)]
pub(crate) enum Service {
    Install(Install),
    /// Stop and remove a service; its data stays
    Uninstall {
        /// The service
        part: Part,
        /// Name of the agent, if it was installed with --name
        #[arg(long)]
        name: Option<AgentName>,
        #[command(flatten)]
        scope: ScopeArg,
    },
    /// Show the state of all services of Fleetune
    Status(ScopeArg),
    /// Print the log of all services of Fleetune
    Logs {
        /// Print new lines as they come
        #[arg(long, short)]
        follow: bool,
        #[command(flatten)]
        scope: ScopeArg,
    },
}

/// Pattern that matches the names of all units.
const ALL_UNITS: &str = "fleetune-*";

impl Service {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        require_linux("a service", "systemd").map_err(|error| {
            Failure::new("machine", error.to_string()).hint("run `fleetune up` in a terminal")
        })?;
        match self {
            Self::Install(install) => install.run(context),
            Self::Uninstall { part, name, scope } => {
                uninstall(&scope.scope()?, &part.unit_name(name.as_ref()), context)
            }
            Self::Status(scope) => scope.scope()?.systemctl(&["status", "--no-pager", ALL_UNITS]),
            Self::Logs { follow, scope } => scope.scope()?.print_log(ALL_UNITS, follow),
        }
    }
}

fn uninstall(scope: &Scope, name: &str, context: &Context) -> Result<(), Failure> {
    let path = scope.unit_path(name);
    let refused = |error| files::refused(&path, &error);
    if !path.try_exists().map_err(refused)? {
        let hint = "`fleetune service status` lists the machine's services, and with --user yours";
        return Err(Failure::new("not_found", format!("there is no service {name}")).hint(hint));
    }
    scope.systemctl(&["disable", "--now", name])?;
    fs::remove_file(&path).map_err(refused)?;
    files::store_secrets(&scope.secret_path(name), "")?;
    scope.systemctl(&["daemon-reload"])?;
    let place = if *scope == Scope::System { " in /var/lib/fleetune" } else { "" };
    let json = to_json(&ServiceJson::Removed { removed: name });
    context.output.done(&format!("removed {name}; its data stays{place}"), json)
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum ServiceJson<'a> {
    /// `service`, `path`, `unit`: From `service install`, also with `--dry-run`, the service's
    /// name, its file and the file's text.
    Installed { service: &'a str, path: &'a str, unit: &'a str },
    /// `removed`: From `service uninstall`, the service's name.
    Removed { removed: &'a str },
}
