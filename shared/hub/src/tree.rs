//! Files of a repository at one commit, in the format of `trees/COMMIT.json` of `huggingface_hub`.

use std::collections::BTreeMap;

use fleetune_spec::hub_name::{is_hex, is_plain};
use serde::{Deserialize, Serialize};

const FORMAT_VERSION: u32 = 1;

/// Hash of a file, which is also the name of its blob in the cache.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Digest(String);

impl Digest {
    /// Reads the SHA-256 of a large file, or git's SHA-1 of a small one, in hexadecimal digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        (is_hex(text, 64) || is_hex(text, 40)).then(|| Self(text.to_owned()))
    }

    /// Returns whether this is a SHA-256.
    #[must_use]
    pub fn is_sha256(&self) -> bool {
        self.0.len() == 64
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) size: u64,
    pub(crate) blob_id: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lfs_sha256: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lfs_size: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) xet_hash: Option<String>,
}

impl Entry {
    /// Returns the hash; `None` if the hub hides it, as it does for a gated repository.
    pub(crate) fn digest(&self) -> Option<Digest> {
        Digest::parse(self.lfs_sha256.as_deref().unwrap_or(&self.blob_id))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tree {
    format_version: u32,
    pub(crate) files: BTreeMap<String, Entry>,
}

impl Tree {
    /// Collects files. A name becomes a local path, so those that lead out of a folder are dropped.
    pub(crate) fn of(mut files: BTreeMap<String, Entry>) -> Self {
        files.retain(|name, _| is_plain(name));
        Self { format_version: FORMAT_VERSION, files }
    }

    /// Reads a cached tree; `None` if the hub must be asked again.
    pub(crate) fn read(json: &[u8]) -> Option<Self> {
        let Self { format_version, files } = serde_json::from_slice(json).ok()?;
        Some(Self::of(files)).filter(|tree| format_version == FORMAT_VERSION && tree.has_digests())
    }

    pub(crate) fn has_digests(&self) -> bool {
        self.files.values().all(|entry| entry.digest().is_some())
    }
}
