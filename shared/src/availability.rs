//! Availability of a GPU for jobs. Its owner has priority.
//!
//! The agent derives it from measurements (`agent/src/owner`) and sends it in its offer. The
//! scheduler places jobs by it, and all front ends show it in the same words.

use serde::{Deserialize, Serialize};

use crate::ByteSize;

/// Availability of a GPU for jobs. Times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum Availability {
    /// Available: the GPU accepts jobs.
    #[default]
    Open,
    /// Used by its owner, now or a short time ago.
    Owner {
        /// Activity that was detected.
        sign: OwnerSign,
        /// Time at which the GPU becomes available if the owner stays idle; `None` while the owner
        /// is active.
        opens_ms: Option<u64>,
    },
    /// Outside of the configured hours.
    OffHours {
        /// Hours as the owner configured them.
        hours: String,
        /// Start of the next available period.
        opens_ms: Option<u64>,
    },
    /// Above the temperature limit.
    TooHot {
        /// Measured temperature in °C.
        celsius: u32,
        /// Temperature limit in °C.
        celsius_max: u32,
    },
    /// The driver reported an error that needs attention.
    DriverError {
        /// NVIDIA's Xid error number.
        xid: u64,
    },
    /// The driver does not respond.
    Gone {
        /// Error message of the driver.
        error: String,
    },
    /// Paused by a user.
    Paused,
    /// Attempts at several jobs ended by faults of its machine; decided by the scheduler.
    Resting {
        /// Faults in a row.
        faults: u32,
        /// The last of them.
        error: String,
        /// When it is tried again.
        opens_ms: u64,
    },
}

/// Activity by which an owner's use is detected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OwnerSign {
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
    pub fn is_open(&self) -> bool {
        *self == Self::Open
    }

    /// Returns whether running jobs are evicted. Jobs that survived a driver error may continue.
    #[must_use]
    pub fn evicts_jobs(&self) -> bool {
        !matches!(self, Self::Open | Self::DriverError { .. } | Self::Resting { .. })
    }

    /// Returns when the GPU becomes available, if it is unavailable and the time is known.
    #[must_use]
    pub fn opens_ms(&self) -> Option<u64> {
        match self {
            Self::Owner { opens_ms, .. } | Self::OffHours { opens_ms, .. } => *opens_ms,
            Self::Resting { opens_ms, .. } => Some(*opens_ms),
            _ => None,
        }
    }

    /// The same for a clock that is `ahead_ms` ahead of the one whose times it has.
    #[must_use]
    pub fn by_clock(mut self, ahead_ms: i64) -> Self {
        let (Self::Owner { opens_ms, .. } | Self::OffHours { opens_ms, .. }) = &mut self else {
            return self;
        };
        *opens_ms = opens_ms.map(|ms| ms.saturating_add_signed(ahead_ms));
        self
    }

    /// Returns the name shown in tables.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Owner { .. } => "in use",
            Self::OffHours { .. } => "off hours",
            Self::TooHot { .. } => "too hot",
            Self::DriverError { .. } => "error",
            Self::Gone { .. } => "gone",
            Self::Paused => "paused",
            Self::Resting { .. } => "resting",
        }
    }

    /// Returns why the GPU is unavailable, with measured values, or `None` if it is available.
    /// Remaining times are relative to `now_ms`.
    #[must_use]
    pub fn reason(&self, now_ms: u64) -> Option<String> {
        let opens_in = |ms: u64| format_duration(ms.saturating_sub(now_ms));
        Some(match self {
            Self::Open => return None,
            Self::Owner { sign, opens_ms: None } => format!("its owner uses it: {}", sign.reason()),
            Self::Owner { sign, opens_ms: Some(ms) } => format!(
                "its owner used it: {}; opens in {} if it stays idle",
                sign.reason(),
                opens_in(*ms)
            ),
            Self::OffHours { hours, opens_ms: None } => format!("available {hours}"),
            Self::OffHours { hours, opens_ms: Some(ms) } => {
                format!("available {hours}; opens in {}", opens_in(*ms))
            }
            Self::TooHot { celsius, celsius_max } => {
                format!("too hot: {celsius} °C, limit {celsius_max} °C")
            }
            Self::DriverError { xid } => format!(
                "its driver reported error Xid {xid}; look at the GPU, then restart the agent"
            ),
            Self::Gone { error } => format!("its driver does not answer: {error}"),
            Self::Paused => "paused by hand".into(),
            Self::Resting { faults, error, opens_ms } => format!(
                "rests for {} after {faults} machine faults in a row, the last: {error}",
                opens_in(*opens_ms)
            ),
        })
    }
}

impl OwnerSign {
    fn reason(&self) -> String {
        match self {
            Self::Programs { name, count, vram_bytes } => {
                let name = name.as_deref().unwrap_or("a program that the driver does not name");
                match count {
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
        let programs = |count| OwnerSign::Programs {
            name: Some("blender".into()),
            count,
            vram_bytes: ByteSize(6_549_825_126),
        };
        let owner = |sign, opens_ms| Availability::Owner { sign, opens_ms }.reason(0).unwrap();
        assert_eq!(owner(programs(1), None), "its owner uses it: blender, 6.10 GiB");
        assert_eq!(
            owner(programs(3), Some(7 * MINUTE)),
            "its owner used it: blender and 2 more, 6.10 GiB; opens in 7 min if it stays idle"
        );
        assert_eq!(
            owner(OwnerSign::Load { percent: 80 }, None),
            "its owner uses it: 80 % of its time"
        );
        let hours = "Mon-Fri 19:00-08:00".to_owned();
        let off = Availability::OffHours { hours, opens_ms: Some(210 * MINUTE) };
        assert_eq!(
            off.reason(10 * MINUTE).unwrap(),
            "available Mon-Fri 19:00-08:00; opens in 3 h 20 min"
        );
        let hot = Availability::TooHot { celsius: 87, celsius_max: 85 };
        assert_eq!(hot.reason(0).unwrap(), "too hot: 87 °C, limit 85 °C");
        assert_eq!(Availability::Open.reason(0), None);
    }

    #[test]
    fn only_an_open_gpu_takes_jobs_and_a_driver_error_lets_them_end() {
        let error = Availability::DriverError { xid: 48 };
        assert!(!error.is_open() && !error.evicts_jobs());
        assert!(!Availability::Paused.is_open() && Availability::Paused.evicts_jobs());
        assert!(Availability::Open.is_open() && !Availability::Open.evicts_jobs());
    }
}
