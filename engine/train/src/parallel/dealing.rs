//! Division of a round's rows among GPUs of unequal speed.

/// Least share of the lead's own time that workers must save.
const SAVING_MIN: f64 = 0.05;
/// Steps with workers after which the lead times one alone again.
const DIVIDED_STEPS_MAX: u32 = 100;

/// Expected times of one GPU in a round, in seconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Speed {
    pub(super) per_token: f64,
    /// Time for which the lead waits beside the passes: for the weights to arrive, and the sum to return.
    pub(super) transfers: f64,
}

/// A division of pieces.
#[derive(Debug, PartialEq)]
pub(super) struct Deal {
    /// For each piece, the index of its worker; `None` for the lead.
    pub(super) owners: Vec<Option<usize>>,
    /// Expected time until all have ended, in seconds.
    pub(super) seconds: f64,
}

/// Gives each piece, the largest first, to the GPU that would end it first. `tokens` are their sizes.
/// Returns `None` unless that saves time, if the lead also needs `overhead` seconds for the exchange.
pub(super) fn deal(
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

/// Mean of measurements in which the latest count most.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Average(Option<f64>);

impl Average {
    pub(super) fn add(&mut self, value: f64) {
        self.0 = Some(self.0.map_or(value, |mean| mean.midpoint(value)));
    }

    pub(super) fn get(self) -> Option<f64> {
        self.0
    }
}

/// The lead's pace in steps that it computes alone. That on its share would not do: if a pass takes a second
/// whatever its rows, half of the rows take a second too, and a step of 1.5 s would seem to gain.
#[derive(Debug, Default)]
pub(super) struct Baseline {
    per_token: Average,
    steps: u32,
    divided_since: u32,
    /// Whether the last step had workers and saved no time.
    is_in_doubt: bool,
}

impl Baseline {
    /// Returns whether the lead is to compute the next step alone. The first one includes the warm-up.
    pub(super) fn is_due(&self) -> bool {
        self.steps < 2 || self.is_in_doubt || self.divided_since >= DIVIDED_STEPS_MAX
    }

    pub(super) fn count_alone(&mut self, per_token: f64) {
        if self.steps == 1 {
            self.per_token = Average::default();
        }
        self.per_token.add(per_token);
        (self.steps, self.divided_since, self.is_in_doubt) =
            (self.steps.saturating_add(1), 0, false);
    }

    /// Notes a step with workers. Returns how many times as fast it was, and whether that is a gain.
    pub(super) fn count_divided(&mut self, per_token: f64) -> (f64, bool) {
        let speedup = self.per_token.get().map_or(1.0, |alone| alone / per_token);
        self.divided_since += 1;
        self.is_in_doubt = speedup * (1.0 - SAVING_MIN) <= 1.0;
        (speedup, !self.is_in_doubt)
    }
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
    fn a_gain_is_measured_against_warm_steps_of_the_lead_alone() {
        let mut baseline = Baseline::default();
        for seconds in [9.0, 1.0] {
            assert!(baseline.is_due());
            baseline.count_alone(seconds);
        }
        assert_eq!((baseline.count_divided(0.5), baseline.is_due()), ((2.0, true), false));
        assert_eq!((baseline.count_divided(1.25), baseline.is_due()), ((0.8, false), true));
        baseline.count_alone(1.0);
        let steps =
            std::iter::from_fn(|| (!baseline.is_due()).then(|| baseline.count_divided(0.5)));
        assert_eq!(steps.count(), 100);
    }

    #[test]
    fn rows_are_dealt_by_their_tokens() {
        let equal = [Speed { per_token: 1.0, transfers: 0.0 }];
        let dealt = deal(&[10, 10, 30, 10], 1.0, &equal, 0.0).unwrap();
        assert_eq!(dealt, Deal { owners: vec![Some(0), Some(0), None, Some(0)], seconds: 30.0 });
    }
}
