//! Input files of a job, wherever they are before it is submitted.

use std::path::{Path, PathBuf};

use fleetune_data::format_files_in;
use fleetune_data::rows::options::FileOptions;
use fleetune_hub::RemoteFile;
use fleetune_rewards::externals::project::PythonProject;
use fleetune_shared::inputs::name_of_python_part;
use fleetune_shared::recipe::reward::PythonFunction;
use fleetune_shared::result_files::TRAINED_PROMPTS_FILE;
use fleetune_shared::{
    ArtifactFile, BlobHash, ByteSize, DataFiles, FileName, Input, InputRole, InputSlot,
    RewardModelName,
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::hub_model::{ModelSource, PUBLIC_PROMPTS_FILE};
use super::packed_rows::packed_rows;
use crate::Failure;

/// Place of a file's contents.
#[derive(Debug)]
pub(crate) enum Origin {
    Disk,
    /// The coordinator downloads it.
    Hub(RemoteFile),
    Coordinator(BlobHash),
}

/// Input file and its role in the job.
#[derive(Debug)]
pub(crate) struct InputFile {
    pub(crate) role: InputRole,
    pub(crate) name: FileName,
    pub(crate) path: PathBuf,
    pub(crate) bytes: ByteSize,
    /// Unless it is the disk, nothing is at `path`.
    pub(crate) origin: Origin,
}

/// Input file in the JSON of a dry run.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ListedFile {
    /// `role`, `path`, `bytes`, `from_hub`: Each input file, and whether it comes from the hub.
    #[schemars(with = "Value")]
    role: InputRole,
    path: String,
    bytes: u64,
    from_hub: bool,
}

impl InputFile {
    /// Creates an input file. Its name is that of the local file unless `name` is given.
    pub(crate) fn new(
        role: InputRole,
        path: PathBuf,
        name: Option<String>,
    ) -> Result<Self, Failure> {
        let meta = std::fs::metadata(&path).map_err(|error| Failure::io(&path, &error))?;
        Self::sized(role, path, name, meta.len())
    }

    fn sized(
        role: InputRole,
        path: PathBuf,
        name: Option<String>,
        bytes: u64,
    ) -> Result<Self, Failure> {
        let own = || path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let name = FileName::try_from(name.unwrap_or_else(own))
            .map_err(|error| Failure::new("input", format!("{}: {error}", path.display())))?;
        Ok(Self { role, name, path, bytes: ByteSize(bytes), origin: Origin::Disk })
    }

    pub(super) fn stored(role: InputRole, file: &ArtifactFile) -> Self {
        let ArtifactFile { name, blob, bytes } = file.clone();
        Self { role, path: name.as_str().into(), name, bytes, origin: Origin::Coordinator(blob) }
    }

    pub(crate) fn is_stored(&self) -> bool {
        matches!(self.origin, Origin::Coordinator(_))
    }

    /// Returns the file as an input. Unless it is stored, the hash is a provisional one of its path.
    pub(crate) fn input(&self) -> Input {
        let path = self.path.as_os_str().as_encoded_bytes();
        let blob = match self.origin {
            Origin::Coordinator(blob) => blob,
            Origin::Disk | Origin::Hub(_) => BlobHash(blake3::derive_key("fleetune upload", path)),
        };
        Input {
            role: self.role,
            file: ArtifactFile { name: self.name.clone(), blob, bytes: self.bytes },
        }
    }

    /// Returns the files of a model, in the same order wherever its weights are.
    pub(crate) fn of_model(model: &ModelSource) -> Result<Vec<Self>, Failure> {
        let local = |path: PathBuf| {
            let name = path.strip_prefix(&model.path).ok().and_then(Path::to_str);
            let name = name.filter(|name| !name.is_empty()).map(str::to_owned);
            Self::new(InputRole::Model, path, name)
        };
        let remote = |file: &RemoteFile| {
            let (path, name) = (model.path.join(&file.name), Some(file.name.clone()));
            let origin = Origin::Hub(file.clone());
            Ok(Self { origin, ..Self::sized(InputRole::Model, path, name, file.bytes)? })
        };
        let mut local = fleetune_model::files_of(&model.path)?.into_iter().map(local);
        let stored = model.stored.iter().map(|file| Ok(Self::stored(InputRole::Model, file)));
        let weights = model.weights.iter().map(remote).chain(stored);
        let prompts = Self::of_trained_prompts(InputRole::Model, &model.path);
        local.next().into_iter().chain(weights).chain(local).chain(prompts).collect()
    }

    /// Returns the hashes of the prompts that the weights in `folder` were trained on, if it has them.
    fn of_trained_prompts(role: InputRole, folder: &Path) -> Option<Result<Self, Failure>> {
        let paths = [PUBLIC_PROMPTS_FILE, TRAINED_PROMPTS_FILE].map(|name| folder.join(name));
        let path = paths.into_iter().find(|path| path.is_file())?;
        Some(Self::new(role, path, Some(TRAINED_PROMPTS_FILE.into())))
    }

    /// Returns the folder with the private hashes of a version's prompts, if this file stands for them.
    /// What a reward model has learned concerns no score.
    pub(crate) fn folder_of_private_prompts(&self) -> Option<&Path> {
        let is_wanted = self.role != InputRole::Reward && self.path.ends_with(PUBLIC_PROMPTS_FILE);
        self.path.parent().filter(|_| is_wanted)
    }

    /// Returns the files of a slot with rows or tasks, in reading order. With `for_job`, rows with images
    /// are read by these options and packed.
    pub(super) fn of_data(
        data: &DataFiles,
        slot: &InputSlot,
        for_job: Option<&FileOptions>,
    ) -> Result<Vec<Self>, Failure> {
        let (set, paths) = match slot {
            InputSlot::Tasks => (None, data.tasks.as_slice()),
            InputSlot::HeldOut => (None, &data.held_out[..]),
            _ => (Some(slot.set()), &data.sets[slot.set()][..]),
        };
        let is_numbered = data.iter().count() > 1 || !data.held_out.is_empty();
        let file = |index: usize, path: &Path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let name = match slot {
                InputSlot::Tasks => Some(DataFiles::name_of_tasks(&name)),
                _ => is_numbered.then(|| DataFiles::name_of(set, index, &name)),
            };
            Self::new(InputRole::Data, path.to_owned(), name)
        };
        let mut files = Vec::new();
        for (index, path) in paths.iter().enumerate() {
            let sent =
                for_job.map_or_else(|| Ok(vec![path.clone()]), |it| packed_rows(path, it))?;
            for path in sent {
                files.push(file(index, &path)?);
            }
        }
        Ok(files)
    }

    /// Returns the files of an adapter to start from, with its format.
    pub(crate) fn of_adapter(folder: &Path) -> Result<Vec<Self>, Failure> {
        let mut names = vec!["adapter_config.json", "adapter_model.safetensors"];
        names.extend(format_files_in(folder)?);
        let file = |name: &str| Self::new(InputRole::Adapter, folder.join(name), Some(name.into()));
        let prompts = Self::of_trained_prompts(InputRole::Adapter, folder);
        names.into_iter().map(file).chain(prompts).collect()
    }

    /// Returns the files of the reward model that a recipe calls `name`.
    pub(super) fn of_reward_model(name: &str, folder: &Path) -> Result<Vec<Self>, Failure> {
        let file = |file: &str| {
            let name = RewardModelName(name).input_name(file);
            Self::new(InputRole::Reward, folder.join(file), Some(name))
        };
        if fleetune_model::WholeRewardModel::read(folder)?.is_some() {
            let files = Self::of_model(&folder.to_owned().into())?;
            return files
                .iter()
                .filter(|it| it.path.is_file())
                .map(|it| {
                    let name = RewardModelName(name).input_name(it.name.as_str());
                    Self::new(InputRole::Reward, it.path.clone(), Some(name))
                })
                .collect();
        }
        RewardModelName::FILES.into_iter().map(file).collect()
    }

    /// Returns a Python file, its modules and its `files`.
    pub(crate) fn of_python(project: &PythonProject) -> Result<Vec<Self>, Failure> {
        let name = Input::name_of_reward_file(project.script());
        let mut files = vec![Self::new(InputRole::Reward, project.main().into(), Some(name))?];
        for (part, path) in project.parts()? {
            let name = name_of_python_part(project.script(), &part);
            files.push(Self::new(InputRole::Reward, path, Some(name))?);
        }
        Ok(files)
    }

    /// Returns the file as a dry run lists it.
    pub(crate) fn listed(&self) -> ListedFile {
        let from_hub = matches!(self.origin, Origin::Hub(_));
        ListedFile { role: self.role, path: self.place(), bytes: self.bytes.0, from_hub }
    }

    /// Returns where the file is now, for a user.
    pub(crate) fn place(&self) -> String {
        match &self.origin {
            Origin::Disk => self.path.display().to_string(),
            Origin::Hub(RemoteFile { repo, name, commit, .. }) => format!("{repo}/{name}@{commit}"),
            Origin::Coordinator(_) => format!("{} on the coordinator", self.name),
        }
    }
}

/// Finds and checks the Python file `name` of some of `functions`, whose recipe is in `folder`.
pub(crate) fn python_project<'a>(
    name: &str,
    functions: impl IntoIterator<Item = &'a PythonFunction>,
    folder: &Path,
) -> Result<PythonProject, Failure> {
    let project = PythonProject::find(name, functions, folder).map_err(|error| {
        Failure::from(error).hint(
            "a path in a recipe is relative to its folder, and a path in --set to the current \
             folder",
        )
    })?;
    project.check_functions()?;
    Ok(project)
}
