//! Availability of a GPU for jobs. Its owner has priority.
//!
//! The agent derives it from measurements (`agent/src/owner`) and sends it in its offer. The
//! scheduler places jobs by it, and all front ends show it in the same words.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ByteSize;

/// Availability of a GPU for jobs. Times are milliseconds since the Unix epoch.
///
/// `state`: `available`, or why the GPU takes no jobs: `owner`, `off_hours`, `too_hot`,
/// `driver_error`, `gpu_lost`, `paused` or `backoff`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum Availability {
    /// The GPU accepts jobs.
    #[default]
    #[serde(alias = "open")]
    Available,
    /// Used by its owner, now or a short time ago.
    Owner {
        /// For `owner`, the `programs`, the `load` or the `input` that was noticed.
        #[serde(alias = "sign")]
        #[schemars(with = "serde_json::Value")]
        activity: OwnerActivity,
        /// When the GPU is expected to take jobs again; `null` while its owner is active.
        #[serde(alias = "opens_ms")]
        available_at_ms: Option<u64>,
    },
    /// Outside of the configured hours.
    OffHours {
        /// For `off_hours`, the hours in which it is lent.
        hours: String,
        /// Start of the next available period.
        #[serde(alias = "opens_ms")]
        available_at_ms: Option<u64>,
    },
    /// Above the temperature limit.
    TooHot {
        /// For `too_hot`, its temperature in °C.
        celsius: u32,
        /// For `too_hot`, the limit in °C.
        celsius_max: u32,
    },
    /// The driver reported an error that needs attention.
    DriverError {
        /// For `driver_error`, NVIDIA's number of the error.
        xid: u64,
    },
    /// The driver does not respond.
    #[serde(alias = "gone")]
    GpuLost {
        /// For `gpu_lost` and `backoff`, the last message.
        error: String,
    },
    /// Paused by a user.
    Paused,
    /// Excluded by the scheduler for a while, because several jobs failed with machine faults.
    #[serde(alias = "resting")]
    Backoff {
        /// For `backoff`, the number of faults in a row.
        faults: u32,
        /// Error message of the last fault.
        error: String,
        /// End of the backoff.
        #[serde(alias = "opens_ms")]
        available_at_ms: u64,
    },
}

/// Activity by which an owner's use is detected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OwnerActivity {
    /// Processes that hold memory on the GPU.
    Programs {
        /// Name of the largest process, if known.
        name: Option<String>,
        /// Number of processes.
        count: u32,
        /// Memory held by all of them.
        vram_bytes: ByteSize,
    },
    /// GPU utilisation by processes other than Fleetune's.
    Load {
        /// Utilisation in percent.
        percent: u32,
    },
    /// Use of a keyboard, a mouse or a terminal.
    Input,
}

impl Availability {
    /// Returns whether the GPU accepts new jobs.
    #[must_use]
    pub fn is_available(&self) -> bool {
        *self == Self::Available
    }

    /// Returns whether running jobs are evicted. Jobs that survived a driver error may continue.
    #[must_use]
    pub fn evicts_jobs(&self) -> bool {
        !matches!(self, Self::Available | Self::DriverError { .. } | Self::Backoff { .. })
    }

    /// Returns when the GPU becomes available, if it is unavailable and the time is known.
    #[must_use]
    pub fn available_at_ms(&self) -> Option<u64> {
        match self {
            Self::Owner { available_at_ms, .. } | Self::OffHours { available_at_ms, .. } => {
                *available_at_ms
            }
            Self::Backoff { available_at_ms, .. } => Some(*available_at_ms),
            _ => None,
        }
    }

    /// Converts the times to a clock that is `ahead_ms` ahead.
    #[must_use]
    pub fn by_clock(mut self, ahead_ms: i64) -> Self {
        let (Self::Owner { available_at_ms, .. } | Self::OffHours { available_at_ms, .. }) =
            &mut self
        else {
            return self;
        };
        *available_at_ms = available_at_ms.map(|ms| ms.saturating_add_signed(ahead_ms));
        self
    }

    /// Returns the name shown in tables.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Available => "available",
            Self::Owner { .. } => "in use",
            Self::OffHours { .. } => "off hours",
            Self::TooHot { .. } => "too hot",
            Self::DriverError { .. } => "error",
            Self::GpuLost { .. } => "GPU lost",
            Self::Paused => "paused",
            Self::Backoff { .. } => "backoff",
        }
    }

    /// Returns why the GPU is unavailable, with measured values, or `None` if it is available.
    /// Remaining times are relative to `now_ms`.
    #[must_use]
    pub fn reason(&self, now_ms: u64) -> Option<String> {
        let remaining = |ms: u64| format_duration(ms.saturating_sub(now_ms));
        Some(match self {
            Self::Available => return None,
            Self::Owner { activity, available_at_ms: None } => {
                format!("its owner uses it: {}", activity.reason())
            }
            Self::Owner { activity, available_at_ms: Some(ms) } => format!(
                "its owner used it: {}; available in {} if it stays idle",
                activity.reason(),
                remaining(*ms)
            ),
            Self::OffHours { hours, available_at_ms: None } => format!("available {hours}"),
            Self::OffHours { hours, available_at_ms: Some(ms) } => {
                format!("available {hours}; next in {}", remaining(*ms))
            }
            Self::TooHot { celsius, celsius_max } => {
                format!("too hot: {celsius} °C, limit {celsius_max} °C")
            }
            Self::DriverError { xid } => format!(
                "its driver reported error Xid {xid}; look at the GPU, then restart the agent"
            ),
            Self::GpuLost { error } => format!("its driver does not answer: {error}"),
            Self::Paused => "paused by a user".into(),
            Self::Backoff { faults, error, available_at_ms } => format!(
                "in backoff for {} after {faults} machine faults in a row, the last: {error}",
                remaining(*available_at_ms)
            ),
        })
    }
}

impl OwnerActivity {
    fn reason(&self) -> String {
        match self {
            Self::Programs { name, count, vram_bytes } => {
                let name = name.as_deref().unwrap_or("a program that the driver does not name");
                match count {
                    // Programs that need host memory may have nothing on the GPU.
                    0 | 1 if vram_bytes.0 == 0 => name.into(),
                    0 | 1 => format!("{name}, {vram_bytes}"),
                    more => format!("{name} and {} more, {vram_bytes}", more - 1),
                }
            }
            Self::Load { percent } => format!("{percent} % of its time"),
            Self::Input => "keyboard or mouse".into(),
        }
    }
}

/// Formats a duration with its two largest units; the smaller one is rounded up.
#[must_use]
pub fn format_duration(ms: u64) -> String {
    let seconds = ms.div_ceil(1000);
    let minutes = seconds.div_ceil(60);
    let hours = minutes.div_ceil(60);
    match (seconds, minutes, hours) {
        (0..60, ..) => format!("{seconds} s"),
        (_, 0..60, _) => format!("{minutes} min"),
        (.., 0..48) if minutes.is_multiple_of(60) => format!("{} h", minutes / 60),
        (.., 0..48) => format!("{} h {} min", minutes / 60, minutes % 60),
        _ if hours.is_multiple_of(24) => format!("{} days", hours / 24),
        _ => format!("{} days {} h", hours / 24, hours % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;

    #[test]
    fn a_span_has_two_units_at_most() {
        let formatted = |seconds: u64| format_duration(seconds * 1000);
        assert_eq!(formatted(0), "0 s");
        assert_eq!(formatted(59), "59 s");
        assert_eq!(formatted(61), "2 min");
        assert_eq!(formatted(59 * 60 + 1), "1 h");
        assert_eq!(formatted(200 * 60), "3 h 20 min");
        assert_eq!(formatted(47 * 3600), "47 h");
        assert_eq!(formatted(48 * 3600), "2 days");
        assert_eq!(formatted(60 * 3600 + 1), "2 days 13 h");
    }

    #[test]
    fn a_reason_has_the_numbers() {
        let programs = |count| OwnerActivity::Programs {
            name: Some("blender".into()),
            count,
            vram_bytes: ByteSize(6_549_825_126),
        };
        let owner = |activity, available_at_ms| {
            Availability::Owner { activity, available_at_ms }.reason(0).unwrap()
        };
        assert_eq!(owner(programs(1), None), "its owner uses it: blender, 6.10 GiB");
        assert_eq!(
            owner(programs(3), Some(7 * MINUTE)),
            "its owner used it: blender and 2 more, 6.10 GiB; available in 7 min if it stays idle"
        );
        assert_eq!(
            owner(OwnerActivity::Load { percent: 80 }, None),
            "its owner uses it: 80 % of its time"
        );
        let hours = "Mon-Fri 19:00-08:00".to_owned();
        let off = Availability::OffHours { hours, available_at_ms: Some(210 * MINUTE) };
        assert_eq!(
            off.reason(10 * MINUTE).unwrap(),
            "available Mon-Fri 19:00-08:00; next in 3 h 20 min"
        );
        let hot = Availability::TooHot { celsius: 87, celsius_max: 85 };
        assert_eq!(hot.reason(0).unwrap(), "too hot: 87 °C, limit 85 °C");
        assert_eq!(Availability::Available.reason(0), None);
    }

    #[test]
    fn only_an_open_gpu_takes_jobs_and_a_driver_error_lets_them_end() {
        let error = Availability::DriverError { xid: 48 };
        assert!(!error.is_available() && !error.evicts_jobs());
        assert!(!Availability::Paused.is_available() && Availability::Paused.evicts_jobs());
        assert!(Availability::Available.is_available() && !Availability::Available.evicts_jobs());
    }
}
