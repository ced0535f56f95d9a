//! The Hugging Face hub in commands: the user's settings, progress and errors.

use std::ops::ControlFlow;

pub(crate) use fleetune_hub::ModelFiles;
use fleetune_hub::{Hub, HubError, HubErrorKind, Observer, Settings};

use crate::Failure;
use crate::output::{Output, Progress, sanitize_line};

/// Minimum size of files whose download is shown.
const SHOWN_BYTES_MIN: u64 = 8 << 20;

/// Calls `work` with the user's hub, and shows its notes and progress.
pub(crate) fn with_hub<T>(
    output: &Output,
    work: impl FnOnce(&Hub, &mut dyn Observer) -> Result<T, HubError>,
) -> Result<T, Failure> {
    let hub = Hub::new(Settings::from_environment()?)?;
    let mut shown = Shown { output: *output, progress: None };
    let result = work(&hub, &mut shown);
    shown.progress.iter().for_each(Progress::clear);
    Ok(result?)
}

struct Shown {
    output: Output,
    progress: Option<Progress>,
}

impl Observer for Shown {
    fn note(&mut self, text: &str) {
        match &self.progress {
            Some(progress) => progress.note(&sanitize_line(text)),
            None => self.output.note(&sanitize_line(text)),
        }
    }

    fn progress(&mut self, file: &str, bytes_done: u64, bytes_total: u64) -> ControlFlow<()> {
        if bytes_total >= SHOWN_BYTES_MIN {
            let begin = || Progress::bytes(&self.output, &sanitize_line(file));
            self.progress.get_or_insert_with(begin).at(bytes_done, bytes_total, "");
            self.progress.take_if(|_| bytes_done == bytes_total).iter().for_each(Progress::clear);
        }
        ControlFlow::Continue(())
    }
}

impl From<HubError> for Failure {
    fn from(HubError { kind, message, hint }: HubError) -> Self {
        let code = match kind {
            HubErrorKind::Unreachable => "hub_unreachable",
            HubErrorKind::Io | HubErrorKind::ReadOnly => "io",
            _ => "hub",
        };
        hint.into_iter().fold(Self::new(code, message), Self::hint)
    }
}
