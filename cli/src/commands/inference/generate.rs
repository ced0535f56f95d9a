//! `fleetune generate`.

mod out_file;
pub(crate) mod rows;
mod table;

use std::path::{Path, PathBuf};

use clap::Args;
use fleetune_data::chat::episodes::episode_of;
use fleetune_data::chat::images::{images_of, question_with_images};
use fleetune_data::{Conversation, ModelFormat, Question, RowReader};
use fleetune_images::image::Image;
use fleetune_model::generate::{ConversationCache, Generator, Settings};
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_train::answering::{ToolChat, TurnEvent};
use serde_json::{Map, json};

use self::rows::RowArgs;
use super::image_file::read_image;
use super::printer::{ReplyPrinter, warn_of, warn_of_unanswered};
use super::storage::{BaseStorage, LocalRun};
use crate::Failure;
use crate::commands::options::device::DeviceArg;
use crate::commands::options::model::{BASE_HELP, MODEL_HELP, OTHER_BASE_HELP, model_and_adapter};
use crate::commands::options::prompt::PromptArgs;
use crate::commands::options::storage::{STORAGE_HELP, StorageArg};
use crate::commands::options::tools::ToolArgs;
use crate::context::Context;
use crate::large_model::FleetForm;
use crate::output::{Mode, Output};
use crate::recipe::{BaseModel, adapter_path, require_named_tools, start_tools};

/// Complete a prompt, or all rows of a dataset (batch inference).
///
/// Decoding is greedy unless you give a temperature. The completion and its tool calls go to
/// stdout, and reasoning goes to stderr. With --tools or --environment-factory the calls are run,
/// and their results go to stderr too.
#[derive(Debug, Args)]
pub(crate) struct Generate {
    #[arg(value_name = "MODEL", help = MODEL_HELP)]
    #[arg(required_unless_present_any = ["recipe", "job"])]
    named: Option<PathBuf>,
    #[arg(long, value_name = "MODEL", help = BASE_HELP)]
    base: Option<PathBuf>,
    #[arg(long, help = OTHER_BASE_HELP)]
    allow_other_base: bool,
    // The roles of MODEL and `--base`, which `run` assigns.
    #[arg(skip)]
    model: Option<PathBuf>,
    #[arg(skip)]
    adapter: Option<PathBuf>,
    #[command(flatten)]
    format: PromptArgs,
    #[command(flatten)]
    tools: ToolArgs,
    /// Device that computes [default: cpu; auto for a data set]
    #[arg(long)]
    device: Option<DeviceArg>,
    #[arg(long, value_name = "FORMAT", help = STORAGE_HELP, conflicts_with = "rows")]
    quantization: Option<StorageArg>,
    /// Maximum number of tokens to generate [default: 256]
    #[arg(long)]
    max_new_tokens: Option<usize>,
    /// Sampling temperature; 0 always selects the most likely token [default: 0]
    #[arg(long)]
    temperature: Option<f64>,
    /// Sample only from the most likely tokens that together have this probability
    #[arg(long)]
    top_p: Option<f64>,
    /// Sample only from this number of the most likely tokens
    #[arg(long)]
    top_k: Option<usize>,
    /// Random seed for sampling [default: 42]
    #[arg(long)]
    seed: Option<u64>,
    /// A column of a row, which is asked as the rows of training were; may be given several times
    #[arg(long = "column", value_name = "NAME=VALUE", value_parser = parse_column, conflicts_with = "prompt")]
    columns: Vec<(String, String)>,
    /// An image file, which the model sees before the prompt; may be given several times
    #[arg(long = "image", value_name = "FILE", conflicts_with = "rows")]
    images: Vec<PathBuf>,
    /// The prompt; without one, an --image is asked as the rows of training were
    prompt: Vec<String>,
    #[command(flatten, next_help_heading = "For a data set")]
    rows: RowArgs,
}

impl Generate {
    /// Takes MODEL as the model or the adapter, and requires either a prompt or rows.
    fn place_first_argument(&mut self) -> Result<(), Failure> {
        (self.model, self.adapter) = model_and_adapter(self.named.take(), self.base.take());
        let has_rows = self.rows.are_named() || !self.columns.is_empty();
        match (self.prompt.first(), has_rows) {
            (Some(word), true) => Err(Failure::usage(&format!(
                "the prompt `{word}` cannot be used with --data, --recipe or --column"
            ))),
            (None, false) if self.images.is_empty() => {
                Err(Failure::usage("expected a model, and a prompt or --data")
                    .hint("the command is `fleetune generate MODEL PROMPT`"))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn run(mut self, context: &Context) -> Result<(), Failure> {
        self.place_first_argument()?;
        let settings = self.settings()?;
        if self.prompt.is_empty() && self.columns.is_empty() && self.images.is_empty() {
            return self.answer_rows(context);
        }
        self.rows.refuse_for_one_prompt()?;
        let output = &context.output;
        let images = self.images.iter().map(|path| read_image(path, output));
        let images = images.collect::<Result<Vec<_>, _>>()?;
        let tools = start_tools(self.tools.settings()?.as_ref(), Path::new("."), output)?;
        let fleet_form = FleetForm::CHAT;
        let context = &context.offering(fleet_form);
        let base = BaseModel::of(context, self.model.as_deref(), self.adapter.as_deref())?;
        let adapter = base.adapter.as_ref().map(|name| adapter_path(context, name)).transpose()?;
        if let Some(name) = base.adapter.as_deref().or(self.model.as_deref()) {
            let path = adapter.as_deref().unwrap_or(&base.path);
            require_named_tools(context, self.tools.keys().names_tools(), name, Some(path))?;
        }
        let run = LocalRun {
            model: &base.path,
            results: Vec::from_iter(base.adapter.or_else(|| self.model.clone())),
            device: self.device.unwrap_or(DeviceArg::Cpu).resolve(output),
            flag: self.quantization,
            fleet_form,
        };
        let mut storage = BaseStorage::choose(context, &run)?;
        loop {
            let mut has_printed = false;
            let loaded = storage.generator(adapter.as_deref(), self.allow_other_base);
            let answered = loaded.and_then(|generator| {
                let asked = (images.clone(), tools.clone());
                self.answer(generator, asked, &settings, &mut has_printed, output)
            });
            match answered {
                Ok(()) => return Ok(()),
                Err(failure) if has_printed => return Err(storage.explained(failure)),
                Err(failure) => storage.recover(failure)?,
            }
        }
    }

    /// Prints the completion of the prompt, and sets `has_printed` with its first part or result of a tool.
    fn answer(
        &self,
        generator: Generator,
        (images, tools): (Vec<Image>, Option<Toolbox>),
        settings: &Settings,
        has_printed: &mut bool,
        output: &Output,
    ) -> Result<(), Failure> {
        let generator = generator.with_prompting(self.format.prompting())?;
        warn_of(&generator, self.bare_prompt().as_deref(), output);
        let question = self.question(generator.codec().format(), images, output)?;
        let mut printer =
            (output.mode != Mode::Json).then(|| ReplyPrinter::new(output, tools.is_some()));
        let mut show = |event: TurnEvent<'_>| {
            // Another try would run the calls again.
            *has_printed |= printer.is_some() || matches!(event, TurnEvent::Results(_));
            if let Some(printer) = &mut printer {
                printer.event(event);
            }
        };
        let response = match tools.map(ToolChat::new) {
            Some(mut chat) => {
                chat.set_columns(Map::from_iter(
                    self.columns.iter().map(|(name, value)| (name.clone(), json!(value))),
                ));
                chat.respond(&generator, &question, settings, &mut show)?
            }
            None => {
                let memory = &mut ConversationCache::default();
                generator.respond(&question, settings, memory, |it| show(TurnEvent::Parts(it)))?
            }
        };
        match printer {
            Some(printer) => printer.finish()?,
            None => output
                .line(&response.json_after([("prompt", json!(question.text()))]).to_string())?,
        }
        if let Some(episode) = episode_of(&response.reply) {
            warn_of_unanswered(episode, output);
        }
        Ok(())
    }

    /// Returns the prompt, unless the question is to be made of a row.
    fn bare_prompt(&self) -> Option<String> {
        (!self.prompt.is_empty()).then(|| self.prompt.join(" "))
    }

    /// Returns the prompt as a question, or the question that the model's layout makes of the columns
    /// and images.
    fn question(
        &self,
        format: &ModelFormat,
        images: Vec<Image>,
        output: &Output,
    ) -> Result<Question, Failure> {
        if let Some(prompt) = self.bare_prompt() {
            return Ok(question_with_images(&prompt, images));
        }
        let mut row = Map::new();
        for (name, value) in &self.columns {
            if row.insert(name.clone(), json!(value)).is_some() {
                return Err(Failure::usage(&format!("--column names `{name}` twice")));
            }
        }
        let cells = Vec::from_iter(images.iter().map(|image| image.to_cell(None)));
        if !cells.is_empty() && row.insert("images".into(), cells.into()).is_some() {
            return Err(Failure::usage("--image and --column both give `images`; use one of them"));
        }
        let reader = RowReader::of(format)?;
        let refused = |why| Failure::usage(&format!("--column: {why}"));
        let question = reader.question(&row).map_err(refused)?;
        if images_of(&question).len() < images.len() {
            return Err(Failure::usage(
                "the prompt that these columns make has no place for --image",
            ));
        }
        if let Some(name) = reader.unasked_columns(&row).map_err(refused)?.first() {
            let why =
                format!("--column: `{name}` is not in the prompt, so the model cannot see it");
            return Err(Failure::usage(&why).hint("correct its name, or leave it out"));
        }
        reader.request_notices(&row).map_err(refused)?.iter().for_each(|it| output.notice(it));
        Ok(question)
    }

    fn settings(&self) -> Result<Settings, Failure> {
        let refuse = |key: &str, found: f64, expected: &str| {
            Err(Failure::usage(&format!("--{key} is {found}, expected {expected}")))
        };
        let temperature = self.temperature.unwrap_or(0.0);
        if !(0.0..=100.0).contains(&temperature) {
            return refuse("temperature", temperature, "0 to 100");
        }
        if let Some(p) = self.top_p.filter(|p| !(*p > 0.0 && *p <= 1.0)) {
            return refuse("top-p", p, "above 0, at most 1");
        }
        if self.top_k == Some(0) {
            return refuse("top-k", 0.0, "at least 1");
        }
        Ok(Settings {
            max_new_tokens: self.max_new_tokens.unwrap_or(256),
            temperature,
            top_p: self.top_p,
            top_k: self.top_k,
            seed: self.seed.unwrap_or(42),
            ..Settings::default()
        })
    }
}

fn parse_column(text: &str) -> Result<(String, String), &'static str> {
    let parts = text.split_once('=').filter(|(name, _)| !name.is_empty());
    parts.map(|(name, value)| (name.into(), value.into())).ok_or("expected NAME=VALUE")
}

/// Generates an answer with greedy decoding.
pub(crate) fn greedy(
    generator: &Generator,
    prompt: &str,
    max_new_tokens: usize,
) -> Result<String, Failure> {
    let settings = Settings { max_new_tokens, ..Settings::default() };
    let question = Question::Chat(Conversation::question(prompt));
    Ok(generator.respond(&question, &settings, &mut Default::default(), |_| {})?.reply.content)
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};

    use super::*;

    /// Returns the model, the adapter and the prompt of a line.
    fn parts(line: &str) -> Result<[String; 3], Failure> {
        let command = Generate::augment_args(Command::new("generate").no_binary_name(true));
        let matches = command.try_get_matches_from(line.split(' ')).unwrap();
        let mut found = Generate::from_arg_matches(&matches).unwrap();
        found.place_first_argument()?;
        let text = |path: Option<PathBuf>| path.unwrap_or_default().display().to_string();
        Ok([text(found.model), text(found.adapter), found.prompt.join(" ")])
    }

    #[test]
    fn the_first_argument_is_the_model() {
        assert_eq!(parts("7 plus 2").unwrap(), ["7", "", "plus 2"]);
        assert_eq!(parts("7 --base m plus 2").unwrap(), ["m", "7", "plus 2"]);
        assert_eq!(parts("7 --data d").unwrap(), ["7", "", ""]);
        assert!(parts("7").is_err());
    }
}
