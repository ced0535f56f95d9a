//! Bases and adapters, as the headers of their files describe them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fleetune_model::adapter::{self, Adapter, require_own_base};
use fleetune_model::{WeightFiles, WholeRewardModel, refuse_classifier, spec_of};
use fleetune_shared::recipe::Quantization;
use fleetune_shared::{AdapterConfig, ModelSpec, Recipe, TrainOrder};

use super::memo::Memo;
use super::outline;
use crate::adapter_source::AdapterSource;
use crate::setup::base::is_random;
use crate::{Result, reward_model};

/// Reader of the headers of models.
#[derive(Default)]
pub(super) struct Headers {
    /// Folders of models and adapters whose weights are elsewhere.
    pub(super) weightless: BTreeSet<PathBuf>,
    /// Few, since each keeps its files open.
    bases: Memo<(ModelSpec, Option<Arc<WeightFiles>>), 2>,
}

impl Headers {
    /// Opens the base of a training run.
    pub(super) fn base_of<'a>(&'a mut self, order: &'a TrainOrder) -> Result<Base<'a>> {
        let is_random = !self.weightless.contains(&order.model) && is_random(order, &order.recipe)?;
        self.base(&order.model, is_random)
    }

    /// Opens the model at `path`. Unless it `is_random`, it needs the weights of its configuration.
    pub(super) fn base<'a>(&'a mut self, path: &'a Path, is_random: bool) -> Result<Base<'a>> {
        let is_weightless = is_random || self.weightless.contains(path);
        let (spec, files) = self.bases.get((path, is_weightless), || {
            if is_weightless {
                if !is_random {
                    refuse_classifier(path)?;
                }
                return Ok((spec_of(path)?, None));
            }
            let files = WeightFiles::open(path)?;
            files.check_formats()?;
            Ok((files.spec().clone(), Some(Arc::new(files))))
        })?;
        Ok(Base { path, spec, files, weightless: &self.weightless })
    }
}

/// Base whose weights stay in their files.
pub(super) struct Base<'a> {
    path: &'a Path,
    pub(super) spec: ModelSpec,
    pub(super) files: Option<Arc<WeightFiles>>,
    pub(super) weightless: &'a BTreeSet<PathBuf>,
}

impl Base<'_> {
    /// Checks an adapter that only answers, and returns the configuration with its vocabulary.
    pub(super) fn answering_with(
        &self,
        adapter: Option<&Path>,
        how: Quantization,
        allows_other_base: bool,
    ) -> Result<ModelSpec> {
        let Some(folder) = adapter else { return Ok(self.spec.clone()) };
        let mut adapter = self.load(folder)?;
        let fitted = self.expand_token_rows(&mut adapter).and_then(|()| adapter.fit(&self.spec));
        let spec = fitted.map_err(|error| error.at(folder.display()))?;
        self.check_precision(&adapter, how, false)?;
        if !allows_other_base {
            require_own_base(self.base_mismatch(&adapter)?)?;
        }
        Ok(spec)
    }

    /// Runs [`Adapter::check_precision`] on this base.
    pub(super) fn check_precision(
        &self,
        adapter: &Adapter,
        how: Quantization,
        is_trained: bool,
    ) -> Result<()> {
        adapter.check_precision((&self.spec, self.files.as_deref()), how, is_trained)
    }

    /// Checks the reward models in `folders` on this base in the format `how`.
    pub(super) fn check_reward_models(
        &self,
        folders: &[PathBuf],
        recipe: Option<&Recipe>,
        how: Quantization,
    ) -> Result<()> {
        let Some((recipe, online)) = recipe.and_then(|it| Some((it, it.objective.online()?)))
        else {
            return Ok(());
        };
        reward_model::check_folders(folders, online)?;
        folders.iter().try_for_each(|folder| {
            let Some(whole) = WholeRewardModel::read(folder)? else {
                return self.check_precision(
                    &reward_model::scoring_adapter(self, folder, recipe)?.0,
                    how,
                    false,
                );
            };
            let weights =
                if self.weightless.contains(folder) { Ok(()) } else { whole.check_weights(folder) };
            let checked = weights.and_then(|()| reward_model::own_texts(folder, &whole, recipe));
            checked
                .map(drop)
                .map_err(|error| error.at(format_args!("reward model {}", folder.display())))
        })
    }
}

impl AdapterSource for Base<'_> {
    fn spec(&self) -> &ModelSpec {
        &self.spec
    }

    fn path(&self) -> &Path {
        self.path
    }

    fn initialize(&self, config: AdapterConfig, _: u64) -> Result<Adapter> {
        Adapter::initialize_shapes(&self.spec, config)
    }

    fn load(&self, folder: &Path) -> Result<Adapter> {
        match self.weightless.contains(folder) {
            true => outline::read_adapter(folder, &self.spec),
            false => adapter::load_shapes(folder),
        }
    }

    fn expand_token_rows(&self, adapter: &mut Adapter) -> Result<()> {
        adapter.expand_token_shapes(&self.spec)
    }

    fn base_mismatch(&self, adapter: &Adapter) -> Result<Option<String>> {
        match &self.files {
            Some(files) => adapter.sampled_base_mismatch(self.path, files),
            None => adapter.configured_base_mismatch(self.path),
        }
    }
}
