//! Machine, hours and link to host memory that an agent reports before each session.

use std::{env, io};

use fleetune_shared::AgentName;
use fleetune_shared::agent_site::AgentSite;
use fleetune_shared::host_link::HostLink;
use fleetune_system::boot_id;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use tracing::warn;

use crate::owner::Hours;

/// Returns the site of an agent whose owner's `hours` are those of `zone`.
pub(crate) fn site_of(
    agent: &AgentName,
    hours: Option<&Hours>,
    zone: &TimeZone,
    host_link: HostLink,
) -> AgentSite {
    let machine = machine().inspect_err(|error| {
        warn!(%error, "this machine has no name, so its faults end with this agent");
    });
    AgentSite {
        agent: agent.clone(),
        machine: machine.ok(),
        hours: hours.and_then(|it| it.lent(&Timestamp::now().to_zoned_datetime(zone.clone()))),
        host_link,
        host_bytes_used: None,
    }
}

/// Returns the boot ID, since each container has its own host name. Slurm, which may reboot a node
/// between allocations, gives the host name.
fn machine() -> io::Result<String> {
    if env::var_os("SLURM_JOB_ID").is_none() {
        return Ok(boot_id()?.trim().to_owned());
    }
    Ok(hostname::get()?.to_string_lossy().into_owned())
}
