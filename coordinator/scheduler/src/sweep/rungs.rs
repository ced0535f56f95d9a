//! The points of a run at which a sweep compares its trials.

use std::ops::RangeInclusive;

use fleetune_shared::recipe::{SweepFile, SweepStrategy};

use super::SweepError;
use super::halving::fractions;

const FRACTIONS: RangeInclusive<f64> = 0.001..=1.0;
/// Most rungs that a user names. `min_resource` gives up to nine below the end.
const NAMED_MAX: usize = 9;

/// Returns [`Search::rungs`](super::Search::rungs) and the reduction factor.
pub(super) fn rungs_of(
    sweep: &SweepFile,
    strategy: SweepStrategy,
) -> Result<(Vec<f64>, usize), SweepError> {
    let halves = matches!(strategy, SweepStrategy::Asha | SweepStrategy::Hyperband);
    if let Some((key, expected)) = sweep.surplus_keys(strategy).next() {
        return Err(SweepError::setting(key, "is set".into(), expected));
    }
    let (reduction, least) =
        (sweep.reduction_factor.unwrap_or(3), sweep.min_resource.unwrap_or(0.1));
    if !(2..=100).contains(&reduction) {
        let found = format!("is {reduction}");
        return Err(SweepError::setting("reduction_factor", found, "2 to 100"));
    }
    if !FRACTIONS.contains(&least) {
        let expected = "a fraction of the run between 0.001 and 1";
        return Err(SweepError::setting("min_resource", format!("is {least}"), expected));
    }
    let rungs = match &sweep.rungs {
        Some(_) if sweep.min_resource.is_some() => {
            let expected = "either it or `rungs`";
            return Err(SweepError::setting("min_resource", "is set".into(), expected));
        }
        Some(named) => with_end(named)?,
        None if halves => fractions(least, reduction as usize),
        None if strategy == SweepStrategy::Pbt => {
            let count = (1.0 / least).round() as usize;
            (1..=count).map(|index| index as f64 / count as f64).collect()
        }
        None => vec![1.0],
    };
    Ok((rungs, reduction as usize))
}

/// Returns the rungs that a user has named, and the end of the run.
fn with_end(named: &[f64]) -> Result<Vec<f64>, SweepError> {
    let rungs = [named, &[1.0]].concat();
    let rises = rungs.is_sorted_by(|a, b| a < b);
    if (1..=NAMED_MAX).contains(&named.len()) && rises && FRACTIONS.contains(&rungs[0]) {
        return Ok(rungs);
    }
    let found = match named.len() {
        ..=NAMED_MAX => format!("is {named:?}"),
        count => format!("has {count} values"),
    };
    let expected = "one to nine rising fractions of the run, from 0.001 to less than 1";
    Err(SweepError::setting("rungs", found, expected))
}

#[cfg(test)]
mod tests {
    use fleetune_shared::recipe::RecipeKeys;

    use super::*;

    fn of(keys: &str) -> Result<(Vec<f64>, usize), String> {
        let text = format!("sweep: {{{keys}, parameters: {{r: [4, 8]}}}}");
        let sweep = RecipeKeys::read(&text).unwrap().sweep.unwrap();
        rungs_of(&sweep, sweep.strategy.unwrap_or(SweepStrategy::Asha)).map_err(|it| it.to_string())
    }

    #[test]
    fn named_rungs_replace_the_powers_of_the_reduction_factor() {
        assert_eq!(of("reduction_factor: 5"), Ok((vec![0.2, 1.0], 5)));
        assert_eq!(of("reduction_factor: 5, rungs: [0.333]"), Ok((vec![0.333, 1.0], 5)));
        for keys in [
            "rungs: []",
            "rungs: [0]",
            "rungs: [0.5, 1]",
            "rungs: [0.5, 0.5]",
            "rungs: [0.5, 0.2]",
            "rungs: [30]",
            "rungs: [0.5], strategy: random",
            "rungs: [0.5], strategy: hyperband",
            "rungs: [0.5], min_resource: 0.1",
        ] {
            assert!(of(keys).unwrap_err().contains("rungs`"), "{keys}");
        }
    }
}
