//! Format of a merged model or a combined adapter: it is asked as its first input was trained.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use fleetune_data::chat::tokenizer::prompt_file::{complete_prompting, has_prompt_hashes};
use fleetune_data::{
    ChatTemplate, FORMAT_FILES, ModelFormat, PROMPTING_FILE, Tokenizer, saved_prompting,
};
use fleetune_model::{copy_companion, join_templates};
use fleetune_shared::Notice;

use crate::{EngineError, Result};

/// Gives `folder`, a copy of `base`, the format of the adapter or fine-tuned model `trained`.
pub(super) fn write(folder: &Path, base: &Path, trained: &Path) -> Result<()> {
    if trained == base {
        return Ok(complete_prompting(folder, has_prompt_hashes(base)?)?);
    }
    if trained.is_file() {
        return Ok(ModelFormat::resolve(trained, None, None)?.files(false)?.write(folder)?);
    }
    match usable(base) {
        Some(format) => Ok(format.of_adapter(trained)?.files(false)?.write(folder)?),
        None => copy(trained, folder),
    }
}

/// Returns the format of a model; `None` if its tokenizer is absent or broken. Weights merge
/// without one, and [`fleetune_model::stop_tokens_warning`] reports the error.
pub(super) fn usable(model: &Path) -> Option<ModelFormat> {
    let tokenizer = Tokenizer::load_if_any(model).ok()??;
    ChatTemplate::of(&tokenizer).is_ok().then(|| tokenizer.into())
}

/// Copies the files of a format.
pub(super) fn copy(from: &Path, to: &Path) -> Result<()> {
    FORMAT_FILES.iter().try_for_each(|name| copy_companion(from, to, name))?;
    complete_prompting(to, has_prompt_hashes(from)?)?;
    join_templates(to)
}

/// Returns a warning if one of the `models` of a merge is not asked as the model `kept` is.
pub(super) fn models_warning<'a>(
    kept: &Path,
    models: impl Iterator<Item = &'a Path>,
) -> Option<Notice> {
    let format = usable(kept)?;
    models.filter(|other| *other != kept).find_map(|other| {
        let part = usable(other)?.difference(&format)?;
        let (other, kept) = (other.display(), kept.display());
        Some(Notice::warning(format!(
            "{other} has another {part} than {kept}, whose format the result gets"
        )))
    })
}

/// Returns a warning if adapters, whose base is not at hand, have different files for their prompts.
///
/// # Errors
/// If a file cannot be read.
pub fn format_warning(inputs: &[PathBuf]) -> Result<Option<String>> {
    let read = |path: PathBuf| match std::fs::read(&path) {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        content => content.map(Some).map_err(|error| EngineError::io(&path, error)),
    };
    // These keys differ between tasks such as SFT and DPO, and change no prompt.
    let asked = |folder: &PathBuf| {
        saved_prompting(folder).map(|mut prompting| {
            prompting.layout.dataset_format = None;
            prompting.layout.assistant_only_loss = None;
            prompting.layout.completion_only_loss = None;
            prompting
        })
    };
    let Some((first, others)) = inputs.split_first() else { return Ok(None) };
    for name in FORMAT_FILES {
        let kept = read(first.join(name))?;
        for other in others {
            // Versions write the same way of asking differently.
            if read(other.join(name))?.is_some_and(|own| Some(own) != kept)
                && (*name != PROMPTING_FILE || asked(other)? != asked(first)?)
            {
                let text = format!(
                    "{} has another {name} than {}, and the result does not get it; \
                     put first the one whose prompts you will use",
                    other.display(),
                    first.display()
                );
                return Ok(Some(Notice::warning(text).to_string()));
            }
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use fleetune_shared::result_files::TRAINED_PROMPTS_FILE;

    use super::*;

    #[test]
    fn another_format_of_rows_changes_no_prompt() {
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let paths = folders.each_ref().map(|it| it.path().to_owned());
        fs::write(paths[0].join(PROMPTING_FILE), r#"{"system_prompt": "a"}"#).unwrap();
        for (other, warns) in [
            (r#"{"system_prompt": "a", "dataset_format": "preference"}"#, false),
            (r#"{"system_prompt": "b"}"#, true),
        ] {
            fs::write(paths[1].join(PROMPTING_FILE), other).unwrap();
            assert_eq!(format_warning(&paths).unwrap().is_some(), warns, "{other}");
        }
    }

    #[test]
    fn a_copy_is_asked_as_its_original_whichever_has_the_hashes() {
        for is_old in [true, false] {
            let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
            let paths = folders.each_ref().map(|it| it.path().to_owned());
            let [from, to] = &paths;
            fs::write(from.join(PROMPTING_FILE), r#"{"style": "chat"}"#).unwrap();
            fs::write(paths[usize::from(is_old)].join(TRAINED_PROMPTS_FILE), "").unwrap();
            copy(from, to).unwrap();
            assert_eq!(saved_prompting(to).unwrap().plain_prompts, is_old);
            assert_eq!(format_warning(&paths).unwrap(), None);

            // A merge of models begins with the files of its first one.
            copy_companion(from, to, PROMPTING_FILE).unwrap();
            write(to, from, from).unwrap();
            assert_eq!(saved_prompting(to).unwrap().plain_prompts, is_old);
        }
    }
}
