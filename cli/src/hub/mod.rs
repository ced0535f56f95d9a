//! Models and data sets of the Hugging Face hub, downloaded once to the user's cache folder.
//!
//! ```text
//!   GET /api/datasets/ORG/NAME/revision/main   commit, files, and splits from the dataset card
//!   GET /datasets/ORG/NAME/resolve/COMMIT/FILE one file
//! ```
//!
//! For models, the paths are `/api/models/…` and `/ORG/NAME/resolve/…`.
//!
//! The endpoint is `HF_ENDPOINT` or the public hub. `HF_TOKEN` gives access to private repositories.
//! It is sent only to the endpoint, never to the target of a redirect.
//!
//! The crate `hf-hub` 1.0 would add 160 crates to the build, a second HTTP client among them.

mod card;
mod fetch;
mod models;

use std::path::PathBuf;
use std::time::Duration;

use ureq::tls::{RootCerts, TlsConfig};

use crate::Failure;
use crate::failure::HUB_UNREACHABLE;
use card::Repository;
pub(crate) use models::ModelFiles;

const ENDPOINT: &str = "https://huggingface.co";
/// Maximum size of a listing.
const LISTING_BYTES_MAX: u64 = 64 << 20;

/// Returns the folder for files that can be created or downloaded again, below `XDG_CACHE_HOME` or
/// `~/.cache`.
pub(crate) fn cache_folder() -> Option<PathBuf> {
    let set = |key| std::env::var_os(key).filter(|v| !v.is_empty()).map(PathBuf::from);
    let home = || set("HOME").map(|home| home.join(".cache"));
    set("XDG_CACHE_HOME").or_else(home).map(|base| base.join("fleetune"))
}

/// Returns whether a name has the form of a data set's id on the hub, `ORG/NAME`.
pub(crate) fn is_id(name: &str) -> bool {
    let plain = |part: &str| {
        (1..=96).contains(&part.len())
            && !part.starts_with('.')
            && part.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    name.split_once('/').is_some_and(|(org, name)| plain(org) && plain(name))
        && !fleetune_data::is_data_file(name)
}

/// Kind of a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Model,
    DataSet,
}

impl Kind {
    /// Returns the kind's part of an API path.
    fn api(self) -> &'static str {
        match self {
            Self::Model => "models",
            Self::DataSet => "datasets",
        }
    }

    /// Returns the start of a file's path.
    fn files(self) -> &'static str {
        match self {
            Self::Model => "",
            Self::DataSet => "datasets/",
        }
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Model => "model",
            Self::DataSet => "data set",
        }
    }
}

/// Client of a hub, with local folders for its files.
#[derive(Debug)]
pub(crate) struct Hub {
    endpoint: String,
    token: Option<String>,
    agent: ureq::Agent,
    /// Folder for data sets.
    folder: PathBuf,
    /// Folder for models, shared with Python's `huggingface_hub`.
    models: PathBuf,
    /// Whether only downloaded files are used.
    offline: bool,
}

impl Hub {
    /// Creates a client from `HF_ENDPOINT`, `HF_TOKEN` or the token of `hf auth login`, and the user's
    /// cache folder.
    pub(crate) fn from_environment() -> Result<Self, Failure> {
        let set = |key| std::env::var(key).ok().filter(|value| !value.trim().is_empty());
        let folder = cache_folder().ok_or_else(|| {
            Failure::new("io", "neither XDG_CACHE_HOME nor HOME is set").hint("set XDG_CACHE_HOME")
        })?;
        let endpoint = set("HF_ENDPOINT").unwrap_or_else(|| ENDPOINT.to_owned());
        let models = models::python_cache().unwrap_or_else(|| folder.join("models"));
        let offline = set("HF_HUB_OFFLINE").is_some_and(|value| value != "0");
        let token = set("HF_TOKEN").or_else(models::python_token);
        let hub = Self::new(&endpoint, token, folder.join("hub"));
        Ok(Self { models, offline, ..hub })
    }

    pub(crate) fn new(endpoint: &str, token: Option<String>, folder: PathBuf) -> Self {
        let config = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .tls_config(TlsConfig::builder().root_certs(RootCerts::PlatformVerifier).build())
            .timeout_connect(Some(Duration::from_secs(10)))
            .timeout_recv_response(Some(Duration::from_secs(30)))
            .user_agent(concat!("fleetune/", env!("CARGO_PKG_VERSION")))
            .build();
        let endpoint = endpoint.trim_end_matches('/').to_owned();
        let models = folder.join("models");
        Self { endpoint, token, agent: config.into(), folder, models, offline: false }
    }

    /// Returns the files of a data set's split, ordered by name. Downloads missing files.
    pub(crate) fn data_set(
        &self,
        id: &str,
        config: Option<&str>,
        split: &str,
    ) -> Result<Vec<PathBuf>, Failure> {
        let repository = self.repository(Kind::DataSet, id, "main")?;
        let names = repository.files_of(config, split).map_err(|why| {
            Failure::new("hub", format!("{id}: {why}"))
                .hint("name them as `dataset_config` and `dataset_split`")
        })?;
        let folder = self.folder.join("datasets").join(id.replace('/', "--")).join(&repository.sha);
        let path = |name: &String| {
            let path = folder.join(name);
            self.file(Kind::DataSet, id, &repository.sha, name, &path, &mut |_, _| {})?;
            Ok(path)
        };
        names.iter().map(path).collect()
    }

    fn repository(&self, kind: Kind, id: &str, revision: &str) -> Result<Repository, Failure> {
        let url = format!("{}/api/{}/{id}/revision/{revision}", self.endpoint, kind.api());
        let mut response = self.get(&url, kind, id, 0)?;
        let text = response.body_mut().with_config().limit(LISTING_BYTES_MAX).read_to_string();
        let text = text.map_err(|error| unreachable_hub(&url, &error))?;
        Repository::read(&text).map_err(|why| {
            Failure::new("hub", format!("{url}: {why}"))
                .hint("is HF_ENDPOINT the address of a hub?")
        })
    }

    /// Requests `url`, starting at byte `from`.
    fn get(
        &self,
        url: &str,
        kind: Kind,
        id: &str,
        from: u64,
    ) -> Result<ureq::http::Response<ureq::Body>, Failure> {
        let mut request = self.agent.get(url);
        if let Some(token) = &self.token {
            request = request.header("authorization", format!("Bearer {}", token.trim()));
        }
        if from > 0 {
            request = request.header("range", format!("bytes={from}-"));
        }
        let response = request.call().map_err(|error| unreachable_hub(url, &error))?;
        let status = response.status().as_u16();
        let failure = match status {
            200 | 206 => return Ok(response),
            401 | 403 if self.token.is_none() => {
                let why = format!(
                    "{id}: neither a path here nor a public {} (the hub answers {status})",
                    kind.as_str()
                );
                return Err(Failure::new("hub", why)
                    .hint("check the name; for a gated or private one, set HF_TOKEN"));
            }
            401 | 403 => format!("{id}: the hub answers {status}; HF_TOKEN has no access to it"),
            404 => {
                format!("{id}: neither a path here nor a {} on {}", kind.as_str(), self.endpoint)
            }
            _ => format!("{url}: the hub answers {status}"),
        };
        let key = match kind {
            Kind::Model => "model_name_or_path",
            Kind::DataSet => "dataset_name",
        };
        let hint =
            format!("`{key}` is relative to the recipe's folder, or a hub id such as org/name");
        Err(Failure::new("hub", failure).hint(hint))
    }
}

fn unreachable_hub(url: &str, error: &ureq::Error) -> Failure {
    Failure::new(HUB_UNREACHABLE, format!("{url}: {error}"))
        .hint("is there a network? a local folder with the files works without one")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_has_two_plain_parts_and_is_no_file() {
        for id in ["tatsu-lab/alpaca", "HuggingFaceH4/ultrachat_200k", "a/b.c"] {
            assert!(is_id(id), "{id}");
        }
        for path in [
            "alpaca",
            "a/b/c",
            "data/rows.jsonl",
            "../rows",
            "./rows",
            "a/",
            "data/x.csv.gz",
            "a b/c",
        ] {
            assert!(!is_id(path), "{path}");
        }
    }
}
