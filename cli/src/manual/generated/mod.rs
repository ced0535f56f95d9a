//! The parts of the reference that the program writes from its own definitions.
//!
//! A page has a copy of its part between the lines `<!-- generated: PART -->` and [`END`], for those
//! who read it in the repository. `just reference` rewrites the copies.

mod commands;
mod json;
mod keys;
mod limits;
mod metrics;
mod routes;
mod variables;

use super::Program;

const START: &str = "<!-- generated: ";
const END: &str = "<!-- end of the generated part; `just reference` rewrites it -->\n";

/// Returns the Markdown of a part, or `None` for an unknown name.
fn part(name: &str, program: &Program) -> Option<String> {
    Some(match name {
        "commands" => commands::markdown(&program.line),
        "variables" => variables::markdown(&program.line),
        "keys" => keys::markdown(),
        "metrics" => metrics::markdown(),
        "json" => json::markdown(program.json),
        "routes" => routes::markdown(),
        "limits" => limits::markdown(),
        _ => return None,
    })
}

/// Page with a generated part, without the two lines that mark it.
struct Template<'a> {
    before: &'a str,
    name: &'a str,
    after: &'a str,
}

impl<'a> Template<'a> {
    fn parse(source: &'a str) -> Option<Self> {
        let (before, rest) = source.split_once(START)?;
        let (name, rest) = rest.split_once(" -->\n")?;
        let (_copy, after) = rest.split_once(END)?;
        Some(Self { before, name, after })
    }
}

/// Returns a page with its generated part in place.
pub(super) fn filled_in(source: &str, program: &Program) -> String {
    let filled = Template::parse(source).and_then(|Template { before, name, after }| {
        Some(format!("{before}{}\n{after}", part(name, program)?.trim_end()))
    });
    filled.unwrap_or_else(|| source.to_owned())
}

#[cfg(test)]
mod tests {
    use std::{env, fs};

    use super::*;
    use crate::commands::program;
    use crate::manual::Page;

    #[test]
    fn every_part_that_a_page_names_exists() {
        let program = program();
        for page in Page::all() {
            assert!(!page.markdown(&program).contains("<!--"), "{}", page.topic());
        }
    }

    #[test]
    fn the_copy_of_a_part_is_replaced() {
        let source = format!("# A\n\n{START}limits -->\n\nstale\n\n{END}\n## B\n");
        let expected = format!("# A\n\n{}\n\n## B\n", limits::markdown().trim_end());
        assert_eq!(filled_in(&source, &program()), expected);
    }

    #[test]
    fn the_committed_pages_are_current() {
        let program = program();
        for page in Page::all() {
            let Some(Template { before, name, after }) = Template::parse(page.source) else {
                continue;
            };
            let text = part(name, &program).expect("a known part");
            let current =
                format!("{before}{START}{name} -->\n\n{}\n\n{END}{after}", text.trim_end());
            if current != page.source {
                let file = format!("docs/{}.md", page.path);
                let may_write = env::var_os("FLEETUNE_FREEZE").is_some();
                assert!(may_write, "{file} differs from the code; run `just reference`");
                fs::write(format!("{}/../{file}", env!("CARGO_MANIFEST_DIR")), current).unwrap();
            }
        }
    }
}
