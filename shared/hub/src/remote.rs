//! Requests to a hub, with time-outs, retries and errors for users.

mod xet_transfer;

use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use fleetune_http::{USER_AGENT, root_cause};
use fleetune_spec::abridge::abridged;
use fleetune_spec::hub_name::{is_commit, is_plain};
use futures::stream::LocalBoxStream;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::RANGE;
use reqwest::{Method, RequestBuilder, Response, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::runtime::{Builder, Runtime};

use crate::retry::{RetryPolicy, Transient, asked_pause, pause};
use crate::settings::is_xet_disabled;
use crate::{Access, Digest, HubError, HubErrorKind, Kind, Observer, RepoId, Result};

/// Pauses from this length on are announced.
const PAUSE_NOTED_MIN: Duration = Duration::from_secs(2);
/// Most characters that an error quotes from the hub's reason.
const REASON_CHARS_MAX: usize = 300;
/// Characters that are escaped in a revision: all but the unreserved ones of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Announced length and bytes of an answer.
pub(crate) type Body = (Option<u64>, LocalBoxStream<'static, Result<Bytes, RequestError>>);

/// Why a request has no answer, or only a part of one.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error(transparent)]
    Http(#[from] reqwest::Error),
    #[error(transparent)]
    Address(#[from] url::ParseError),
    #[error("the transfer failed")]
    Xet(#[from] xet::XetError),
}

/// Answer of the route `revision`.
#[derive(Deserialize)]
struct Revision {
    sha: Option<String>,
}

/// A file at a commit, with the size and hash that its bytes must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteFile {
    pub repo: RepoId,
    pub commit: String,
    /// Path in the repository.
    pub name: String,
    pub bytes: u64,
    pub digest: Digest,
}

impl RemoteFile {
    /// Returns whether the commit is one, and the name a path within the repository.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        is_commit(&self.commit) && is_plain(&self.name)
    }

    pub(crate) fn title(&self) -> String {
        format!("{}: {}", self.repo, self.name)
    }
}

/// Failure of one try. Unless it is transient, it is final.
pub(crate) struct Failed {
    pub(crate) error: HubError,
    pub(crate) transient: Option<Transient>,
}

impl From<HubError> for Failed {
    fn from(error: HubError) -> Self {
        Self { error, transient: None }
    }
}

impl Failed {
    /// Waits before the next try, or returns the error.
    pub(crate) fn wait(
        self,
        failures: u32,
        policy: RetryPolicy,
        observer: &mut dyn Observer,
    ) -> Result<()> {
        let Some(pause) = self.transient.and_then(|it| pause(it, failures, policy)) else {
            return Err(self.error);
        };
        if pause >= PAUSE_NOTED_MIN {
            observer.note(&format!("{}; trying again in {} s", self.error, pause.as_secs()));
        }
        std::thread::sleep(pause);
        Ok(())
    }
}

/// Client of one hub, without a cache.
#[derive(Debug)]
pub struct Remote {
    access: Access,
    /// Host and port of the endpoint, for messages.
    host: String,
    http: reqwest::Client,
    /// Cleared by the first failure of Xet, so that a model does not wait for it at every shard.
    tries_xet: AtomicBool,
    /// Drives the connections. Absent only while it is dropped.
    runtime: Option<Runtime>,
}

impl Drop for Remote {
    fn drop(&mut self) {
        // Waiting for a runtime's threads is not allowed on a thread of another runtime.
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

impl Remote {
    /// Creates a client. Proxies come from `HTTP_PROXY`, `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY`.
    /// `HF_HUB_DISABLE_XET` limits it to plain HTTP.
    ///
    /// # Errors
    /// If the endpoint is no HTTP address, or if the system has no certificates or threads.
    pub fn new(access: Access) -> Result<Self> {
        let url = Url::parse(&access.endpoint).ok();
        let url = url.filter(|url| matches!(url.scheme(), "http" | "https")).ok_or_else(|| {
            HubError::invalid(
                "the hub's endpoint is no address that starts with http:// or https://",
            )
        })?;
        let host = url.origin().ascii_serialization();
        let failed = |error: &dyn std::error::Error| {
            HubError::new(
                HubErrorKind::Io,
                format!("cannot start the hub's client: {}", root_cause(error)),
            )
        };
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let http = http_client().build().map_err(|error| failed(&error))?;
        let runtime = Some(runtime.map_err(|error| failed(&error))?);
        let tries_xet = AtomicBool::new(!is_xet_disabled());
        Ok(Self { access, host, http, tries_xet, runtime })
    }

    /// Returns the commit of a revision.
    pub(crate) fn commit(
        &self,
        repo: &RepoId,
        revision: &str,
        policy: RetryPolicy,
        observer: &mut dyn Observer,
    ) -> Result<String> {
        let url = self.api(repo, &format!("revision/{}", utf8_percent_encode(revision, RESERVED)));
        let subject = match revision {
            "main" => repo.to_string(),
            _ => format!("{repo}@{revision}"),
        };
        let found =
            retried(policy, observer, || self.json(&subject, self.get(repo, &subject, &url)?));
        let Revision { sha } = found.map_err(|error| match error.kind {
            HubErrorKind::NotFound => unknown_name(&subject, repo.kind(), &self.host),
            _ => error,
        })?;
        sha.filter(|sha| is_commit(sha))
            .ok_or_else(|| self.no_hub(&subject, "the answer names no commit"))
    }

    /// Checks that this hub lists a model's file with the same hash, and that it may be downloaded.
    ///
    /// # Errors
    /// If not, or if the hub does not answer after one more try.
    pub fn offers(&self, file: &RemoteFile, observer: &mut dyn Observer) -> Result<()> {
        // A gated repository is listed to everybody, so one byte is asked for.
        retried(RetryPolicy::Short, observer, || self.open(file, Some(0..1)).map(drop))?;
        let tree = self.tree(&file.repo, &file.commit, RetryPolicy::Short, observer)?;
        let listed = tree.files.get(&file.name).map(|entry| (entry.size, entry.digest()));
        if listed == Some((file.bytes, Some(file.digest.clone()))) {
            return Ok(());
        }
        Err(HubError::invalid(format!("{}: {} has other bytes", file.title(), self.host)))
    }

    /// Requests a file or a range of it over plain HTTP.
    pub(crate) fn open(
        &self,
        file: &RemoteFile,
        range: Option<Range<u64>>,
    ) -> Result<Body, Failed> {
        let request = async { self.request(self.url_of(file)?.as_str(), range).await };
        let response = self.success(&file.repo, &file.title(), request)?;
        let length = response.content_length();
        let chunks = futures::stream::try_unfold(response, |mut response| async move {
            Ok(response.chunk().await?.map(|chunk| (chunk, response)))
        });
        Ok((length, Box::pin(chunks)))
    }

    fn url_of(&self, file: &RemoteFile) -> Result<Url, RequestError> {
        let RemoteFile { repo, commit, name, .. } = file;
        let prefix = match repo.kind() {
            Kind::Model => "",
            Kind::DataSet => "datasets/",
        };
        let mut url = Url::parse(&format!("{}/{prefix}{repo}/resolve", self.access.endpoint))?;
        url.path_segments_mut().expect("an HTTP address").push(commit).extend(name.split('/'));
        Ok(url)
    }

    /// Requests `url`, and fails unless the status is a success.
    pub(crate) fn get(&self, repo: &RepoId, subject: &str, url: &str) -> Result<Response, Failed> {
        self.success(repo, subject, self.request(url, None))
    }

    /// Reads the body of a response as JSON.
    pub(crate) fn json<T: DeserializeOwned>(
        &self,
        subject: &str,
        response: Response,
    ) -> Result<T, Failed> {
        self.answer(subject, async { Ok(response.json().await?) })
    }

    async fn request(
        &self,
        url: &str,
        range: Option<Range<u64>>,
    ) -> Result<Response, RequestError> {
        let mut request = self.authorized(&self.http, Method::GET, Url::parse(url)?);
        if let Some(Range { start, end }) = range {
            request = request.header(RANGE, format!("bytes={start}-{}", end - 1));
        }
        Ok(request.send().await?)
    }

    /// Begins a request. Only the endpoint gets the token.
    fn authorized(&self, http: &reqwest::Client, method: Method, url: Url) -> RequestBuilder {
        match self.access.token.as_ref().filter(|_| self.is_own(&url)) {
            Some(token) => http.request(method, url).bearer_auth(token),
            None => http.request(method, url),
        }
    }

    fn is_own(&self, url: &Url) -> bool {
        url.origin().ascii_serialization() == self.host
    }

    /// Returns the address of a route of the hub's API for a repository.
    pub(crate) fn api(&self, repo: &RepoId, route: &str) -> String {
        format!("{}/api/{}/{repo}/{route}", self.access.endpoint, repo.kind().plural())
    }

    /// Waits for an answer about `subject`, at most for the allowed silence.
    pub(crate) fn answer<T>(
        &self,
        subject: &str,
        request: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<T, Failed> {
        match self.in_time(request) {
            Some(answer) => answer.map_err(|error| self.failed(subject, error)),
            None => {
                let why = format!("nothing came for {} s", self.access.silence_max.as_secs());
                Err(self.unreachable(subject, &why, Transient::Fault))
            }
        }
    }

    /// Waits for a response, and fails unless its status is a success.
    fn success(
        &self,
        repo: &RepoId,
        subject: &str,
        request: impl Future<Output = Result<Response, RequestError>>,
    ) -> Result<Response, Failed> {
        let response = self.answer(subject, request)?;
        if response.status().is_success() {
            return Ok(response);
        }
        Err(self.refused(repo, subject, &response))
    }

    fn in_time<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        let _context = self.runtime.as_ref().map(Runtime::enter);
        let timed = tokio::time::timeout(self.access.silence_max, future);
        // The budget of a surrounding task would otherwise suspend the future for good.
        futures::executor::block_on(tokio::task::unconstrained(timed)).ok()
    }

    pub(crate) fn unreachable(&self, subject: &str, why: &str, transient: Transient) -> Failed {
        let message = format!("{subject}: {}: {why}", self.host);
        let error = HubError::new(HubErrorKind::Unreachable, message).hint(
            "is there a network? a download resumes where it stopped; a local folder with the files works without one",
        );
        Failed { error, transient: Some(transient) }
    }

    fn no_hub(&self, subject: &str, why: &str) -> HubError {
        HubError::invalid(format!("{subject}: {}: {why}", self.host))
            .hint("is HF_ENDPOINT the address of a hub?")
    }

    fn failed(&self, subject: &str, error: RequestError) -> Failed {
        match error {
            RequestError::Http(source) if is_json_error(&source) => {
                self.no_hub(subject, "the answer is not the expected JSON").into()
            }
            RequestError::Http(source) if is_certificate_error(&source) => {
                let why = root_cause(&source.without_url());
                let error = self.unreachable(subject, &why, Transient::NoConnection).error;
                let place =
                    if cfg!(target_os = "macos") { "the keychain" } else { "SSL_CERT_FILE" };
                let hint = format!(
                    "this machine does not trust the certificate of that host or of a proxy; add \
                     the authority that signed it to {place}, and check the clock; \
                     a certificate that signs itself needs `basicConstraints=CA:FALSE`"
                );
                error.hint(hint).into()
            }
            RequestError::Http(source) => {
                let transient =
                    if source.is_connect() { Transient::NoConnection } else { Transient::Fault };
                self.unreachable(subject, &root_cause(&source.without_url()), transient)
            }
            RequestError::Address(_) => self.no_hub(subject, &error.to_string()).into(),
            RequestError::Xet(_) => self.unreachable(subject, &error.to_string(), Transient::Fault),
        }
    }

    /// Returns the failure for the status of a response.
    fn refused(&self, repo: &RepoId, subject: &str, response: &Response) -> Failed {
        let status = response.status().as_u16();
        let mut error = refusal(status, subject, repo, &self.host, self.access.token.is_some());
        if let Some(reason) = reason_of(response, self.access.token.as_deref()) {
            error.message = format!("{}; it says: {reason}", error.message);
        }
        let transient =
            asked_pause(response.headers()).map_or(Transient::Fault, Transient::Limited);
        Failed { transient: (error.kind == HubErrorKind::Busy).then_some(transient), error }
    }
}

fn http_client() -> reqwest::ClientBuilder {
    reqwest::Client::builder().user_agent(USER_AGENT).connect_timeout(Duration::from_secs(10))
}

/// Returns the hub's own reason for a refusal, as one short line without the `token`.
fn reason_of(response: &Response, token: Option<&str>) -> Option<String> {
    let said = String::from_utf8_lossy(response.headers().get("x-error-message")?.as_bytes());
    let mut line = said.replace(char::is_control, " ");
    if let Some(token) = token.filter(|it| !it.is_empty()) {
        line = line.replace(token, "…");
    }
    Some(abridged(line.trim(), REASON_CHARS_MAX)).filter(|it| !it.is_empty())
}

/// Repeats a request while it fails for a passing reason.
pub(crate) fn retried<T>(
    policy: RetryPolicy,
    observer: &mut dyn Observer,
    mut request: impl FnMut() -> Result<T, Failed>,
) -> Result<T> {
    let mut failures = 0;
    loop {
        failures += 1;
        match request() {
            Ok(value) => return Ok(value),
            Err(failed) => failed.wait(failures, policy, observer)?,
        }
    }
}

/// Returns the error for a name or a revision for which the hub has no commit.
fn unknown_name(subject: &str, kind: Kind, host: &str) -> HubError {
    let revision = if subject.contains('@') { "revision of a " } else { "" };
    let message =
        format!("{subject}: neither a local path nor a {revision}{} on {host}", kind.noun());
    HubError::new(HubErrorKind::NotFound, message)
        .hint("a path is relative to its recipe's folder, or else to the current one; a name on the hub is org/name")
}

/// Returns the error for an HTTP status.
fn refusal(status: u16, subject: &str, repo: &RepoId, host: &str, has_token: bool) -> HubError {
    let noun = repo.kind().noun();
    let answers = format!("{subject}: {host} answers {status}");
    let denied = |message| HubError::new(HubErrorKind::Denied, message);
    match status {
        401 | 403 if !has_token => denied(format!(
            "{subject}: neither a local path nor a public {noun} ({host} answers {status})"
        ))
        .hint("check the name; for a gated or private one, set HF_TOKEN or run `hf auth login`"),
        401 => denied(format!("{answers} to the token"))
            .hint("check the name; a token can expire: run `hf auth login`, or renew HF_TOKEN"),
        403 => denied(format!("{answers}; the token has no access to it"))
            .hint("accept the licence on its page of the hub, or set another HF_TOKEN"),
        // Every request but that of `Remote::commit` is for a commit that a hub has named.
        404 => {
            let message = format!("{answers} for the files of this revision");
            HubError::new(HubErrorKind::NotFound, message).hint(format!(
                "a mirror may have only some commits; name one that it has, as {repo}@REVISION"
            ))
        }
        408 | 429 | 500 | 502..=504 => HubError::new(HubErrorKind::Busy, answers)
            .hint("the hub is busy; try again later, and a download resumes where it stopped"),
        _ => HubError::invalid(answers),
    }
}

/// Returns whether TLS refused the server's certificate. rustls's error is hidden in an `io::Error`.
fn is_certificate_error(error: &reqwest::Error) -> bool {
    error.is_connect() && root_cause(error).contains("invalid peer certificate")
}

fn is_json_error(error: &reqwest::Error) -> bool {
    std::error::Error::source(error).is_some_and(|source| source.is::<serde_json::Error>())
}
