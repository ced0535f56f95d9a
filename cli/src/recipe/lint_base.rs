//! The base of an adapter for its lints. Only `config.json` is read, and no hub is asked.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use fleetune_hub::ModelFiles;
use fleetune_proto::Client;
use fleetune_shared::ArtifactFile;
use fleetune_shared::hub_name::is_gguf;
use fleetune_shared::limits::MODEL_CONFIG_BYTES_MAX;
use fleetune_shared::model_spec::CONFIG;
use fleetune_shared::peft::LintBase;

use super::adapter_base::places_of_base;
use super::base_files::{gguf, in_hub_cache};
use super::folders::is_there;
use super::names::{result_in, version_in};
use crate::Failure;
use crate::context::Context;
use crate::fleet::{base_files, if_present, read_stored};

/// Returns the base of the adapter `name` of the command line, whose files are in `folder`.
pub(crate) async fn lint_base_of_adapter(
    context: &Context,
    name: &str,
    folder: &Path,
) -> Result<LintBase, Failure> {
    let here = Path::new("");
    if let Some(version) = version_in(context, here, name).await? {
        return lint_base_of_files(&context.client()?, &version.version.weights.model_files).await;
    }
    let Some(result) = result_in(here, name)? else { return or_unknown(on_this_machine(folder)) };
    let client = context.client()?;
    let files = base_files(&result.weights(&client, None).await?.job);
    lint_base_of_files(&client, &files).await
}

/// Returns the base that has these `files` on the coordinator.
pub(crate) async fn lint_base_of_files(
    client: &Client,
    files: &[ArtifactFile],
) -> Result<LintBase, Failure> {
    if gguf(files).is_some() {
        return Ok(LintBase::Gguf);
    }
    let Some(config) = files.iter().find(|file| file.name.as_str() == CONFIG) else {
        return Ok(LintBase::Unknown(format!("the fleet has no {CONFIG} of it")));
    };
    or_unknown(read_stored(client, config).await.map(|bytes| parsed(&bytes)))
}

/// Returns the model at `path` as a base.
pub(super) fn lint_base_at(path: &Path) -> Result<LintBase, Failure> {
    if is_gguf(&path.to_string_lossy()) {
        return Ok(LintBase::Gguf);
    }
    let (config, mut bytes) = (path.join(CONFIG), Vec::new());
    let read = File::open(&config)
        .and_then(|file| file.take(MODEL_CONFIG_BYTES_MAX).read_to_end(&mut bytes));
    Ok(match if_present(&config, read)? {
        Some(_) => parsed(&bytes),
        None => LintBase::Unknown(format!("{} has no {CONFIG}", path.display())),
    })
}

fn on_this_machine(adapter: &Path) -> Result<LintBase, Failure> {
    let Some(name) = fleetune_model::adapter::config_of(adapter)?.base_model_name_or_path else {
        return Ok(LintBase::Unknown("the adapter does not name it".into()));
    };
    let local = places_of_base(Path::new(""), adapter, &name)?.into_iter().find(|it| is_there(it));
    match local.or_else(|| in_hub_cache(&name, ModelFiles::Configuration)) {
        Some(path) => lint_base_at(&path),
        None => Ok(LintBase::Unknown(format!("`{name}` is not on this machine"))),
    }
}

fn parsed(config: &[u8]) -> LintBase {
    LintBase::from_hf_config(&String::from_utf8_lossy(config))
        .unwrap_or_else(|why| LintBase::Unknown(why.to_string()))
}

/// Returns an unknown base with the error as its reason, since the adapter is shown anyway.
fn or_unknown(found: Result<LintBase, Failure>) -> Result<LintBase, Failure> {
    match found {
        Err(Failure::Error(why)) => Ok(LintBase::Unknown(why.message)),
        other => other,
    }
}
