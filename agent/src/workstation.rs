//! Start of the agents of one process: a single one, or one for each GPU of a workstation.
//!
//! The agents of a workstation have one key, so that one join token admits them all, and one cache.
//! Each has its own name, certificate, attempts and owner policy.

use std::sync::Arc;

use fleetune_shared::{AgentName, Device};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, error, info_span, warn};

use crate::allocation::Allocation;
use crate::cache::Cache;
use crate::compile_cache::CompileCache;
use crate::folder::DataFolder;
use crate::gpu_choice::{GpuChoice, GpuSelection, VISIBLE_DEVICES, as_cuda_counts, cuda_gpus};
use crate::membership::has_joined;
use crate::owner::HostPressure;
use crate::peers::Switch;
use crate::probe::{GpuSettings, Probe, ProbeError, all_gpus};
use crate::roster::Roster;
use crate::session::{self, Member};
use crate::{AgentError, Settings, trial_gpus};

/// Lends the GPUs of `settings` until `shutdown` resolves. Then trainers write checkpoints, and
/// their jobs return to the coordinator.
///
/// Trainers continue while the coordinator is unreachable. Their results are delivered later.
///
/// # Errors
/// No GPU, a data folder in use, or a coordinator that refuses every agent permanently.
pub async fn run(
    settings: Settings,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), AgentError> {
    Box::pin(run_in(None, settings, shutdown)).await
}

/// Does what [`run`] does. In an allocation the agents are temporary, and also end by themselves.
///
/// # Errors
/// As [`run`].
pub async fn run_in(
    allocation: Option<Allocation>,
    settings: Settings,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), AgentError> {
    let allocation = allocation.map(Arc::new);
    let root = DataFolder::open(&settings.data_dir)?;
    let key = root.key()?;
    let coordinator = settings.coordinator_dir.as_deref();
    let cache = Arc::new(Cache::new(root.blobs()?, coordinator, settings.cache_bytes_max));
    let has_joined = has_joined(&root.agent_folders()?, &settings.join)?;
    let compiled = CompileCache::of(root.root());
    let kept = kept_numbering(&settings)?;
    let explain = |error| with_remedy(error, &settings);
    let (host_pressure, switch) = (HostPressure::default(), Switch::new());
    let Some(selection) = &settings.workstation else {
        let probe =
            Probe::open(&settings.gpu, &settings.program, Some(&compiled)).map_err(explain)?;
        Roster::of(&settings, kept, [(&settings, &probe)]).write(root.root())?;
        let member = Member {
            settings,
            root: root.root().into(),
            folder: root,
            probe,
            key,
            has_joined,
            host_pressure,
            switch,
            cache,
            allocation,
        };
        return Box::pin(session::run(member, shutdown)).await;
    };
    let mut members: Vec<Member> = Vec::new();
    for (gpu, probe) in probes(&settings, selection, &compiled).map_err(explain)? {
        let label = gpu.gpu.label();
        let name = format!("{}-{label}", settings.name);
        let name =
            AgentName::try_from(name).map_err(|error| AgentError::Name(error.to_string()))?;
        let data_dir = root.of_gpu(&label);
        // The first agent serves the common cache.
        let share = settings.share.clone().filter(|_| members.is_empty());
        let folder = DataFolder::open(&data_dir)?;
        let settings = Settings { name, data_dir, gpu, share, ..settings.clone() };
        members.push(Member {
            settings,
            folder,
            root: root.root().into(),
            probe,
            key: key.clone(),
            host_pressure: host_pressure.clone(),
            switch: Arc::clone(&switch),
            has_joined,
            cache: Arc::clone(&cache),
            allocation: allocation.clone(),
        });
    }
    Roster::of(&settings, kept, members.iter().map(|it| (&it.settings, &it.probe)))
        .write(root.root())?;
    run_all(members, shutdown).await
}

/// Replaces an error of NVML by that of CUDA, if there is one, which names the remedy for a broken
/// driver.
fn with_remedy(error: ProbeError, settings: &Settings) -> ProbeError {
    if matches!(error, ProbeError::NoDriver { .. } | ProbeError::Nvml(_))
        && settings.gpu.computing_device() == Device::Cuda
        && let Err(why) = cuda_gpus(&settings.program)
    {
        return ProbeError::Unusable { name: settings.gpu.gpu.to_string(), why };
    }
    error
}

fn kept_numbering(settings: &Settings) -> Result<Option<String>, AgentError> {
    let visible = std::env::var_os(VISIBLE_DEVICES).map(|it| it.to_string_lossy().into_owned());
    Roster::kept_numbering(&settings.data_dir, visible)
}

/// Returns the GPU that each of the first `entries` of [`VISIBLE_DEVICES`] means: that of CUDA, unless
/// the agent has lent another one under this number since a version before 0.5.0.
///
/// # Errors
/// The fault of the driver with its remedy, or that of the data folder.
pub fn meant_gpus(settings: &Settings, entries: &[GpuChoice]) -> Result<Vec<GpuChoice>, String> {
    let cuda = cuda_gpus(&settings.program)?;
    let is_kept = kept_numbering(settings).map_err(|error| error.to_string())?.is_some();
    let meant = |(place, entry): (usize, &GpuChoice)| {
        if !is_kept || !matches!(entry, GpuChoice::Index(_)) {
            return as_cuda_counts(entry.clone(), cuda.get(place));
        }
        // The agent reports an error when it opens the GPU itself.
        if let Some(other) = cuda.get(place)
            && let Ok(lent) = trial_gpus::probe(entry.clone())
            && lent.gpu_uuid() != Some(other.uuid.as_str())
        {
            warn!(
                "the agent keeps GPU {entry} of `nvidia-smi`, although {entry} in {VISIBLE_DEVICES} \
                 means {} ({}) for other programs; choose one with --gpu",
                other.name, other.uuid
            );
        }
        entry.clone()
    };
    Ok(entries.iter().enumerate().map(meant).collect())
}

/// Opens the selected GPUs. `all` leaves out those that cannot be used, unless none is left.
fn probes(
    settings: &Settings,
    selection: &GpuSelection,
    compiled: &CompileCache,
) -> Result<Vec<(GpuSettings, Probe)>, ProbeError> {
    let mut of_entries = Vec::new();
    let choices = match (selection, std::env::var_os(VISIBLE_DEVICES)) {
        (GpuSelection::List(list), _) => list.clone(),
        (GpuSelection::All, Some(list)) => {
            let list = list.to_string_lossy();
            let entries = GpuChoice::visible(&list);
            if settings.gpu.computing_device() == Device::Cuda {
                of_entries = meant_gpus(settings, &entries)
                    .map_err(|why| ProbeError::Unusable { name: list.to_string(), why })?;
            }
            entries
        }
        (GpuSelection::All, None) => all_gpus()?,
    };
    let (mut opened, mut failure) = (Vec::<(GpuSettings, Probe)>::new(), ProbeError::NoneVisible);
    for (place, gpu) in choices.into_iter().enumerate() {
        // The agent is named after the choice as it is written.
        let meant = GpuSettings {
            gpu: of_entries.get(place).unwrap_or(&gpu).clone(),
            ..settings.gpu.clone()
        };
        let gpu = GpuSettings { gpu, ..settings.gpu.clone() };
        let is_taken = |uuid| opened.iter().any(|(_, other)| other.gpu_uuid() == Some(uuid));
        match Probe::open(&meant, &settings.program, Some(compiled)) {
            Ok(probe) if probe.gpu_uuid().is_some_and(is_taken) => {
                return Err(ProbeError::NamedTwice(gpu.gpu));
            }
            Ok(probe) => opened.push((gpu, probe)),
            Err(error) if *selection == GpuSelection::All => {
                warn!("GPU {} gets no agent: {error}", gpu.gpu);
                failure = error;
            }
            Err(error) => return Err(error),
        }
    }
    if opened.is_empty() { Err(failure) } else { Ok(opened) }
}

/// Runs agents until all have ended. One that fails does not end the others.
async fn run_all(
    members: Vec<Member>,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), AgentError> {
    let (stop, mut sessions) = (CancellationToken::new(), JoinSet::new());
    for member in members {
        let (name, stopped) = (member.settings.name.clone(), stop.clone().cancelled_owned());
        let session =
            Box::pin(session::run(member, stopped)).instrument(info_span!("agent", %name));
        sessions.spawn(async move { (name, session.await) });
    }
    let mut shutdown = std::pin::pin!(shutdown);
    loop {
        tokio::select! {
            () = &mut shutdown, if !stop.is_cancelled() => stop.cancel(),
            ended = sessions.join_next() => match ended {
                None => return Ok(()),
                Some(Ok((_, Ok(())))) => {}
                Some(Ok((_, Err(error)))) if sessions.is_empty() => return Err(error),
                Some(Ok((name, Err(error)))) => error!("agent {name} has ended: {error}"),
                Some(Err(error)) => std::panic::resume_unwind(error.into_panic()),
            },
        }
    }
}
