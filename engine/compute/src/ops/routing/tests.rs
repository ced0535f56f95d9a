use super::*;

const PLAIN: RoutingRule = RoutingRule {
    experts: 8,
    chosen: 3,
    scores: RouterScores::Softmax,
    groups: (1, 1),
    normalise: None,
    factor: 1.0,
};
const NORMALISED: RoutingRule = RoutingRule { normalise: Some(0.0), ..PLAIN };
const SIGMOID: RoutingRule = RoutingRule { scores: RouterScores::Sigmoid, factor: 2.5, ..PLAIN };
const GROUPED: RoutingRule = RoutingRule { groups: (4, 2), normalise: Some(1e-20), ..SIGMOID };
const RULES: [RoutingRule; 6] = [
    PLAIN,
    NORMALISED,
    RoutingRule { normalise: Some(0.3), factor: 0.7, ..PLAIN },
    SIGMOID,
    RoutingRule { normalise: Some(1e-6), ..SIGMOID },
    GROUPED,
];

fn waves(count: usize, phase: f32) -> Vec<f32> {
    (0..count).map(|i| 2.0 * ((i * i) as f32 * 0.37 + phase).sin()).collect()
}

/// Returns the experts of a single token.
fn experts(routing: &Routing) -> Vec<usize> {
    (0..routing.groups.len()).filter(|expert| !routing.groups[*expert].is_empty()).collect()
}

fn assert_close(found: &[f32], expected: &[f32]) {
    assert_eq!(found.len(), expected.len());
    let close = found.iter().zip(expected).all(|(a, b)| (a - b).abs() < 1e-6);
    assert!(close, "{found:?}, expected {expected:?}");
}

#[test]
fn rows_are_sorted_by_expert_and_then_by_token() {
    let rule = RoutingRule { experts: 4, chosen: 2, ..PLAIN };
    let shares = [0.1, 0.2, 0.3, 0.4, 0.5, 0.1, 0.15, 0.25, 0.3, 0.05, 0.6, 0.05];
    let logits = shares.map(f32::ln);
    let routing = Routing::new(&rule, &logits, None);
    assert_eq!(routing.groups, [0..2, 2..2, 2..4, 4..6]);
    assert_eq!(routing.tokens, [1, 2, 0, 2, 0, 1]);
    assert_eq!(routing.rows, [2, 4, 0, 5, 1, 3]);
    assert_eq!(routing.dims(), [3, 2]);
    assert_close(&routing.weights, &[0.5, 0.3, 0.3, 0.6, 0.4, 0.25]);
    let sums: Vec<f32> = Routing::probability_sums(&logits, 4).iter().map(|x| *x as f32).collect();
    assert_close(&sums, &[0.9, 0.35, 1.05, 0.7]);
    assert_eq!(Routing::new(&rule, &[], None).dims(), [0, 0]);
}

#[test]
fn a_normalised_softmax_is_a_softmax_over_the_chosen_logits() {
    let logits = [-300.0, 0.0, -400.0, -500.0, 3f32.ln(), -200.0, -250.0, -900.0];
    let routing = Routing::new(&NORMALISED, &logits, None);
    assert_eq!(experts(&routing), [1, 4, 5]);
    assert_close(&routing.weights, &[0.25, 0.75, 0.0]);
}

#[test]
fn bias_and_groups_change_the_choice_and_not_the_weights() {
    let scores = [0.9, 0.1, 0.6, 0.5, 0.2, 0.3, 0.7, 0.35];
    let logits = scores.map(|score: f32| (score / (1.0 - score)).ln());
    assert_eq!(experts(&Routing::new(&SIGMOID, &logits, None)), [0, 2, 6]);
    // The best expert is in the third best group.
    assert_eq!(experts(&Routing::new(&GROUPED, &logits, None)), [2, 3, 6]);
    let bias = [0.0, 0.0, 0.0, 0.0, 0.8, 0.0, 0.0, 0.0];
    let routing = Routing::new(&GROUPED, &logits, Some(&bias));
    assert_eq!(experts(&routing), [2, 3, 4]);
    assert_close(&routing.weights, &[0.6, 0.5, 0.2].map(|score| score / 1.3 * 2.5));
}

#[test]
fn equal_and_non_finite_logits_give_different_experts() {
    for rule in RULES {
        assert_eq!(experts(&Routing::new(&rule, &[0.5; 8], None)), [0, 1, 2]);
        for odd in [f32::NAN, f32::INFINITY, f32::NEG_INFINITY] {
            for count in [1, 8] {
                let mut logits = waves(8, 0.0);
                logits[..count].fill(odd);
                let routing = Routing::new(&rule, &logits, None);
                assert_eq!(experts(&routing).len(), 3);
                assert!(routing.weights.iter().all(|weight| !weight.is_finite()));
            }
        }
    }
}

#[test]
fn the_gradient_equals_finite_differences() {
    const STEP: f32 = 4e-3;
    let (logits, dweights, shares) = (waves(32, 0.4), waves(12, 1.0), waves(8, 2.0));
    let bias: Vec<f32> = waves(8, 3.0).iter().map(|bias| bias / 10.0).collect();
    for rule in RULES {
        for (bias, balance) in [(None, None), (Some(&bias[..]), Some(&shares[..]))] {
            let routing = Routing::new(&rule, &logits, bias);
            let loss = |at: usize, step: f32| {
                let mut logits = logits.clone();
                logits[at] += step;
                let moved = Routing::new(&rule, &logits, bias);
                let sums = Routing::probability_sums(&logits, 8);
                let terms = moved.weights.iter().map(|w| f64::from(*w)).zip(&dweights);
                let terms = terms.chain(sums.into_iter().zip(balance.unwrap_or_default()));
                let loss: f64 = terms.map(|(x, factor)| x * f64::from(*factor)).sum();
                // The loss jumps where the choice changes.
                (moved.rows == routing.rows && moved.groups == routing.groups).then_some(loss)
            };
            let mut compared = 0;
            for (at, found) in
                routing.backward(&rule, &logits, &dweights, balance).iter().enumerate()
            {
                let Some((above, below)) = loss(at, STEP).zip(loss(at, -STEP)) else { continue };
                let expected = (above - below) / f64::from(2.0 * STEP);
                assert!(
                    (f64::from(*found) - expected).abs() < 2e-4,
                    "{rule:?}: {found} {expected}"
                );
                compared += 1;
            }
            assert!(compared >= 26, "{rule:?}: {compared}");
        }
    }
}
