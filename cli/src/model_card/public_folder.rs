//! Folder with only the files of a result that may be published. They are gathered and checked in a
//! temporary subfolder, so that a failure changes nothing.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use fleetune_card::publishing::{ADAPTER_CONFIG, PublicFile, holds_rows, public_files};
use fleetune_card::{ModelCard, README, Source};
use fleetune_data::chat::tokenizer::prompt_file::complete_prompting;
use fleetune_shared::model_files::TOOL_TEMPLATE;
use fleetune_shared::result_files::TRAINED_PROMPTS_FILE;
use serde_json::Value;
use tempfile::TempDir;

use super::folder::{base_named, read_card, rename_base};
use super::public_text::{private_parts, quoted_row, recipe_texts, without_paths};
use crate::Failure;
use crate::output::{Output, sanitize_line};

/// Parts of a clone of a repository, which stay as they are.
const OF_GIT: [&str; 2] = [".git/", ".gitattributes"];

/// Returns the names in a folder, sorted. That of a subfolder ends with `/`, but the one subfolder
/// that a result can have is listed by its files.
pub(crate) fn file_names(folder: &Path) -> Result<Vec<String>, Failure> {
    let list = |prefix: &str| -> io::Result<Vec<String>> {
        let name = |entry: fs::DirEntry| {
            let slash = if entry.path().is_dir() { "/" } else { "" };
            format!("{prefix}{}{slash}", entry.file_name().to_string_lossy())
        };
        fs::read_dir(folder.join(prefix))?.map(|entry| entry.map(name)).collect()
    };
    let mut names = Vec::new();
    for name in list("").map_err(|error| Failure::io(folder, &error))? {
        if name.ends_with('/') && TOOL_TEMPLATE.starts_with(&name) {
            names.extend(list(&name).map_err(|error| Failure::io(&folder.join(&name), &error))?);
        } else {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

/// Returns the files of an earlier result in `out`, if they may be removed and there are no others.
fn earlier_files(out: &Path, may_replace: bool) -> Result<Vec<String>, Failure> {
    let mut names = file_names(out)?;
    names.retain(|name| !OF_GIT.contains(&name.as_str()));
    let refused = |what: String| Failure::new("refused", format!("{} has {what}", out.display()));
    let public = public_files(&names);
    let others = names.iter().map(String::as_str).filter(|name| !public.contains_key(*name));
    let others = Vec::from_iter(others).join(", ");
    if !others.is_empty() {
        return Err(refused(format!("files that an upload would publish too: {others}"))
            .hint("choose a new folder with --out, or move these files away"));
    }
    if !names.is_empty() && !may_replace {
        return Err(refused("an earlier result".into())
            .hint("choose a new folder with --out, or remove all its files with --overwrite"));
    }
    Ok(names)
}

/// Files on their way into a folder for publishing.
pub(crate) struct PublicFolder {
    out: PathBuf,
    staging: TempDir,
    files: BTreeMap<String, PublicFile>,
    /// Names of the result's other files.
    pub(crate) left_out: Vec<String>,
    /// Those of them that have rows, if the result is local.
    row_files: Vec<PathBuf>,
    /// Card of a local result, even if its `README.md` was edited.
    recorded: Option<ModelCard>,
    /// Files in `out` that go.
    earlier: Vec<String>,
}

impl PublicFolder {
    /// Chooses among the `names` of the files of the result `what`, and creates `out`.
    ///
    /// # Errors
    /// If none has weights, or if `out` has files that would stay.
    pub(crate) fn begin(
        what: &str,
        mut names: Vec<String>,
        out: &Path,
        may_replace: bool,
    ) -> Result<Self, Failure> {
        let files = public_files(&names);
        if files.is_empty() {
            let message = format!("{what}: has no adapter, model or GGUF file");
            return Err(Failure::new("not_found", message)
                .hint("name a job, or a folder that `train`, `merge` or `export` has written"));
        }
        names.retain(|name| !files.contains_key(name));
        fs::create_dir_all(out).map_err(|error| Failure::io(out, &error))?;
        let earlier = earlier_files(out, may_replace)?;
        let staging = TempDir::with_prefix_in(".fleetune-", out);
        let staging = staging.map_err(|error| Failure::io(out, &error))?;
        Ok(Self {
            out: out.into(),
            staging,
            files,
            left_out: names,
            row_files: Vec::new(),
            recorded: None,
            earlier,
        })
    }

    /// Returns the names of the chosen files.
    pub(crate) fn names(&self) -> Vec<String> {
        self.files.keys().cloned().collect()
    }

    /// Returns the folder in which they are gathered.
    pub(crate) fn staging(&self) -> &Path {
        self.staging.path()
    }

    /// Gathers them from a local result.
    pub(crate) fn copy_from(&mut self, source: &Path) -> Result<(), Failure> {
        for name in self.files.keys() {
            let (from, to) = (source.join(name), self.staging().join(name));
            let mut original = File::open(&from).map_err(|error| Failure::io(&from, &error))?;
            // Unlike `fs::copy`, this gives a writable copy of a read-only file.
            create_parent(&to)
                .and_then(|()| io::copy(&mut original, &mut File::create(&to)?))
                .map_err(|error| Failure::io(&self.out.join(name), &error))?;
        }
        let with_rows = self.left_out.iter().filter(|name| holds_rows(name));
        self.row_files = with_rows.map(|name| source.join(name)).collect();
        self.recorded = read_card(source)?;
        Ok(())
    }

    /// Writes `card` and the name of the `base`, removes local paths, and reports what else the user
    /// should look at.
    pub(crate) fn describe(
        &mut self,
        card: Option<ModelCard>,
        base: Option<Source>,
        output: &Output,
    ) -> Result<(), Failure> {
        let known = card.as_ref().or(self.recorded.as_ref());
        let mut warnings = Vec::from_iter(self.name_base(base.clone(), known)?);
        let card = match (card, base) {
            (Some(card), Some(base)) => Some(card.with_base(base)),
            (None, Some(_)) => {
                warnings.push(format!(
                    "{README} is absent or has your text, so name the base there yourself"
                ));
                None
            }
            (card, None) => card,
        };
        if let Some(card) = card {
            self.write(README, &card.markdown())?;
            self.files.insert(README.into(), PublicFile::Document);
        }
        let had_hashes = self.left_out.iter().any(|name| name == TRAINED_PROMPTS_FILE);
        complete_prompting(self.staging(), had_hashes)?;
        let prompting = fleetune_data::saved_prompting(self.staging())?;
        warnings.extend(self.check_texts(prompting.system_prompt.as_deref())?);
        for warning in warnings {
            output.warn(&sanitize_line(&warning));
        }
        if let Some(texts) = recipe_texts(&prompting) {
            output.note(&format!("the folder has {texts}, which the result needs"));
        }
        Ok(())
    }

    /// Gives an adapter's base its public name. Returns a warning if no hub can have that name.
    fn name_base(
        &self,
        base: Option<Source>,
        card: Option<&ModelCard>,
    ) -> Result<Option<String>, Failure> {
        if !self.files.contains_key(ADAPTER_CONFIG) {
            return Ok(None);
        }
        if let Some(base) = base {
            return rename_base(self.staging(), &base).map(|()| None);
        }
        let config: Value = serde_json::from_str(&self.read(ADAPTER_CONFIG)?)
            .map_err(|error| Failure::new("input", format!("{ADAPTER_CONFIG}: {error}")))?;
        let Some(written) = config["base_model_name_or_path"].as_str() else { return Ok(None) };
        let base = base_named(written, card);
        let (name, _) = base.name_and_revision();
        if name != written {
            rename_base(self.staging(), &base)?;
        }
        Ok((base == Source::path(name)).then(|| {
            format!("PEFT will not find the base `{name}` on the hub; pass --base-model ORG/NAME")
        }))
    }

    /// Removes the paths that programs have written, and returns warnings about all other text.
    fn check_texts(&self, system_prompt: Option<&str>) -> Result<Vec<String>, Failure> {
        let (mut warnings, mut texts) = (Vec::new(), Vec::new());
        for (name, kind) in &self.files {
            use PublicFile::{Config, Document, Modelfile, Prompt};
            if !matches!(kind, Config | Document | Modelfile | Prompt) {
                continue;
            }
            let original = self.read(name)?;
            let (text, named) = without_paths(*kind, &original);
            if text != original {
                self.write(name, &text)?;
            }
            let absent = named.iter().filter(|file| !self.files.contains_key(*file));
            warnings.extend(
                absent.map(|file| format!("{name} needs {file}, which is not in its folder")),
            );
            warnings.extend(private_parts(&text).iter().map(|part| format!("{name} has {part}")));
            texts.push((name, text));
        }
        for path in &self.row_files {
            let failed = |error: io::Error| Failure::io(path, &error);
            let lines = BufReader::new(File::open(path).map_err(failed)?).split(b'\n');
            for (number, line) in (1_u64..).zip(lines) {
                // An interrupted run can leave half a line.
                let row: Value = serde_json::from_slice(&line.map_err(failed)?).unwrap_or_default();
                texts.retain(|(name, text)| {
                    let is_quoted = quoted_row(text, &row, system_prompt);
                    if is_quoted {
                        warnings.push(format!("{name} quotes line {number} of {}", path.display()));
                    }
                    !is_quoted
                });
            }
        }
        Ok(warnings)
    }

    /// Replaces the earlier files by the new ones.
    pub(crate) fn install(self) -> Result<(), Failure> {
        let install = || -> io::Result<()> {
            self.earlier.iter().try_for_each(|name| fs::remove_file(self.out.join(name)))?;
            for name in self.files.keys() {
                let to = self.out.join(name);
                create_parent(&to)?;
                fs::rename(self.staging().join(name), to)?;
            }
            Ok(())
        };
        install().and_then(|()| self.staging.close()).map_err(|it| Failure::io(&self.out, &it))
    }

    fn read(&self, name: &str) -> Result<String, Failure> {
        let bytes = fs::read(self.staging().join(name));
        let bytes = bytes.map_err(|error| Failure::io(&self.out.join(name), &error))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn write(&self, name: &str, text: &str) -> Result<(), Failure> {
        fs::write(self.staging().join(name), text)
            .map_err(|error| Failure::io(&self.out.join(name), &error))
    }
}

fn create_parent(file: &Path) -> io::Result<()> {
    file.parent().map_or(Ok(()), fs::create_dir_all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Mode;

    const WEIGHTS: (&str, &str) = ("adapter_model.safetensors", "tensors");

    fn folder_with(files: &[(&str, &str)]) -> TempDir {
        let folder = TempDir::new().unwrap();
        for (name, text) in files {
            create_parent(&folder.path().join(name)).unwrap();
            fs::write(folder.path().join(name), text).unwrap();
        }
        folder
    }

    fn gathered(source: &Path, out: &Path, may_replace: bool) -> Result<PublicFolder, Failure> {
        let mut folder = PublicFolder::begin("source", file_names(source)?, out, may_replace)?;
        folder.copy_from(source)?;
        Ok(folder)
    }

    #[test]
    fn a_target_never_keeps_other_files_and_loses_none_unasked() {
        let config = (ADAPTER_CONFIG, r#"{"base_model_name_or_path": "/home/ann/base"}"#);
        let source = folder_with(&[WEIGHTS, config, (TOOL_TEMPLATE, ""), ("images/cat.png", "")]);
        let old = [("model.safetensors", ""), ("report.json", ""), (".git/HEAD", "")];
        let out = folder_with(&old);
        let (source, out) = (source.path(), out.path());
        let refusal = |may_replace| match gathered(source, out, may_replace) {
            Err(Failure::Error(report)) => report.message,
            _ => panic!("not refused"),
        };
        assert!(refusal(true).ends_with("publish too: report.json"));
        fs::remove_file(out.join("report.json")).unwrap();
        assert!(refusal(false).ends_with("an earlier result"));
        drop(gathered(source, out, true).unwrap());
        assert_eq!(file_names(out).unwrap(), [".git/", "model.safetensors"]);

        let mut folder = gathered(source, out, true).unwrap();
        assert_eq!(folder.left_out, ["images/"]);
        folder.describe(None, None, &Output::new(Mode::Quiet)).unwrap();
        folder.install().unwrap();
        assert_eq!(file_names(out).unwrap(), [".git/", ADAPTER_CONFIG, WEIGHTS.0, TOOL_TEMPLATE]);
        assert!(fs::read_to_string(out.join(ADAPTER_CONFIG)).unwrap().contains(r#": "base""#));
    }

    #[test]
    fn the_card_tells_a_local_base_from_a_repository() {
        let config = (ADAPTER_CONFIG, r#"{"base_model_name_or_path": "m/qwen"}"#);
        let output = Output::new(Mode::Quiet);
        for (base, name) in [(Source::path("m/qwen"), "qwen"), (Source::model("m/qwen"), "m/qwen")]
        {
            let (source, out) =
                (folder_with(&[WEIGHTS, config, (README, "mine")]), folder_with(&[]));
            let card = ModelCard::default().with_base(base);
            crate::model_card::save_card(source.path(), card.clone(), &output).unwrap();
            let mut folder = gathered(source.path(), out.path(), false).unwrap();
            let warning = folder.name_base(None, Some(&card)).unwrap();
            assert_eq!(warning.is_some(), name == "qwen");

            // With an edited README.md, only the folder's record has the card.
            folder.copy_from(source.path()).unwrap();
            folder.describe(None, None, &output).unwrap();
            let written: Value =
                serde_json::from_str(&folder.read(ADAPTER_CONFIG).unwrap()).unwrap();
            assert_eq!(written["base_model_name_or_path"], name);
        }
    }

    #[test]
    fn gpt2_is_a_base_of_the_hub_without_its_owner() {
        let config = (ADAPTER_CONFIG, r#"{"base_model_name_or_path": "gpt2"}"#);
        let (source, out) = (folder_with(&[WEIGHTS, config]), folder_with(&[]));
        let warning = gathered(source.path(), out.path(), false).unwrap().name_base(None, None);
        assert_eq!(warning.unwrap(), None);
    }

    #[test]
    fn a_users_text_stays_and_what_is_private_in_it_is_reported() {
        let (system, row) =
            ("Answer with the name of one ward.", "Mr Doe was admitted on a Monday.");
        let rows = format!(
            "{{\"prompt\": \"{system}\"}}\n{{\"prompt\": [{{\"content\": \"{row}\"}}]}}\n{{"
        );
        let readme = format!("{system} {row} See `/data/ann/wards.csv`.");
        let files = [
            ("a.gguf", ""),
            ("Modelfile", "FROM \"/models/base.gguf\"\nADAPTER \"./a.gguf\"\n"),
            (README, readme.as_str()),
            ("eval_answers.jsonl", rows.as_str()),
        ];
        let (source, out) = (folder_with(&files), folder_with(&[]));
        let folder = gathered(source.path(), out.path(), false).unwrap();
        let answers = source.path().join("eval_answers.jsonl");
        let expected = [
            "Modelfile needs base.gguf, which is not in its folder".to_owned(),
            "README.md has the path /data/ann/wards.csv".to_owned(),
            format!("README.md quotes line 2 of {}", answers.display()),
        ];
        assert_eq!(folder.check_texts(Some(system)).unwrap(), expected);
        assert_eq!(folder.read(README).unwrap(), readme);
    }
}
