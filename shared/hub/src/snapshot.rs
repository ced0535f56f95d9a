//! A repository at one commit, whose files come from the cache or else from the hub.

use std::path::{Path, PathBuf};

use fleetune_spec::hub_name::is_commit;
use fleetune_spec::{ByteSize, Notice};

use crate::cache::{Cache, bytes_of};
use crate::partial::{complete_blob, space_for_downloads};
use crate::retry::RetryPolicy;
use crate::tree::Tree;
use crate::{
    HubError, HubErrorKind, Kind, Name, Observer, Remote, RemoteFile, RepoId, Result, Settings,
};

type Reader<'a, T> = dyn FnMut(&mut Snapshot<'_>) -> Result<T> + 'a;

/// Current commit of a repository, with its files.
struct Listing {
    commit: String,
    tree: Tree,
    /// Whether the cache lacks the tree.
    is_new: bool,
}

/// A hub and a user's cache.
#[derive(Debug)]
pub struct Hub {
    /// Absent if only cached files are used.
    remote: Option<Remote>,
    cache: PathBuf,
}

impl Hub {
    /// Creates a client. It makes no request yet.
    ///
    /// # Errors
    /// As [`Remote::new`].
    pub fn new(Settings { access, cache, offline }: Settings) -> Result<Self> {
        Ok(Self { remote: (!offline).then(|| Remote::new(access)).transpose()?, cache })
    }

    /// Calls `read` with the current commit of `name`. If the hub fails or refuses, it says so and
    /// uses the commit that was downloaded last, provided that `read` finds all that it asks for
    /// there. So `read` can be called twice.
    ///
    /// # Errors
    /// Those of the hub and of `read`.
    pub fn read<T>(
        &self,
        name: &Name,
        observer: &mut dyn Observer,
        mut read: impl FnMut(&mut Snapshot<'_>) -> Result<T>,
    ) -> Result<T> {
        let Name { repo, revision, .. } = name;
        let cache = Cache::new(&self.cache, repo);
        let known = cache.commit(revision)?;
        let Some(remote) = &self.remote else {
            let hint = "HF_HUB_OFFLINE is set; run the command once without it";
            return match self.read_cached(repo, known.as_deref(), observer, &mut read) {
                Err(error) if error.kind == HubErrorKind::NotCached => Err(error.hint(hint)),
                result => result,
            };
        };
        let list = |policy, observer: &mut dyn Observer| {
            let commit = match &known {
                Some(commit) if is_commit(revision) => commit.clone(),
                _ => remote.commit(repo, revision, policy, observer)?,
            };
            let cached = cache.tree(&commit)?;
            let is_new = cached.is_none();
            let tree = cached.map_or_else(|| remote.tree(repo, &commit, policy, observer), Ok)?;
            Result::Ok(Listing { commit, tree, is_new })
        };
        let read_listed = |listing, observer: &mut dyn Observer, read: &mut Reader<'_, T>| {
            let Listing { commit, tree, is_new } = listing;
            let names = tree.files.keys().cloned().collect();
            let (cache, tree, remote) = (cache.clone(), Some(tree), Some(remote));
            let mut snapshot =
                Snapshot { repo, commit, names, tree, cache, remote, observer, is_partial: false };
            let value = read(&mut snapshot)?;
            match snapshot.record(revision, known.as_deref(), is_new) {
                // A lab's cache that only its admin can write to has all that was asked for.
                Err(error) if error.kind == HubErrorKind::ReadOnly => Ok(value),
                recorded => recorded.map(|()| value),
            }
        };
        if known.is_some() {
            let listing = list(RetryPolicy::Short, observer);
            let is_listed = listing.is_ok();
            let error = match listing.and_then(|it| read_listed(it, observer, &mut read)) {
                Err(error) if allows_older_files(&error, is_listed) => error,
                result => return result,
            };
            if let Ok(value) = self.read_cached(repo, known.as_deref(), observer, &mut read) {
                let text = format!("using the downloaded files, which may be outdated: {error}");
                observer.note(&Notice::warning(text).to_string());
                return Ok(value);
            }
            // Downloads have had all their tries, the listing has not.
            if is_listed {
                return Err(error);
            }
        }
        read_listed(list(RetryPolicy::Full, observer)?, observer, &mut read)
    }

    fn read_cached<T>(
        &self,
        repo: &RepoId,
        commit: Option<&str>,
        observer: &mut dyn Observer,
        read: &mut Reader<'_, T>,
    ) -> Result<T> {
        let cache = Cache::new(&self.cache, repo);
        let absent = || {
            let message = format!("{repo}: neither a local path nor in {}", self.cache.display());
            HubError::new(HubErrorKind::NotCached, message)
        };
        let commit = commit.ok_or_else(absent)?.to_owned();
        let tree = cache.tree(&commit)?;
        let names = match &tree {
            Some(tree) => tree.files.keys().cloned().collect(),
            // A model's index names its weights. Nothing says which files a split lacks.
            None if repo.kind() == Kind::Model => cache.names(&commit)?,
            None => return Err(absent()),
        };
        read(&mut Snapshot {
            repo,
            commit,
            names,
            tree,
            cache,
            remote: None,
            observer,
            is_partial: false,
        })
    }

    /// Returns the cached path of a file that a [`Snapshot`] listed. Downloads it if it is missing.
    ///
    /// # Errors
    /// As [`Snapshot::file`].
    pub fn file(&self, file: &RemoteFile, observer: &mut dyn Observer) -> Result<PathBuf> {
        fetch(&Cache::new(&self.cache, &file.repo), self.remote.as_ref(), file, observer)
    }
}

/// Returns whether the last download may serve after an error. Once the current commit `is_listed`, a
/// fault of its content is the user's to see: a split that it no longer has, for example.
fn allows_older_files(error: &HubError, is_listed: bool) -> bool {
    use HubErrorKind::{
        Busy, Denied, Invalid, Io, NotCached, NotFound, ReadOnly, Stopped, Unreachable,
    };
    match error.kind {
        Unreachable | Busy | Denied | ReadOnly => true,
        NotFound | Invalid => !is_listed,
        NotCached | Io | Stopped => false,
    }
}

/// A repository at one commit.
pub struct Snapshot<'a> {
    pub(crate) repo: &'a RepoId,
    pub(crate) commit: String,
    names: Vec<String>,
    /// Absent if only the cached files are known.
    tree: Option<Tree>,
    cache: Cache,
    remote: Option<&'a Remote>,
    observer: &'a mut dyn Observer,
    /// Whether the reader takes less than a run needs, such as a model without its weights.
    pub(crate) is_partial: bool,
}

impl Snapshot<'_> {
    /// Returns the names of all files, sorted.
    #[must_use]
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Returns its commit.
    #[must_use]
    pub fn commit(&self) -> &str {
        &self.commit
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.names.binary_search_by(|other| other.as_str().cmp(name)).is_ok()
    }

    /// Returns whether the names are the hub's, and not only those of cached files.
    pub(crate) fn is_listed(&self) -> bool {
        self.tree.is_some()
    }

    /// Returns whether Python found that the commit has no such file.
    pub(crate) fn is_known_absent(&self, name: &str) -> Result<bool> {
        Ok(bytes_of(&self.cache.absence(&self.commit, name))?.is_some())
    }

    pub(crate) fn note(&mut self, text: &str) {
        self.observer.note(text);
    }

    pub(crate) fn folder(&self) -> PathBuf {
        self.cache.snapshot(&self.commit)
    }

    /// Returns the path of a file. Downloads it if it is missing or has the wrong size.
    ///
    /// # Errors
    /// Those of [`Remote::download`], and if the file is missing while the hub may not be asked.
    pub fn file(&mut self, name: &str) -> Result<PathBuf> {
        match self.listed(name)? {
            Some(file) => fetch(&self.cache, self.remote, &file, self.observer),
            None if self.has(name) => Ok(self.folder().join(name)),
            None => Err(not_cached(self.repo, name)),
        }
    }

    /// Returns the size of those files that the cache lacks. Fails for one that the hub lacks too.
    pub(crate) fn bytes_to_download(&self, names: &[String]) -> Result<u64> {
        let mut bytes = 0_u64;
        for name in names {
            if let Some(file) = self.listed(name)?
                && link_if_stored(&self.cache, &file)?.is_none()
            {
                bytes = bytes.saturating_add(file.bytes);
            }
        }
        Ok(bytes)
    }

    /// Warns if the disk of the cache reports less free space than a download of `bytes` needs.
    /// Some network and FUSE file systems report too little, so the download still begins.
    pub(crate) fn warn_of_little_space(&mut self, bytes: u64) {
        let blobs = self.cache.blobs();
        let space = self.remote.filter(|_| bytes > 0).and_then(|_| space_for_downloads(&blobs));
        let Some(space) = space.filter(|space| *space < bytes) else { return };
        let text = format!(
            "{}: the download has {}, and its disk reports only {} free; if it fails, free space at \
             {}, or name another folder as HF_HUB_CACHE",
            self.repo,
            ByteSize(bytes),
            ByteSize(space),
            blobs.display()
        );
        self.note(&Notice::warning(text).to_string());
    }

    /// Returns what the hub lists about a file; `None` if only the cached files are known.
    pub(crate) fn listed(&self, name: &str) -> Result<Option<RemoteFile>> {
        let (repo, Some(tree)) = (self.repo, &self.tree) else { return Ok(None) };
        let entry = tree.files.get(name).ok_or_else(|| {
            let message = format!("{repo}: the repository has no file {}", name.escape_debug());
            HubError::new(HubErrorKind::NotFound, message)
        })?;
        let digest = entry.digest().ok_or_else(|| {
            HubError::new(HubErrorKind::Denied, format!("{repo}: the hub hides the hash of {name}"))
                .hint("it is gated; accept its licence on the hub, and set HF_TOKEN")
        })?;
        let (repo, commit, name) = (repo.clone(), self.commit.clone(), name.to_owned());
        Ok(Some(RemoteFile { repo, commit, name, bytes: entry.size, digest }))
    }

    /// Stores the tree, and makes `revision` name this commit unless a partial read would so lose
    /// the offline use of a file of the commit `before`.
    fn record(&self, revision: &str, before: Option<&str>, is_new: bool) -> Result<()> {
        if bytes_of(&self.folder())?.is_none() {
            return Ok(());
        }
        if let Some(tree) = self.tree.as_ref().filter(|tree| is_new && tree.has_digests()) {
            self.cache.set_tree(&self.commit, tree)?;
        }
        if is_commit(revision) || before == Some(&self.commit) {
            return Ok(());
        }
        let earlier =
            before.map(|commit| self.cache.names(commit)).transpose()?.unwrap_or_default();
        let mut kept = true;
        for name in earlier.iter().filter(|name| self.has(name)) {
            let Some(file) = self.listed(name)? else { continue };
            kept &= link_if_stored(&self.cache, &file)?.is_some() || name.ends_with(".md");
        }
        if kept || !self.is_partial {
            self.cache.set_commit(revision, &self.commit)
        } else {
            Ok(())
        }
    }
}

pub(crate) fn not_cached(repo: &RepoId, name: &str) -> HubError {
    HubError::new(HubErrorKind::NotCached, format!("{repo}: {name} is not downloaded"))
}

/// Returns the path of a file in its snapshot if its content is in the cache.
fn link_if_stored(cache: &Cache, file: &RemoteFile) -> Result<Option<PathBuf>> {
    let path = cache.snapshot(&file.commit).join(&file.name);
    let is_whole = |path: &Path| bytes_of(path).map(|bytes| bytes == Some(file.bytes));
    if !is_whole(&path)? {
        if !is_whole(&cache.blob(&file.digest))? {
            return Ok(None);
        }
        cache.link(file)?;
    }
    Ok(Some(path))
}

fn fetch(
    cache: &Cache,
    remote: Option<&Remote>,
    file: &RemoteFile,
    observer: &mut dyn Observer,
) -> Result<PathBuf> {
    if let Some(path) = link_if_stored(cache, file)? {
        return Ok(path);
    }
    let remote = remote.ok_or_else(|| not_cached(&file.repo, &file.name))?;
    cache.create_folders()?;
    let _lock = cache.lock(file, observer);
    complete_blob(remote, file, &cache.blobs(), observer)?;
    cache.link(file)?;
    Ok(cache.snapshot(&file.commit).join(&file.name))
}
