//! The training behind a name such as `base:7`. Its base is measured without the rows that the training
//! has learned, as its result is.

use std::path::{Path, PathBuf};

use fleetune_shared::{Artifact, ArtifactKind, JobRef};

use crate::Failure;
use crate::context::Context;
use crate::fleet::{Selector, version_of_base};
use crate::recipe::{fetch_result, prompts_of_version, trained_prompts_of};

/// Returns a folder with the hashes of the prompts of the job whose base `name` stands for, if it has any.
pub(super) async fn later_prompts(
    context: &Context,
    name: &str,
) -> Result<Option<PathBuf>, Failure> {
    let Some(job) = JobRef::of_base(name).filter(|_| !Path::new(name).exists()) else {
        return Ok(None);
    };
    let client = context.client()?;
    let files = match Box::pin(version_of_base(&client, name)).await? {
        Some(version) => prompts_of_version(&client, &version.version).await?,
        None => {
            let job = Selector::of_result(job).resolve_one(&client).await?;
            Vec::from_iter(trained_prompts_of(&client, Some(job)).await?)
        }
    };
    if files.is_empty() {
        return Ok(None);
    }
    let hashes = Artifact { kind: ArtifactKind::Report, step: 0, files };
    fetch_result(&client, &hashes, &context.output).await.map(Some)
}
