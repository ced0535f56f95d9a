//! `fleetune docs`.

use std::path::PathBuf;

use clap::Args;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::Failure;
use crate::commands::program;
use crate::context::Context;
use crate::manual::{Page, Program, Section, search};
use crate::output::{Mode, Output, for_terminal, sanitize_line, to_json};

/// Where the packages put the site, relative to the folder above the program's.
const SITE: &str = "share/doc/fleetune/html/index.html";

/// Read or search the manual, without a network
#[derive(Debug, Args)]
pub(crate) struct Docs {
    /// A page such as `faq`, a section such as `monitor#free-disk-space`, or words to search for [default: the list of pages]
    ///
    /// A terminal shows the text in the pager that PAGER names, or in `less`. A pipe or a file gets Markdown.
    #[arg(value_name = "TOPIC")]
    words: Vec<String>,
    /// Search for the words, even if a page has that name
    #[arg(long, requires = "words")]
    search: bool,
}

impl Docs {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let output = context.output;
        let program = program();
        if self.words.is_empty() {
            return index(output, &program);
        }
        let query = self.words.join(" ");
        let (name, anchor) = query.split_once('#').unwrap_or((&query, ""));
        match Page::named(name) {
            Some(page) if !self.search => {
                let home = if anchor.is_empty() { None } else { page.home_of(anchor, &program) };
                let page = home.unwrap_or(page);
                let markdown = page.markdown(&program);
                show(output, page, section(page, &markdown, anchor)?)
            }
            _ => matches(output, &query, &program),
        }
    }
}

/// Lists the pages, and names the site if a package has installed it.
fn index(output: Output, program: &Program) -> Result<(), Failure> {
    if output.mode != Mode::Table {
        let pages = Page::all().map(|page| (page.topic(), page.title().to_owned()));
        return list(output, &pages.collect::<Vec<_>>());
    }
    let page = Page::all().next().expect("the index");
    let mut markdown = page.markdown(program);
    markdown += "\nRead a page with `fleetune docs TOPIC`, or search with `fleetune docs WORDS`.\n";
    markdown.extend(site().map(|site| format!("In a browser, open `{}`.\n", site.display())));
    show(output, page, &markdown)
}

fn site() -> Option<PathBuf> {
    let site = std::env::current_exe().ok()?.parent()?.parent()?.join(SITE);
    site.is_file().then_some(site)
}

/// Returns the section with an anchor, or the whole page for an empty anchor.
fn section<'a>(page: Page, markdown: &'a str, anchor: &str) -> Result<&'a str, Failure> {
    if anchor.is_empty() {
        return Ok(markdown);
    }
    let sections = Section::all(markdown);
    if let Some(section) = sections.iter().find(|it| it.is_named(anchor)) {
        return Ok(section.whole);
    }
    let topic = page.topic();
    let message = format!("`{topic}` has no section `{}`", sanitize_line(anchor));
    let hint =
        format!("`fleetune docs {topic}` shows the page, and `fleetune docs WORDS` searches");
    Err(Failure::new("not_found", message).hint(hint))
}

fn show(output: Output, page: Page, markdown: &str) -> Result<(), Failure> {
    if output.mode == Mode::Table && output.style().width.is_some() {
        let target = |link: &str| {
            if link.contains("://") {
                return Some(link.to_owned());
            }
            page.linked_topic(link).map(|topic| format!("docs {topic}"))
        };
        return output.paged(&for_terminal(markdown, output.style(), &target));
    }
    let (topic, title) = (page.topic(), page.title());
    let json = || to_json(&PageJson { topic: &topic, title, markdown: Some(markdown) });
    output.result(markdown.trim_end(), &topic, json)
}

fn matches(output: Output, query: &str, program: &Program) -> Result<(), Failure> {
    let found: Vec<_> = search(query, program).into_iter().map(|it| (it.topic, it.title)).collect();
    if found.is_empty() {
        let message = format!("the manual has nothing on `{}`", sanitize_line(query));
        let hint = "try other words; `fleetune docs` lists the pages";
        return Err(Failure::new("not_found", message).hint(hint));
    }
    list(output, &found)
}

/// Prints topics with their titles.
fn list(output: Output, entries: &[(String, String)]) -> Result<(), Failure> {
    let text = entries.iter().map(|(topic, title)| format!("{title}\n    fleetune docs {topic}"));
    let topics: Vec<&str> = entries.iter().map(|(topic, _)| topic.as_str()).collect();
    let json =
        entries.iter().map(|(topic, title)| to_json(&PageJson { topic, title, markdown: None }));
    let text = text.collect::<Vec<_>>().join("\n");
    output.result(&text, &topics.join("\n"), || Value::from_iter(json))
}

/// `docs TOPIC` prints one object, and a search or the list of pages a list of objects.
#[derive(Serialize, JsonSchema)]
pub(crate) struct PageJson<'a> {
    /// `topic`, `title`: The name that `fleetune docs` takes, and the title.
    topic: &'a str,
    title: &'a str,
    /// The text of the page or section; lists do not have it.
    #[serde(skip_serializing_if = "Option::is_none")]
    markdown: Option<&'a str>,
}
