//! Rule by which a mixture of experts chooses the experts of a token.

/// Function that turns a router's logits into scores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouterScores {
    /// Softmax over all experts. With normalised weights this equals a softmax over the chosen ones.
    Softmax,
    /// Sigmoid of each logit.
    Sigmoid,
}

/// Choice and weights of experts (arXiv 1701.06538). A token goes to the `chosen` experts with the
/// highest sum of score and stored bias, if there is one. Their weights are the scores alone.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RoutingRule {
    /// Number of experts.
    pub experts: usize,
    /// Experts per token.
    pub chosen: usize,
    /// Function of the logits.
    pub scores: RouterScores,
    /// `(groups, kept)`: consecutive experts form `groups` groups, and only the `kept` groups with the
    /// highest sum of their two best experts are open (arXiv 2412.19437). `(1, 1)` opens all.
    pub groups: (usize, usize),
    /// If set, the weights are divided by their sum plus this number.
    pub normalise: Option<f64>,
    /// Last factor on the weights.
    pub factor: f64,
}
