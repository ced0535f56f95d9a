//! Scores of a reward model from PEFT. `tests/interop` compares them with those of transformers.

use fleetune_data::batch::TokenBatch;
use fleetune_data::{IGNORED, Row};
use fleetune_model::score::last_tokens;
use fleetune_model::{Model, adapter};
use serde_json::json;

use crate::lab::{Lab, TEXT, copy_folder, fixture, text, with};

fn lab() -> Lab {
    let lab = Lab::new();
    copy_folder(&fixture("rl/reward_adapter"), &lab.folder("judge"));
    lab
}

#[tokio::test]
async fn scores_are_those_of_training_in_any_batch() {
    let (lab, mut model) = (lab(), Model::load(&fixture("models/tiny-llama")).unwrap());
    let mut judge = adapter::load(&lab.folder("judge")).unwrap();
    let head = judge.take_score();
    model.attach(judge).unwrap();
    model.add_score_head(head, 0).unwrap();
    let inputs = [1, 16, 200, 512].map(|length| Vec::from_iter(0..length));
    let body = json!({"model": "judge", "input": inputs});
    let (all, _) =
        tokio::join!(lab.post("/pooling", body.clone()), lab.choice(TEXT, text(json!({}))));
    let (all, classes) = (all.json(), lab.post("/classify", body).await.json());
    assert_eq!((&all["object"], &all["usage"]["total_tokens"]), (&json!("list"), &json!(729)));
    for (at, input_ids) in inputs.into_iter().enumerate() {
        let raw = json!({"model": "judge", "input": input_ids, "use_activation": false});
        let score = &all["data"][at]["data"][0];
        assert_eq!(lab.post("/classify", raw).await.json()["data"][0]["probs"][0], *score);
        let row = Row { labels: vec![IGNORED; input_ids.len()], input_ids };
        let batch = TokenBatch::of(&[row.into()]);
        let expected = model.scores_at(&batch, &last_tokens(&batch)).unwrap()[0];
        assert!((score.as_f64().unwrap() - expected).abs() < 1e-5, "{score} {expected}");
        let probability = classes["data"][at]["probs"][0].as_f64().unwrap();
        assert!((probability - 1.0 / (1.0 + (-expected).exp())).abs() < 1e-5);
    }
    lab.until_idle().await;
}

#[tokio::test]
async fn a_model_either_scores_or_writes() {
    let lab = lab();
    lab.post(TEXT, text(json!({"model": "judge"}))).await.error(400, "invalid_adapter");
    for (more, code, param) in [
        (json!({"model": "tiny"}), "invalid_adapter", "model"),
        (json!({"stream": true}), "unsupported_parameter", "stream"),
        (json!({"task": "embed"}), "invalid_value", "task"),
        (json!({"input": null}), "invalid_value", "input"),
        (json!({"input": [512]}), "invalid_value", "input"),
        (json!({"input": vec![5; 513]}), "context_length_exceeded", "input"),
    ] {
        let body = with(json!({"model": "judge", "input": "Hello"}), more);
        assert_eq!(lab.post("/pooling", body).await.error(400, code)["param"], param);
    }
}

#[tokio::test]
async fn a_plain_text_is_scored_at_its_end_token_as_in_training() {
    let lab = lab();
    let score = async |more| {
        lab.post("/pooling", with(json!({"model": "judge"}), more)).await.json()["data"].take()
    };
    let of_tokens = async |prompt: &str| {
        let reply = lab.post("/tokenize", json!({"prompt": prompt})).await.json();
        score(json!({"input": reply["tokens"]})).await
    };
    let (open, ended) = (of_tokens("Hello").await, of_tokens("Hello<|im_end|>").await);
    assert_ne!(open, ended);
    assert_eq!(score(json!({"input": "Hello"})).await, ended);
    assert_eq!(score(json!({"input": "Hello<|im_end|>"})).await, ended);
    assert_eq!(score(json!({"input": "Hello", "add_special_tokens": false})).await, open);
}
