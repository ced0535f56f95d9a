//! Places of copied files on a member, and the locks of their writers. All functions block.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;

use fleetune_proto::members::MemberId;

use super::section::Content;
use crate::coordinator::Coordinator;
use crate::copies::CopiedFile;
use crate::missing::found;
use crate::notify;

/// Number of audit files that are kept of each member, as many as it keeps itself.
const AUDIT_FILES_MAX: usize = 2;

/// Opens a file. Returns `None` if this member keeps no copy of it.
pub(super) fn open(coordinator: &Coordinator, file: &CopiedFile) -> io::Result<Option<Content>> {
    match file {
        // The path of the own audit log changes when it is rotated.
        CopiedFile::Audit { .. } => edit(coordinator, file, Content::open),
        CopiedFile::Job(job, _) if coordinator.state(|state| state.was_removed(*job)) => Ok(None),
        _ => Content::open(&coordinator.folder.join(file.to_string())).map(Some),
    }
}

/// Calls `change` with the path of a file, while nobody else writes to it. Returns `None` if this
/// member keeps no copy of it.
pub(super) fn edit<T>(
    coordinator: &Coordinator,
    file: &CopiedFile,
    change: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<Option<T>> {
    let path = coordinator.folder.join(file.to_string());
    match *file {
        CopiedFile::Job(job, _) if coordinator.state(|state| state.was_removed(job)) => Ok(None),
        CopiedFile::Job(job, _) => coordinator.journal.edit(job, || change(&path)).map(Some),
        CopiedFile::Notified => notify::edit_records(|| change(&path)).map(Some),
        CopiedFile::Hub(_) => {
            let _turn = coordinator.copies.editing.lock();
            change(&path).map(Some)
        }
        CopiedFile::Audit { member, began_ms } => {
            let _turn = coordinator.copies.editing.lock();
            let own = own_audit_files(coordinator)?;
            if own.contains(file) {
                return coordinator.security.audit.edit(began_ms, change);
            }
            let mut files = files_in(coordinator, "audit")?;
            files.extend(own.into_iter().chain([file.clone()]));
            files.retain(|it| matches!(it, CopiedFile::Audit { member: of, .. } if *of == member));
            let old: Vec<_> = files.into_iter().rev().skip(AUDIT_FILES_MAX).collect();
            if old.contains(file) {
                return Ok(None);
            }
            for old in old {
                found(fs::remove_file(coordinator.folder.join(old.to_string())))?;
            }
            change(&path).map(Some)
        }
    }
}

/// Returns all files of this member.
pub(crate) fn list(coordinator: &Coordinator) -> io::Result<BTreeSet<CopiedFile>> {
    let mut files = own_audit_files(coordinator)?;
    files.insert(CopiedFile::Notified);
    for folder in CopiedFile::FOLDERS {
        files.extend(files_in(coordinator, folder)?);
    }
    Ok(files)
}

/// Returns the names under which other members keep the audit log of this one.
pub(super) fn own_audit_files(coordinator: &Coordinator) -> io::Result<BTreeSet<CopiedFile>> {
    let member = MemberId(coordinator.node.id());
    let file = |(began_ms, _)| CopiedFile::Audit { member, began_ms };
    Ok(coordinator.security.audit.files()?.into_iter().map(file).collect())
}

fn files_in(coordinator: &Coordinator, folder: &str) -> io::Result<BTreeSet<CopiedFile>> {
    let mut files = BTreeSet::new();
    for entry in found(fs::read_dir(coordinator.folder.join(folder)))?.into_iter().flatten() {
        files.extend(CopiedFile::parse(&format!("{folder}/{}", entry?.file_name().display())));
    }
    Ok(files)
}
