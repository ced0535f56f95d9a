//! Downloads through Xet.
//!
//! The hub names a file's Xet hash on its redirect to the CDN, where `huggingface_hub` reads it.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::redirect::Policy;
use reqwest::{Method, Response};
use serde::Deserialize;
use xet::xet_session::{XetFileInfo, XetSessionBuilder};

use super::{Body, Failed, Remote, RemoteFile, RequestError, http_client};
use crate::retry::Transient;
use crate::{Access, Observer};

/// Longest wait for a block from Xet, whose own retries take minutes. A line that is too slow for
/// this gains nothing from Xet.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Most redirects within the hub, as for a renamed repository.
const REDIRECTS_MAX: usize = 10;

/// Answer of the route `xet-read-token`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ReadToken {
    access_token: String,
    /// Unix time in seconds at which it expires.
    exp: u64,
    cas_url: String,
}

impl Remote {
    /// Returns a client for one transfer and the Xet hash of `file`, if that is to come through Xet.
    /// The client's runtime ends with it, so that no request of a failed transfer competes with
    /// plain HTTP.
    pub(crate) fn xet_client(
        &self,
        file: &RemoteFile,
        observer: &mut dyn Observer,
    ) -> Result<Option<(Self, String)>, Failed> {
        if !self.tries_xet.load(Ordering::Relaxed) || !file.digest.is_sha256() {
            return Ok(None);
        }
        let hash = match self.xet_hash(file) {
            Ok(Some(hash)) => hash,
            // A mirror may allow only GET, which reports any other refusal again.
            Ok(None) | Err(Failed { transient: None, .. }) => return Ok(None),
            Err(Failed { error, transient: Some(Transient::Fault) }) => {
                self.disable_xet(&format!("{error} (when asked for the Xet hash)"), observer);
                return Ok(None);
            }
            // GET would meet the same rate limit, or get no connection either.
            Err(other) => return Err(other),
        };
        let silence_max = self.access.silence_max.min(SILENCE_MAX);
        Ok(Some((Self::new(Access { silence_max, ..self.access.clone() })?, hash)))
    }

    /// Keeps to plain HTTP from now on, and says why.
    pub(crate) fn disable_xet(&self, why: &str, observer: &mut dyn Observer) {
        self.tries_xet.store(false, Ordering::Relaxed);
        observer.note(&format!("{why}; continuing over plain HTTP"));
    }

    fn xet_hash(&self, file: &RemoteFile) -> Result<Option<String>, Failed> {
        let title = file.title();
        let response = self.answer(&title, self.head_on_hub(file))?;
        let status = response.status();
        if !status.is_success() && !status.is_redirection() {
            return Err(self.refused(&file.repo, &title, &response));
        }
        Ok(header(&response, "x-xet-hash").map(str::to_owned))
    }

    /// Returns the hub's own answer about a file: the first that describes it or leads elsewhere.
    async fn head_on_hub(&self, file: &RemoteFile) -> Result<Response, RequestError> {
        let http = http_client().redirect(Policy::none()).build()?;
        let mut response = self.authorized(&http, Method::HEAD, self.url_of(file)?).send().await?;
        for _ in 0..REDIRECTS_MAX {
            if !response.status().is_redirection() || header(&response, "x-linked-etag").is_some() {
                break;
            }
            let target = header(&response, "location").map(|it| response.url().join(it));
            let Some(target) = target.transpose()?.filter(|it| self.is_own(it)) else { break };
            response = self.authorized(&http, Method::HEAD, target).send().await?;
        }
        Ok(response)
    }

    /// Requests a file or a range of it through Xet.
    pub(crate) fn open_xet(
        &self,
        file: &RemoteFile,
        hash: String,
        range: Option<Range<u64>>,
    ) -> Result<Body, Failed> {
        let (repo, title) = (&file.repo, file.title());
        let token_url = self.api(repo, &format!("xet-read-token/{}", file.commit));
        let token: ReadToken = self.json(&title, self.get(repo, &title, &token_url)?)?;
        // A token for Xet can expire during a download, and is then renewed with the user's.
        let bearer = self.access.token.as_ref().map(|it| format!("Bearer {it}"));
        let bearer = bearer.and_then(|it| HeaderValue::from_str(&it).ok());
        let headers: HeaderMap = bearer.map(|it| (AUTHORIZATION, it)).into_iter().collect();
        let length = range.as_ref().map_or(file.bytes, |it| it.end - it.start);
        let open = async {
            let session = XetSessionBuilder::new().build()?;
            let group = session
                .new_download_stream_group()?
                .with_endpoint(token.cas_url)
                .with_token_info(token.access_token, token.exp)
                .with_token_refresh_url(token_url, headers)
                .build()
                .await?;
            let mut stream = group.open_stream(XetFileInfo::new(hash, file.bytes), range)?;
            stream.start();
            Ok((stream, session))
        };
        let opened = self.answer(&title, Box::pin(open))?;
        let chunks = futures::stream::try_unfold(opened, |(mut stream, session)| async move {
            let chunk = stream.next().await?;
            Ok::<_, RequestError>(chunk.map(|chunk| (chunk, (stream, session))))
        });
        Ok((Some(length), Box::pin(chunks)))
    }
}

fn header<'a>(response: &'a Response, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}
