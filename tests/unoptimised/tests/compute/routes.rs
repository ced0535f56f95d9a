//! The choice of experts on a GPU, behind the stand-in driver, compared with that on the CPU.

use fleetune_basics::{RouterScores, RoutingRule};
use fleetune_compute::ops::{Backend, F32Cpu, Router, Routes};
use fleetune_compute::quant::Weight;
use fleetune_compute::tensor::{DType, Device, Tensor};

use crate::experts::{gpus, random};
use crate::tensors::{assert_near, elements, on};

const PLAIN: RoutingRule = RoutingRule {
    experts: 8,
    chosen: 3,
    scores: RouterScores::Softmax,
    groups: (1, 1),
    normalise: None,
    factor: 1.0,
};
const SIGMOID: RoutingRule = RoutingRule { scores: RouterScores::Sigmoid, factor: 2.5, ..PLAIN };
const RULES: [RoutingRule; 4] = [
    PLAIN,
    RoutingRule { normalise: Some(0.3), factor: 0.7, groups: (8, 4), ..PLAIN },
    SIGMOID,
    RoutingRule { normalise: Some(1e-20), groups: (4, 2), ..SIGMOID },
];

fn tensor(numbers: impl IntoIterator<Item = f32>, width: usize) -> Tensor {
    let numbers = Vec::from_iter(numbers);
    Tensor::from_slice(&numbers, (numbers.len() / width, width), &Device::Cpu).unwrap()
}

/// Returns a bias, scales and a gradient of the probabilities.
fn vectors(ops: &dyn Backend, rule: RoutingRule, exist: bool) -> [Option<Tensor>; 3] {
    let vector = |seed| on(ops, &random([rule.experts, 1], seed).flatten_all().unwrap());
    [77, 888, 9999].map(|seed| exist.then(|| vector(seed)))
}

/// Returns the token and the expert of each routed row, as moves and products see them.
fn choice(ops: &dyn Backend, routes: &Routes, logits: &Tensor) -> [Vec<f32>; 2] {
    let count = |axis| on(ops, &tensor((0..logits.dims()[axis]).map(|i| i as f32), 1));
    let tokens = routes.dispatch(ops, &count(0), DType::F32).unwrap();
    let ones = (tokens.zeros_like().unwrap() + 1.0).unwrap();
    [tokens, routes.decode(ops, &ones, &Weight::F32(count(1)), None).unwrap()].map(|t| elements(&t))
}

fn load(routes: &Routes, logits: &Tensor) -> Tensor {
    let load = Tensor::zeros((logits.dims()[1], 2), DType::F64, &logits.device()).unwrap();
    routes.add_load(logits, &load).unwrap();
    load.to_device(&Device::Cpu).unwrap()
}

fn compare(gpu: &dyn Backend, rule: RoutingRule, logits: &Tensor, has_vectors: bool) {
    let [found, expected] = [gpu, &F32Cpu].map(|ops| {
        let ([bias, scales, balance], logits) = (vectors(ops, rule, has_vectors), on(ops, logits));
        let router = Router::new(rule, bias.as_ref(), scales.as_ref());
        let (routes, weights) = Routes::new(ops, router, &logits).unwrap();
        let dy = on(ops, &random([weights.dims()[0], 1], 5));
        let (dlogits, dscales) = routes.backward(router, &logits, &dy, balance.as_ref()).unwrap();
        let sums = [dlogits, load(&routes, &logits), routes.combine(ops, &dy).unwrap()];
        let sums = Vec::from_iter(sums.into_iter().chain(dscales));
        ((choice(ops, &routes, &logits), elements(&weights), sums.len()), sums)
    });
    let what = format!("{rule:?} of {:?}, vectors: {has_vectors}", logits.dims());
    assert_eq!(found.0, expected.0, "{what}");
    found.1.iter().zip(&expected.1).for_each(|(a, b)| assert_near(a, b, 1e-6, &what));
}

#[test]
#[ignore = "needs a C++ compiler"]
fn every_rule_chooses_and_weighs_as_on_the_cpu() {
    let [gpu, _] = &gpus();
    let wide = [
        RoutingRule { experts: 128, chosen: 8, normalise: Some(0.0), ..PLAIN },
        RoutingRule { experts: 105, chosen: 34, groups: (35, 20), ..SIGMOID },
        RoutingRule { chosen: 8, ..PLAIN },
        RoutingRule { experts: 1, chosen: 1, ..SIGMOID },
    ];
    for rule in RULES.into_iter().chain(wide) {
        let smooth = elements(&random([7, rule.experts], 1));
        // Ties, with both zeros, and scores that round to 0 or 1.
        let ties = smooth.iter().map(|x| x.round());
        let all = ties.chain(smooth.iter().map(|x| 4.0 * x)).chain(smooth.iter().map(|x| 99.0 * x));
        let logits = tensor(all, rule.experts);
        compare(gpu, rule, &logits, false);
        compare(gpu, rule, &logits.to_dtype(DType::BF16).unwrap(), true);
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn the_tables_hold_even_and_lopsided_choices_of_any_number_of_tokens() {
    let [gpu, _] = &gpus();
    for tokens in [1, 2, 3, 64, 65, 300] {
        compare(gpu, PLAIN, &random([tokens, 8], 2), false);
        compare(gpu, PLAIN, &tensor((0..8 * tokens).map(|i| (i % 8 % 7) as f32), 8), false);
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn logits_that_are_not_finite_give_different_experts_and_no_finite_weight() {
    let [gpu, _] = &gpus();
    for (rule, count) in RULES.into_iter().flat_map(|rule| [(rule, 1), (rule, 8)]) {
        for odd in [f32::NAN, f32::INFINITY, f32::NEG_INFINITY] {
            let logits = on(gpu, &tensor((0..8).map(|i| if i < count { odd } else { 0.5 }), 8));
            let (routes, y) = Routes::new(gpu, Router::new(rule, None, None), &logits).unwrap();
            assert!(choice(gpu, &routes, &logits)[1].is_sorted_by(|a, b| a < b), "{rule:?}");
            assert!(elements(&y).iter().all(|weight| !weight.is_finite()));
        }
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn the_gradients_equal_finite_differences() {
    const STEP: f64 = 4e-3;
    let [gpu, _] = &gpus();
    let dot = |a: &Tensor, b: &Tensor| elements(&(a * b).unwrap()).iter().sum::<f32>();
    let logits = on(gpu, &tensor((0..16).map(|i| 2.0 * ((i * i) as f32 * 0.37).sin()), 8));
    let (dy, along) = (on(gpu, &random([6, 1], 3)), on(gpu, &random([2, 8], 4)));
    for rule in RULES {
        let [bias, scales, balance] = vectors(gpu, rule, true).map(Option::unwrap);
        // The logits move along `along`, and the scales along the bias.
        let loss = |step: f64| {
            let moved = |x: &Tensor, along: &Tensor| (x + (along * step).unwrap()).unwrap();
            let (logits, scales) = (moved(&logits, &along), moved(&scales, &bias));
            let router = Router::new(rule, Some(&bias), Some(&scales));
            let (routes, y) = Routes::new(gpu, router, &logits).unwrap();
            let sums = elements(&load(&routes, &logits)).into_iter().skip(1).step_by(2);
            dot(&y, &dy) + sums.zip(elements(&balance)).map(|(a, b)| a * b).sum::<f32>()
        };
        let router = Router::new(rule, Some(&bias), Some(&scales));
        let (routes, _) = Routes::new(gpu, router, &logits).unwrap();
        let (dlogits, dscales) = routes.backward(router, &logits, &dy, Some(&balance)).unwrap();
        let found = dot(&dlogits, &along) + dot(&dscales.unwrap(), &bias);
        let expected = (loss(STEP) - loss(-STEP)) / (2.0 * STEP) as f32;
        assert!((found - expected).abs() < 2e-4, "{rule:?}: {found} {expected}");
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn one_launch_adds_the_terms_of_64_adapters() {
    let ([gpu, _], rule) = (&gpus(), RoutingRule { chosen: 2, ..PLAIN });
    // Tokens 0, 3 and 69 have no adapter.
    let tokens: Vec<_> = std::iter::once(1..3).chain((4..69).map(|at| at..at + 1)).collect();
    gpu.gpu().account(true);
    let [found, expected] = [gpu as &dyn Backend, &F32Cpu].map(|ops| {
        let [logits, x, y] = [[70, 8], [140, 37], [140, 259]].map(|dims| on(ops, &random(dims, 1)));
        let (routes, _) = Routes::new(ops, Router::new(rule, None, None), &logits).unwrap();
        let pair = |r| [[8 * r, 37], [8 * 259, r]].map(|it| Weight::F32(on(ops, &random(it, 2))));
        let pairs = [19, 1, 4].map(pair);
        let adapters: Vec<_> = tokens.iter().zip(pairs.iter().cycle()).collect();
        routes.add_adapters(ops, &y, &x, &adapters).unwrap();
        assert!(routes.add_adapters(ops, &x, &y, &adapters).is_err());
        y
    });
    assert_eq!(gpu.gpu().account(false).unwrap().kernels["routed_adapters"].launches, 2);
    assert_near(&found, &expected, 1e-5, "adapters");
}

#[test]
#[ignore = "needs a C++ compiler"]
fn other_shapes_and_impossible_rules_are_refused() {
    let [gpu, _] = &gpus();
    for ops in [gpu as &dyn Backend, &F32Cpu] {
        let [logits, other] = [[2, 8], [3, 7]].map(|dims| on(ops, &random(dims, 1)));
        let route = |rule, bias, logits| Routes::new(ops, Router::new(rule, bias, None), logits);
        assert!(
            route(PLAIN, None, &other).is_err() && route(PLAIN, Some(&other), &logits).is_err()
        );
        assert!(route(RoutingRule { groups: (4, 1), ..PLAIN }, None, &logits).is_err());
        let (routes, _) = route(PLAIN, None, &logits).unwrap();
        assert!(routes.backward(Router::new(PLAIN, None, None), &logits, &other, None).is_err());
        assert!(routes.add_load(&logits, &other).is_err() && routes.combine(ops, &other).is_err());
        assert!(routes.dispatch(ops, &other, DType::F32).is_err());
    }
    let router = Router::new(RoutingRule { experts: 4097, ..PLAIN }, None, None);
    let error = Routes::new(gpu, router, &on(gpu, &random([1, 4097], 1))).unwrap_err();
    assert!(error.to_string().contains("at most 4096"), "{error}");
}
