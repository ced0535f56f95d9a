//! Time from the loss of a leader to the next acknowledged command.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use fleetune_proto::Client;
use fleetune_shared::JobId;
use nix::sys::signal::Signal;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::Result;
use crate::fleet::Fleet;
use crate::load::connect;
use crate::options::Options;
use crate::report::{Table, percentile};
use crate::server::until;
use crate::work::{Job, set_priority};

const SENDERS: [&str; 2] = ["through a follower", "by a client of the lost leader"];

/// Seconds of one election for each of [`SENDERS`].
type Times = [f64; 2];

pub(crate) async fn measure(options: &Options) -> Result<Table> {
    let mut rows = Vec::new();
    let fleets = options.fleets.min(options.elections);
    for signal in [Signal::SIGKILL, Signal::SIGSTOP] {
        let mut tasks = JoinSet::new();
        for number in 0..fleets {
            let count = (number..options.elections).step_by(fleets).count();
            let (program, folder) = (options.program.clone(), options.folder.clone());
            tasks.spawn(elections(program, folder, signal, count));
        }
        let mut times = Vec::new();
        while let Some(ended) = tasks.join_next().await {
            times.extend(ended??);
        }
        for (number, sender) in SENDERS.into_iter().enumerate() {
            let seconds = |percent| percentile(times.iter().map(|it: &Times| it[number]), percent);
            let mut row = vec![signal.to_string(), sender.to_owned(), times.len().to_string()];
            row.extend([50, 99, 100].map(|percent| format!("{:.2}", seconds(percent))));
            eprintln!("{}", row.join(" | "));
            rows.push(row);
        }
    }
    let columns =
        ["signal", "command", "elections", "median, s", "99th percentile, s", "maximum, s"];
    let method =
        vec![format!("Fleets of three nodes that hold elections at the same time: {fleets}.")];
    Ok(Table { method, columns: columns.map(Into::into).into(), rows })
}

/// Sends `signal` to the leader of a new fleet `count` times.
async fn elections(
    program: PathBuf,
    folder: PathBuf,
    signal: Signal,
    count: usize,
) -> Result<Vec<Times>> {
    let mut fleet = Fleet::start(&program, 3, &folder).await?;
    let url = fleet.url(fleet.leader().await?);
    let (job, channel) = (Job::upload(&url).await?, connect(&url).await?);
    let jobs = [job.submit(channel.clone(), 0).await?, job.submit(channel, 1).await?];
    let mut times = Vec::new();
    for election in 0..count {
        let leader = fleet.leader().await?;
        let follower = connect(&fleet.url((leader + 1 + election % 2) % 3)).await?;
        let client = Client::connect(&fleet.url(leader))?;
        // The client learns the other addresses from its first reply.
        client.job(JobId(jobs[1])).await?;
        // Spreads the signals over the interval of the members' reports.
        sleep(Duration::from_millis(election as u64 * 137 % 500)).await;

        let (priority, begun) = (i32::from(election.is_multiple_of(2)), Instant::now());
        fleet.servers[leader].signal(signal)?;
        let forwarded = async {
            until("a new leader", || set_priority(follower.clone(), jobs[0], priority)).await?;
            Result::Ok(begun.elapsed().as_secs_f64())
        };
        let retried = async {
            client.set_priority(JobId(jobs[1]), priority).await?;
            Result::Ok(begun.elapsed().as_secs_f64())
        };
        times.push(tokio::try_join!(forwarded, retried)?.into());
        match signal {
            Signal::SIGSTOP => fleet.servers[leader].signal(Signal::SIGCONT)?,
            _ => fleet.restart(leader).await?,
        }
    }
    Ok(times)
}
