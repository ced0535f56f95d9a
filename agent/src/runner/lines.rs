//! Output lines of a trainer, with limits on their length and rate.

use std::time::{Duration, Instant};

use fleetune_rewards::sandbox::warnings::sandbox_warning;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};

/// Maximum length of a line. The rest of a longer line is omitted.
const LINE_BYTES_MAX: usize = 16 << 10;

/// Maximum length of a line that may be an event, such as one with sample answers.
const EVENT_BYTES_MAX: usize = 1 << 20;

/// Reader of lines with a maximum length. `tokio_util`'s `LinesCodec` would drop longer lines and
/// those that are not UTF-8.
pub(super) struct Lines<R> {
    reader: BufReader<R>,
    bytes_max: usize,
}

impl<R: AsyncRead + Unpin> Lines<R> {
    pub(super) fn new(reader: R) -> Self {
        Self { reader: BufReader::new(reader), bytes_max: LINE_BYTES_MAX }
    }

    /// Returns a reader of longer lines. Those that are no events need [`shortened`].
    pub(super) fn of_events(reader: R) -> Self {
        Self { bytes_max: EVENT_BYTES_MAX, ..Self::new(reader) }
    }

    /// Returns the next `count` bytes, or `None` if there are fewer.
    pub(super) async fn bytes(&mut self, count: usize) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        let read = (&mut self.reader).take(count as u64).read_to_end(&mut bytes).await.ok()?;
        (read == count).then_some(bytes)
    }

    /// Returns the next line, or `None` at the end or after a read error.
    pub(super) async fn next(&mut self) -> Option<String> {
        let mut line = Vec::new();
        let mut cut = false;
        loop {
            let chunk = self.reader.fill_buf().await.ok()?;
            if chunk.is_empty() && line.is_empty() {
                return None;
            }
            let end = chunk.iter().position(|byte| *byte == b'\n');
            let part = &chunk[..end.unwrap_or(chunk.len())];
            let space = self.bytes_max - line.len();
            cut |= part.len() > space;
            line.extend_from_slice(&part[..part.len().min(space)]);
            let done = end.is_some() || chunk.is_empty();
            let used = end.map_or(chunk.len(), |end| end + 1);
            self.reader.consume(used);
            if done {
                let text = String::from_utf8_lossy(&line);
                let text = text.trim_end_matches('\r');
                return Some(if cut { format!("{text}…") } else { text.to_owned() });
            }
        }
    }
}

/// Cuts a line for a log to [`LINE_BYTES_MAX`].
pub(super) fn shortened(line: String) -> String {
    if line.len() <= LINE_BYTES_MAX {
        return line;
    }
    let end = (0..=LINE_BYTES_MAX).rfind(|end| line.is_char_boundary(*end)).unwrap_or(0);
    format!("{}…", &line[..end])
}

/// Lines that a trainer may log at once after a pause.
pub const LINES_BURST: f64 = 500.0;
/// Average rate of its lines.
pub const LINES_PER_SECOND: f64 = 50.0;
/// Warnings of the sandbox that pass beyond that rate. Each comes only once.
const WARNINGS_RESERVED: u32 = 100;

/// Rate limit for lines. It allows a burst, then a constant rate, and counts the omitted lines.
pub(super) struct Throttle {
    tokens: f64,
    since: Instant,
    omitted: u64,
    reserved: u32,
}

impl Throttle {
    pub(super) fn new(now: Instant) -> Self {
        Self { tokens: LINES_BURST, since: now, omitted: 0, reserved: WARNINGS_RESERVED }
    }

    /// Returns the line if the rate allows it, after a message about lines omitted before it.
    pub(super) fn admit(&mut self, line: String, now: Instant) -> Vec<String> {
        let elapsed = now.duration_since(self.since);
        self.since = now;
        self.tokens = (self.tokens + elapsed.as_secs_f64() * LINES_PER_SECOND).min(LINES_BURST);
        if self.tokens < 1.0 {
            if self.reserved > 0 && sandbox_warning(&line).is_some() {
                self.reserved -= 1;
                return vec![line];
            }
            self.omitted += 1;
            return Vec::new();
        }
        self.tokens -= 1.0;
        self.flush().into_iter().chain([line]).collect()
    }

    /// Returns a message about omitted lines, if there are any.
    pub(super) fn flush(&mut self) -> Option<String> {
        let lines = std::mem::take(&mut self.omitted);
        (lines > 0)
            .then(|| format!("({lines} lines left out: more than {LINES_PER_SECOND} per second)"))
    }
}

/// Returns the time in milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    let since = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap_or(Duration::ZERO);
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_endless_line_is_cut() {
        let text = format!("short\r\n{}\nlast", "x".repeat(10 * LINE_BYTES_MAX));
        let mut lines = Lines::new(text.as_bytes());
        assert_eq!(lines.next().await.as_deref(), Some("short"));
        let long = lines.next().await.unwrap();
        assert_eq!(long.len(), LINE_BYTES_MAX + "…".len());
        assert_eq!(lines.next().await.as_deref(), Some("last"));
        assert_eq!(lines.next().await, None);
    }

    #[tokio::test]
    async fn bytes_between_lines_have_no_limit() {
        let (event, bytes) = ("é".repeat(LINE_BYTES_MAX), "x\n".repeat(EVENT_BYTES_MAX));
        let text = format!("{event}\n{bytes}last\nrest");
        let mut lines = Lines::of_events(text.as_bytes());
        assert!(lines.next().await.unwrap() == event);
        assert!(lines.bytes(bytes.len()).await.unwrap() == bytes.as_bytes());
        assert_eq!(lines.next().await.as_deref(), Some("last"));
        assert_eq!(lines.bytes(5).await, None);
        assert_eq!(shortened(format!("x{event}")).len(), LINE_BYTES_MAX - 1 + "…".len());
    }

    #[tokio::test]
    async fn empty_lines_are_lines() {
        let mut lines = Lines::new(&b"\n\nx\n"[..]);
        for expected in [Some(""), Some(""), Some("x"), None] {
            assert_eq!(lines.next().await.as_deref(), expected);
        }
    }

    #[test]
    fn excess_lines_are_dropped_and_counted() {
        let start = Instant::now();
        let mut throttle = Throttle::new(start);
        let passed: usize = (0..10_000).map(|i| throttle.admit(i.to_string(), start).len()).sum();
        assert_eq!(passed, 500);
        let warning = "a.py: warning: the sandbox refused a network socket";
        assert_eq!(throttle.admit(warning.into(), start), [warning]);
        let later = throttle.admit("calm".into(), start + Duration::from_secs(1));
        assert_eq!(later, ["(9500 lines left out: more than 50 per second)", "calm"]);
        assert_eq!(throttle.flush(), None);
    }
}
