//! Conversions of GPU availability.

use fleetune_shared::{Availability, ByteSize, OwnerActivity};

use super::{ConvertError, required, text};
use crate::v1;
use v1::availability::Reason;
use v1::owner_active::Activity;

impl From<Availability> for v1::Availability {
    fn from(availability: Availability) -> Self {
        let reason = match availability {
            Availability::Available => None,
            Availability::Owner { activity, available_at_ms } => {
                Some(Reason::Owner(v1::OwnerActive {
                    activity: Some(activity.into()),
                    available_at_ms,
                }))
            }
            Availability::OffHours { hours, available_at_ms } => {
                Some(Reason::OffHours(v1::OffHours { hours, available_at_ms }))
            }
            Availability::TooHot { celsius, celsius_max } => {
                Some(Reason::TooHot(v1::TooHot { celsius, celsius_max }))
            }
            Availability::DriverError { xid } => Some(Reason::DriverError(v1::DriverError { xid })),
            Availability::GpuLost { error } => Some(Reason::GpuLost(v1::GpuLost { error })),
            Availability::Paused => Some(Reason::Paused(v1::Paused {})),
            Availability::Backoff { faults, error, available_at_ms } => {
                Some(Reason::Backoff(v1::Backoff { faults, error, available_at_ms }))
            }
        };
        Self { reason }
    }
}

impl TryFrom<v1::Availability> for Availability {
    type Error = ConvertError;
    fn try_from(availability: v1::Availability) -> Result<Self, ConvertError> {
        Ok(match availability.reason {
            None => Self::Available,
            Some(Reason::Owner(owner)) => Self::Owner {
                activity: required("activity", owner.activity)?,
                available_at_ms: owner.available_at_ms,
            },
            Some(Reason::OffHours(off)) => Self::OffHours {
                hours: text("hours", off.hours)?,
                available_at_ms: off.available_at_ms,
            },
            Some(Reason::TooHot(v1::TooHot { celsius, celsius_max })) => {
                Self::TooHot { celsius, celsius_max }
            }
            Some(Reason::DriverError(v1::DriverError { xid })) => Self::DriverError { xid },
            Some(Reason::GpuLost(lost)) => Self::GpuLost { error: text("error", lost.error)? },
            Some(Reason::Paused(v1::Paused {})) => Self::Paused,
            Some(Reason::Backoff(v1::Backoff { faults, error, available_at_ms })) => {
                Self::Backoff { faults, error: text("error", error)?, available_at_ms }
            }
        })
    }
}

impl From<OwnerActivity> for Activity {
    fn from(activity: OwnerActivity) -> Self {
        match activity {
            OwnerActivity::Programs { name, count, vram_bytes } => {
                Self::Programs(v1::OwnerPrograms { name, count, vram_bytes: vram_bytes.0 })
            }
            OwnerActivity::Load { percent } => Self::Load(v1::OwnerLoad { percent }),
            OwnerActivity::Input => Self::Input(v1::OwnerInput {}),
        }
    }
}

impl TryFrom<Activity> for OwnerActivity {
    type Error = ConvertError;
    fn try_from(activity: Activity) -> Result<Self, ConvertError> {
        Ok(match activity {
            Activity::Programs(v1::OwnerPrograms { name, count, vram_bytes }) => Self::Programs {
                name: name.map(|name| text("name", name)).transpose()?,
                count,
                vram_bytes: ByteSize(vram_bytes),
            },
            Activity::Load(v1::OwnerLoad { percent }) => Self::Load { percent },
            Activity::Input(v1::OwnerInput {}) => Self::Input,
        })
    }
}
