//! Batches and their losses.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use fleetune_shared::loop_commands::images::{LoopImage, WithImages};
use fleetune_shared::loop_commands::{Command, Loss, Row};
use prost::Message;

use super::input::{self, Part, token_id};
use super::protobuf::{
    ArrayRecord, BatchedTensor, Chunk, DTYPE_FLOAT32, DTYPE_INT64, Datum, ForwardOutput,
    ForwardRequest, Tensor, f32_bytes,
};
use crate::error::{Error, Result};

const CLIP_LOW: &str = "clip_low_threshold";
const CLIP_HIGH: &str = "clip_high_threshold";

/// Returns the command of a request. [`Command::check`] compares the lengths of its arrays.
pub(crate) fn command(request: &ForwardRequest) -> Result<WithImages<Command>> {
    if request.head_losses.is_some()
        || request.data.iter().any(|datum| datum.head_loss_fn_inputs.is_some())
    {
        return Err(Error::unsupported("extra heads", "send losses of tokens only"));
    }
    let loss = loss(request)?;
    let (mut rows, mut images) = (Vec::with_capacity(request.data.len()), Vec::new());
    for (index, datum) in request.data.iter().enumerate() {
        rows.push(
            row(datum, loss, index, &mut images)
                .map_err(|error| error.at(&format!("row {index}")))?,
        );
    }
    Ok(WithImages {
        images,
        text: Command::Forward { rows, loss, backward: !request.forward_only },
    })
}

fn loss(request: &ForwardRequest) -> Result<Loss> {
    let (name, numbers) = (&request.loss_fn, &request.loss_fn_config);
    let bound = |key: &str, default: f64| numbers.get(key).copied().unwrap_or(default);
    let loss = match name.as_str() {
        "cross_entropy" => Loss::CrossEntropy,
        "importance_sampling" => Loss::ImportanceSampling,
        "ppo" => Loss::Ppo { low: bound(CLIP_LOW, 0.8), high: bound(CLIP_HIGH, 1.2) },
        "cispo" => Loss::Cispo { low: bound(CLIP_LOW, 0.0), high: bound(CLIP_HIGH, 4.0) },
        _ => {
            let advice = "use loss_fn=importance_sampling, ppo, cispo or cross_entropy, or \
                          `forward_backward_custom`";
            return Err(Error::unsupported(&format!("the loss `{name}`"), advice));
        }
    };
    let clips = matches!(loss, Loss::Ppo { .. } | Loss::Cispo { .. });
    for key in numbers.keys().chain(request.loss_fn_config_v2.keys()) {
        if !clips || ![CLIP_LOW, CLIP_HIGH].contains(&key.as_str()) {
            let what = format!("the setting `{key}` of the loss `{name}`");
            return Err(Error::unsupported(&what, "remove it from `loss_fn_config`"));
        }
        if !numbers.contains_key(key) {
            return Err(Error::refused(format!("`{key}` is a text, expected a number")));
        }
    }
    Ok(loss)
}

/// Reads the row `index`, and appends its images to `images`.
fn row(datum: &Datum, loss: Loss, index: usize, images: &mut Vec<LoopImage>) -> Result<Row> {
    let expected: &[&str] = match loss {
        Loss::CrossEntropy => &["target_tokens", "weights"],
        _ => &["target_tokens", "advantages", "logprobs"],
    };
    if let Some(name) = datum.loss_fn_inputs.keys().find(|name| !expected.contains(&name.as_str()))
    {
        let advice = format!("it reads only {}", expected.join(", "));
        return Err(Error::unsupported(&format!("the input `{name}` for this loss"), &advice));
    }
    let tokens = input::read(datum.model_input.iter().map(part), index, images)?;
    let targets = input(datum, "target_tokens", token_ids)?;
    let (weights, logprobs) = match loss {
        Loss::CrossEntropy => (input(datum, "weights", floats)?, Vec::new()),
        _ => (input(datum, "advantages", floats)?, input(datum, "logprobs", floats)?),
    };
    Ok(Row { tokens, targets, weights, logprobs })
}

fn part(chunk: &Chunk) -> Result<Part> {
    Ok(match (&chunk.encoded_text, &chunk.image) {
        (Some(text), _) => Part::Text(array(&text.tokens, |id| i64::from(i32::from_le_bytes(id)))?),
        (_, Some(image)) if image.override_dimensions.is_some() => {
            return Err(Error::unsupported("`override_dimensions`", "resize the image instead"));
        }
        (_, Some(image)) => Part::Image {
            base64: STANDARD.encode(&image.data),
            expected_tokens: image.expected_tokens.map(i64::from),
        },
        _ if chunk.image_asset_pointer.is_some() => Part::AssetPointer,
        _ => Part::Other,
    })
}

/// Reads a one-dimensional input of the loss.
fn input<T>(datum: &Datum, name: &str, read: fn(&Tensor) -> Result<T>) -> Result<T> {
    let Some(tensor) = datum.loss_fn_inputs.get(name) else {
        return Err(Error::refused(format!("`loss_fn_inputs` lacks `{name}`")));
    };
    if tensor.shape.len() > 1 || tensor.sparse_csr.is_some() {
        let what = format!("two-dimensional `{name}` (shape {:?})", tensor.shape);
        return Err(Error::unsupported(&what, "send one value for each token"));
    }
    read(tensor).map_err(|error| error.at(&format!("`{name}`")))
}

fn token_ids(tensor: &Tensor) -> Result<Vec<u32>> {
    if tensor.dtype != DTYPE_INT64 {
        return Err(Error::refused("expected the data type int64"));
    }
    array(&tensor.dense, i64::from_le_bytes)?.into_iter().map(token_id).collect()
}

fn floats(tensor: &Tensor) -> Result<Vec<f32>> {
    match tensor.dtype {
        DTYPE_FLOAT32 => array(&tensor.dense, f32::from_le_bytes),
        DTYPE_INT64 => array(&tensor.dense, |bytes| i64::from_le_bytes(bytes) as f32),
        _ => Err(Error::refused("expected the data type float32 or int64")),
    }
}

fn array<T, const N: usize>(bytes: &[u8], read: impl Fn([u8; N]) -> T) -> Result<Vec<T>> {
    let (values, []) = bytes.as_chunks::<N>() else {
        let message = format!("an array has {} bytes, expected a multiple of {N}", bytes.len());
        return Err(Error::refused(message));
    };
    Ok(values.iter().copied().map(read).collect())
}

/// Encodes the log-probabilities of each row, and the sum of the loss.
pub(crate) fn output(logprobs: &[Vec<f32>], loss: f64) -> Vec<u8> {
    let offsets = 0_u64.to_le_bytes().to_vec();
    let mut tensor = BatchedTensor { data: Vec::new(), offsets, dtype: DTYPE_FLOAT32 };
    for row in logprobs {
        tensor.data.extend(f32_bytes(row));
        tensor.offsets.extend((tensor.data.len() as u64).to_le_bytes());
    }
    let fields = [("logprobs".into(), tensor)].into();
    let output = ForwardOutput {
        loss_fn_output_type: "ArrayRecord".into(),
        loss_fn_outputs: vec![ArrayRecord { fields, num_datums: logprobs.len() as u64 }],
        metrics: [("loss:sum".into(), loss)].into(),
    };
    output.encode_to_vec()
}
