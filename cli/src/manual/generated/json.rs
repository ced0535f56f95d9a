//! Reference of the JSON output.

use crate::output::Section;

/// Returns the sections. One with an undescribed key is replaced by that error, and fails a test.
pub(super) fn markdown(sections: &[&[Section]]) -> String {
    let text = |section: &Section| section.markdown().unwrap_or_else(|error| error);
    Vec::from_iter(sections.concat().iter().map(text)).join("\n\n")
}

#[cfg(test)]
mod tests {
    use super::markdown;
    use crate::commands::program;
    use crate::manual::Section;

    #[test]
    fn every_key_has_a_description() {
        let errors =
            Vec::from_iter(program().json.concat().iter().filter_map(|it| it.markdown().err()));
        assert!(errors.is_empty(), "{errors:#?}");
    }

    #[test]
    fn every_link_within_the_page_has_its_section() {
        let page = markdown(program().json);
        let anchors = Vec::from_iter(Section::all(&page).into_iter().map(|it| it.anchor));
        let links = page.split("](#").skip(1).map(|rest| rest.split_once(')').unwrap().0);
        for link in links.chain(["comparisons"]) {
            assert!(anchors.iter().any(|anchor| anchor == link), "{link}");
        }
    }
}
