//! Reference of the JSON output: the keys that `output` describes.

use crate::output::JSON_SECTIONS;

pub(super) fn markdown() -> String {
    JSON_SECTIONS.join("\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manual::Section;

    #[test]
    fn every_link_within_the_page_has_its_section() {
        let page = markdown();
        let anchors = Vec::from_iter(Section::all(&page).into_iter().map(|it| it.anchor));
        let links = page.split("](#").skip(1).map(|rest| rest.split_once(')').unwrap().0);
        for link in links.chain(["comparisons"]) {
            assert!(anchors.iter().any(|anchor| anchor == link), "{link}");
        }
    }
}
