//! A server that gets each request by POST.

use std::io::Read;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use backon::{BackoffBuilder, ExponentialBuilder};
use fleetune_http::{HttpFailure, Poster, root_cause};
use fleetune_spec::Scores;
use fleetune_spec::retry_after::retry_after;
use fleetune_spec::secret_words::SecretWords;
use http::Uri;
use reqwest::Url;
use reqwest::blocking::Response;

use super::protocol::{Call, POLL, REPLY_BYTES_MAX, decode};
use crate::score::excerpt;

/// Pauses between attempts, which double.
const PAUSES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(100))
    .with_max_delay(Duration::from_secs(5))
    .without_max_times();

/// Failure of one attempt.
enum Fault {
    /// Another attempt would fail too.
    Lasting(String),
    /// Another attempt may succeed, after at least this pause.
    Passing(String, Duration),
    /// The call's time ran out.
    Timeout,
}

/// Server with its connections.
#[derive(Clone)]
pub(super) struct Server {
    poster: Poster,
    /// URL as it is written.
    url: Uri,
    /// URL as it is requested.
    target: Url,
}

impl Server {
    pub(super) fn new(url: &str) -> Result<Self, String> {
        let invalid = "`url` is invalid, expected one like http://127.0.0.1:9000/score";
        let url = url.parse::<Uri>().ok().ok_or(invalid)?;
        let target = target_of(&url).ok_or(invalid)?;
        Ok(Self { poster: Poster::default(), url, target })
    }

    /// Returns the scores, or `None` if the call was stopped.
    pub(super) fn score(&self, call: &Call<'_>) -> Result<Option<Scores>, String> {
        // User, path and query of a URL may be secrets.
        let port = self.url.port().map(|port| format!(":{port}")).unwrap_or_default();
        let host = self.url.host().unwrap_or_default();
        self.retry(call).map_err(|cause| format!("{host}{port} {cause}"))
    }

    fn retry(&self, call: &Call<'_>) -> Result<Option<Scores>, String> {
        let mut last = String::new();
        for pause in PAUSES.build().take_while(|_| !call.time_left().is_zero()) {
            let wanted = match self.attempt(call) {
                Ok(reply) => return reply.map(|reply| self.read(&reply, call.answers)).transpose(),
                Err(Fault::Lasting(cause)) => return Err(cause),
                Err(Fault::Timeout) => break,
                Err(Fault::Passing(cause, wanted)) => {
                    last = format!(" (last attempt: {cause})");
                    wanted
                }
            };
            let until = Instant::now() + pause.max(wanted).min(call.time_left());
            while Instant::now() < until {
                if (call.stop)() {
                    return Ok(None);
                }
                thread::sleep(POLL);
            }
        }
        Err(format!(
            "gave no scores within {:?}{last}; check the server, or raise `timeout`",
            call.timeout
        ))
    }

    /// Reads the scores of a reply. Its error shows the reply without the URL's secrets.
    fn read(&self, reply: &str, answers: usize) -> Result<Scores, String> {
        decode(reply, answers).map_err(|cause| {
            decode(&self.redact(reply), answers).err().unwrap_or_else(|| self.redact(&cause))
        })
    }

    /// Posts on a thread of its own, because a blocked socket cannot look at `stop`.
    fn attempt(&self, call: &Call<'_>) -> Result<Option<String>, Fault> {
        let (sender, receiver) = mpsc::channel();
        let (server, line, time) = (self.clone(), Arc::clone(&call.line), call.time_left());
        let post = move || _ = sender.send(server.post(&line, time));
        let started = thread::Builder::new().name("reward request".into()).spawn(post);
        started.map_err(|error| Fault::Lasting(format!("cannot be asked: {error}")))?;
        while !(call.stop)() {
            match receiver.recv_timeout(POLL) {
                Ok(reply) => return reply.map(Some),
                Err(RecvTimeoutError::Timeout) if !call.time_left().is_zero() => {}
                Err(_) => return Err(Fault::Timeout),
            }
        }
        Ok(None)
    }

    fn post(&self, line: &[u8], time: Duration) -> Result<String, Fault> {
        let request = self.poster.post(self.target.clone(), time)?.body(line.to_vec());
        let response = request.header("content-type", "application/json").send()?;
        let status = response.status().as_u16();
        if (300..400).contains(&status) {
            let advice = "name the URL that it leads to";
            return Err(Fault::Lasting(format!("redirects with HTTP status {status}; {advice}")));
        }
        let wanted = retry_after(response.headers(), SystemTime::now());
        let body = body_of(response)?;
        let body = String::from_utf8_lossy(&body);
        let cause =
            || format!("replied with HTTP status {status} and {}", excerpt(&self.redact(&body)));
        match status {
            200..300 => Ok(body.into_owned()),
            408 | 429 | 500.. => Err(Fault::Passing(cause(), wanted.unwrap_or_default())),
            _ => Err(Fault::Lasting(cause())),
        }
    }

    /// Hides the secrets of the URL where a server repeats them.
    fn redact(&self, text: &str) -> String {
        SecretWords::of_url(&self.url).hide(text)
    }
}

impl From<reqwest::Error> for Fault {
    fn from(error: reqwest::Error) -> Self {
        match HttpFailure::from(error) {
            HttpFailure::Timeout => Self::Timeout,
            HttpFailure::UnknownHost => Self::Passing("unknown host".into(), Duration::ZERO),
            HttpFailure::Connection(cause) => Self::Passing(cause, Duration::ZERO),
            HttpFailure::Tls(cause) => Self::Lasting(format!("failed in TLS: {cause}")),
            HttpFailure::Invalid => Self::Lasting("gave no valid HTTP reply".into()),
        }
    }
}

fn body_of(response: Response) -> Result<Vec<u8>, Fault> {
    let mut body = Vec::new();
    let read = response.take(REPLY_BYTES_MAX + 1).read_to_end(&mut body);
    read.map_err(|error| Fault::Passing(root_cause(&error), Duration::ZERO))?;
    if body.len() as u64 > REPLY_BYTES_MAX {
        let cause = format!("replied with more than {} MiB", REPLY_BYTES_MAX >> 20);
        return Err(Fault::Lasting(cause));
    }
    Ok(body)
}

/// Returns the URL for the client. An owner's permission is checked against the host and the port of the
/// [`Uri`], so the client's own parser must not choose others.
fn target_of(url: &Uri) -> Option<Url> {
    let mut target = Url::parse(&url.to_string()).ok()?;
    target.set_host(Some(url.host()?)).ok()?;
    target.set_port(url.port_u16()).ok()?;
    url.scheme().and(Some(target))
}
