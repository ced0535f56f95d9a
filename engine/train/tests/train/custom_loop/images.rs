//! Rows and prompts with images, compared with `train` on the models of `tests/fixtures/vision`.

use std::fs;

use fleetune_images::image::Image;
use fleetune_shared::limits::ROW_IMAGES_MAX;
use fleetune_shared::loop_commands::images::{LoopImage, WithImages};

use super::*;

/// First row of a family, as a script sends it. Its weights give the mean loss of the answer.
struct Example {
    row: Row,
    image: LoopImage,
}

fn file_of(family: &str, name: &str) -> PathBuf {
    fixture(&format!("vision/{family}/{name}"))
}

fn base64(file: Vec<u8>) -> String {
    let url = Image::of_bytes(file).unwrap().to_data_url().unwrap();
    url.split_once(',').unwrap().1.to_owned()
}

impl Example {
    /// Takes the ids and labels of transformers' processor, and replaces the tokens of the image.
    fn of(family: &str, image_token: i64) -> Self {
        let path = file_of(family, "reference.safetensors");
        let tensors = candle_core::safetensors::load(path, &candle_core::Device::Cpu).unwrap();
        let [ids, labels] =
            ["rows.0.input_ids", "rows.0.labels"].map(|key| tensors[key].to_vec1::<i64>().unwrap());
        let start = ids.iter().position(|id| *id == image_token).unwrap();
        let end = ids.iter().rposition(|id| *id == image_token).unwrap() + 1;
        let text = ids[..start].iter().chain(&ids[end..ids.len() - 1]);
        let weight = 1.0 / labels.iter().filter(|label| **label >= 0).count() as f32;
        let row = Row {
            tokens: text.map(|id| *id as u32).collect(),
            targets: ids[1..].iter().map(|id| *id as u32).collect(),
            weights: labels[1..].iter().map(|it| if *it < 0 { 0.0 } else { weight }).collect(),
            logprobs: Vec::new(),
        };
        let base64 = base64(fs::read(file_of(family, "images/rows-0.png")).unwrap());
        let expected_tokens = Some(end - start);
        Self { row, image: LoopImage { row: 0, after_tokens: start, base64, expected_tokens } }
    }

    fn with_image(&self, text: Request) -> Vec<u8> {
        WithImages { images: vec![self.image.clone()], text }.encode()
    }

    /// Returns a sample that scores the row's tokens.
    fn sample(&self, snapshot: Option<u64>) -> Request {
        let prompt = self.row.tokens.clone();
        Request::Sample(Sample { prompt, prompt_logprobs: true, ..sample(snapshot) })
    }
}

fn command(sequence: u64, command: Command) -> Request {
    Request::Command { sequence, acknowledged: 0, command }
}

/// Returns a loop that trains an adapter with layers in the tower.
fn seeing(family: &str) -> Attempt {
    let keys = json!({"r": null, "max_length": 128, "use_images": true});
    let mut attempt = Attempt::new(&file_of(family, "model"), keys);
    attempt.0.order.init_adapter = Some(file_of(family, "tower.init"));
    attempt
}

#[test]
#[ignore = "slow"]
fn a_row_has_the_loss_and_gradients_of_train_and_the_log_probabilities_of_a_sample() {
    // Three axes of positions, a two-way mask, and marks between tiles and between lines.
    for (family, token) in [("qwen3_5", 316), ("gemma3", 316), ("idefics3", 325), ("mistral3", 318)]
    {
        let keys = json!({
            "dataset_format": "auto", "assistant_only_loss": true, "max_steps": 1,
            "per_device_train_batch_size": 1, "gradient_accumulation_steps": 1,
        });
        let mut run =
            Scenario::new(&file_of(family, "model"), &file_of(family, "rows.jsonl"), keys);
        run.order.init_adapter = Some(file_of(family, "tower.init"));
        let expected = run.steps().remove(0);

        let example = Example::of(family, token);
        let bodies = [
            example.with_image(command(1, backward(vec![example.row.clone()]))),
            command(2, STEP).encode(),
            command(3, snapshot(&[])).encode(),
            example.with_image(command(4, forward(vec![example.row.clone()]))),
            example.with_image(example.sample(Some(3))),
        ];
        let (replies, _) = seeing(family).exchange(&bodies, usize::MAX);
        let Reply::Step { grad_norm: Some(norm), .. } = replies[1] else { panic!("{replies:?}") };
        let loss = computed(&replies[0]).1;
        assert!((loss / expected.loss - 1.0).abs() < 1e-4, "{family}: {loss}, not {expected:?}");
        assert!(
            (norm / expected.grad_norm - 1.0).abs() < 1e-3,
            "{family}: {norm}, not {expected:?}"
        );
        let Reply::Sample { prompt_logprobs: Some(sampled), .. } = &replies[4] else {
            panic!("{:?}", replies[4])
        };
        let trained = &computed(&replies[3]).0[0];
        assert_close(sampled, &trained[..trained.len() - 1], 2e-3);
    }
}

#[test]
fn image_tokens_are_never_learned_also_after_a_resume() {
    let example = Example::of("qwen3_5", 316);
    let first = example.image.after_tokens - 1;
    let predicting = first..first + example.image.expected_tokens.unwrap();
    let mut weighted = example.row.clone();
    weighted.weights[predicting.clone()].fill(1.0);
    let pass = |row: Row| example.with_image(command(1, backward(vec![row])));

    let whole = seeing("qwen3_5");
    let bodies = [pass(example.row.clone()), command(2, STEP).encode()];
    let (expected, watch) = whole.exchange(&bodies, usize::MAX);
    assert!(!watch.logged("never learned"));
    let logprobs = computed(&expected[0]).0[0].iter().enumerate();
    let unlabelled = logprobs.filter(|(_, logprob)| **logprob == 0.0).map(|(at, _)| at);
    assert_eq!(Vec::from_iter(unlabelled), Vec::from_iter(predicting));

    let stopped = seeing("qwen3_5");
    let (replies, watch) = stopped.exchange(&[pass(weighted)], usize::MAX);
    assert!(replies[0] == expected[0] && watch.logged("never learned"));
    let resumed = stopped.successor();
    resumed.answer(&[command(2, STEP)]);
    assert!(resumed.saved(WEIGHTS) == whole.saved(WEIGHTS));
}

#[test]
fn a_wrong_image_refuses_only_its_request() {
    let Example { row, image } = Example::of("qwen3_5", 316);
    let mut cut = fs::read(file_of("qwen3_5", "images/rows-0.png")).unwrap();
    cut.truncate(cut.len() / 2);
    let uncounted = LoopImage { expected_tokens: None, ..image.clone() };
    let damaged = LoopImage { base64: base64(cut), ..image };
    let cases = [
        (vec![LoopImage { expected_tokens: Some(16), ..image.clone() }], "give 15 tokens"),
        (vec![LoopImage { base64: "AQID".into(), ..image.clone() }], "image 0: "),
        (vec![damaged.clone()], "image 0: "),
        // The limits come before the decoding.
        (vec![damaged; 9], "`max_length` is 128"),
        (vec![image; ROW_IMAGES_MAX + 1], "65 images"),
    ];
    let prompt = Request::Sample(Sample { prompt: row.tokens.clone(), ..sample(None) });
    let pass = |sequence: u64| command(sequence, forward(vec![row.clone()]));
    let mut bodies = Vec::new();
    for (sequence, (images, _)) in (1..).zip(&cases) {
        let encode = |text: Request| WithImages { images: images.clone(), text }.encode();
        bodies.extend([pass(sequence), prompt.clone()].map(encode));
    }
    bodies.push(WithImages { images: vec![uncounted.clone(); 2], text: pass(6) }.encode());
    bodies.push(WithImages { images: vec![uncounted], text: pass(7) }.encode());
    let (replies, _) = seeing("qwen3_5").exchange(&bodies, usize::MAX);
    for (pair, (_, part)) in replies.chunks(2).zip(&cases) {
        pair.iter().for_each(|reply| assert_refused(reply, part));
    }
    assert_refused(&replies[10], "row 0: it has 58 targets");
    assert_eq!(computed(&replies[11]).0[0].len(), 58);
}

#[test]
fn a_loop_takes_images_only_with_its_key_and_trains_text_alike() {
    let example = Example::of("qwen3_5", 316);
    let mut bodies =
        Vec::from_iter(numbered([backward(rows(0)), STEP]).iter().map(Request::encode));
    bodies.push(example.with_image(example.sample(None)));
    let [(of_text, refused), (of_images, sampled)] = [false, true].map(|use_images| {
        let keys = json!({"max_length": 128, "use_images": use_images});
        let attempt = Attempt::new(&file_of("qwen3_5", "model"), keys);
        let reply = attempt.exchange(&bodies, usize::MAX).0.remove(2);
        assert_eq!(attempt.checkpoint().join("preprocessor_config.json").exists(), use_images);
        (attempt.saved(WEIGHTS), reply)
    });
    assert!(of_text == of_images);
    assert_refused(&refused, "use_images=true");
    assert!(matches!(sampled, Reply::Sample { .. }), "{sampled:?}");
}
