//! File with the members of the fleets that a user or an agent has reached.
//!
//! It holds no secret and is only a hint: a client verifies every address before it uses it.

use std::path::{Path, PathBuf};
use std::{fs, io};

use fleetune_blobs::{AtomicFile, create_private};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::addresses::distinct;
use crate::tls::Fingerprint;

/// Maximum number of fleets in a file, and of given addresses of each.
const ENTRIES_MAX: usize = 32;

/// File beside the book, with the last change at each given address.
const LAST_CHANGES: &str = "last-changes.json";

/// Members of one fleet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KnownFleet {
    /// Absent without TLS.
    pub(super) authority: Option<Fingerprint>,
    /// URLs that the user has written for it.
    pub(super) given: Vec<String>,
    /// Id of the cluster; empty if it is not known.
    pub(super) cluster: String,
    /// URLs of the members, the leader's first; empty for one coordinator at a given address.
    pub(super) members: Vec<String>,
}

impl KnownFleet {
    /// Returns whether a client with the authority and the given addresses of `other` means this one.
    /// The authority alone does not tell, because a restored copy has it too.
    fn is_meant_by(&self, other: &Self) -> bool {
        let has = |url: &String| self.given.contains(url) || self.members.contains(url);
        self.authority == other.authority && other.given.iter().any(has)
    }
}

/// Remembered addresses of coordinators.
#[derive(Clone, Debug)]
pub struct AddressBook {
    path: PathBuf,
    is_read_only: bool,
}

impl AddressBook {
    /// Returns the book in a folder. Both are created by the first write.
    #[must_use]
    pub fn in_folder(folder: &Path) -> Self {
        Self { path: folder.join("coordinators.json"), is_read_only: false }
    }

    /// Returns the same book, to which clients write nothing.
    #[must_use]
    pub fn read_only(self) -> Self {
        Self { is_read_only: true, ..self }
    }

    /// Returns the remembered URLs of the fleets with this certificate authority.
    #[must_use]
    pub fn members_of(&self, authority: Fingerprint) -> Vec<String> {
        let fleets = self.read().into_iter().filter(|fleet| fleet.authority == Some(authority));
        fleets.flat_map(|fleet| fleet.members).collect()
    }

    pub(super) fn find(&self, wanted: &KnownFleet) -> Option<KnownFleet> {
        self.read().into_iter().find(|fleet| fleet.is_meant_by(wanted))
    }

    /// Replaces the entry of a fleet, or removes it if the fleet has no members to remember.
    pub(super) fn store(&self, fleet: &KnownFleet) {
        let is_replaced = |old: &KnownFleet| {
            old.is_meant_by(fleet) || old.members.iter().any(|url| fleet.members.contains(url))
        };
        let (replaced, mut fleets): (Vec<_>, Vec<_>) =
            self.read().into_iter().partition(is_replaced);
        if !fleet.members.is_empty() {
            let is_same = |old: &KnownFleet| old.cluster.is_empty() || old.cluster == fleet.cluster;
            let earlier = replaced.into_iter().filter(is_same).flat_map(|old| old.given);
            let given = distinct(fleet.given.iter().cloned().chain(earlier).take(ENTRIES_MAX));
            fleets.insert(0, KnownFleet { given, ..fleet.clone() });
        }
        self.write(&self.path, fleets);
    }

    pub(super) fn last_change(&self, url: &str) -> Option<String> {
        let changes: Vec<(String, String)> = read(&self.path.with_file_name(LAST_CHANGES));
        changes.into_iter().find(|(known, _)| known == url).map(|(_, place)| place)
    }

    pub(super) fn store_last_change(&self, url: &str, place: &str) {
        let path = self.path.with_file_name(LAST_CHANGES);
        let mut changes: Vec<(String, String)> = read(&path);
        changes.retain(|(known, _)| known != url);
        changes.insert(0, (url.to_owned(), place.to_owned()));
        self.write(&path, changes);
    }

    fn read(&self) -> Vec<KnownFleet> {
        read(&self.path)
    }

    fn write<T: Serialize>(&self, path: &Path, mut entries: Vec<T>) {
        entries.truncate(ENTRIES_MAX);
        let write = || {
            path.parent().map_or(Ok(()), create_private)?;
            // Several commands may write at once.
            AtomicFile::new(path).concurrent().write(serde_json::to_vec(&entries)?)
        };
        if !self.is_read_only
            && let Err(error) = write()
        {
            tracing::warn!("{}: {error}; the fleet is not remembered", path.display());
        }
    }
}

/// Reads all entries. A damaged file is reported, and is replaced by the next write.
fn read<T: DeserializeOwned>(path: &Path) -> Vec<T> {
    match fs::read(path).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
        Ok(entries) => entries,
        Err(error) => {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!("{}: {error}; its entries are not used", path.display());
            }
            Vec::new()
        }
    }
}
