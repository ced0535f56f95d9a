//! Start of any order: its device, its memory limit, and the checkpoint that it resumes.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use fleetune_compute::isa::describe_isa_limit;
use fleetune_compute::memory::{MemoryLimit, RetainBlocks};
use fleetune_compute::open_backend;
use fleetune_compute::ops::Backend;
use fleetune_compute::ops::cuda::cublas::describe_products;
use fleetune_compute::ops::int8::Products;
use fleetune_model::Model;
use fleetune_shared::{Device, TrainOrder, TrainerEvent};

use crate::checkpoint::Inputs;
use crate::checkpoint::state::{State, format_for};
use crate::resume::checkpoint_of;
use crate::setup::Setup;
use crate::{EngineError, Observer, Result, result, trained_values};

/// An order that has begun. Its memory limit holds until this is dropped.
pub(crate) struct Start {
    pub(crate) begun: Instant,
    pub(crate) ops: Arc<dyn Backend>,
    resume: Option<Resumed>,
    _retain_blocks: RetainBlocks,
    _limit: MemoryLimit,
}

/// Verified checkpoint that a run resumes.
struct Resumed {
    folder: PathBuf,
    state: State,
    inputs: Inputs,
}

impl Resumed {
    fn read(folder: PathBuf) -> Result<Self> {
        Ok(Self { state: State::read(&folder)?, inputs: Inputs::read(&folder)?, folder })
    }
}

impl Start {
    /// Creates the output folder, opens the device and verifies the checkpoint.
    pub(crate) fn of(order: &TrainOrder, observer: &mut dyn Observer) -> Result<Self> {
        let begun = Instant::now();
        std::fs::create_dir_all(&order.out).map_err(|e| EngineError::io(&order.out, e))?;
        let ops = open_backend(order.device, 0, order.recipe.quantization.activations())?;
        for message in describe_isa_limit()?.into_iter().chain(describe_products(&*ops)) {
            observer.event(TrainerEvent::Log { message });
        }
        if let Some(limit) = order.memory_bytes_limit {
            ops.reserve(limit.0)?;
        }
        let _limit = MemoryLimit::set(order.memory_bytes_limit, ops.counter());
        let _retain_blocks = RetainBlocks::begin();
        let resume = checkpoint_of(order, observer)?.map(Resumed::read).transpose()?;
        Ok(Self { begun, ops, resume, _retain_blocks, _limit })
    }

    /// Returns the folder of the checkpoint that the run resumes.
    pub(crate) fn checkpoint(&self) -> Option<&Path> {
        self.resume.as_ref().map(|it| it.folder.as_path())
    }

    /// Returns the state of that checkpoint.
    pub(crate) fn earlier(&self) -> Option<&State> {
        self.resume.as_ref().map(|it| &it.state)
    }

    /// Returns the inputs of that checkpoint, which have the sizes of its run's passes.
    pub(crate) fn earlier_inputs(&self) -> Option<&Inputs> {
        self.resume.as_ref().map(|it| &it.inputs)
    }

    /// Returns the first state of the run and the hashes of its inputs. A checkpoint must belong to this
    /// run.
    pub(crate) fn state(
        &self,
        order: &TrainOrder,
        setup: &Setup,
        model: &Model,
        steps_total: u64,
    ) -> Result<(State, Inputs)> {
        let mut new =
            State::new(setup.recipe.keys(), steps_total, setup.model_hash, setup.data.hash());
        new.format = format_for(setup.data.needed_split());
        let mut inputs = Inputs::of(order, model.fingerprint.clone())?;
        inputs.rollouts = setup.rollouts.map(|it| it.sizes);
        inputs.pass_rows = setup.plan.pass_rows.filter(|_| inputs.rollouts.is_none());
        inputs.recurrent_rows_share = setup.shares_prefixes && model.spec().is_recurrent();
        inputs.int8_products = setup.products == Products::Int8;
        inputs.fills_passes = order.device == Device::Cuda;
        inputs.task_decoder = setup.tasks.as_ref().and_then(|tasks| tasks.limits_by_memory());
        let Some(Resumed { folder, state: earlier, inputs: then }) = &self.resume else {
            return Ok((new, inputs));
        };
        inputs.has_left_int8 = then.has_left_int8;
        // The records outlast an attempt on the CPU, which uses none of them.
        inputs.fills_passes = then.fills_passes;
        inputs.task_decoder = inputs.task_decoder.or(then.task_decoder);
        if order.device == Device::Cpu {
            inputs.rollouts = then.rollouts;
        }
        inputs.rollouts.take_if(|now| then.rollouts.is_none() && now.pass_rows.is_none());
        new.check_resumes(earlier, folder, Some(model.spec()))?;
        inputs.check_resumes(order, (folder, &earlier.recipe), |then| {
            Ok(model.fingerprint.as_ref().is_some_and(|now| now.is_identical(then)))
        })?;
        Ok((earlier.clone(), inputs))
    }

    /// Gives `model` the weights of the checkpoint, if the run resumes one.
    pub(crate) fn restore_weights(&self, setup: &Setup, model: &mut Model) -> Result<()> {
        let Some(folder) = self.checkpoint() else { return Ok(()) };
        match setup.adapter {
            Some(_) => trained_values::read_adapter(folder, model.trainables_mut()),
            None => trained_values::read(&folder.join(result::MODEL), model.trainables_mut()),
        }
    }
}
