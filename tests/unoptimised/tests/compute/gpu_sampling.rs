//! Sampling on a GPU behind the stand-in driver, compared with the CPU's.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleetune_compute::gpu::Gpu;
use fleetune_compute::ops::sampling::{
    Allowed, Choice, Draw, Filters, Outcome, Penalties, Report, Samples, Task,
};
use fleetune_compute::ops::{Backend, Cuda, F32Cpu};
use fleetune_compute::selftest;
use fleetune_compute::tensor::{DType, Device, Tensor};
use fleetune_test_support::{in_child_process, stand_in_driver};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

const ALL: Allowed<'_> = Allowed::AllExcept(&[]);
/// More tiles than a block has threads.
const QWEN_VOCAB: usize = 151_936;

fn cuda() -> Cuda {
    Cuda::new(Arc::new(Gpu::open(0, Some(stand_in_driver())).unwrap()), DType::F32)
}

fn uniforms(count: usize, seed: u64) -> Vec<f64> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    (0..count).map(|_| (rng.next_u64() >> 11) as f64 / 2f64.powi(53)).collect()
}

/// Returns logits of both signs with a long upper tail, in multiples of `step`.
fn logits(vocab: usize, spread: f64, step: f64) -> Vec<f32> {
    let logit = |u: f64| ((-u.ln() * spread / step).round() * step - 2.0) as f32;
    uniforms(vocab, 1).into_iter().map(logit).collect()
}

fn warm(penalties: &Penalties) -> Draw<'_> {
    Draw { penalties, allowed: ALL, filters: Filters::new(0.8, None, None, None), uniform: 0.37 }
}

/// Runs each task on its own copy of `row`.
fn outcomes(ops: &dyn Backend, row: &[f32], asked: &[(Choice<'_>, Report)]) -> Vec<Outcome> {
    let logits = Tensor::from_vec(row.repeat(asked.len()), (asked.len(), row.len()), &Device::Cpu);
    let logits = logits.unwrap().to_device(&ops.device()).unwrap();
    let tasks =
        asked.iter().enumerate().map(|(row, &(choice, report))| Task { row, choice, report });
    Samples::read(vec![ops.decoding().sample(&logits, &Vec::from_iter(tasks)).unwrap()]).unwrap()
}

fn drawn(ops: &dyn Backend, row: &[f32], draw: Draw<'_>, uniforms: &[f64]) -> Vec<u32> {
    let asked =
        uniforms.iter().map(|&uniform| (Choice::Drawn(Draw { uniform, ..draw }), Report::Id));
    let id = |outcome| match outcome {
        Outcome::Chosen(token) => token.id,
        other => panic!("{other:?}"),
    };
    outcomes(ops, row, &Vec::from_iter(asked)).into_iter().map(id).collect()
}

fn ranked(row: &[f32]) -> Vec<u32> {
    let mut ids = Vec::from_iter(0..row.len() as u32);
    ids.sort_by(|a, b| row[*b as usize].total_cmp(&row[*a as usize]));
    ids
}

/// Returns penalties that change the most likely tokens.
fn penalties(row: &[f32]) -> Penalties {
    let best = Vec::from_iter(ranked(row).into_iter().cycle().take(12));
    let bias = [(best[9], 1.0), (best[1], -0.5), (best[9], 0.5)];
    let mut penalties = Penalties::new(&bias, [1.2, 0.3, -0.2], &best[..3]);
    [0, 4, 4, 4, 11].into_iter().for_each(|rank| penalties.push(best[rank]));
    penalties
}

#[track_caller]
fn assert_as_on_the_cpu(gpu: &Cuda, row: &[f32], asked: &[(Choice<'_>, Report)]) {
    let (found, expected) = (outcomes(gpu, row, asked), outcomes(&F32Cpu, row, asked));
    assert_eq!(found.len(), expected.len());
    for (at, pair) in found.iter().zip(&expected).enumerate() {
        let (Outcome::Chosen(a), Outcome::Chosen(b)) = pair else {
            assert_eq!(pair.0, pair.1, "task {at}");
            continue;
        };
        let [(ids, nats), expected] = [a, b].map(|token| -> (Vec<_>, Vec<_>) {
            let own = token.logprob.into_iter().chain(token.entropy).map(|it| (token.id, it));
            own.chain(token.top.iter().copied()).unzip()
        });
        assert_eq!((a.id, ids), (b.id, expected.0), "task {at} of {} logits", row.len());
        let near = |(a, b): (&f32, f32)| *a == b || (a - b).abs() <= 2e-6 * (1.0 + b.abs());
        assert!(nats.iter().zip(expected.1).all(near), "task {at}: {pair:?}");
    }
}

/// Pearson's test, against probabilities that evenly spaced draws of the CPU measure.
#[test]
#[ignore = "needs a C++ compiler"]
fn every_mode_has_the_distribution_of_the_cpu() {
    const DRAWS: usize = 600;
    const GRID: usize = 10 * DRAWS;
    let (gpu, row) = (cuda(), logits(600, 0.8, 1.0 / 64.0));
    let (none, some, best) = (Penalties::default(), penalties(&row), ranked(&row));
    let grid = Vec::from_iter((0..GRID).map(|at| (at as f64 + 0.5) / GRID as f64));
    let mask = Allowed::Bits(&[0xdb6d_b6db; 18]);
    for (seed, (penalties, allowed, filters)) in (2..).zip([
        (&none, ALL, Filters::new(1.0, None, None, None)),
        (&some, Allowed::AllExcept(&best[..2]), Filters::new(0.5, None, None, None)),
        (&none, ALL, Filters::new(2.0, Some(12), None, None)),
        (&none, ALL, Filters::new(1.0, None, Some(0.3), None)),
        (&none, ALL, Filters::new(1.3, None, None, Some(0.15))),
        (&some, mask, Filters::new(0.9, Some(20), Some(0.8), Some(0.05))),
    ]) {
        let draw = Draw { penalties, allowed, filters, uniform: 0.0 };
        let found = drawn(&gpu, &row, draw, &uniforms(DRAWS, seed));
        let expected = drawn(&F32Cpu, &row, draw, &grid);
        if (filters.top_k, filters.top_p, filters.min_p) != (None, None, None) {
            assert_eq!(BTreeSet::from_iter(&found), BTreeSet::from_iter(&expected), "{filters:?}");
        }
        let mut counts = BTreeMap::<u32, [f64; 2]>::new();
        found.iter().for_each(|id| counts.entry(*id).or_default()[0] += 1.0);
        expected
            .iter()
            .for_each(|id| counts.entry(*id).or_default()[1] += DRAWS as f64 / GRID as f64);
        // Rare tokens share a class with the next likelier ones.
        let (mut class, mut squares, mut freedom) = ([0.0; 2], 0.0, -1.0f64);
        for count in best.iter().rev().filter_map(|id| counts.get(id)) {
            class = [class[0] + count[0], class[1] + count[1]];
            if class[1] >= 15.0 {
                squares += (class[0] - class[1]).powi(2) / class[1];
                (class, freedom) = ([0.0; 2], freedom + 1.0);
            }
        }
        eprintln!("{filters:?}: χ² {squares:.1} with {freedom} degrees of freedom");
        assert!(freedom >= 3.0 && squares < freedom + 4.0 * (2.0 * freedom).sqrt(), "{filters:?}");
    }
}

/// The GPU first draws from the `top_k` tokens in the order of ids, and returns that token if it
/// is kept. With `top_p`, the CPU's highest random number gives the last token that it keeps.
#[test]
#[ignore = "needs a C++ compiler"]
fn filters_end_at_the_same_token_of_a_real_vocabulary() {
    let (gpu, none) = (cuda(), Penalties::default());
    for row in [logits(QWEN_VOCAB, 1.0, 1e-6), logits(QWEN_VOCAB, 0.7, 0.5), vec![-1.0; 4096]] {
        let best = ranked(&row);
        for (top_k, top_p, min_p) in [
            (None, 0.5, None),
            (None, 1e-9, None),
            (None, 1.0, Some(0.01)),
            (Some(1), 1.0, None),
            (Some(50), 1.0, None),
            (Some(20), 0.8, None),
            (Some(3000), 0.9, None),
        ] {
            let draw =
                Draw { filters: Filters::new(1.0, top_k, Some(top_p), min_p), ..warm(&none) };
            let last = drawn(&F32Cpu, &row, draw, &[1.0 - 1e-12])[0];
            let kept = &best[..=best.iter().position(|id| *id == last).unwrap()];
            let pool = &best[..top_k.unwrap_or(row.len())];
            let below = |end: u32| -> f64 {
                pool.iter()
                    .filter(|id| **id < end)
                    .map(|id| f64::from(row[*id as usize]).exp())
                    .sum()
            };
            let aim = |id: u32| below(id).midpoint(below(id + 1)) / below(u32::MAX);
            let refused = best.get(kept.len()).copied().unwrap_or(last);
            let found = drawn(&gpu, &row, draw, &[aim(last), aim(refused)]);
            assert!(found[0] == last && kept.contains(&found[1]), "{:?}", draw.filters);
        }
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn reports_and_unfiltered_draws_equal_the_cpus() {
    let (gpu, none) = (cuda(), Penalties::default());
    for vocab in [1, 33, 512, 513, 4099, QWEN_VOCAB] {
        let row = logits(vocab, 1.5, 0.5);
        let (some, best) = (penalties(&row), ranked(&row)[0]);
        let (banned, mask) = ([best, 0, best, 0, u32::MAX], [0xf0f0_ff01; 100]);
        let policy = Report::Policy { temperature: 0.8 };
        let mut asked = vec![(Choice::Given(vocab as u32 - 1), Report::Alternatives(100))];
        for (penalties, allowed, report) in [
            (&none, ALL, policy),
            (&none, ALL, Report::Alternatives(0)),
            (&some, ALL, policy),
            (&some, Allowed::AllExcept(&banned), Report::Id),
            (&some, Allowed::Bits(&mask), Report::Alternatives(5)),
            (&none, Allowed::Bits(&[0]), policy),
        ] {
            let draw = Draw { allowed, ..warm(penalties) };
            let greedy = Draw { filters: Filters::default(), ..draw };
            asked.extend([draw, greedy].map(|draw| (Choice::Drawn(draw), report)));
        }
        assert_as_on_the_cpu(&gpu, &row, &asked);
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn extreme_logits_and_settings_behave_as_on_the_cpu() {
    let (gpu, none) = (cuda(), Penalties::default());
    let few = Draw { allowed: Allowed::Bits(&[0, 0b1_0110]), ..warm(&none) };
    let draws = [
        Draw { filters: Filters::default(), ..warm(&none) },
        Draw { filters: Filters::new(1e-7, None, None, None), ..warm(&none) },
        Draw { filters: Filters::new(100.0, Some(usize::MAX), None, Some(0.0)), ..warm(&none) },
        Draw { filters: Filters::new(1.0, Some(20), Some(1.0), None), ..few },
        Draw { uniform: 0.0, ..few },
        Draw { uniform: 1f64.next_down(), ..few },
    ];
    let choices = draws.map(Choice::Drawn).into_iter().chain([Choice::Given(776)]);
    let asked = Vec::from_iter(choices.map(|it| (it, Report::Policy { temperature: 1.0 })));
    for odd in [f32::NAN, f32::INFINITY, f32::NEG_INFINITY, f32::MAX, f32::MIN, -0.0, 1e-40] {
        for at in [0, 776] {
            let mut row = [0.0; 777];
            row[at] = odd;
            assert_as_on_the_cpu(&gpu, &row, &asked);
        }
    }
}

/// The penalties of the batch need more scratch memory than one launch gets.
#[test]
#[ignore = "needs a C++ compiler"]
fn an_outcome_does_not_depend_on_its_batch() {
    let (gpu, row) = (cuda(), logits(60_000, 1.0, 1e-6));
    let all = [Penalties::default(), Penalties::new(&[], [1.1, 0.0, 0.0], &ranked(&row))];
    let asked = Vec::from_iter(uniforms(26, 3).into_iter().enumerate().map(|(at, uniform)| {
        let filters = Filters::new(1.0, (at % 5 == 0).then_some(40), Some(0.6), None);
        (
            Choice::Drawn(Draw { filters, uniform, ..warm(&all[at % 2]) }),
            Report::Alternatives(at % 3),
        )
    }));
    let alone = Vec::from_iter(asked.chunks(1).flat_map(|one| outcomes(&gpu, &row, one)));
    gpu.gpu().account(true);
    assert_eq!(outcomes(&gpu, &row, &asked), alone);
    assert_eq!(gpu.gpu().account(false).unwrap().kernels["draw_tokens"].launches, 3);
}

/// The penalties take 5 MB, as do the masks of 256 grammars.
#[test]
#[ignore = "needs a C++ compiler"]
fn large_tables_are_uploaded_without_a_wait() {
    let (gpu, prompt) = (cuda(), Vec::from_iter(0..60_000));
    let penalties = Penalties::new(&[], [1.1, 0.0, 0.0], &prompt);
    let task = |row| Task { row, choice: Choice::Drawn(warm(&penalties)), report: Report::Id };
    let tasks = Vec::from_iter((0..7).map(task));
    let logits = Tensor::zeros((tasks.len(), prompt.len()), DType::F32, &gpu.device()).unwrap();
    gpu.gpu().account(true);
    let samples = gpu.decoding().sample(&logits, &tasks).unwrap();
    assert_eq!(gpu.gpu().account(false).unwrap().waits(), 0);
    assert_eq!(Samples::read(vec![samples]).unwrap().len(), tasks.len());
}

#[test]
#[ignore = "needs a C++ compiler"]
fn tasks_outside_the_logits_are_refused() {
    let beyond = Penalties::new(&[(3, 1.0)], [1.0, 0.0, 0.0], &[]);
    let given = |row, id| Task { row, choice: Choice::Given(id), report: Report::Id };
    let biased = Task { choice: Choice::Drawn(warm(&beyond)), ..given(1, 0) };
    for ops in [&cuda() as &dyn Backend, &F32Cpu] {
        let logits = Tensor::zeros((2, 3), DType::F32, &ops.device()).unwrap();
        for second in [given(0, 0), given(2, 0), given(1, 3), biased] {
            let error = ops.decoding().sample(&logits, &[given(0, 0), second]).unwrap_err();
            assert!(error.to_string().contains("a row in 1..2, a token below 3"), "{error}");
        }
        assert_eq!(Samples::read(vec![ops.decoding().sample(&logits, &[]).unwrap()]).unwrap(), []);
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn the_cpu_samples_if_a_kernel_fails_its_check() {
    in_child_process(&["FLEETUNE_STAND_IN_BROKEN=draw_tokens"], || {
        let (gpu, none) = (cuda(), Penalties::default());
        selftest::screen(&gpu).unwrap();
        assert!(gpu.gpu().bans().keys().eq(["describe_logits", "draw_tokens", "summarize_logits"]));
        let asked = [(Choice::Drawn(warm(&none)), Report::Alternatives(2))];
        assert_as_on_the_cpu(&gpu, &logits(99, 1.0, 0.1), &asked);
    });
}
