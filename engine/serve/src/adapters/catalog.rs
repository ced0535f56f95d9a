//! Names of adapters. A name is never a path: it is one entry of the folder given at the start, or
//! it goes to a source such as the fleet.

use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;

use super::files::{AdapterFiles, is_adapter};
use crate::error::{ApiError, blocking, quoted};

/// Length of the longest file name.
const NAME_BYTES_MAX: usize = 255;

/// Name of the base of a server with a default adapter.
const BARE_BASE: &str = "base";

/// Search for an adapter's files, which may download them.
pub type Lookup = Pin<Box<dyn Future<Output = Result<AdapterFiles, ApiError>> + Send>>;

/// Adapters outside the folder, such as the results of a fleet.
pub trait AdapterSource: Send + Sync {
    /// Starts the search for a name, or returns `None` if it is no name of this source. The name
    /// comes from a client.
    fn find(&self, name: &str) -> Option<Lookup>;

    /// Starts the search for the adapter that answers under the server's own name, if there is one.
    /// The bare base then has the name `base`.
    fn default_adapter(&self) -> Option<Lookup> {
        None
    }

    /// Returns whether an entry of the folder hides a name of this source.
    fn is_hidden_by_folder(&self, _name: &str) -> bool {
        false
    }
}

/// Places where names are looked up: first the source, then the folder.
#[derive(Clone, Default)]
pub struct Catalog {
    /// Folder with a subfolder for each adapter.
    pub folder: Option<PathBuf>,
    pub source: Option<Arc<dyn AdapterSource>>,
}

impl Catalog {
    /// Returns the files of `NAME` or `BASE:NAME`, or `None` for the base's name.
    pub(crate) async fn find(
        &self,
        base: &str,
        name: &str,
    ) -> Result<Option<AdapterFiles>, ApiError> {
        if name == base || name == BARE_BASE {
            match (self.source.as_ref().and_then(|it| it.default_adapter()), name == base) {
                (Some(lookup), true) => return lookup.await.map(Some),
                (Some(_), false) | (None, true) => return Ok(None),
                (None, false) => {}
            }
        }
        let short = name.strip_prefix(base).and_then(|rest| rest.strip_prefix(':')).unwrap_or(name);
        // With a base in the folder `model`, the adapter `tone` of the folder is `model:tone` too.
        let has_entry = |folder: &PathBuf| is_entry(short) && folder.join(short).exists();
        let is_hidden = |source: &dyn AdapterSource| {
            (source.is_hidden_by_folder(name) || source.is_hidden_by_folder(short))
                && self.folder.as_ref().is_some_and(has_entry)
        };
        let source = self.source.as_deref();
        let source = source.filter(|it| name.len() <= NAME_BYTES_MAX && !is_hidden(*it));
        if let Some(lookup) = source.and_then(|it| it.find(name).or_else(|| it.find(short))) {
            return lookup.await.map(Some);
        }
        let unknown = || ApiError::model_not_found(name, "GET /v1/models lists the names");
        let folder =
            self.folder.as_ref().filter(|_| is_entry(short)).ok_or_else(unknown)?.join(short);
        let shown = quoted(name);
        let files = blocking(move || {
            let files = AdapterFiles::of_folder(&folder);
            files.map_err(|error| ApiError::internal(format!("the folder of {shown}: {error}")))
        });
        let why = "no folder of that name has an adapter in PEFT's format; GET /v1/models lists the names";
        files.await?.ok_or_else(|| ApiError::model_not_found(name, why)).map(Some)
    }

    /// Returns the names in the folder, sorted.
    pub(crate) async fn names(&self) -> Result<Vec<String>, ApiError> {
        let Some(folder) = self.folder.clone() else { return Ok(Vec::new()) };
        let failed = |error| ApiError::internal(format!("the folder of the adapters: {error}"));
        blocking(move || names_in(&folder).map_err(failed)).await
    }
}

/// Returns whether a name is that of a visible entry of a folder, and leads nowhere else.
fn is_entry(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.starts_with('.')
        && !name.contains(|letter: char| letter == '/' || letter.is_control())
}

fn names_in(folder: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in folder.read_dir()? {
        let entry = entry?;
        let Some(name) = entry.file_name().into_string().ok().filter(|it| is_entry(it)) else {
            continue;
        };
        match is_adapter(&entry.path()) {
            Ok(true) => names.push(name),
            Ok(false) => {}
            // One unreadable folder, such as lost+found, must not hide the others.
            Err(error) => tracing::warn!("{} is not listed: {error}", entry.path().display()),
        }
    }
    names.sort_unstable();
    Ok(names)
}
