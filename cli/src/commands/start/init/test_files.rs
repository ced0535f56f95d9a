//! Check of the test files in a folder of data for rows that the training files have too.

use std::path::PathBuf;

use fleetune_data::chat::images::images_of;
use fleetune_data::encoding::asked::TaskRow;
use fleetune_data::encoding::prompt_id::{PromptId, PromptIds};
use fleetune_data::rows::options::FileOptions;
use fleetune_data::sets::overlap::{Overlap, RowIds};
use fleetune_data::{BasicError, ModelFormat, Next, RowReader};
use fleetune_shared::{Device, Notice};

use crate::Failure;
use crate::recipe::{RecipeOnDisk, ResolvedRecipe};

/// Most rows of either side that are compared.
const ROWS_MAX: u64 = 100_000;

/// Tells of test rows whose prompt or image is trained on. A test file that cannot be read gets only
/// a note, since the recipe does not use it.
pub(super) fn leak_notice(disk: &RecipeOnDisk) -> Result<Option<Notice>, Failure> {
    let recipe = disk.recipe()?;
    let (names, tests): (Vec<_>, Vec<_>) = disk.data.test_files(&recipe)?.into_iter().unzip();
    let kind = match &names[..] {
        [] => return Ok(None),
        [name] => format!("rows of {name}"),
        [name, others @ ..] => format!("rows of {name} and {} more", others.len()),
    };
    let options = FileOptions::of(recipe.keys());
    let order = ResolvedRecipe::new(disk, recipe)?.order(PathBuf::new(), Device::Cpu)?;
    let settings = &order.recipe.data;
    let format = ModelFormat::resolve(&order.model, order.init_adapter.as_deref(), Some(settings))?;
    let reader = RowReader::of(&format)?;
    let options = options.for_layout(&format.prompting().layout);
    let tested = match Prompts::read(&tests, &options, &reader, ROWS_MAX) {
        Ok(tested) => tested,
        Err(error) => {
            let text = format!("the {kind} are not compared with the training rows: {error}");
            return Ok(Some(Notice::note(text)));
        }
    };
    let most = settings.rows_max.map_or(ROWS_MAX, |most| most.min(ROWS_MAX));
    let trained = Prompts::read(&order.data.sets.concat(), &options, &reader, most)?;
    let is_partial = tested.is_partial || trained.is_partial;
    let overlap = Overlap { is_partial, ..Overlap::of(&tested.ids, trained.ids.all()) };
    Ok(overlap.notice(&kind, overlap.leaves_new_rows()))
}

/// Prompts of the first rows of some files.
#[derive(Default)]
struct Prompts {
    ids: RowIds,
    /// Whether rows may be missing, because of the limit or because an evaluation would refuse them.
    is_partial: bool,
}

impl Prompts {
    fn add(&mut self, task: &TaskRow, prompt: Option<PromptIds>) {
        let Some(prompt) = prompt else { return };
        let question = match task {
            TaskRow::Asked(row, _) => row.question.as_ref(),
            TaskRow::Text(..) | TaskRow::Unasked => None,
        };
        let images = question.into_iter().flat_map(images_of);
        self.ids.push(prompt, images.map(|it| PromptId::of_image(&it)));
    }

    fn read(
        files: &[PathBuf],
        options: &FileOptions,
        reader: &RowReader,
        most: u64,
    ) -> Result<Self, BasicError> {
        let mut rows = options.reader()?;
        let mut prompts = Self::default();
        let mut count = 0;
        for file in files {
            let next = rows.for_each_row(file, |row| {
                match reader.read_task(&row.columns) {
                    Ok(task) => prompts.add(&task, PromptIds::of_row(reader, &row.columns, &task)),
                    Err(_) => prompts.is_partial = true,
                }
                count += 1;
                Ok(if count < most { Next::Row } else { Next::Stop })
            })?;
            if next == Next::Stop {
                prompts.is_partial = true;
                break;
            }
        }
        Ok(prompts)
    }
}
