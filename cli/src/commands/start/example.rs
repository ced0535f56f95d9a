//! `fleetune example`.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::{Value, json};

use crate::Failure;
use crate::context::Context;
use crate::output::{Show, Style};

/// Names and contents of the recipe and its data.
const FILES: [(&str, &str); 2] = [
    ("captain.yaml", include_str!("../../../assets/example/captain.yaml")),
    ("captain.jsonl", include_str!("../../../assets/example/captain.jsonl")),
];

/// Writes a recipe and 200 rows of data that teach a small model to answer like a ship's captain.
#[derive(Debug, Args)]
pub(crate) struct Example {
    /// Folder for captain.yaml and captain.jsonl [default: the current one]
    #[arg(value_name = "DIR")]
    folder: Option<PathBuf>,
}

impl Example {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        context.output.show(&write(&self.folder.unwrap_or_default())?)
    }
}

/// Writes the files. Writes none if one of them exists with other content.
fn write(folder: &Path) -> Result<Written, Failure> {
    let files = FILES.map(|(name, text)| (folder.join(name), text));
    for (path, text) in &files {
        match fs::read(path) {
            Ok(found) if found != text.as_bytes() => {
                let why = format!("{} exists and differs from the example", path.display());
                return Err(Failure::new("refused", why)
                    .hint("name another folder: `fleetune example DIR`"));
            }
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(Failure::io(path, &error));
            }
            _ => {}
        }
    }
    fs::create_dir_all(folder).map_err(|error| Failure::io(folder, &error))?;
    for (path, text) in &files {
        fs::write(path, text).map_err(|error| Failure::io(path, &error))?;
    }
    let [(recipe, _), (data, _)] = files;
    Ok(Written { recipe, data })
}

#[derive(Debug)]
struct Written {
    recipe: PathBuf,
    data: PathBuf,
}

impl Show for Written {
    fn table(&self, _style: Style) -> String {
        format!("wrote the recipe {} and its data {}", self.recipe.display(), self.data.display())
    }

    fn json(&self) -> Value {
        json!({"recipe": self.recipe.to_string_lossy(), "data": self.data.to_string_lossy()})
    }

    fn quiet(&self) -> String {
        self.recipe.display().to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_can_be_written_twice_but_replaces_no_edit() {
        let home = tempfile::tempdir().unwrap();
        let folder = home.path().join("new");
        write(&folder).unwrap();
        let Written { recipe, data } = write(&folder).unwrap();
        assert!(fs::read_to_string(&recipe).unwrap().contains("dataset_name: captain.jsonl "));
        assert_eq!(fs::read_to_string(&data).unwrap().lines().count(), 200);

        fs::remove_file(&recipe).unwrap();
        fs::write(&data, "mine").unwrap();
        assert!(write(&folder).is_err());
        assert_eq!(fs::read_to_string(&data).unwrap(), "mine");
        assert!(!recipe.exists());
    }
}
