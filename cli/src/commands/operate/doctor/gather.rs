//! Collection of the facts. Nothing is written, and no wait is without a limit.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io, thread};

use fleetune_agent::probe::DriverSurvey;
use fleetune_agent::trial_gpus::CudaDriver;
use fleetune_agent::{Roster, free_bytes};
use fleetune_proto::ErrorCode;
use fleetune_proto::client::disk_use::stored_bytes;
use fleetune_proto::disk_warning::DiskWarning;
use fleetune_proto::health::{FleetHealth, ProblemKind};
use fleetune_proto::tls::Bundle;
use fleetune_rewards::PythonSandbox;
use fleetune_shared::{ByteSize, format_duration};
use fleetune_system::machine::kernel_release;
use nix::sys::statvfs::statvfs;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::facts::{Fact, Fleet, LocalAgent, Machine, NoFleet};
use crate::Failure;
use crate::commands::account::env::bundle_failure;
use crate::commands::operate::agent::to_failure;
use crate::context::Context;
use crate::fleet::{Logins, bytes_in, data_folder, local_folders};
use crate::output::own_clock_ms;

/// Time for the driver, which may have to wake each GPU first.
const DRIVER_WITHIN: Duration = Duration::from_secs(30);

/// `data_dir` is the folder of an agent that need not run.
pub(super) async fn machine(
    limit: Duration,
    data_dir: Option<&Path>,
    warning: DiskWarning,
) -> Machine {
    let broken = |why: String| Failure::new("machine", why);
    let survey = move || DriverSurvey::take().map_err(|error| broken(error.to_string()));
    let mut machine = Machine {
        kernel: kernel_release().map_err(|error| broken(format!("uname: {error}"))),
        driver: on_thread(DRIVER_WITHIN.max(limit), survey).await,
        // It is opened last, because the agents decide which GPUs are meant.
        cuda: Ok(CudaDriver::Missing),
        disks: Vec::new(),
        agent_folders: Vec::new(),
        filling: Vec::new(),
        named_folder: None,
        set_aside: BTreeMap::new(),
        agents: Vec::new(),
        unread: Vec::new(),
    };
    let folders = local_folders().map_err(|failure| machine.unread.push(failure));
    let own = data_folder("").map_err(|failure| machine.unread.push(failure));
    let mut requests = JoinSet::new();
    let mut rosters = Vec::new();
    let named = data_dir.map(|it| std::path::absolute(it).unwrap_or_else(|_| it.to_owned()));
    for folder in named.clone().into_iter().chain(own).chain(folders.into_iter().flatten()) {
        let is_named = named.as_ref() == Some(&folder);
        let path = fs::read_link(&folder).ok().filter(|it| it.is_absolute()).unwrap_or(folder);
        if is_named {
            machine.named_folder = Some(path.clone());
        }
        let read = path.clone();
        let inspected = on_thread(limit, move || inspect(&read)).await;
        if let Ok(Folder { roster: Some(roster), .. }) = &inspected {
            rosters.push(roster.clone());
            for (name, client) in roster.observers() {
                let (name, address) = (name.clone(), roster.address.clone());
                let banned_kernels = roster.banned_kernels(&name).to_vec();
                let computes_on_cpu = roster.computes_on_cpu();
                let client = client.map_err(to_failure);
                requests.spawn(async move {
                    let ask = async { within(limit, client?.stat(&[])).await.map(drop) };
                    LocalAgent {
                        name,
                        address,
                        admitted: ask.await,
                        banned_kernels,
                        computes_on_cpu,
                    }
                });
            }
        }
        if inspected.as_ref().is_ok_and(|it| is_named || it.roster.is_some()) {
            machine.agent_folders.push(path.clone());
            if inspected.as_ref().is_ok_and(|it| it.free.0 < warning.bytes_free_min(it.bytes_total))
            {
                machine.filling.push(path.clone());
            }
        }
        machine.set_aside.extend(inspected.iter().flat_map(|it| it.set_aside.clone()));
        machine.disks.push((path, inspected.map(|it| it.free)));
    }
    let is_kept = move |visible: &str| rosters.iter().any(|it| it.keeps_numbering(visible));
    machine.cuda =
        on_thread(DRIVER_WITHIN.max(limit), move || Ok(CudaDriver::open(is_kept)?)).await;
    machine.agents = requests.join_all().await;
    machine.agents.sort_by(|a, b| a.name.cmp(&b.name));
    machine
}

struct Folder {
    free: ByteSize,
    /// Size of its disk.
    bytes_total: u64,
    roster: Option<Roster>,
    set_aside: Vec<(PathBuf, ByteSize)>,
}

/// Looks at a data folder, which need not exist.
fn inspect(folder: &Path) -> Fact<Folder> {
    let free = match fs::read_dir(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => free_bytes(folder),
    };
    let free = free.map_err(|error| Failure::new("io", error.to_string()))?;
    let disk = statvfs(folder.ancestors().find(|it| it.exists()).unwrap_or(folder))
        .map_err(|error| Failure::new("io", error.to_string()))?;
    let bytes_total = disk.blocks() as u64 * disk.fragment_size() as u64;
    let roster = Roster::read(folder).map_err(to_failure)?;
    let kept = |folder: &Path| {
        let path = folder.join("set-aside").canonicalize().ok()?;
        let bytes = bytes_in(&path);
        (bytes > 0).then_some((path, ByteSize(bytes)))
    };
    let set_aside =
        roster.iter().flat_map(Roster::folders).chain([folder]).filter_map(kept).collect();
    Ok(Folder { free: ByteSize(free), bytes_total, roster, set_aside })
}

pub(super) async fn fleet(context: &Context, limit: Duration) -> Result<Fleet, NoFleet> {
    // Without its login, the context may have the address of another fleet.
    Logins::read().map_err(NoFleet::Login)?;
    let no_fleet = |failure| {
        if has_code(&failure, ErrorCode::Denied.as_str()) {
            NoFleet::Login(context.explain(failure))
        } else if has_code(&failure, ErrorCode::Refused.as_str()) {
            // No state of the fleet refuses the list of members.
            NoFleet::OtherProtocol(failure)
        } else {
            NoFleet::Unreachable(failure)
        }
    };
    let client = context.client().map_err(no_fleet)?;
    let before_ms = own_clock_ms();
    // A member answers this request without a leader too.
    let health = match within(limit, client.health()).await {
        Err(failure) if has_code(&failure, "timeout") => {
            return Err(no_fleet(failure.within(&client.addresses().join(", "))));
        }
        health => health.map_err(no_fleet)?,
    };
    let asked_ms = before_ms..=own_clock_ms().max(before_ms);
    let address = client.answering_address().await;
    let certificate = async {
        let authority = context.token()?.authority;
        let verify = async { Bundle::fetch(&address, authority).await?.verify(&address).await };
        Some(within(limit, async { verify.await.map_err(bundle_failure) }).await)
    };
    let lacks_space = has_disk_problem(&health);
    // The coordinator looks at the files of all jobs for this.
    let stored =
        async { if lacks_space { Some(within(limit, stored_bytes(&client)).await) } else { None } };
    let (stored, user, agents, overview, backup, certificate) = tokio::join!(
        Box::pin(stored),
        within(limit, client.identity()),
        within(limit, client.agents()),
        within(limit, Box::pin(client.overview())),
        within(limit, client.last_backup()),
        certificate
    );
    Ok(Fleet {
        address,
        health,
        asked_ms,
        user,
        certificate,
        agents,
        failing_autoscalers: overview.map(|it| it.failing_autoscalers),
        backup,
        stored,
    })
}

fn has_disk_problem(health: &FleetHealth) -> bool {
    health.problems().any(|(_, it)| matches!(it.kind, ProblemKind::Disk | ProblemKind::Filling))
}

fn has_code(failure: &Failure, code: &str) -> bool {
    matches!(failure, Failure::Error(report) if report.code == code)
}

async fn within<T>(
    limit: Duration,
    answer: impl Future<Output = Result<T, impl Into<Failure>>>,
) -> Fact<T> {
    let late = |_| {
        let why = format!("no answer within {}", format_duration(limit.as_millis() as u64));
        Failure::new("timeout", why)
    };
    tokio::time::timeout(limit, Box::pin(answer)).await.map_err(late)?.map_err(Into::into)
}

/// Runs a call that may hang in a driver or a file system. A runtime would wait for its own threads.
async fn on_thread<T: Send + 'static>(
    limit: Duration,
    call: impl FnOnce() -> Fact<T> + Send + 'static,
) -> Fact<T> {
    let (sender, answer) = oneshot::channel();
    thread::spawn(move || drop(sender.send(call())));
    let crashed = |_| Failure::new("internal", "the check has crashed");
    within(limit, async { answer.await.map_err(crashed)? }).await
}

/// Tries the sandbox for Python rewards, and returns its interpreter.
pub(super) fn python(name: &Path) -> Result<String, String> {
    let sandbox = PythonSandbox::new(name, PythonSandbox::MEMORY).map_err(|it| it.to_string())?;
    sandbox.check(&std::env::temp_dir()).map(|()| sandbox.interpreter().display().to_string())
}
