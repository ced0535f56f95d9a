//! One attempt to deliver a notification.

use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use fleetune_http::{HttpFailure, Poster};
use fleetune_shared::NotifyTarget;
use fleetune_shared::retry_after::retry_after;

use super::message::Message;

/// Maximum time for a request or a program.
const TIME_MAX: Duration = Duration::from_secs(20);

/// Failure of an attempt.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SendError {
    /// Reason for users. It has no part of the URL, which is the receiver's secret.
    pub(super) why: String,
    /// Pause that the receiver asks for. `None` if another attempt would fail too.
    pub(super) retry: Option<Duration>,
}

impl From<io::Error> for SendError {
    fn from(error: io::Error) -> Self {
        Self { why: error.to_string(), retry: Some(Duration::ZERO) }
    }
}

impl From<reqwest::Error> for SendError {
    fn from(error: reqwest::Error) -> Self {
        let why = match HttpFailure::from(error) {
            HttpFailure::Timeout => "no answer in time".into(),
            HttpFailure::UnknownHost => "unknown host".into(),
            HttpFailure::Connection(cause) => format!("no connection: {cause}"),
            HttpFailure::Tls(_) | HttpFailure::Invalid => {
                "invalid URL, certificate or answer".into()
            }
        };
        Self { why, retry: Some(Duration::ZERO) }
    }
}

pub(super) fn send(
    poster: &Poster,
    target: &NotifyTarget,
    message: &Message,
) -> Result<(), SendError> {
    let json = serde_json::to_vec(message).map_err(io::Error::from)?;
    let request = match target {
        NotifyTarget::Webhook(url) => poster
            .post(url.expose(), TIME_MAX)?
            .header("content-type", "application/json")
            .body(json),
        NotifyTarget::Ntfy(url) => {
            poster.post(url.expose(), TIME_MAX)?.body(message.content.clone())
        }
        NotifyTarget::Program(path) => return Ok(run(path, &json)?),
    };
    // A user chooses the URL, so a listener on loopback must not take the request as its owner's.
    let answer = request.header("via", "1.1 fleetune").send()?;
    outcome(answer.status().as_u16(), retry_after(answer.headers(), SystemTime::now()))
}

/// Interprets the answer of a receiver, and the pause that it has `asked` for.
fn outcome(status: u16, asked: Option<Duration>) -> Result<(), SendError> {
    let (advice, retry) = match status {
        200..300 => return Ok(()),
        300..400 => (", a redirect; name the URL that it leads to", None),
        408 | 429 | 500.. => ("", Some(asked.unwrap_or_default())),
        _ => ("", None),
    };
    Err(SendError { why: format!("HTTP status {status}{advice}"), retry })
}

/// Runs a program with `input` as its stdin.
fn run(path: &Path, input: &[u8]) -> io::Result<()> {
    let mut child = Command::new(path)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // A program may ignore its input.
        let _ = stdin.write_all(input);
    }
    let begun = Instant::now();
    loop {
        match child.try_wait()? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(io::Error::other(status.to_string())),
            None if begun.elapsed() > TIME_MAX => {
                child.kill()?;
                child.wait()?;
                return Err(io::Error::from(io::ErrorKind::TimedOut));
            }
            None => thread::sleep(Duration::from_millis(50)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_passing_faults_are_tried_again() {
        assert_eq!(outcome(204, None), Ok(()));
        let pause = Some(Duration::from_secs(10));
        for (status, asked, expected) in [
            (301, None, None),
            (404, pause, None),
            (408, None, Some(Duration::ZERO)),
            (429, pause, pause),
            (503, pause, pause),
        ] {
            assert_eq!(outcome(status, asked).unwrap_err().retry, expected, "{status}");
        }
    }
}
