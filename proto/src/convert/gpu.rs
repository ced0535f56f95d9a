//! Conversions of GPUs, offers and telemetry.

use std::collections::BTreeSet;
use std::str::FromStr;

use fleetune_shared::{
    ByteSize, Device, Gpu, Offer, PermissionError, RewardPermissions, Source, Telemetry, Throttle,
};

use super::artifact::hashes;
use super::error::Field;
use super::overview::agent_name;
use super::{ConvertError, enumeration, optional, required, text};
use crate::v1;

super::convert_enum!(Device, Device, Cpu, Cuda);
super::convert_enum!(Throttle, Throttle, Power, Heat, PowerBrake, Clocks);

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
            device: enumeration::<v1::Device, _>("device", gpu.device)?,
        })
    }
}

impl From<Offer> for v1::Offer {
    fn from(offer: Offer) -> Self {
        let RewardPermissions { commands, hosts } = offer.allowed_rewards;
        Self {
            gpu: Some(offer.gpu.into()),
            vram_bytes_foreign: offer.vram_bytes_foreign.0,
            max_jobs_per_gpu: offer.max_jobs_per_gpu,
            labels: offer.labels.into_iter().collect(),
            blobs_cached: offer.blobs_cached.into_iter().map(|blob| blob.0.to_vec()).collect(),
            availability: Some(offer.availability.into()),
            share: offer.share,
            host_memory_bytes: offer.host_memory_bytes.map(|bytes| bytes.0),
            serves: offer.serves,
            trains_online: offer.trains_online,
            allowed_reward_commands: commands.into_iter().map(Into::into).collect(),
            allowed_reward_hosts: hosts.into_iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::Offer> for Offer {
    type Error = ConvertError;
    fn try_from(offer: v1::Offer) -> Result<Self, ConvertError> {
        Ok(Self {
            gpu: required("gpu", offer.gpu)?,
            vram_bytes_foreign: ByteSize(offer.vram_bytes_foreign),
            max_jobs_per_gpu: offer.max_jobs_per_gpu,
            labels: offer
                .labels
                .into_iter()
                .map(|label| text("labels", label))
                .collect::<Result<_, _>>()?,
            blobs_cached: hashes("blobs_cached", &offer.blobs_cached)?.into_iter().collect(),
            share: offer.share.map(|address| text("share", address)).transpose()?,
            host_memory_bytes: offer.host_memory_bytes.map(ByteSize),
            serves: offer.serves,
            trains_online: offer.trains_online,
            allowed_rewards: RewardPermissions {
                commands: permissions(&offer.allowed_reward_commands)
                    .field("allowed_reward_commands")?,
                hosts: permissions(&offer.allowed_reward_hosts).field("allowed_reward_hosts")?,
            },
            availability: optional("availability", offer.availability)?.unwrap_or_default(),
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

impl From<Source> for v1::Source {
    fn from(source: Source) -> Self {
        let Source { agent, address, blobs } = source;
        let blobs = blobs.iter().map(|blob| blob.0.to_vec()).collect();
        Self { agent: agent.to_string(), address, blobs }
    }
}

impl TryFrom<v1::Source> for Source {
    type Error = ConvertError;
    fn try_from(source: v1::Source) -> Result<Self, ConvertError> {
        let v1::Source { agent, address, blobs } = source;
        Ok(Self {
            agent: agent_name("agent", agent)?,
            address: text("address", address)?,
            blobs: hashes("blobs", &blobs)?.into_iter().collect(),
        })
    }
}

impl From<Telemetry> for v1::Telemetry {
    fn from(telemetry: Telemetry) -> Self {
        let Telemetry { utilization_percent, celsius, milliwatts, throttled } = telemetry;
        let throttled = throttled.into_iter().map(|why| v1::Throttle::from(why).into()).collect();
        Self { utilization_percent, celsius, milliwatts, throttled }
    }
}

impl TryFrom<v1::Telemetry> for Telemetry {
    type Error = ConvertError;
    fn try_from(telemetry: v1::Telemetry) -> Result<Self, ConvertError> {
        let v1::Telemetry { utilization_percent, celsius, milliwatts, throttled } = telemetry;
        // Reasons added by newer agents are ignored.
        let known = |number| enumeration::<v1::Throttle, _>("throttled", number).ok();
        let throttled = throttled.into_iter().filter_map(known).collect();
        Ok(Self { utilization_percent, celsius, milliwatts, throttled })
    }
}
