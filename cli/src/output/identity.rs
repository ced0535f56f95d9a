//! The user of this program, as the coordinator knows it.

use std::path::PathBuf;

use fleetune_shared::{Limits, LimitsView, Role};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::{Colour, Section, Show, Style, limits, sanitize_line, to_json};

/// Result of `fleetune whoami`.
pub(crate) struct Identity {
    /// Empty without a login and without a name in the environment.
    pub(crate) user: String,
    pub(crate) role: Role,
    pub(crate) coordinator: String,
    pub(crate) credential: CredentialSource,
    pub(crate) limits: LimitsView,
}

/// Place of the user's token.
pub(crate) enum CredentialSource {
    /// The coordinator on loopback knows the caller's account.
    None,
    Environment,
    /// File that `fleetune login` wrote.
    Login(PathBuf),
    /// File that the coordinator wrote for its admin.
    Coordinator(PathBuf),
}

impl CredentialSource {
    fn text(&self) -> String {
        match self {
            Self::None => "none; the coordinator on this machine trusts your account".into(),
            Self::Environment => "the environment variable FLEETUNE_TOKEN".into(),
            Self::Login(path) => format!("{}, from `fleetune login`", path.display()),
            Self::Coordinator(path) => format!("{}, the coordinator's own login", path.display()),
        }
    }

    fn json(&self) -> CredentialJson {
        let (source, path) = match self {
            Self::None => ("none", None),
            Self::Environment => ("environment", None),
            Self::Login(path) => ("login", Some(path)),
            Self::Coordinator(path) => ("coordinator", Some(path)),
        };
        CredentialJson { source, path: path.map(|path| path.display().to_string()) }
    }
}

impl Identity {
    /// Returns the limits in force and the GPUs in use.
    fn own(&self) -> (Limits, u32) {
        (self.limits.in_force(&self.user), self.limits.of(&self.user).gpus_in_use)
    }
}

impl Show for Identity {
    fn table(&self, style: Style) -> String {
        let unchecked = match self.credential {
            CredentialSource::None if !self.user.is_empty() => {
                ", from the environment; not checked"
            }
            _ => "",
        };
        let mut lines = vec![
            ("user", limits::user_label(&self.user) + unchecked),
            ("role", self.role.to_string()),
            ("coordinator", self.coordinator.clone()),
            ("credential", self.credential.text()),
        ];
        let (own, gpus) = self.own();
        let values = limits::values(own).map(|value| limits::text(&value));
        lines.extend(["max priority", "max GPUs", "max hours"].into_iter().zip(values));
        lines.push(("GPUs in use", gpus.to_string()));
        let line = |(name, text): &(&str, String)| {
            format!(
                "{} {}",
                style.paint(Colour::Quiet, &format!("{name:<13}")),
                sanitize_line(text)
            )
        };
        lines.iter().map(line).collect::<Vec<_>>().join("\n")
    }

    fn json(&self) -> Value {
        let (own, gpus_in_use) = self.own();
        to_json(&IdentityJson {
            user: &self.user,
            role: self.role,
            coordinator: &self.coordinator,
            credential: self.credential.json(),
            limits: limits::json(own),
            gpus_in_use,
        })
    }

    fn quiet(&self) -> String {
        sanitize_line(&self.user)
    }
}

pub(crate) const IDENTITY: Section = Section::of::<IdentityJson<'_>>("## Logins and tokens");

/// `whoami` prints one object, and `login` its first three keys.
#[derive(Serialize, JsonSchema)]
struct IdentityJson<'a> {
    /// `user`, `role`, `coordinator`: Who you are, and where.
    user: &'a str,
    #[schemars(with = "Value")]
    role: Role,
    coordinator: &'a str,
    credential: CredentialJson,
    /// `limits`, `gpus_in_use`: [Your limits](#limits-and-usage), and the GPUs that you have now.
    limits: Value,
    gpus_in_use: u32,
}

#[derive(Serialize, JsonSchema)]
struct CredentialJson {
    /// `source`, `path`: Where your token comes from (`none`, `environment`, `login` or
    /// `coordinator`), and its file.
    source: &'static str,
    path: Option<String>,
}
