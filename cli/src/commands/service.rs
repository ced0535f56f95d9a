//! `fleetune service`: coordinator and agents as systemd services.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use fleetune_agent::{GpuChoice, VISIBLE_DEVICES};

use super::agent::Agent;
use super::coordinator::Coordinator;
use crate::Failure;
use crate::context::Context;
use crate::failure::REFUSED;

const UNITS: &str = "/etc/systemd/system";
/// Folder of files with join tokens and URLs of receivers, which only root can read.
const SECRETS: &str = "/etc/fleetune";
/// Device that every CUDA program opens.
const GPU_CONTROL: &str = "/dev/nvidiactl";
/// Options with secrets, each with the variable that replaces it. Every user can read unit files
/// and command lines.
const SECRET_OPTIONS: [(&str, &str); 3] = [
    ("--token", "FLEETUNE_JOIN_TOKEN"),
    ("--notify", "FLEETUNE_NOTIFY"),
    ("--hub", "FLEETUNE_HUB"),
];
/// Options of a coordinator that name private files, which the service's user could not read. Each
/// has the name of a credential of systemd.
const FILE_OPTIONS: [(&str, &str); 3] =
    [("--hub-token-file", "hub-token"), ("--tls-cert", "tls-cert"), ("--tls-key", "tls-key")];

/// Runs a coordinator or agents as systemd services, which start with the machine.
#[derive(Debug, Subcommand)]
pub(crate) enum Service {
    /// Install and start a service
    Install(Install),
    /// Stop and remove a service; its data stays
    Uninstall {
        /// The service
        part: Part,
        /// Name of the agent, if it was installed with --name
        #[arg(long)]
        name: Option<String>,
    },
    /// Show the state of all services of Fleetune
    Status,
    /// Print the log of all services of Fleetune
    Logs {
        /// Print new lines as they come
        #[arg(long, short)]
        follow: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Install {
    /// Print the unit file; install nothing
    #[arg(long)]
    dry_run: bool,
    /// The service
    part: Part,
    /// Options of `fleetune coordinator` or `fleetune agent`, such as --listen 0.0.0.0:7070
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "OPTIONS")]
    options: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// The coordinator
    Coordinator,
    /// An agent
    Agent,
}

/// Service to install.
#[derive(Debug, PartialEq, Eq)]
struct Unit {
    /// Name without `.service`.
    name: String,
    description: &'static str,
    /// Folder below `/var/lib`.
    state: String,
    command: Vec<String>,
    /// Content of the file with secret variables; empty if there are none.
    secrets: String,
    /// Files that systemd reads for the service, each after its option and its credential's name.
    files: Vec<(&'static str, &'static str, PathBuf)>,
    /// Time to stop: an agent's trainers write checkpoints.
    stop_seconds: u32,
    part: Part,
}

impl Service {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Install(install) => install.run(context),
            Self::Uninstall { part, name } => {
                let name = unit_name(part, name.as_deref());
                let path = unit_path(&name);
                if !path.exists() {
                    return Err(Failure::new("not_found", format!("there is no service {name}"))
                        .hint("`fleetune service status` lists the services"));
                }
                systemctl(&["disable", "--now", &name])?;
                fs::remove_file(&path).map_err(|error| refused(&path, &error))?;
                store_secrets(&secret_path(&name), "")?;
                systemctl(&["daemon-reload"])?;
                context
                    .output
                    .note(&format!("removed {name}; its data stays in /var/lib/fleetune"));
                Ok(())
            }
            Self::Status => run("systemctl", &["status", "--no-pager", "fleetune-*"]),
            Self::Logs { follow } => {
                let more = if follow { &["--follow"][..] } else { &["--no-pager"][..] };
                run("journalctl", &[&["--lines", "200", "--unit", "fleetune-*"], more].concat())
            }
        }
    }
}

impl Install {
    fn run(self, context: &Context) -> Result<(), Failure> {
        let program = std::env::current_exe()
            .map_err(|error| Failure::new("io", format!("this program's own path: {error}")))?;
        let unit = Unit::new(self.part, &program, self.options)?;
        let text = unit.text(gpu_group()?, std::env::var(VISIBLE_DEVICES).ok().as_deref());
        if self.dry_run {
            return context.output.raw(&text);
        }
        if !Path::new("/run/systemd/system").exists() {
            return Err(Failure::new("machine", "this machine does not run systemd")
                .hint("--dry-run prints the unit file"));
        }
        if ["/home", "/root", "/run/user"].iter().any(|folder| program.starts_with(folder)) {
            let why =
                format!("{}: a service cannot run a program in a home folder", program.display());
            let hint = "copy it first: `sudo install fleetune /usr/local/bin/`";
            return Err(Failure::new("input", why).hint(hint));
        }
        store_secrets(&secret_path(&unit.name), &unit.secrets)?;
        let path = unit_path(&unit.name);
        write(&path, &text, 0o644).map_err(|error| refused(&path, &error))?;
        systemctl(&["daemon-reload"])?;
        systemctl(&["enable", &unit.name])?;
        // A service that is running gets the new options.
        systemctl(&["restart", &unit.name])?;
        context.output.note(&format!(
            "started {} ({}); `fleetune service logs` prints its log",
            unit.name,
            path.display()
        ));
        Ok(())
    }
}

/// Options of a service, parsed only to check them.
#[derive(Debug, Parser)]
#[command(name = "fleetune service install", no_binary_name = true)]
enum Options {
    Coordinator(Box<Coordinator>),
    Agent(Box<Agent>),
}

impl Options {
    /// Parses the options after the word `coordinator` or `agent`.
    fn of_service(word: &str, options: &[String]) -> Result<Self, Failure> {
        let usage = |error: clap::Error| {
            Failure::usage(error.to_string().trim().trim_start_matches("error: "))
        };
        let words = std::iter::once(word).chain(options.iter().map(String::as_str));
        let matches = Self::command().try_get_matches_from(words).map_err(usage)?;
        match matches.subcommand_matches(word).and_then(|part| part.subcommand_name()) {
            Some(name) => {
                Err(Failure::usage(&format!("expected options, not the subcommand `{name}`")))
            }
            None => Self::from_arg_matches(&matches).map_err(usage),
        }
    }
}

impl Unit {
    fn new(part: Part, program: &Path, mut options: Vec<String>) -> Result<Self, Failure> {
        let word = match part {
            Part::Coordinator => "coordinator",
            Part::Agent => "agent",
        };
        let agent = match Options::of_service(word, &options)? {
            Options::Agent(agent) => {
                agent.allowed_rewards().check_for_service(Path::new("."))?;
                agent.name().map(ToString::to_string)
            }
            Options::Coordinator(coordinator) => coordinator.args.tls().map(|_| None)?,
        };
        let mut files = Vec::new();
        for (option, credential) in FILE_OPTIONS.into_iter().filter(|_| part == Part::Coordinator) {
            if let Some(path) = take_values(&mut options, option).pop() {
                let absolute = std::path::absolute(&path);
                let absolute = absolute.map_err(|error| Failure::io(path.as_ref(), &error))?;
                files.push((option, credential, absolute));
            }
        }
        let secrets = take_secrets(&mut options);
        let name = unit_name(part, agent.as_deref());
        let state = format!("fleetune/{}", name.trim_start_matches("fleetune-"));
        let mut command = vec![program.display().to_string(), word.into()];
        let folder = format!("/var/lib/{state}");
        let named = take_values(&mut options, "--data-dir");
        if let Some(other) = named.iter().find(|named| Path::new(named) != Path::new(&folder)) {
            let why = format!("--data-dir is {other}, but a service can write only to {folder}");
            return Err(Failure::usage(&why).hint(format!(
                "leave it out; for another disk, mount that at /var/lib/private/{state} first"
            )));
        }
        command.extend(["--data-dir".into(), folder]);
        command.extend(options);
        Ok(Self {
            description: match part {
                Part::Coordinator => "Fleetune coordinator",
                Part::Agent => "Fleetune agent",
            },
            stop_seconds: if part == Part::Agent { 90 } else { 20 },
            name,
            state,
            command,
            secrets,
            files,
            part,
        })
    }

    /// Returns the unit file. `gpu_group` is the ID of the group that may open the GPU's devices,
    /// and `visible` the value of [`VISIBLE_DEVICES`].
    fn text(&self, gpu_group: Option<u32>, visible: Option<&str>) -> String {
        let Self { name, description, state, stop_seconds, .. } = self;
        let mut command =
            self.command.iter().map(|word| quoted(word)).collect::<Vec<_>>().join(" ");
        let mut secret = String::new();
        if !self.secrets.is_empty() {
            secret = format!("EnvironmentFile=-{}\n", secret_path(name).display());
        }
        for (option, credential, path) in &self.files {
            command += &format!(" {option} ${{CREDENTIALS_DIRECTORY}}/{credential}");
            let path = path.display().to_string().replace('%', "%%");
            secret += &format!("LoadCredential={credential}:{path}\n");
        }
        let gpu =
            if self.part == Part::Agent { gpu_access(gpu_group, visible) } else { String::new() };
        format!(
            "[Unit]
Description={description}
Wants=network-online.target
After=network-online.target

[Service]
{gpu}ExecStart={command}
{secret}Restart=always
RestartSec=3
# The options are wrong, or the agent was refused. A restart would not help.
RestartPreventExitStatus=2 {REFUSED}
# Only the service gets the signal. An agent's trainers write checkpoints before they end.
KillMode=mixed
TimeoutStopSec={stop_seconds}
# A trainer that runs out of memory does not stop its agent.
OOMPolicy=continue
LimitNOFILE=65536

# The system creates the user and its folder.
DynamicUser=yes
User=fleetune
StateDirectory={state}
StateDirectoryMode=0700
UMask=0077
NoNewPrivileges=yes
ProtectSystem=strict
ProtectHome=yes
PrivateTmp=yes
ProtectControlGroups=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK
RestrictSUIDSGID=yes
LockPersonality=yes

[Install]
WantedBy=multi-user.target
"
        )
    }
}

/// Returns the lines that let a confined service use a GPU after a boot.
fn gpu_access(group: Option<u32>, visible: Option<&str>) -> String {
    let mut lines = "\
# The driver creates its device files on first use, which this service has no right to do.
ExecStartPre=-+/bin/sh -c \"nvidia-smi -L; nvidia-modprobe -u -c 0\"
"
    .to_owned();
    if let Some(group) = group.filter(|group| *group != 0) {
        lines += &format!("SupplementaryGroups={group}\n");
    }
    if let Some(list) = visible {
        let gpus: Vec<_> = GpuChoice::visible(list).iter().map(ToString::to_string).collect();
        lines +=
            &format!("Environment={}\n", quoted(&format!("{VISIBLE_DEVICES}={}", gpus.join(","))));
    }
    lines
}

/// Returns the group of the driver's control device, or `None` if there is no such device.
fn gpu_group() -> Result<Option<u32>, Failure> {
    match fs::metadata(GPU_CONTROL) {
        Ok(device) => Ok(Some(device.gid())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(refused(Path::new(GPU_CONTROL), &error)),
    }
}

/// Removes each use of an option that has a value, and returns the values.
fn take_values(options: &mut Vec<String>, name: &str) -> Vec<String> {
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
fn take_secrets(options: &mut Vec<String>) -> String {
    let assignment = |(option, variable): (&str, &str)| {
        let values = take_values(options, option).join("\n");
        let escape = |text: String, special: &&str| text.replace(special, &format!("\\{special}"));
        let escaped = ["\\", "\"", "$", "`"].iter().fold(values, escape);
        (!escaped.is_empty()).then(|| format!("{variable}=\"{escaped}\"\n"))
    };
    SECRET_OPTIONS.into_iter().filter_map(assignment).collect()
}

/// Replaces a file with one that only its owner can read. Removes it if there are no secrets.
fn store_secrets(path: &Path, secrets: &str) -> Result<(), Failure> {
    let store = || {
        // An existing file would keep its permissions.
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ if secrets.is_empty() => return Ok(()),
            _ => {}
        }
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        write(path, secrets, 0o600)
    };
    store().map_err(|error| refused(path, &error))
}

/// Quotes a word for `ExecStart`.
fn quoted(word: &str) -> String {
    let word = word.replace('%', "%%").replace('$', "$$");
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=@%$,".contains(c);
    if word.chars().all(is_plain) && !word.is_empty() {
        return word;
    }
    format!("\"{}\"", word.replace('\\', "\\\\").replace('"', "\\\""))
}

fn unit_name(part: Part, agent: Option<&str>) -> String {
    match (part, agent) {
        (Part::Coordinator, _) => "fleetune-coordinator".into(),
        (Part::Agent, None) => "fleetune-agent".into(),
        (Part::Agent, Some(agent)) => format!("fleetune-agent-{agent}"),
    }
}

fn unit_path(name: &str) -> PathBuf {
    Path::new(UNITS).join(format!("{name}.service"))
}

fn secret_path(name: &str) -> PathBuf {
    Path::new(SECRETS).join(format!("{name}.env"))
}

fn write(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let mut file = options.create(true).truncate(true).write(true).mode(mode).open(path)?;
    file.write_all(text.as_bytes())
}

fn refused(path: &Path, error: &io::Error) -> Failure {
    let failure = Failure::new("io", format!("{}: {error}", path.display()));
    match error.kind() {
        io::ErrorKind::PermissionDenied => failure.hint("run this command with sudo"),
        io::ErrorKind::NotFound => failure.hint("this machine has no systemd"),
        _ => failure,
    }
}

fn systemctl(args: &[&str]) -> Result<(), Failure> {
    run("systemctl", args)
}

/// Runs a program of systemd, which prints its own messages.
fn run(program: &str, args: &[&str]) -> Result<(), Failure> {
    let status = Command::new(program).args(args).status().map_err(|error| {
        Failure::new("io", format!("{program}: {error}")).hint("this machine has no systemd")
    })?;
    if status.success() {
        return Ok(());
    }
    Err(Failure::new("machine", format!("`{program} {}` failed: {status}", args.join(" "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit(part: Part, options: &str) -> Result<Unit, Failure> {
        let options = options.split_whitespace().map(Into::into).collect();
        Unit::new(part, Path::new("/usr/bin/fleetune"), options)
    }

    #[test]
    fn a_join_token_is_in_no_unit_file() {
        let token = format!("fleetune-agent-{0}-{0}", "0123456789abcdef".repeat(2));
        let options = format!("--join gpu-box:7070 --token {token} --gpu 1 --name box-1");
        let unit = unit(Part::Agent, &options).unwrap();
        assert_eq!(unit.name, "fleetune-agent-box-1");
        let text = unit.text(None, None);
        assert!(!text.contains(&token));
        assert!(text.contains(
            "ExecStart=/usr/bin/fleetune agent --data-dir /var/lib/fleetune/agent-box-1 --join \
             gpu-box:7070 --gpu 1 --name box-1\nEnvironmentFile=-/etc/fleetune/fleetune-agent-box-1.env\n"
        ));
        assert_eq!(unit.secrets, format!("FLEETUNE_JOIN_TOKEN=\"{token}\"\n"));
    }

    #[test]
    fn an_agent_reaches_the_gpu_after_a_boot() {
        let agent = unit(Part::Agent, "").unwrap();
        assert!(agent.text(None, None).contains("\nExecStartPre=-+/bin/sh -c \"nvidia-smi -L; "));
        assert!(agent.text(Some(44), None).contains("\nSupplementaryGroups=44\n"));
        let visible = agent.text(None, Some("1, GPU-2,\nUser=root"));
        assert!(visible.contains("\nEnvironment=CUDA_VISIBLE_DEVICES=1,GPU-2\n"), "{visible}");
        assert!(!agent.text(Some(0), None).contains("SupplementaryGroups"));
        let coordinator = unit(Part::Coordinator, "").unwrap().text(Some(44), None);
        assert!(!coordinator.contains("nvidia") && !coordinator.contains("SupplementaryGroups"));
    }

    #[test]
    fn wrong_options_are_refused_before_anything_is_written() {
        assert!(unit(Part::Coordinator, "--listen 0.0.0.0:7070").is_ok());
        for (part, options) in [
            (Part::Coordinator, "--join gpu-box:7070"),
            (Part::Agent, "--vram ten"),
            (Part::Agent, "drain box"),
            (Part::Agent, "--allow-reward-command /home/owner/score"),
            (Part::Agent, "--allow-reward-host http://judge.example"),
            (Part::Coordinator, "gc"),
            (Part::Coordinator, "--hub-token-file"),
        ] {
            assert!(unit(part, options).is_err(), "{options}");
        }
    }

    #[test]
    fn words_are_quoted_for_systemd() {
        assert_eq!(quoted("--label=night"), "--label=night");
        assert_eq!(quoted("RTX 3080"), "\"RTX 3080\"");
        assert_eq!(quoted("50%"), "50%%");
    }

    #[test]
    fn receivers_are_in_no_unit_file() {
        let options = "--notify https://a.example/$1 --keep-results 30d --notify=/bin/a\"b";
        let unit = unit(Part::Coordinator, options).unwrap();
        assert!(unit.text(None, None).contains(
            "/coordinator --keep-results 30d\nEnvironmentFile=-/etc/fleetune/fleetune-coordinator.env\n"
        ));
        assert_eq!(unit.secrets, "FLEETUNE_NOTIFY=\"https://a.example/\\$1\n/bin/a\\\"b\"\n");
    }

    #[test]
    fn secrets_replace_a_readable_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.env");
        write(&path, "old", 0o644).unwrap();
        store_secrets(&path, "new").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        store_secrets(&path, "").unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn systemd_reads_the_token_of_the_hub_for_the_service() {
        assert!(unit(Part::Coordinator, "--hub-token-file /root/t").is_err());
        let options = "--hub https://ann:secret@mirror.example --hub-token-file /root/t";
        let text = unit(Part::Coordinator, options).unwrap().text(None, None);
        assert!(!text.contains("secret"), "{text}");
        assert!(text.contains(" --hub-token-file ${CREDENTIALS_DIRECTORY}/hub-token\n"), "{text}");
        assert!(text.contains("\nLoadCredential=hub-token:/root/t\n"), "{text}");
    }

    #[test]
    fn only_the_folder_that_a_service_can_write_to_is_accepted() {
        let own = unit(Part::Agent, "--data-dir=/var/lib/fleetune/agent/").unwrap();
        assert_eq!(own, unit(Part::Agent, "").unwrap());
        let Failure::Error(report) = unit(Part::Coordinator, "--data-dir /data").unwrap_err()
        else {
            panic!()
        };
        assert!(report.hint.unwrap().contains("/var/lib/private/fleetune/coordinator"));
    }
}
