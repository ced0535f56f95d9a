use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::thread::{self, JoinHandle};

use fleetune_spec::Scores;
use fleetune_test_support::in_child_process;
use serde_json::{Value, json};

use super::{ask, assert_fails, externals, request};
use crate::Externals;

const SCORES: (&str, &str) = ("200 OK", r#"{"rewards": [0.5, null]}"#);

fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://me:secret%2F1@{}/score?key=secret2", listener.local_addr().unwrap());
    (listener, url)
}

/// Gives each reply, a status with further headers and a body, to one request. The thread returns
/// the requests.
fn serve(replies: &[(&str, &str)]) -> (String, JoinHandle<Vec<Value>>) {
    let (listener, url) = listen();
    let whole = |(status, body): &(&str, &str)| {
        format!(
            "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        )
    };
    let replies: Vec<String> = replies.iter().map(whole).collect();
    let exchange = move |reply: String| {
        let mut stream = BufReader::new(listener.accept().unwrap().0);
        let head = stream.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty());
        let length =
            head.filter_map(|line| line.strip_prefix("content-length: ")?.parse().ok()).last();
        let request = serde_json::from_reader(stream.by_ref().take(length.unwrap())).unwrap();
        // The client hangs up on a reply that is too long.
        _ = stream.get_mut().write_all(reply.as_bytes());
        request
    };
    (url, thread::spawn(move || replies.into_iter().map(exchange).collect()))
}

fn judge(url: &str, timeout: &str) -> Externals {
    externals(&json!([{"http": {"url": url, "timeout": timeout}}]), Path::new("."))
}

fn score(url: &str, timeout: &str) -> Result<Vec<Scores>, String> {
    let mut request = request(&["a", "b"], &json!({"answer": 1}));
    request.answers[1].prompt = json!([{"role": "user", "content": "question"}]);
    request.answers[1].columns.clear();
    let scores = ask(&mut judge(url, timeout), &request);
    assert!(!format!("{scores:?}").contains("secret"), "{scores:?}");
    scores
}

#[test]
fn a_busy_server_gets_the_request_again() {
    let (url, server) = serve(&[("503 Busy", ""), ("429 Slow\r\nretry-after: 0", ""), SCORES]);
    assert_eq!(score(&url, "1m"), Ok(vec![vec![Some(0.5), None]]));
    let expected = json!({
        "step": 3,
        "steps_total": 10,
        "prompts": ["question", [{"role": "user", "content": "question"}]],
        "completions": ["a", [{"role": "assistant", "content": "b"}]],
        "completion_ids": [[97], [98]],
        "columns": {"answer": [1, null]},
        "completion_reply": ["a", "b"],
        "completion_reasoning": ["", ""],
        "completion_tool_calls": [[], []],
        "completion_raw": ["a", "b"],
    });
    assert_eq!(server.join().unwrap(), vec![expected; 3]);
}

#[test]
fn a_lasting_fault_is_an_error_without_the_urls_secrets() {
    let long = " ".repeat(17 << 20);
    for (reply, cause) in [
        (("404 Absent", "no /score?key=secret2"), "status 404 and `no /score?key=…`"),
        (("200 OK", "<p>hello me:secret%2F1"), "expected JSON"),
        (("401 Denied", "no me:secret/1"), "status 401 and `no me:…`"),
        (("200 OK", r#"{"rewards": [1]}"#), "1 scores for 2 answers"),
        (("307 Moved\r\nlocation: /other", ""), "redirects"),
        (("200 OK", &long), "more than 16 MiB"),
    ] {
        assert_fails(score(&serve(&[reply]).0, "1m"), cause);
    }
}

#[test]
fn a_silent_server_ends_in_a_timeout_or_a_stop() {
    let (listener, url) = listen();
    assert_fails(score(&url, "100ms"), "no scores within 100ms");
    listener.set_nonblocking(true).unwrap();
    let stopped =
        judge(&url, "1h").score(&request(&["a"], &json!({})), &|| listener.accept().is_ok());
    assert_eq!(stopped.unwrap(), None);
}

#[test]
fn loopback_takes_no_proxy() {
    let (_proxy, url) = listen();
    let setting = format!("ALL_PROXY={}", url.split("/score").next().unwrap());
    in_child_process(&[&setting, "NO_PROXY=", "no_proxy="], || {
        assert_eq!(score(&serve(&[SCORES]).0, "20s"), Ok(vec![vec![Some(0.5), None]]));
    });
}
