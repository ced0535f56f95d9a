//! Findings as a table, as JSON, or as the names of the checks with a problem.

use std::cmp::Reverse;

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use super::finding::{Finding, Status};
use crate::output::{Colour, Field, Show, Style, Table, sanitize_line, to_json};
use crate::secrets::Secrets;

/// Findings without secrets, sorted by check.
pub(super) struct Report(Vec<Finding>);

impl Report {
    pub(super) fn new(mut findings: Vec<Finding>, secrets: &Secrets) -> Self {
        for Finding { message, remedy, .. } in &mut findings {
            for text in remedy.iter_mut().chain([message]) {
                *text = sanitize_line(&secrets.hide(text));
            }
        }
        findings.sort_by_key(|finding| finding.check);
        Self(findings)
    }

    /// Returns the status of the worst problem, or `Ok` without one.
    pub(super) fn status(&self) -> Status {
        self.problems().map(|finding| finding.status).max().unwrap_or(Status::Ok)
    }

    fn counts(&self) -> String {
        let count = |status| self.0.iter().filter(|finding| finding.status == status).count();
        let [errors, warnings, open] =
            [Status::Error, Status::Warning, Status::Unchecked].map(count);
        format!("errors: {errors}, warnings: {warnings}, unchecked: {open}")
    }

    fn problems(&self) -> impl Iterator<Item = &Finding> {
        self.0.iter().filter(|finding| finding.status >= Status::Warning)
    }
}

/// Returns the name that a check or a status has in JSON.
fn word(value: impl Serialize) -> String {
    json!(value).as_str().unwrap_or_default().to_owned()
}

/// Returns a row for each of the `findings`, and one for its remedy.
fn rows<'a>(findings: impl IntoIterator<Item = &'a Finding>, style: Style) -> String {
    let mut table = Table::new(style, &["check", "status", "finding"]);
    for Finding { check, status, message, remedy } in findings {
        let colour = match status {
            Status::Ok => Colour::Good,
            Status::Unchecked => Colour::Quiet,
            Status::Warning => Colour::Waiting,
            Status::Error => Colour::Bad,
        };
        table.row([word(check).into(), Field::new(word(status), colour), message.clone().into()]);
        if let Some(remedy) = remedy {
            table.row(["".into(), "".into(), format!("→ {remedy}").into()]);
        }
    }
    table.text("")
}

/// `doctor` prints one object, also when its exit status is 1.
#[derive(Serialize, JsonSchema)]
pub(crate) struct DoctorJson<'a> {
    /// `ok`, `warning` or `error`.
    status: Status,
    findings: &'a [Finding],
}

impl Show for Report {
    fn table(&self, style: Style) -> String {
        format!("{}\n\n{}", rows(&self.0, style), self.counts())
    }

    /// Begins with the counts, and leaves out the checks that have passed.
    fn brief(&self, style: Style) -> String {
        let (passed, mut others): (Vec<_>, Vec<_>) =
            self.0.iter().partition(|finding| finding.status == Status::Ok);
        others.sort_by_key(|finding| Reverse(finding.status));
        let more = style.paint(Colour::Quiet, "(--verbose lists all)");
        let verdict = format!("{}, ok: {}  {more}", self.counts(), passed.len());
        if others.is_empty() { verdict } else { format!("{verdict}\n\n{}", rows(others, style)) }
    }

    fn json(&self) -> Value {
        to_json(&DoctorJson { status: self.status(), findings: &self.0 })
    }

    fn quiet(&self) -> String {
        let mut checks: Vec<_> = self.problems().map(|finding| word(finding.check)).collect();
        checks.dedup();
        checks.join("\n")
    }
}
