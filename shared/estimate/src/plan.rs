//! Choice of the activations that a run keeps, so that it fits a memory budget.
//!
//! Gate and up are the largest activations of a block and cost one GEMM to recompute; the others
//! cost a forward pass of the whole block. So gate and up are dropped first, from as many blocks as
//! needed, and the others only after that.

use fleetune_shared::recipe::CheckpointingLevel;
use fleetune_shared::{ByteSize, Device, MemoryPlan, ModelSpec, Recipe};

use crate::run::Run;
use crate::stored::Base;

/// Returns the plan for `recipe`. With `auto`, this is the plan that keeps most activations
/// while its estimate stays within `budget`, or the plan with the least memory if none fits.
/// Without a budget, all blocks keep everything.
#[must_use]
pub fn plan_within(
    model: &ModelSpec,
    recipe: &Recipe,
    device: Device,
    budget: Option<ByteSize>,
) -> MemoryPlan {
    let level = recipe.gradient_checkpointing;
    if level != CheckpointingLevel::Auto {
        return MemoryPlan::uniform(level);
    }
    let Some(budget) = budget else { return MemoryPlan::default() };
    let blocks = model.num_hidden_layers;
    let gates = (1..=blocks)
        .rev()
        .map(|everything| MemoryPlan { everything, all_but_gates: blocks - everything });
    let rest = (1..=blocks).rev().map(|all_but_gates| MemoryPlan { everything: 0, all_but_gates });
    let base = Base::of(model);
    let run = Run::new(&base, recipe, device);
    let fits = |plan: &MemoryPlan| run.peak(plan).total() <= budget;
    let least = MemoryPlan::uniform(CheckpointingLevel::Block);
    gates.chain(rest).find(fits).unwrap_or(least)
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
    fn a_budget_is_used_up_block_by_block() {
        for keys in
            ["", "layers_to_transform: [20, 21, 22, 23, 24, 25, 26, 27, 28, 29]", "dtype: bfloat16"]
        {
            let (model, recipe) = sized(keys);
            let within = |bytes| plan_within(&model, &recipe, Device::Cpu, Some(ByteSize(bytes)));
            let least = total(&model, &recipe, &within(0)).0;
            let most = total(&model, &recipe, &MemoryPlan::default()).0;
            assert!(least < most, "{keys}");
            let mut before = least;
            for step in 0..=40 {
                let budget = least + (most - least) * step / 40;
                let held = total(&model, &recipe, &within(budget)).0;
                assert!(held <= budget && held >= before, "{keys}: {held} of {budget}");
                // The unused rest is less than one block's largest activation.
                assert!(budget - held < (most - least) / 10, "{keys}: {held} of {budget}");
                before = held;
            }
            assert_eq!(total(&model, &recipe, &within(most)).0, most);
        }
    }

    #[test]
    fn gate_activations_are_dropped_first() {
        let (model, recipe) = sized("");
        let selective = MemoryPlan::uniform(CheckpointingLevel::Selective);
        let between = |a: MemoryPlan, b: MemoryPlan| {
            let (a, b) = (total(&model, &recipe, &a), total(&model, &recipe, &b));
            let budget = ByteSize((a.0 + b.0) / 2);
            plan_within(&model, &recipe, Device::Cpu, Some(budget))
        };
        let upper = between(MemoryPlan::default(), selective);
        assert!(upper.everything > 0 && upper.everything + upper.all_but_gates == 30, "{upper:?}");
        let lower = between(selective, MemoryPlan::uniform(CheckpointingLevel::Block));
        assert!(lower.everything == 0 && (1..30).contains(&lower.all_but_gates), "{lower:?}");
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
