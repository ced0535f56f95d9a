//! Live view of the fleet.
//!
//! ```text
//!   coordinator ─▶ source (or a recording) ─▶ Top ─▶ draw ─▶ terminal
//!   keys ───────────────────────────────────▶ Top ─▶ actions ─▶ coordinator
//! ```

mod draw;
mod keys;
mod members;
mod messages;
mod source;
mod top;

#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::time::Duration;

use fleetune_proto::Client;
use tokio::sync::mpsc;

use crate::Failure;
use crate::output::now_ms;
pub(crate) use draw::curve;
use messages::Action;
use source::Source;
use top::Top;

/// Interval between two frames without updates, so that times and a lost connection are shown.
const FRAME: Duration = Duration::from_millis(500);

/// Origin of the data.
pub(crate) enum Feed {
    /// A coordinator. Each update is also written to the file, if any.
    Live(Client, Option<PathBuf>),
    /// A recording of an earlier live view.
    Replay(PathBuf),
}

/// Shows the live view until the user quits.
pub(crate) async fn run(feed: Feed, user: String) -> Result<(), Failure> {
    let address = match &feed {
        Feed::Live(client, _) => client.addresses().join(", "),
        Feed::Replay(path) => path.display().to_string(),
    };
    let (sender, mut incoming) = mpsc::channel(64);
    let mut source = Source::start(feed, sender).await?;
    let mut top = Top::new(address, user, now_ms());
    let io = |error: std::io::Error| Failure::new("io", format!("terminal: {error}"));
    let mut terminal = ratatui::try_init().map_err(io)?;
    let mut keys = keys::listen();
    let mut frames = tokio::time::interval(FRAME);
    let result = loop {
        top.now_ms = now_ms();
        if let Err(error) = terminal.draw(|frame| draw::draw(frame, &mut top)) {
            break Err(io(error));
        }
        let action = tokio::select! {
            key = keys.recv() => key.map_or(Action::Quit, |key| top.key(key)),
            Some(update) = incoming.recv() => {
                top.apply_update(update);
                // All updates that have arrived belong to one frame.
                while let Ok(update) = incoming.try_recv() {
                    top.apply_update(update);
                }
                Action::None
            }
            _ = frames.tick() => Action::None,
            _ = tokio::signal::ctrl_c() => Action::Quit,
        };
        if matches!(action, Action::Quit) {
            break Ok(());
        }
        source.perform(action);
        source.follow(top.subscriptions());
    };
    ratatui::restore();
    result
}
