//! Proxy that holds a transfer up, so that a test can act in the middle of it.

use std::io::{self, Read};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, OnceLock};
use std::thread;

/// Line whose connections stall until [`Self::cut`].
#[derive(Clone)]
pub struct StallingLine {
    reply_bytes_max: u64,
    cut: Arc<OnceLock<()>>,
}

impl StallingLine {
    /// Returns a line on which each connection stalls after so many bytes of replies.
    #[must_use]
    pub fn after(reply_bytes_max: u64) -> Self {
        Self { reply_bytes_max, cut: Arc::default() }
    }

    /// Starts a proxy for `target` and returns its address. It runs until the test process ends.
    ///
    /// # Panics
    /// If the proxy cannot listen.
    #[must_use]
    pub fn to(&self, target: &str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("its address").to_string();
        let (line, target) = (self.clone(), target.to_owned());
        thread::spawn(move || {
            for near in listener.incoming().flatten() {
                // The target does not listen, so this connection is closed too.
                let Ok(far) = TcpStream::connect(&target) else { continue };
                let line = line.clone();
                thread::spawn(move || line.pass(&near, &far));
            }
        });
        address
    }

    /// Closes the stalled connections. Later ones do not stall.
    pub fn cut(&self) {
        self.cut.get_or_init(|| ());
    }

    /// Copies in both directions. An error ends the connection as its end does.
    fn pass(&self, mut near: &TcpStream, mut far: &TcpStream) {
        let limit = self.cut.get().map_or(self.reply_bytes_max, |()| u64::MAX);
        thread::scope(|scope| {
            scope.spawn(move || {
                let _ = io::copy(&mut near, &mut far);
                let _ = far.shutdown(Shutdown::Both);
            });
            if io::copy(&mut far.take(limit), &mut near).is_ok_and(|bytes| bytes == limit) {
                self.cut.wait();
            }
            let _ = near.shutdown(Shutdown::Both);
        });
    }
}
