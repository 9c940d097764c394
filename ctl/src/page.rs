//! Formatted output. On a terminal, text is colored and word-wrapped; in a pipe, it is left plain.

use std::io;

use console::{Style, Term, measure_text_width};
use textwrap::{Options, WordSplitter};

use crate::out;

/// The meaning of a piece of text, which selects its color.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tone {
    Plain,
    Heading,
    Faint,
    Good,
    Warning,
    Bad,
}

impl Tone {
    fn style(self) -> Style {
        let style = Style::new();
        match self {
            Self::Plain => style,
            Self::Heading => style.bold(),
            Self::Faint => style.dim(),
            Self::Good => style.green(),
            Self::Warning => style.yellow(),
            Self::Bad => style.red(),
        }
    }
}

/// A buffer of formatted text. Control characters are removed from all text that is added, so the
/// only escape sequences are the page's own colors. `Page::default()` formats for a pipe.
#[derive(Default)]
pub(crate) struct Page {
    text: String,
    width: Option<usize>,
    has_color: bool,
}

impl Page {
    pub(crate) fn for_stdout() -> Self {
        Self::for_stream(&Term::stdout())
    }

    pub(crate) fn for_stream(stream: &Term) -> Self {
        let width = stream.is_term().then(|| stream.size().1.into());
        // By convention, an empty `NO_COLOR` has no effect.
        let is_disabled = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let has_color = stream.is_term() && !console::is_dumb() && !is_disabled;
        Self { text: String::new(), width, has_color }
    }

    #[cfg(test)]
    pub(crate) fn for_terminal(width: usize, has_color: bool) -> Self {
        Self { text: String::new(), width: Some(width), has_color }
    }

    /// Returns the terminal's width in columns, or `None` for a pipe or a file.
    pub(crate) fn width(&self) -> Option<usize> {
        self.width
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    /// Appends text to the current line.
    pub(crate) fn span(&mut self, tone: Tone, text: &str) {
        let style = tone.style().force_styling(self.has_color && !text.trim().is_empty());
        self.text += &style.apply_to(out::printable(text)).to_string();
    }

    /// Appends text, and ends the line.
    pub(crate) fn line(&mut self, tone: Tone, text: &str) {
        self.span(tone, text);
        self.text.push('\n');
    }

    /// Appends a label and its text. On a terminal, the text wraps with a hanging indent.
    pub(crate) fn entry(&mut self, tone: Tone, label: &str, text: &str) {
        let indent = measure_text_width(label);
        let text = out::printable(text);
        let lines = match self.width {
            Some(width) => wrap(&text, width.saturating_sub(indent)),
            None => vec![text],
        };
        self.span(if tone == Tone::Plain { Tone::Heading } else { tone }, label);
        for (index, line) in lines.iter().enumerate() {
            self.text += &" ".repeat(if index == 0 { 0 } else { indent });
            self.line(tone, line);
        }
    }

    pub(crate) fn print(&self) -> io::Result<()> {
        out::page(&mut io::stdout(), self)
    }
}

/// Wraps text at spaces only, so that names, paths and flags can still be copied.
pub(crate) fn wrap(text: &str, width: usize) -> Vec<String> {
    let options = Options::new(width).break_words(false).word_splitter(WordSplitter::NoHyphenation);
    textwrap::wrap(text, options).into_iter().map(String::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_wrap_only_on_a_terminal() {
        for (mut page, expected) in [
            (Page::default(), "!! pass --wait-for-all now\n"),
            (Page::for_terminal(16, false), "!! pass\n   --wait-for-all\n   now\n"),
        ] {
            page.entry(Tone::Bad, "!! ", "pass --wait-for-all now");
            assert_eq!(page.as_str(), expected);
        }
    }

    #[test]
    fn text_cannot_inject_escape_sequences() {
        let mut page = Page::for_terminal(80, true);
        page.span(Tone::Bad, "\u{1b}[32mfine\n");
        assert_eq!(page.as_str(), "\u{1b}[31m [32mfine \u{1b}[0m");
    }
}
