//! Menus for open questions.

use std::io;
use std::time::Duration;

use dialoguer::console::Term;
use dialoguer::{MultiSelect, Select};
use nix::sys::signal::{SigSet, Signal};

use super::question::{Flag, Question};
use crate::Failure;
use crate::output::{Output, sanitize_line, shortened};
use crate::terminal::{has_input, is_typed, joins_foreground};

/// Time after which a terminal counts as unattended.
const WAIT: Duration = Duration::from_secs(30);
/// Columns that a menu needs for its marks.
const MARK_COLUMNS: usize = 8;

/// Knowledge of whether a person answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Terminal {
    Unattended,
    Untried,
    Attended,
}

impl Terminal {
    pub(super) fn of(output: &Output) -> Self {
        if is_typed(output) { Self::Untried } else { Self::Unattended }
    }

    /// Asks a question, and returns the flags of its answer. Returns `None` if nobody answers.
    pub(super) fn ask(
        &mut self,
        question: &Question,
        output: &Output,
    ) -> Result<Option<Vec<Flag>>, Failure> {
        if *self == Self::Unattended {
            return Ok(None);
        }
        output.note(&sanitize_line(&question.doubt));
        let is_attended = *self == Self::Attended || joins_foreground() && waits_for_enter(output);
        let chosen = if is_attended { menu(question) } else { Ok(None) };
        let chosen = chosen.map_err(|error| match error.kind() {
            io::ErrorKind::Interrupted => Failure::Interrupted(None),
            _ => Failure::new("io", format!("the terminal: {error}")),
        })?;
        let flags = chosen.map(|it| question.flags(&it)).filter(|it| !it.is_empty());
        *self = if flags.is_some() { Self::Attended } else { Self::Unattended };
        Ok(flags)
    }
}

/// Returns whether Enter is pressed in time. A menu has no time limit, and `ssh -t` or
/// `docker run -t` in a script looks like a typed command.
///
/// Any other line stays unread, since it is the shell's next command.
fn waits_for_enter(output: &Output) -> bool {
    if has_input(Duration::ZERO) {
        return false;
    }
    let seconds = WAIT.as_secs();
    output.note(&format!(
        "Press Enter to see the choices. In {seconds} seconds, init ends and lists them as commands."
    ));
    let mut byte = [0];
    has_input(WAIT)
        && rustix::io::ioctl_fionread(io::stdin()) == Ok(1)
        && nix::unistd::read(io::stdin(), &mut byte) == Ok(1)
        && byte == *b"\n"
}

/// Returns the positions of the chosen candidates, or `None` after Esc.
fn menu(question: &Question) -> io::Result<Option<Vec<usize>>> {
    let term = Term::stderr();
    let most = usize::from(term.size().1).saturating_sub(MARK_COLUMNS);
    let all = &question.candidates;
    let width = all.iter().map(|it| it.name.chars().count()).max().unwrap_or(0).min(most);
    let lines = all.iter().map(|it| {
        let line = sanitize_line(&format!("{:width$}  {}", it.name, it.sample));
        // The menu counts bytes to find the lines that it must erase.
        shortened(&line, line.char_indices().take_while(|(at, _)| at + 4 < most).count())
    });
    // Ctrl-C raises SIGINT in this thread. It must wait until the cursor is visible again.
    let interrupt = SigSet::from(Signal::SIGINT);
    interrupt.thread_block()?;
    let chosen = if question.takes_several {
        MultiSelect::new()
            .with_prompt(format!("{} (Space marks, Enter accepts)", question.text))
            .items_checked(lines.zip(all.iter().map(|it| it.is_sure)))
            .report(false)
            .interact_on_opt(&term)
    } else {
        Select::new()
            .with_prompt(format!("{} (Enter accepts)", question.text))
            .items(lines)
            .default(0)
            .report(false)
            .interact_on_opt(&term)
            .map(|chosen| chosen.map(|at| vec![at]))
    };
    let shown = term.show_cursor();
    interrupt.thread_unblock()?;
    shown?;
    Ok(chosen?)
}
