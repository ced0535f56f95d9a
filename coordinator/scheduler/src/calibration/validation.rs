//! Work of the answers that a run generates in its evaluations, in tokens of training.
//!
//! As in a step, every row and answer counts at its longest. Timings tell the cost of such a token,
//! so if rows fill a quarter of `max_length`, answers are taken to fill a quarter of their limit.

use fleetune_estimate::evaluation_cost::evaluation_cost;
use fleetune_estimate::task_decoder::TaskDecoder;
use fleetune_estimate::{RunDecoders, estimate_training};
use fleetune_shared::inputs::InputKind;
use fleetune_shared::recipe::{EvalStrategy, HeldOut};
use fleetune_shared::{Device, Input, InputSlot, JobSpec, Recipe};

/// Bytes of a data file for each token of `max_length`: four a token, in rows that are half full.
const ROW_BYTES_PER_TOKEN: u64 = 2;
/// Rows of a file whose size is unknown, as in `fleetune estimate`.
const TRAINING_ROWS_ASSUMED: u64 = 1_000;
const VALIDATION_ROWS_ASSUMED: u64 = 100;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct ByDevice {
    cpu: u64,
    cuda: u64,
}

impl ByDevice {
    fn of(value: impl Fn(Device) -> u64) -> Self {
        Self { cpu: value(Device::Cpu), cuda: value(Device::Cuda) }
    }

    fn on(self, device: Device) -> u64 {
        match device {
            Device::Cpu => self.cpu,
            Device::Cuda => self.cuda,
        }
    }
}

/// Answers of one evaluation.
#[derive(Clone, Copy, Debug)]
enum AnswerCount {
    Rows(u64),
    /// Share of all rows, of which the others are trained on.
    Part(f64),
}

/// Generated answers of a recipe's evaluations, whatever the length of its run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ValidationAnswers {
    count: AnswerCount,
    /// Most tokens of an answer, and of a row with its answer.
    answer_tokens: u64,
    row_tokens: u64,
    /// Answers in a decoding pass.
    width: ByDevice,
    /// Steps between evaluations; `None` for one after each epoch.
    interval: Option<u64>,
    step_rows: u64,
    /// Training rows by the size of their files.
    training_rows: u64,
}

/// Work of the answers of a run. The default is that of a run which generates none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ValidationWork {
    /// Tokens of training that take as long as the answers of one evaluation.
    evaluation_tokens: ByDevice,
    /// Most tokens of a step.
    step_tokens: u64,
    /// So many evaluations follow so many steps.
    evaluations: u64,
    steps: u64,
}

impl ValidationAnswers {
    /// Returns those of a job; `None` if its evaluations generate nothing.
    pub(crate) fn of(spec: &JobSpec) -> Option<Self> {
        let recipe = spec.recipe()?;
        let tasks = recipe.evaluation.tasks.as_ref()?;
        let interval = match recipe.evaluation.strategy {
            EvalStrategy::No => return None,
            EvalStrategy::Steps => Some(recipe.evaluation.steps.max(1)),
            EvalStrategy::Epoch => None,
        };
        let row_tokens = recipe.data.max_length.max(1) as u64;
        let rows_in = |has_slot: fn(&InputSlot) -> bool, assumed: u64| {
            let bytes = data_bytes(&spec.inputs, has_slot);
            if bytes == 0 { assumed } else { bytes.div_ceil(ROW_BYTES_PER_TOKEN * row_tokens) }
        };
        let count = match &recipe.data.held_out {
            _ if tasks.file().is_some() => {
                AnswerCount::Rows(rows_in(|it| *it == InputSlot::Tasks, VALIDATION_ROWS_ASSUMED))
            }
            HeldOut::None => return None,
            HeldOut::Rows(rows) => AnswerCount::Rows(*rows),
            HeldOut::Part(part) => AnswerCount::Part(*part),
            HeldOut::Sets(_) => {
                let rows = rows_in(|it| *it == InputSlot::HeldOut, VALIDATION_ROWS_ASSUMED);
                let sample = recipe.data.held_out_rows_max.map_or(u64::MAX, |it| it as u64);
                AnswerCount::Rows(rows.min(sample))
            }
        };
        let stored = rows_in(|it| matches!(it, InputSlot::Training(_)), TRAINING_ROWS_ASSUMED);
        let (micro_batch, accumulation) =
            (recipe.batching.micro_batch, recipe.batching.accumulation);
        Some(Self {
            count,
            answer_tokens: row_tokens.min(tasks.max_new_tokens as u64),
            row_tokens,
            width: ByDevice::of(|device| answers_in_a_pass(spec, recipe, device)),
            interval,
            step_rows: (micro_batch as u64).saturating_mul(accumulation as u64).max(1),
            training_rows: stored.min(recipe.data.rows_max.unwrap_or(u64::MAX)),
        })
    }

    /// Returns their work in a run of `steps` steps, if those are known, which make so many `epochs`,
    /// if the recipe counts them.
    pub(crate) fn work(&self, steps: Option<u64>, epochs: Option<f64>) -> ValidationWork {
        let epoch_steps = match steps.zip(epochs) {
            Some((steps, epochs)) => (steps as f64 / epochs).round() as u64,
            None => self.training_rows.div_ceil(self.step_rows),
        };
        let answers = match self.count {
            AnswerCount::Rows(rows) => rows,
            AnswerCount::Part(part) => {
                (epoch_steps as f64 * self.step_rows as f64 * part / (1.0 - part)).ceil() as u64
            }
        };
        let interval = self.interval.unwrap_or(epoch_steps).max(1);
        let steps = steps.unwrap_or(interval).max(1);
        ValidationWork {
            evaluation_tokens: ByDevice::of(|device| self.evaluation_tokens(answers, device)),
            step_tokens: self.step_rows.saturating_mul(self.row_tokens),
            // The last step always has one.
            evaluations: steps.div_ceil(interval),
            steps,
        }
    }

    fn evaluation_tokens(&self, answers: u64, device: Device) -> u64 {
        let passes = answers.div_ceil(self.width.on(device)) as f64 * self.answer_tokens as f64;
        evaluation_cost(device, answers as f64 * self.row_tokens as f64, passes) as u64
    }
}

impl ValidationWork {
    /// Returns the steps that take as long as the answers of one evaluation.
    pub(crate) fn evaluation_steps(self, device: Device) -> f64 {
        self.evaluation_tokens.on(device) as f64 / self.step_tokens.max(1) as f64
    }

    /// Returns the time of steps with their evaluations, as a multiple of the steps alone.
    pub(crate) fn factor(self, device: Device) -> f64 {
        1.0 + self.evaluation_steps(device) * self.evaluations as f64 / self.steps.max(1) as f64
    }
}

/// Returns how many answers the run's decoder holds at a time, if they fill half of `max_length`.
/// It may get more on a GPU with more memory than the run needs.
fn answers_in_a_pass(spec: &JobSpec, recipe: &Recipe, device: Device) -> u64 {
    let (model, tokens) = (&spec.model, recipe.data.max_length);
    let limits = match TaskDecoder::of(model, recipe, device, usize::MAX, tokens) {
        Some(decoder) => decoder.limits(estimate_training(model, recipe, device).total(), None),
        None => RunDecoders::new(model, recipe, device, None).tasks(usize::MAX, tokens),
    };
    limits.sequences.min(limits.cache_tokens / (tokens / 2).max(1)).max(1) as u64
}

/// Returns the size of the files of rows in some slots.
fn data_bytes(inputs: &[Input], has_slot: fn(&InputSlot) -> bool) -> u64 {
    let rows = inputs.iter().filter(|it| InputKind::of(it) == InputKind::Rows);
    rows.filter(|it| has_slot(&it.slot())).map(|it| it.file.bytes.0).fold(0, u64::saturating_add)
}
