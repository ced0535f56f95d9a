//! Colours and line width. Colours are used on a terminal, unless `NO_COLOR` is set.

use std::io::IsTerminal;

use anstyle::AnsiColor;

/// Colours and line width of an output stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Style {
    pub(crate) colour: bool,
    /// Width of the terminal in columns; `None` if the stream is not a terminal.
    pub(crate) width: Option<u16>,
}

/// Colour by its meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Colour {
    Good,
    Bad,
    Waiting,
    Active,
    Quiet,
    Strong,
}

impl Colour {
    fn style(self) -> anstyle::Style {
        match self {
            Self::Good => AnsiColor::Green.on_default(),
            Self::Bad => AnsiColor::Red.on_default(),
            Self::Waiting => AnsiColor::Yellow.on_default(),
            Self::Active => AnsiColor::Cyan.on_default(),
            Self::Quiet => anstyle::Style::new().dimmed(),
            Self::Strong => anstyle::Style::new().bold(),
        }
    }
}

impl Style {
    /// No colours and no width limit.
    pub(crate) const PLAIN: Self = Self { colour: false, width: None };

    pub(crate) fn of(stream: &impl IsTerminal) -> Self {
        if !stream.is_terminal() {
            return Self::PLAIN;
        }
        // anstream's choice would colour a dumb terminal if `CI` is set.
        let colour = anstyle_query::term_supports_color() && !anstyle_query::no_color();
        let width = ratatui::crossterm::terminal::size().ok().map(|(columns, _)| columns.max(40));
        Self { colour, width }
    }

    /// Returns the most columns of a line; `usize::MAX` if the stream is not a terminal.
    pub(super) fn columns(self) -> usize {
        self.width.map_or(usize::MAX, usize::from)
    }

    /// Returns a style for text that is indented by `columns`.
    pub(crate) fn narrower(self, columns: u16) -> Self {
        Self { width: self.width.map(|width| width.saturating_sub(columns)), ..self }
    }

    /// Returns the text with the escape codes of a colour.
    pub(crate) fn paint(self, colour: Colour, text: &str) -> String {
        if self.colour && !text.is_empty() {
            let style = colour.style();
            format!("{style}{text}{style:#}")
        } else {
            text.to_owned()
        }
    }
}
