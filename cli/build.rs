//! Lists the pages of the manual, and sets the text of `--version`: the package's version and, in a
//! release build, the commit.

use std::path::Path;
use std::process::Command;
use std::{env, fs, io};

/// Folders that the program embeds, relative to `docs`. Where two have a page of one name, that
/// name alone means the earlier one's.
const PARTS: [&str; 7] =
    ["start", "train", "operate", "reference", "benchmarks", "../bench/reports", "releases"];

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=commit.txt");
    // With the commit in it, a dev build would be out of date after each one.
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = if is_release { commit() } else { "dev build".into() };
    println!("cargo::rustc-env=FLEETUNE_VERSION={} ({commit})", env!("CARGO_PKG_VERSION"));
    let out = env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?;
    fs::write(Path::new(&out).join("pages.rs"), pages()?)
}

/// Returns a Rust slice with each page's path, relative to `docs` and without `.md`, and its text.
fn pages() -> io::Result<String> {
    let mut paths = vec!["README".to_owned(), "../CHANGELOG".to_owned()];
    for part in PARTS {
        println!("cargo::rerun-if-changed=../docs/{part}");
        let first = paths.len();
        for entry in fs::read_dir(Path::new("../docs").join(part))? {
            let name = entry?.file_name();
            let name = name.to_string_lossy();
            paths.extend(name.strip_suffix(".md").map(|stem| format!("{part}/{stem}")));
        }
        paths[first..].sort();
    }
    let row = |path: &String| {
        let file = format!("/../docs/{path}.md");
        format!("({path:?}, include_str!(concat!(env!(\"CARGO_MANIFEST_DIR\"), {file:?}))),\n")
    };
    Ok(format!("&[\n{}]", paths.iter().map(row).collect::<String>()))
}

fn commit() -> String {
    // `git archive` writes the commit into this file.
    let archived = abbreviated(include_str!("commit.txt"));
    archived.or_else(checked_out).unwrap_or_else(|| "unknown commit".into())
}

fn abbreviated(hash: &str) -> Option<String> {
    hash.get(..7).filter(|start| start.bytes().all(|c| c.is_ascii_hexdigit())).map(str::to_owned)
}

/// Returns the commit of the working tree, and tells Cargo which files change with it.
fn checked_out() -> Option<String> {
    let commit = abbreviated(&git(&["rev-parse", "HEAD"])?)?;
    // Cargo runs the script on every build if a file that it watches is missing.
    let existing = |name: &str| {
        git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists())
    };
    let moves = ["logs/HEAD", "reftable", "refs/heads"].into_iter().find_map(existing);
    for path in existing("HEAD").into_iter().chain(moves) {
        println!("cargo::rerun-if-changed={path}");
    }
    Some(commit)
}

/// Runs git on the project's own repository, never on one that contains an unpacked archive.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("--git-dir=../.git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
