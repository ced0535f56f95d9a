//! The manual that `fleetune docs` shows: the user pages of `docs`, the release notes and the
//! reports of benchmarks, which `build.rs` embeds.
//!
//! A topic is a page's name, such as `backup`, and may end with a section's anchor after a `#`.

mod generated;
mod search;
mod sections;

pub(crate) use search::search;
pub(crate) use sections::Section;

use clap::Command;

/// Each page's path, relative to `docs` and without `.md`, and its text as committed.
const SOURCES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/pages.rs"));
/// Path of the page that lists all others.
const INDEX: &str = "README";
/// Folder of the pages that the page of benchmarks lists, whose topics begin with `benchmarks/`.
const REPORTS: &str = "../bench/reports/";

/// Definitions from which the reference pages are generated.
pub(crate) struct Program {
    pub(crate) line: Command,
    /// Sections of the reference of the JSON output, in order.
    pub(crate) json: &'static [&'static [crate::output::Section]],
}

/// Page of the manual.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Page {
    path: &'static str,
    source: &'static str,
}

impl Page {
    /// Returns all pages, the index first.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        SOURCES.iter().map(|&(path, source)| Self { path, source })
    }

    /// Finds a page by its name or its path, in any letter case. The path may be that of a link.
    pub(crate) fn named(name: &str) -> Option<Self> {
        let name = name.trim_start_matches("../").trim_start_matches("docs/");
        let name = name.strip_suffix(".md").unwrap_or(name);
        Self::all().find(|page| {
            page.path.strip_prefix("../") == Some(name)
                || page.names().iter().any(|it| it.eq_ignore_ascii_case(name))
        })
    }

    /// Returns the page that has a section: this one, or else the only other one.
    ///
    /// Messages and files of earlier releases name sections that have since moved.
    pub(crate) fn home_of(self, anchor: &str, program: &Program) -> Option<Self> {
        let has_section = |page: &Self| {
            let markdown = page.markdown(program);
            Section::all(&markdown).iter().any(|it| it.is_named(anchor))
        };
        if has_section(&self) {
            return Some(self);
        }
        let mut others = Self::all().filter(has_section);
        let first = others.next()?;
        others.next().is_none().then_some(first)
    }

    fn is_guide(self) -> bool {
        matches!(self.path.split_once('/'), Some(("start" | "train" | "operate", _)))
    }

    /// Returns the names that stand for the page, the shorter first. A folder's is its `README`'s.
    fn names(self) -> [String; 2] {
        if let Some(stem) = self.path.strip_prefix(REPORTS) {
            return [stem.to_owned(), format!("benchmarks/{stem}")];
        }
        let path = self.path.trim_start_matches("../");
        let names = match path.split_once('/') {
            Some((folder, INDEX)) => [folder, path],
            Some((_, stem)) => [stem, path],
            None if path == INDEX => ["index", path],
            None => [path, path],
        };
        names.map(str::to_owned)
    }

    /// Returns the shortest name by which [`Self::named`] finds this page.
    pub(crate) fn topic(self) -> String {
        let [short, long] = self.names();
        let is_enough = Self::named(&short).is_some_and(|page| page.path == self.path);
        if is_enough { short } else { long }.to_lowercase()
    }

    pub(crate) fn title(self) -> &'static str {
        self.source.lines().next().unwrap_or_default().trim_start_matches("# ")
    }

    /// Returns the page's Markdown with its generated parts.
    pub(crate) fn markdown(self, program: &Program) -> String {
        generated::filled_in(self.source, program)
    }

    /// Returns the topic that a relative link on this page leads to, unless that is not embedded.
    pub(crate) fn linked_topic(self, link: &str) -> Option<String> {
        let (file, anchor) = link.split_at(link.find('#').unwrap_or(link.len()));
        if file.is_empty() {
            return Some(format!("{}{anchor}", self.topic()));
        }
        let from_root = |path: &str| {
            let mut steps = vec!["docs"];
            for step in path.split('/') {
                if step == ".." {
                    steps.pop();
                } else {
                    steps.push(step);
                }
            }
            steps.join("/")
        };
        let target = from_root(&format!("{}/../{}", self.path, file.strip_suffix(".md")?));
        let page = Self::all().find(|page| from_root(page.path) == target)?;
        Some(format!("{}{anchor}", page.topic()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path_of(name: &str) -> Option<&'static str> {
        Page::named(name).map(|page| page.path)
    }

    #[test]
    fn a_page_is_found_by_its_name_its_path_and_a_link() {
        for name in ["backup", "Backup", "operate/backup", "../operate/backup.md"] {
            assert_eq!(path_of(name), Some("operate/backup"), "{name}");
        }
        assert_eq!(path_of("serving"), Some("reference/serving"));
        assert_eq!(path_of("benchmarks"), Some("benchmarks/README"));
        assert_eq!(path_of("changelog"), Some("../CHANGELOG"));
        for name in ["build", "benchmarks/build", "../../bench/reports/build.md"] {
            assert_eq!(path_of(name), Some("../bench/reports/build"), "{name}");
        }
        assert_eq!(path_of(""), None);
    }

    #[test]
    fn a_section_that_has_moved_is_found_on_its_new_page() {
        let program = crate::commands::program();
        let home =
            |anchor| Page::named("set-up").unwrap().home_of(anchor, &program).map(Page::topic);
        assert_eq!(home("add-users").unwrap(), "set-up");
        assert_eq!(home("autoscale-with-keda").unwrap(), "slurm-and-kubernetes");
        assert_eq!(home("sweeps"), None, "several pages have it");
    }

    #[test]
    fn the_upgrade_steps_of_a_version_are_in_the_program() {
        let topic = Page::named("changelog").unwrap().linked_topic("docs/releases/0.5.0.md");
        assert_eq!(topic.unwrap(), "0.5.0");
        assert!(Page::named("0.5.0").unwrap().source.contains("\n## Upgrade steps\n"));
    }

    #[test]
    fn each_topic_finds_its_own_page() {
        for page in Page::all() {
            assert_eq!(path_of(&page.topic()), Some(page.path));
            assert!(page.source.starts_with("# "), "{} has no title", page.path);
        }
    }

    #[test]
    fn a_link_is_followed_from_the_folder_of_its_page() {
        let linked = |page, link| Page::named(page).unwrap().linked_topic(link);
        assert_eq!(linked("full-size", "serving.md#a").unwrap(), "benchmarks/serving#a");
        assert_eq!(linked("full-size", "../../docs/train/data.md").unwrap(), "data");
        assert_eq!(linked("backup", "../../bench/reports/build.md").unwrap(), "build");
        assert_eq!(linked("backup", "../reference/serving.md").unwrap(), "serving");
        assert_eq!(linked("backup", "#restore").unwrap(), "backup#restore");
        assert_eq!(linked("backup", "../../CHANGELOG.md").unwrap(), "changelog");
        assert_eq!(linked("changelog", "docs/operate/upgrade.md").unwrap(), "upgrade");
        assert_eq!(linked("backup", "../../README.md"), None);
        assert_eq!(linked("backup", "https://example.org/serving.md"), None);
    }

    #[test]
    fn the_index_lists_every_page() {
        for page in Page::all().skip(1) {
            let (list, docs) = match page.path {
                path if path.starts_with(REPORTS) => ("benchmarks", "../"),
                path if path.starts_with("releases/") => ("changelog", "docs/"),
                _ => ("index", ""),
            };
            let link = format!("]({docs}{}.md)", page.path);
            assert!(Page::named(list).unwrap().source.contains(&link), "{}", page.path);
        }
    }
}
