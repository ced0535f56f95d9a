//! The leader's answers to a follower that compares its files.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use fleetune_proto::v1::{self, file_difference::Difference};
use tokio::sync::mpsc::Sender;
use tonic::Status;

use super::feed::{Feed, INTERVAL};
use super::merge::merge;
use super::{access, section};
use crate::coordinator::Coordinator;
use crate::copies::CopiedFile;
use crate::error::Error;
use crate::raft::ProposeError;

const NAMES_PER_MESSAGE: usize = 4096;
/// Size of the lines in one reply.
const REPLY_BYTES: u64 = 2 << 20;

/// Sends the names of all files, and then of those that change, while this member leads.
pub(crate) async fn watch_files(
    coordinator: &Arc<Coordinator>,
    sender: &Sender<Result<v1::FileNames, Status>>,
) -> Result<(), Error> {
    let send = async |files: BTreeSet<CopiedFile>, changed| {
        let names: Vec<_> = files.iter().rev().map(ToString::to_string).collect();
        for names in names.chunks(NAMES_PER_MESSAGE) {
            let _ = sender.send(Ok(v1::FileNames { names: names.to_vec(), changed })).await;
        }
    };
    let (mut feed, files) = Feed::open(coordinator).await?;
    send(files, false).await;
    while !sender.is_closed() {
        if coordinator.node.status().leader != Some(coordinator.node.id()) {
            return Err(ProposeError::NotLeader.into());
        }
        send(feed.take().await?, true).await;
        tokio::time::sleep(INTERVAL).await;
    }
    Ok(())
}

/// Compares a follower's copies with the own ones. Blocks on the disk.
pub(crate) fn read_files(
    coordinator: &Coordinator,
    copies: Vec<v1::FilePrefix>,
) -> v1::ReadFilesReply {
    let mut bytes_left = REPLY_BYTES;
    let compare = |copy| {
        let difference = compare(coordinator, copy, bytes_left)
            .unwrap_or_else(|error| Some(Difference::Error(error.to_string())));
        if let Some(Difference::Lines(lines)) = &difference {
            bytes_left = bytes_left.saturating_sub(lines.content.len() as u64);
        }
        v1::FileDifference { difference }
    };
    v1::ReadFilesReply { files: copies.into_iter().map(compare).collect() }
}

fn compare(
    coordinator: &Coordinator,
    copy: v1::FilePrefix,
    bytes_max: u64,
) -> io::Result<Option<Difference>> {
    let Some(file) = CopiedFile::parse(&copy.name) else { return Ok(None) };
    let Some(own) = access::open(coordinator, &file)? else { return Ok(None) };
    Ok(match own.starts_with(&copy)? {
        true if copy.bytes == own.bytes() => None,
        true if file.has_lines() => Some(Difference::Lines(own.lines(copy.bytes, bytes_max)?)),
        _ => Some(Difference::Other(own.prefix(copy.name, own.bytes())?)),
    })
}

/// Merges a follower's section into the own file, and returns the result. Blocks on the disk.
pub(crate) fn merge_file(
    coordinator: &Coordinator,
    v1::FileSection { start, content }: v1::FileSection,
) -> Result<v1::FileSection, Error> {
    let start = start.unwrap_or_default();
    let unknown = || Error::Invalid(format!("the file {:?} is not copied", start.name));
    let file = CopiedFile::parse(&start.name).ok_or_else(unknown)?;
    let failed = |error| Error::Unavailable(format!("cannot merge {file}: {error}"));
    coordinator.require_disk_space(content.len() as u64)?;
    let update = |path: &_| section::update(path, &start, |own| merge(&file, own, &content));
    let merged = access::edit(coordinator, &file, update).map_err(failed)?;
    let (content, has_changed) = merged.unwrap_or((content, false));
    if has_changed {
        coordinator.copies.changes.mark(&file);
    }
    Ok(v1::FileSection { start: Some(start), content })
}
