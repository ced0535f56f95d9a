//! Acknowledged commands a second, beside etcd or an earlier coordinator.

use std::path::Path;
use std::sync::Arc;

use fleetune_proto::Client;
use fleetune_shared::view::JobFilter;

use crate::Result;
use crate::etcd::{self, Etcd};
use crate::fleet::Fleet;
use crate::load::{self, CONNECTIONS, Rate, Turn};
use crate::options::Options;
use crate::report::{Table, percentile};
use crate::work::{Job, Kind, set_priority};

/// Bytes of a key in etcd. They count as a part of the put's size.
const KEY_BYTES: usize = 8;

/// System that Fleetune is compared with.
#[derive(Clone, Copy)]
enum Rival<'a> {
    Etcd,
    Coordinator(&'a Path),
}

pub(crate) async fn beside_etcd(options: &Options) -> Result<Table> {
    let name = etcd::version(&options.etcd)?;
    let mut table = compare(options, 3, Some((&name, Rival::Etcd))).await?;
    table.method.push("Key and value of a put have the size of Fleetune's log entry.".into());
    Ok(table)
}

pub(crate) async fn of_one_node(options: &Options) -> Result<Table> {
    let rival = options.before.as_deref().map(|program| ("before", Rival::Coordinator(program)));
    compare(options, 1, rival).await
}

async fn compare(
    options: &Options,
    nodes: usize,
    rival: Option<(&str, Rival<'_>)>,
) -> Result<Table> {
    let mut rows = Vec::new();
    for kind in [Kind::Submit, Kind::Priority] {
        for &clients in &options.clients {
            let case = Case { options, kind, clients };
            let (mut own, mut other, mut bytes) = (Vec::new(), Vec::new(), 0);
            for _ in 0..options.rounds {
                let rate;
                (rate, bytes) = case.on_fleet(&options.program, nodes).await?;
                own.push(rate);
                match rival {
                    Some((_, Rival::Etcd)) => other.push(case.on_etcd(bytes).await?),
                    Some((_, Rival::Coordinator(it))) => other.push(case.on_fleet(it, 1).await?.0),
                    None => {}
                }
            }
            let mut row = vec![kind.as_str().to_owned(), bytes.to_string(), clients.to_string()];
            row.extend(cells(&own));
            if rival.is_some() {
                row.extend(cells(&other));
                row.push(format!("**{:.2}**", per_second(&own, 50) / per_second(&other, 50)));
            }
            eprintln!("{}", row.join(" | "));
            rows.push(row);
        }
    }
    let mut columns = vec!["command".to_owned(), "bytes".into(), "clients".into()];
    for name in ["Fleetune"].into_iter().chain(rival.map(|(name, _)| name)) {
        columns.extend([format!("{name}, a second"), format!("{name}, CPU µs")]);
    }
    columns.extend(rival.map(|_| "ratio".into()));
    let (rounds, seconds) = (options.rounds, options.span.as_secs());
    let method = vec![
        format!(
            "Rounds: {rounds}, of {seconds} s each; figures are medians, with the range in brackets."
        ),
        format!("The clients share up to {CONNECTIONS} connections to the leader."),
        "CPU time is that of all servers for one command.".into(),
    ];
    Ok(Table { method, columns, rows })
}

fn per_second(rates: &[Rate], percent: usize) -> f64 {
    percentile(rates.iter().map(|rate| rate.per_second), percent)
}

/// Returns the cells of commands a second and of CPU time.
fn cells(rates: &[Rate]) -> [String; 2] {
    let [low, median, high] = [0, 50, 100].map(|percent| per_second(rates, percent));
    let cpu_us = percentile(rates.iter().map(|rate| rate.cpu_us), 50);
    [format!("{median:.0} ({low:.0}–{high:.0})"), format!("{cpu_us:.0}")]
}

struct Case<'a> {
    options: &'a Options,
    kind: Kind,
    clients: usize,
}

impl Case<'_> {
    /// Measures a new fleet. Also returns the size of a command's log entry in bytes.
    async fn on_fleet(&self, program: &Path, nodes: usize) -> Result<(Rate, usize)> {
        let fleet = Fleet::start(program, nodes, &self.options.folder).await?;
        let url = fleet.url(fleet.leader().await?);
        let job = Arc::new(Job::upload(&url).await?);
        let (bytes, load) = (job.entry_bytes(self.kind)?, (self.clients, self.options.span));
        if self.kind == Kind::Priority {
            let (channel, mut jobs) = (load::connect(&url).await?, Vec::new());
            for client in 0..self.clients {
                jobs.push(job.submit(channel.clone(), client as u64).await?);
            }
            let send = move |channel, turn: Turn| {
                set_priority(channel, jobs[turn.client], i32::from(turn.count.is_multiple_of(2)))
            };
            return Ok((load::run(&url, &fleet.servers, load, send).await?, bytes));
        }
        let send = move |channel, turn: Turn| {
            let job = Arc::clone(&job);
            async move { job.submit(channel, turn.number).await.map(drop) }
        };
        let rate = load::run(&url, &fleet.servers, load, send).await?;
        let filter = JobFilter { limit: Some(1), ..JobFilter::default() };
        let stored = Client::connect(&url)?.job_page(&filter).await?.total;
        Ok((require_stored(rate, stored)?, bytes))
    }

    /// Measures a new etcd. A put has a new key in place of a submission, and otherwise the key of
    /// its client.
    async fn on_etcd(&self, bytes: usize) -> Result<Rate> {
        let etcd = Etcd::start(&self.options.etcd, &self.options.folder)?;
        let (kind, load) = (self.kind, (self.clients, self.options.span));
        let send = move |channel, turn: Turn| {
            let key = if kind == Kind::Submit { turn.number } else { turn.client as u64 };
            etcd::put(channel, key.to_be_bytes().into(), vec![b'x'; bytes - KEY_BYTES])
        };
        let rate = load::run(etcd.leader().await?, &etcd.servers, load, send).await?;
        require_stored(rate, etcd.puts().await?)
    }
}

fn require_stored(rate: Rate, stored: u64) -> Result<Rate> {
    match rate.acknowledged {
        all if all == stored => Ok(rate),
        all => Err(format!("{all} commands were acknowledged, but {stored} are stored").into()),
    }
}
