//! Listing of a commit's files, page by page.

use std::collections::BTreeMap;

use reqwest::Response;
use serde::Deserialize;

use crate::remote::{Failed, retried};
use crate::retry::RetryPolicy;
use crate::tree::{Entry, Tree};
use crate::{HubError, Observer, Remote, RepoId, Result};

/// A page has up to 1,000 entries. The limit also ends pages that lead in a circle.
pub const PAGES_MAX: usize = 1_000;

#[derive(Deserialize)]
struct Listed {
    #[serde(rename = "type")]
    kind: String,
    path: String,
    oid: String,
    #[serde(default)]
    size: u64,
    lfs: Option<Lfs>,
    #[serde(rename = "xetHash")]
    xet_hash: Option<String>,
}

#[derive(Deserialize)]
struct Lfs {
    oid: String,
    size: u64,
}

impl Remote {
    /// Lists all files of a commit.
    pub(crate) fn tree(
        &self,
        repo: &RepoId,
        commit: &str,
        policy: RetryPolicy,
        observer: &mut dyn Observer,
    ) -> Result<Tree> {
        let mut url = self.api(repo, &format!("tree/{commit}?recursive=true&expand=false"));
        let mut files = BTreeMap::new();
        for _ in 0..PAGES_MAX {
            let (page, next) = retried(policy, observer, || self.page(repo, &url))?;
            for Listed { kind, path, oid, size, lfs, xet_hash } in page {
                if kind == "file" {
                    let (lfs_sha256, lfs_size) = lfs.map(|lfs| (lfs.oid, lfs.size)).unzip();
                    files
                        .insert(path, Entry { size, blob_id: oid, lfs_sha256, lfs_size, xet_hash });
                }
            }
            let Some(next) = next else { return Ok(Tree::of(files)) };
            url = next;
        }
        Err(HubError::invalid(format!("{repo}: its files fill more than {PAGES_MAX} pages")))
    }

    /// Returns the entries of a page, and the address of the next one.
    fn page(&self, repo: &RepoId, url: &str) -> Result<(Vec<Listed>, Option<String>), Failed> {
        let subject = repo.to_string();
        let response = self.get(repo, &subject, url)?;
        let next = next_page(&response);
        Ok((self.json(&subject, response)?, next))
    }
}

/// Reads the header `Link: <ADDRESS>; rel="next"`.
fn next_page(response: &Response) -> Option<String> {
    let links = response.headers().get("link")?.to_str().ok()?.split('<');
    let mut links = links.filter_map(|link| link.split_once('>'));
    let (address, _) = links.find(|(_, about)| about.contains("rel=\"next\""))?;
    Some(response.url().join(address).map_or_else(|_| address.to_owned(), String::from))
}
