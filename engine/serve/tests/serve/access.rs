//! The key, and the guards of a server without one.

use fleetune_serve::{ApiKey, Catalog, Site};
use serde_json::json;

use crate::lab::{Lab, Reply, TEXT, request, text};

async fn send(lab: &Lab, path: &str, headers: &[(&'static str, &str)]) -> Reply {
    let mut request =
        request(if path == TEXT { "POST" } else { "GET" }, path, text(json!({})).to_string());
    for (name, value) in headers {
        request.headers_mut().insert(*name, value.parse().unwrap());
    }
    lab.send(request).await
}

#[tokio::test]
async fn the_key_closes_everything_but_monitoring() {
    let mut lab = Lab::new();
    lab.site = Site::new(Catalog::default(), ApiKey::new("secret"), "1.2.3");
    lab.get("/health").await.error(503, "unavailable");
    lab.site.open(lab.server.clone());
    for path in [
        TEXT,
        "/v1/models",
        "/v1/models/tiny",
        "/v1/load_lora_adapter",
        "/v1/other",
        "/tokenizer_info",
        "/models/tiny/tokenize",
    ] {
        send(&lab, path, &[]).await.error(401, "invalid_api_key");
        for wrong in ["Bearer secre", "Bearer ", "Basic secret", "secret"] {
            send(&lab, path, &[("authorization", wrong)]).await.error(401, "invalid_api_key");
        }
    }
    send(&lab, TEXT, &[("authorization", "Bearer secret"), ("host", "gpu-box:8000")]).await.json();
    for path in ["/health", "/ping", "/load", "/metrics"] {
        assert_eq!(lab.get(path).await.status, 200, "{path}");
        send(&lab, path, &[("via", "1.1 proxy")]).await.error(401, "invalid_api_key");
    }
    assert_eq!(lab.get("/version").await.json(), json!({"version": "1.2.3"}));
    assert!(["", "two words", "schlüssel"].iter().all(|key| ApiKey::new(key).is_none()));
}

#[tokio::test]
async fn without_a_key_foreign_pages_and_proxies_are_refused() {
    let lab = Lab::new();
    for header in [
        ("host", "page.example:8000"),
        ("host", "localhost.page.example"),
        ("origin", "https://page.example"),
        ("origin", "http://localhost:3000"),
        ("origin", "null"),
        ("x-forwarded-for", "192.0.2.7"),
    ] {
        send(&lab, TEXT, &[header]).await.error(403, "forbidden");
        send(&lab, "/metrics", &[header]).await.error(403, "forbidden");
    }
    for header in [
        ("host", "127.0.0.1"),
        ("host", "[::1]:8000"),
        ("host", "[::1]"),
        ("origin", "http://localhost:8000"),
    ] {
        send(&lab, TEXT, &[header]).await.json();
    }
}

#[tokio::test]
async fn every_response_has_an_id() {
    let lab = Lab::new();
    assert_eq!(send(&lab, TEXT, &[("x-request-id", "mine")]).await.headers["x-request-id"], "mine");
    assert!(lab.get("/absent").await.headers["x-request-id"].to_str().unwrap().starts_with("req-"));
}
