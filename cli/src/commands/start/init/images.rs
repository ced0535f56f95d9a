//! Images of a table: their columns, whether the model sees them, and the key for their size.
//!
//! ```text
//!   a usual name, or cells like files ─▶ readable, and a tower? ─▶ Seen: the other columns get roles
//!                                                 └─▶ Unseen: left out if the user agrees, or refused
//! ```

use std::collections::BTreeSet;

use fleetune_data::rows::image_columns::ImageColumns;
use fleetune_images::image::Image;
use fleetune_shared::Notice;
use fleetune_shared::recipe::RowLayout;
use fleetune_shared::vision::{ImageOptions, Size, Vision};
use serde_json::{Value, json};

use super::choice::{Choice, Role, Usage};
use super::draft::Draft;
use super::image_cells::has_files;
use super::question::{Candidate, Flag, Question, Undecided, WHICH_PROMPT};
use super::readings::Readings;
use super::table::Table;
use crate::Failure;
use crate::output::LARGE_IMAGE_TOKENS;

/// Prompt of a table whose only input is its images.
const QUESTION: &str = "What does the image show?";
const SMALL_MODEL: &str = "HuggingFaceTB/SmolVLM-256M-Instruct";
/// Largest value of `max_soft_tokens` that makes no large image.
const SOFT_TOKENS: u64 = 280;

/// Use of the images of a table.
#[derive(Debug)]
pub(super) enum ImageUse {
    NoImages,
    Seen(Box<Seen>),
    Unseen(Unseen),
}

#[derive(Debug)]
pub(super) struct Seen {
    pub(super) vision: Vision,
    /// Sizes of the sampled images.
    sizes: Vec<Size>,
    /// Whether training finds them without `dataset_columns`.
    has_usual_name: bool,
}

#[derive(Debug)]
pub(super) struct Unseen {
    /// Empty if they are parts of messages.
    columns: Vec<String>,
    has_usual_name: bool,
    reason: String,
    remedy: String,
}

/// Images of the rows that a table has kept.
#[derive(Default)]
struct Sample {
    columns: BTreeSet<String>,
    sizes: Vec<Size>,
    /// Error of the first that cannot be used.
    fault: Option<String>,
}

impl Sample {
    fn of(table: &Table, layout: &RowLayout) -> Self {
        let reader = ImageColumns::of(layout);
        let mut sample = Self::default();
        for row in table.kept_rows() {
            sample.columns.extend(reader.of_row(&row).cloned());
            match reader.images(&row) {
                Ok(images) => sample.sizes.extend(images.iter().map(Image::size)),
                Err(why) => _ = sample.fault.get_or_insert(why),
            }
        }
        sample
    }
}

impl ImageUse {
    /// Looks at a table that was surveyed by `layout`. If it `may_guess`, the cells of a column can show
    /// its images too. `tower` gives the model's tower or the reason for its lack, and `survey` reads the
    /// table again by another layout. The columns that the model sees leave the table's `columns`.
    pub(super) fn of(
        table: &mut Table,
        layout: &mut RowLayout,
        may_guess: bool,
        tower: impl FnOnce() -> Result<Result<Vision, String>, Failure>,
        mut survey: impl FnMut(&RowLayout) -> Result<Table, Failure>,
    ) -> Result<Self, Failure> {
        let mut sample = Sample::of(table, layout);
        let mut named = layout.clone();
        let has_usual_name = !sample.sizes.is_empty() || sample.fault.is_some();
        if !has_usual_name {
            let found = table.columns.iter().find(|it| may_guess && has_files(it));
            let Some(column) = found else { return Ok(Self::NoImages) };
            named.dataset_columns.insert("image".into(), column.name.clone());
            *table = survey(&named)?;
            sample = Sample::of(table, &named);
        }
        let Sample { columns, sizes, fault } = sample;
        let (reason, remedy) = match tower()? {
            Ok(vision) if !sizes.is_empty() => {
                *layout = named;
                table.columns.retain(|it| !columns.contains(&it.name));
                table.image_columns = Vec::from_iter(columns);
                return Ok(Self::Seen(Box::new(Seen { vision, sizes, has_usual_name })));
            }
            Ok(_) => (
                format!("no image can be read: {}", fault.unwrap_or_default()),
                "name their folder with --set image_folder=DIR, or see `fleetune docs images`"
                    .to_owned(),
            ),
            Err(why) => (why, format!("name a model that sees, such as {SMALL_MODEL}")),
        };
        // With a template, the reader leaves the cells as they are written.
        let mut as_text = layout.clone();
        as_text.prompt_template = Some("{{ row }}".into());
        *table = survey(&as_text)?;
        let is_url = |cell: &Value| cell.as_str().is_some_and(|it| it.contains("://"));
        let found =
            table.those(|it| has_files(it) || columns.contains(&it.name) && it.mostly(is_url));
        // A column `image` can have other text, such as the names of containers.
        if found.is_empty() && sizes.is_empty() && !columns.is_empty() {
            return Ok(Self::NoImages);
        }
        let columns = Vec::from_iter(found.iter().map(|it| it.name.clone()));
        Ok(Self::Unseen(Unseen { columns, has_usual_name, reason, remedy }))
    }

    /// Completes the choice of the other columns.
    pub(super) fn complete<'a>(
        &self,
        readings: Readings<'_, '_>,
        choice: Result<Choice<'a>, Undecided>,
    ) -> Result<Choice<'a>, Undecided> {
        match self {
            Self::NoImages => choice,
            Self::Seen(seen) => Ok(seen.add_to(choice?, &readings.table.image_columns)),
            Self::Unseen(unseen) => unseen.leave_out(readings, choice),
        }
    }
}

impl Seen {
    fn add_to<'a>(&self, mut choice: Choice<'a>, columns: &[String]) -> Choice<'a> {
        let has_template = choice.prompt.as_ref().is_some_and(|it| !it.is_empty());
        if let Some(prompt) = choice.prompt.as_mut().filter(|it| it.is_empty()) {
            *prompt = QUESTION.into();
        }
        if let Some(name) = columns.first()
            && (has_template || !self.has_usual_name)
        {
            match choice.keys.iter_mut().find(|(key, ..)| *key == "dataset_columns") {
                Some((_, names, _)) => names["image"] = json!(name),
                None => {
                    let comment = "the images that the model sees";
                    choice.keys.push(("dataset_columns", json!({"image": name}), comment));
                }
            }
        }
        let reason = if self.has_usual_name { "named as images" } else { "its cells are images" };
        for name in columns.iter().rev() {
            let usage = Usage { name: name.clone(), role: Role::Image, reason: reason.into() };
            choice.columns.insert(0, usage);
        }
        choice
    }

    /// Adds the key that shrinks large images, unless the user or an adapter has chosen their size.
    /// Returns the note that says so.
    pub(super) fn describe_size(&self, draft: &mut Draft) -> Result<Option<Notice>, Failure> {
        let processor = &self.vision.processor;
        let recipe = draft.recipe()?;
        if recipe.image_options() != ImageOptions::default() || recipe.init_adapter.is_some() {
            return Ok(None);
        }
        // The check of the data names the rows whose images the model does not take.
        let layouts = self.sizes.iter().filter_map(|it| Some((*it, processor.layout(*it).ok()?)));
        let largest = layouts.max_by_key(|(_, layout)| layout.tokens());
        let (Some((size, layout)), Some(key)) = (largest, processor.size_key()) else {
            return Ok(None);
        };
        let before = layout.tokens();
        if before <= LARGE_IMAGE_TOKENS {
            return Ok(None);
        }
        let value = match key {
            "do_image_splitting" => json!(false),
            "max_soft_tokens" => json!(SOFT_TOKENS),
            _ => json!(LARGE_IMAGE_TOKENS * (layout.patch_size * layout.merge).pow(2)),
        };
        draft.put(key, value.clone(), "");
        let smaller = processor.with(&draft.recipe()?.image_options());
        let shrunk = smaller.and_then(|it| it.layout(size));
        let after = shrunk.map_err(|why| Failure::new("input", why))?.tokens();
        if after >= before {
            draft.remove(key);
            return Ok(None);
        }
        let effect = format!("{after} tokens instead of {before}");
        let note = format!(
            "with `{key}: {value}`, an image of {}×{} pixels has {effect}; that is faster, but \
             loses fine detail such as small print",
            size.width, size.height
        );
        draft.put(key, value, &format!("the largest image has {effect}"));
        Ok(Some(Notice::note(note)))
    }
}

impl Unseen {
    /// Keeps a choice that needs no image, if the user has chosen its prompt or its format fixes that. Refuses one that
    /// needs an image.
    fn leave_out<'a>(
        &self,
        readings: Readings<'_, '_>,
        choice: Result<Choice<'a>, Undecided>,
    ) -> Result<Choice<'a>, Undecided> {
        let Self { columns, has_usual_name, reason, remedy } = self;
        let subject = match columns.first() {
            Some(name) => format!("the column `{name}` has images, but {reason}"),
            None => format!("the rows have images, but {reason}"),
        };
        let mut choice = choice.map_err(|it| it.and(&format!("{subject}; {remedy}")))?;
        let is_asked = columns.iter().any(|it| choice.role_of(it).is_asked());
        // Only a template keeps training from reading a column with a usual name.
        let is_read = *has_usual_name && choice.prompt.is_none();
        if is_read || is_asked && !readings.args.names_prompt() {
            return Err(Failure::new("input", subject).hint(remedy).into());
        }
        if readings.is_prompt_chosen()
            || columns.iter().all(|it| choice.role_of(it) != Role::LeftOut)
        {
            return Ok(choice);
        }
        let asked = choice
            .columns
            .iter()
            .filter(|it| it.role.is_asked() && !choice.reserved.contains(&it.name));
        let flags = Vec::from_iter(asked.map(|it| Flag::Prompt(it.name.clone())));
        if choice.format.is_none() && !flags.is_empty() {
            let candidates = vec![Candidate::new("(only the text)", "no images", flags)];
            let doubt = format!("{subject}; {remedy}");
            return Err(Undecided::Open(Question::one_of(WHICH_PROMPT, doubt, candidates)));
        }
        choice
            .notices
            .push(Notice::warning(format!("{subject}; only the text is learned; {remedy}")));
        Ok(choice)
    }
}
