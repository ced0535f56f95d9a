//! Images in requests, with the tiny Qwen3-VL of the fixtures.

use std::fs;

use fleetune_images::image::Image;
use fleetune_serve::ServerOptions;
use serde_json::{Value, json};

use crate::lab::{CHAT, Lab, TEXT, chat, copy_folder, fixture, options, text, with};

const RESPONSES: &str = "/v1/responses";

fn seeing() -> ServerOptions {
    // The estimate of a tower has a fixed part.
    ServerOptions { model: fixture("vision/qwen3_vl/model"), adapter_bytes: 1 << 30, ..options() }
}

fn picture(number: usize) -> String {
    let bytes = fs::read(fixture(&format!("vision/qwen3_vl/images/rows-{number}.png"))).unwrap();
    Image::of_bytes(bytes).unwrap().to_data_url().unwrap()
}

fn part(url: &str) -> Value {
    json!({"type": "image_url", "image_url": {"url": url, "detail": "auto"}})
}

fn asking(parts: Value, more: Value) -> Value {
    chat(with(json!({"messages": [{"role": "user", "content": parts}], "max_tokens": 2}), more))
}

fn message(error: &Value) -> &str {
    error["message"].as_str().unwrap()
}

#[tokio::test]
async fn each_route_gives_the_tokens_of_transformers() {
    let lab = Lab::with(seeing());
    let reference = fs::read(fixture("vision/qwen3_vl/reference.json")).unwrap();
    let greedy = serde_json::from_slice::<Value>(&reference).unwrap()["greedy"].take();
    let content = |image: fn(&str) -> Value| {
        let [first, second] = [1, 2].map(|number| image(&picture(number)));
        json!(["Compare ", first, "with ", second, "and name the shapes."])
    };
    let more = json!({"max_tokens": 8, "ignore_eos": true, "return_token_ids": true});
    let body = asking(content(part), more);
    let answer = lab.post(CHAT, body.clone()).await.json();
    assert_eq!(answer["choices"][0]["token_ids"], greedy["ids"]);
    assert_eq!(answer["usage"]["prompt_tokens"], greedy["prompt_tokens"]);
    assert_eq!(lab.post("/tokenize", body).await.json()["count"], greedy["prompt_tokens"]);
    let content = content(|url| json!({"type": "input_image", "image_url": url}));
    let body = json!({"input": [{"role": "user", "content": content}], "max_output_tokens": 1});
    let response = lab.post(RESPONSES, body).await.json();
    assert_eq!(response["usage"]["input_tokens"], greedy["prompt_tokens"]);
    lab.until_idle().await;
}

#[tokio::test]
async fn an_adapter_brings_its_settings_for_images() {
    let lab = Lab::with(seeing());
    let folder = lab.folder("large");
    copy_folder(&fixture("vision/qwen3_vl/tower.init"), &folder);
    let settings = fs::read(fixture("vision/qwen3_vl/model/preprocessor_config.json")).unwrap();
    let mut settings: Value = serde_json::from_slice(&settings).unwrap();
    let square =
        settings["patch_size"].as_u64().unwrap() * settings["merge_size"].as_u64().unwrap();
    let pixels = 100 * square * square;
    settings["size"] = json!({"shortest_edge": pixels, "longest_edge": 2 * pixels});
    fs::write(folder.join("preprocessor_config.json"), settings.to_string()).unwrap();
    for (model, is_large) in [("tiny", false), ("large", true), ("tiny", false)] {
        let body = asking(json!([part(&picture(0))]), json!({"model": model}));
        let tokens = lab.post(CHAT, body).await.json()["usage"]["prompt_tokens"].as_u64().unwrap();
        assert_eq!(tokens > 100, is_large, "{model}: {tokens}");
    }
}

#[tokio::test]
async fn bad_images_are_refused_without_their_content() {
    let lab = Lab::with(seeing());
    let url = picture(0);
    let digits = &url["data:image/png;base64,".len()..][..8];
    let low = json!({"type": "image_url", "image_url": {"url": url, "detail": "low"}});
    // Its header is whole.
    let whole = Image::of_data_url(&url).unwrap().bytes().unwrap();
    let cut =
        Image::of_bytes(whole[..whole.len() * 3 / 4].to_vec()).unwrap().to_data_url().unwrap();
    let none = || json!({});
    for (parts, more, expected) in [
        (json!([part("https://images.invalid/cat.png")]), none(), "no URL is fetched"),
        (json!([part("cat.png")]), none(), "no URL is fetched"),
        (json!([{"type": "input_image", "file_id": "file-1"}]), none(), "no URL is fetched"),
        (json!([low]), none(), "`detail: low`"),
        (json!([part(&url), part(&cut)]), none(), "image 2: "),
        (json!(vec![part(&url); 17]), none(), "at most 16"),
        (json!([part(&url), "Hi"]), json!({"truncate_prompt_tokens": 3}), "lack an image"),
        (json!({"u": url}), none(), "`messages[0]`"),
        (json!("Hi"), json!({"temperature": url}), "`temperature`"),
    ] {
        let error = lab.post(CHAT, asking(parts, more)).await.error(400, "invalid_value");
        let why = message(&error);
        assert!(why.contains(expected) && !why.contains(digits), "{expected}: {why}");
    }
    assert_eq!(lab.server.stats().passes, 0);
    lab.until_idle().await;
    let blind = Lab::new().post(CHAT, asking(json!([part(&url)]), none())).await;
    assert!(message(&blind.error(400, "invalid_value")).contains("no vision tower"));
}

#[tokio::test]
async fn only_images_may_exceed_the_limit_for_text() {
    let lab = Lab::with(seeing());
    let mut bytes = fs::read(fixture("vision/qwen3_vl/images/rows-0.png")).unwrap();
    // A reader stops at the end of the last chunk.
    bytes.resize(7 << 19, 0);
    let url = Image::of_bytes(bytes).unwrap().to_data_url().unwrap();
    lab.choice(CHAT, asking(json!([part(&url)]), json!({}))).await;
    for (path, body) in
        [(CHAT, asking(json!(url), json!({}))), ("/tokenize", json!({"prompt": url}))]
    {
        let error = lab.post(path, body).await.error(413, "request_too_large");
        assert!(message(&error).contains("no images"), "{error}");
    }
}

#[tokio::test]
async fn a_tower_needs_memory_and_text_needs_no_tower() {
    let lab = Lab::with(ServerOptions { adapter_bytes: 1 << 10, ..seeing() });
    let body = asking(json!([part(&picture(0))]), json!({}));
    let error = lab.post(CHAT, body).await.error(413, "request_too_large");
    assert!(message(&error).contains("--adapter-memory"), "{error}");
    // The token that stands for images is text here.
    lab.choice(TEXT, text(json!({"prompt": "<|image_pad|><|image_pad|>", "max_tokens": 2}))).await;
    lab.until_idle().await;
}
