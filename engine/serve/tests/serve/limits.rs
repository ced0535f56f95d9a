//! Bad requests, a full queue, and clients that hang up or do not read.

use axum::body::{Body, Bytes};
use fleetune_serve::{BODY_BYTES_MAX, ServerOptions};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use crate::lab::{CHAT, Lab, Reply, TEXT, chat, options, request, text, until, with};

fn endless(more: Value) -> Value {
    text(with(json!({"max_tokens": 500, "ignore_eos": true, "logit_bias": {"100": 100}}), more))
}

#[tokio::test]
async fn a_bad_field_is_named() {
    let lab = Lab::new();
    let image =
        json!([{"role": "user", "content": [{"type": "image_url", "image_url": {"url": "x"}}]}]);
    let both = [
        ("temperature", json!("hot")),
        ("top_p", json!(0)),
        ("top_k", json!(-2)),
        ("min_p", json!(2)),
        ("n", json!(0)),
        ("n", json!(100)),
        ("best_of", json!(3)),
        ("max_tokens", json!(-1)),
        ("min_tokens", json!(13)),
        ("seed", json!(1.5)),
        ("stop", json!([1])),
        ("stop", json!(vec!["a"; 65])),
        ("stream", json!("yes")),
        ("model", json!(7)),
        ("frequency_penalty", json!(3)),
        ("repetition_penalty", json!(0)),
        ("logit_bias", json!({"512": 1})),
        ("logit_bias", json!({"word": 1})),
        ("logit_bias", json!({"1": 101})),
        ("response_format", json!({"type": "json_schema"})),
    ];
    let of_text = [
        ("prompt", json!(null)),
        ("prompt", json!("")),
        ("prompt", json!([])),
        ("prompt", json!([512])),
        ("prompt", json!([1, "a"])),
        ("logprobs", json!(21)),
    ];
    let of_chat = [
        ("messages", json!([])),
        ("messages", json!(["Hello"])),
        ("messages", json!([{"role": "king", "content": ""}])),
        ("messages", json!([{"role": "user"}])),
        ("messages", json!([{"role": "assistant", "tool_calls": [7]}])),
        ("messages", image),
        ("top_logprobs", json!(2)),
        ("tools", json!([{"type": "function"}])),
        ("tool_choice", json!("required")),
        ("tool_choice", json!({"function": {"name": "absent"}})),
    ];
    let texts =
        both.iter().chain(&of_text).map(|(name, value)| (TEXT, name, text(json!({*name: value}))));
    let chats =
        both.iter().chain(&of_chat).map(|(name, value)| (CHAT, name, chat(json!({*name: value}))));
    for (path, name, body) in texts.chain(chats) {
        assert_eq!(
            lab.post(path, body.clone()).await.error(400, "invalid_value")["param"],
            *name,
            "{body}"
        );
    }
    lab.post(TEXT, text(json!({"suffix": "end"}))).await.error(400, "unsupported_parameter");
    lab.choice(TEXT, text(json!({"suffix": null, "lora": [], "user": "ann", "novelty": 1}))).await;
    for body in ["", "{", "[]", &"[".repeat(100_000)] {
        lab.send(request("POST", TEXT, body.to_owned())).await.error(400, "invalid_json");
    }
    lab.get("/v1/embeddings").await.error(404, "unknown_route");
    lab.get(TEXT).await.error(405, "wrong_method");
    lab.until_idle().await;
}

#[tokio::test]
async fn oversized_requests_are_refused_before_they_are_read_or_tokenised() {
    let lab = Lab::new();
    lab.send(request("POST", TEXT, vec![b' '; BODY_BYTES_MAX + 1]))
        .await
        .error(413, "request_too_large");
    let parts =
        std::iter::repeat(Ok::<_, std::convert::Infallible>(Bytes::from(vec![b' '; 1 << 16])));
    let without_end = Body::from_stream(tokio_stream::iter(parts));
    lab.send(request("POST", TEXT, without_end)).await.error(413, "request_too_large");
    let long = "word ".repeat(600_000);
    let messages =
        json!([{"role": "system", "content": long}, {"role": "user", "content": "Hello"}]);
    for (path, body) in
        [(TEXT, text(json!({"prompt": long}))), (CHAT, chat(json!({"messages": messages})))]
    {
        let error = lab.post(path, body).await.error(400, "context_length_exceeded");
        assert!(error["message"].as_str().unwrap().starts_with("a text of 3"), "{error}");
    }
}

#[tokio::test]
async fn responses_that_nobody_reads_fill_the_queue_and_nothing_else() {
    let lab = Lab::with(ServerOptions { queue: 2, ..options() });
    let stream = lab.open(TEXT, &text(json!({"n": 16, "stream": true}))).await;
    let whole = lab.open(TEXT, &text(json!({"n": 2}))).await;
    until("the passes have gone on", || lab.server.stats().blocks_used == 0).await;
    let busy = lab.post(TEXT, text(json!({}))).await;
    busy.error(429, "queue_full");
    assert_eq!(busy.headers["retry-after"], "1");
    assert_eq!(lab.get("/load").await.json()["server_load"], 18);
    drop(whole);
    lab.post(TEXT, text(json!({"n": 3}))).await.error(429, "queue_full");
    lab.choice(TEXT, text(json!({"n": 2}))).await;
    Reply::of(stream).await.chunks();
    lab.until_idle().await;
}

#[tokio::test]
async fn a_thousand_hang_ups_lose_no_block_and_no_place() {
    let lab = Lab::new();
    lab.install("run", "lora");
    let before = lab.choice(TEXT, text(json!({"logprobs": 1}))).await;
    for round in 0..50 {
        let client = |number: usize| {
            let model = ["tiny", "run"][number % 2];
            let body = endless(
                json!({"model": model, "prompt": vec![round + 3; 1 + number], "stream": number < 15}),
            );
            let lab = lab.clone();
            // Streams end unread or after some parts; the others are aborted while they wait.
            tokio::spawn(async move {
                let mut body = lab.open(TEXT, &body).await.into_body();
                for _ in 0..number % 3 {
                    body.frame().await;
                }
            })
        };
        for (number, client) in (0..20).map(client).collect::<Vec<_>>().into_iter().enumerate() {
            if number >= 15 {
                client.abort();
            }
            assert!(!client.await.is_err_and(|error| error.is_panic()));
        }
    }
    lab.until_idle().await;
    assert!(lab.metric("request_success_total", "abort") >= 750.0);
    assert!(lab.server.stats().generated_tokens < 1000 * 500 / 4, "{:?}", lab.server.stats());
    assert_eq!(lab.choice(TEXT, text(json!({"logprobs": 1}))).await, before);
}

#[tokio::test]
async fn a_closed_socket_cancels_and_a_shutdown_lets_answers_end() {
    let lab = Lab::new();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, site) = (listener.local_addr().unwrap(), lab.site.clone());
    let (stop, stopped) = oneshot::channel::<()>();
    let serving =
        tokio::spawn(async move { site.serve(listener, async { _ = stopped.await }).await });
    let send = async |body: Value| {
        let (body, mut socket) = (body.to_string(), TcpStream::connect(address).await.unwrap());
        let head =
            format!("POST {TEXT} HTTP/1.1\r\nhost: {address}\r\ncontent-length: {}", body.len());
        socket.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
        socket
    };
    for (stream, aborted) in [(false, 1.0), (true, 65.0)] {
        let socket = send(endless(json!({"n": 64, "stream": stream}))).await;
        until("it runs", || lab.server.stats().running > 0).await;
        drop(socket);
        lab.until_idle().await;
        assert!(lab.metric("request_success_total", "abort") >= aborted);
    }
    let mut socket = send(endless(json!({"max_tokens": 40, "stream": true}))).await;
    let mut response = String::from(char::from(socket.read_u8().await.unwrap()));
    drop(stop);
    socket.read_to_string(&mut response).await.unwrap();
    assert!(response.contains("data: [DONE]"), "{response}");
    serving.await.unwrap().unwrap();
    lab.server.ended().await;
}
