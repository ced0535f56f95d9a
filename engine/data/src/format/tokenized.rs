//! Rows that were tokenised by another program.

use fleetune_spec::recipe::DataSettings;
use serde_json::Value;

use super::columns::{Columns, list, optional};
use crate::batch::{IGNORED, Row};
use crate::values::abbreviate;

/// Parses token ids and labels in TRL's format: `labels`, or masks for `input_ids`. Padding
/// according to `attention_mask` is removed.
pub(super) fn tokenized(
    columns: &Columns<'_>,
    settings: &DataSettings,
    vocab_size: usize,
) -> Result<Row, String> {
    let numbers = |name: &str| -> Result<Vec<i64>, String> {
        let items = list(columns, name)?.iter().enumerate();
        let number = |(i, value): (usize, &Value)| {
            let number = value.as_i64();
            number.ok_or_else(|| {
                format!("`{name}[{i}]` is {}, expected a token id", abbreviate(value))
            })
        };
        items.map(number).collect()
    };
    let ids = numbers("input_ids")?;
    let mut labels =
        if optional(columns, "labels").is_some() { numbers("labels")? } else { ids.clone() };
    if labels.len() != ids.len() {
        return Err(format!(
            "`labels` has {} numbers, expected {}, as many as `input_ids`",
            labels.len(),
            ids.len()
        ));
    }
    let vocab = 0..i64::try_from(vocab_size).unwrap_or(i64::MAX);
    let is_out_of_range = |id: &i64| !vocab.contains(id);
    if let Some((i, id)) = ids.iter().enumerate().find(|(_, id)| is_out_of_range(id)) {
        return Err(format!("`input_ids[{i}]` is {id}, expected 0 to {}", vocab_size - 1));
    }
    let pairs = labels.iter().zip(&ids).enumerate();
    if let Some((i, (label, id))) =
        pairs.into_iter().find(|(_, (label, id))| **label != IGNORED && label != id)
    {
        return Err(format!(
            "`labels[{i}]` is {label}, expected {id} as in `input_ids`, or {IGNORED}; labels are not shifted"
        ));
    }
    for (name, applies) in [
        ("completion_mask", settings.completion_only_loss),
        ("assistant_masks", settings.assistant_only_loss),
    ] {
        if optional(columns, name).is_none() || !applies {
            continue;
        }
        let mask = numbers(name)?;
        if mask.len() != ids.len() {
            return Err(format!("`{name}` has {} numbers, expected {}", mask.len(), ids.len()));
        }
        let masked = labels.iter_mut().zip(mask).filter(|(_, bit)| *bit == 0);
        masked.for_each(|(label, _)| *label = IGNORED);
    }
    let mut length = ids.len();
    if optional(columns, "attention_mask").is_some() {
        let mask = numbers("attention_mask")?;
        length = mask.iter().rposition(|bit| *bit != 0).map_or(0, |last| last + 1);
        if mask.len() != ids.len() || mask[..length].contains(&0) {
            return Err("`attention_mask` hides more than padding at the end".into());
        }
    }
    Ok(Row {
        input_ids: ids[..length].iter().map(|id| *id as u32).collect(),
        labels: labels[..length].to_vec(),
    })
}
