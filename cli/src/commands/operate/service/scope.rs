//! The instance of systemd that runs a service: the machine's or a user's.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;

use crate::Failure;
use crate::fleet::config_folder;
use crate::output::sanitize_line;

#[derive(Debug, Args)]
pub(crate) struct ScopeArg {
    /// Use your own services, which need no root, instead of the machine's
    #[arg(long)]
    pub(super) user: bool,
}

impl ScopeArg {
    pub(super) fn scope(&self) -> Result<Scope, Failure> {
        if !self.user {
            return Ok(Scope::System);
        }
        let config = config_folder()?;
        let config = std::path::absolute(&config).map_err(|error| Failure::io(&config, &error))?;
        Ok(Scope::User { config })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    System,
    User {
        /// Folder of the user's settings for Fleetune.
        config: PathBuf,
    },
}

impl Scope {
    pub(super) fn unit_path(&self, name: &str) -> PathBuf {
        let folder = match self {
            Self::System => "/etc/systemd/system".into(),
            Self::User { config } => config.with_file_name("systemd/user"),
        };
        folder.join(format!("{name}.service"))
    }

    /// Returns the file for a service's join token and URLs of receivers.
    pub(super) fn secret_path(&self, name: &str) -> PathBuf {
        let folder = match self {
            Self::System => Path::new("/etc/fleetune"),
            Self::User { config } => config,
        };
        folder.join(format!("{name}.env"))
    }

    /// Returns an error unless this instance of systemd runs.
    pub(super) fn require_systemd(&self) -> Result<(), Failure> {
        if *self == Self::System {
            let missing = Failure::new("machine", "this machine does not run systemd")
                .hint("--dry-run prints the unit file");
            return Path::new("/run/systemd/system").exists().then_some(()).ok_or(missing);
        }
        let answer = Command::new("systemctl").args(["--user", "show-environment"]).output();
        let answer = answer.map_err(|error| not_started("systemctl", &error))?;
        if answer.status.success() {
            return Ok(());
        }
        let why = sanitize_line(String::from_utf8_lossy(&answer.stderr).trim());
        Err(Failure::new("machine", format!("systemd does not run for this user: {why}")).hint(
            "log in directly or with ssh, not with su or sudo; --dry-run prints the unit file",
        ))
    }

    pub(super) fn systemctl(&self, args: &[&str]) -> Result<(), Failure> {
        match self {
            Self::System => run("systemctl", args),
            Self::User { .. } => run("systemctl", &[&["--user"], args].concat()),
        }
    }

    /// Prints the end of the log of the units that match a pattern.
    pub(super) fn print_log(&self, pattern: &str, follow: bool) -> Result<(), Failure> {
        // Unlike `--user --unit`, this also reads a journal that is not split by user.
        let unit = if *self == Self::System { "--unit" } else { "--user-unit" };
        let more = if follow { "--follow" } else { "--no-pager" };
        run("journalctl", &["--lines", "200", unit, pattern, more])
    }
}

/// Returns whether logind confirms that a user's services run without a login.
pub(super) fn is_lingering(user: &str) -> bool {
    let answer = Command::new("loginctl").args(["show-user", "--property=Linger", user]).output();
    answer.is_ok_and(|answer| answer.stdout.trim_ascii() == b"Linger=yes")
}

/// Runs a program of systemd, which prints its own messages.
fn run(program: &str, args: &[&str]) -> Result<(), Failure> {
    let status = Command::new(program).args(args).status();
    let status = status.map_err(|error| not_started(program, &error))?;
    if status.success() {
        return Ok(());
    }
    Err(Failure::new("machine", format!("`{program} {}` failed: {status}", args.join(" "))))
}

fn not_started(program: &str, error: &io::Error) -> Failure {
    Failure::new("io", format!("{program}: {error}")).hint("this machine has no systemd")
}
