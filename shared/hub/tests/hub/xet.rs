//! Downloads through the real client of Xet, and over plain HTTP when it fails.

use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fleetune_hub::{Hub, HubError, HubErrorKind, Kind, ModelFiles, Name, Observer};
use fleetune_test_support::{
    HUB_TOKEN, HubFault, HubRequest, XORB_BYTES, in_child_process, unreachable_url,
};

use crate::{BYTES, Lab, STALL, WEIGHTS, files, is_weights, model_files};

const TOKENS: &str = "/xet-read-token/";
const CAS: &str = "/reconstructions/";
const XORBS: &str = "/xorbs/";
const FAILED: &str = "failed or stalled";

/// Runs `body` in a process of its own, since only variables configure Xet. It must leave no file.
fn with_variables(variables: &[&str], body: impl FnOnce()) {
    let folder = tempfile::tempdir().unwrap();
    let cache = format!("HF_XET_CACHE={}", folder.path().display());
    let usual = ["HF_HUB_DISABLE_XET=0", "HF_XET_CLIENT_RETRY_BASE_DELAY=1ms", &cache];
    in_child_process(&[&usual, variables].concat(), body);
    assert_eq!(files_below(folder.path()), [] as [PathBuf; 0]);
}

fn files_below(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// What a user sees of the download of the weights.
#[derive(Debug, Default)]
struct Screen {
    /// Each note, with the progress at its time.
    notes: Vec<(String, usize)>,
    progress: Vec<usize>,
    stops_at: Option<usize>,
}

impl Observer for Screen {
    fn note(&mut self, text: &str) {
        self.notes.push((text.to_owned(), self.progress.last().copied().unwrap_or(0)));
    }

    fn progress(&mut self, file: &str, bytes_done: u64, bytes_total: u64) -> ControlFlow<()> {
        if file.ends_with(WEIGHTS) {
            assert!(bytes_done <= bytes_total && bytes_total == BYTES as u64);
            self.progress.push(bytes_done as usize);
            if self.stops_at == Some(bytes_done as usize) {
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }
}

impl Screen {
    /// Checks the only note about Xet, and returns the bytes that Xet had delivered.
    fn fallback(&self, what: &str) -> usize {
        let notes: Vec<_> = self.notes.iter().filter(|(text, _)| text.contains("Xet")).collect();
        let [(text, bytes)] = notes[..] else { panic!("{self:?}") };
        assert_eq!(
            *text,
            format!("lab/tiny: {WEIGHTS}: the Xet transfer {what}; continuing over plain HTTP")
        );
        *bytes
    }
}

impl Lab {
    fn with_xet() -> Self {
        let lab = Self::new();
        lab.hub.offer_xet();
        lab
    }

    fn fail_route(&self, route: &'static str, fault: HubFault) {
        self.hub.fail(move |request| request.path.contains(route).then(|| fault.clone()));
    }

    fn requests_to(&self, route: &str) -> Vec<HubRequest> {
        self.hub.requests().into_iter().filter(|it| it.path.contains(route)).collect()
    }

    fn show(&self, screen: &mut Screen) -> Result<PathBuf, HubError> {
        let name = Name::parse(Kind::Model, "lab/tiny").unwrap();
        Hub::new(self.settings.clone())?.read(&name, screen, |snapshot| snapshot.file(WEIGHTS))
    }

    /// Downloads the weights, and checks that they are right and the only blob.
    fn download(&self) -> Screen {
        let mut screen = Screen::default();
        let blob = fs::canonicalize(self.show(&mut screen).unwrap()).unwrap();
        assert!(fs::read(&blob).unwrap() == model_files()[WEIGHTS]);
        assert_eq!(files_below(blob.parent().unwrap()), [blob]);
        assert_eq!(screen.progress.last(), Some(&BYTES));
        screen
    }

    /// Checks that plain HTTP continues a download at the byte where Xet ends, and returns that.
    fn download_with_fallback(&self, what: &str) -> usize {
        let screen = self.download();
        assert!(screen.progress.is_sorted(), "{screen:?}");
        let request = self.hub.requests().into_iter().find(is_weights).unwrap();
        let first = request.range.map_or(0, |(first, _)| first);
        assert_eq!(first, screen.fallback(what));
        first
    }
}

fn is_xorb(request: &HubRequest, index: usize) -> bool {
    request.path.starts_with(XORBS) && request.path.ends_with(&format!("/{index}"))
}

#[test]
fn weights_come_through_xet() {
    with_variables(&[], || {
        let lab = Lab::with_xet();
        let screen = lab.download();
        assert_eq!(screen.notes, []);
        assert_eq!(screen.progress, [0, 1, 2, 3, 4].map(|xorbs| xorbs * XORB_BYTES));
        assert_eq!((lab.requests_to(XORBS).len(), lab.hub.bytes_sent(WEIGHTS)), (4, 0));
        assert!(lab.requests_to("/cdn/").is_empty(), "only the redirect has the hash");
    });
}

#[test]
fn the_users_token_reaches_neither_the_cas_nor_the_xorbs() {
    with_variables(&[], || {
        let mut lab = Lab::with_xet();
        lab.hub.put("lab/gated", &model_files());
        lab.settings.access.token = Some(HUB_TOKEN.into());
        lab.weights("old/gated");
        assert_eq!(lab.hub.bytes_sent(WEIGHTS), 0);
        assert!(lab.requests_to(CAS).iter().all(|it| it.token.as_deref() != Some(HUB_TOKEN)));
        assert!(lab.requests_to(XORBS).iter().all(|it| it.token.is_none()));
    });
}

#[test]
fn a_stopped_transfer_resumes_within_a_xorb() {
    with_variables(&[], || {
        let lab = Lab::with_xet();
        let mut screen = Screen { stops_at: Some(2 * XORB_BYTES), ..Screen::default() };
        assert_eq!(lab.show(&mut screen).unwrap_err().kind, HubErrorKind::Stopped);
        assert_eq!(screen.notes, []);
        let part = files_below(&lab.cache.path().join("models--lab--tiny/blobs")).remove(0);
        let kept = XORB_BYTES + 7;
        fs::write(&part, &fs::read(&part).unwrap()[..kept]).unwrap();
        assert_eq!(lab.download().progress[..2], [kept, 2 * XORB_BYTES]);
        assert_eq!(lab.hub.bytes_sent(WEIGHTS), 0);
    });
}

#[test]
fn a_redirect_without_a_hash_means_plain_http() {
    with_variables(&[], || {
        let lab = Lab::new();
        assert_eq!(lab.download().notes, []);
        assert_eq!((lab.requests_to(TOKENS).len(), lab.hub.bytes_sent(WEIGHTS)), (0, BYTES));
    });
}

#[test]
fn a_variable_disables_xet() {
    with_variables(&["HF_HUB_DISABLE_XET=true"], || {
        let lab = Lab::with_xet();
        assert_eq!(lab.download().notes, []);
        assert_eq!((lab.requests_to(TOKENS).len(), lab.hub.bytes_sent(WEIGHTS)), (0, BYTES));
    });
}

#[test]
fn http_takes_over_after_an_error_of_any_route() {
    with_variables(&[], || {
        for (route, fault, what) in [
            (TOKENS, HubFault::Status(403, ""), "was refused"),
            (TOKENS, HubFault::Status(404, ""), FAILED),
            (TOKENS, HubFault::Status(429, "retry-after: 300\r\n"), FAILED),
            (TOKENS, HubFault::Damage, FAILED),
            (CAS, HubFault::Status(401, ""), FAILED),
            (CAS, HubFault::Status(416, ""), FAILED),
            (CAS, HubFault::Status(503, ""), FAILED),
            (XORBS, HubFault::Status(403, ""), FAILED),
        ] {
            eprintln!("{route}: {fault:?}");
            let lab = Lab::with_xet();
            lab.fail_route(route, fault);
            assert_eq!(lab.download_with_fallback(what), 0);
            assert!(!lab.requests_to(route).is_empty());
        }
    });
}

#[test]
fn http_does_not_wait_for_the_retries_of_an_unreachable_cas() {
    with_variables(&["HF_XET_CLIENT_RETRY_BASE_DELAY=1h"], || {
        // The port is reserved, and refuses connections.
        let mut lab = Lab::with_xet();
        lab.hub.set_cas_url(unreachable_url());
        lab.settings.access.silence_max = Duration::from_secs(1);
        assert_eq!(lab.download_with_fallback(FAILED), 0);
    });
}

#[test]
fn http_takes_over_if_xet_cannot_create_its_folder() {
    let file = tempfile::NamedTempFile::new().unwrap();
    with_variables(&[&format!("HF_XET_CACHE={}", file.path().display())], || {
        assert_eq!(Lab::with_xet().download_with_fallback(FAILED), 0);
    });
}

#[test]
fn http_continues_a_transfer_that_breaks_off() {
    with_variables(&[], || {
        let lab = Lab::with_xet();
        lab.hub.fail(|request| is_xorb(request, 2).then_some(HubFault::Cut(1000)));
        // The error can overtake the xorbs before it.
        let kept = lab.download_with_fallback(FAILED);
        assert!(kept <= 2 * XORB_BYTES);
        assert_eq!(lab.hub.bytes_sent(WEIGHTS), BYTES - kept);
    });
}

#[test]
fn http_continues_a_transfer_that_stalls() {
    with_variables(&[], || {
        // On a busy machine, a short limit can end the transfer before the stall.
        let continues_at_the_stall = |seconds| {
            let mut lab = Lab::with_xet();
            lab.settings.access.silence_max = Duration::from_secs(seconds);
            lab.hub.fail(|request| is_xorb(request, 2).then_some(STALL));
            lab.download_with_fallback(FAILED) == 2 * XORB_BYTES
        };
        assert!([1, 3, 10].into_iter().any(continues_at_the_stall));
    });
}

#[test]
fn wrong_bytes_from_xet_are_replaced_by_verified_ones() {
    with_variables(&[], || {
        let lab = Lab::with_xet();
        lab.hub.fail(|it| (is_xorb(it, 1) || is_weights(it)).then_some(HubFault::Damage));
        let error = lab.get("lab/tiny", ModelFiles::All).unwrap_err();
        assert!(error.message.contains("size and hash"), "{error}");
        assert_eq!(lab.hub.bytes_sent(WEIGHTS), 2 * BYTES, "plain HTTP has both of its tries");

        let lab = Lab::with_xet();
        lab.hub.fail(|request| is_xorb(request, 1).then_some(HubFault::Damage));
        lab.download().fallback("ended with a wrong hash");
        assert_eq!(lab.hub.bytes_sent(WEIGHTS), BYTES);
    });
}

#[test]
fn after_one_failure_the_other_files_do_not_try_xet() {
    with_variables(&[], || {
        let (lab, mut notes) = (Lab::with_xet(), Vec::new());
        let rows = [("a.parquet", "a"), ("b.parquet", "b"), ("c.parquet", "c")];
        lab.hub.put("datasets/lab/rows", &files(&rows));
        let hub = Hub::new(lab.settings.clone()).unwrap();
        let name = Name::parse(Kind::DataSet, "lab/rows").unwrap();
        for (file, text) in rows {
            let path = hub.read(&name, &mut notes, |snapshot| snapshot.file(file)).unwrap();
            assert_eq!(fs::read_to_string(path).unwrap(), text);
            lab.fail_route(TOKENS, HubFault::Status(500, ""));
        }
        assert_eq!(rows.map(|(file, _)| lab.hub.bytes_sent(file)), [0, 1, 1]);
        assert_eq!((lab.requests_to(TOKENS).len(), notes.len()), (2, 1));
    });
}

#[test]
fn a_mirror_that_refuses_head_requests_sends_over_plain_http() {
    with_variables(&[], || {
        let note = "answers 502 (when asked for the Xet hash); continuing over plain HTTP";
        for (status, expected) in [(403, vec![]), (502, vec![true])] {
            let lab = Lab::with_xet();
            lab.hub.fail(move |request| (!request.is_get).then_some(HubFault::Status(status, "")));
            let notes = lab.download().notes;
            let found = Vec::from_iter(notes.iter().map(|(text, _)| text.ends_with(note)));
            assert_eq!(found, expected, "{notes:?}");
            assert!(lab.requests_to(TOKENS).is_empty());
        }
    });
}

#[test]
fn two_transfers_without_a_lock_leave_one_right_blob() {
    with_variables(&[], || {
        let lab = Lab::with_xet();
        crate::without_locks::overlap_downloads(&lab);
        assert_eq!(lab.hub.bytes_sent(WEIGHTS), 0);
    });
}
