//! `prompt_template` and `completion_template`, applied to a row as its file has it.

use fleetune_spec::recipe::DataSettings;
use serde_json::{Map, Value};

use super::columns::{Columns, names};
use super::cut::Cut;
use super::images::no_image;
use crate::chat::template::{RowFault, RowTemplate, RowText};
use crate::column_names::written_name;
use crate::literal::parse_literal;
use crate::rows::image_columns::ImageColumns;

/// Part of a row that a template makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Prompt,
    Answer,
}

impl Part {
    fn key(self) -> &'static str {
        match self {
            Self::Prompt => "prompt_template",
            Self::Answer => "completion_template",
        }
    }

    /// Returns the source of its template, unless that is empty.
    pub(super) fn source(self, settings: &DataSettings) -> Option<&str> {
        let source = match self {
            Self::Prompt => &settings.prompt_template,
            Self::Answer => &settings.completion_template,
        };
        source.as_deref().filter(|source| !source.is_empty())
    }
}

/// The compiled templates of a recipe, or those that it inherits. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Templates {
    compiled: [Option<RowTemplate>; 2],
    /// Limit of the cells in the prompt. The answer gets them whole.
    cut: Option<Cut>,
}

impl Templates {
    pub(super) fn of(settings: &DataSettings) -> crate::Result<Self> {
        let inherited = settings.inherited.as_deref().map(|it| settings.with_layout(it.clone()));
        let compile = |part: Part| {
            let source = part.source(inherited.as_ref().unwrap_or(settings));
            source.map(|it| RowTemplate::compile(part.key(), it, parse_literal)).transpose()
        };
        Ok(Self { compiled: [compile(Part::Prompt)?, compile(Part::Answer)?], cut: None })
    }

    pub(super) fn are_any(&self) -> bool {
        self.compiled.iter().any(Option::is_some)
    }

    pub(super) fn with_cut(&self, cut: Option<Cut>) -> Self {
        Self { compiled: self.compiled.clone(), cut }
    }

    /// Returns a column that a template needs and a row lacks. Other faults show when it is rendered.
    pub(super) fn missing(
        &self,
        part: Part,
        row: &Map<String, Value>,
        settings: &DataSettings,
    ) -> Option<String> {
        match self.run(part, row, settings)? {
            Err(RowFault::Missing(name)) => Some(name),
            _ => None,
        }
    }

    /// Returns the text of a part, or `None` if the settings have no template for it.
    pub(super) fn render(
        &self,
        part: Part,
        row: &Map<String, Value>,
        settings: &DataSettings,
    ) -> Result<Option<RowText>, String> {
        let Some(made) = self.run(part, row, settings) else { return Ok(None) };
        let (key, found) = (part.key(), || names(&Columns::new(row)));
        let made = made.map_err(|fault| match fault {
            RowFault::Missing(name) => {
                format!("column `{name}`, which `{key}` names, is missing; found {}", found())
            }
            RowFault::Other(why) => why,
        })?;
        if made.columns.is_empty() {
            // Other tools write Python's format strings.
            let braced = row.keys().find(|name| made.text.contains(&format!("{{{name}}}")));
            let images = || ImageColumns::of(&settings.prompting().layout);
            if braced.is_some() || (part == Part::Prompt && images().of_row(row).is_none()) {
                if let Some(name) = images().left_empty(row).filter(|_| braced.is_none()) {
                    let why = format!(", and `{key}` reads no column");
                    return Err(no_image(Some(name.as_str()), &why));
                }
                let name = braced.map_or("NAME", String::as_str);
                return Err(format!(
                    "`{key}` reads none of the columns {}; write one as `{{{{ {name} }}}}`",
                    found()
                ));
            }
        }
        Ok(Some(made))
    }

    /// Renders a row whose columns also have the names that `dataset_columns` gives them.
    fn run(
        &self,
        part: Part,
        row: &Map<String, Value>,
        settings: &DataSettings,
    ) -> Option<Result<RowText, RowFault>> {
        let source = part.source(settings)?;
        let template = self.compiled[part as usize].as_ref()?;
        let source_of = |name: &str| written_name(row, settings.names.columns.get(name)?);
        let mut context = row.clone();
        for name in settings.names.columns.keys() {
            context.extend(source_of(name).map(|source| (name.clone(), row[source].clone())));
        }
        if let (Part::Prompt, Some(cut)) = (part, self.cut) {
            cut.cells(&mut context, source.contains("fromjson"));
        }
        Some(template.render(context).map(|RowText { text, columns }| {
            let written = columns.into_iter().map(|name| source_of(&name).cloned().unwrap_or(name));
            RowText { text, columns: written.collect() }
        }))
    }
}
