//! An answer that has ended.

use fleetune_data::Reply;
use fleetune_data::tokens::Tokens;
use fleetune_model::decode::driver::Decoded;
use fleetune_model::generate::Response;

/// Tokens and reply of all turns of an answer.
pub(crate) struct Completion {
    /// Prompt with the observation of an environment.
    pub(crate) prompt: Tokens,
    /// Tokens with the results of tools. Only sampled tokens have log-probabilities and entropies.
    pub(crate) decoded: Decoded,
    /// Last turn, with the episode in a run with tools.
    pub(crate) reply: Reply,
    /// Tokens that the decoder has computed for all turns of an episode; 0 without tools.
    pub(crate) computed: usize,
}

impl Completion {
    /// Returns the response, and its probability if the request has asked for that.
    pub(crate) fn into_response(self) -> (Response, Option<f64>) {
        let (probability, Decoded { ids, end, .. }) = (self.decoded.probability(), self.decoded);
        (Response::new(self.prompt.into_holder(), ids, end, self.reply), probability)
    }
}
