//! The page against the sources of the product.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use regex::Regex;

use super::markdown;
use super::table::{Table, count, pauses, size, time};

/// Code that names the limits. It imports each list under the name of its crate's folder.
const RENDERER: [&str; 4] = [
    include_str!("fleet.rs"),
    include_str!("inputs.rs"),
    include_str!("rewards.rs"),
    include_str!("serving.rs"),
];

/// Numbers in a `limits.rs` that no input of a user meets.
const NEVER_MET: [&str; 6] = [
    // A quota of more than a century.
    "cli::HOURS_MAX",
    // The price of a template's checks.
    "data::PARTS_PER_FUEL",
    // The range in which advice is searched.
    "estimate::LENGTH_MAX",
    "estimate::LENGTH_STEP",
    "estimate::ROWS_MAX",
    // A floor in the sizing of a server, which refuses nothing.
    "spec::SERVER_SEQUENCES_MIN",
];

/// Returns everything below a folder, without tests, builds and hidden folders.
fn paths_below(folder: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || ["target", "tests"].contains(&name.as_str()) {
            continue;
        }
        if entry.file_type().unwrap().is_dir() {
            paths.extend(paths_below(&entry.path()));
        }
        paths.push(entry.path());
    }
    paths
}

/// Returns the items in a crate's `documented_limits`, and the numbers in its `limits.rs` files,
/// under the names that the renderer would use.
fn limits_of(src: &Path) -> Vec<String> {
    let export = Regex::new(r"pub use ([\w:]*::(\w+))(?: as (\w+))?;").unwrap();
    let number = Regex::new(r"const (\w+): (usize|[uif]\d+|Duration|ByteSize)").unwrap();
    let files = paths_below(src);
    let mut listed = Vec::new();
    let documented = src.join("documented_limits.rs");
    if files.contains(&documented) {
        let list = &fs::read_to_string(documented).unwrap();
        for found in export.captures_iter(list) {
            let name = found.get(3).map_or(&found[2], |alias| alias.as_str());
            listed.push((found[1].to_owned(), name.to_owned()));
        }
        let lines = list.matches("pub use").count();
        assert_eq!(listed.len(), lines, "{}: list one limit a line", src.display());
    }
    let mut names: Vec<String> = listed.iter().map(|(_, name)| name.clone()).collect();
    for file in files.iter().filter(|file| file.ends_with("limits.rs")) {
        let module = file.strip_prefix(src).unwrap().with_extension("");
        let module = module.to_string_lossy().replace('/', "::");
        for found in number.captures_iter(&fs::read_to_string(file).unwrap()) {
            let path = format!("crate::{module}::{}", &found[1]);
            if listed.iter().all(|(source, _)| *source != path) {
                names.push(found[1].to_owned());
            }
        }
    }
    names
}

#[test]
fn the_page_shows_every_limit() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let code = RENDERER.concat();
    let path = Regex::new(r"\w+::\w+").unwrap();
    let shown: BTreeSet<&str> = path.find_iter(&code).map(|found| found.as_str()).collect();
    let mut missing = BTreeSet::new();
    for src in paths_below(root).iter().filter(|path| path.ends_with("src")) {
        let list = src.parent().unwrap().file_name().unwrap().to_string_lossy();
        let limits = limits_of(src).into_iter().map(|name| format!("{list}::{name}"));
        missing.extend(limits.filter(|limit| !shown.contains(limit.as_str())));
    }
    let never_met = BTreeSet::from(NEVER_MET.map(String::from));
    let wrong: Vec<_> = missing.symmetric_difference(&never_met).collect();
    assert!(wrong.is_empty(), "give each a row, or correct NEVER_MET: {wrong:?}");
}

#[test]
fn the_renderer_has_no_figure_of_its_own() {
    let code_span = Regex::new("`[^`\n]*`").unwrap();
    // Names such as AVX-512 are no figures.
    let figure = Regex::new(r"[^\w-]\d").unwrap();
    for line in RENDERER.iter().flat_map(|code| code.lines()) {
        assert!(!figure.is_match(&code_span.replace_all(line, "")), "name this figure: {line}");
    }
}

#[test]
fn a_section_is_a_table_with_its_notes() {
    let table = Table::new("Files").row("one", size(16_u64 << 20)).row("all", count(16_384_u64));
    assert_eq!(
        table.note("More are refused.").to_string(),
        "## Files\n\n| what | limit |\n|---|---|\n| one | 16 MiB |\n| all | 16,384 |\n\nMore are refused.\n"
    );
}

#[test]
fn times_are_not_rounded() {
    assert_eq!(time(Duration::from_millis(500)), "0.5s");
    assert_eq!(time(Duration::from_secs(330)), "5m 30s");
    assert_eq!(pauses([2, 60, 3600].map(Duration::from_secs)), "2 s, then 1 min, then 1 h");
}

#[test]
fn every_row_has_two_cells() {
    let page = markdown();
    assert!(page.contains("| loops of one user at a time | 128 |"));
    for row in page.lines().filter(|line| line.starts_with('|')) {
        assert_eq!(row.matches('|').count(), 3, "{row}");
    }
}
