//! `fleetune coordinator`.

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use fleetune_coordinator::rules::CoordinatorRules;
use fleetune_coordinator::serve::serve_with_rules;
use fleetune_coordinator::{Join, LISTEN_DEFAULT, ServeError, Settings, TlsSettings};
use fleetune_hub::Access;
use fleetune_loopback::can_tell_accounts;
use fleetune_proto::client::disk_use::stored_bytes;
use fleetune_proto::tls::{HostCertificate, HostName, Token, TokenKind};
use fleetune_proto::uses_tls;
use fleetune_shared::{ByteSize, NotifyTarget};
use fleetune_system::machine::require_linux;
use serde_json::Map;

use super::backup::{Backup, Recover, Restore, Verify};
use super::members;
use crate::Failure;
use crate::commands::one_key::OneKey;
use crate::commands::options::annotation::parse_tag;
use crate::commands::options::disk::DiskArgs;
use crate::commands::options::duration::positive_duration;
use crate::commands::options::text_file;
use crate::context::{Context, block_on, block_on_to_the_end};
use crate::failure::REFUSED;
use crate::fleet::{
    FolderLink, PREFLIGHT, SERVICE_FOLDER, bytes_in, data_folder, init_logging, init_service,
    shutdown_signal,
};
use crate::output::{Output, StoredTable, Table, to_json};

/// Run a coordinator.
///
/// A coordinator keeps the queue, places jobs and stores results, until it is stopped. A browser
/// opens the web UI at the same address.
///
/// It accepts only programs on this machine by default. With `--listen 0.0.0.0:7070`, other
/// machines can connect too: with TLS, and with tokens from `fleetune token create`. With three
/// coordinators (--join), the fleet survives the loss of any one.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Coordinator {
    #[command(subcommand)]
    what: Option<Action>,
    #[command(flatten)]
    pub(crate) args: CoordinatorArgs,
    /// Folder for jobs, adapters and the log
    ///
    /// The default is `~/.local/share/fleetune/coordinator`.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show how much disk space the coordinator on this machine uses, and for what
    Du {
        /// Folder of the coordinator
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
        /// Ask the running fleet for its stored bytes by user and kind, from any machine
        ///
        /// An admin sees all users, and each file counts once: for the first column that has it,
        /// and there for the user of the oldest job. Other users see all files of their own jobs.
        /// So `pruned` is what `adapters remove --pruned` frees at least, unless a tag protects
        /// some trials.
        ///
        /// `models` also has adapters to start from and the files of rewards. `uploads` are inputs
        /// of trials and stages that have not begun.
        #[arg(long, conflicts_with = "data_dir")]
        by_user: bool,
    },
    /// Remove stored files that no job refers to, which otherwise happens every ten minutes
    Gc,
    /// Verify all stored files now, and repair damaged ones from other coordinators
    ///
    /// It covers the files of all coordinators, and fails if a file is lost or a coordinator does
    /// not respond.
    Scrub,
    Backup(Backup),
    Verify(Verify),
    Restore(Restore),
    /// List the coordinators of the fleet, with their roles and how far each is behind
    ///
    /// LAG counts log entries and compares only coordinators that reach each other, so a lone
    /// survivor shows `-`. FILES MISSING shows `-` until a member has had a leader since its start.
    ///
    /// The command warns if an old copy of a data folder seems to have been put back. Any user's
    /// command can cause that warning, and it stays until you delete `rolled-back` in the data
    /// folder.
    Members,
    /// Remove a coordinator from the fleet for good
    Remove {
        /// Its address, its host, or at least four digits of its id
        member: String,
    },
    /// Make another coordinator the leader
    Transfer {
        /// Its id or address [default: the follower that is least behind]
        member: Option<String>,
    },
    Recover(Recover),
}

#[derive(Debug, Args)]
pub(crate) struct CoordinatorArgs {
    /// Address to listen on, such as 0.0.0.0:7070 for all networks; port 0 selects a free port
    #[arg(long, value_name = "ADDRESS", default_value_t = LISTEN_DEFAULT, value_parser = listen_address)]
    pub(crate) listen: SocketAddr,
    /// Become a further coordinator of the fleet at this address, or at several with commas
    ///
    /// A coordinator with an empty data folder joins the fleet, and a member looks there for
    /// coordinators that have moved. Without this flag, an empty data folder starts a new fleet.
    #[arg(long, value_name = "ADDRESS")]
    join: Option<String>,
    /// Token from `fleetune token create --member`; coordinators on loopback need none
    #[arg(long, value_name = "TOKEN", env = "FLEETUNE_JOIN_TOKEN", hide_env_values = true)]
    token: Option<Token>,
    /// Address at which other coordinators and clients reach this one
    ///
    /// The default is the address of --listen, or the one that the first join used.
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Further host name or IP address under which Python, curl and browsers reach this machine; may
    /// be given several times
    ///
    /// It is added to the coordinator's certificate, which has the machine's own names by default.
    #[arg(long, value_name = "NAME")]
    tls_name: Vec<HostName>,
    /// Certificate chain of your own as PEM, for clients that use one of its host names
    ///
    /// The file has the server's certificate followed by its intermediates. Clients that use an IP
    /// address still get the fleet's certificate, and agents, logins and tokens stay as they are.
    /// The file is read at the start; an expired certificate only gives a warning.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// Private key of that certificate as PEM
    ///
    /// The key must have no password.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// End an inference server of the fleet after this time without a request
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = positive_duration)]
    server_idle: Duration,
    /// Time that a request waits for its server to start, before it gets the status 503
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = positive_duration)]
    server_wait: Duration,
    /// Remove the files of jobs that ended longer ago than this, such as 30d. Files that another job
    /// needs stay [default: keep everything]
    ///
    /// Only time in which the fleet runs counts, so a coordinator that is on for 8 hours a day
    /// keeps 30d for 90 days. The clean-up runs every 10 minutes. For the best trial of a sweep and
    /// the stages of a pipeline, the age counts from the end of the sweep or pipeline. A result that
    /// is being served stays, and its age counts from its last request.
    #[arg(long, value_name = "AGE", value_parser = positive_duration)]
    pub(crate) keep_results: Option<Duration>,
    /// Remove the checkpoints of pruned trials this long after the end of their sweep, such as 7d
    /// [default: keep them as long as results]
    ///
    /// It also removes those of earlier sweeps, and counts time as --keep-results does. Logs,
    /// metrics and ranks stay. `job resume` of such a trial is refused, and so is `sweep extend` if
    /// only pruned trials had one of the sweep's models or data files.
    #[arg(long, value_name = "AGE", env = "FLEETUNE_KEEP_PRUNED", hide_env_values = true)]
    #[arg(value_parser = positive_duration)]
    keep_pruned: Option<Duration>,
    /// Never remove a job with this tag, or its files; may be given several times
    ///
    /// The job keeps its result or checkpoint, its base model, the adapter that it began from and
    /// its data. --keep-results, --keep-pruned and removals by age, sweep or phase pass over it,
    /// and a removal that names it is refused. A loop's named checkpoints still expire as its
    /// script has asked. The variable has tags with commas.
    ///
    /// A tag of any one coordinator holds for the fleet, also while that coordinator is down. If
    /// no coordinator names it any more, it holds until no job with files has it.
    #[arg(
        long = "keep-tag",
        value_name = "TAG",
        env = "FLEETUNE_KEEP_TAG",
        hide_env_values = true
    )]
    #[arg(value_delimiter = ',', value_parser = parse_tag)]
    keep_tags: Vec<String>,
    /// Move no running job to a faster GPU, or out of the way of a larger job
    ///
    /// Urgent jobs still preempt others. The leader decides, so give it to every coordinator.
    #[arg(long)]
    no_moves: bool,
    #[command(flatten)]
    disk: DiskArgs,
    /// Send a notification when a job or sweep ends; may be given several times
    ///
    /// Webhooks and topics also hear of bookings, failing agents and filling disks; see
    /// `fleetune docs monitor#notifications`.
    ///
    /// A target is the URL of a webhook (Slack, Mattermost, Discord), a topic of ntfy
    /// (`ntfy:https://…`), or the path of a program that gets JSON on stdin. The variable has one
    /// target on each line.
    ///
    /// For a system service, `service install` keeps these values in `/etc/fleetune`, in a file
    /// that only root can read. Elsewhere, use `FLEETUNE_NOTIFY` to keep the URLs off the command
    /// line.
    #[arg(long, value_name = "TARGET", env = "FLEETUNE_NOTIFY")]
    #[arg(hide_env_values = true, value_delimiter = '\n')]
    notify: Vec<NotifyTarget>,
    /// Download the weights of hub models from this address, such as https://huggingface.co [default:
    /// users upload them]
    ///
    /// The address can contain a password. The user's machine still downloads the configuration and
    /// the tokenizer, pins the commit, and shows the coordinator's progress; the job has the same
    /// inputs as after an upload.
    ///
    /// The user uploads the weights if the model is gated or private and the coordinator has no
    /// token for it, if the coordinator's hub fails or has other bytes at that commit, if the model
    /// is a GGUF file, or if the recipe adds tokens. Adapters and datasets are always uploaded; of
    /// a slice, only its rows are.
    ///
    /// The coordinator keeps a downloaded file as long as an uploaded one. It ignores the `HF_*`
    /// variables except those for Xet, and never gets a user's token or endpoint.
    #[arg(long, value_name = "URL", env = "FLEETUNE_HUB", hide_env_values = true)]
    hub: Option<String>,
    /// File with a token of that hub, for gated models; every submitter can then train them
    #[arg(long, value_name = "FILE", requires = "hub")]
    hub_token_file: Option<PathBuf>,
}

impl CoordinatorArgs {
    pub(crate) fn settings(&self, folder: PathBuf) -> Result<Settings, Failure> {
        let (keep_results, notify) = (self.keep_results, self.notify.clone());
        let token = self.hub_token_file.as_deref().map(hub_token).transpose()?;
        let hub =
            self.hub.as_deref().map(|endpoint| Access { token, ..Access::anonymous(endpoint) });
        let (listen, tls) = (self.listen, self.tls()?);
        if !listen.ip().is_loopback() {
            require_linux("a fleet of several machines", "the sandbox for other people's jobs")
                .map_err(|error| {
                    Failure::new("machine", format!("--listen {listen}: {error}"))
                        .hint("`fleetune up` without --listen runs your own jobs here")
                })?;
        }
        let Self { server_idle, server_wait, .. } = *self;
        Ok(Settings {
            listen,
            join: self.join()?,
            advertise: self.advertise.clone(),
            tls,
            keep_results,
            server_idle,
            server_wait,
            notify,
            hub,
            ..Settings::new(folder)
        })
    }

    pub(crate) fn rules(&self) -> CoordinatorRules {
        CoordinatorRules {
            moves_jobs: !self.no_moves,
            keep_pruned: self.keep_pruned,
            keep_tags: self.keep_tags.iter().cloned().collect(),
            disk_warning: self.disk.warning(),
        }
    }

    /// Returns the fleet to join. The variable of the token may be meant for an agent.
    pub(crate) fn join(&self) -> Result<Option<Join>, Failure> {
        let token = self.token.clone();
        if self.join.is_none() && token.as_ref().is_some_and(|it| it.kind == TokenKind::Coordinator)
        {
            return Err(Failure::usage("a token needs the address of the fleet to join")
                .hint("run the whole line that `fleetune token create --member` printed"));
        }
        if self.listen.ip().is_loopback() && self.join.as_deref().is_some_and(uses_tls) {
            let why = format!("other machines cannot reach a coordinator at {}", self.listen);
            return Err(Failure::usage(&why).hint("add --listen 0.0.0.0:7070"));
        }
        Ok(self.join.clone().map(|address| Join { address, token }))
    }

    /// Reads the files that the options of TLS name.
    pub(crate) fn tls(&self) -> Result<TlsSettings, Failure> {
        let files = self.tls_cert.as_deref().zip(self.tls_key.as_deref());
        if self.listen.ip().is_loopback() && (files.is_some() || !self.tls_name.is_empty()) {
            let why = format!(
                "only this machine reaches a coordinator at {}, so it takes no names or certificate",
                self.listen
            );
            return Err(Failure::usage(&why)
                .hint("add --listen 0.0.0.0:7070, or leave out --tls-name and --tls-cert"));
        }
        let certificate = files.map(|(chain, key)| HostCertificate::read(chain, key)).transpose();
        let certificate = certificate.map_err(|error| Failure::usage(&error.to_string()))?;
        Ok(TlsSettings { names: self.tls_name.clone(), certificate })
    }
}

fn hub_token(path: &Path) -> Result<String, Failure> {
    let text = text_file::read(path)?;
    let token = text.trim();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Failure::usage(&format!(
            "{}: expected one token and nothing else",
            path.display()
        )));
    }
    Ok(token.to_owned())
}

impl Action {
    fn run(self, context: &Context) -> Result<(), Failure> {
        // These run a coordinator's code, which logs its warnings.
        if matches!(self, Self::Backup(_) | Self::Restore(_) | Self::Recover(_)) {
            init_logging("warn");
        }
        match self {
            Self::Du { by_user: true, .. } => block_on(async {
                context.output.show(&StoredTable(stored_bytes(&context.client()?).await?))
            }),
            Self::Du { data_dir, by_user: false } => {
                let service = Path::new(SERVICE_FOLDER);
                let folder = match data_dir {
                    Some(folder) => folder,
                    None => data_folder("coordinator").map(|own| {
                        // A coordinator that runs as a service has another folder.
                        if !own.exists() && service.exists() { service.to_owned() } else { own }
                    })?,
                };
                show_disk_use(&folder, &context.output)
            }
            Self::Gc => block_on_to_the_end(async {
                let removed = context.client()?.collect_garbage().await?;
                let text = format!("removed {removed} files that no job refers to");
                context.output.event(&text, &to_json(&OneKey::RemovedFiles { removed }))
            }),
            Self::Scrub => block_on(super::scrub::run(context)),
            Self::Backup(backup) => block_on(backup.run(context)),
            Self::Verify(verify) => verify.run(context),
            Self::Restore(restore) => restore.run(context),
            Self::Members => block_on(members::list(context)),
            Self::Remove { member } => block_on(members::remove(context, &member)),
            Self::Transfer { member } => block_on(members::transfer(context, member.as_deref())),
            Self::Recover(recover) => recover.run(context),
        }
    }
}

impl Coordinator {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        if let Some(action) = self.what {
            return action.run(context);
        }
        init_service();
        let folder = match self.data_dir {
            Some(folder) => folder,
            None => data_folder("coordinator")?,
        };
        let settings = self.args.settings(folder)?;
        let rules = self.args.rules();
        let _link = FolderLink::of_coordinator(&settings);
        let output = &context.output;
        let ready = |address: SocketAddr| {
            let (url, access) = (browser_url(address), access_note(address).unwrap_or_default());
            output.note(&format!(
                "coordinator at {url}, also for a browser; Ctrl-C stops it{access}"
            ));
        };
        block_on_to_the_end(async {
            serve_with_rules(settings, rules, PREFLIGHT, ready, shutdown_signal())
                .await
                .map_err(to_failure)
        })
    }
}

pub(super) fn browser_url(address: SocketAddr) -> String {
    format!("{}://{address}", if address.ip().is_loopback() { "http" } else { "https" })
}

/// Returns the way to a token as the end of the first note, unless the own account needs none.
pub(super) fn access_note(address: SocketAddr) -> Option<&'static str> {
    match address.ip().is_loopback() {
        true if can_tell_accounts() => None,
        true => Some(
            ". This system cannot tell which account connects, so browsers and other programs need \
             the token that `fleetune env` prints",
        ),
        false => Some(". `fleetune token create --agent` admits a machine, `--user NAME` a user"),
    }
}

/// Parses an address. Looks up host names such as `localhost`.
pub(crate) fn listen_address(text: &str) -> Result<SocketAddr, String> {
    let expected = "expected ADDRESS:PORT, such as 127.0.0.1:7070 or 0.0.0.0:7070";
    let found = text.to_socket_addrs().map_err(|error| format!("{error}; {expected}"))?.next();
    found.ok_or_else(|| expected.into())
}

/// Converts a coordinator's error for display.
pub(crate) fn to_failure(error: ServeError) -> Failure {
    let failure = Failure::new("coordinator", error.to_string());
    if error.is_removal() || error.is_fork() { failure.status(REFUSED) } else { failure }
}

/// Parts of a coordinator's data folder.
const PARTS: [(&str, &str); 3] = [
    ("blobs", "models, data, checkpoints and results"),
    ("jobs", "logs and metrics"),
    ("raft", "queue and history"),
];

/// Shows the disk space that each of the [`PARTS`] of a coordinator's folder takes.
fn show_disk_use(folder: &Path, output: &Output) -> Result<(), Failure> {
    // Also tells a missing folder from an empty one.
    std::fs::read_dir(folder).map_err(|error| {
        Failure::io(folder, &error)
            .hint("--data-dir names the folder of the coordinator; --by-user asks a running fleet")
    })?;
    let mut table = Table::new(output.style(), &["folder", ">size", "contents"]);
    let mut sizes = Map::new();
    let mut total = 0;
    for (name, what) in PARTS {
        let bytes = ByteSize(bytes_in(&folder.join(name)));
        table.row([name.into(), bytes.to_string().into(), what.into()]);
        sizes.insert(name.into(), bytes.0.into());
        total += bytes.0;
    }
    let text = format!(
        "{}\n\n{}\n`fleetune adapters remove --ended-before 30d` removes old results; the \
         coordinator's --keep-results does that regularly\n--by-user shows the bytes of each \
         user and kind",
        folder.display(),
        table.text("")
    );
    output.result(&text, &total.to_string(), || sizes.into())
}
