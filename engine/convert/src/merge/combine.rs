//! Combination of several adapters of one base into one, as in PEFT's `add_weighted_adapter`.
//!
//! ```text
//!   linear, ties, dare_*, magnitude_prune:  A = merge(√w·s A₁, √w·s A₂ …), B likewise: same rank,
//!                                           fast, approximate
//!   cat:     A = [w·s A₁; w·s A₂ …], B = [B₁ B₂ …]: exact, the ranks add up
//!   *svd:    merge(s B₁A₁, s B₂A₂ …) truncated by SVD: the closest adapter of that rank
//! ```

use std::collections::BTreeMap;

use fleetune_compute::linalg::{svd, svd_of_product};
use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices;
use fleetune_model::adapter::{Adapter, Layer, LoraLayer, Towers};
use fleetune_shared::AdapterConfig;
use fleetune_shared::recipe::TargetModules;

use super::layer::{experts_of, of_expert};
use super::task_vectors::{MajoritySign, disjoint_mean, drop_and_rescale, trim, weighted_sum};
use crate::{EngineError, Result};

/// Method that merges task vectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    Linear,
    MagnitudePrune,
    Ties,
    DareLinear,
    DareTies,
}

/// Tensors that the rule is applied to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// A and B separately.
    Factors,
    /// The products B·A; the result is factorised by SVD.
    Svd,
    /// None: the factors are concatenated.
    Cat,
}

/// A `combination_type` of PEFT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CombineMethod {
    rule: Rule,
    form: Form,
}

const METHODS: [(&str, Rule, Form); 11] = [
    ("linear", Rule::Linear, Form::Factors),
    ("cat", Rule::Linear, Form::Cat),
    ("svd", Rule::Linear, Form::Svd),
    ("ties", Rule::Ties, Form::Factors),
    ("ties_svd", Rule::Ties, Form::Svd),
    ("dare_linear", Rule::DareLinear, Form::Factors),
    ("dare_linear_svd", Rule::DareLinear, Form::Svd),
    ("dare_ties", Rule::DareTies, Form::Factors),
    ("dare_ties_svd", Rule::DareTies, Form::Svd),
    ("magnitude_prune", Rule::MagnitudePrune, Form::Factors),
    ("magnitude_prune_svd", Rule::MagnitudePrune, Form::Svd),
];

impl CombineMethod {
    /// Iterates over the names of all methods, as used by PEFT.
    pub fn names() -> impl Iterator<Item = &'static str> {
        METHODS.into_iter().map(|(name, ..)| name)
    }

    /// Returns the method with that name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        let (_, rule, form) = METHODS.into_iter().find(|(known, ..)| *known == name)?;
        Some(Self { rule, form })
    }

    /// Returns the name of the method.
    #[must_use]
    pub fn name(self) -> &'static str {
        let of = |(name, rule, form)| (Self { rule, form } == self).then_some(name);
        METHODS.into_iter().find_map(of).unwrap_or("linear")
    }

    /// Returns whether the method keeps only a fraction of the values, and so requires a density.
    #[must_use]
    pub fn takes_density(self) -> bool {
        self.rule != Rule::Linear
    }

    /// Returns whether the method uses random numbers.
    #[must_use]
    pub fn is_random(self) -> bool {
        matches!(self.rule, Rule::DareLinear | Rule::DareTies)
    }
}

/// Settings for combining adapters.
#[derive(Clone, Debug)]
pub struct Combination {
    /// Combination method.
    pub method: CombineMethod,
    /// Weight of each adapter. A negative weight subtracts its effect.
    pub weights: Vec<f64>,
    /// Fraction of the values to keep, for methods that trim or drop.
    pub density: Option<f64>,
    /// How the sign is elected, for TIES.
    pub majority_sign: MajoritySign,
    /// Rank of the result, for methods with an SVD; `None` for the largest rank of the adapters.
    pub svd_rank: Option<usize>,
    /// Random seed of DARE.
    pub seed: u64,
}

/// Combined adapter.
#[derive(Debug)]
pub struct Combined {
    /// The adapter, with a scaling of 1: its tensors include weights and scalings.
    pub adapter: Adapter,
    /// Norm of the difference to the weighted sum of the adapters' changes, divided by the norm of
    /// that sum. The difference is rounding for `cat`, the truncated part for `svd`, and the
    /// intended effect of the other methods.
    pub relative_change: f64,
}

impl Combination {
    fn check(&self, adapters: &[Adapter]) -> Result<()> {
        let fail = |why: String| Err(EngineError::input(format!("combining adapters: {why}")));
        if adapters.len() < 2 {
            return fail(format!("{} given, expected at least 2", adapters.len()));
        }
        if self.weights.len() != adapters.len() {
            let (weights, adapters) = (self.weights.len(), adapters.len());
            return fail(format!("{weights} weights for {adapters} adapters, expected one each"));
        }
        if let Some(weight) = self.weights.iter().find(|weight| !weight.is_finite()) {
            return fail(format!("a weight is {weight}, expected a number"));
        }
        let name = self.method.name();
        match self.density {
            None if self.method.takes_density() => {
                return fail(format!("method {name} needs a density, such as 0.5"));
            }
            Some(_) if !self.method.takes_density() => {
                return fail(format!("method {name} takes no density, leave it out"));
            }
            Some(density) if !(density > 0.0 && density <= 1.0) => {
                return fail(format!("density is {density}, expected above 0, at most 1"));
            }
            _ => {}
        }
        match self.svd_rank {
            Some(_) if self.method.form != Form::Svd => {
                fail(format!("method {name} takes no svd rank, leave it out"))
            }
            Some(0) => fail("svd rank is 0, expected a positive rank".into()),
            _ => Ok(()),
        }
    }

    /// Combines adapters of one base.
    ///
    /// # Errors
    /// [`EngineError::input`] if settings contradict each other or an adapter is of a kind that
    /// cannot be combined.
    pub fn of(&self, adapters: &[Adapter]) -> Result<Combined> {
        self.check(adapters)?;
        let tables = tables_of(adapters)?;
        let of_towers = adapters.iter().map(|adapter| adapter.towers().layers(adapter.config()));
        let of_towers = of_towers.collect::<Result<Vec<_>>>()?;
        // The first part of a key is `true` for a module of a tower.
        let mut modules: BTreeMap<(bool, &str), Vec<Part<'_>>> = BTreeMap::new();
        for (index, adapter) in adapters.iter().enumerate() {
            require_plain_lora(adapter, index)?;
            let text = adapter.layers().map(|(module, layer)| ((false, module), layer));
            let towers = of_towers[index].iter().map(|(it, layer)| ((true, it.as_str()), layer));
            for (module, layer) in text.chain(towers) {
                let Layer::Lora(layer) = layer else { continue };
                let part = Part { index, layer, weight: self.weights[index] * layer.scaling };
                modules.entry(module).or_default().push(part);
            }
        }
        let largest = modules.values().flatten().map(Part::rank).max().unwrap_or(0);
        let r = match self.method.form {
            Form::Cat => modules.values().map(|parts| parts.iter().map(Part::rank).sum()).max(),
            Form::Svd => self.svd_rank,
            Form::Factors => None,
        };
        let r = r.unwrap_or(largest);
        let (mut layers, mut towers) = (BTreeMap::new(), Towers::default());
        let (mut names, mut parameters) = (Vec::new(), Vec::new());
        let (first, mut totals) = (adapters[0].config(), Totals::default());
        for (&(is_tower, module), parts) in &modules {
            let layer = self.layer(module, parts, r, &mut totals)?;
            let owner = &adapters[parts[0].index];
            if is_tower {
                towers.insert_pair(module, &layer, owner.towers())?;
                continue;
            }
            match owner.parameter_of(module)? {
                Some(weight) => parameters.push(first.spelling.spell(&weight)),
                None => names.push(first.spelling.spell(module)),
            }
            layers.insert(module.to_owned(), Layer::Lora(layer));
        }
        let Totals { difference, length, .. } = totals;
        let relative_change = if length > 0.0 { (difference / length).sqrt() } else { 0.0 };
        let adapter = Adapter::of(config_of(first, r, names, parameters), layers, None);
        let adapter =
            adapter.with_tables(tables).with_towers(towers).with_input_divisors_of(adapters);
        Ok(Combined { adapter: adapter.with_base_class_of(&adapters[0]), relative_change })
    }

    /// Returns the layer of one module, with the rank `r`. Each expert is combined on its own.
    fn layer(
        &self,
        module: &str,
        parts: &[Part<'_>],
        r: usize,
        totals: &mut Totals,
    ) -> Result<LoraLayer> {
        let embedding = same_shape(module, parts)?;
        let (mut all_a, mut all_b) = (Vec::new(), Vec::new());
        for expert in 0..experts_of(parts[0].layer)? {
            fleetune_compute::memory::check()?;
            let layers = parts.iter().map(|part| of_expert(part.layer, expert));
            let layers = layers.collect::<Result<Vec<_>>>()?;
            let parts = parts.iter().zip(&layers);
            let parts: Vec<_> = parts.map(|(part, layer)| Part { layer, ..*part }).collect();
            let (a, b) = self.factors(module, &parts, totals.streams, r)?;
            let plain = product(&concatenate(&parts)?)?;
            totals.streams += self.weights.len() as u64;
            totals.difference += squared_norm(&(&b.matmul(&a)? - &plain)?)?;
            totals.length += squared_norm(&plain)?;
            all_a.push(a);
            all_b.push(b);
        }
        let (a, b) = (Tensor::cat(&all_a, 0)?, Tensor::cat(&all_b, 0)?);
        Ok(LoraLayer { a, b, bias: None, magnitude: None, scaling: 1.0, embedding })
    }

    /// Returns A `[r, in]` and B `[out, r]` of one module.
    fn factors(
        &self,
        module: &str,
        parts: &[Part<'_>],
        streams: u64,
        r: usize,
    ) -> Result<(Tensor, Tensor)> {
        let (a, b) = match self.method.form {
            Form::Cat => concatenate(parts)?,
            Form::Factors => {
                let rank = parts[0].rank();
                if let Some(other) = parts.iter().find(|part| part.rank() != rank) {
                    return Err(EngineError::input(format!(
                        "combining adapters: `{module}` is of rank {rank} in one and {} in another, which method {} \
                         cannot combine; use cat or one of the svd methods",
                        other.rank(),
                        self.method.name()
                    )));
                }
                // Both factors are scaled by the square root of the weight; A also gets its sign.
                let root = |part: &Part<'_>| part.weight.abs().sqrt();
                let signed = |part: &Part<'_>| root(part).copysign(part.weight);
                let a = self.merged(parts, streams * 2, |p| (p.layer.a.clone(), signed(p)))?;
                let b = self.merged(parts, streams * 2 + 1, |p| (p.layer.b.clone(), root(p)))?;
                (a, b)
            }
            Form::Svd if self.method.rule == Rule::Linear => {
                let (a, b) = concatenate(parts)?;
                let it = svd_of_product(b.on_cpu()?, a.on_cpu()?, r)?;
                (it.vt.clone().into(), it.us()?.into())
            }
            Form::Svd => {
                let deltas = parts.iter().map(Part::delta).collect::<Result<Vec<_>>>()?;
                let own = |p: &Part<'_>| {
                    let at = parts.iter().position(|other| other.index == p.index);
                    (deltas[at.unwrap_or(0)].clone(), self.weights[p.index])
                };
                let it = svd(self.merged(parts, streams * 2, own)?.on_cpu()?, r)?;
                (it.vt.clone().into(), it.us()?.into())
            }
        };
        // If fewer adapters have this module, the remaining rank is padded with zeros.
        let missing = r - a.dim(0)?;
        let a = a.on_cpu()?.pad_with_zeros(0, 0, missing)?;
        let b = b.on_cpu()?.pad_with_zeros(1, 0, missing)?.contiguous()?;
        Ok((a.into(), b.into()))
    }

    /// Applies the rule to one tensor and weight of each part.
    fn merged(
        &self,
        parts: &[Part<'_>],
        streams: u64,
        of: impl Fn(&Part<'_>) -> (Tensor, f64),
    ) -> Result<Tensor> {
        let mut vectors = Vec::with_capacity(parts.len());
        let mut weights = Vec::with_capacity(parts.len());
        let mut shape = Vec::new();
        let density = self.density.unwrap_or(1.0);
        for part in parts {
            let (tensor, weight) = of(part);
            let mut vector = slices::view(&tensor)?.to_vec();
            match self.method.rule {
                Rule::Linear => {}
                Rule::Ties | Rule::MagnitudePrune => trim(&mut vector, density),
                Rule::DareLinear | Rule::DareTies => {
                    let stream = streams << 16 | part.index as u64;
                    drop_and_rescale(&mut vector, density, self.seed, stream);
                }
            }
            vectors.push(vector);
            weights.push(weight as f32);
            shape = tensor.dims().to_vec();
        }
        let merged = match self.method.rule {
            Rule::Ties | Rule::DareTies => disjoint_mean(&vectors, &weights, self.majority_sign),
            _ => weighted_sum(&vectors, &weights),
        };
        slices::tensor(merged, &shape)
    }
}

/// Sums over the matrices that are combined.
#[derive(Default)]
struct Totals {
    /// Random streams that they took.
    streams: u64,
    /// Squared norms of [`Combined::relative_change`].
    difference: f64,
    length: f64,
}

/// Layer of one adapter for a module.
struct Part<'a> {
    /// Index of the adapter.
    index: usize,
    layer: &'a LoraLayer,
    /// Weight of the adapter times its scaling.
    weight: f64,
}

impl Part<'_> {
    fn rank(&self) -> usize {
        self.layer.b.dims()[1]
    }

    /// Returns `s · B·A`.
    fn delta(&self) -> Result<Tensor> {
        self.layer.b.matmul(&self.layer.a)? * self.layer.scaling
    }
}

/// Returns `[w·s A₁; w·s A₂ …]` and `[B₁ B₂ …]`. Their product is the weighted sum of the parts.
fn concatenate(parts: &[Part<'_>]) -> Result<(Tensor, Tensor)> {
    let a = parts.iter().map(|part| &part.layer.a * part.weight);
    let a = Tensor::cat(&a.collect::<Result<Vec<_>>>()?, 0)?;
    let b: Vec<&Tensor> = parts.iter().map(|part| &part.layer.b).collect();
    Ok((a, Tensor::cat(&b, 1)?.contiguous()?))
}

fn product((a, b): &(Tensor, Tensor)) -> Result<Tensor> {
    b.matmul(a)
}

fn squared_norm(tensor: &Tensor) -> Result<f64> {
    Ok(slices::view(tensor)?.iter().map(|x| f64::from(*x).powi(2)).sum())
}

fn require_plain_lora(adapter: &Adapter, index: usize) -> Result<()> {
    let config = adapter.config();
    let why = if config.init_lora_weights.changes_base() {
        "changed its base before training, so its factors do not apply to another"
    } else if adapter.layers().any(|(_, layer)| matches!(layer, Layer::Scale(_))) {
        "is IA³, which has no factors to combine"
    } else if adapter.layers().any(|(module, _)| module.contains(".experts.0.")) {
        "has a module for each expert, as in transformers 4; save it again with transformers 5, or merge it into \
         its base"
    } else if config.use_dora {
        "is DoRA, whose magnitudes belong to one base; merge it into its base instead"
    } else if config.lora_bias {
        "has lora_bias, which cannot be combined; merge it into its base instead"
    } else if adapter.saved_modules().next().is_some()
        || adapter.has_token_rows()
        || adapter.towers().replacements().next().is_some()
    {
        "contains `modules_to_save` or trained biases, which cannot be combined; merge it into its base instead"
    } else {
        return Ok(());
    };
    Err(EngineError::input(format!("combining adapters: number {} {why}", index + 1)))
}

/// Returns the embedding and head of the base, which adapters include if their vocabulary was
/// resized. Fails if the adapters have different vocabularies.
fn tables_of(adapters: &[Adapter]) -> Result<BTreeMap<String, Tensor>> {
    let mut firsts = [None; 2];
    for (index, adapter) in adapters.iter().enumerate() {
        for (first, rows) in firsts.iter_mut().zip(adapter.table_rows()?) {
            let Some(rows) = rows else { continue };
            let (expected, at) = *first.get_or_insert((rows, index));
            if rows != expected {
                return Err(EngineError::input(format!(
                    "combining adapters: number {} was trained with a vocabulary of {expected} tokens, number {} \
                     with {rows}; combine adapters of one vocabulary",
                    at + 1,
                    index + 1
                )));
            }
        }
    }
    let tables = adapters.iter().map(Adapter::tables).find(|tables| !tables.is_empty());
    Ok(tables.cloned().unwrap_or_default())
}

/// Checks that all parts have the same shape, and returns whether the module is an embedding.
fn same_shape(module: &str, parts: &[Part<'_>]) -> Result<bool> {
    let of = |part: &Part<'_>| -> Result<(usize, usize, bool, usize)> {
        Ok((
            part.layer.b.dim(0)?,
            part.layer.a.dim(1)?,
            part.layer.embedding,
            experts_of(part.layer)?,
        ))
    };
    let first = of(&parts[0])?;
    for part in parts {
        let found = of(part)?;
        if found != first {
            return Err(EngineError::input(format!(
                "combining adapters: `{}` is {} → {} in number {} and {} → {} in number {}; they are of different bases",
                module.escape_debug(),
                first.1,
                first.0,
                parts[0].index + 1,
                found.1,
                found.0,
                part.index + 1
            )));
        }
    }
    Ok(first.2)
}

/// Returns the configuration of the combined adapter, based on that of the first one. Modules are
/// listed by full name, so that the pattern of one adapter does not match a module of another.
fn config_of(
    first: &AdapterConfig,
    r: usize,
    modules: Vec<String>,
    parameters: Vec<String>,
) -> AdapterConfig {
    AdapterConfig {
        task_type: first.task_type.clone(),
        base_model_name_or_path: first.base_model_name_or_path.clone(),
        inference_mode: true,
        r,
        lora_alpha: r as f64,
        target_modules: TargetModules::Names(modules),
        target_parameters: (!parameters.is_empty()).then_some(parameters),
        spelling: first.spelling,
        ..AdapterConfig::default()
    }
}
