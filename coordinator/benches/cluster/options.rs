//! Command line of the benchmark.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use crate::Result;

/// Measurement with a table of its own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Elections,
    Etcd,
    Single,
    Registry,
}

impl Part {
    pub(crate) const ALL: [Self; 4] = [Self::Elections, Self::Etcd, Self::Single, Self::Registry];

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Elections => "elections",
            Self::Etcd => "etcd",
            Self::Single => "single",
            Self::Registry => "registry",
        }
    }
}

pub(crate) struct Options {
    pub(crate) parts: Vec<Part>,
    /// Coordinator under test.
    pub(crate) program: PathBuf,
    /// Earlier coordinator, which runs as one node.
    pub(crate) before: Option<PathBuf>,
    pub(crate) etcd: PathBuf,
    /// Whole program, as the agent and the command line of `registry`.
    pub(crate) fleetune: PathBuf,
    /// Parent of all data folders.
    pub(crate) folder: PathBuf,
    /// File of the results.
    pub(crate) out: PathBuf,
    /// Elections for each kind of fault.
    pub(crate) elections: usize,
    /// Fleets that hold elections at the same time.
    pub(crate) fleets: usize,
    /// Numbers of concurrent clients.
    pub(crate) clients: Vec<usize>,
    pub(crate) rounds: usize,
    /// Measured time of one run.
    pub(crate) span: Duration,
}

impl Options {
    pub(crate) fn read(args: &[String]) -> Result<Self> {
        let mut options = Self {
            parts: Vec::new(),
            program: std::env::current_exe()?,
            before: None,
            etcd: "etcd".into(),
            fleetune: "fleetune".into(),
            folder: env!("CARGO_TARGET_TMPDIR").into(),
            out: concat!(env!("CARGO_MANIFEST_DIR"), "/../bench/results/cluster.json").into(),
            elections: 100,
            fleets: 10,
            clients: vec![1, 16, 64, 256],
            rounds: 3,
            span: Duration::from_secs(2),
        };
        let mut args = args.iter();
        while let Some(flag) = args.next() {
            match Part::ALL.into_iter().find(|part| part.as_str() == flag) {
                Some(part) => options.parts.push(part),
                None => options
                    .set(flag, args.next().map_or("", String::as_str))
                    .map_err(|error| format!("{flag}: {error}"))?,
            }
        }
        if options.parts.is_empty() {
            options.parts = Part::ALL.into();
        }
        Ok(options)
    }

    fn set(&mut self, flag: &str, value: &str) -> Result<()> {
        let number = |text: &str| {
            let number = text.parse().map(NonZeroUsize::get);
            number.map_err(|_| format!("expected a number above 0, found `{text}`"))
        };
        let path = || if value.is_empty() { Err("expected a path") } else { Ok(value.into()) };
        match flag {
            "--program" => self.program = path()?,
            "--before" => self.before = Some(path()?),
            "--etcd" => self.etcd = path()?,
            "--fleetune" => self.fleetune = path()?,
            "--folder" => self.folder = path()?,
            "--out" => self.out = path()?,
            "--elections" => self.elections = number(value)?,
            "--fleets" => self.fleets = number(value)?,
            "--rounds" => self.rounds = number(value)?,
            "--seconds" => self.span = Duration::from_secs(number(value)? as u64),
            "--clients" => {
                self.clients = value.split(',').map(|it| Ok(number(it)?)).collect::<Result<_>>()?;
            }
            _ => return Err("unknown; see docs/contributing/benchmark-methods.md".into()),
        }
        Ok(())
    }
}
