//! Choice of the activations that a run keeps, so that it fits a memory budget.
//!
//! Gate and up are both the largest activations of a block and most of its work. Whether it is better to
//! keep a few blocks whole or many without them depends on the shapes, so all such plans are compared.

use fleetune_shared::recipe::CheckpointingLevel;
use fleetune_shared::{ByteSize, Device, MemoryPlan, ModelSpec, Recipe};

use crate::base_size::Base;
use crate::bisect::largest;
use crate::run::Run;

/// Returns the plan for `recipe`. With `auto`, this is the plan that recomputes least
/// while its estimate stays within `budget`, or the plan with the least memory if none fits.
/// Without a budget, all blocks keep everything.
#[must_use]
pub fn plan_within(
    model: &ModelSpec,
    recipe: &Recipe,
    device: Device,
    budget: Option<ByteSize>,
) -> MemoryPlan {
    plan_of_run(&Run::new(&Base::of(model), recipe, device), model, recipe, budget)
}

/// Computes [`plan_within`] for a `run` of `recipe`, whose passes may be divided.
pub(crate) fn plan_of_run(
    run: &Run<'_>,
    model: &ModelSpec,
    recipe: &Recipe,
    budget: Option<ByteSize>,
) -> MemoryPlan {
    let level = recipe.gradient_checkpointing;
    if level != CheckpointingLevel::Auto {
        return MemoryPlan::uniform(level);
    }
    let Some(budget) = budget else { return MemoryPlan::default() };
    let blocks = model.num_hidden_layers;
    let fits = |plan: &MemoryPlan| run.peak(plan).total() <= budget;
    let fullest = |everything: usize| {
        let plan = |count: u64| MemoryPlan { everything, all_but_gates: count as usize - 1 };
        largest((blocks - everything + 1) as u64, |count| fits(&plan(count))).map(plan)
    };
    let plans = (0..=blocks).rev().filter_map(fullest);
    let best = plans.min_by_key(|plan| run.policy.repeated_work(plan));
    best.unwrap_or(MemoryPlan::uniform(CheckpointingLevel::Block))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::estimate_with_plan;

    fn sized(keys: &str) -> (ModelSpec, Recipe) {
        let config = r#"{"model_type":"llama","hidden_size":576,"intermediate_size":1536,"num_hidden_layers":30,
            "num_attention_heads":9,"num_key_value_heads":3,"vocab_size":49152,"max_position_embeddings":2048,
            "rms_norm_eps":1e-5,"tie_word_embeddings":true}"#;
        let text = format!("model_name_or_path: m\ndataset_name: d\nmax_length: 512\n{keys}");
        (ModelSpec::from_hf_config(config).unwrap(), Recipe::read(&text).unwrap())
    }

    fn total(model: &ModelSpec, recipe: &Recipe, plan: &MemoryPlan) -> ByteSize {
        estimate_with_plan(model, recipe, Device::Cpu, plan).total()
    }

    #[test]
    #[ignore = "slow"]
    fn a_budget_is_used_up_block_by_block() {
        for keys in
            ["", "layers_to_transform: [20, 21, 22, 23, 24, 25, 26, 27, 28, 29]", "dtype: bfloat16"]
        {
            let (model, recipe) = sized(keys);
            let within = |bytes| plan_within(&model, &recipe, Device::Cpu, Some(ByteSize(bytes)));
            let least = total(&model, &recipe, &within(0)).0;
            let most = total(&model, &recipe, &MemoryPlan::default()).0;
            assert!(least < most, "{keys}");
            for step in 0..=40 {
                let budget = least + (most - least) * step / 40;
                let held = total(&model, &recipe, &within(budget)).0;
                assert!(held <= budget, "{keys}: {held} of {budget}");
                // The unused rest is less than one block's largest activation.
                assert!(budget - held < (most - least) / 10, "{keys}: {held} of {budget}");
            }
            assert_eq!(total(&model, &recipe, &within(most)).0, most);
        }
    }

    #[test]
    fn no_plan_that_fits_recomputes_less() {
        for (keys, device) in [("", Device::Cpu), ("dtype: bfloat16", Device::Cuda)] {
            let (model, recipe) = sized(keys);
            let base = Base::of(&model);
            let run = Run::new(&base, &recipe, device);
            let cost = |plan| (run.peak(&plan).total(), run.policy.repeated_work(&plan));
            let with = |everything| {
                (0..=30 - everything)
                    .map(move |all_but_gates| MemoryPlan { everything, all_but_gates })
            };
            let all: Vec<_> = (0..=30).flat_map(with).map(cost).collect();
            for (budget, _) in all.iter().step_by(37) {
                let best = all.iter().filter(|it| it.0 <= *budget).map(|it| it.1).min();
                let (held, work) = cost(plan_within(&model, &recipe, device, Some(*budget)));
                assert!(held <= *budget && Some(work) == best, "{keys}: {budget}");
            }
        }
    }

    #[test]
    fn work_is_that_of_the_products_and_of_attention() {
        let (model, recipe) = sized("");
        let base = Base::of(&model);
        let run = Run::new(&base, &recipe, Device::Cuda).policy;
        let (mlp, attention) = (576 * 1536, 576 * (2 * 576 + 2 * 192) + 512 * 576);
        let repeated = |level| run.repeated_work(&MemoryPlan::uniform(level)) / 30;
        assert_eq!(run.work() / 30, attention + 3 * mlp);
        assert_eq!(repeated(CheckpointingLevel::Block), attention + 2 * mlp);
        assert_eq!(repeated(CheckpointingLevel::Selective), 2 * mlp);
        assert_eq!(repeated(CheckpointingLevel::None), 0);
    }

    #[test]
    fn only_auto_depends_on_the_budget() {
        let (model, auto) = sized("");
        assert_eq!(auto.gradient_checkpointing, CheckpointingLevel::Auto);
        let plan = |recipe, budget| plan_within(&model, recipe, Device::Cpu, budget);
        assert_eq!(plan(&auto, None), MemoryPlan::default());
        let (_, kept) = sized("gradient_checkpointing: false");
        assert_eq!(plan(&kept, Some(ByteSize(1))), MemoryPlan::default());
        let (_, block) = sized("gradient_checkpointing: true");
        assert_eq!(plan(&block, None), MemoryPlan::uniform(CheckpointingLevel::Block));
    }
}
