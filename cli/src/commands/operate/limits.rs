//! `fleetune limits`.

use std::str::FromStr;

use clap::{ArgGroup, Args, Subcommand};
use fleetune_proto::Client;
use fleetune_shared::{LimitKind, LimitsChange, UserName};

use crate::Failure;
use crate::context::Context;
use crate::output::{LimitList, Output};

/// Value that exempts a user from the default.
const UNLIMITED: &str = "unlimited";
/// Highest limit of hours, more than a century.
const HOURS_MAX: f64 = 1e6;

/// List or change the limits of users: priority, GPUs, and hours a job.
///
/// A fleet has no limits until an admin sets one. Only admins see the limits of other users, and
/// only admins change limits.
#[derive(Debug, Args)]
pub(crate) struct Limits {
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Set limits; they also hold for jobs that wait or run
    Set(Set),
    /// Remove limits: the named ones, or else all three
    Clear(Clear),
}

/// Owner of the limits that change.
#[derive(Debug, Args)]
struct Whose {
    /// Change the limits of this user; each overrides the default
    #[arg(long, value_name = "NAME")]
    user: Option<UserName>,
    /// Change the default for all users, as without --user
    #[arg(long, conflicts_with = "user")]
    default: bool,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("limit").required(true).multiple(true)))]
struct Set {
    #[command(flatten)]
    whose: Whose,
    /// Highest priority of a job, at least 0, or `unlimited`
    ///
    /// A job, sweep, pipeline or `job priority` above it is refused; for a sweep, the highest
    /// priority that a trial could get counts. After the limit is lowered, earlier jobs and later
    /// trials and stages count as the limit, plus their days of waiting, until it is raised again.
    /// `merge --fleet`, `eval --fleet`, `job resume` and `job retry` inherit the priority of their
    /// source job; if that is refused, give a lower `--priority`.
    #[arg(long, value_name = "N", group = "limit", allow_negative_numbers = true)]
    #[arg(value_parser = |text: &str| count(text, i32::MAX))]
    max_priority: Option<i32>,
    /// GPUs at a time, or `unlimited`; further jobs wait, and a job on a shared GPU counts as one
    ///
    /// Merges, evaluations and backfill reservations count too, so a user's small jobs cannot
    /// starve the same user's large one. Jobs beyond the limit wait behind all others, reserve no
    /// GPU, preempt no job and end no server. Running jobs continue when you lower it, and 0 holds
    /// all new jobs.
    #[arg(long, value_name = "N", group = "limit", allow_negative_numbers = true)]
    #[arg(value_parser = |text: &str| count(text, u32::MAX))]
    max_gpus: Option<u32>,
    /// Hours on GPUs for one job, such as 0.5, or `unlimited`; the job is then stopped and keeps its
    /// weights
    ///
    /// The time of all attempts is summed, each from its placement to its end, and the last
    /// checkpoint comes on top. At the limit, a merge, an evaluation or a training without a
    /// checkpoint fails, because it has no weights to keep. When you lower the limit, jobs that
    /// have had these hours stop at once. `submit` warns if a job is expected to need more, which
    /// takes `max_steps` and an earlier job that measured the GPU.
    #[arg(long, value_name = "H", group = "limit", allow_negative_numbers = true)]
    #[arg(value_parser = hours_as_ms)]
    max_hours: Option<u64>,
}

#[derive(Debug, Args)]
struct Clear {
    #[command(flatten)]
    whose: Whose,
    /// Remove the limit of priority
    #[arg(long)]
    max_priority: bool,
    /// Remove the limit of GPUs
    #[arg(long)]
    max_gpus: bool,
    /// Remove the limit of hours
    #[arg(long)]
    max_hours: bool,
}

/// Parses a whole number that is not negative. `unlimited` is `max`.
fn count<T>(text: &str, max: T) -> Result<T, String>
where
    T: FromStr + Default + PartialOrd + std::fmt::Display,
{
    if text == UNLIMITED {
        return Ok(max);
    }
    let number = text.parse().ok().filter(|number| T::default() <= *number && *number < max);
    number
        .ok_or_else(|| format!("expected a whole number from 0 and below {max}, or `{UNLIMITED}`"))
}

/// Parses hours, and returns milliseconds in whole seconds. `unlimited` is the maximum.
fn hours_as_ms(text: &str) -> Result<u64, String> {
    if text == UNLIMITED {
        return Ok(u64::MAX);
    }
    let hours = text.parse().ok().filter(|hours: &f64| *hours <= HOURS_MAX);
    let seconds = hours.map(|hours| (hours * 3600.0).round()).filter(|seconds| *seconds >= 1.0);
    seconds.map(|seconds| seconds as u64 * 1000).ok_or_else(|| {
        format!(
            "expected hours such as 12 or 0.5, from one second to {HOURS_MAX}, or `{UNLIMITED}`"
        )
    })
}

impl From<Action> for LimitsChange {
    fn from(action: Action) -> Self {
        match action {
            Action::Set(Set { whose, max_priority, max_gpus, max_hours }) => Self {
                user: whose.user,
                set: fleetune_shared::Limits {
                    priority_max: max_priority,
                    gpus_max: max_gpus,
                    job_ms_max: max_hours,
                },
                ..Self::default()
            },
            Action::Clear(Clear { whose, max_priority, max_gpus, max_hours }) => {
                let all = !(max_priority || max_gpus || max_hours);
                let kinds = [
                    (LimitKind::Priority, max_priority),
                    (LimitKind::Gpus, max_gpus),
                    (LimitKind::Time, max_hours),
                ];
                let clear =
                    kinds.into_iter().filter_map(|(kind, named)| (all || named).then_some(kind));
                Self { user: whose.user, clear: clear.collect(), ..Self::default() }
            }
        }
    }
}

impl Limits {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let Some(change) = self.action.map(LimitsChange::from) else {
            return output.show(&LimitList(&client.limits().await?));
        };
        output.show(&LimitList(&client.change_limits(change.clone()).await?))?;
        if !change.set.is_empty() {
            note_reach(&client, change.user.as_ref(), output).await?;
        }
        Ok(())
    }
}

/// Says if a new limit may not hold for the person that the admin has in mind.
async fn note_reach(
    client: &Client,
    user: Option<&UserName>,
    output: &Output,
) -> Result<(), Failure> {
    if let Some(user) = user
        && client.identities().await?.users.iter().all(|(name, _)| name != user)
    {
        output.note(&format!("`{user}` has no token; `fleetune token list` shows who has"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_whole_and_not_negative() {
        assert_eq!(
            ["0", "7", UNLIMITED].map(|it| count(it, i32::MAX)),
            [Ok(0), Ok(7), Ok(i32::MAX)]
        );
        for bad in ["-1", "1.5", "", "none", "2147483647", "99999999999"] {
            assert!(count(bad, i32::MAX).unwrap_err().contains(UNLIMITED), "{bad}");
        }
    }

    #[test]
    fn hours_become_whole_seconds() {
        assert_eq!(
            ["0.5", "12", UNLIMITED].map(hours_as_ms),
            [1_800_000, 43_200_000, u64::MAX].map(Ok)
        );
        for seconds in (1..4_000_000_u64).step_by(997) {
            let hours = seconds as f64 / 3600.0;
            assert_eq!(hours_as_ms(&hours.to_string()), Ok(seconds * 1000));
        }
        for bad in ["0", "-1", "0.0001", "NaN", "inf", "-inf", "1e7", "2h", ""] {
            assert!(hours_as_ms(bad).is_err(), "{bad}");
        }
    }
}
