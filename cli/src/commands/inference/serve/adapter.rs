//! Adapter that a server was started with, in the place of a model.

use std::path::PathBuf;
use std::sync::Arc;

use fleetune_serve::{AdapterFiles, AdapterSource, ApiError, Lookup};

/// Source with a default adapter, beside the names of another source.
pub(super) struct ServedAdapter {
    folder: PathBuf,
    others: Option<Arc<dyn AdapterSource>>,
}

impl ServedAdapter {
    pub(super) fn new(folder: PathBuf, others: Option<Arc<dyn AdapterSource>>) -> Self {
        Self { folder, others }
    }
}

impl AdapterSource for ServedAdapter {
    fn find(&self, name: &str) -> Option<Lookup> {
        self.others.as_ref()?.find(name)
    }

    fn default_adapter(&self) -> Option<Lookup> {
        let files = match AdapterFiles::of_folder(&self.folder) {
            Ok(Some(files)) => Ok(files),
            Ok(None) => Err(ApiError::unavailable("the served adapter was removed".to_owned())),
            Err(error) => Err(ApiError::unavailable(format!("the served adapter: {error}"))),
        };
        Some(Box::pin(std::future::ready(files)))
    }
}
