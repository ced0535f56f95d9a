//! Result of the choice of columns: a role for each, and the keys that read the rows so.

use fleetune_shared::Notice;
use fleetune_shared::recipe::DataFormat;
use schemars::JsonSchema;
use serde::{Serialize, Serializer};
use serde_json::Value;

use super::answer::Answer;
use super::table::{Column, names};
use crate::Failure;
use crate::output::{Style, Table, sanitize_line};

/// Remedy for a wrong or missing choice.
pub(super) const FLAGS: &str = "--prompt-column NAME and --answer-column NAME choose the columns";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Prompt,
    Options,
    /// Images, which the model sees with the prompt.
    Image,
    Answer,
    /// Messages or token ids, which hold both prompt and answer.
    Conversation,
    /// Plain text, all of which is learned.
    Text,
    LeftOut,
}

impl Role {
    /// Returns its name in JSON.
    pub(super) fn key(self) -> &'static str {
        match self {
            Self::Prompt => "prompt",
            Self::Options => "options",
            Self::Image => "image",
            Self::Answer => "answer",
            Self::Conversation => "conversation",
            Self::Text => "text",
            Self::LeftOut => "left_out",
        }
    }

    pub(super) fn is_asked(self) -> bool {
        matches!(self, Self::Prompt | Self::Options)
    }
}

impl Serialize for Role {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self.key())
    }
}

/// Use of one column.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(super) struct Usage {
    /// `name`, `role`, `reason`: Each column of the data, and why it has its role: `prompt`,
    /// `options`, `image`, `answer`, `conversation`, `text` or `left_out`.
    pub(super) name: String,
    #[schemars(with = "String")]
    pub(super) role: Role,
    pub(super) reason: String,
}

#[derive(Debug, Default)]
pub(super) struct Choice<'a> {
    /// Format of rows that are read as written.
    pub(super) format: Option<DataFormat>,
    /// Columns that training reads beside any prompt, such as `system`.
    pub(super) reserved: Vec<String>,
    /// Every column: those with images, then the others in the order of the table.
    pub(super) columns: Vec<Usage>,
    /// Keys for the recipe, each with its comment.
    pub(super) keys: Vec<(&'static str, Value, &'static str)>,
    /// Template of the prompt; `None` if the rows have a prompt and an answer as they are.
    pub(super) prompt: Option<String>,
    /// Answer that the held-out rows are scored by, or that a template must write.
    pub(super) answer: Option<Answer<'a>>,
    pub(super) notices: Vec<Notice>,
}

impl Choice<'_> {
    pub(super) fn role_of(&self, name: &str) -> Role {
        self.columns.iter().find(|it| it.name == name).map_or(Role::LeftOut, |it| it.role)
    }
}

/// Returns the refusal to choose `what`, such as the answer, among some columns.
pub(super) fn unclear(what: &str, columns: &[&Column]) -> Failure {
    let mut message = format!("cannot tell which of the columns {} has the {what}", names(columns));
    let empty = Vec::from_iter(columns.iter().copied().filter(|it| it.cells == 0));
    if !empty.is_empty() {
        let verb = if empty.len() == 1 { "is" } else { "are" };
        message = format!("{} {verb} empty in every row; {message}", names(&empty));
    }
    Failure::new("input", message).hint(FLAGS)
}

/// Returns the table of columns.
pub(super) fn listing(columns: &[Usage], style: Style) -> String {
    let mut table = Table::new(style, &["column", "role", "reason"]);
    for Usage { name, role, reason } in columns {
        let role = role.key().replace('_', " ");
        table.row([sanitize_line(name).into(), role.into(), sanitize_line(reason).into()]);
    }
    table.text("no columns")
}
