//! Messages of retry loops: what they wait for, and why. Clients, agents and coordinators use them.
//!
//! ```text
//!   Waiting, one for each loop ──▶ Notices, one for each reader ──▶ terminal, log or `job show`
//!   silent for the first seconds   spaces the lines of all its loops
//! ```

use std::fmt;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

/// Time for which a wait is not mentioned. It covers an election.
const SILENT_FOR: Duration = Duration::from_secs(3);
/// Time between two notices during a pause or an attempt.
const NOTICE_EVERY: Duration = Duration::from_secs(1);
/// Shortest time between two lines with different reasons.
const CHANGED_AFTER: Duration = Duration::from_secs(5);
/// Shortest time between two lines with the same reason.
const REPEATED_AFTER: Duration = Duration::from_secs(60);
/// Longest time between two lines.
const LINE_GAP_MAX: Duration = Duration::from_secs(600);

/// Statement that a loop still waits.
#[derive(Debug)]
pub struct Notice {
    /// Such as `waiting for the coordinator (4 s): the fleet has no leader`.
    pub text: String,
    /// Whether it deserves a line in a log. The others keep a display current.
    pub is_line: bool,
}

/// Reader of notices. The default one logs warnings.
#[derive(Clone)]
pub struct Notices {
    read: Arc<dyn Fn(Notice) + Send + Sync>,
    /// Time and reason of the last line.
    last_line: Arc<Mutex<Option<(Instant, String)>>>,
}

impl Notices {
    /// Passes all notices to `read`, which must not block.
    pub fn new(read: impl Fn(Notice) + Send + Sync + 'static) -> Self {
        Self { read: Arc::new(read), last_line: Arc::default() }
    }

    /// Passes the notices that deserve a line to `print`.
    pub fn lines(print: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self::new(move |notice| {
            if notice.is_line {
                print(&notice.text);
            }
        })
    }

    /// Returns the state of a loop that waits for `what`, such as "a leader".
    pub fn waiting_for(&self, what: impl Into<String>) -> Waiting {
        let (notices, what) = (self.clone(), what.into());
        Waiting { notices, what, why: None, since: None, silent_for: SILENT_FOR }
    }

    /// Passes on a line that belongs to no loop.
    pub(crate) fn say(&self, text: String) {
        (self.read)(Notice { text, is_line: true });
    }

    /// Returns whether a line is due, and counts it. Lines become rarer as a wait gets older.
    fn take_line(&self, why: &str, age: Duration, now: Instant) -> bool {
        let mut last = self.last_line.lock();
        let is_due = last.as_ref().is_none_or(|(at, said)| {
            let gap_min = if said == why { REPEATED_AFTER } else { CHANGED_AFTER };
            now - *at >= (age / 4).clamp(gap_min, LINE_GAP_MAX)
        });
        if is_due {
            *last = Some((now, why.into()));
        }
        is_due
    }
}

impl Default for Notices {
    fn default() -> Self {
        Self::lines(|line| tracing::warn!("{line}"))
    }
}

impl fmt::Debug for Notices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Notices").finish_non_exhaustive()
    }
}

/// Wait of one retry loop.
#[derive(Debug)]
pub struct Waiting {
    notices: Notices,
    what: String,
    /// Reason of the last failure.
    why: Option<String>,
    since: Option<Instant>,
    silent_for: Duration,
}

impl Waiting {
    /// Returns a wait for `what` whose lines go to the log of this process.
    pub fn logged(what: impl Into<String>) -> Self {
        Notices::default().waiting_for(what)
    }

    /// Reports the first failure too, for a person who may have mistyped an address.
    #[must_use]
    pub fn at_once(self) -> Self {
        Self { silent_for: Duration::ZERO, ..self }
    }

    /// Takes note of a failed attempt.
    pub fn failed(&mut self, why: &str) {
        self.why = Some(why.into());
        self.tell(Instant::now());
    }

    /// Takes note of a failed attempt, and pauses before the next.
    pub async fn pause(&mut self, why: &str, pause: Duration) {
        self.failed(why);
        self.during(pin!(sleep(pause))).await;
    }

    /// Runs an attempt that should be quick, and counts its time as waiting.
    pub async fn during<F: Future>(&mut self, mut attempt: Pin<&mut F>) -> F::Output {
        self.since.get_or_insert_with(Instant::now);
        loop {
            match timeout(NOTICE_EVERY, &mut attempt).await {
                Ok(output) => return output,
                Err(_) => self.tell(Instant::now()),
            }
        }
    }

    /// Ends the wait after progress. The next failure begins another.
    pub fn end(&mut self) {
        (self.why, self.since) = (None, None);
    }

    fn tell(&mut self, now: Instant) {
        let age = now - *self.since.get_or_insert(now);
        if age >= self.silent_for {
            let why = self.why.as_deref().unwrap_or("no answer so far");
            let text = format!("waiting for {} ({} s): {why}", self.what, age.as_secs());
            (self.notices.read)(Notice { text, is_line: self.notices.take_line(why, age, now) });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use super::*;

    fn recorded() -> (Notices, Receiver<String>) {
        let (sender, lines) = channel();
        (Notices::lines(move |line| sender.send(line.into()).unwrap()), lines)
    }

    #[test]
    fn loops_with_one_reader_share_their_lines_which_become_rare() {
        let ((notices, lines), start) = (recorded(), Instant::now());
        let mut loops = [notices.waiting_for("a leader"), notices.waiting_for("a leader")];
        for second in 0..86_400 {
            for waiting in &mut loops {
                waiting.why = (second > 4).then(|| "no majority".into());
                waiting.tell(start + Duration::from_secs(second));
            }
        }
        let lines: Vec<_> = lines.try_iter().collect();
        let first = ["(3 s): no answer so far", "(8 s): no majority", "(68 s): no majority"];
        assert_eq!(lines[..3], first.map(|end| format!("waiting for a leader {end}")));
        assert!((144..170).contains(&lines.len()), "{} lines in a day", lines.len());
    }

    #[test]
    fn failures_with_progress_between_them_are_not_mentioned() {
        let ((notices, lines), start) = (recorded(), Instant::now());
        let mut waiting = notices.waiting_for("a leader");
        for second in 0..10 {
            waiting.tell(start + Duration::from_secs(second));
            waiting.end();
        }
        assert_eq!(lines.try_iter().count(), 0);
    }
}
