//! Opening of a run: at its first step, or at a checkpoint.

use std::path::Path;
use std::rc::Rc;

use fleetune_compute::ops::int8::Products;
use fleetune_model::Model;
use fleetune_shared::recipe::LoopSettings;
use fleetune_shared::{Notice, TrainOrder, TrainerEvent};

use super::cached_results;
use super::checkpoints::OPTIMIZER;
use super::progress::Run;
use super::start::Start;
use super::summary::Timing;
use crate::checkpoint::state::State;
use crate::checkpoint::{self, Inputs, Rotation};
use crate::dataset_steps::{DatasetSteps, PassSettings};
use crate::initial_weights::InitialWeights;
use crate::kept_answers::KeptAnswers;
use crate::metrics::{METRICS, StepLog};
use crate::pause::pause_step;
use crate::precision::{Comparison, Findings};
use crate::prompt_sharing::{self, PromptSharing};
use crate::result_cache::KnownHashes;
use crate::rollout::Rollouts;
use crate::setup::{Setup, TrainingData};
use crate::step_source::StepSource;
use crate::tasks::TrainingTasks;
use crate::{EngineError, Observer, Result, best, filled_passes, precision, trial_pass};

/// Returns a run that is ready for its next step.
pub(super) fn open<'a>(
    order: &'a TrainOrder,
    setup: &'a Setup,
    mut model: Model,
    start: &Start,
    known: &KnownHashes,
    observer: &mut dyn Observer,
) -> Result<Run<'a>> {
    let recipe = &setup.recipe;
    let steps_total = match &setup.data {
        TrainingData::Rows(rows) => DatasetSteps::steps_total(recipe, &rows.train),
        TrainingData::Prompts(prompts) => Rollouts::steps_total(recipe, prompts),
        TrainingData::Commands => 0,
    };
    let (state, mut inputs) = start.state(order, setup, &model, steps_total)?;
    let folder = start.checkpoint();
    // A resumed run has not read the weights of its checkpoint yet.
    let samples = setup.tasks.as_ref().is_some_and(TrainingTasks::are_sampled);
    let initial = samples.then(|| InitialWeights::keep(&mut model, &order.out)).transpose()?;
    let checks_gpu = trial_pass::checks_gpu(&model);
    let cache =
        cached_results::open(order, setup, &model, known, folder.is_none(), observer).map(Rc::new);
    // It decides the products, which the reference of a preference must share with its policy.
    let Findings { metrics: first_metrics, leaves_int8, refusal } =
        check_precision(order, setup, start, &mut model, observer)?;
    let products = if leaves_int8 { Products::Float } else { setup.products };
    if leaves_int8 {
        model.set_training_products(products);
        (inputs.int8_products, inputs.has_left_int8) = (false, true);
    }
    let mut source: Box<dyn StepSource> = match &setup.data {
        TrainingData::Rows(rows) => {
            let settings = row_settings(order, setup, &model, (start, &mut inputs), products);
            let (resumed, cache) = (folder.map(|_| state.cursor), cache.clone());
            let mut steps =
                DatasetSteps::open(order, setup, settings, rows, resumed, checks_gpu, cache)?;
            if let Some(links) = observer.links() {
                steps.lead(links, steps.greeting(setup, &model, products));
            }
            Box::new(steps)
        }
        TrainingData::Prompts(prompts) => {
            Box::new(Rollouts::open(order, setup, prompts, &model, state.step, observer)?)
        }
        TrainingData::Commands => {
            return Err(EngineError::input(LoopSettings::NEEDS_SCRIPT));
        }
    };
    let pause_step = pause_step(order, steps_total);
    let last_step = pause_step.unwrap_or(state.steps_total);
    let steps = last_step.saturating_sub(state.step);
    if let Some(folder) = folder {
        // A resumed run has already shown that it fits into memory, but maybe on another GPU.
        if checks_gpu {
            source.try_passes(&mut model, observer)?;
        }
        source.restore(folder)?;
        let used = source.use_initial_weights(&mut model, steps, observer);
        used.map_err(|halt| halt.into_error(state.step))?;
        start.restore_weights(setup, &mut model)?;
    }
    let mut trainables = source.trainables();
    trainables.splice(0..0, model.trainables_mut());
    let optimizer = setup.optimizer(order, trainables)?;
    // An interrupted run repeats the steps after this checkpoint.
    checkpoint::remove_after(&order.out, state.step)?;
    best::remove(&order.out)?;
    // A step is logged after its evaluation, which an earlier resumed run may have completed.
    let logged = state.step - u64::from(state.unevaluated.is_some());
    let mut run = Run {
        order,
        setup,
        model,
        initial,
        cache,
        source,
        optimizer,
        log: StepLog::open(&order.out.join(METRICS), logged)?,
        answers: folder.map(KeptAnswers::read).transpose()?.unwrap_or_default(),
        first_metrics,
        state,
        inputs,
        pause_step,
        rotation: Rotation::new(recipe.checkpointing),
        timing: Timing::default(),
    };
    if let Some(folder) = folder {
        restore(&mut run, folder, observer)?;
    } else {
        let Run { source, model, .. } = &mut run;
        source.begin(model, observer).map_err(|halt| halt.into_error(0))?;
        // A wrong kernel spoils a gradient too, and the trial pass has named it by now.
        refusal.map_or(Ok(()), Err)?;
        source.use_initial_weights(model, steps, observer).map_err(|halt| halt.into_error(0))?;
    }
    Ok(run)
}

/// Returns how a run on rows forms its passes, and records that in its `inputs`.
pub(super) fn row_settings(
    order: &TrainOrder,
    setup: &Setup,
    model: &Model,
    (start, inputs): (&Start, &mut Inputs),
    products: Products,
) -> PassSettings {
    inputs.shared_prompts =
        prompt_sharing::record(start.earlier_inputs(), setup, model, order.device);
    PassSettings {
        sharing: PromptSharing::of(inputs.shared_prompts, setup, model, order.device),
        filled: filled_passes::tokens(inputs, setup, model, order.device),
        products,
        has_terms_per_pass: setup.has_terms_per_pass(model.spec()),
    }
}

/// Makes the comparisons of precision that are due, if the base has trained weights.
fn check_precision(
    order: &TrainOrder,
    setup: &Setup,
    start: &Start,
    model: &mut Model,
    observer: &mut dyn Observer,
) -> Result<Findings> {
    let due = Comparison::due(&setup.recipe, setup.products, start.earlier_inputs());
    if due.is_empty() || model.fingerprint.is_none() {
        return Ok(Findings::default());
    }
    if setup.precision_row.len() < precision::TOKENS_MIN {
        let text = "the run does not check its precision, because `max_length` leaves too few tokens for that";
        observer.notice(Notice::note(text));
        return Ok(Findings::default());
    }
    let cache = cached_results::of_base(order, setup, model).unwrap_or_else(|error| {
        observer.notice(Notice::warning(format!("{error}; the run checks its precision anew")));
        None
    });
    precision::check(
        (&setup.recipe, &setup.precision_row, setup.data.training_rows()),
        &setup.ops,
        &due,
        model,
        cache.as_ref(),
        observer,
    )
}

/// Reads the optimizer and the best model from a checkpoint.
fn restore(run: &mut Run<'_>, folder: &Path, observer: &mut dyn Observer) -> Result<()> {
    run.optimizer.restore(&folder.join(OPTIMIZER), run.state.step)?;
    let State { step, steps_total, best_metric, .. } = run.state;
    match best_metric.best {
        Some(best) if best.step == step => {
            // A checkpoint of a release does not say when its last evaluation was.
            run.state.best_metric.step_last = Some(step);
            run.keep_resumed_as_best(folder)?;
        }
        Some(best) => best::take_from(folder, &run.order.out, best.step)?,
        None => {}
    }
    if let Some(tasks) = &run.setup.tasks
        && let Some(warning) = tasks.rules_warning(folder)?
    {
        observer.notice(warning);
    }
    let message = format!("resuming from the checkpoint of step {step} of {steps_total}");
    observer.event(TrainerEvent::Log { message });
    Ok(())
}
