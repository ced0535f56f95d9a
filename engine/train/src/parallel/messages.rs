//! Packets between the trainers of one job.

use fleetune_compute::ops::int8::Products;
use fleetune_model::Model;
use fleetune_shared::{BlobHash, JobId};
use serde::{Deserialize, Serialize};

use crate::objective_runner::Logps;
use crate::passes::{Piece, Task, Totals};
use crate::setup::Setup;

/// What a worker must have in common with its lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Greeting {
    /// Hash of the rows, the base, its number format and the trained tensors.
    pub(crate) work: BlobHash,
    /// Whether the frozen layers multiply in INT8.
    pub(crate) uses_int8: bool,
}

impl Greeting {
    /// Describes a run. `fixed_pass_tokens` limits its passes if their division changes the result.
    pub(crate) fn of(
        setup: &Setup,
        model: &Model,
        products: Products,
        fixed_pass_tokens: Option<usize>,
    ) -> Self {
        let tensors = Vec::from_iter(model.trainables().map(|it| (&it.name, it.value.dims())));
        let inputs = (setup.data.hash(), setup.model_hash, &model.fingerprint);
        let passes = (setup.recipe.quantization, setup.recipe.batching, fixed_pass_tokens);
        let text = format!("{inputs:?} {passes:?} {tensors:?}");
        Self { work: hash(text.as_bytes()), uses_int8: products == Products::Int8 }
    }
}

/// The rows of one worker in a round.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Share {
    pub(super) worker: JobId,
    pub(super) pieces: Vec<Piece>,
    /// The reference log-probabilities that the lead has of these rows.
    pub(super) references: Vec<(usize, Logps)>,
}

/// Start of a round. Each worker takes the first share, and passes the others on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) round: u64,
    pub(super) task: Task,
    /// Whether a worker may arrange its rows in other passes.
    pub(super) regroups: bool,
    /// Hash of the weights to compute with.
    pub(super) weights: BlobHash,
    /// Whether those follow. Otherwise the workers have them from an earlier round.
    pub(super) sends_weights: bool,
    pub(super) shares: Vec<Share>,
}

/// What a worker has computed, apart from its gradient.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Outcome {
    pub(super) totals: Totals,
    pub(super) references: Vec<(usize, Logps)>,
    /// Time of its passes.
    pub(super) seconds: f64,
}

/// A packet without values. `round` lets the receiver drop what is late.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Message {
    /// From the lead. It ends all rounds up to this one, and asks for [`Self::Ready`].
    Hello { round: u64, greeting: Greeting },
    /// To the lead: the worker waits for orders.
    Ready { round: u64 },
    /// Along the chain, before the weights.
    Order(Order),
    /// To the lead, after the worker's passes.
    Done { round: u64, outcome: Outcome },
    /// Back along the chain, after the values of a sum.
    Sum {
        round: u64,
        hash: BlobHash,
        /// For each trained tensor, whether any pass gave it a gradient. The optimizer skips the others.
        has_gradient: Vec<bool>,
    },
    /// To the lead: the round cannot end, probably because of `worker`.
    Failed { round: u64, worker: JobId, why: String },
    /// From the lead: the worker is to give its GPU back.
    Dismiss { why: String },
}

/// Content of a packet.
#[derive(Debug)]
pub(super) enum Packet<'a> {
    Message(Message),
    /// The next bytes of the weights or of the sum of a round.
    Values {
        round: u64,
        bytes: &'a [u8],
    },
}

const MESSAGE: u8 = 0;
const VALUES: u8 = 1;

impl<'a> Packet<'a> {
    pub(super) fn encode(&self) -> Vec<u8> {
        match self {
            Self::Message(message) => {
                [&[MESSAGE], serde_json::json!(message).to_string().as_bytes()].concat()
            }
            Self::Values { round, bytes } => [&[VALUES][..], &round.to_le_bytes(), bytes].concat(),
        }
    }

    /// Returns `None` for other bytes than those of [`Self::encode`], and for a message with a number that
    /// is not finite.
    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        match bytes.split_first()? {
            (&MESSAGE, json) => serde_json::from_slice(json).ok().map(Self::Message),
            (&VALUES, rest) => {
                let (round, bytes) = rest.split_first_chunk()?;
                Some(Self::Values { round: u64::from_le_bytes(*round), bytes })
            }
            _ => None,
        }
    }
}

pub(super) fn hash(bytes: &[u8]) -> BlobHash {
    BlobHash(*blake3::hash(bytes).as_bytes())
}
