//! The service that options describe. `text` turns it into a unit file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::options::{Options, Part, take_secrets, take_values};
use super::scope::Scope;
use crate::Failure;
use crate::commands::operate::allowed_rewards::{ALLOW_PYTHON, AllowedRewardArgs};

/// Options of a coordinator that name private files, which the user of a system service could not
/// read. Each has the name of a credential of systemd.
const FILE_OPTIONS: [(&str, &str); 3] =
    [("--hub-token-file", "hub-token"), ("--tls-cert", "tls-cert"), ("--tls-key", "tls-key")];
const DATA_DIR: &str = "--data-dir";
/// Variables by which a user's service finds the same folders and coordinator as the user's shell.
const INHERITED: [&str; 4] =
    ["FLEETUNE_COORDINATOR", "XDG_CACHE_HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME"];

/// Facts of the process that installs a service.
#[derive(Debug, Default)]
pub(super) struct Installer {
    pub(super) program: PathBuf,
    /// The current folder.
    pub(super) folder: PathBuf,
    pub(super) variables: BTreeMap<String, String>,
    pub(super) host: String,
    /// ID of the group that may open the GPU's devices.
    pub(super) gpu_group: Option<u32>,
}

/// Service to install.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Unit {
    /// Name without `.service`.
    pub(super) name: String,
    pub(super) part: Part,
    /// Options of the part's command, without secrets.
    pub(super) options: Vec<String>,
    /// Content of the file with secret variables; empty if there are none.
    pub(super) secrets: String,
    pub(super) secret_path: PathBuf,
    pub(super) account: Account,
    /// Whether its owner allows reward commands.
    pub(super) runs_programs: bool,
    /// Whether its owner allows Python rewards.
    pub(super) runs_python: bool,
}

/// User of a service, with the settings that only such a service has.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Account {
    /// A confined user that systemd creates.
    Dynamic {
        /// Folder below `/var/lib`.
        state: String,
        /// Files that systemd reads for the service, each after its option and credential's name.
        files: Vec<(&'static str, &'static str, PathBuf)>,
    },
    /// The user who installs it.
    Own {
        variables: Vec<(&'static str, String)>,
        /// Folder in which reward commands run; absent if none is allowed.
        folder: Option<PathBuf>,
    },
}

impl Unit {
    pub(super) fn new(
        scope: &Scope,
        part: Part,
        mut options: Vec<String>,
        installer: &Installer,
    ) -> Result<Self, Failure> {
        // A service lacks the shell's variables, and without these tags it would remove their jobs.
        if let Some(tags) = installer.variables.get("FLEETUNE_KEEP_TAG")
            && part != Part::Agent
        {
            options.push(format!("--keep-tag={tags}"));
        }
        let parsed = Options::of_service(part, &options)?;
        let name = part.unit_name(parsed.agent_name());
        let secrets = take_secrets(&mut options);
        let permissions =
            parsed.allowed_rewards().map(AllowedRewardArgs::permissions).transpose()?;
        let runs_programs = permissions.is_some_and(|it| !it.commands.is_empty());
        let python =
            parsed.allowed_rewards().map(AllowedRewardArgs::sandbox).transpose()?.flatten();
        if let Some(python) = &python {
            // A service has neither the current folder nor the active environment.
            take_values(&mut options, ALLOW_PYTHON);
            options.extend([ALLOW_PYTHON.into(), python.interpreter().display().to_string()]);
        }
        let runs_python = python.is_some();
        let account = match scope {
            Scope::System => Account::dynamic(&name, &parsed, &mut options, installer)?,
            Scope::User { .. } => Account::own(runs_programs, &mut options, installer)?,
        };
        let secret_path = scope.secret_path(&name);
        Ok(Self { name, part, options, secrets, secret_path, account, runs_programs, runs_python })
    }
}

impl Account {
    /// Moves the files of `options` to credentials, and sets the data folder.
    fn dynamic(
        name: &str,
        parsed: &Options,
        options: &mut Vec<String>,
        installer: &Installer,
    ) -> Result<Self, Failure> {
        if matches!(parsed, Options::Up(_)) {
            return Err(Failure::usage("`up` runs only as a service of your own")
                .hint("add --user, or install `coordinator` and `agent` with sudo"));
        }
        if let Some(rewards) = parsed.allowed_rewards() {
            rewards.check_for_service(&installer.folder)?;
        }
        let file = |(option, credential)| {
            Some((option, credential, installer.folder.join(take_values(options, option).pop()?)))
        };
        let files = FILE_OPTIONS.into_iter().filter_map(file).collect();
        let state = format!("fleetune/{}", name.trim_start_matches("fleetune-"));
        let folder = format!("/var/lib/{state}");
        let named = take_values(options, DATA_DIR);
        if let Some(other) = named.iter().find(|named| Path::new(named) != Path::new(&folder)) {
            let why = format!("--data-dir is {other}, but a service can write only to {folder}");
            return Err(Failure::usage(&why).hint(format!(
                "leave it out; for another disk, mount that at /var/lib/private/{state} first"
            )));
        }
        options.splice(..0, [DATA_DIR.into(), folder]);
        Ok(Self::Dynamic { state, files })
    }

    /// Makes the paths of `options` absolute, so that the service outlives the current folder.
    fn own(
        runs_programs: bool,
        options: &mut Vec<String>,
        installer: &Installer,
    ) -> Result<Self, Failure> {
        for option in FILE_OPTIONS.map(|(option, _)| option).into_iter().chain([DATA_DIR]) {
            if let Some(path) = take_values(options, option).pop() {
                let path = installer.folder.join(path).into_os_string().into_string();
                let path = path.map_err(|_| Failure::usage(&format!("{option} is not UTF-8")))?;
                options.extend([option.into(), path]);
            }
        }
        let names = INHERITED.into_iter().chain(runs_programs.then_some("PATH"));
        let variable = |name| Some((name, installer.variables.get(name)?.clone()));
        Ok(Self::Own {
            variables: names.filter_map(variable).collect(),
            folder: runs_programs.then(|| installer.folder.clone()),
        })
    }
}
