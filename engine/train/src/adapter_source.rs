//! Source of the adapters on a base. A run gets them with their values, a preflight without.

use std::path::Path;

use fleetune_model::Model;
use fleetune_model::adapter::{self, Adapter};
use fleetune_shared::{AdapterConfig, ModelSpec};

use crate::Result;

/// The steps of a set-up that touch weights.
pub(crate) trait AdapterSource {
    /// Returns the configuration of the base.
    fn spec(&self) -> &ModelSpec;

    /// Returns the folder or the file of the base.
    fn path(&self) -> &Path;

    fn initialize(&self, config: AdapterConfig, seed: u64) -> Result<Adapter>;

    fn load(&self, folder: &Path) -> Result<Adapter>;

    fn expand_token_rows(&self, adapter: &mut Adapter) -> Result<()>;

    /// Returns the reason if `adapter` is known to be trained on another base.
    fn base_mismatch(&self, adapter: &Adapter) -> Result<Option<String>>;
}

/// Model that was loaded from `path`.
pub(crate) struct LoadedBase<'a> {
    pub(crate) model: &'a Model,
    pub(crate) path: &'a Path,
}

impl AdapterSource for LoadedBase<'_> {
    fn spec(&self) -> &ModelSpec {
        self.model.spec()
    }

    fn path(&self) -> &Path {
        self.path
    }

    fn initialize(&self, config: AdapterConfig, seed: u64) -> Result<Adapter> {
        Adapter::initialize(self.spec(), config, seed)
    }

    fn load(&self, folder: &Path) -> Result<Adapter> {
        adapter::load(folder)
    }

    fn expand_token_rows(&self, adapter: &mut Adapter) -> Result<()> {
        self.model.expand_token_rows(adapter)
    }

    fn base_mismatch(&self, adapter: &Adapter) -> Result<Option<String>> {
        adapter.base_mismatch(self.path)
    }
}
