//! Reference of the coordinator's HTTP routes, from the table that its gate applies.

use fleetune_coordinator::gate::{HTTP_ROUTES, RouteRow};

pub(super) fn markdown() -> String {
    let mut blocks = Vec::new();
    for group in HTTP_ROUTES {
        blocks.push(format!("## {}\n\n{}", group.heading, group.text).trim_end().to_owned());
        blocks.extend(group.rows.iter().map(section));
    }
    blocks.join("\n\n")
}

fn section(row: &RouteRow) -> String {
    let callers = match row.roles() {
        None => "Needs no token.".to_owned(),
        Some(roles) => {
            format!("Roles: {}.", Vec::from_iter(roles.iter().map(|it| it.as_str())).join(", "))
        }
    };
    let routes = row.routes.join("\n");
    format!("### {}\n\n```text\n{routes}\n```\n\n{callers}\n\n{}", row.heading, row.text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manual::{Page, Section};

    #[test]
    fn a_section_has_its_routes_and_who_may_call_them() {
        let page = markdown();
        let sections = Section::all(&page);
        let text = |anchor| sections.iter().find(|it| it.anchor == anchor).unwrap().own;
        assert!(text("submit-a-job").contains("POST /api/jobs\n```\n\nRoles: submitter, admin."));
        assert!(text("list-jobs").contains("Roles: viewer, submitter, admin."));
        assert!(text("health-check").contains("Needs no token."));
    }

    #[test]
    fn every_link_to_the_json_reference_has_its_section() {
        let page = markdown();
        let json = Page::named("json").unwrap().markdown(&crate::commands::program());
        let sections = Section::all(&json);
        for rest in page.split("](json.md#").skip(1) {
            let (link, _) = rest.split_once(')').unwrap();
            assert!(sections.iter().any(|it| it.anchor == link), "{link}");
        }
    }
}
