//! Conversions of GPUs, offers and telemetry.

use std::collections::BTreeSet;
use std::str::FromStr;

use fleetune_shared::{
    ByteSize, Device, Gpu, Offer, PermissionError, RewardPermissions, Source, Telemetry, Throttle,
};

use super::error::Field;
use super::{ConvertError, checked, convert_struct, enumeration, optional, required, text};
use crate::v1;

super::convert_enum!(Device, Device, Cpu, Cuda);
super::convert_enum!(Throttle, Throttle, Power, Heat, PowerBrake, Clocks);

super::message_field!(Gpu, Gpu);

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

super::message_field!(Offer, Offer);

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
            blobs_cached: checked("blobs_cached", offer.blobs_cached)?,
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

convert_struct! { Source, Source: agent, address: text, blobs }

/// Reads why a GPU is throttled. Reasons added by newer agents are ignored.
fn known(field: &str, numbers: Vec<i32>) -> Result<Vec<Throttle>, ConvertError> {
    Ok(numbers.into_iter().filter_map(|number| checked(field, number).ok()).collect())
}

convert_struct! { Telemetry, Telemetry: utilization_percent, celsius, milliwatts, throttled: known }
