//! Requests for samples, and their results.

use fleetune_shared::loop_commands::images::WithImages;
use fleetune_shared::loop_commands::{Sample, SampledSequence, StopAt};
use prost::Message;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::input::{self, Part};
use super::protobuf::{STOP_REASON_LENGTH, STOP_REASON_STOP, SampleOutput, Sequence, f32_bytes};
use crate::error::{Error, Result};

#[derive(Deserialize)]
pub(crate) struct SampleRequest {
    pub(crate) sampling_session_id: String,
    pub(crate) seq_id: u64,
    prompt: Prompt,
    num_samples: usize,
    sampling_params: SamplingParams,
    prompt_logprobs: Option<bool>,
    pub(crate) prompt_logprobs_last_n: Option<usize>,
    #[serde(default)]
    topk_prompt_logprobs: i64,
    #[serde(default)]
    topk_sample_logprobs: i64,
    #[serde(default)]
    prompt_alt_tokens_k: i64,
    target_prompt_logprobs: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct Prompt {
    chunks: Vec<Chunk>,
}

#[derive(Deserialize)]
struct Chunk {
    #[serde(rename = "type")]
    kind: Option<String>,
    tokens: Option<Vec<i64>>,
    /// File of an image in base64.
    data: Option<String>,
    expected_tokens: Option<i64>,
}

impl Chunk {
    fn part(&self) -> Part {
        match (self.kind.as_deref(), &self.tokens, &self.data) {
            (_, Some(ids), _) => Part::Text(ids.clone()),
            (Some("image"), _, Some(data)) => {
                Part::Image { base64: data.clone(), expected_tokens: self.expected_tokens }
            }
            (Some("image_asset_pointer"), ..) => Part::AssetPointer,
            _ => Part::Other,
        }
    }
}

#[derive(Deserialize)]
struct SamplingParams {
    max_tokens: Option<usize>,
    /// Python's integers have any sign and size; the low 64 bits are used.
    seed: Option<i128>,
    stop: Option<Stop>,
    temperature: Option<f64>,
    /// Below 1, it is off.
    top_k: Option<i64>,
    top_p: Option<f64>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "`stop` must be a text, a list of texts or a list of tokens")]
enum Stop {
    Tokens(Vec<u32>),
    Texts(Vec<String>),
    Text(String),
}

impl SampleRequest {
    /// Returns a checked request to the base. It has `random_seed` unless the script gave a seed.
    pub(crate) fn sample(&self, random_seed: u64) -> Result<WithImages<Sample>> {
        self.refuse_unsupported()?;
        let mut images = Vec::new();
        let parts = self.prompt.chunks.iter().map(|chunk| Ok(chunk.part()));
        let prompt = input::read(parts, 0, &mut images)?;
        let params = &self.sampling_params;
        let sample = Sample {
            snapshot: None,
            prompt,
            count: self.num_samples,
            max_tokens: params.max_tokens,
            temperature: params.temperature.unwrap_or(1.0),
            top_k: params.top_k.filter(|k| *k > 0).map(|k| k as usize),
            top_p: params.top_p.filter(|p| *p != 1.0),
            seed: params.seed.map_or(random_seed, |seed| seed as u64),
            stop: match &params.stop {
                None => StopAt::EndTokens,
                Some(Stop::Tokens(ids)) => StopAt::Tokens(ids.clone()),
                Some(Stop::Texts(texts)) => StopAt::Texts(texts.clone()),
                Some(Stop::Text(text)) => StopAt::Texts(vec![text.clone()]),
            },
            prompt_logprobs: self.prompt_logprobs.unwrap_or(false),
        };
        sample.check().map_err(Error::refused)?;
        Ok(WithImages { images, text: sample })
    }

    fn refuse_unsupported(&self) -> Result<()> {
        let features = [
            ("`topk_prompt_logprobs`", self.topk_prompt_logprobs != 0),
            ("`topk_sample_logprobs`", self.topk_sample_logprobs != 0),
            ("`prompt_alt_tokens_k`", self.prompt_alt_tokens_k != 0),
            ("`target_prompt_logprobs`", self.target_prompt_logprobs.is_some()),
        ];
        match features.into_iter().find(|(_, is_used)| *is_used) {
            Some((name, _)) => {
                Err(Error::unsupported(name, "it scores only the tokens of prompt and answer"))
            }
            None => Ok(()),
        }
    }
}

/// Encodes samples. `prompt_logprobs` begins at the second token; only its `last_n` values are sent.
pub(crate) fn output(
    sequences: &[SampledSequence],
    prompt_logprobs: Option<&[f32]>,
    last_n: Option<usize>,
) -> Vec<u8> {
    let sequence = |sampled: &SampledSequence| Sequence {
        stop_reason: if sampled.stopped { STOP_REASON_STOP } else { STOP_REASON_LENGTH },
        tokens: sampled.tokens.iter().flat_map(|id| id.to_le_bytes()).collect(),
        logprobs: f32_bytes(&sampled.logprobs),
    };
    let mut of_prompt = Vec::new();
    if let Some(values) = prompt_logprobs {
        let skipped = last_n.map_or(0, |count| values.len().saturating_sub(count));
        of_prompt.resize(1 + skipped, f32::NAN);
        of_prompt.extend(&values[skipped..]);
    }
    let sequences = sequences.iter().map(sequence).collect();
    SampleOutput { sequences, prompt_logprobs: f32_bytes(&of_prompt) }.encode_to_vec()
}
