//! Pages and their assets. They are part of the program and need nothing from elsewhere.

use std::sync::LazyLock;

use axum::Router;
use axum::extract::Path;
use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;

use super::Web;

/// Paths of the pages, with their titles and scripts.
const PAGES: [(&str, &str, &str); 14] = [
    ("/", "Fleet", "fleet.js"),
    ("/agents/{agent}", "Machine", "machine.js"),
    ("/jobs", "Jobs", "jobs.js"),
    ("/jobs/{id}", "Job", "job.js"),
    ("/sweeps", "Sweeps", "sweeps.js"),
    ("/sweeps/{name}", "Sweep", "sweep.js"),
    ("/pipelines", "Pipelines", "pipelines.js"),
    ("/pipelines/{name}", "Pipeline", "pipeline.js"),
    ("/compare", "Compare", "compare.js"),
    ("/results", "Adapters", "results.js"),
    ("/models", "Models", "models.js"),
    ("/models/{name}", "Model", "model.js"),
    ("/new", "New job", "new.js"),
    ("/sign-in", "Sign in", "sign-in.js"),
];

macro_rules! assets {
    ($($name:literal),+) => {
        [$(($name, include_str!(concat!("assets/", $name)))),+]
    };
}

const ASSETS: &[(&str, &str)] = &assets![
    "style.css",
    "icon.svg",
    "actions.js",
    "address.js",
    "agents.js",
    "analysis.js",
    "annotation.js",
    "answer-table.js",
    "answers.js",
    "chart-view.js",
    "charts.js",
    "choice.js",
    "compare.js",
    "controls.js",
    "differences.js",
    "evaluation.js",
    "fleet-coordinators.js",
    "fleet-gpus.js",
    "fleet-queue.js",
    "fleet.js",
    "format.js",
    "generated.js",
    "group-list.js",
    "htm.min.js",
    "job-actions.js",
    "job-figures.js",
    "job-files.js",
    "job-groups.js",
    "job-names.js",
    "job.js",
    "jobs.js",
    "labels.js",
    "line-chart.js",
    "live.js",
    "machine.js",
    "memory.js",
    "model-aliases.js",
    "model-promotion.js",
    "model.js",
    "models.js",
    "new.js",
    "parallel.js",
    "pipeline-table.js",
    "pipeline.js",
    "pipelines.js",
    "preact-hooks.min.js",
    "preact.min.js",
    "render.js",
    "requests.js",
    "results.js",
    "scales.js",
    "scores.js",
    "shell.js",
    "sign-in.js",
    "study.js",
    "sweep-controls.js",
    "sweep-progress.js",
    "sweep.js",
    "sweeps.js",
    "tables.js",
    "text.js",
    "theme.js",
    "times.js",
    "trials.js"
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
        router.route(path, get(move || async move { view(title, script) }))
    })
}

/// Returns a page that its script fills.
fn view(title: &str, script: &str) -> Html<String> {
    let content = format!(
        r#"<p class="muted">Loading…</p>
<noscript><p>This page needs JavaScript. `fleetune job list` shows the same in a terminal.</p></noscript>
<script src="/assets/{}/{script}" type="module"></script>"#,
        *VERSION
    );
    page(title, &content)
}

/// Returns the page for an address that no route has.
pub(crate) fn not_found() -> Response {
    let content = r#"<h1>This address has no page</h1><p><a href="/">Go to the fleet</a></p>"#;
    (StatusCode::NOT_FOUND, page("No such page", content)).into_response()
}

/// The version in the paths lets browsers keep the assets until an upgrade.
fn page(title: &str, content: &str) -> Html<String> {
    let assets = format!("/assets/{}", *VERSION);
    Html(format!(
        r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title} · Fleetune</title>
<link rel="icon" href="{assets}/icon.svg">
<link rel="stylesheet" href="{assets}/style.css">
<script src="{assets}/theme.js"></script>
<body>
<main id="main">{content}</main>
</html>
"#
    ))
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
    use std::collections::BTreeSet;

    use fleetune_shared::recipe::keys::{Fact, Key};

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

    #[test]
    fn the_page_knows_the_keys_that_are_paths() {
        let (_, script) = ASSETS.iter().find(|(name, _)| *name == "trials.js").unwrap();
        let (_, rest) = script.split_once("const PATHS = [").unwrap();
        let listed = rest.split_once(']').unwrap().0.split('"').skip(1).step_by(2);
        let paths = Key::all().filter(|key| key.has(Fact::Path)).map(|key| key.name());
        assert_eq!(BTreeSet::from_iter(listed), BTreeSet::from_iter(paths));
    }

    #[test]
    fn imported_files_are_assets() {
        let mut imports = 0;
        for (name, text) in ASSETS {
            for rest in text.split(" from \"./").skip(1) {
                let (file, _) = rest.split_once('"').unwrap();
                assert!(ASSETS.iter().any(|(known, _)| *known == file), "{name}: {file}");
                imports += 1;
            }
        }
        assert!(imports >= PAGES.len());
    }
}
