//! `fleetune usage`.

use clap::Args;
use fleetune_scheduler::compare::csv_table;
use fleetune_shared::{Day, UsageFilter};

use crate::Failure;
use crate::commands::options::user::UserFilter;
use crate::commands::remove::cutoff;
use crate::context::Context;
use crate::output::{UsageGroup, UsageTables, booking_line, now_ms};

/// Report GPU-hours by user and by machine.
///
/// Both the first and the last day count. A user who is not an admin sees only their own hours.
///
/// An attempt counts from its placement to its end, also if it fails or still runs, and in full if
/// it shares a GPU. ON CPU is the part in which a CPU computed for a declared GPU. A multi-GPU
/// machine is one machine, and servers are the row `(servers)`. Days are in UTC, and their sums
/// stay when jobs are removed. A booking counts from its start to its end.
#[derive(Debug, Args)]
pub(crate) struct Usage {
    /// First day: a date such as 2026-03-01, or an age such as 7d
    #[arg(long, value_name = "DATE|AGE", default_value = "30d", value_parser = day)]
    since: Day,
    /// Last day [default: today]
    #[arg(long, value_name = "DATE|AGE", value_parser = day)]
    until: Option<Day>,
    /// Show only the sums by user, or only those by machine
    #[arg(long)]
    by: Option<UsageGroup>,
    #[command(flatten)]
    user: UserFilter,
    /// Print CSV: a row for each user and machine, or for each of --by
    #[arg(long)]
    csv: bool,
}

fn day(text: &str) -> Result<Day, String> {
    cutoff(text, now_ms()).map(Day::of)
}

impl Usage {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self { since, until, by, user, csv } = self;
        if until.unwrap_or(Day::of(now_ms())) < since {
            return Err(Failure::usage(
                "--until (default today, in UTC) is before --since (default 30d)",
            )
            .hint("give an earlier --since"));
        }
        let client = context.client()?;
        let user = user.name(&client).await?;
        let report = client.usage(UsageFilter { since, until, user }).await?;
        if until.is_none() {
            // These hours grow although `jobs` shows nothing that runs.
            for agent in client.agents().await? {
                if let Some(booking) = &agent.booking
                    && report.user.as_ref().is_none_or(|user| *user == booking.user)
                {
                    let line = booking_line(booking);
                    context.output.note(&format!("still counting on {}: {line}", agent.name));
                }
            }
        }
        let tables = UsageTables { report: &report, by };
        if !csv {
            return context.output.show(&tables);
        }
        if let Some(gap) = tables.gap() {
            context.output.note(&gap);
        }
        let (headings, rows) = tables.cells();
        let text =
            csv_table(&headings, rows).map_err(|error| Failure::new("io", error.to_string()))?;
        context.output.raw(&String::from_utf8_lossy(&text))
    }
}
