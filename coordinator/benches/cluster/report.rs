//! Tables of results, and their file for `scripts/benchmark-tables`.

use std::fs;
use std::io::ErrorKind;
use std::process::Command;

use serde_json::{Map, Value, json};

use crate::Result;
use crate::options::{Options, Part};

pub(crate) struct Table {
    /// Sentences about the conditions.
    pub(crate) method: Vec<String>,
    pub(crate) columns: Vec<String>,
    pub(crate) rows: Vec<Vec<String>>,
}

/// Returns a percentile of at least one value, by the nearest rank.
pub(crate) fn percentile(values: impl Iterator<Item = f64>, percent: usize) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[(values.len() * percent).div_ceil(100).max(1) - 1]
}

/// Replaces the table of a part in the file of results.
pub(crate) fn record(options: &Options, part: Part, table: Table) -> Result<()> {
    let Table { mut method, columns, rows } = table;
    method.insert(0, machine()?);
    let mut tables: Map<String, Value> = match fs::read(&options.out) {
        Err(error) if error.kind() == ErrorKind::NotFound => Map::new(),
        text => serde_json::from_slice(&text?)?,
    };
    let before = options.before.is_some() && part == Part::Single;
    let flags = if before { " --before PROGRAM" } else { "" };
    let command = format!("just bench-cluster {}{flags}", part.as_str());
    let table = json!({
        "method": method, "commit": commit()?, "command": command, "columns": columns, "rows": rows
    });
    tables.insert(part.as_str().to_owned(), table);
    fs::write(&options.out, format!("{:#}\n", Value::Object(tables)))?;
    eprintln!("{} is recorded in {}", part.as_str(), options.out.display());
    Ok(())
}

fn machine() -> Result<String> {
    let text = fs::read_to_string("/proc/cpuinfo")?;
    let name = text.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let name = name.map_or("an unknown CPU", |(_, name)| name);
    let cores = std::thread::available_parallelism()?;
    let build = if cfg!(debug_assertions) { ", in a build of the `dev` profile" } else { "" };
    Ok(format!("All servers and clients share one disk and {cores} cores of {name}{build}."))
}

fn commit() -> Result<String> {
    let mut git = Command::new("git");
    git.args(["rev-parse", "--short", "HEAD"]).current_dir(env!("CARGO_MANIFEST_DIR"));
    let output = git.output()?;
    let commit = String::from_utf8(output.stdout)?.trim().to_owned();
    Ok(if output.status.success() { commit } else { "unknown".into() })
}
