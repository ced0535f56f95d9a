//! The steps of a merge of an adapter into its base.

use std::time::Instant;

use fleetune_compute::memory;
use fleetune_model::adapter;
use fleetune_model::{WeightFiles, head_warning};
use fleetune_shared::{Device, MergeOrder, TrainSummary, TrainerEvent};
use fleetune_train::trained_prompts::TrainedPrompts;
use fleetune_train::{Observer, publish};

use super::origin::{Origin, Parent};
use super::rounding::{MergeRounding, MergedChange};
use super::towers::TowerChanges;
use super::{base, image_prompt, verify};
use crate::{EngineError, Result};

/// Runs [`merge`](crate::merge::merge), with the rounding `forced` if there is one. It also returns what
/// is kept of the adapter's change.
///
/// # Errors
/// As [`merge`](crate::merge::merge).
pub fn merge_with_rounding(
    order: &MergeOrder,
    forced: Option<MergeRounding>,
    observer: &mut dyn Observer,
) -> Result<(TrainSummary, MergedChange)> {
    let begun = Instant::now();
    std::fs::create_dir_all(&order.out).map_err(|e| EngineError::io(&order.out, e))?;
    memory::reset_peak();
    let base = WeightFiles::open(&order.model)?;
    let mut adapter = adapter::load(&order.adapter)?;
    adapter.expand_token_rows(base.spec(), |name| base.read(name))?;
    let (spec, score) = adapter.fit_for_merge(base.spec())?;
    let towers = TowerChanges::of(&adapter, &base)?;
    let mut estimate = fleetune_estimate::estimate_merge(&spec, Device::Cpu);
    // After an error, the comparison says why and loads no tower.
    let image = image_prompt::image_for(&spec, &adapter, order).transpose();
    if let Some(Ok(image)) = &image {
        estimate.workspace.0 += image.tower_bytes;
    }
    if !order.other_base {
        adapter::require_own_base(adapter.base_mismatch(&order.model)?)?;
    }
    let mut log = |message| observer.event(TrainerEvent::Log { message });
    head_warning(&order.model, base.spec())?.map(&mut log);
    fleetune_model::stop_tokens_warning(&order.model).map(&mut log);
    if spec.vocab_size != base.spec().vocab_size {
        let tokenizer = if order.adapter.join("tokenizer.json").is_file() {
            "the tokenizer is the adapter's"
        } else {
            "the adapter's folder has no tokenizer.json, so copy the tokenizer it was trained with to the output folder"
        };
        log(format!(
            "the adapter was trained with a vocabulary of {} tokens, the base's has {}: the merged model takes the \
             adapter's, and {tokenizer}",
            spec.vocab_size,
            base.spec().vocab_size
        ));
    }
    log(format!("merging {} adapted layers", adapter.layers().count()));
    towers.notes().for_each(|notice| observer.notice(notice));
    let survey = base::survey(&base, (&adapter, &towers, score.as_ref()), &spec, order.onto)?;
    let (merged, notice) = survey.choose(forced, order.onto);
    notice.into_iter().for_each(|notice| observer.notice(notice));
    let summary = publish(&order.out, |folder| {
        let mut log = |message| observer.event(TrainerEvent::Log { message });
        TrainedPrompts::read([order.adapter.as_path(), order.model.as_path()])?.write(folder)?;
        base::write(
            folder,
            &base,
            (&adapter, &towers, score.as_ref()),
            &spec,
            order,
            merged.rounding,
        )?;
        origin_of(order)?.save_with(folder, Some(merged))?;
        log(format!("the merged weights keep {} of the adapter's change", merged.change));
        log("comparing logits of base + adapter with those of the merged model".into());
        let (difference, notices) =
            verify::difference(folder, &base, (order, merged.rounding), adapter, score, image)?;
        log(format!("largest difference of a logit: {difference:.2e}"));
        notices.into_iter().for_each(|notice| observer.notice(notice));
        Ok(TrainSummary {
            device: "CPU".into(),
            seconds: begun.elapsed().as_secs_f64(),
            estimate: Some(estimate),
            memory_bytes_peak: memory::peak(),
            merge_logit_difference: Some(difference),
            ..TrainSummary::default()
        })
    })?;
    observer.event(TrainerEvent::Finished { summary: summary.clone() });
    Ok((summary, merged))
}

/// Refuses a base that a user has named, if it lacks tensors of the adapter's towers. A job needs no such
/// check: it has the base on which its adapter runs, so the merge computes the same without them.
///
/// # Errors
/// [`EngineError::input`] with the remedies, unless the order allows another base.
pub fn require_towers(order: &MergeOrder) -> Result<()> {
    if order.other_base {
        return Ok(());
    }
    let base = WeightFiles::open(&order.model)?;
    TowerChanges::of(&adapter::load(&order.adapter)?, &base)?.require_all()
}

fn origin_of(order: &MergeOrder) -> Result<Origin> {
    Ok(Origin {
        method: "merge".into(),
        parameters: serde_json::json!({"onto": order.onto}),
        parents: vec![Parent::model("base", &order.model)?, Parent::adapter(&order.adapter)?],
    })
}
