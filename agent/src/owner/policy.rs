//! Rules of the owner for lending the GPU.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use fleetune_shared::ByteSize;
use thiserror::Error;

use super::Hours;

/// Rules for lending a GPU and for returning it to its owner.
#[derive(Clone, Debug)]
pub struct OwnerPolicy {
    /// Hours in which the GPU is lent; `None` means always.
    pub hours: Option<Hours>,
    /// Activity that counts as use by the owner.
    pub triggers: ActivityTriggers,
    /// Time without such activity after which the GPU is available again.
    pub idle_after: Duration,
    /// Time limit for jobs to write a checkpoint and leave the GPU.
    pub yield_within: Duration,
    /// Temperature limit in °C. If absent: the temperature at which the driver throttles the GPU.
    pub celsius_max: Option<u32>,
}

impl Default for OwnerPolicy {
    fn default() -> Self {
        Self {
            hours: None,
            triggers: ActivityTriggers::default(),
            idle_after: Duration::from_secs(600),
            yield_within: Duration::from_secs(20),
            celsius_max: None,
        }
    }
}

/// Activity that counts as use by the owner: `programs:512MiB,load:25%,input`, or `off`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActivityTriggers {
    /// Limit for the GPU memory of other processes.
    pub programs: Option<ByteSize>,
    /// Limit for the GPU utilisation by other processes, in percent.
    pub load: Option<u32>,
    /// `true` if keyboard, mouse and terminal input counts.
    pub input: bool,
}

impl ActivityTriggers {
    pub(super) const PROGRAMS: ByteSize = ByteSize(512 << 20);
    pub(super) const LOAD: u32 = 25;
    /// No activity counts.
    pub const OFF: Self = Self { programs: None, load: None, input: false };
}

impl Default for ActivityTriggers {
    fn default() -> Self {
        Self { programs: Some(Self::PROGRAMS), load: Some(Self::LOAD), input: false }
    }
}

/// Error for text that is not a valid [`ActivityTriggers`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "`{0}` is not a kind of owner activity; expected off, or some of programs:512MiB,load:25%,input"
)]
pub struct ActivityTriggersError(String);

impl FromStr for ActivityTriggers {
    type Err = ActivityTriggersError;
    fn from_str(text: &str) -> Result<Self, ActivityTriggersError> {
        if text.trim() == "off" {
            return Ok(Self::OFF);
        }
        let mut triggers = Self::OFF;
        for part in text.split(',').map(str::trim) {
            let wrong = || ActivityTriggersError(part.to_owned());
            let (trigger, value) = match part.split_once(':') {
                Some((trigger, value)) => (trigger, Some(value)),
                None => (part, None),
            };
            match (trigger, value) {
                ("programs", None) => triggers.programs = Some(Self::PROGRAMS),
                ("programs", Some(size)) => {
                    triggers.programs = Some(size.parse().map_err(|_| wrong())?);
                }
                ("load", None) => triggers.load = Some(Self::LOAD),
                ("load", Some(percent)) => {
                    let number = percent.trim_end_matches('%').parse().map_err(|_| wrong())?;
                    triggers.load = Some(number).filter(|percent| *percent < 100);
                    triggers.load.ok_or_else(wrong)?;
                }
                ("input", None) => triggers.input = true,
                _ => return Err(wrong()),
            }
        }
        Ok(triggers)
    }
}

impl fmt::Display for ActivityTriggers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let programs = self.programs.map(|ByteSize(bytes)| format!("programs:{}MiB", bytes >> 20));
        let load = self.load.map(|percent| format!("load:{percent}%"));
        let input = self.input.then(|| "input".to_owned());
        let triggers: Vec<String> = [programs, load, input].into_iter().flatten().collect();
        f.write_str(if triggers.is_empty() { "off" } else { "" })?;
        f.write_str(&triggers.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signs_are_read_as_they_are_written() {
        for text in ["off", "programs:512MiB,load:25%", "programs:2048MiB", "load:5%,input"] {
            assert_eq!(text.parse::<ActivityTriggers>().unwrap().to_string(), text);
        }
        assert_eq!(
            "programs,load".parse::<ActivityTriggers>().unwrap(),
            ActivityTriggers::default()
        );
        assert_eq!(
            "programs:2GiB, load:5".parse::<ActivityTriggers>().unwrap().to_string(),
            "programs:2048MiB,load:5%"
        );
        for text in ["", "off,input", "load:100%", "load:x", "programs:many", "input:2", "cat"] {
            assert!(text.parse::<ActivityTriggers>().is_err(), "{text}");
        }
    }
}
