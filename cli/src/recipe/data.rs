//! Resolution of a recipe's data names to files: files, folders, patterns, and data sets of the
//! Hugging Face hub.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use fleetune_data::rows::options::{FileOptions, plain_text_of};
use fleetune_data::rows::running_text::PlainText;
use fleetune_data::sources::class_folders::needs_image_folder;
use fleetune_data::sources::formats::is_markdown;
use fleetune_data::sources::layout::layout_warning;
use fleetune_data::{
    ClassNames, DataFolder, Request, RowFiles, Selection, Subset, Wanted, class_names,
    is_data_file, joined, released_files, select_with, temporary_slices,
};
use fleetune_hub::{HubError, Kind, Name, Snapshot};
use fleetune_shared::input_names::pack_beside_generated_rows;
use fleetune_shared::inputs::{InputKind, JobInputs};
use fleetune_shared::recipe::{EvalTasks, HeldOut};
use fleetune_shared::{DataFiles, Notice, Recipe};

use super::folders::{cache_folder, cache_root, is_there, path_in};
use super::listings::Listings;
use super::names::{fetch_weights, result_in};
use crate::Failure;
use crate::context::Context;
use crate::hub::with_hub;
use crate::output::Output;

/// Number of file names in a note.
const NAMES_SHOWN: usize = 5;

type Key = (String, Option<String>, Wanted, FileOptions);

/// Finder of data files. It looks for each set once, so that all trials of a sweep get the same
/// commit and one note.
#[derive(Debug)]
pub(crate) struct DataSets {
    /// Folder that names are relative to.
    base: PathBuf,
    output: Output,
    pub(crate) listings: Listings,
    found: Mutex<HashMap<Key, Selection>>,
    /// Commits of the sets that were found on the hub.
    commits: Mutex<HashMap<String, String>>,
    /// Plain text that was read for a slice or a joined file. Those copies do not show it.
    copied_text: Mutex<Option<PlainText>>,
    /// Folders with the rows of jobs and stages, by the names in the recipe.
    pub(super) generated: HashMap<String, PathBuf>,
}

/// Split of a data set that is meant for evaluation.
#[derive(Debug)]
pub(crate) struct HeldOutSplit {
    /// Name of the data set.
    pub(crate) set: String,
    pub(crate) name: String,
    pub(crate) files: Vec<PathBuf>,
}

enum Place {
    Here(PathBuf),
    /// A repository, and a path within it that can be empty.
    Hub(Name, String),
}

struct HubFolder<'a, 'b>(&'a mut Snapshot<'b>);

impl DataFolder for HubFolder<'_, '_> {
    type Error = HubError;

    fn names(&self) -> &[String] {
        self.0.names()
    }

    fn path(&mut self, name: &str) -> Result<PathBuf, HubError> {
        self.0.file(name)
    }
}

impl DataSets {
    pub(crate) fn new(base: &Path, output: Output) -> Self {
        Self {
            base: base.to_owned(),
            output,
            listings: Listings::default(),
            found: Mutex::default(),
            commits: Mutex::default(),
            copied_text: Mutex::default(),
            generated: HashMap::new(),
        }
    }

    /// Downloads the rows of a job, if `name` refers to one.
    pub(crate) async fn fetch(&mut self, context: &Context, name: &str) -> Result<(), Failure> {
        let (name, _) = self.own_split(name);
        let Some(job) = result_in(&self.base, name)? else { return Ok(()) };
        let client = context.client()?;
        let rows = job.rows(&client).await?;
        if rows.of_checkpoint().is_some() {
            let id = rows.job.id;
            return Err(Failure::new(
                "refused",
                format!("job {id} has answered only some of its rows"),
            )
            .hint(format!(
                "wait for the job, or fetch the finished rows with `fleetune generate --job {id} \
                 --out FILE`"
            )));
        }
        let packs = JobInputs(&rows.job.inputs).of_kind(InputKind::ImagePack);
        let packs = Vec::from_iter(packs.map(|input| input.file.clone()));
        let folder = fetch_weights(&client, rows, &self.output).await?;
        for pack in packs {
            let path = folder.join(pack_beside_generated_rows(pack.blob));
            if !path.is_file() {
                Box::pin(client.download(pack.blob, pack.bytes, &path, |_, _| {})).await?;
            }
        }
        self.generated.insert(name.into(), folder);
        Ok(())
    }

    /// Returns whether a data set is a file or a folder of this machine.
    pub(super) fn is_local(&self, name: &str) -> bool {
        is_there(&path_in(&self.base, self.own_split(name).0))
    }

    /// Returns whether a data set comes from the hub.
    pub(super) fn is_on_hub(&self, name: &str) -> bool {
        matches!(self.place(self.own_split(name).0), Place::Hub(..))
    }

    /// Returns whether a data set is a folder of this machine whose images need `image_folder`.
    pub(super) fn needs_image_folder(&self, name: &str) -> Result<bool, Failure> {
        let path = path_in(&self.base, self.own_split(name).0);
        Ok(path.is_dir() && needs_image_folder(&mut self.listings.open(&path)?)?)
    }

    /// Returns all data files of a recipe. With `resumes`, also those that a release would have read.
    /// `options` must be those of its run, since they decide which cells of a slice are images.
    pub(super) fn files(
        &self,
        recipe: &Recipe,
        options: &FileOptions,
        resumes: bool,
    ) -> Result<DataFiles, Failure> {
        let mut files = DataFiles { cache: cache_folder("tokens").ok(), ..DataFiles::default() };
        let released = resumes.then(|| self.former_sets(recipe)).transpose()?.flatten();
        let settings = &recipe.data;
        let config = settings.config.as_deref();
        let mut trained = Vec::new();
        for name in &settings.paths {
            let (name, split) = self.own_split(name);
            let split = split.unwrap_or(&settings.split);
            match (self.find(name, config, Wanted::Split(split.to_owned()), options), &released) {
                (Ok(found), _) => {
                    let set = self.canonical(name);
                    trained.extend(found.chosen.into_iter().map(|file| (set.clone(), file)));
                    files.sets.push(found.files);
                }
                // The checkpoint says whether these are its rows.
                (Err(_), Some(released)) => files.sets.push(released[files.sets.len()].clone()),
                (Err(failure), None) => return Err(failure),
            }
        }
        files.former_sets = released.filter(|released| *released != files.sets);
        let tasks = recipe.evaluation.tasks.as_ref().and_then(EvalTasks::file);
        files.tasks = tasks.map(|tasks| self.held_out(tasks.as_ref(), options)).transpose()?;
        let HeldOut::Sets(names) = &settings.held_out else { return Ok(files) };
        for name in names {
            let (name, split) = self.own_split(name);
            let wanted = match split.or(recipe.keys().eval_dataset_split.as_deref()) {
                Some(split) => Wanted::Split(split.to_owned()),
                None => {
                    let mut sets = settings.paths.iter().map(|set| self.own_split(set));
                    let own = sets.find(|(set, _)| *set == name).and_then(|(_, split)| split);
                    Wanted::HeldOut { training: own.unwrap_or(&settings.split).to_owned() }
                }
            };
            let found = self.find(name, config, wanted, options)?;
            let set = self.canonical(name);
            let is_trained = |file: &String| trained.contains(&(set.clone(), file.clone()));
            // A run that began so goes on, and its log counts the rows that are on both sides.
            if found.lacks_held_out && !resumes && found.chosen.iter().any(is_trained) {
                let why =
                    "has no split for evaluation, and its training rows cannot be validation rows";
                return Err(Failure::new("input", format!("`eval_dataset`: {name} {why}")).hint(
                    "name a split as `eval_dataset_split`, or hold rows out with `test_split_size`",
                ));
            }
            files.held_out.extend(found.files);
        }
        Ok(files)
    }

    /// Returns a file with the rows of one data set for an evaluation: those of `NAME#SPLIT`, or else
    /// of its test split.
    pub(crate) fn held_out(&self, name: &Path, options: &FileOptions) -> Result<PathBuf, Failure> {
        let name = name.to_string_lossy();
        let (name, split) = self.own_split(&name);
        let found = self.find(
            name,
            None,
            split.map_or(Wanted::Test, |it| Wanted::Split(it.into())),
            options,
        )?;
        let mut reader = options.reader()?;
        let file = joined(&mut reader, &found.files, &slices_folder())?;
        self.finish_reading(reader);
        Ok(file)
    }

    /// Returns the files of one data set for training: those of `NAME#SPLIT`, or else of `split`.
    pub(crate) fn training(
        &self,
        name: &str,
        (config, split): (Option<&str>, &str),
        options: &FileOptions,
    ) -> Result<Vec<PathBuf>, Failure> {
        let (name, own) = self.own_split(name);
        Ok(self.find(name, config, Wanted::Split(own.unwrap_or(split).to_owned()), options)?.files)
    }

    /// Returns whether any of these files was found as a test split.
    pub(super) fn has_test_split(&self, files: &[PathBuf]) -> bool {
        let found = self.found.lock().unwrap_or_else(PoisonError::into_inner);
        let mut tests = found.values().filter(|it| is_for_tests(&it.split));
        tests.any(|it| it.files.iter().any(|file| files.contains(file)))
    }

    /// Returns how plain text was read for the copies of rows so far.
    pub(crate) fn copied_text(&self) -> Option<PlainText> {
        self.copied_text.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Shows the notes of a reader that has made copies, and remembers its plain text.
    fn finish_reading(&self, reader: RowFiles) {
        let mut text = self.copied_text.lock().unwrap_or_else(PoisonError::into_inner);
        *text = PlainText::of_both(text.take(), plain_text_of(&reader).cloned());
        reader.into_notes().iter().for_each(|note| self.output.notice(&Notice::from_line(note)));
    }

    /// Returns the validation split of a recipe's only data set, if it has one that is not trained
    /// on. A test split is none, because choosing weights by it would bias its score.
    pub(crate) fn validation_split(
        &self,
        recipe: &Recipe,
    ) -> Result<Option<HeldOutSplit>, Failure> {
        let [name] = recipe.data.paths.as_slice() else { return Ok(None) };
        let (set, split) = self.own_split(name);
        let training = split.unwrap_or(&recipe.data.split).to_owned();
        let config = recipe.data.config.as_deref();
        let options = &FileOptions::of(recipe.keys());
        let trained = self.find(set, config, Wanted::Split(training.clone()), options)?;
        if trained.left_out.iter().all(|file| is_for_tests(file)) {
            return Ok(None);
        }
        let Selection { files, split, chosen, lacks_held_out, .. } =
            self.find(set, config, Wanted::HeldOut { training }, options)?;
        let is_apart = !lacks_held_out && chosen.iter().all(|file| !trained.chosen.contains(file));
        let is_usable = is_apart && !is_for_tests(&split);
        Ok(is_usable.then(|| HeldOutSplit { set: set.to_owned(), name: split, files }))
    }

    /// Returns the names and paths of the test files beside the training files of a recipe's only data
    /// set. Those on the hub are not downloaded for this.
    pub(crate) fn test_files(&self, recipe: &Recipe) -> Result<Vec<(String, PathBuf)>, Failure> {
        let data = &recipe.data;
        let [name] = data.paths.as_slice() else { return Ok(Vec::new()) };
        let (set, split) = self.own_split(name);
        let Place::Here(path) = self.place(set) else { return Ok(Vec::new()) };
        let wanted = Wanted::Split(split.unwrap_or(&data.split).to_owned());
        let trained =
            self.find(set, data.config.as_deref(), wanted, &FileOptions::of(recipe.keys()))?;
        let mut folder = self.listings.open(&path)?;
        let mut files = Vec::new();
        // If the rows have another format, a file such as `TESTING.md` is documentation.
        let has_markdown = trained.chosen.iter().any(|name| is_markdown(name));
        let has_tests = |name: &String| is_for_tests(name) && (has_markdown || !is_markdown(name));
        for name in trained.left_out.into_iter().filter(has_tests) {
            // The table of a folder of images is none of its files.
            if folder.names().contains(&name) {
                let path = folder.path(&name)?;
                files.push((name, path));
            }
        }
        Ok(files)
    }

    /// Returns a warning if the training files of a recipe's only data set are a guess.
    pub(crate) fn layout_warning(&self, recipe: &Recipe) -> Result<Option<String>, Failure> {
        let (data, config) = (&recipe.data, recipe.data.config.as_deref());
        let [name] = data.paths.as_slice() else { return Ok(None) };
        let (set, split) = self.own_split(name);
        let wanted = Wanted::Split(split.unwrap_or(&data.split).to_owned());
        let found = self.find(set, config, wanted, &FileOptions::of(recipe.keys()))?;
        match self.place(set) {
            Place::Here(path) => Ok(layout_warning(&mut self.listings.open(&path)?, set, &found)?),
            Place::Hub(id, within) => {
                let read = |snapshot: &mut Snapshot<'_>| {
                    layout_warning(
                        &mut Subset::new(HubFolder(snapshot), &within, set)?,
                        set,
                        &found,
                    )
                };
                with_hub(&self.output, |hub, shown| hub.read(&id, shown, read))
            }
        }
    }

    /// Returns the names that a recipe's first data set has for its numbered classes.
    pub(crate) fn class_names(&self, recipe: &Recipe) -> Result<ClassNames, Failure> {
        let (data, config) = (&recipe.data, recipe.data.config.as_deref());
        let (set, split) = self.own_split(&data.paths[0]);
        let wanted = Wanted::Split(split.unwrap_or(&data.split).to_owned());
        let chosen = self.find(set, config, wanted, &FileOptions::of(recipe.keys()))?.chosen;
        let Some(file) = chosen.first() else { return Ok(ClassNames::new()) };
        match self.place(set) {
            Place::Here(path) => {
                Ok(class_names(&mut self.listings.open(&path)?, file, config, set)?)
            }
            Place::Hub(id, within) => {
                let read = |snapshot: &mut Snapshot<'_>| {
                    class_names(
                        &mut Subset::new(HubFolder(snapshot), &within, set)?,
                        file,
                        config,
                        set,
                    )
                };
                with_hub(&self.output, |hub, shown| hub.read(&id, shown, read))
            }
        }
    }

    /// Returns the name of a set without its split, and its commit if it was found on the hub.
    pub(super) fn commit<'a>(&self, name: &'a str) -> (&'a str, Option<String>) {
        let (set, _) = self.own_split(name);
        (set, self.commits.lock().unwrap_or_else(PoisonError::into_inner).get(set).cloned())
    }

    /// Cuts `NAME#SPLIT` in two, unless a file has that whole name.
    fn own_split<'a>(&self, name: &'a str) -> (&'a str, Option<&'a str>) {
        let is_split = |split: &str| !is_data_file(split) && !split.contains(['/', '*']);
        match name.rsplit_once('#') {
            Some((set, split)) if is_split(split) && !is_there(&path_in(&self.base, name)) => {
                (set, Some(split))
            }
            _ => (name, None),
        }
    }

    fn place(&self, name: &str) -> Place {
        if let Some(folder) = self.generated.get(name) {
            return Place::Here(folder.join("rows-*.jsonl"));
        }
        let path = path_in(&self.base, name);
        if let Some((name, within)) = Name::parse_url(name) {
            return Place::Hub(name, within.to_owned());
        }
        match Name::parse(Kind::DataSet, name).filter(|_| !is_data_file(name) && !is_there(&path)) {
            Some(name) => Place::Hub(name, String::new()),
            None => Place::Here(path),
        }
    }

    /// Returns one text for all spellings of a data set's name.
    fn canonical(&self, name: &str) -> PathBuf {
        match self.place(name) {
            Place::Here(path) => path.canonicalize().unwrap_or(path),
            Place::Hub(name, within) => Path::new(&name.repo.to_string()).join(within),
        }
    }

    fn find(
        &self,
        name: &str,
        config: Option<&str>,
        wanted: Wanted,
        options: &FileOptions,
    ) -> Result<Selection, Failure> {
        let key = (name.to_owned(), config.map(str::to_owned), wanted, options.clone());
        let mut found = self.found.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(selection) = found.get(&key) {
            return Ok(selection.clone());
        }
        let mut reader = options.reader()?;
        let slices = slices_folder();
        let request = Request { title: name, config, wanted: &key.2, slices: &slices };
        let (selection, is_named) = match self.place(name) {
            Place::Hub(id, within) => {
                let read = |snapshot: &mut Snapshot<'_>| {
                    let mut commits = self.commits.lock().unwrap_or_else(PoisonError::into_inner);
                    commits.insert(name.into(), snapshot.commit().into());
                    select_with(
                        &mut reader,
                        &mut Subset::new(HubFolder(snapshot), &within, name)?,
                        &request,
                    )
                };
                (with_hub(&self.output, |hub, shown| hub.read(&id, shown, read))?, false)
            }
            Place::Here(path) => {
                let mut folder = self.listings.open(&path)?;
                let is_named = folder.is_one_split() && folder.names() == [path.to_string_lossy()];
                if is_named {
                    require_file(&path)?;
                }
                (select_with(&mut reader, &mut folder, &request)?, is_named)
            }
        };
        selection.files.iter().try_for_each(|path| require_file(path))?;
        // The first note lists the chosen files, which other options of reading do not change.
        let is_listed = found.iter().any(|((set, ..), earlier)| {
            set == name && earlier.split == selection.split && earlier.chosen == selection.chosen
        });
        // No note depends on the columns of images.
        let is_noted = found.keys().any(|(set, config, wanted, earlier)| {
            let as_text = |it: &FileOptions| (it.encoding.clone(), it.quoting);
            (set, config, wanted) == (&key.0, &key.1, &key.2)
                && as_text(earlier) == as_text(options)
        });
        if !is_noted {
            let notes = notes(name, &selection)
                .skip(usize::from(is_named || is_listed || self.generated.contains_key(name)));
            notes.for_each(|notice| self.output.notice(&notice));
            self.finish_reading(reader);
        }
        found.insert(key, selection.clone());
        Ok(selection)
    }

    /// Returns the training files as the releases chose them; `None` if no release began this run.
    fn former_sets(&self, recipe: &Recipe) -> Result<Option<Vec<Vec<PathBuf>>>, Failure> {
        let (config, split) = (recipe.data.config.as_deref(), recipe.data.split.as_str());
        let mut sets = Vec::new();
        for name in &recipe.data.paths {
            let files = match self.place(name) {
                _ if self.own_split(name).1.is_some() => Vec::new(),
                Place::Here(path) => {
                    released_files(&mut self.listings.open(&path)?, false, config, split)?
                }
                // The releases kept the data sets that they had read here.
                Place::Hub(id, _)
                    if is_there(
                        &cache_root()?.join("hub/datasets").join(name.replace('/', "--")),
                    ) =>
                {
                    let read = |it: &mut Snapshot<'_>| {
                        released_files(&mut HubFolder(it), true, config, split)
                    };
                    with_hub(&self.output, |hub, shown| hub.read(&id, shown, read))?
                }
                Place::Hub(..) => Vec::new(),
            };
            if files.is_empty() {
                return Ok(None);
            }
            sets.push(files);
        }
        Ok(Some(sets))
    }
}

/// Returns whether the name of a split or of its file has the word "test".
fn is_for_tests(name: &str) -> bool {
    name.to_lowercase()
        .split(|c: char| !c.is_alphabetic())
        .any(|it| ["test", "testing"].contains(&it))
}

/// Returns the folder of the rows that Fleetune writes for slices and folders of images.
pub(crate) fn slices_folder() -> PathBuf {
    cache_folder("slices").unwrap_or_else(|_| temporary_slices())
}

fn require_file(path: &Path) -> Result<(), Failure> {
    let meta = std::fs::metadata(path).map_err(|error| {
        Failure::io(path, &error).hint(
            "a path in a recipe is relative to the recipe's folder, and a path on the command \
             line to the current folder",
        )
    })?;
    if meta.is_file() {
        return Ok(());
    }
    Err(Failure::new("input", format!("{}: is not a regular file, expected rows", path.display())))
}

/// Returns the lines that tell the user which files are read.
fn notes<'a>(name: &'a str, selection: &'a Selection) -> impl Iterator<Item = Notice> {
    let list = |names: &[String]| {
        let more = names.len().saturating_sub(NAMES_SHOWN);
        let shown = names[..names.len() - more].join(", ");
        if more == 0 { shown } else { format!("{shown} and {more} more") }
    };
    let mut line = format!("{name}, split {}: {}", selection.split, list(&selection.chosen));
    if !selection.left_out.is_empty() {
        line += &format!("; left out: {}", list(&selection.left_out));
    }
    [Notice::note(line)]
        .into_iter()
        .chain(selection.notes.iter().map(move |note| Notice::warning(format!("{name}: {note}"))))
}
