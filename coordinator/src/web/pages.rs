//! Pages and their assets. They are part of the program and need nothing from elsewhere.

use std::sync::LazyLock;

use axum::Router;
use axum::extract::Path;
use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;

use super::Web;

/// Paths of the pages, with their titles and scripts.
const PAGES: [(&str, &str, &str); 13] = [
    ("/", "Fleet", "fleet.js"),
    ("/agents/{agent}", "Machine", "machine.js"),
    ("/jobs", "Jobs", "jobs.js"),
    ("/jobs/{id}", "Job", "job.js"),
    ("/sweeps", "Sweeps", "sweeps.js"),
    ("/sweeps/{name}", "Sweep", "sweep.js"),
    ("/pipelines", "Pipelines", "pipelines.js"),
    ("/compare", "Compare", "compare.js"),
    ("/results", "Adapters", "results.js"),
    ("/models", "Models", "models.js"),
    ("/models/{name}", "Model", "model.js"),
    ("/new", "New job", "new.js"),
    ("/sign-in", "Sign in", "sign-in.js"),
];

/// Scripts of pages that import other files. Like all scripts, they see the names of `common.js`.
const MODULES: [&str; 10] = [
    "compare.js",
    "fleet.js",
    "jobs.js",
    "machine.js",
    "sweeps.js",
    "sweep.js",
    "pipelines.js",
    "results.js",
    "models.js",
    "model.js",
];

macro_rules! assets {
    ($($name:literal),+) => {
        [$(($name, include_str!(concat!("assets/", $name)))),+]
    };
}

const ASSETS: [(&str, &str); 33] = assets![
    "style.css",
    "icon.svg",
    "common.js",
    "scales.js",
    "analysis.js",
    "annotation.js",
    "generated.js",
    "charts.js",
    "answers.js",
    "times.js",
    "tables.js",
    "trials.js",
    "study.js",
    "fleet.js",
    "fleet-parts.js",
    "machine.js",
    "jobs.js",
    "job-groups.js",
    "job.js",
    "sweeps.js",
    "sweep.js",
    "sweep-controls.js",
    "sweep-progress.js",
    "pipelines.js",
    "pipeline-table.js",
    "choice.js",
    "compare.js",
    "results.js",
    "models.js",
    "model.js",
    "model-aliases.js",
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
    let loading = if MODULES.contains(&script) { r#"type="module""# } else { "defer" };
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
<script src="{assets}/{script}" {loading}></script>
<body>
<main id="main"><p class="muted">Loading…</p><noscript><p>This page needs JavaScript. `fleetune job list` shows the same in a terminal.</p></noscript></main>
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
            let is_page = PAGES.iter().any(|(_, _, script)| *script == name);
            for rest in text.split("} from \"./").skip(1) {
                let (file, _) = rest.split_once('"').unwrap();
                assert!(ASSETS.iter().any(|(known, _)| *known == file), "{name}: {file}");
                assert!(!is_page || MODULES.contains(&name), "{name} is no module");
                imports += 1;
            }
        }
        assert!(imports >= MODULES.len());
    }
}
