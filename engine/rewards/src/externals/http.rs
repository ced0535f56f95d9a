//! A server that gets each request by POST.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use backon::{BackoffBuilder, ExponentialBuilder};
use fleetune_spec::Scores;
use fleetune_spec::retry_after::retry_after;
use fleetune_spec::secret_words::SecretWords;
use ureq::Agent;
use ureq::http::Uri;
use ureq::tls::{RootCerts, TlsConfig};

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
    agent: Agent,
    url: Uri,
}

impl Server {
    pub(super) fn new(url: &str) -> Result<Self, String> {
        let url = url.parse::<Uri>().ok().filter(|url| url.scheme().is_some());
        let url = url.ok_or("`url` is invalid, expected one like http://127.0.0.1:9000/score")?;
        let tls = TlsConfig::builder().root_certs(RootCerts::PlatformVerifier).build();
        // The owner of the machine has allowed this host, not one that it redirects to.
        let config = Agent::config_builder().max_redirects(0).http_status_as_error(false);
        let config = if is_loopback(&url) { config.proxy(None) } else { config };
        Ok(Self { agent: config.tls_config(tls).build().new_agent(), url })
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
        let request = self.agent.post(&self.url).config().timeout_global(Some(time)).build();
        let mut response = request.header("content-type", "application/json").send(line)?;
        let status = response.status().as_u16();
        if (300..400).contains(&status) {
            let advice = "name the URL that it leads to";
            return Err(Fault::Lasting(format!("redirects with HTTP status {status}; {advice}")));
        }
        let wanted = retry_after(response.headers(), SystemTime::now());
        let body = response.body_mut().with_config().limit(REPLY_BYTES_MAX).read_to_vec()?;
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

impl From<ureq::Error> for Fault {
    /// Words an error without ureq's own text, which may have the URL.
    fn from(error: ureq::Error) -> Self {
        use ureq::Error::{
            BodyExceedsLimit, ConnectProxyFailed, ConnectionFailed, HostNotFound, Io, Timeout,
        };
        let passing = |cause: String| Self::Passing(cause, Duration::ZERO);
        match error {
            Timeout(_) => Self::Timeout,
            HostNotFound => passing("unknown host".into()),
            ConnectionFailed => passing("no connection".into()),
            ConnectProxyFailed(_) => passing("no connection through the proxy".into()),
            Io(error) if error.kind() == io::ErrorKind::InvalidData => {
                Self::Lasting(format!("failed in TLS: {error}"))
            }
            Io(error) => passing(error.to_string()),
            BodyExceedsLimit(_) => {
                Self::Lasting(format!("replied with more than {} MiB", REPLY_BYTES_MAX >> 20))
            }
            _ => Self::Lasting("gave no valid HTTP reply, or has an invalid certificate".into()),
        }
    }
}

fn is_loopback(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
}
