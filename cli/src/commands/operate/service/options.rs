//! Options of the command that a service runs.

use clap::{CommandFactory, FromArgMatches, Parser, ValueEnum};
use fleetune_shared::AgentName;

use super::syntax;
use crate::Failure;
use crate::commands::operate::agent::Agent;
use crate::commands::operate::allowed_rewards::AllowedRewardArgs;
use crate::commands::operate::coordinator::Coordinator;
use crate::commands::operate::up::Up;

/// Options with secrets, each with the variable that replaces it. Every user can read unit files
/// and command lines.
const SECRET_OPTIONS: [(&str, &str); 3] = [
    ("--token", "FLEETUNE_JOIN_TOKEN"),
    ("--notify", "FLEETUNE_NOTIFY"),
    ("--hub", "FLEETUNE_HUB"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// The coordinator
    Coordinator,
    /// An agent
    Agent,
    /// Both, as a fleet of one machine; needs --user
    Up,
}

impl Part {
    /// Returns the name of the command.
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Coordinator => "coordinator",
            Self::Agent => "agent",
            Self::Up => "up",
        }
    }

    /// Returns the name of the unit, without `.service`.
    pub(super) fn unit_name(self, agent: Option<&AgentName>) -> String {
        match agent.filter(|_| self == Self::Agent) {
            Some(agent) => format!("fleetune-agent-{agent}"),
            None => format!("fleetune-{}", self.word()),
        }
    }
}

/// Parsed options of a service.
#[derive(Debug, Parser)]
#[command(name = "fleetune service install", no_binary_name = true)]
pub(super) enum Options {
    Coordinator(Box<Coordinator>),
    Agent(Box<Agent>),
    Up(Box<Up>),
}

impl Options {
    /// Parses and checks the options that follow the name of a part.
    pub(super) fn of_service(part: Part, options: &[String]) -> Result<Self, Failure> {
        let usage = |error: clap::Error| {
            Failure::usage(error.to_string().trim().trim_start_matches("error: "))
        };
        let words = std::iter::once(part.word()).chain(options.iter().map(String::as_str));
        let matches = Self::command().try_get_matches_from(words).map_err(usage)?;
        if let Some(name) = matches.subcommand().and_then(|(_, part)| part.subcommand_name()) {
            return Err(Failure::usage(&format!("expected options, not the subcommand `{name}`")));
        }
        let parsed = Self::from_arg_matches(&matches).map_err(usage)?;
        let coordinator = match &parsed {
            Self::Coordinator(coordinator) => &coordinator.args,
            Self::Up(up) => &up.coordinator,
            Self::Agent(_) => return Ok(parsed),
        };
        coordinator.tls()?;
        coordinator.join()?;
        Ok(parsed)
    }

    pub(super) fn agent_name(&self) -> Option<&AgentName> {
        match self {
            Self::Agent(agent) => agent.gpu.name.as_ref(),
            Self::Coordinator(_) | Self::Up(_) => None,
        }
    }

    /// Returns `None` for a service without an agent.
    pub(super) fn allowed_rewards(&self) -> Option<&AllowedRewardArgs> {
        match self {
            Self::Agent(agent) => Some(&agent.gpu.rewards),
            Self::Up(up) => Some(&up.gpu.rewards),
            Self::Coordinator(_) => None,
        }
    }
}

/// Removes each use of an option that has a value, and returns the values.
pub(super) fn take_values(options: &mut Vec<String>, name: &str) -> Vec<String> {
    let mut values = Vec::new();
    let mut words = std::mem::take(options).into_iter().peekable();
    while let Some(word) = words.next() {
        match word.strip_prefix(name) {
            Some("") if words.peek().is_some() => values.extend(words.next()),
            Some(rest) if rest.starts_with('=') => values.push(rest[1..].to_owned()),
            _ => options.push(word),
        }
    }
    values
}

/// Removes the options with secrets, and returns them as an `EnvironmentFile` of systemd.
pub(super) fn take_secrets(options: &mut Vec<String>) -> String {
    let assignment = |(option, variable): (&str, &str)| {
        let values = take_values(options, option).join("\n");
        (!values.is_empty()).then(|| syntax::assignment(variable, &values))
    };
    SECRET_OPTIONS.into_iter().filter_map(assignment).collect()
}
