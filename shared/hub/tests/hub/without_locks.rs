//! Downloads into a cache whose locks exclude nobody.

use std::fs::{self, File};
use std::io::Write;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use fleetune_hub::{Hub, HubError, HubErrorKind, Kind, ModelFiles, Name, Observer};

use crate::{BYTES, Lab, STALL, WEIGHTS, model_files};

/// Observer that passes the stored bytes to a function, which returns whether to go on.
struct OnProgress<F>(F);

impl<F: FnMut(u64) -> bool> Observer for OnProgress<F> {
    fn note(&mut self, _: &str) {}

    fn progress(&mut self, _: &str, bytes_done: u64, _: u64) -> ControlFlow<()> {
        if (self.0)(bytes_done) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }
}

fn download(lab: &Lab, goes_on: impl FnMut(u64) -> bool) -> Result<PathBuf, HubError> {
    let name = Name::parse(Kind::Model, "lab/tiny").unwrap();
    Hub::new(lab.settings.clone())?.read(&name, &mut OnProgress(goes_on), |it| it.file(WEIGHTS))
}

/// Returns the path of the weights' blob, which is absent and cannot be locked.
fn unlockable_blob(lab: &Lab) -> PathBuf {
    let blob = fs::canonicalize(download(lab, |_| true).unwrap()).unwrap();
    let locks = lab.cache.path().join(".locks/models--lab--tiny");
    let lock = locks.join(blob.file_name().unwrap()).with_extension("lock");
    fs::remove_file(&lock).unwrap();
    fs::create_dir(&lock).unwrap();
    fs::remove_file(&blob).unwrap();
    blob
}

fn count_files_beside(blob: &Path) -> usize {
    let entries = fs::read_dir(blob.parent().unwrap()).unwrap();
    entries.filter(|entry| entry.as_ref().unwrap().path() != blob).count()
}

/// Runs a second download within a first one, both to its end and not, and checks the cache.
pub(crate) fn overlap_downloads(lab: &Lab) {
    let blob = unlockable_blob(lab);
    for (starts_at, finishes) in [(0, true), (1, true), (0, false)] {
        let (mut second, mut stored) = (None, 0);
        let first = download(lab, |bytes| {
            assert!(bytes >= stored, "the first download starts again");
            stored = bytes;
            if bytes >= starts_at && second.is_none() {
                second = Some(download(lab, |_| finishes).is_ok());
            }
            true
        });
        assert!(fs::read(first.unwrap()).unwrap() == model_files()[WEIGHTS]);
        assert_eq!((second, count_files_beside(&blob)), (Some(finishes), 0));
        fs::remove_file(&blob).unwrap();
    }
}

#[test]
fn two_downloads_leave_one_right_blob() {
    overlap_downloads(&Lab::new());
}

#[test]
fn interruptions_leave_one_file_from_which_the_download_resumes() {
    let lab = Lab::new();
    let (blob, half) = (unlockable_blob(&lab), BYTES as u64 / 2);
    lab.fail_weights(1, STALL);
    for _ in 0..3 {
        assert_eq!(download(&lab, |bytes| bytes < half).unwrap_err().kind, HubErrorKind::Stopped);
        assert_eq!(count_files_beside(&blob), 1);
    }
    download(&lab, |bytes| bytes >= half).unwrap();
    assert!(fs::read(&blob).unwrap() == model_files()[WEIGHTS]);
    assert_eq!(count_files_beside(&blob), 0);
}

#[test]
fn other_programs_keep_their_files_and_cannot_write_to_the_blob() {
    let lab = Lab::new();
    let (blob, right) = (unlockable_blob(&lab), &model_files()[WEIGHTS]);
    let paths = ["incomplete", "0a1b2c3d.incomplete"].map(|end| blob.with_extension(end));
    let writers = paths.each_ref().map(|path| File::create(path).unwrap());
    let write = || writers.iter().for_each(|mut file| file.write_all(&right[..1000]).unwrap());
    write();
    download(&lab, |bytes| bytes >= 1000).unwrap();
    write();
    assert!(fs::read(&blob).unwrap() == *right);
    assert_eq!(paths.map(|path| fs::metadata(path).unwrap().len()), [2000, 2000]);
}

#[test]
fn a_note_names_a_copied_file_that_stays() {
    let (lab, mut notes) = (Lab::new(), Vec::new());
    let legacy = unlockable_blob(&lab).with_extension("incomplete");
    fs::write(legacy, &model_files()[WEIGHTS][..1000]).unwrap();
    lab.noted("lab/tiny", ModelFiles::All, &mut notes).unwrap();
    assert!(notes[0].contains(".incomplete; remove it unless"), "{notes:?}");
}

#[test]
fn old_leftovers_are_removed() {
    let lab = Lab::new();
    let blob = unlockable_blob(&lab);
    let leftovers = [
        (blob.with_extension("incomplete"), 2),
        (blob.with_file_name("aa.fleetune-x.incomplete"), 8 * 24),
        (blob.with_file_name("bb.fleetune-x.incomplete"), 6 * 24),
        (blob.with_file_name("cc"), 8 * 24),
    ];
    for (path, hours) in &leftovers {
        let written = SystemTime::now() - Duration::from_secs(*hours * 3600);
        File::create(path).unwrap().set_modified(written).unwrap();
    }
    download(&lab, |_| true).unwrap();
    assert_eq!(leftovers.map(|(path, _)| path.exists()), [false, false, true, true]);
}

#[test]
fn a_blob_of_the_wrong_size_is_refused_offline_and_replaced_online() {
    let (mut lab, mut notes) = (Lab::new(), Vec::new());
    let link = lab.weights("lab/tiny");
    fs::write(&link, model_files()[WEIGHTS].repeat(2)).unwrap();
    lab.settings.offline = true;
    assert_eq!(lab.get("lab/tiny", ModelFiles::All).unwrap_err().kind, HubErrorKind::NotCached);
    lab.settings.offline = false;
    lab.noted("lab/tiny", ModelFiles::All, &mut notes).unwrap();
    assert!(notes[0].ends_with("a cached copy of 200000 bytes, not 100000"), "{notes:?}");
    assert!(fs::read(link).unwrap() == model_files()[WEIGHTS]);
}
