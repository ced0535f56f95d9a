//! Owner policy: options of `fleetune agent` and `fleetune up`.

use std::time::Duration;

use clap::Args;
use fleetune_agent::OwnerPolicy;
use fleetune_agent::owner::{ActivityTriggers, Hours};

use crate::commands::options::duration::duration;

/// Owner policy of the offered GPU.
#[derive(Debug, Args)]
#[command(next_help_heading = "Owner policy")]
pub(crate) struct OwnerArgs {
    /// Times at which the GPU is available, in this machine's time zone: "Mon-Fri 19:00-08:00,
    /// Sat-Sun" [default: always]
    ///
    /// Separate several time ranges with commas. `Sat-Sun` means whole days, `22:00-06:00` means
    /// every night, and a range such as `Fri-Mon 12:00-13:00` may cross the weekend. TZ names
    /// another time zone; a machine without one uses UTC and logs that. When clocks go forward, a
    /// skipped time comes an hour later, and when they go back, the first of two equal times
    /// counts.
    #[arg(long, value_name = "HOURS")]
    available: Option<Hours>,
    /// Activity that shows that the owner uses the GPU: programs, load, input; or off
    ///
    /// The triggers are the memory of other programs (`programs`), their load (`load`), and
    /// keyboard and mouse (`input`). Under WSL2, a running job may not notice the owner.
    ///
    /// Load does not count in the idle power states P8 to P15, where a desktop alone can reach 36
    /// %; once a job has raised the clock, up to 15 % of such a program's load is still left out.
    /// If the driver does not say which program uses how much memory, all memory counts as the
    /// owner's except each job's reservation and 512 MiB more. Up to 1 GiB that no listed program
    /// explains can count as the idle desktop. Beside a job, `programs` also fires for a smaller
    /// program that may lack memory.
    ///
    /// `input` works under X, Wayland and on consoles; if there is nothing to watch, the agent says
    /// so once and uses the other triggers. On a declared GPU without a driver, only `input` works.
    #[arg(long, value_name = "TRIGGERS", default_value_t = ActivityTriggers::default())]
    owner_first: ActivityTriggers,
    /// Time that the owner must be away before the GPU is available again, such as 10m
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration)]
    idle_after: Duration,
    /// Grace period for jobs to write a checkpoint and stop when the owner returns, such as 20s
    ///
    /// An inference server on the GPU takes no further requests, and gives open ones half of this
    /// time, at most 10 s.
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = duration)]
    yield_within: Duration,
    /// Temperature in °C above which the GPU is unavailable [default: where its driver slows it
    /// down]
    #[arg(long, value_name = "CELSIUS")]
    max_temperature: Option<u32>,
}

impl OwnerArgs {
    pub(crate) fn policy(&self) -> OwnerPolicy {
        OwnerPolicy {
            hours: self.available.clone(),
            triggers: self.owner_first,
            idle_after: self.idle_after,
            yield_within: self.yield_within,
            celsius_max: self.max_temperature,
        }
    }
}
