//! Addresses that a client may use: the given ones, and the members that it has learned.

use parking_lot::Mutex;
use tonic::codegen::http::HeaderMap;

use super::address_book::{AddressBook, KnownFleet};
use super::addresses::{distinct, split_addresses};
use crate::members::MEMBERS_HEADER;
use crate::tls::Fingerprint;
use crate::waiting::Notices;

/// Maximum number of members that are taken from one reply.
const MEMBERS_MAX: usize = 16;

/// Description of its fleet by the coordinator at `url`.
#[derive(Clone, Debug, Default)]
pub(super) struct Introduction {
    pub(super) url: String,
    pub(super) cluster: String,
    /// Ids of the clusters that this one has replaced by a recovery.
    pub(super) recovered_from: Vec<String>,
    /// URLs, the leader's first; empty from a single coordinator.
    pub(super) members: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Directory(Mutex<(KnownFleet, Option<AddressBook>)>, Mutex<Notices>);

impl Directory {
    pub(super) fn new(given: Vec<String>, authority: Option<Fingerprint>) -> Self {
        Self(
            Mutex::new((KnownFleet { authority, given, ..KnownFleet::default() }, None)),
            Mutex::default(),
        )
    }

    /// Sets the reader who learns that the fleet has another history.
    pub(super) fn tell(&self, notices: Notices) {
        *self.1.lock() = notices;
    }

    /// Takes the members from a book, and writes later changes to it.
    pub(super) fn remember_in(&self, book: AddressBook) {
        let (fleet, own) = &mut *self.0.lock();
        if let Some(found) = book.find(fleet) {
            (fleet.cluster, fleet.members) = (found.cluster, found.members);
            // The address must lead to the fleet also after its member has left.
            let is_new = |url| !found.given.contains(url) && fleet.members.contains(url);
            if fleet.given.iter().any(is_new) {
                book.store(fleet);
            }
        }
        *own = Some(book);
    }

    pub(super) fn members(&self) -> Vec<String> {
        self.0.lock().0.members.clone()
    }

    pub(super) fn is_given(&self, url: &str) -> bool {
        self.0.lock().0.given.iter().any(|given| given == url)
    }

    /// Returns whether there is more than one address.
    pub(super) fn has_choice(&self) -> bool {
        let KnownFleet { given, members, .. } = &self.0.lock().0;
        given.iter().chain(members).any(|url| Some(url) != given.first())
    }

    /// Returns all URLs, the most promising first. A given one that is no member's comes before the
    /// leader's, because it may be a forwarded port, and the only way to the fleet.
    pub(super) fn candidates(&self) -> Vec<String> {
        let KnownFleet { given, members, .. } = &self.0.lock().0;
        distinct(given.iter().filter(|url| !members.contains(url)).chain(members).cloned())
    }

    /// Returns the members in the headers of a reply, without those of the other scheme.
    pub(super) fn members_in(&self, headers: &HeaderMap) -> Vec<String> {
        let Some(Ok(list)) = headers.get(MEMBERS_HEADER).map(|list| list.to_str()) else {
            return Vec::new();
        };
        let scheme = if self.0.lock().0.authority.is_some() { "https://" } else { "http://" };
        let usable = split_addresses(list).filter(|url| url.starts_with(scheme));
        distinct(usable.take(MEMBERS_MAX).map(str::to_owned))
    }

    /// Returns whether a coordinator belongs to the known cluster.
    pub(super) fn is_same_fleet(&self, other: &Introduction) -> bool {
        let KnownFleet { cluster, members, .. } = &self.0.lock().0;
        match cluster.as_str() {
            _ if members.is_empty() => true,
            "" => other.members.iter().any(|url| *url != other.url && members.contains(url)),
            cluster => cluster == other.cluster,
        }
    }

    /// Returns whether another cluster was recovered or restored from the known one. With TLS, the
    /// handshake has proved it.
    pub(super) fn is_successor(&self, other: &Introduction) -> bool {
        let KnownFleet { authority, cluster, .. } = &self.0.lock().0;
        authority.is_some() || other.recovered_from.contains(cluster)
    }

    /// Adopts the fleet of a coordinator that has reached its leader.
    pub(super) fn adopt(&self, Introduction { url, cluster, members, .. }: Introduction) {
        let known = self.0.lock().0.cluster.clone();
        if !known.is_empty() && known != cluster {
            self.1.lock().say(format!(
                "the fleet at {url} was recovered, restored or replaced, and may lack recent jobs"
            ));
        }
        match members.is_empty() {
            true if self.is_given(&url) => self.update(Some(String::new()), members),
            true => self.update(Some(cluster), vec![url]),
            false => self.update(Some(cluster), members),
        }
    }

    /// Replaces the members, and the id of the cluster if it is given.
    pub(super) fn update(&self, cluster: Option<String>, members: Vec<String>) {
        let (fleet, book) = &mut *self.0.lock();
        let cluster = cluster.unwrap_or_else(|| fleet.cluster.clone());
        if (&cluster, &members) != (&fleet.cluster, &fleet.members) {
            (fleet.cluster, fleet.members) = (cluster, members);
            book.iter().for_each(|book| book.store(fleet));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn urls(ports: &str) -> Vec<String> {
        ports.chars().map(|port| format!("http://localhost:{port}")).collect()
    }

    fn introduction(port: &str, cluster: &str, members: &str) -> Introduction {
        let (url, members) = (urls(port).remove(0), urls(members));
        Introduction { url, cluster: cluster.into(), recovered_from: Vec::new(), members }
    }

    fn remembering(given: &str, folder: &tempfile::TempDir) -> Directory {
        let directory = Directory::new(urls(given), None);
        directory.remember_in(AddressBook::in_folder(folder.path()));
        directory
    }

    #[test]
    fn members_are_remembered_for_each_of_their_addresses() {
        let folder = tempfile::tempdir().unwrap();
        remembering("1", &folder).adopt(introduction("1", "a", ""));
        assert_eq!(folder.path().read_dir().unwrap().count(), 0, "one coordinator needs no file");
        remembering("1", &folder).adopt(introduction("1", "a", "213"));
        remembering("7", &folder).adopt(introduction("7", "b", "78"));
        assert_eq!(remembering("3", &folder).candidates(), urls("213"));
        assert_eq!(remembering("8", &folder).candidates(), urls("78"));
        assert!(!remembering("4", &folder).has_choice());
        remembering("3", &folder).adopt(introduction("2", "a", ""));
        assert_eq!(remembering("1", &folder).candidates(), urls("12"), "the last member");
        remembering("1", &folder).adopt(introduction("1", "c", ""));
        assert!(!remembering("1", &folder).has_choice(), "a new fleet at the given address");
    }

    #[test]
    fn a_restored_copy_shares_no_members_with_the_fleet_of_its_authority() {
        let folder = tempfile::tempdir().unwrap();
        let secured = |given| {
            let directory = Directory::new(urls(given), Some(Fingerprint::of(b"ca")));
            directory.remember_in(AddressBook::in_folder(folder.path()));
            directory
        };
        secured("1").adopt(introduction("1", "a", "123"));
        assert_eq!(secured("7").candidates(), urls("7"));
        secured("7").adopt(introduction("7", "copy", "78"));
        let (real, restored) = (secured("3"), introduction("3", "copy", ""));
        assert_eq!(real.candidates(), urls("123"));
        assert!(!real.is_same_fleet(&restored) && real.is_successor(&restored));
        secured("1").adopt(introduction("1", "a", "12"));
        assert_eq!(secured("3").candidates(), urls("312"), "the login at a removed member");
    }

    #[test]
    fn a_damaged_book_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("coordinators.json"), "[{").unwrap();
        remembering("1", &folder).adopt(introduction("1", "a", "12"));
        assert_eq!(remembering("1", &folder).members(), urls("12"));
    }

    #[test]
    fn another_fleet_on_loopback_is_recognised() {
        let directory = Directory::new(urls("1"), None);
        directory.update(None, urls("123"));
        assert!(directory.is_same_fleet(&introduction("2", "a", "23")));
        assert!(!directory.is_same_fleet(&introduction("2", "b", "")));
        directory.adopt(introduction("2", "a", "23"));
        assert!(directory.is_same_fleet(&introduction("2", "a", "")));
        assert!(!directory.is_same_fleet(&introduction("2", "b", "23")));
    }

    #[test]
    fn a_client_with_tls_learns_no_plain_address() {
        let directory = Directory::new(vec!["https://a:1".into()], Some(Fingerprint::of(b"ca")));
        let mut headers = HeaderMap::new();
        headers.insert(MEMBERS_HEADER, "http://b:1,https://c:1,d:1,".parse().unwrap());
        assert_eq!(directory.members_in(&headers), ["https://c:1"]);
    }
}
