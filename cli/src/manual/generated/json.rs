//! Reference of the JSON output: the keys that `output` describes, and their old names.

use fleetune_shared::compat::ROOT;
use fleetune_shared::compat::renamed::{RENAMED_KEYS, RENAMED_VALUES};

use crate::output::JSON_SECTIONS;

const OLD_NAMES: &str = "\
## Old names

A renamed key is printed under both names, also in events, errors and `report.json`.
Maps with your own keys, such as `sweep_keys`, get no second names.
A recipe may have `gpu`, `card` or both; the later one counts.
The table names an object by the key that holds it or its list, and `sweep` stands for any sweep.

| key | old name | in |
|---|---|---|";

pub(super) fn markdown() -> String {
    format!("{}\n\n{}", JSON_SECTIONS.join("\n\n"), old_names())
}

fn old_names() -> String {
    let place = |object: &&str| match *object {
        ROOT => "the top level".to_owned(),
        name => format!("`{name}`"),
    };
    let keys = RENAMED_KEYS.map(|(objects, new, old)| {
        format!("| `{new}` | `{old}` | {} |", Vec::from_iter(objects.iter().map(place)).join(", "))
    });
    let values = RENAMED_VALUES.map(|[object, key, new, old]| {
        format!("Under the old name `{object}`, the `{key}` is `{old}` in place of `{new}`.")
    });
    format!("{OLD_NAMES}\n{}\n\n{}", keys.join("\n"), values.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manual::Section;

    #[test]
    fn old_names_come_from_the_tables_that_add_them() {
        let page = markdown();
        assert!(page.contains("\n| `gpus` | `cards` | the top level, `fleet`, `refused` |\n"));
        assert!(page.contains("`rung`, the `kind` is `bigger_card` in place of `bigger_gpu`."));
    }

    #[test]
    fn every_link_within_the_page_has_its_section() {
        let page = markdown();
        let anchors = Vec::from_iter(Section::all(&page).into_iter().map(|it| it.anchor));
        let links = page.split("](#").skip(1).map(|rest| rest.split_once(')').unwrap().0);
        for link in links.chain(["comparisons", "old-names"]) {
            assert!(anchors.iter().any(|anchor| anchor == link), "{link}");
        }
    }
}
