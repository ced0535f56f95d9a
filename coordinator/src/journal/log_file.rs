//! Journal of one job: its log and its metrics.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use fleetune_scheduler::calibration::step_rates::StepRates;
use fleetune_scheduler::serving::ending::ServerEnding;
use fleetune_shared::{RewardProgress, StepMetrics};
use serde::Serialize;
use tokio::sync::watch;

use super::timeline::PlacedLine;
use super::{Limits, LogLine, Tail};

#[derive(Debug)]
pub(super) struct JobLogFile {
    limits: Limits,
    log: Lines,
    metrics: Lines,
    /// `None` until a step arrives or the file is read.
    latest: Option<Option<StepMetrics>>,
    /// `None` until the file is read.
    evaluations: Option<Evaluations>,
    /// Last step with an evaluation; valid once `evaluations` is read.
    evaluated: Option<StepMetrics>,
    pub(super) step_rates: StepRates,
    changes: watch::Sender<u64>,
}

/// Losses of a job on held-out rows, and its rewards.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Evaluations {
    pub(crate) last: Option<f64>,
    pub(crate) best: Option<f64>,
    pub(crate) rewards: Option<RewardProgress>,
}

impl Evaluations {
    fn add(&mut self, metrics: &StepMetrics, evaluated: &mut Option<StepMetrics>) {
        if metrics.extra.keys().any(|name| name.starts_with("eval_")) {
            *evaluated = Some(metrics.clone());
        }
        self.rewards = RewardProgress::after(self.rewards, metrics);
        if let Some(loss) = metrics.extra.get("eval_loss") {
            self.last = Some(*loss);
            self.best = Some(self.best.map_or(*loss, |best| best.min(*loss)));
        }
    }
}

/// File to which lines are appended.
#[derive(Debug)]
struct Lines {
    path: PathBuf,
    open: Option<Open>,
}

#[derive(Debug)]
struct Open {
    file: File,
    bytes: u64,
}

impl JobLogFile {
    pub(super) fn new(log: PathBuf, metrics: PathBuf, limits: Limits) -> Self {
        let (changes, _) = watch::channel(0);
        let [log, metrics] = [log, metrics].map(|path| Lines { path, open: None });
        let (latest, evaluations, evaluated, step_rates) = Default::default();
        Self { limits, log, metrics, latest, evaluations, evaluated, step_rates, changes }
    }

    /// Appends a line. A full log takes only one with an `ending`.
    pub(super) fn log(&mut self, line: &LogLine, ending: Option<ServerEnding>) -> io::Result<()> {
        let limits = self.limits;
        let metrics_bytes = self.metrics.bytes()?;
        let lines = self.log.open()?;
        if lines.bytes >= limits.log_bytes && ending.is_none() {
            return Ok(());
        }
        let mut line = line.clone();
        if line.text.len() > limits.line_bytes {
            let end = (0..=limits.line_bytes).rev().find(|at| line.text.is_char_boundary(*at));
            line.text.truncate(end.unwrap_or(0));
            line.text.push_str(" … (cut)");
        }
        let mut placed = PlacedLine { line, ending, metrics_bytes };
        lines.push(&placed)?;
        if lines.bytes >= limits.log_bytes && ending.is_none() {
            placed.line.text =
                format!("the log is full at {} bytes, later lines are dropped", lines.bytes);
            lines.push(&placed)?;
        }
        self.changed();
        Ok(())
    }

    pub(super) fn metrics(&mut self, metrics: &StepMetrics) -> io::Result<()> {
        self.latest = Some(Some(metrics.clone()));
        self.step_rates.add_metrics(metrics);
        if let Some(evaluations) = &mut self.evaluations {
            evaluations.add(metrics, &mut self.evaluated);
        }
        let limit = self.limits.metrics_bytes;
        let lines = self.metrics.open()?;
        if lines.bytes < limit {
            lines.push(metrics)?;
        }
        self.changed();
        Ok(())
    }

    pub(super) fn latest(&mut self) -> Option<&StepMetrics> {
        let Self { latest, metrics, .. } = self;
        latest.get_or_insert_with(|| Tail::new(metrics.path.clone()).last()).as_ref()
    }

    pub(super) fn evaluations(&mut self) -> Evaluations {
        let path = self.metrics.path.clone();
        *self.evaluations.get_or_insert_with(|| {
            let mut evaluations = Evaluations::default();
            Tail::new(path).read_new().for_each(|step| evaluations.add(&step, &mut self.evaluated));
            evaluations
        })
    }

    pub(super) fn last_evaluation(&mut self) -> Option<StepMetrics> {
        self.evaluations();
        self.evaluated.clone()
    }

    /// Returns whether the journal can be dropped from memory: its files are closed and no client
    /// follows it.
    pub(super) fn is_idle(&self) -> bool {
        !self.is_open() && self.changes.receiver_count() == 0
    }

    pub(super) fn is_open(&self) -> bool {
        self.log.open.is_some() || self.metrics.open.is_some()
    }

    /// Closes the files. They are opened again for new lines.
    pub(super) fn close(&mut self) {
        self.log.open = None;
        self.metrics.open = None;
    }

    /// Forgets all that is known of the files, because somebody else has changed them.
    pub(super) fn reset(&mut self) {
        self.close();
        (self.latest, self.evaluations, self.evaluated) = (None, None, None);
        self.step_rates = StepRates::default();
        self.changed();
    }

    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    pub(super) fn changed(&self) {
        self.changes.send_modify(|count| *count += 1);
    }
}

impl Lines {
    /// Returns the size of the file; 0 before its first line.
    fn bytes(&self) -> io::Result<u64> {
        match &self.open {
            Some(open) => Ok(open.bytes),
            None => match fs::metadata(&self.path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
                metadata => Ok(metadata?.len()),
            },
        }
    }

    fn open(&mut self) -> io::Result<&mut Open> {
        match &mut self.open {
            Some(open) => Ok(open),
            closed => Ok(closed.insert(Open::at(&self.path)?)),
        }
    }
}

impl Open {
    fn at(path: &Path) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        options.read(true).append(true).create(true);
        let mut file = match (options.open(path), path.parent()) {
            (Err(error), Some(folder)) if error.kind() == io::ErrorKind::NotFound => {
                fs::create_dir_all(folder)?;
                options.open(path)?
            }
            (opened, _) => opened?,
        };
        let mut bytes = file.metadata()?.len();
        // A partial line after a crash must not damage the next line.
        if bytes > 0 {
            let mut last = [0];
            file.seek(SeekFrom::End(-1))?;
            file.read_exact(&mut last)?;
            if last != *b"\n" {
                file.write_all(b"\n")?;
                bytes += 1;
            }
        }
        Ok(Self { file, bytes })
    }

    fn push(&mut self, line: &impl Serialize) -> io::Result<()> {
        let mut text = serde_json::to_vec(line)?;
        text.push(b'\n');
        self.file.write_all(&text)?;
        self.bytes += text.len() as u64;
        Ok(())
    }
}
