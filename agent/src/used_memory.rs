//! Used memory of a whole machine, which an agent reports with its site and renews during a session.

use std::time::Duration;

use fleetune_proto::client::Client;
use fleetune_proto::client::agent_sites::report_site;
use fleetune_shared::ByteSize;
use fleetune_shared::agent_site::AgentSite;
use fleetune_shared::host_link::HOST_BYTES_CHANGE_MIN;
use fleetune_train::host_memory;
use fleetune_train::locked_memory::unused_host_memory;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

/// Interval between readings of the machine's memory.
const READ_INTERVAL: Duration = Duration::from_secs(5);
/// Longest time between two reports. An unchanged reading means something else once a job has ended.
const RENEW_WITHIN: Duration = Duration::from_mins(1);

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
