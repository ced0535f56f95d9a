//! Text of a unit file.

use fleetune_agent::{GpuChoice, VISIBLE_DEVICES};

use super::confinement::confinement;
use super::options::Part;
use super::syntax;
use super::unit::{Account, Installer, Unit};
use crate::Failure;
use crate::failure::REFUSED;

/// Returns the unit file. Fails if it cannot hold one of the paths.
pub(super) fn unit_file(unit: &Unit, installer: &Installer) -> Result<String, Failure> {
    // An agent's trainers need time to write checkpoints.
    let (description, stop_seconds) = match unit.part {
        Part::Coordinator => ("coordinator", 20),
        Part::Agent => ("agent", 90),
        Part::Up => ("coordinator and agent", 110),
    };
    let (start, target) = match unit.account {
        Account::Dynamic { .. } => {
            ("Wants=network-online.target\nAfter=network-online.target".into(), "multi-user")
        }
        Account::Own { .. } => {
            let why = "# Other machines may have the same home folder.";
            (format!("{why}\nConditionHost={}", installer.host), "default")
        }
    };
    let (gpu, command) = (gpu_access(unit, installer), command(unit, installer)?);
    let (account, confinement) = (account(&unit.account)?, confinement(unit));
    Ok(format!(
        "[Unit]
Description=Fleetune {description}
{start}

[Service]
{gpu}{command}Restart=always
RestartSec=3
# The options are wrong, or the agent was refused. A restart would not help.
RestartPreventExitStatus=2 {REFUSED}
# Only the service gets the signal. An agent's trainers write checkpoints before they end.
KillMode=mixed
TimeoutStopSec={stop_seconds}
# A trainer that runs out of memory does not stop its agent.
OOMPolicy=continue
LimitNOFILE=65536
UMask=0077
{account}{confinement}
[Install]
WantedBy={target}.target
"
    ))
}

/// Returns `ExecStart`, and the lines that give the command its secrets.
fn command(unit: &Unit, installer: &Installer) -> Result<String, Failure> {
    let mut words = vec![syntax::program(&installer.program)?, unit.part.word().into()];
    words.extend(unit.options.iter().map(|option| syntax::word(option)));
    let mut secrets = String::new();
    if !unit.secrets.is_empty() {
        secrets = format!("EnvironmentFile=-{}\n", syntax::path(&unit.secret_path)?);
    }
    if let Account::Dynamic { files, .. } = &unit.account {
        for (option, credential, path) in files {
            words.push(format!("{option} ${{CREDENTIALS_DIRECTORY}}/{credential}"));
            secrets += &format!("LoadCredential={credential}:{}\n", syntax::path(path)?);
        }
    }
    Ok(format!("ExecStart={}\n{secrets}", words.join(" ")))
}

fn account(account: &Account) -> Result<String, Failure> {
    match account {
        Account::Dynamic { state, .. } => Ok(format!(
            "
# The system creates the user and its folder.
DynamicUser=yes
User=fleetune
StateDirectory={state}
StateDirectoryMode=0700
"
        )),
        Account::Own { variables, folder } => {
            let lines = variables.iter().map(|(name, value)| syntax::environment(name, value));
            let mut lines: String = lines.collect();
            if let Some(folder) = folder {
                lines += &format!("WorkingDirectory={}\n", syntax::path(folder)?);
            }
            Ok(lines)
        }
    }
}

/// Returns the lines that let an agent use its GPUs after a boot.
fn gpu_access(unit: &Unit, installer: &Installer) -> String {
    let mut lines = String::new();
    if unit.part == Part::Coordinator {
        return lines;
    }
    if matches!(unit.account, Account::Dynamic { .. }) {
        lines += "\
# The driver creates its device files on first use, which this service has no right to do.
ExecStartPre=-+/bin/sh -c \"nvidia-smi -L; nvidia-modprobe -u -c 0\"
";
        if let Some(group) = installer.gpu_group.filter(|group| *group != 0) {
            lines += &format!("SupplementaryGroups={group}\n");
        }
    }
    if let Some(list) = installer.variables.get(VISIBLE_DEVICES) {
        let gpus: Vec<_> = GpuChoice::visible(list).iter().map(ToString::to_string).collect();
        lines += &syntax::environment(VISIBLE_DEVICES, &gpus.join(","));
    }
    lines
}
