//! The length of training that a job's weights have, and the recipe that ends there.
//!
//! Validation or a stop can keep the weights of an early step. Say a run of 24 epochs and 96 steps
//! keeps step 16. The shortened recipe has `max_steps: 16`, also if it gets the validation rows:
//! 4 epochs would then be more steps than validation has tried, and can overfit.
//!
//! With other data or batches, 16 steps may reach only a part of the rows. The recipe then has
//! `num_train_epochs: 4`, unless the run counted its own length in steps.
//!
//! The learning rate must not fall to 0 in those 16 steps, or the job would learn about half as much.
//! The rate of the run had only fallen to 5/6 of its peak by then, and the new schedule ends there too.

use fleetune_scheduler::sweep::length_keys::LENGTH_KEYS;
use fleetune_shared::recipe::keys::{Fact, Key};
use fleetune_shared::recipe::{Duration, RecipeKeys, Schedule, ScheduleArgs, ScheduleName, Warmup};
use fleetune_shared::view::JobView;

use super::Changes;
use crate::Failure;
use crate::output::Output;

/// Keys that choose the course of the learning rate after its warm-up.
const DECAY_KEYS: [&str; 2] = ["lr_scheduler_type", "lr_scheduler_kwargs"];

/// Returns the keys that decide how many steps an epoch has, except the keys of the validation set.
fn epoch_keys() -> Vec<&'static str> {
    let keys = Key::all().filter(|key| key.has(Fact::Split) || key.has(Fact::Batch));
    let names = keys.map(Key::name).filter(|name| *name != "seed");
    let online = ["num_generations", "num_iterations", "num_ppo_epochs", "num_mini_batches"];
    names.chain(["packing", "max_length"]).chain(online).collect()
}

/// Place of a job's weights in its run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeptLength {
    /// Optimizer step of the weights; 0 for those before the training.
    pub(crate) step: u64,
    /// Optimizer steps that the recipe asks for.
    pub(crate) steps_total: u64,
}

impl KeptLength {
    /// Returns that of a training job's result; `None` if it has no result.
    pub(crate) fn of(job: &JobView) -> Option<Self> {
        let step = job.result_scores()?.step;
        Some(Self { step, steps_total: job.steps_total.unwrap_or(step) })
    }

    /// Returns the median share of several runs, in the steps of the first; `None` without a run.
    /// With packing, seeds can differ in their number of steps.
    pub(crate) fn median(runs: &[Self]) -> Option<Self> {
        let steps_total = runs.first()?.steps_total;
        let mut shares = Vec::from_iter(runs.iter().map(|run| run.share()));
        shares.sort_by(f64::total_cmp);
        let median = shares[(shares.len() - 1) / 2].midpoint(shares[shares.len() / 2]);
        Some(Self { step: (median * steps_total as f64).round() as u64, steps_total })
    }

    /// Returns whether the weights are those of a step before the last.
    pub(crate) fn is_early(self) -> bool {
        self.step < self.steps_total
    }

    fn share(self) -> f64 {
        self.step as f64 / self.steps_total.max(1) as f64
    }

    /// Lets `file`, the recipe of the run, end at the step or epoch of its weights, unless the user's
    /// `changes` set a length. A note says which, after `origin`, such as "job 3 has the weights of".
    pub(crate) fn apply_to(
        self,
        file: &mut RecipeKeys,
        changes: &Changes,
        origin: &str,
        output: &Output,
    ) -> Result<(), Failure> {
        if !self.is_early() {
            return Ok(());
        }
        let outcome = self.shorten(file, changes)?;
        output.note(&format!("{origin} {self}; {outcome}"));
        if self.step == 0 {
            output.warn(
                "training never beat the untrained model, so the kept weights are from step 0; \
                 try a lower `learning_rate`",
            );
        }
        Ok(())
    }

    /// Shortens `file`, to which `changes` are yet to apply. Returns a clause on what it did.
    fn shorten(self, file: &mut RecipeKeys, changes: &Changes) -> Result<String, Failure> {
        let changed = changes.apply(file)?.file;
        if sets_any(changes, file, &changed, &LENGTH_KEYS) {
            return Ok("--set gives the recipe its own length".into());
        }
        let keeps_decay = !sets_any(changes, file, &changed, &DECAY_KEYS);
        let recipe = file.clone().into_accepted()?;
        // No recipe has less than one step.
        let end = Self { step: self.step.max(1), ..self };
        let epochs = match recipe.duration {
            Duration::Epochs(epochs) if sets_any(changes, file, &changed, &epoch_keys()) => {
                Some(rounded(epochs * end.share()))
            }
            _ => None,
        };
        *file = std::mem::take(file).without(|key| LENGTH_KEYS.contains(&key.name()));
        let warmup = match recipe.schedule.warmup {
            Warmup::Steps(steps) => steps,
            Warmup::Ratio(ratio) => (self.steps_total as f64 * ratio).ceil() as u64,
        };
        // In both units, a warm-up that is given as a share must not shrink with the run.
        let outcome = if let Some(epochs) = epochs {
            file.num_train_epochs = Some(epochs);
            file.warmup_ratio = file.warmup_ratio.map(|it| rounded(it / end.share()).min(1.0));
            format!(
                "--set changes the data or its batches, so the recipe keeps the epochs of that step, \
                 with `num_train_epochs: {epochs}`"
            )
        } else {
            file.max_steps = Some(end.step as i64);
            if file.warmup_ratio.take().is_some() {
                file.warmup_steps = Some(warmup);
            }
            format!("the recipe ends there, with `max_steps: {}`", end.step)
        };
        // The phases of this schedule are numbers of steps, which are unknown for other data.
        let has_phases = recipe.schedule.name == ScheduleName::WarmupStableDecay;
        if !keeps_decay || (has_phases && epochs.is_some()) {
            return Ok(outcome);
        }
        let learning_rate = changed.learning_rate.unwrap_or(recipe.schedule.learning_rate);
        // The share of `warmup_steps` in a run on other data is unknown, so the decay counts from the start.
        let has_unknown_share =
            epochs.is_some() && matches!(recipe.schedule.warmup, Warmup::Steps(1..));
        let (warmup, effect) = match epochs {
            _ if has_unknown_share => {
                (0, "keep only the share of the decay that those epochs have")
            }
            Some(_) => (warmup, "give the same learning rates in those epochs"),
            None => (warmup, "give the same learning rates up to that step"),
        };
        if let Some((name, args)) = end.decay(Schedule { learning_rate, ..recipe.schedule }, warmup)
        {
            file.lr_scheduler_type = Some(name);
            file.lr_scheduler_kwargs = Some(args);
            return Ok(format!("{outcome}, and its `lr_scheduler_kwargs` {effect}"));
        }
        Ok(outcome)
    }

    /// Returns the schedule with which a run that ends at the step has the rates that the whole run
    /// had up to there; `None` if its own `schedule` does that. `warmup` is in steps.
    fn decay(self, schedule: Schedule, warmup: u64) -> Option<(ScheduleName, ScheduleArgs)> {
        let Schedule { name, learning_rate, mut args, .. } = schedule;
        if self.step <= warmup || !self.is_early() {
            return None;
        }
        // Part of the decay that had passed.
        let part = (self.step - warmup) as f64 / (self.steps_total - warmup) as f64;
        match name {
            ScheduleName::Constant
            | ScheduleName::ConstantWithWarmup
            | ScheduleName::InverseSqrt => {
                return None;
            }
            // A polynomial has the power 1 by default, and can end above 0.
            ScheduleName::Linear => {
                args.lr_end = Some(rounded(learning_rate * (1.0 - part)));
                return Some((ScheduleName::Polynomial, args));
            }
            // The beginning of such a curve is no curve of the same kind. This one has its first
            // slope and its last rate.
            ScheduleName::Polynomial => {
                let floor = args.lr_end.unwrap_or(1e-7);
                let left = (1.0 - part).powf(args.power.unwrap_or(1.0));
                args.lr_end = Some(rounded(floor + (learning_rate - floor) * left));
                if let Some(power) = args.power.filter(|power| *power > 0.0) {
                    args.power = Some(rounded(power * part / (1.0 - left)));
                }
            }
            ScheduleName::Cosine | ScheduleName::CosineWithMinLr => {
                args.num_cycles = Some(rounded(args.num_cycles.unwrap_or(0.5) * part));
            }
            ScheduleName::CosineWithRestarts => {
                args.num_cycles = Some(rounded(args.num_cycles.unwrap_or(1.0) * part));
            }
            // By default its decay takes the last steps, and would move with the end.
            ScheduleName::WarmupStableDecay => {
                let others = warmup + args.num_decay_steps.unwrap_or(0);
                args.num_stable_steps.get_or_insert(self.steps_total.saturating_sub(others));
            }
        }
        Some((name, args))
    }
}

impl std::fmt::Display for KeptLength {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "step {} of {}", self.step, self.steps_total)
    }
}

/// Returns whether `changes`, which turn `before` into `after`, set one of the `keys`. They may
/// repeat its value, or reach it through the key of another tool.
fn sets_any(changes: &Changes, before: &RecipeKeys, after: &RecipeKeys, keys: &[&str]) -> bool {
    let [before, after] = [before, after].map(|it| it.values_of(|key| keys.contains(&key.name())));
    before != after || keys.iter().any(|key| changes.touches(key))
}

/// Rounds to six significant digits, which keeps a recipe readable.
fn rounded(value: f64) -> f64 {
    format!("{value:.5e}").parse().unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use fleetune_shared::Recipe;
    use serde_json::json;

    use super::*;

    fn read(keys: &str) -> RecipeKeys {
        let start = "model_name_or_path: m\ndataset_name: d\nlearning_rate: 0.01";
        RecipeKeys::read(&format!("{start}\n{keys}")).unwrap()
    }

    /// Returns the recipe of a run of 96 steps that ends at `step`, after the values of `--set`.
    fn shortened(keys: &str, step: u64, set: &[&str]) -> RecipeKeys {
        let (mut file, changes) = (read(keys), Changes::parse(set.iter().copied()).unwrap());
        KeptLength { step, steps_total: 96 }.shorten(&mut file, &changes).unwrap();
        changes.apply(&file).unwrap().file
    }

    /// Returns the trainer's learning rates in a run of so many `steps`.
    fn rates(file: RecipeKeys, steps: u64) -> Vec<f64> {
        let recipe = Recipe::try_from(file).unwrap();
        let schedule = fleetune_train::optim::Schedule::new(&recipe.schedule, steps);
        (0..steps).map(|step| schedule.rate(step)).collect()
    }

    #[test]
    fn the_step_replaces_every_kind_of_length() {
        let ppo = "task: ppo\nrewards: [json]\ntotal_episodes: 192";
        for (keys, step, expected) in [
            ("num_train_epochs: 24", 16, 16),
            ("", 48, 48),
            ("max_steps: 96", 16, 16),
            ("max_steps: 96", 0, 1),
            (ppo, 16, 16),
        ] {
            let file = shortened(keys, step, &[]);
            let length = file.values_of(|it| LENGTH_KEYS.contains(&it.name()));
            assert_eq!(json!(length), json!({"max_steps": expected}), "{keys}");
        }
    }

    #[test]
    fn other_data_or_batches_keep_the_epochs() {
        let (epochs, steps) = (json!({"num_train_epochs": 4.0}), json!({"max_steps": 16}));
        let counted = "num_train_epochs: 24\nmax_samples: 8\ntest_split_size: 2";
        let grpo = "task: grpo\nrewards: [json]\nnum_train_epochs: 24";
        let ppo = "task: ppo\nrewards: [json]\nnum_train_epochs: 24";
        for (keys, pair, expected) in [
            (counted, "dataset_name=all", &epochs),
            // The file may have grown.
            (counted, "dataset_name=d", &epochs),
            (counted, "dataset_split=all", &epochs),
            (counted, "max_samples=null", &epochs),
            (counted, "micro_batch_size=1", &epochs),
            (counted, "packing=true", &epochs),
            (grpo, "num_generations=2", &epochs),
            (grpo, "num_iterations=2", &epochs),
            (ppo, "num_ppo_epochs=2", &epochs),
            ("", "dataset_name=all", &json!({"num_train_epochs": 0.5})),
            (counted, "seed=2", &steps),
            (counted, "test_split_size=null", &steps),
            ("max_steps: 96", "dataset_name=all", &steps),
        ] {
            let file = shortened(keys, 16, &[pair]);
            let length = file.values_of(|it| LENGTH_KEYS.contains(&it.name()));
            assert_eq!(json!(length), *expected, "{keys}\n{pair}");
        }
    }

    #[test]
    fn kept_epochs_have_the_rates_of_those_epochs_in_the_whole_run() {
        for name in ["linear", "cosine", "constant_with_warmup"] {
            let keys =
                format!("num_train_epochs: 24\nlr_scheduler_type: {name}\nwarmup_ratio: 0.125");
            // The other data has ten times the steps.
            let whole = rates(read(&keys), 960);
            let short = rates(shortened(&keys, 24, &["dataset_name=all"]), 240);
            let is_near = short.iter().zip(&whole).all(|(a, b)| (a - b).abs() <= 1e-6);
            assert!(is_near, "{name}: {short:?}");
        }
        let keys =
            "lr_scheduler_type: warmup_stable_decay\nlr_scheduler_kwargs: {num_decay_steps: 40}";
        let long = rates(shortened(keys, 24, &["dataset_name=all"]), 240);
        assert!(long[150] > 0.009, "{long:?}");
    }

    #[test]
    fn kept_epochs_with_a_warmup_in_steps_do_not_decay_to_zero() {
        for (name, step) in [("linear", 16), ("cosine", 16), ("linear", 24)] {
            let keys = format!("num_train_epochs: 24\nlr_scheduler_type: {name}\nwarmup_steps: 20");
            // The other data has 25 times the steps.
            let whole = rates(read(&keys), 25 * 96);
            let short = rates(shortened(&keys, step, &["dataset_name=all"]), 25 * step);
            let is_near = short.iter().zip(&whole).all(|(a, b)| (a - b).abs() <= 1e-4);
            assert!(is_near, "{name} at {step}: {short:?}");

            let changes = Changes::parse(["dataset_name=all"]).unwrap();
            let kept = KeptLength { step, steps_total: 96 };
            let note = kept.shorten(&mut read(&keys), &changes).unwrap();
            assert!(note.contains("share of the decay") && !note.contains("the same"), "{note}");
        }
    }

    #[test]
    fn every_schedule_keeps_its_rates_up_to_the_step() {
        for (name, args, tolerance) in [
            ("linear", "", 1e-6),
            ("cosine", "", 1e-6),
            ("cosine", "num_cycles: 1.5", 1e-6),
            ("cosine_with_min_lr", "min_lr_rate: 0.1", 1e-6),
            ("cosine_with_restarts", "num_cycles: 2.3", 1e-6),
            ("constant", "", 0.0),
            ("constant_with_warmup", "", 0.0),
            ("inverse_sqrt", "", 0.0),
            ("warmup_stable_decay", "num_decay_steps: 40", 0.0),
            ("polynomial", "lr_end: 0.001", 1e-6),
            ("polynomial", "power: 2", 5e-4),
        ] {
            for warmup in ["", "warmup_ratio: 0.1", "warmup_steps: 20"] {
                let schedule =
                    format!("lr_scheduler_type: {name}\nlr_scheduler_kwargs: {{{args}}}");
                let keys = format!("max_steps: 96\n{schedule}\n{warmup}");
                let whole = rates(read(&keys), 96);
                for step in [5, 16, 70, 95] {
                    let short = rates(shortened(&keys, step, &[]), step);
                    let is_near = short.iter().zip(&whole).all(|(a, b)| (a - b).abs() <= tolerance);
                    assert!(is_near, "{keys}\nstep {step}: {short:?}");
                }
            }
        }
    }

    #[test]
    fn a_length_or_schedule_of_the_user_holds() {
        let keys = "num_train_epochs: 24\nwarmup_ratio: 0.1";
        assert_eq!(shortened(keys, 16, &["epochs=24"]), read(keys));
        assert_eq!(shortened(keys, 16, &["max_steps=50"]), read(&format!("{keys}\nmax_steps: 50")));
        let own = shortened("max_steps: 96", 16, &["lr_scheduler_type=linear"]);
        assert_eq!(own, read("max_steps: 16\nlr_scheduler_type: linear"));
        let slower = shortened("max_steps: 96", 24, &["lr=0.001"]);
        assert_eq!(slower.lr_scheduler_kwargs.unwrap().lr_end, Some(0.00075));
    }

    #[test]
    fn seeds_give_their_median_share() {
        let median = |runs: &[(u64, u64)]| {
            let runs = runs.iter().map(|&(step, steps_total)| KeptLength { step, steps_total });
            KeptLength::median(&Vec::from_iter(runs)).map(|it| it.step)
        };
        assert_eq!(median(&[(96, 96), (12, 96), (16, 96)]), Some(16));
        assert_eq!(median(&[(12, 96), (20, 96)]), Some(16));
        assert_eq!(median(&[(96, 96), (90, 90), (93, 93)]), Some(96));
        assert_eq!(median(&[]), None);
    }
}
