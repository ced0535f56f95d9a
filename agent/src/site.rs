//! Machine, hours and host memory that an agent reports before each session, and renews during it.

use std::time::Duration;
use std::{env, io};

use fleetune_proto::client::Client;
use fleetune_proto::internal::report_site;
use fleetune_shared::internal::{AgentSite, HOST_BYTES_CHANGE_MIN, HostLink};
use fleetune_shared::{AgentName, ByteSize};
use fleetune_system::internal::boot_id;
use fleetune_train::host_memory;
use fleetune_train::internal::unused_host_memory;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use crate::owner::Hours;

/// Interval between readings of the machine's memory.
const READ_INTERVAL: Duration = Duration::from_secs(5);
/// Longest time between two reports. An unchanged reading means something else once a job has ended.
const RENEW_WITHIN: Duration = Duration::from_mins(1);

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

/// Returns a site with the memory that its machine uses now.
pub(crate) fn with_used_memory(site: &AgentSite) -> AgentSite {
    let used =
        || Some(ByteSize(host_memory::total()?.0.saturating_sub(unused_host_memory(None)?.0)));
    AgentSite { host_bytes_used: site.host_link.whole_machine.then(used).flatten(), ..site.clone() }
}

/// Reports a site once its agent has joined, and again whenever its used memory is due. Returns at once if the
/// site has none.
pub(crate) async fn renew(client: Client, mut site: AgentSite) {
    let mut last: Option<(ByteSize, Instant)> = None;
    while let Some(now) = site.host_bytes_used {
        if last.is_none_or(|(before, at)| is_due(before, now, at.elapsed())) {
            // The next reading repeats a failed report, and the session tells of a lost coordinator.
            match timeout(RENEW_WITHIN, Box::pin(report_site(&client, &site))).await {
                Ok(Ok(())) => last = Some((now, Instant::now())),
                failure => debug!(?failure, "the used host memory was not reported"),
            }
        }
        sleep(READ_INTERVAL).await;
        site = with_used_memory(&site);
    }
}

/// Returns whether a reading is reported, if the last report had `before` and has this `age`.
fn is_due(before: ByteSize, now: ByteSize, age: Duration) -> bool {
    before.0.abs_diff(now.0) >= HOST_BYTES_CHANGE_MIN || age >= RENEW_WITHIN
}

/// Returns the boot ID, since each container has its own host name. Slurm, which may reboot a node
/// between allocations, gives the host name.
fn machine() -> io::Result<String> {
    if env::var_os("SLURM_JOB_ID").is_none() {
        return Ok(boot_id()?.trim().to_owned());
    }
    Ok(hostname::get()?.to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_change_is_reported_only_after_a_minute() {
        let due = |mib: u64, seconds| {
            is_due(ByteSize(4096 << 20), ByteSize(mib << 20), Duration::from_secs(seconds))
        };
        assert!(!due(4200, 59) && due(4200, 60) && due(4608, 5) && due(3584, 5));
    }
}
