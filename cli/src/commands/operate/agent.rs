//! `fleetune agent`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use fleetune_agent::allocation::Allocation;
use fleetune_agent::workstation::{meant_gpus, run_in};
use fleetune_agent::{
    AgentError, GpuChoice, GpuSelection, GpuSettings, Settings, ShareSettings, VISIBLE_DEVICES,
};
use fleetune_proto::ErrorCode;
use fleetune_proto::tls::{Token, TokenKind};
use fleetune_shared::view::AgentView;
use fleetune_shared::{AgentName, ByteSize};

use super::agent_history::{ListHours, ShowAgent};
use super::allowed_rewards::AllowedRewardArgs;
use super::owner::OwnerArgs;
use crate::Failure;
use crate::commands::account::agents::Agents;
use crate::commands::one_key::OneKey;
use crate::commands::options::device::DeviceArg;
use crate::commands::options::duration::positive_duration;
use crate::context::{Context, block_on, block_on_one_thread};
use crate::failure::REFUSED;
use crate::fleet::{
    FolderLink, coordinator_folder, data_folder, init_service, local_rosters, shutdown_signal,
};
use crate::output::{AgentList, to_json};

/// Offer this machine's GPU to a fleet; list, show, pause, drain or remove agents.
///
/// An agent runs until it is stopped, unless it has --exit-after-idle. It offers this machine's own
/// GPU, or a declared one, for which the CPU computes.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Agent {
    #[command(subcommand)]
    other: Option<Action>,
    /// Address of the coordinator, or several with commas [default: --coordinator]
    #[arg(long, value_name = "ADDRESS")]
    join: Option<String>,
    /// Token from `fleetune token create --agent`; needed once, if the coordinator runs on another
    /// machine or under another account
    #[arg(long, env = "FLEETUNE_JOIN_TOKEN", hide_env_values = true)]
    token: Option<Token>,
    /// Serve cached models and data to other agents at this address, such as 0.0.0.0:7071
    ///
    /// Only agents of the same fleet can connect, and they can only fetch files whose hash they
    /// know. `fleetune job logs` says where each large file came from. Through this address the
    /// GPU can also join another agent's training that has `use_idle_gpus`.
    #[arg(long, value_name = "ADDRESS")]
    share: Option<SocketAddr>,
    /// Address that other agents connect to, if it is not the one in --share
    ///
    /// A forwarded port needs it, for example.
    #[arg(long, value_name = "HOST:PORT", requires = "share", value_parser = host_and_port)]
    share_as: Option<String>,
    /// Make the agent temporary, and end it after this time without a job, such as 5m or `never`
    ///
    /// This is for a Slurm allocation or a pod. The time also counts while no coordinator answers.
    /// With several GPUs, it counts once all are idle. The exit status is 0.
    ///
    /// Also with `never`, the agent ends when it is drained or paused and has no job, and the next
    /// agent with its name inherits nothing; see `fleetune docs slurm-and-kubernetes#temporary-agents`.
    /// If the flag is given several times, the last one counts.
    #[arg(long, value_name = "TIME", env = "FLEETUNE_EXIT_AFTER_IDLE", hide_env_values = true)]
    #[arg(value_parser = idle_limit, overrides_with = "exit_after_idle")]
    exit_after_idle: Option<IdleLimit>,
    #[command(flatten)]
    pub(crate) gpu: GpuArgs,
}

/// Time after which an idle agent ends; `None` for never.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct IdleLimit(Option<Duration>);

fn idle_limit(text: &str) -> Result<IdleLimit, String> {
    if text == "never" {
        return Ok(IdleLimit(None));
    }
    let time = positive_duration(text).map_err(|expected| format!("{expected}, or `never`"))?;
    Ok(IdleLimit(Some(time)))
}

#[derive(Debug, Subcommand)]
enum Action {
    List(Agents),
    /// Show an agent, its hours by day, and its faults and disappearances
    ///
    /// OFFERED is the sum of JOBS, BOOKED and IDLE. OWNER is the time in which the owner was active
    /// or had paused the agent, and that outside --available. FAULTY is the time with a GPU error,
    /// above the temperature limit, or in backoff after machine faults.
    ///
    /// JOBS equals the hours of `fleetune usage`, except that jobs which share the GPU count once,
    /// and that time in which no coordinator ran does not count.
    Show(ShowAgent),
    /// List the hours of all agents: offered, used, idle, taken by the owner, faulty and offline
    ///
    /// The columns are those of `agent show`. The history of an agent is removed with the agent.
    History(ListHours),
    /// Have an agent's jobs write checkpoints and stop at once; it gets no jobs until it is resumed
    ///
    /// The jobs then move to other agents. Admins and the user who runs the agent may pause it.
    Pause {
        /// The agent's name; on a workstation itself, its name stands for all its agents
        name: AgentName,
    },
    /// Let an agent take jobs again after a pause, or during a backoff after machine faults
    Resume {
        /// The agent's name; on a workstation itself, its name stands for all its agents
        name: AgentName,
    },
    /// Let an agent finish its jobs and give it no new ones
    Drain {
        /// The agent's name
        name: AgentName,
        /// Give it new jobs again
        #[arg(long)]
        undo: bool,
    },
    /// Remove an agent that is gone; another agent can then use its name
    ///
    /// Its jobs return to the queue.
    Remove(AgentArg),
}

#[derive(Debug, Args)]
struct AgentArg {
    /// The agent's name
    name: AgentName,
}

/// GPU that an agent offers, and the agent's name and folders.
#[derive(Debug, Args)]
pub(crate) struct GpuArgs {
    /// Name of the agent, unique in the fleet [default: the machine's name; a second agent with
    /// --data-dir adds that of its folder]
    #[arg(long)]
    pub(crate) name: Option<AgentName>,
    /// Device to compute on
    #[arg(long, default_value = "auto")]
    device: DeviceArg,
    /// Memory size of a declared GPU, such as 10GiB; its jobs are limited to it
    #[arg(long, value_name = "SIZE")]
    vram: Option<ByteSize>,
    /// Name that the fleet shows for the GPU, such as "RTX 3080"; only with --device cpu does a
    /// known name also set --vram
    // Installed units may contain the aliases of this flag and of `--max-jobs-per-gpu`.
    #[arg(long, value_name = "NAME", alias = "card")]
    gpu_name: Option<String>,
    /// Index of the GPU in nvidia-smi, a list, or `all` [default: the first in
    /// CUDA_VISIBLE_DEVICES, or 0]
    ///
    /// 0:1 is MIG instance 1 of GPU 0, and a UUID works too. A list such as 0,2 or `all` starts one
    /// agent for each GPU, named NAME-0 and so on.
    ///
    /// `all` means the GPUs in CUDA_VISIBLE_DEVICES if that is set, and otherwise every GPU and MIG
    /// instance; one that cannot be used is left out with a warning. The agent of a single GPU is
    /// named NAME. For a UUID in a list, the agent's name has the beginning of the UUID in place of
    /// the number.
    ///
    /// Numbers in CUDA_VISIBLE_DEVICES count from the fastest GPU, unlike those of this flag.
    /// `service install` writes that variable into the unit if it is set.
    #[arg(long, value_name = "N|N:M|UUID")]
    #[expect(clippy::doc_markdown, reason = "it is help text")]
    gpu: Option<GpuSelection>,
    /// Maximum number of jobs on the GPU at once [default: 1 on a GPU, as many as fit on a declared
    /// one]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..), alias = "max-jobs-per-card")]
    max_jobs_per_gpu: Option<u32>,
    /// Label that recipes can require in `labels`; may be given several times
    ///
    /// The label `bookable` lets users book the GPU for their own programs, with `fleetune book`.
    #[arg(long = "label", value_name = "WORD", value_parser = label)]
    labels: Vec<String>,
    /// Maximum disk space for cached models and data, such as 100GiB [default: half of the free
    /// space]
    ///
    /// The files of running jobs stay even above the limit, until the next download. A smaller
    /// limit takes effect when the agent starts.
    #[arg(long, value_name = "SIZE")]
    cache_size: Option<ByteSize>,
    /// Folder for models, data and running jobs
    ///
    /// An agent's default folder is `~/.local/share/fleetune/agent-NAME`. `fleetune up` puts the
    /// data of its coordinator and its agent into DIR/coordinator and DIR/agent.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Program to start as `PROGRAM trainer ORDER` for every attempt [default: this program]
    #[arg(long, value_name = "PROGRAM", hide = true)]
    trainer: Option<PathBuf>,
    #[command(flatten)]
    owner: OwnerArgs,
    #[command(flatten)]
    pub(crate) rewards: AllowedRewardArgs,
}

impl GpuArgs {
    /// Builds the agent's settings. The trainer is this program unless `--trainer` is given.
    pub(crate) fn settings(&self, join: &str) -> Result<Settings, Failure> {
        let mut name = self.name.clone().unwrap_or_else(own_name);
        let usual = data_folder(&format!("agent-{name}"));
        // A user without a home folder has no usual one.
        if let (None, Some(folder), Ok(usual)) = (&self.name, &self.data_dir, &usual) {
            name = fleetune_agent::Roster::default_name(name, folder, usual, join)
                .map_err(|error| Failure::new("io", error.to_string()))?;
        }
        let data_dir = self.data_dir.clone().map_or(usual, Ok)?;
        let vram = match (self.vram, &self.gpu_name) {
            (None, Some(gpu)) if self.device == DeviceArg::Cpu => {
                Some(crate::commands::check::estimate::nominal_memory(gpu)?)
            }
            (vram, _) => vram,
        };
        let mut settings = Settings::new(name, join.to_owned(), data_dir)
            .map_err(|error| Failure::new("io", format!("this program's own path: {error}")))?;
        settings.cache_bytes_max = self.cache_size;
        settings.program = self.trainer.clone().unwrap_or(settings.program);
        settings.gpu = GpuSettings {
            device: self.device.into(),
            vram,
            name: self.gpu_name.clone(),
            gpu: GpuChoice::default(),
            max_jobs: self.max_jobs_per_gpu,
            labels: self.labels.iter().cloned().collect(),
        };
        settings.gpu.gpu = match &self.gpu {
            Some(GpuSelection::List(list)) if list.len() == 1 => list[0].clone(),
            Some(several) => {
                settings.workstation = Some(several.clone());
                GpuChoice::default()
            }
            None => first_visible_gpu(&settings)?,
        };
        settings.owner = self.owner.policy();
        self.rewards.apply(&mut settings)?;
        Ok(settings)
    }
}

/// Returns the first GPU that this process may use.
fn first_visible_gpu(settings: &Settings) -> Result<GpuChoice, Failure> {
    let Some(list) = std::env::var_os(VISIBLE_DEVICES) else { return Ok(GpuChoice::default()) };
    let first = GpuChoice::first_visible(&list.to_string_lossy());
    if settings.gpu.computing_device() == fleetune_shared::Device::Cpu {
        // No GPU needs to be visible.
        return Ok(first.unwrap_or_default());
    }
    let first = first.map_err(|_| {
        let why = format!("{VISIBLE_DEVICES} is `{}`, which names no GPU", list.display());
        Failure::usage(&why).hint("unset it, or choose a GPU with --gpu")
    })?;
    Ok(meant_gpus(settings, &[first]).map_err(|why| Failure::new("agent", why))?.remove(0))
}

/// Trims and validates a label.
pub(super) fn label(text: &str) -> Result<String, String> {
    let trimmed = text.trim();
    let fits = (1..=63).contains(&trimmed.chars().count());
    if fits && !trimmed.chars().any(char::is_control) {
        Ok(trimmed.to_owned())
    } else {
        Err("expected 1 to 63 printable characters".into())
    }
}

/// Validates an address that other agents connect to.
fn host_and_port(text: &str) -> Result<String, String> {
    let (host, port) = text.rsplit_once(':').ok_or("expected HOST:PORT, such as desk-3:7071")?;
    let named = !host.is_empty() && !host.contains(|c: char| c.is_whitespace() || c == '/');
    match port.parse::<u16>() {
        Ok(1..) if named && text.len() <= 200 => Ok(text.to_owned()),
        _ => Err("expected HOST:PORT, such as desk-3:7071".into()),
    }
}

/// Returns this machine's host name without characters that are invalid in an agent name.
fn own_name() -> AgentName {
    // A Mac takes its host name from each network, and its agent serves no other machine.
    let host = if cfg!(target_os = "macos") { Ok("mac".into()) } else { hostname::get() };
    let host = host.unwrap_or_default().to_string_lossy().into_owned();
    let fits = |c: &char| c.is_ascii_alphanumeric() || "-_.".contains(*c);
    let name: String = host.chars().filter(fits).take(63).collect();
    let fallback = || AgentName::try_from("agent".to_owned());
    AgentName::try_from(name).or_else(|_| fallback()).unwrap_or_else(|_| unreachable!())
}

impl Agent {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        match self.other {
            Some(other) => block_on(async {
                let agents = match other {
                    Action::List(list) => return list.run(context).await,
                    Action::Show(show) => return show.run(context).await,
                    Action::History(list) => return list.run(context).await,
                    Action::Drain { name, undo } => {
                        let drain = async { Ok(context.client()?.drain(&name, !undo).await?) };
                        let agent =
                            drain.await.or_else(|why| Err(explain_drain(context, &name, why)?))?;
                        vec![agent]
                    }
                    Action::Pause { name } => pause(context, &name, true).await?,
                    Action::Resume { name } => resume(context, &name).await?,
                    Action::Remove(AgentArg { name }) => {
                        context.client()?.forget_agent(&name).await?;
                        let text = format!(
                            "removed agent {name}; if it comes back, it joins as a new one"
                        );
                        return context.output.result(&text, name.as_str(), || {
                            to_json(&OneKey::Agent { agent: name.to_string() })
                        });
                    }
                };
                context.output.show(&AgentList::new(&agents))
            }),
            None => {
                if self.token.as_ref().is_some_and(|token| token.kind != TokenKind::Agent) {
                    return Err(Failure::usage(
                        "this token is for a user or a coordinator, not for an agent",
                    )
                    .hint("`fleetune token create --agent` prints one for an agent"));
                }
                init_service();
                let join = self.join.as_deref().unwrap_or(&context.coordinator);
                let mut settings = self.gpu.settings(join)?;
                settings.token = self.token;
                settings.coordinator_dir = coordinator_folder(join);
                let _link = FolderLink::of_agent(&settings.name, &settings.data_dir);
                settings.share =
                    self.share.map(|listen| ShareSettings { listen, advertised: self.share_as });
                let allocation = self.exit_after_idle.map(|limit| Allocation::new(limit.0));
                block_on_one_thread(async {
                    Box::pin(run_in(allocation, settings, shutdown_signal()))
                        .await
                        .map_err(to_failure)
                })
            }
        }
    }
}

/// Names the fleet of an agent on this machine to a user without a login, whose request has not
/// reached it.
fn explain_drain(
    context: &Context,
    name: &AgentName,
    failure: Failure,
) -> Result<Failure, Failure> {
    if context.token().is_some() {
        return Ok(failure);
    }
    let roster = local_rosters()?.into_iter().find(|it| it.names().any(|known| known == name));
    Ok(match roster.map(|roster| roster.address) {
        Some(address) if fleetune_proto::uses_tls(&address) => failure.hint(format!(
            "`{name}` belongs to the fleet at {address}, where draining needs an admin's login; \
             `fleetune agent pause {name}` needs none"
        )),
        Some(address) if address != context.coordinator => failure
            .hint(format!("`{name}` has joined {address}; name that address with --coordinator")),
        _ => failure,
    })
}

/// Ends a pause, and warns of a drain, which only an admin may end.
async fn resume(context: &Context, name: &AgentName) -> Result<Vec<AgentView>, Failure> {
    let agents = pause(context, name, false).await?;
    for agent in agents.iter().filter(|agent| agent.draining) {
        let name = &agent.name;
        context.output.warn(&format!(
            "`{name}` is still draining; `fleetune agent drain {name} --undo` gives it jobs again"
        ));
    }
    Ok(agents)
}

/// Pauses or resumes an agent, or all agents of a workstation on this machine. An agent on this
/// machine is asked for with its own certificate, so that its owner needs no login.
async fn pause(
    context: &Context,
    name: &AgentName,
    paused: bool,
) -> Result<Vec<AgentView>, Failure> {
    let (mut own, mut here) = (Vec::new(), Vec::new());
    for roster in local_rosters()?.iter().filter(|roster| context.may_mean(&roster.address)) {
        own.extend(roster.clients(name).map_err(to_failure)?);
        here.extend(roster.names().map(ToString::to_string));
    }
    if own.is_empty() {
        let as_user = async {
            let client = context.client()?;
            let agent = client.pause(name, paused).await?;
            Ok::<_, Failure>(vec![agent])
        };
        return as_user.await.map_err(|failure| match here.as_slice() {
            [] => failure,
            names => failure.hint(format!(
                "without a login, name an agent that runs here: {}",
                names.join(", ")
            )),
        });
    }
    let mut agents = Vec::new();
    for (name, client) in own {
        agents.push(match (client.pause(&name, paused).await, context.client()) {
            (Err(error), Ok(user)) if error.code == ErrorCode::Denied => {
                user.pause(&name, paused).await?
            }
            (answer, _) => answer?,
        });
    }
    Ok(agents)
}

/// Converts an agent's error for display.
pub(crate) fn to_failure(error: AgentError) -> Failure {
    let failure = Failure::new("agent", error.to_string());
    match error {
        AgentError::Refused { .. } | AgentError::NoToken(_) => failure.status(REFUSED),
        _ => failure,
    }
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;

    use super::*;

    #[test]
    fn the_last_idle_limit_counts() {
        let last = |value: &str| {
            let line = ["agent", "--exit-after-idle", "5m", "--exit-after-idle", value];
            let matches =
                Agent::augment_args(clap::Command::new("agent")).try_get_matches_from(line);
            Agent::from_arg_matches(&matches.ok()?).ok()?.exit_after_idle
        };
        assert_eq!(last("2s"), Some(IdleLimit(Some(Duration::from_secs(2)))));
        assert_eq!(last("never"), Some(IdleLimit(None)));
        assert_eq!([last("0s"), last("soon")], [None, None]);
    }
}
