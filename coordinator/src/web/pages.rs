//! Pages and their assets. They are part of the program and need nothing from elsewhere.

use std::sync::LazyLock;

use axum::Router;
use axum::extract::Path;
use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;

use super::Web;

/// Paths of the pages, with their titles and scripts.
const PAGES: [(&str, &str, &str); 9] = [
    ("/", "Fleet", "fleet.js"),
    ("/jobs", "Jobs", "jobs.js"),
    ("/jobs/{id}", "Job", "job.js"),
    ("/sweeps", "Sweeps", "sweeps.js"),
    ("/sweeps/{name}", "Sweep", "sweep.js"),
    ("/compare", "Compare", "compare.js"),
    ("/results", "Adapters", "results.js"),
    ("/new", "New job", "new.js"),
    ("/sign-in", "Sign in", "sign-in.js"),
];

macro_rules! assets {
    ($($name:literal),+) => {
        [$(($name, include_str!(concat!("assets/", $name)))),+]
    };
}

const ASSETS: [(&str, &str); 19] = assets![
    "style.css",
    "icon.svg",
    "common.js",
    "scales.js",
    "analysis.js",
    "annotation.js",
    "generated.js",
    "charts.js",
    "answers.js",
    "fleet.js",
    "jobs.js",
    "job.js",
    "sweeps.js",
    "sweep.js",
    "choice.js",
    "compare.js",
    "results.js",
    "new.js",
    "sign-in.js"
];

/// Hash of all assets.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = blake3::Hasher::new();
    ASSETS.iter().for_each(|(_, text)| _ = hasher.update(text.as_bytes()));
    hasher.finalize().to_hex()[..12].to_owned()
});

pub(super) fn router() -> Router<Web> {
    let router = Router::new().route("/assets/{version}/{name}", get(asset));
    PAGES.into_iter().fold(router, |router, (path, title, script)| {
        router.route(path, get(move || async move { Html(page(title, script)) }))
    })
}

/// Returns the HTML of a page. Its script fills it. The version in the paths lets browsers keep the
/// assets until an upgrade.
fn page(title: &str, script: &str) -> String {
    let assets = format!("/assets/{}", *VERSION);
    format!(
        r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title} · Fleetune</title>
<link rel="icon" href="{assets}/icon.svg">
<link rel="stylesheet" href="{assets}/style.css">
<script src="{assets}/common.js"></script>
<script src="{assets}/scales.js" defer></script>
<script src="{assets}/analysis.js" defer></script>
<script src="{assets}/annotation.js" defer></script>
<script src="{assets}/generated.js" defer></script>
<script src="{assets}/charts.js" defer></script>
<script src="{assets}/choice.js" defer></script>
<script src="{assets}/answers.js" defer></script>
<script src="{assets}/{script}" defer></script>
<body>
<main id="main"><p class="muted">Loading…</p><noscript><p>This page needs JavaScript. `fleetune jobs` shows the same in a terminal.</p></noscript></main>
</html>
"#
    )
}

async fn asset(Path((_, name)): Path<(String, String)>) -> Response {
    let Some((name, text)) = ASSETS.iter().find(|(known, _)| *known == name) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let kind = match name.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CACHE_CONTROL, "public, max-age=31536000, immutable"),
    ];
    (headers, *text).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_is_small_and_has_no_external_requests() {
        let bytes: usize = ASSETS.iter().map(|(_, text)| text.len()).sum();
        assert!(bytes < 300_000, "{bytes} bytes");
        for (name, text) in ASSETS {
            let foreign =
                ["//cdn", "https://", "@import"].iter().find(|part| text.contains(**part));
            assert_eq!(foreign, None, "{name}");
        }
        for (_, _, script) in PAGES {
            assert!(ASSETS.iter().any(|(name, _)| *name == script), "{script}");
        }
    }
}
