//! Division of a step's rows among GPUs of unequal speed. A training with `use_idle_gpus` deals by measured
//! times, and a prediction by assumed ones.

/// Least share of the lead's own time that workers must save.
pub const SAVING_MIN: f64 = 0.05;

/// Expected times of one GPU in a round, in seconds.
#[derive(Clone, Copy, Debug)]
pub struct Speed {
    /// Time of the passes for a token.
    pub per_token: f64,
    /// Time for which the lead waits beside the passes: for the weights to arrive, and the sum to return.
    pub transfers: f64,
}

/// A division of pieces.
#[derive(Debug, PartialEq)]
pub struct Deal {
    /// For each piece, the index of its worker; `None` for the lead.
    pub owners: Vec<Option<usize>>,
    /// Expected time until all have ended, in seconds.
    pub seconds: f64,
}

/// Gives each piece, the largest first, to the GPU that would end it first. `tokens` are their sizes.
/// Returns `None` unless that saves time, if the lead also needs `overhead` seconds for the exchange.
#[must_use]
pub fn deal(
    tokens: &[usize],
    lead_per_token: f64,
    workers: &[Speed],
    overhead: f64,
) -> Option<Deal> {
    let lead = Speed { per_token: lead_per_token, transfers: 0.0 };
    let speeds = Vec::from_iter(std::iter::once(lead).chain(workers.iter().copied()));
    let mut ends = Vec::from_iter(speeds.iter().map(|it| it.transfers));
    let mut order = Vec::from_iter(0..tokens.len());
    order.sort_by_key(|at| std::cmp::Reverse(tokens[*at]));
    let (mut owners, mut last) = (vec![None; tokens.len()], 0.0_f64);
    for at in order {
        let end_on = |gpu: usize| ends[gpu] + tokens[at] as f64 * speeds[gpu].per_token;
        let gpu = (0..speeds.len()).min_by(|a, b| end_on(*a).total_cmp(&end_on(*b)))?;
        ends[gpu] = end_on(gpu);
        (owners[at], last) = (gpu.checked_sub(1), last.max(ends[gpu]));
    }
    let alone = tokens.iter().sum::<usize>() as f64 * lead_per_token;
    let seconds = last + overhead;
    (seconds < (1.0 - SAVING_MIN) * alone).then_some(Deal { owners, seconds })
}

/// Predicted effect of workers on a step.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Division {
    /// GPUs that get rows, with that of the lead.
    pub gpus: usize,
    /// Time of the lead alone, over that with them.
    pub speedup: f64,
}

/// Seconds that the adapter of a step needs.
#[derive(Clone, Copy, Debug)]
pub struct Exchange {
    /// To cross a link once.
    pub link: f64,
    /// To be turned from tensors into the bytes of a link, or back.
    pub conversion: f64,
}

/// Predicts a step whose pieces have these `tokens`. The GPUs need `per_token` seconds, and the first is the lead.
///
/// The weights and the sum each cross the links once. Both ends convert both, and the lead computes nothing meanwhile.
#[must_use]
pub fn predict(tokens: &[usize], per_token: &[f64], exchange: Exchange) -> Division {
    let with_workers = per_token.split_first().and_then(|(lead, workers)| {
        let transfers = 2.0 * (exchange.link + exchange.conversion);
        let workers = Vec::from_iter(workers.iter().map(|it| Speed { per_token: *it, transfers }));
        let Deal { owners, seconds } = deal(tokens, *lead, &workers, 2.0 * exchange.conversion)?;
        let gpus = 1 + (0..workers.len()).filter(|at| owners.contains(&Some(*at))).count();
        Some(Division { gpus, speedup: tokens.iter().sum::<usize>() as f64 * lead / seconds })
    });
    with_workers.unwrap_or(Division { gpus: 1, speedup: 1.0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the rows that the lead and each worker get of 16 equal ones, which take the lead 16 s.
    fn rows(workers: &[(f64, f64)]) -> Option<Vec<usize>> {
        let speeds = workers.iter().map(|&(per_token, transfers)| Speed { per_token, transfers });
        let owners = deal(&[1; 16], 1.0, &Vec::from_iter(speeds), 0.0)?.owners;
        let gpus = std::iter::once(None).chain((0..workers.len()).map(Some));
        Some(gpus.map(|gpu| owners.iter().filter(|it| **it == gpu).count()).collect())
    }

    #[test]
    fn rows_follow_the_speeds_of_cards_and_links() {
        assert_eq!(rows(&[(1.0, 0.0)]).unwrap(), [8, 8]);
        assert_eq!(rows(&[(2.0, 0.0)]).unwrap(), [11, 5]);
        assert_eq!(rows(&[(1.0, 2.0)]).unwrap(), [9, 7]);
        assert_eq!(rows(&[(0.5, 0.0), (1.0, 0.0)]).unwrap(), [4, 8, 4]);
    }

    #[test]
    fn a_gpu_that_saves_no_time_gets_no_row() {
        assert_eq!(rows(&[(1.0, 0.0), (9.0, 0.0), (1.0, 8.0)]).unwrap(), [8, 8, 0, 0]);
        assert_eq!(rows(&[(1.0, 15.0)]), None);
        assert_eq!(rows(&[]), None);
        let equal = [Speed { per_token: 1.0, transfers: 0.0 }];
        assert_eq!(deal(&[1; 16], 1.0, &equal, 7.5), None);
        assert_eq!(deal(&[16], 1.0, &equal, 0.0), None);
    }

    #[test]
    fn a_prediction_counts_both_transfers_and_all_conversions() {
        let on = |per_token: &[f64], link, conversion| {
            let Division { gpus, speedup } =
                predict(&[1; 16], per_token, Exchange { link, conversion });
            (gpus, 16.0 / speedup)
        };
        assert_eq!(on(&[1.0; 4], 0.0, 0.0), (4, 4.0));
        assert_eq!(on(&[1.0, 1.0, 20.0], 4.0, 0.0), (2, 12.0));
        assert_eq!(on(&[1.0, 1.0], 1.0, 1.0), (2, 12.0));
        assert_eq!(on(&[1.0; 5], 8.0, 0.0), (1, 16.0));
        assert_eq!(on(&[1.0], 0.0, 0.0), (1, 16.0));
    }

    #[test]
    fn rows_are_dealt_by_their_tokens() {
        let equal = [Speed { per_token: 1.0, transfers: 0.0 }];
        let dealt = deal(&[10, 10, 30, 10], 1.0, &equal, 0.0).unwrap();
        assert_eq!(dealt, Deal { owners: vec![Some(0), Some(0), None, Some(0)], seconds: 30.0 });
    }
}
