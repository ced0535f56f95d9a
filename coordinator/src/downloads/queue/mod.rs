//! The policy of turns: as few agents download their base at a time as keep the link full.
//!
//! Four agents that share a link equally all have their base after four transfers. In turns, the
//! first has it after one, and the last still after four. But one reader may not fill the link, and
//! nobody knows the link's rate, so the queue measures both:
//!
//! ```text
//!   a new reader, or some time ──▶ all read: the link's rate, and the order by bytes left
//!                                     ▼
//!           the link is full: half as many read ◀──▶ it is not: twice as many read
//! ```
//!
//! A download that ends within the first measurement never waits. The type has no clock and no IO.

#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use fleetune_shared::JobId;

/// Time without a question after which a reader loses its place. It asks twice a second.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// Shortest measurement. All readers learn of a change within it.
const MEASURED_TIME_MIN: Duration = Duration::from_secs(1);
/// Fewest bytes of a measurement. They are counted in chunks of 1 MiB.
const MEASURED_BYTES_MIN: f64 = (32 << 20) as f64;
/// Part of the link's rate from which it counts as full.
const FULL: f64 = 0.875;
/// Measurements after which all read again, in case the link has become faster.
const MEASUREMENTS_MAX: u32 = 64;
/// Factor by which each failed attempt with fewer readers delays the next.
const BACKOFF: u32 = 8;

/// Bytes that the coordinator has sent until a moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct LinkReading {
    pub(super) at: Instant,
    pub(super) sent_bytes: u64,
}

/// Part of a job's base that its agent lacks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Need {
    /// Bytes of all files, so that one agent gets all shards before the next gets any.
    pub(crate) bytes_left: u64,
    /// Whether the agent passes its files on.
    pub(crate) shares: bool,
}

impl Need {
    /// Returns the key of the order. The bytes of an agent that shares count half, because they also
    /// serve another agent.
    fn rank(self) -> u64 {
        if self.shares { self.bytes_left / 2 } else { self.bytes_left }
    }
}

#[derive(Debug)]
struct Reader {
    job: JobId,
    need: Need,
    asked_at: Instant,
}

/// Running measurement.
#[derive(Clone, Copy, Debug)]
enum Interval {
    /// Follows a change of the readers, and does not count: streams start, and buffers drain.
    Settling(LinkReading),
    Counted(LinkReading),
}

/// Readers in their order, and the number of them that may read.
#[derive(Debug, Default)]
pub(super) struct DownloadQueue {
    /// Sorted only while all read. Their needs are of different ages, so two close readers would
    /// otherwise overtake each other with every question.
    readers: Vec<Reader>,
    turns: usize,
    /// Bytes a second when all last read.
    link_rate: f64,
    interval: Option<Interval>,
    /// Measurements since all last read.
    measurements: u32,
    /// Whether the running measurement tries fewer readers.
    is_trial: bool,
    /// Trials that have failed since the readers last changed.
    failed_trials: u32,
    /// Measurements until the next trial.
    delay: u32,
}

impl DownloadQueue {
    /// Records the need of a job's agent. Returns the number of downloads that go before it, or 0
    /// if it may read. An agent that needs nothing leaves the queue.
    pub(super) fn ask(&mut self, job: JobId, need: Need, link: LinkReading) -> usize {
        self.record(Reader { job, need, asked_at: link.at });
        if let Some(rate) = self.measure(link) {
            self.adjust(rate);
        }
        let place = self.readers.iter().position(|reader| reader.job == job);
        place.filter(|place| *place >= self.turns).unwrap_or(0)
    }

    /// Returns whether the agent of a job is in the queue and may read.
    pub(super) fn has_turn(&self, job: JobId) -> bool {
        self.readers.iter().take(self.turns).any(|reader| reader.job == job)
    }

    fn record(&mut self, asker: Reader) {
        let now = asker.asked_at;
        match self.readers.iter_mut().find(|reader| reader.job == asker.job) {
            Some(reader) => *reader = asker,
            None if asker.need.bytes_left == 0 => {}
            None => {
                self.readers.push(asker);
                self.restart(self.readers.len());
            }
        }
        let before = self.readers.len();
        self.readers.retain(|it| it.need.bytes_left > 0 && now - it.asked_at < SILENCE_MAX);
        if self.readers.len() < before {
            self.restart(self.turns);
        }
    }

    /// Forgets the trials, which were of other readers.
    fn restart(&mut self, turns: usize) {
        (self.is_trial, self.failed_trials, self.delay) = (false, 0, 0);
        self.set_turns(turns);
    }

    fn set_turns(&mut self, turns: usize) {
        (self.turns, self.interval) = (turns.min(self.readers.len()), None);
    }

    fn do_all_read(&self) -> bool {
        self.turns == self.readers.len()
    }

    /// Returns the bytes a second if a measurement ends with this reading.
    fn measure(&mut self, link: LinkReading) -> Option<f64> {
        let interval = *self.interval.get_or_insert(Interval::Settling(link));
        let (start, bytes_min) = match interval {
            Interval::Settling(start) => (start, MEASURED_BYTES_MIN / 2.0),
            Interval::Counted(start) => (start, MEASURED_BYTES_MIN),
        };
        let (time, bytes) = (link.at - start.at, (link.sent_bytes - start.sent_bytes) as f64);
        // A reader that gets nothing must not make the measurement last.
        let possible = if self.do_all_read() { 0.0 } else { self.link_rate * time.as_secs_f64() };
        if time < MEASURED_TIME_MIN || bytes.max(possible) < bytes_min {
            return None;
        }
        self.interval = Some(Interval::Counted(link));
        matches!(interval, Interval::Counted(_)).then(|| bytes / time.as_secs_f64())
    }

    /// Sets the turns after a measurement of `rate` bytes a second.
    fn adjust(&mut self, rate: f64) {
        self.measurements += 1;
        if self.do_all_read() {
            (self.link_rate, self.measurements) = (rate, 0);
            self.readers.sort_by_key(|reader| reader.need.rank());
        }
        let was_trial = std::mem::take(&mut self.is_trial);
        if rate < FULL * self.link_rate {
            if was_trial {
                self.failed_trials += 1;
                self.delay = BACKOFF.saturating_pow(self.failed_trials).min(MEASUREMENTS_MAX);
            }
            self.set_turns(self.turns * 2);
        } else if self.measurements >= MEASUREMENTS_MAX {
            self.delay = 0;
            self.set_turns(self.readers.len());
        } else if self.delay > 0 {
            self.delay -= 1;
        } else if self.turns > 1 {
            self.is_trial = true;
            self.set_turns(self.turns.div_ceil(2));
        }
    }
}
