//! Bad requests, a full queue, and clients that hang up or do not read.

use axum::body::{Body, Bytes};
use fleetune_serve::{BODY_BYTES_MAX, ServerOptions};
use fleetune_spec::Endpoint;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use crate::lab::{CHAT, Lab, Reply, TEXT, chat, events, options, request, text, until, with};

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
        ("top_p", json!(-1)),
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
async fn a_full_share_leaves_places_to_other_models_users_and_callers() {
    let lab = Lab::new();
    lab.install("run", "lora");
    let _full = lab.open(TEXT, &text(json!({"n": 80, "stream": true}))).await;
    lab.post(TEXT, text(json!({}))).await.error(429, "queue_full");
    lab.choice(TEXT, text(json!({"model": "run"}))).await;
    let mut open = Vec::new();
    for user in 0..40 {
        open.push(lab.open(TEXT, &text(json!({"user": user.to_string(), "stream": true}))).await);
    }
    assert_eq!([0, 39].map(|at| open[at].status().as_u16()), [200, 429]);
    let body = text(json!({"n": 16})).to_string();
    Reply::of(lab.server.answer(Endpoint::Completions, 7, body.into(), None).await).await.json();
}

#[tokio::test]
async fn long_answers_come_in_short_parts_also_for_a_late_reader() {
    let (lab, mut replies) = (Lab::new(), Vec::new());
    for stream in [false, true] {
        let more = json!({"prompt": vec![7; 200], "echo": true, "logprobs": 20, "stream": stream});
        let before = lab.server.stats().generated_tokens;
        let mut body = lab.open(TEXT, &endless(more)).await.into_body();
        until("the answer has ended", || lab.server.stats().generated_tokens == before + 312).await;
        let mut all = Vec::new();
        while let Some(frame) = body.frame().await {
            let part = frame.unwrap().into_data().unwrap();
            assert!(part.len() < 20 << 10 && lab.metric("request_bytes", "") > 0.0);
            all.extend(part);
        }
        replies.push(String::from_utf8(all).unwrap());
    }
    let top = |it: &Value| it["choices"][0]["logprobs"]["top_logprobs"].as_array().unwrap().clone();
    let whole = top(&serde_json::from_str(&replies[0]).unwrap());
    assert_eq!((whole.len(), whole), (512, events(&replies[1]).iter().flat_map(top).collect()));
    lab.until_idle().await;
}

#[tokio::test]
async fn schemas_that_would_exhaust_stack_or_heap_are_refused() {
    let lab = Lab::new();
    let chain = |count: usize, start: &str| {
        let next = |at| json!({"$ref": format!("{start}d{}", at % count)});
        let one = |at| json!({"$anchor": format!("d{at}"), "type": "array", "items": next(at + 1)});
        let all: Value = (0..count).map(|at| (format!("d{at}"), one(at))).collect();
        with(next(0), json!({"$defs": all}))
    };
    let wide = |count| {
        let all: Value = (0..count).map(|at| (format!("f{at}"), true)).collect();
        json!({"type": "object", "properties": all, "additionalProperties": false})
    };
    for (at, (schema, is_refused)) in [
        (chain(250, "#/$defs/"), false),
        (chain(3000, "#/%24defs/"), true),
        (chain(3000, "#"), true),
        (wide(500), false),
        (wide(10_001), true),
        (with(wide(3000), json!({"minProperties": 1})), true),
        (json!({"pattern": r"\pL".repeat(100_000)}), true),
    ]
    .into_iter()
    .enumerate()
    {
        let format = json!({"type": "json_schema", "json_schema": {"schema": schema}});
        let reply = lab.post(TEXT, text(json!({"response_format": format, "max_tokens": 1}))).await;
        assert_eq!(reply.status == 413, is_refused, "{at}: {}", reply.body);
    }
}

#[tokio::test]
#[ignore = "slow"]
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
