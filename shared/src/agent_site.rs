//! Facts about an agent that its `Hello` lacks.

use serde::{Deserialize, Serialize};

use crate::booking::is_plain_name;
use crate::host_link::HostLink;
use crate::lent_hours::LentHours;
use crate::{AgentName, ByteSize};

/// Request of `AgentSites/Report`, which an agent sends before each session, and again to renew
/// `host_bytes_used`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentSite {
    /// The sender.
    pub agent: AgentName,
    /// Name that the allocations of one machine share; `None` if the machine tells none.
    pub machine: Option<String>,
    /// Hours in which the GPU is lent; `None` if it always is.
    pub hours: Option<LentHours>,
    /// Measurements by the check of the GPU.
    #[serde(default)]
    pub host_link: HostLink,
    /// Memory of a whole machine that is not available, with that of all jobs; `None` for a part of a machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_bytes_used: Option<ByteSize>,
}

impl AgentSite {
    /// Checks that the log may keep it.
    ///
    /// # Errors
    /// A message with the key that is malformed or too large.
    pub fn check(&self) -> Result<(), String> {
        if !self.machine.as_deref().is_none_or(is_plain_name) {
            return Err("machine: expected a host name of at most 255 bytes".into());
        }
        self.host_link.check().map_err(|why| format!("host_link: {why}"))?;
        self.hours.iter().try_for_each(LentHours::check).map_err(|why| format!("hours: {why}"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_malformed_site_is_refused_with_its_key() {
        let check = |site: Value| serde_json::from_value::<AgentSite>(site).unwrap().check();
        let period = |begin: u32, length: u32| json!({"begin_ms": begin, "length_ms": length});
        let offset = json!({"from_ms": 0, "ahead_ms": -3_600_000});
        let hours =
            json!({"periods": [period(10, 5), period(604_799_999, 5)], "offsets": [offset]});
        let link = json!({"bus_bytes_per_second": 12_000_000_000_u64, "lockable_bytes": 0});
        let valid =
            json!({"agent": "desk", "machine": "node-7", "hours": hours, "host_link": link});
        assert_eq!(check(valid.clone()), Ok(()));
        assert_eq!(check(json!({"agent": "desk"})), Ok(()));
        for (key, value, why) in [
            ("/machine", json!("a b"), "machine: "),
            ("/host_link/bus_bytes_per_second", json!(0), "host_link: expected a bus"),
            ("/host_link/bus_bytes_per_second", json!(u64::MAX), "host_link: expected a bus"),
            ("/hours/periods", json!([]), "hours: expected periods"),
            ("/hours/periods/1", period(12, 5), "hours: expected periods"),
            ("/hours/periods/1", period(20, u32::MAX), "hours: expected periods"),
            ("/hours/periods/1", period(u32::MAX, 5), "hours: expected periods"),
            ("/hours/offsets/0/ahead_ms", json!(i32::MIN), "hours: expected offsets"),
            ("/hours/offsets", Value::Array(vec![offset; 257]), "hours: expected at most 256"),
        ] {
            let mut site = valid.clone();
            *site.pointer_mut(key).unwrap() = value;
            assert!(check(site).unwrap_err().starts_with(why), "{key}");
        }
    }
}
