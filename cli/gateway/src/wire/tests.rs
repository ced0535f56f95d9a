use fleetune_shared::loop_commands::images::{LoopImage, WithImages};
use fleetune_shared::loop_commands::{Command, Loss, Row, Sample, StopAt};
use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::forward;
use super::protobuf::*;
use super::sample::SampleRequest;
use crate::error::Result;

fn batch() -> ForwardRequest {
    let chunk = |id: i32| Chunk {
        encoded_text: Some(EncodedText { tokens: id.to_le_bytes().into() }),
        ..Chunk::default()
    };
    let tensor = |dense, dtype| Tensor { dense, dtype, shape: vec![2], sparse_csr: None };
    let integers = |values: [i64; 2]| tensor(values.map(i64::to_le_bytes).concat(), DTYPE_INT64);
    let inputs = [
        ("target_tokens".into(), integers([6, 7])),
        ("advantages".into(), integers([0, -1])),
        ("logprobs".into(), tensor(f32_bytes(&[-0.5, -2.0]), DTYPE_FLOAT32)),
    ];
    let model_input = vec![chunk(5), chunk(6)];
    ForwardRequest {
        data: vec![Datum { model_input, loss_fn_inputs: inputs.into(), head_loss_fn_inputs: None }],
        loss_fn: "ppo".into(),
        loss_fn_config: [("clip_high_threshold".into(), 1.5)].into(),
        ..ForwardRequest::default()
    }
}

fn image(expected_tokens: i32) -> Chunk {
    let (data, expected_tokens) = (vec![1, 2, 3], Some(expected_tokens));
    let image = Some(ImageChunk { data, expected_tokens, override_dimensions: None });
    Chunk { image, ..Chunk::default() }
}

fn targets(request: &mut ForwardRequest) -> &mut Tensor {
    request.data[0].loss_fn_inputs.get_mut("target_tokens").unwrap()
}

#[test]
fn a_batch_becomes_a_command() {
    let row = Row {
        tokens: vec![5, 6],
        targets: vec![6, 7],
        weights: vec![0.0, -1.0],
        logprobs: vec![-0.5, -2.0],
    };
    let loss = Loss::Ppo { low: 0.8, high: 1.5 };
    let expected = Command::Forward { rows: vec![row], loss, backward: true };
    assert_eq!(forward::command(&batch()).unwrap(), WithImages::from(expected));
}

#[test]
fn a_refusal_names_the_part_of_the_batch() {
    let refuses = |expected: &str, change: fn(&mut ForwardRequest)| {
        let mut request = batch();
        change(&mut request);
        let message = forward::command(&request).unwrap_err().message;
        assert!(message.contains(expected), "{message}");
    };
    refuses("the loss `dro`", |it| it.loss_fn = "dro".into());
    refuses("`clip_high_threshold`", |it| it.loss_fn = "importance_sampling".into());
    refuses("is a text", |it| {
        it.loss_fn_config_v2 = [("clip_low_threshold".into(), Unread {})].into();
    });
    refuses("extra heads", |it| it.head_losses = Some(Unread {}));
    refuses("audio", |it| it.data[0].model_input.push(Chunk::default()));
    refuses("`ImageAssetPointerChunk`", |it| {
        it.data[0].model_input[0] =
            Chunk { image_asset_pointer: Some(Unread {}), ..Chunk::default() };
    });
    refuses("`expected_tokens` is -1", |it| it.data[0].model_input.push(image(-1)));
    refuses("lacks `target_tokens`", |it| it.data[0].loss_fn_inputs.clear());
    refuses("`mask`", |it| it.data[0].loss_fn_inputs = [("mask".into(), Tensor::default())].into());
    refuses("two-dimensional", |it| targets(it).shape = vec![1, 2]);
    refuses("int64", |it| targets(it).dtype = DTYPE_FLOAT32);
    refuses("17 bytes", |it| targets(it).dense.push(0));
    refuses("row 0: `target_tokens`: found the token -1", |it| targets(it).dense.fill(255));
}

#[test]
fn a_damaged_batch_is_refused_or_survives_our_encoding() {
    let (mut random, mut accepted) = (StdRng::seed_from_u64(0), 0);
    for _ in 0..3000 {
        let mut bytes = batch().encode_to_vec();
        let index = random.random_range(0..bytes.len());
        bytes[index] = random.random();
        if let Ok(request) = ForwardRequest::decode(&bytes[..])
            && let Ok(command) = forward::command(&request)
            && command.check().is_ok()
        {
            let text = serde_json::to_string(&command).unwrap();
            assert_eq!(serde_json::from_str::<WithImages<Command>>(&text).unwrap(), command);
            accepted += 1;
        }
    }
    assert!((100..2000).contains(&accepted), "{accepted}");
}

fn sample_with(key: &str, value: Value) -> Result<WithImages<Sample>> {
    let mut body = json!({
        "sampling_session_id": "s", "seq_id": 1_000_000_000_000_000_000_u64, "num_samples": 1,
        "prompt": {"chunks": [{"tokens": [1]}]}, "sampling_params": {}, "added_later": true,
    });
    body[key] = value;
    serde_json::from_str::<SampleRequest>(&body.to_string()).unwrap().sample(9)
}

#[test]
fn sampling_parameters_keep_their_meaning() {
    let read = |params| sample_with("sampling_params", params).unwrap().text;
    let default = read(json!({"top_k": -1, "top_p": 1}));
    assert_eq!((default.top_k, default.top_p, default.seed), (None, None, 9));
    assert_eq!(default.stop, StopAt::EndTokens);
    assert_eq!(read(json!({"stop": []})).stop, StopAt::Tokens(Vec::new()));
    assert_eq!(read(json!({"stop": "7"})).stop, StopAt::Texts(vec!["7".into()]));
    assert_eq!(read(json!({"seed": -1})).seed, u64::MAX);
}

#[test]
fn scores_of_other_tokens_are_refused_by_name() {
    for key in [
        "topk_prompt_logprobs",
        "topk_sample_logprobs",
        "prompt_alt_tokens_k",
        "target_prompt_logprobs",
    ] {
        assert!(sample_with(key, json!(2)).unwrap_err().message.contains(key));
    }
}

#[test]
fn images_keep_their_places_in_rows_and_prompts() {
    let (base64, expected_tokens) = ("AQID".to_owned(), Some(4));
    let expected = LoopImage { row: 0, after_tokens: 1, base64, expected_tokens };
    let mut request = batch();
    request.data.push(request.data[0].clone());
    request.data[1].model_input.insert(1, image(4));
    let in_second_row = LoopImage { row: 1, ..expected.clone() };
    assert_eq!(forward::command(&request).unwrap().images, [in_second_row]);

    let between = |chunk: Value| {
        sample_with("prompt", json!({"chunks": [{"tokens": [5]}, chunk, {"tokens": [6]}]}))
    };
    let sample = between(json!({"type": "image", "data": "AQID", "expected_tokens": 4})).unwrap();
    assert_eq!((sample.text.prompt, sample.images), (vec![5, 6], vec![expected]));
    let pointer = json!({"type": "image_asset_pointer", "location": "a.png"});
    assert!(between(pointer).unwrap_err().message.contains("`ImageAssetPointerChunk`"));
    assert!(between(json!({"type": "dmel", "dmel": ""})).unwrap_err().message.contains("audio"));
}
