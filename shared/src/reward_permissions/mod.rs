//! Programs, hosts and Python files that an agent's owner allows as rewards and tools.
//!
//! The agent offers them, placement matches them with a job's external rewards and tools, and the
//! agent checks again before it starts an attempt.

use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

use fleetune_spec::recipe::settings::user_code::HasUserCode;
use fleetune_spec::secret_words::SecretWords;
use http::Uri;
use http::uri::Authority;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::recipe::reward::{PythonFunction, Target};
use crate::{Input, InputSlot, JobSpec};

/// Last word of a command that stands for any further arguments.
const WILDCARD: &str = "*";

/// Start of the flag that allows a command.
const COMMAND_FLAG: &str = "--allow-reward-command ";

/// Maximum length of a permission as text.
const TEXT_BYTES_MAX: usize = 4096;

/// Ports of `http` and `https`.
const DEFAULT_PORTS: [u16; 2] = [80, 443];

/// Rewards that an agent runs for jobs. The default allows none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RewardPermissions {
    /// Values of `--allow-reward-command`.
    #[schemars(with = "serde_json::Value")]
    pub commands: BTreeSet<AllowedCommand>,
    /// Values of `--allow-reward-host`.
    #[schemars(with = "serde_json::Value")]
    pub hosts: BTreeSet<AllowedHost>,
    /// True if `--allow-reward-python` is given and its sandbox works; otherwise absent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub python: bool,
}

impl RewardPermissions {
    /// Maximum number of commands, and of hosts. Every heartbeat carries them.
    pub const COUNT_MAX: usize = 64;

    /// Returns whether nothing is allowed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty() && self.hosts.is_empty() && !self.python
    }

    /// Returns whether the agent may run this program or call this URL.
    #[must_use]
    pub fn allows(&self, target: &Target) -> bool {
        match target {
            Target::Command(words) => {
                self.commands.iter().any(|command| command.allows(words.expose()))
            }
            Target::Python(_) => self.python,
            Target::Http(url) => AllowedHost::of_url(url.expose())
                .is_some_and(|asked| self.hosts.iter().any(|host| host.allows(&asked))),
        }
    }

    /// Returns the flags that the agent lacks for `targets`, as a shell reads them; `None` if it
    /// allows them all. Other users than the job's owner get them only [`without_commands`].
    #[must_use]
    pub fn missing_flags(&self, targets: &BTreeSet<Target>) -> Option<String> {
        let missing = targets.iter().filter(|target| !self.allows(target));
        let flags = Vec::from_iter(missing.map(flag_for).collect::<BTreeSet<_>>());
        (!flags.is_empty()).then(|| flags.join(" "))
    }
}

/// Returns the command that calls `function`, such as `rewards:length`, through the script that
/// `fleetune reward-script` prints.
pub fn reward_script_command(function: &str) -> [String; 3] {
    ["python3", "reward.py", function].map(str::to_owned)
}

impl JobSpec {
    /// Returns all that an agent's owner must allow for this job.
    #[must_use]
    pub fn reward_targets(&self) -> BTreeSet<Target> {
        let mut targets = self.code_targets();
        // An evaluation has its rewards and tools in a file, which placement cannot read.
        let is_python = |input: &Input| matches!(input.slot(), InputSlot::RewardFile(_));
        if self.kind().has_rewards_in_file() && self.inputs.iter().any(is_python) {
            targets.insert(Target::Python(PythonFunction::default()));
        }
        targets
    }
}

/// Returns the flag that allows `target`.
fn flag_for(target: &Target) -> String {
    match target {
        Target::Command(words) => {
            let command = AllowedCommand(words.expose().clone()).to_string();
            format!("{COMMAND_FLAG}{}", quoted(&command))
        }
        Target::Python(_) => "--allow-reward-python python3".into(),
        // The rest of a URL may hold a secret.
        Target::Http(url) => match AllowedHost::of_url(url.expose()) {
            Some(host) => format!("--allow-reward-host {}", quoted(&host.to_string())),
            None => "--allow-reward-host (but the reward's URL has no valid host)".into(),
        },
    }
}

/// Returns permissions as users see them. A command ends with `...` from its first key on, because an
/// owner who allows a recipe's exact command repeats that recipe's secrets.
#[must_use]
pub fn without_keys(mut permissions: RewardPermissions) -> RewardPermissions {
    let is_file =
        |word: &str| word.starts_with(['/', '.']) || word.ends_with(".py") || word.ends_with(".sh");
    let shown = |AllowedCommand(mut words)| {
        let secrets = SecretWords::of_command(&words, is_file);
        if let Some(first) = words.iter().skip(1).position(|word| secrets.hide(word) != *word) {
            words.splice(first + 1.., ["...".to_owned()]);
        }
        AllowedCommand(words)
    };
    permissions.commands = permissions.commands.into_iter().map(shown).collect();
    permissions
}

/// Returns a text with a placeholder for each command of [`RewardPermissions::missing_flags`] in it.
#[must_use]
pub fn without_commands(text: &str) -> String {
    let (mut public, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once(COMMAND_FLAG) {
        public.extend([before, COMMAND_FLAG, "COMMAND"]);
        rest = &after[end_of_word(after)..];
    }
    public + rest
}

/// Returns the length of the [`quoted`] word with which a text begins.
fn end_of_word(text: &str) -> usize {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let ends = |c: char| {
        is_quoted ^= c == '\'' && !is_escaped;
        is_escaped = c == '\\' && !is_quoted && !is_escaped;
        c.is_whitespace() && !is_quoted
    };
    text.find(ends).unwrap_or(text.len())
}

/// Quotes a word for a shell. Control characters are shown as escapes.
fn quoted(word: &str) -> String {
    let escape =
        |c: char| if c.is_control() { c.escape_default().collect() } else { c.to_string() };
    let word: String = word.chars().map(escape).collect();
    shell_words::quote(&word).into_owned()
}

/// Error of a text that is no permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PermissionError {
    /// The text is too long or has control characters.
    #[error("expected at most {TEXT_BYTES_MAX} bytes, without control characters")]
    Text,
    /// The text has no program or an open quote.
    #[error(
        "expected a program and its arguments, quoted as in a shell, such as \
         \"python3 /opt/rewards/score.py\""
    )]
    Command,
    /// A wildcard is not the last word.
    #[error("`*` can only be the last word, where it allows any further arguments")]
    Wildcard,
    /// The text is no host.
    #[error("expected HOST or HOST:PORT, such as judge.lab:9000 or [::1]:9000; not a URL or a `*`")]
    Host,
}

fn check_text(text: &str) -> Result<(), PermissionError> {
    let is_valid = text.len() <= TEXT_BYTES_MAX && !text.contains(char::is_control);
    is_valid.then_some(()).ok_or(PermissionError::Text)
}

/// Program with its exact arguments. A last word `*` allows any further ones.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AllowedCommand(Vec<String>);

impl AllowedCommand {
    /// Returns the words that a command must have, without the wildcard.
    #[must_use]
    pub fn words(&self) -> &[String] {
        match self.0.split_last() {
            Some((last, words)) if last == WILDCARD => words,
            _ => &self.0,
        }
    }

    fn allows(&self, command: &[String]) -> bool {
        let words = self.words();
        if words.len() < self.0.len() { command.starts_with(words) } else { command == words }
    }
}

impl FromStr for AllowedCommand {
    type Err = PermissionError;

    fn from_str(text: &str) -> Result<Self, PermissionError> {
        check_text(text)?;
        let command = Self(shell_words::split(text).map_err(|_| PermissionError::Command)?);
        if command.words().first().is_none_or(String::is_empty) {
            return Err(PermissionError::Command);
        }
        if command.words().iter().any(|word| word == WILDCARD) {
            return Err(PermissionError::Wildcard);
        }
        // Offers and logs hold this form, which can be longer.
        check_text(&command.to_string())?;
        Ok(command)
    }
}

impl fmt::Display for AllowedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = |word: &String| if word == WILDCARD { word.clone() } else { quoted(word) };
        f.write_str(&self.0.iter().map(word).collect::<Vec<_>>().join(" "))
    }
}

/// Name or address of a host, with one port or else with 80 and 443. Names are compared as
/// written, apart from their case, and are never resolved.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AllowedHost {
    host: String,
    port: Option<u16>,
}

impl AllowedHost {
    /// Returns the host and port to which the HTTP client connects for `url`. The client takes
    /// both from a [`Uri`] too.
    fn of_url(url: &str) -> Option<Self> {
        let uri: Uri = url.parse().ok()?;
        let default = match uri.scheme_str()? {
            "http" => DEFAULT_PORTS[0],
            "https" => DEFAULT_PORTS[1],
            _ => return None,
        };
        let Self { host, port } = Self::of_authority(uri.authority()?)?;
        Some(Self { host, port: port.or(Some(default)) })
    }

    fn of_authority(authority: &Authority) -> Option<Self> {
        let written = authority.host();
        let is_name = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        let host = match written.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(address) => format!("[{}]", address.parse::<Ipv6Addr>().ok()?),
            None if !written.is_empty() && written.chars().all(is_name) => {
                written.to_ascii_lowercase()
            }
            None => return None,
        };
        // The parser takes an invalid port for none.
        let port = match authority.as_str().rsplit('@').next()?.strip_prefix(written)? {
            "" => None,
            rest => Some(rest.strip_prefix(':')?.parse().ok().filter(|port| *port != 0)?),
        };
        Some(Self { host, port })
    }

    fn allows(&self, asked: &Self) -> bool {
        let is_default = asked.port.is_some_and(|port| DEFAULT_PORTS.contains(&port));
        self.host == asked.host && (self.port == asked.port || self.port.is_none() && is_default)
    }
}

impl FromStr for AllowedHost {
    type Err = PermissionError;

    fn from_str(text: &str) -> Result<Self, PermissionError> {
        check_text(text)?;
        let authority = text.parse().ok().filter(|_| !text.contains('@'));
        authority.as_ref().and_then(Self::of_authority).ok_or(PermissionError::Host)
    }
}

impl fmt::Display for AllowedHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.host)?;
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

/// Implements the conversions that serde uses.
macro_rules! stored_as_text {
    ($($name:ty),*) => {$(
        impl TryFrom<String> for $name {
            type Error = PermissionError;

            fn try_from(text: String) -> Result<Self, PermissionError> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.to_string()
            }
        }
    )*};
}

stored_as_text!(AllowedCommand, AllowedHost);

#[cfg(test)]
mod tests;
