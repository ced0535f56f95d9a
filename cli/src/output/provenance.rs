//! Provenance of a model, as the lines of `job show` and `model show`.

use fleetune_shared::provenance::{
    BaseRevision, DIGEST_DIGITS_MIN, DataFileDigest, Provenance, RunProvenance,
};

use super::text::quantity;
use super::{Section, sanitize_line};

pub(crate) const PROVENANCE: Section = Section::of::<Provenance>("### Provenance");

/// Name of the fact that every view shows, however brief.
pub(super) const PARENT: &str = "parent";
/// Name of the fact that lists the earlier stages.
pub(super) const EARLIER: &str = "earlier";

/// Returns facts with their names. A text may have several lines, and is empty if it is unknown.
pub(super) fn provenance_facts(provenance: &Provenance) -> Vec<(&'static str, String)> {
    let Provenance { own, earlier_stages } = provenance;
    let program = own.fleetune_version.iter().map(|it| format!("Fleetune {it}"));
    vec![
        ("base", lines(own.bases.iter().map(base_line))),
        (PARENT, lines(own.parents.iter().cloned())),
        ("data files", lines(own.data.iter().map(file_line))),
        ("trained by", lines(program)),
        (EARLIER, lines(earlier_stages.iter().rev().flat_map(stage_lines))),
    ]
}

fn lines(texts: impl Iterator<Item = String>) -> String {
    Vec::from_iter(texts.map(|text| sanitize_line(&text))).join("\n")
}

fn base_line(BaseRevision { name, revision }: &BaseRevision) -> String {
    revision.as_ref().map_or_else(|| name.clone(), |revision| format!("{name}@{revision}"))
}

fn file_line(DataFileDigest { role, name, digest, rows }: &DataFileDigest) -> String {
    let rows = rows.map(|rows| format!(", {}", quantity(rows, "row"))).unwrap_or_default();
    format!("{name} ({role}{rows}, digest {digest:.DIGEST_DIGITS_MIN$})")
}

/// Returns a line for each data file of an earlier run, or its name alone.
fn stage_lines(run: &RunProvenance) -> Vec<String> {
    let title = match run.job {
        Some(id) => format!("job {id} {}", run.name),
        None => run.name.clone(),
    };
    if run.data.is_empty() {
        return vec![title];
    }
    run.data.iter().map(|file| format!("{title}: {}", file_line(file))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rows_of_a_file_are_not_rounded() {
        let (role, name, digest) = ("training".into(), "a.csv".into(), "ab".repeat(32));
        let line = file_line(&DataFileDigest { role, name, digest, rows: Some(12_345) });
        assert_eq!(line, "a.csv (training, 12,345 rows, digest abababababab)");
    }
}
