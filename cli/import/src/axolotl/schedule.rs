//! Axolotl's batches, number of steps and learning rate schedule.

use serde_json::json;

use crate::sets::DataSet;
use crate::{Translation, data, normalize_number, number};

/// Largest warm-up that Axolotl chooses by itself.
const WARMUP_MAX: f64 = 100.0;

/// Translates the length of the run and everything that depends on it. Axolotl counts the steps of
/// the whole run and rounds once, but leaves those of GRPO to TRL.
pub(super) fn translate(t: &mut Translation<'_>, sets: &[DataSet]) {
    let is_online = t.is_online();
    let is_counted = !t.recipe.contains_key("packing") && !is_online;
    let epochs = t.take_number("num_epochs").unwrap_or(1.0);
    let micro = t.take_number("micro_batch_size");
    let whole = t.take_number("batch_size");
    let accumulation = t.take_number("gradient_accumulation_steps");
    let micro = micro.unwrap_or_else(|| whole.unwrap_or(1.0) / accumulation.unwrap_or(1.0));
    let accumulation = accumulation.unwrap_or_else(|| whole.map_or(1.0, |whole| whole / micro));
    t.set("per_device_train_batch_size", micro as u64);
    if accumulation > 1.0 {
        t.set("gradient_accumulation_steps", accumulation as u64);
    }
    if accumulation > 1.0 && !is_online {
        t.warn(
            "Axolotl averages the means of accumulated micro-batches, Fleetune all their tokens: \
             rows of different length weigh differently",
        );
    }
    let rows = data::count(t.folder, sets).filter(|_| is_counted).map(|rows| {
        let held_out = match t.recipe.get("test_split_size").and_then(number) {
            Some(share) if share < 1.0 => (share * rows as f64).ceil(),
            held_out => held_out.unwrap_or(0.0),
        };
        rows as f64 - held_out
    });
    let counted = rows.map(|rows| (rows * epochs / (micro * accumulation)).ceil());
    let steps = t.take_number("max_steps").filter(|steps| *steps > 0.0).or(counted);
    match steps {
        Some(steps) => t.set("max_steps", steps as u64),
        None => t.set("num_train_epochs", normalize_number(json!(epochs))),
    }

    let ratio = t.take_number("warmup_ratio");
    match (t.take_number("warmup_steps"), steps.filter(|_| !is_online)) {
        (Some(warmup), _) => t.set("warmup_steps", at_least_two(warmup)),
        (None, Some(steps)) => {
            let own = || (0.03 * steps).floor().min(WARMUP_MAX);
            let warmup = ratio.map_or_else(own, |ratio| (ratio * steps).floor());
            t.set("warmup_steps", at_least_two(warmup));
        }
        (None, None) => t.set("warmup_ratio", ratio.unwrap_or(0.03)),
    }
    let per_epoch = |times: f64| steps.map(|steps| (steps / (times * epochs)).ceil() as u64);
    if !["test_split_size", "eval_dataset"].iter().any(|key| t.recipe.contains_key(*key)) {
        t.ignore(|key| key == "evals_per_epoch");
    }
    if let Some(times) = t.take_number("evals_per_epoch").filter(|times| *times > 0.0) {
        match per_epoch(times) {
            Some(every) => {
                t.set("eval_strategy", "steps");
                t.set("eval_steps", every);
            }
            None => {
                t.set("eval_strategy", "epoch");
                if times > 1.0 {
                    t.warn("`evals_per_epoch`: evaluates once per epoch, because the number of steps is unknown; set `eval_steps`");
                }
            }
        }
    }
    t.move_save_strategy();
    if let Some(times) = t.take_number("saves_per_epoch").filter(|times| *times > 0.0) {
        match per_epoch(times) {
            Some(every) => t.set("save_steps", every),
            None => t.ignored.push("saves_per_epoch".into()),
        }
    }

    let scheduler = t.take_text("lr_scheduler").unwrap_or_else(|| "cosine".into());
    match t.take_number("cosine_min_lr_ratio").filter(|floor| *floor > 0.0) {
        Some(floor) if scheduler == "cosine" => {
            t.set("lr_scheduler_type", "cosine_with_min_lr");
            t.set("lr_scheduler_kwargs", json!({"min_lr_rate": floor}));
        }
        _ if ["one_cycle", "rex"].contains(&scheduler.as_str()) => {
            t.refuse("lr_scheduler", &json!(scheduler));
        }
        _ => t.set("lr_scheduler_type", scheduler),
    }
}

/// Axolotl replaces a warm-up of one step by two.
fn at_least_two(warmup: f64) -> u64 {
    if warmup == 1.0 { 2 } else { warmup as u64 }
}
