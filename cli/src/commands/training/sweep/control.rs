//! `fleetune sweep priority`, `concurrency` and `retry`.

use fleetune_proto::Client;
use fleetune_proto::internal::adjust_sweep;
use fleetune_shared::SweepPhase;
use fleetune_shared::internal::SweepAdjustment;

use crate::Failure;
use crate::fleet::show_sweeps;
use crate::output::{Output, sanitize_line};

/// Changes a sweep, and says what follows from that.
pub(super) async fn adjust(
    client: &Client,
    name: &str,
    adjustment: SweepAdjustment,
    output: &Output,
) -> Result<(), Failure> {
    let reply = adjust_sweep(client, name, adjustment).await?;
    for warning in &reply.warnings {
        output.warn(&sanitize_line(warning));
    }
    output.note(&match (adjustment, reply.repeated) {
        (SweepAdjustment::Priority { priority }, _) => {
            format!("trials that have not ended, and all later ones, have priority {priority}")
        }
        (SweepAdjustment::Concurrency { trials }, _) => {
            format!("`max_concurrent` is {trials}; trials that are queued or running continue")
        }
        // The reply to a request that was sent twice has no number.
        (SweepAdjustment::Retry, 0) => "the trials begin again".into(),
        (SweepAdjustment::Retry, 1) => "1 trial begins again".into(),
        (SweepAdjustment::Retry, count) => format!("{count} trials begin again"),
    });
    Ok(())
}

/// Changes a sweep, and shows it.
pub(super) async fn adjust_and_show(
    client: &Client,
    name: &str,
    adjustment: SweepAdjustment,
    output: &Output,
) -> Result<(), Failure> {
    adjust(client, name, adjustment, output).await?;
    let sweep = client.sweep(name).await?;
    if sweep.phase == SweepPhase::Paused {
        let text = format!("the sweep stays paused; `fleetune sweep resume {name}` resumes it");
        output.note(&sanitize_line(&text));
    }
    show_sweeps(client, vec![sweep], output).await
}
