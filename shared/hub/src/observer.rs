//! Reports of a running download.

use std::ops::ControlFlow;

/// Receiver of what a user should see while files are fetched.
pub trait Observer {
    /// Gets a sentence about a pause, a lock or the use of older files.
    fn note(&mut self, text: &str);

    /// Gets the stored and the total bytes of a file. `Break` ends the download, which a later one
    /// resumes.
    fn progress(&mut self, file: &str, bytes_done: u64, bytes_total: u64) -> ControlFlow<()>;
}

/// Collects the notes.
impl Observer for Vec<String> {
    fn note(&mut self, text: &str) {
        self.push(text.to_owned());
    }

    fn progress(&mut self, _: &str, _: u64, _: u64) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }
}
