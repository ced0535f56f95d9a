//! Files that keep a format beside weights. Results have no subfolders.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use super::ModelFormat;
use crate::chat::tokenizer::files::{self, CONFIG, PROMPTING, TEMPLATE, VOCABULARY_FILES};
use crate::chat::tokenizer::folder::name_implied_tokens;
use crate::{BasicError, Result};

/// Content of the files in which a format differs from its base's. It is far smaller than a loaded
/// tokenizer, and needs no folder to stay in place.
#[derive(Clone, Debug, Default)]
pub struct FormatFiles {
    /// Names with their content. `None` removes a file of the base that would contradict the others.
    files: Vec<(&'static str, Option<Vec<u8>>)>,
    /// Default template, and the separate one for tools.
    templates: Option<(String, Option<String>)>,
}

impl ModelFormat {
    /// Returns the files for an adapter or a copy of the base. They have the vocabulary if it is an
    /// adapter's, or if the base is a copy that `has_added_tokens`. They have the settings for images
    /// if these are an adapter's, or if the run had images.
    ///
    /// # Errors
    /// If a file of the tokenizer cannot be read, and as [`Self::portable_tokenizer`].
    pub fn files(&self, has_added_tokens: bool) -> Result<FormatFiles> {
        let mut files = Vec::new();
        let of_base = self.tokenizer.path().parent().filter(|_| has_added_tokens);
        if let Some(folder) = self.tokenizer.adapter_folder().or(of_base) {
            for name in VOCABULARY_FILES {
                let path = folder.join(name);
                if name == CONFIG {
                    // An adapter's folder has no model from which tokens could follow.
                    let mut config = files::json(&path)?;
                    if name_implied_tokens(folder, &mut config)? {
                        files.push((name, Some(format!("{config:#}\n").into_bytes())));
                        continue;
                    }
                }
                match fs::read(&path) {
                    Ok(content) => files.push((name, Some(content))),
                    Err(error) if error.kind() != ErrorKind::NotFound => {
                        return Err(BasicError::io(&path, error));
                    }
                    // Only a whole tokenizer, with the first two files, displaces the base's others.
                    Err(_) if files.get(1).is_some_and(|(name, _)| *name == CONFIG) => {
                        files.push((name, None));
                    }
                    Err(_) => {}
                }
            }
        }
        files.push((PROMPTING, Some(format!("{:#}\n", self.prompting.to_json()).into_bytes())));
        let of_images = self.tokenizer.image_format().kept_files()?.into_iter();
        files.extend(of_images.map(|(name, text)| (name, Some(text.into_bytes()))));
        let portable = self.portable_tokenizer()?;
        let text = |(source, _): (&str, &Path)| source.to_owned();
        let tools = portable.tool_template().map(text);
        Ok(FormatFiles { files, templates: portable.chat_template().map(|it| (text(it), tools)) })
    }
}

impl FormatFiles {
    /// Writes the files into the folder of an adapter, or over those of a copy of the base.
    ///
    /// # Errors
    /// [`BasicError::Io`].
    pub fn write(&self, folder: &Path) -> Result<()> {
        for (name, content) in &self.files {
            put(&folder.join(name), content.as_deref())?;
        }
        let Some((default, tools)) = &self.templates else { return Ok(()) };
        let path = folder.join(CONFIG);
        let mut config = files::json(&path)?;
        // transformers reads two templates only from the configuration or from a subfolder. Its older
        // versions read a single one from there too.
        let is_joined = tools.is_some() && config.is_object();
        let joined = files::joined_templates(default, tools.as_deref());
        if is_joined || config.get("chat_template").is_some_and(|old| *old != joined) {
            config["chat_template"] = joined;
            put(&path, Some(format!("{config:#}\n").as_bytes()))?;
        }
        put(&folder.join(TEMPLATE), (!is_joined).then_some(default.as_bytes()))
    }
}

/// Writes a file, or removes it if there is no content.
fn put(path: &Path, content: Option<&[u8]>) -> Result<()> {
    let done = match content {
        Some(content) => fs::write(path, content),
        None => fs::remove_file(path).or_else(|error| match error.kind() {
            ErrorKind::NotFound => Ok(()),
            _ => Err(error),
        }),
    };
    done.map_err(|error| BasicError::io(path, error))
}
