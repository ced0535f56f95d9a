//! Merging the part of an adapter that belongs to vision and audio towers.

use std::collections::BTreeMap;

use fleetune_compute::tensor::Tensor;
use fleetune_model::WeightFiles;
use fleetune_model::adapter::{Adapter, Layer, LoraLayer};
use fleetune_shared::Notice;
use fleetune_shared::vision::common_name;

use super::layer::{into_bias, into_weight};
use super::rounding::{MergeRounding, Place, Survey};
use crate::change::half_type;
use crate::{EngineError, Result};

/// Changes to the tensors of a base that its text model does not use, by their names in its files.
#[derive(Default)]
pub(super) struct TowerChanges {
    replaced: BTreeMap<String, Tensor>,
    /// A layer stands under the weight and the bias of its module.
    layers: BTreeMap<String, Vec<Layer>>,
    /// Tensors that the adapter changes and that no tower of the base has.
    left_out: Vec<String>,
}

impl TowerChanges {
    /// Finds the places of the adapter's tensors in `base`, and checks their sizes.
    pub(super) fn of(adapter: &Adapter, base: &WeightFiles) -> Result<Self> {
        let places: BTreeMap<_, _> =
            base.unused_tensors().map(|place| (common_name(&place.0), place)).collect();
        let mut changes = Self::default();
        let mut place_of = |name: String, fits: &dyn Fn(&[usize]) -> bool| {
            let Some((own, shape)) = places.get(&common_name(&name)) else {
                changes.left_out.push(name);
                return Ok(None);
            };
            fits(shape).then(|| Some(own.clone())).ok_or_else(|| {
                EngineError::input(format!(
                    "adapter: its tensors for `{}` do not fit the model's {shape:?}; was it trained on another base?",
                    name.escape_debug()
                ))
            })
        };
        for (name, value) in adapter.towers().replacements() {
            let place = place_of(name, &|shape| shape == value.dims())?;
            changes.replaced.extend(place.map(|place| (place, value.clone())));
        }
        for (module, layer) in adapter.towers().layers(adapter.config())? {
            let (out, inner) = layer.features()?;
            let is_embedding = matches!(layer, Layer::Lora(LoraLayer { embedding: true, .. }));
            let (rows, width) = if is_embedding { (inner, out) } else { (out, inner) };
            let has_rows = |shape: &[usize]| rows.is_none_or(|it| shape.first() == Some(&it));
            let fits = |shape: &[usize]| {
                has_rows(shape)
                    && width.is_none_or(|it| it == shape.iter().skip(1).product::<usize>())
            };
            let mut names = vec![place_of(format!("{module}.weight"), &fits)?];
            let bias = format!("{module}.bias");
            if matches!(layer, Layer::Lora(LoraLayer { bias: Some(_), .. }))
                || places.contains_key(&common_name(&bias))
            {
                names.push(place_of(bias, &has_rows)?);
            }
            for name in names.into_iter().flatten() {
                changes.layers.entry(name).or_default().push(layer.clone());
            }
        }
        Ok(changes)
    }

    /// Refuses a base that lacks a tensor which the adapter changes.
    pub(super) fn require_all(&self) -> Result<()> {
        self.describe_left_out().map_or(Ok(()), |why| {
            Err(EngineError::input(format!(
                "{why}; name the whole base with --base, or leave them out with --allow-other-base"
            )))
        })
    }

    fn describe_left_out(&self) -> Option<String> {
        self.left_out.first().map(|name| {
            format!(
                "the adapter changes {} tensors that no tower of this base has, such as `{}`",
                self.left_out.len(),
                name.escape_debug()
            )
        })
    }

    /// Iterates over the lines for the log.
    pub(super) fn notes(&self) -> impl Iterator<Item = Notice> {
        let merged = (self.layers.len() + self.replaced.len() > 0)
            .then(|| Notice::note("merging the adapter's part for vision or audio too"));
        let left_out =
            self.describe_left_out().map(|why| Notice::note(format!("{why}; they are left out")));
        merged.into_iter().chain(left_out)
    }

    /// Adds the changed tensors of 16 bits to `survey`.
    pub(super) fn measure(&self, base: &WeightFiles, survey: &mut Survey) -> Result<()> {
        for (name, _) in base.unused_tensors() {
            if let Some(place) = half_place(base, &name)
                && let Some(new) = self.merged(base, &name)?
            {
                let old = base.read_unused(&name)?;
                survey.add(place, [&old, &new], self.replaced.contains_key(&name))?;
            }
        }
        Ok(())
    }

    /// Returns [`Self::merged`], prepared for the file.
    pub(super) fn rounded(
        &self,
        base: &WeightFiles,
        name: &str,
        rounding: MergeRounding,
    ) -> Result<Option<Tensor>> {
        let merged = self.merged(base, name)?;
        if let Some((tensor, place)) = merged.as_ref().zip(half_place(base, name)) {
            place.round(tensor, rounding)?;
        }
        Ok(merged)
    }

    /// Returns the merged values of the tensor `name` of `base`; `None` if it stays as it is.
    fn merged(&self, base: &WeightFiles, name: &str) -> Result<Option<Tensor>> {
        let replaced = self.replaced.get(name);
        let Some(layers) = self.layers.get(name) else {
            return replaced.map(Tensor::copy).transpose();
        };
        let tensor = replaced.map_or_else(|| base.read_unused(name), Tensor::copy)?;
        let merge = if name.ends_with(".bias") { into_bias } else { into_weight };
        layers.iter().try_for_each(|layer| merge(layer, &tensor))?;
        Ok(Some(tensor))
    }
}

/// Returns the place of a tower's tensor if `base` stores it in 16 bits.
fn half_place(base: &WeightFiles, name: &str) -> Option<Place> {
    Some(Place::new(half_type(base.unused_dtype(name)?)?, name, 0))
}
