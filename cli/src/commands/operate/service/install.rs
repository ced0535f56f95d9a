//! `fleetune service install`.

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{env, fs, io};

use clap::Args;

use super::options::Part;
use super::scope::{Scope, ScopeArg, is_lingering};
use super::text::unit_file;
use super::unit::{Installer, Unit};
use super::{ServiceJson, files};
use crate::Failure;
use crate::context::Context;
use crate::fleet::own_user;
use crate::output::{Mode, to_json};

/// Device that every CUDA program opens.
const GPU_CONTROL: &str = "/dev/nvidiactl";

/// Install and start a service.
///
/// With --user, the unit file goes to `~/.config/systemd/user`. The values of --token, --notify and
/// --hub go to a file in `~/.config/fleetune` that only you can read. Such a service takes
/// CUDA_VISIBLE_DEVICES, FLEETUNE_COORDINATOR, XDG_CACHE_HOME, XDG_CONFIG_HOME and XDG_DATA_HOME
/// from your shell. Only a service with --user accepts a --data-dir of your choice.
///
/// Every coordinator gets the tags of FLEETUNE_KEEP_TAG as --keep-tag.
#[derive(Debug, Args)]
pub(crate) struct Install {
    /// Print the unit file; install nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    scope: ScopeArg,
    /// The service
    part: Part,
    /// Options of `fleetune coordinator`, `fleetune agent` or `fleetune up`, such as `--listen
    /// 0.0.0.0:7070`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "OPTIONS")]
    options: Vec<String>,
}

impl Install {
    pub(super) fn run(mut self, context: &Context) -> Result<(), Failure> {
        // After the first option of the service, the parser takes all words for options of it.
        self.scope.user |= take_flag(&mut self.options, "--user");
        self.dry_run |= take_flag(&mut self.options, "--dry-run");
        let (scope, installer) = (self.scope.scope()?, installer()?);
        let unit = Unit::new(&scope, self.part, self.options, &installer)?;
        if exits_when_idle(&unit.options) {
            let why = "systemd restarts an agent with --exit-after-idle as a new one, which undoes a \
                pause or a drain";
            return Err(Failure::usage(why).hint("leave that option out"));
        }
        let text = unit_file(&unit, &installer)?;
        let (name, path) = (&unit.name, scope.unit_path(&unit.name));
        let json = to_json(&ServiceJson::Installed {
            service: name,
            path: &path.to_string_lossy(),
            unit: &text,
        });
        if self.dry_run {
            return match context.output.mode {
                Mode::Json => context.output.json(json),
                Mode::Table | Mode::Quiet => context.output.raw(&text),
            };
        }
        scope.require_systemd()?;
        if scope == Scope::System {
            refuse_home(&installer.program)?;
        }
        files::store_secrets(&unit.secret_path, &unit.secrets)?;
        files::write(&path, &text, 0o644)?;
        scope.systemctl(&["daemon-reload"])?;
        scope.systemctl(&["enable", name])?;
        // A service that is running gets the new options.
        scope.systemctl(&["restart", name])?;
        let flag = if self.scope.user { " --user" } else { "" };
        let started = format!(
            "started {name} ({}); `fleetune service logs{flag}` prints its log",
            path.display()
        );
        context.output.done(&started, json)?;
        if self.scope.user {
            let program = installer.program.display();
            context.output.note(&format!("it runs {program}; install it again if that file moves"));
            if !is_lingering(&own_user()) {
                context.output.note(
                    "it stops when you log out, unless you run `loginctl enable-linger`; then it \
                     also starts with the machine",
                );
            }
        }
        Ok(())
    }
}

/// Removes a flag, and returns whether it was there.
fn take_flag(options: &mut Vec<String>, flag: &str) -> bool {
    let before = options.len();
    options.retain(|word| word != flag);
    options.len() < before
}

/// Returns whether the options of an agent give it a time after which it exits.
fn exits_when_idle(options: &[String]) -> bool {
    let mut words = options.iter().flat_map(|word| word.splitn(2, '='));
    words.any(|word| word == "--exit-after-idle") && words.next() != Some("never")
}

/// Returns an error for a program that a confined service cannot read.
fn refuse_home(program: &Path) -> Result<(), Failure> {
    if !["/home", "/root", "/run/user"].iter().any(|folder| program.starts_with(folder)) {
        return Ok(());
    }
    let why = format!("{}: a service cannot run a program in a home folder", program.display());
    Err(Failure::new("input", why).hint(
        "add --user for a service of your own, or copy it first: `sudo install fleetune /usr/local/bin/`",
    ))
}

fn installer() -> Result<Installer, Failure> {
    let failed = |what: &str, error: io::Error| Failure::new("io", format!("{what}: {error}"));
    let text = |text: OsString| text.to_string_lossy().into_owned();
    Ok(Installer {
        program: env::current_exe().map_err(|error| failed("this program's own path", error))?,
        folder: env::current_dir().map_err(|error| failed("the current folder", error))?,
        variables: env::vars_os().map(|(name, value)| (text(name), text(value))).collect(),
        host: text(hostname::get().map_err(|error| failed("this machine's name", error))?),
        gpu_group: match fs::metadata(GPU_CONTROL) {
            Ok(device) => Some(device.gid()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(failed(GPU_CONTROL, error)),
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_time_makes_an_agent_exit() {
        for (line, expected) in [
            ("--name a --exit-after-idle 5m", true),
            ("--exit-after-idle=5m", true),
            ("--exit-after-idle=never", false),
            ("--name a", false),
        ] {
            let options = Vec::from_iter(line.split(' ').map(String::from));
            assert_eq!(exits_when_idle(&options), expected, "{line}");
        }
    }
}
