//! The models beside the policy: reference, reward models and value model. Each is an adapter on the
//! base as it was before training, except for whole reward models.

use std::path::Path;

use fleetune_compute::tensor::{DType, Device, Tensor};
use fleetune_model::adapter::{self, Adapter};
use fleetune_model::{AdapterSlot, Model, Trainable};
use fleetune_shared::recipe::{Algorithm, Online, TargetModules};
use fleetune_shared::{AdapterConfig, TrainOrder};

use crate::encoder_folders::reward_model_folders;
use crate::reward_model::{RewardModel, check_folders, reward_model};
use crate::setup::Setup;
use crate::{Observer, Result, trained_values};

const VALUE: &str = "value.safetensors";
const REFERENCE: &str = "reference_model.safetensors";

/// Reference, reward models and value model.
pub(super) struct Companions {
    /// Second copy of the base, if training changes the policy's.
    base: Option<Model>,
    reference: Option<AdapterSlot>,
    rewards: Vec<RewardModel>,
    value: Option<AdapterSlot>,
}

impl Companions {
    /// Loads the models that `online` needs beside `policy`.
    pub(super) fn load(
        order: &TrainOrder,
        setup: &Setup,
        online: &Online,
        policy: &Model,
        observer: &mut dyn Observer,
    ) -> Result<Self> {
        let folders = reward_model_folders(order);
        check_folders(folders, online)?;
        let keeps_base =
            setup.adapter.as_ref().is_some_and(|it| !it.init_lora_weights.changes_base());
        let second = || setup.second_base(order, policy, online.reference_sync.is_some(), observer);
        let base = (!keeps_base && online.needs_other_models()).then(second).transpose()?;
        let model = base.as_ref().unwrap_or(policy);
        let initial = order.init_adapter.as_deref().filter(|_| setup.adapter.is_some());
        let reference = || match initial {
            Some(folder) => AdapterSlot::new(model, adapter::load(folder)?),
            None => Ok(AdapterSlot::empty(model)),
        };
        let reference = online.algorithm.uses_reference().then(reference).transpose()?;
        let load = |folder: &Path| RewardModel::load(model, folder, &order.model, &setup.recipe);
        let rewards: Vec<_> = folders.iter().map(|it| load(it)).collect::<Result<_>>()?;
        let adapter = rewards.iter().position(|it| matches!(it, RewardModel::Adapter(_)));
        let mut value = match (&online.algorithm, adapter.map(|at| &folders[at])) {
            (Algorithm::Ppo(_), Some(folder)) => {
                Some(reward_model(model, folder, &order.model, &setup.recipe)?)
            }
            (Algorithm::Ppo(_), None) => Some(new_value_model(model, setup)?),
            _ => None,
        };
        // The optimizer knows tensors by their names.
        let trained = value.iter_mut().flat_map(AdapterSlot::trainables_mut);
        trained.for_each(|trainable| trainable.name.insert_str(0, "value."));
        Ok(Self { base, reference, rewards, value })
    }

    /// Calls `work` with the reference, if the loss has one.
    pub(super) fn with_reference<T>(
        &mut self,
        policy: &mut Model,
        work: impl FnOnce(&mut Model) -> T,
    ) -> Option<T> {
        Some(self.base.as_mut().unwrap_or(policy).with_slot(self.reference.as_mut()?, work))
    }

    /// Calls `work` with the value model, if the loss has one.
    pub(super) fn with_value<T>(
        &mut self,
        policy: &mut Model,
        work: impl FnOnce(&mut Model) -> T,
    ) -> Option<T> {
        Some(self.base.as_mut().unwrap_or(policy).with_slot(self.value.as_mut()?, work))
    }

    /// Returns the reward models, and the base of those that are adapters.
    pub(super) fn rewards<'a>(
        &'a mut self,
        policy: &'a mut Model,
    ) -> (&'a mut [RewardModel], &'a mut Model) {
        (&mut self.rewards, self.base.as_mut().unwrap_or(policy))
    }

    /// Iterates over the tensors of the value model.
    pub(super) fn trainables(&mut self) -> impl Iterator<Item = &mut Trainable> {
        self.value.iter_mut().flat_map(AdapterSlot::trainables_mut)
    }

    /// Replaces the reference by `alpha · policy + (1 − alpha) · reference`.
    pub(super) fn move_reference(&mut self, policy: &Model, alpha: f64) -> Result<()> {
        let reference = self.base.iter_mut().flat_map(Model::trainables_mut);
        for (own, other) in reference.zip(policy.trainables()) {
            let share = |it: &Tensor, share: f64| it.to_dtype(DType::F32)? * share;
            let mixed = (share(&own.value, 1.0 - alpha)? + share(&other.value, alpha)?)?;
            own.value = mixed.to_dtype(own.value.dtype())?;
        }
        Ok(())
    }

    /// Returns the tensors that change in a run, by the names of their files in a checkpoint.
    fn files(&mut self) -> impl Iterator<Item = (&'static str, Vec<&mut Trainable>)> {
        let value = self.value.iter_mut().flat_map(AdapterSlot::trainables_mut).collect();
        let reference = self.base.iter_mut().flat_map(Model::trainables_mut).collect();
        let files: [(_, Vec<_>); 2] = [(VALUE, value), (REFERENCE, reference)];
        files.into_iter().filter(|(_, tensors)| !tensors.is_empty())
    }

    /// Writes the value model, and a reference that moves, into a checkpoint.
    pub(super) fn save(&mut self, folder: &Path) -> Result<()> {
        self.files().try_for_each(|(file, tensors)| {
            trained_values::write(
                &folder.join(file),
                &Vec::from_iter(tensors.iter().map(|it| &**it)),
            )
        })
    }

    /// Reads what [`Self::save`] wrote.
    pub(super) fn restore(&mut self, folder: &Path) -> Result<()> {
        self.files().try_for_each(|(file, tensors)| {
            trained_values::read(&folder.join(file), tensors.into_iter())
        })
    }
}

/// Creates a value model whose values are 0: LoRA on all linear layers, with the policy's rank.
fn new_value_model(model: &Model, setup: &Setup) -> Result<AdapterSlot> {
    let mut config = AdapterConfig {
        target_modules: TargetModules::Word("all-linear".into()),
        ..AdapterConfig::default()
    };
    if let Some(policy) = setup.adapter.as_ref().filter(|it| it.peft_type == config.peft_type) {
        (config.r, config.lora_alpha) = (policy.r, policy.lora_alpha);
    }
    let adapter = Adapter::initialize(model.spec(), config, setup.recipe.seed)?;
    let zeros = Tensor::zeros((1, model.spec().hidden_size), DType::F32, &Device::Cpu)?;
    AdapterSlot::new(model, adapter)?.with_score(model, Some(zeros), 0)
}
