//! Conversions of GPUs, offers and telemetry.

use std::collections::BTreeSet;
use std::str::FromStr;

use fleetune_shared::{
    Availability, BlobHash, ByteSize, Device, Gpu, LinkServer, Offer, PermissionError,
    RewardPermissions, Telemetry, Throttle, WorkerLinks,
};

use super::{ConvertError, Field, checked, convert_enum, convert_struct, required, text};
use crate::v1;

convert_enum!(Device, Cpu, Cuda);
convert_enum!(Throttle, Power, Heat, PowerBrake, Clocks);

impl From<Gpu> for v1::Gpu {
    fn from(gpu: Gpu) -> Self {
        Self {
            name: gpu.name,
            vram_bytes_total: gpu.vram_bytes_total.0,
            compute_major: gpu.compute_capability.map(|c| c.0),
            compute_minor: gpu.compute_capability.map(|c| c.1),
            device: v1::Device::from(gpu.device).into(),
        }
    }
}

impl TryFrom<v1::Gpu> for Gpu {
    type Error = ConvertError;
    fn try_from(gpu: v1::Gpu) -> Result<Self, ConvertError> {
        Ok(Self {
            name: text("name", gpu.name)?,
            vram_bytes_total: ByteSize(gpu.vram_bytes_total),
            compute_capability: gpu.compute_major.zip(gpu.compute_minor),
            device: checked("device", gpu.device)?,
        })
    }
}

impl From<LinkServer> for v1::LinkServer {
    fn from(LinkServer { address, agent }: LinkServer) -> Self {
        Self { address, agent: agent.to_string() }
    }
}

impl TryFrom<v1::LinkServer> for LinkServer {
    type Error = ConvertError;
    fn try_from(server: v1::LinkServer) -> Result<Self, ConvertError> {
        Ok(Self {
            address: text("address", server.address)?,
            agent: checked("agent", server.agent)?,
        })
    }
}

impl From<Offer> for v1::Offer {
    fn from(offer: Offer) -> Self {
        let RewardPermissions { commands, hosts, python } = offer.allowed_rewards;
        Self {
            gpu: Some(offer.gpu.into()),
            vram_bytes_foreign: offer.vram_bytes_foreign.0,
            max_jobs_per_gpu: offer.max_jobs_per_gpu,
            labels: offer.labels.into_iter().collect(),
            blobs_cached: offer.blobs_cached.into_iter().map(|blob| blob.0.to_vec()).collect(),
            availability: Some(offer.availability.into()),
            share: offer.share,
            host_memory_bytes: offer.host_memory_bytes.map(|bytes| bytes.0),
            host_id: offer.host_id,
            serves: offer.serves,
            trains_online: offer.trains_online,
            allowed_reward_commands: commands.into_iter().map(Into::into).collect(),
            allowed_reward_hosts: hosts.into_iter().map(Into::into).collect(),
            allows_reward_python: python,
            worker_links: offer.worker_links.map(|WorkerLinks { process, server }| {
                v1::WorkerLinks { process, server: server.map(Into::into) }
            }),
        }
    }
}

impl TryFrom<v1::Offer> for Offer {
    type Error = ConvertError;
    fn try_from(offer: v1::Offer) -> Result<Self, ConvertError> {
        let blobs: Vec<BlobHash> = checked("blobs_cached", offer.blobs_cached)?;
        let availability = offer.availability.map(Availability::try_from).transpose();
        let links = |v1::WorkerLinks { process, server }| {
            let server = server.map(LinkServer::try_from).transpose().field("worker_links")?;
            Ok::<_, ConvertError>(WorkerLinks { process, server })
        };
        Ok(Self {
            worker_links: offer.worker_links.map(links).transpose()?,
            gpu: required("gpu", offer.gpu)?,
            vram_bytes_foreign: ByteSize(offer.vram_bytes_foreign),
            max_jobs_per_gpu: offer.max_jobs_per_gpu,
            labels: offer
                .labels
                .into_iter()
                .map(|label| text("labels", label))
                .collect::<Result<_, _>>()?,
            blobs_cached: blobs.into_iter().collect(),
            share: offer.share.map(|address| text("share", address)).transpose()?,
            host_memory_bytes: offer.host_memory_bytes.map(ByteSize),
            host_id: offer.host_id,
            serves: offer.serves,
            trains_online: offer.trains_online,
            allowed_rewards: RewardPermissions {
                commands: permissions(&offer.allowed_reward_commands)
                    .field("allowed_reward_commands")?,
                hosts: permissions(&offer.allowed_reward_hosts).field("allowed_reward_hosts")?,
                python: offer.allows_reward_python,
            },
            availability: availability.field("availability")?.unwrap_or_default(),
        })
    }
}

/// Reads the commands or the hosts that an owner allows.
fn permissions<T>(texts: &[String]) -> Result<BTreeSet<T>, ConvertError>
where
    T: Ord + FromStr<Err = PermissionError>,
{
    let most = RewardPermissions::COUNT_MAX;
    if texts.len() > most {
        return Err(ConvertError::new(format!("has more than {most} entries")));
    }
    let invalid = |error| ConvertError::new(format!("has an invalid entry: {error}"));
    texts.iter().map(|text| text.parse().map_err(invalid)).collect()
}

/// Reads why a GPU is throttled. An agent of another version may have further reasons, which must not
/// cost it its heartbeat.
fn known(field: &str, numbers: Vec<i32>) -> Result<Vec<Throttle>, ConvertError> {
    Ok(numbers.into_iter().filter_map(|number| checked(field, number).ok()).collect())
}

convert_struct! { Telemetry: utilization_percent, celsius, milliwatts, throttled: known }
