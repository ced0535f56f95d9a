//! The run of a worker, which computes rows for the lead of its job.

use fleetune_compute::ops::int8::Products;
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::{TrainOrder, TrainerEvent};

use super::open::row_settings;
use super::start::Start;
use crate::dataset_steps::DatasetSteps;
use crate::links::Links;
use crate::parallel::{Number, Worker};
use crate::setup::{Setup, TrainingData};
use crate::step_source::{Halt, StepSource};
use crate::{EngineError, Observer, trial_pass};

/// Runs `order` as a worker, which writes no file of the job. Returns why it has ended:
/// [`EngineError::Stopped`] after the observer requested a stop, and [`EngineError::input`] if its lead has no
/// use for it.
pub fn work(
    order: &TrainOrder,
    links: Links,
    tools: Option<&Toolbox>,
    observer: &mut dyn Observer,
) -> EngineError {
    let (Ok(halt) | Err(halt)) = serve(order, links, tools, observer);
    halt.into_error(0)
}

fn serve(
    order: &TrainOrder,
    links: Links,
    tools: Option<&Toolbox>,
    observer: &mut dyn Observer,
) -> Result<Halt, Halt> {
    let quiet = &mut Quiet(observer);
    let start = Start::of(order, quiet)?;
    let (setup, mut model) = Setup::of(order, start.ops.clone(), (None, None), tools, quiet)?;
    let TrainingData::Rows(rows) = &setup.data else {
        return Err(EngineError::internal("a worker for a task without rows").into());
    };
    let (_, mut inputs) = start.state(order, &setup, &model, 0)?;
    let (worker, asked) = Worker::greeted(links, Number::of(&setup.recipe), quiet)?;
    let products = if asked.uses_int8 { setup.products } else { Products::Float };
    model.set_training_products(products);
    let settings = row_settings(order, &setup, &model, (&start, &mut inputs), products);
    let checks_gpu = trial_pass::checks_gpu(&model);
    let mut steps = DatasetSteps::open(order, &setup, settings, rows, None, checks_gpu, None)?;
    if steps.greeting(&setup, &model, products) != asked {
        let why =
            "it would compute with other rows, passes or number formats than the job's own GPU";
        return Err(EngineError::input(why).into());
    }
    steps.try_passes(&mut model, quiet)?;
    quiet.0.event(TrainerEvent::Started { step: 0, steps_total: 1 });
    Ok(worker.serve(&mut steps, &mut model, quiet))
}

/// Drops the notes and warnings of a worker, because its lead has logged them.
struct Quiet<'a>(&'a mut dyn Observer);

impl Observer for Quiet<'_> {
    fn event(&mut self, _: TrainerEvent) {}

    fn stop_requested(&self) -> bool {
        self.0.stop_requested()
    }
}
