//! One attempt to deliver a notification.

use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use fleetune_shared::NotifyTarget;
use ureq::tls::{RootCerts, TlsConfig};

use super::message::Message;

/// Maximum time for a request or a program.
const TIME_MAX: Duration = Duration::from_secs(20);

/// Failure of an attempt.
pub(super) struct SendError {
    /// Reason for users. It has no part of the URL, which is the receiver's secret.
    pub(super) why: String,
    /// Whether another attempt would fail too.
    pub(super) is_permanent: bool,
}

impl From<io::Error> for SendError {
    fn from(error: io::Error) -> Self {
        Self { why: error.to_string(), is_permanent: false }
    }
}

impl From<ureq::Error> for SendError {
    fn from(error: ureq::Error) -> Self {
        use ureq::Error::{HostNotFound, Io, StatusCode, Timeout};
        let is_permanent =
            matches!(error, StatusCode(400..500)) && !matches!(error, StatusCode(408 | 429));
        let why = match error {
            StatusCode(status) => format!("HTTP status {status}"),
            Timeout(_) => "no answer in time".into(),
            HostNotFound => "unknown host".into(),
            Io(error) => format!("no connection ({})", error.kind()),
            _ => "invalid URL, certificate or answer".into(),
        };
        Self { why, is_permanent }
    }
}

pub(super) fn http_agent() -> ureq::Agent {
    let tls = TlsConfig::builder().root_certs(RootCerts::PlatformVerifier).build();
    let config = ureq::Agent::config_builder().timeout_global(Some(TIME_MAX)).tls_config(tls);
    config.build().new_agent()
}

pub(super) fn send(
    agent: &ureq::Agent,
    target: &NotifyTarget,
    message: &Message,
) -> Result<(), SendError> {
    let json = serde_json::to_vec(message).map_err(io::Error::from)?;
    match target {
        NotifyTarget::Webhook(url) => {
            agent.post(url).header("content-type", "application/json").send(&json)?;
        }
        NotifyTarget::Ntfy(url) => _ = agent.post(url).send(&message.text)?,
        NotifyTarget::Program(path) => run(path, &json)?,
    }
    Ok(())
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
