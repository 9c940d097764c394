//! Reads and writes Compose's `.env` syntax. Variable references are flagged but not expanded.
//!
//! Values are copied into fixed-capacity buffers that are wiped on drop. Errors include line
//! numbers but never file contents.

use std::fmt::Write as _;
use std::ops::Range;

use zeroize::Zeroizing;

/// A variable defined in a `.env` file.
pub struct Variable {
    pub name: String,
    pub line: usize,
    /// The value, or `None` for a bare `NAME`, whose value Compose would take from the environment.
    pub value: Option<Content>,
}

/// The value after the `=`.
pub struct Content {
    pub text: Zeroizing<String>,
    /// Whether the value contains a reference that Compose would expand.
    pub has_variable: bool,
    /// Where the value is in the file, including any quotes.
    pub span: Range<usize>,
    tail: Tail,
}

/// What follows a value on its line.
#[derive(Clone, Copy)]
enum Tail {
    Nothing,
    /// A comment after a space, which ends any value that is not empty.
    Comment,
    /// Text that only a closing quote keeps out of the value, as in `A='b'#c`.
    Text,
}

impl Tail {
    fn of(rest: &str) -> Self {
        let line = rest.split('\n').next().unwrap_or_default();
        match line.split_once(" #") {
            None if line.trim().is_empty() => Self::Nothing,
            Some((before, _)) if before.trim().is_empty() => Self::Comment,
            None | Some(_) => Self::Text,
        }
    }
}

/// The text that takes the place of a part of a file.
#[derive(Clone)]
pub struct Edit {
    pub span: Range<usize>,
    pub text: Zeroizing<String>,
}

/// A syntax error in a `.env` file.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum DotenvError {
    #[error("line {0}: expected NAME=value, with letters, digits, '_', '.' and '-' in the name")]
    Name(usize),
    #[error("line {0}: unterminated quote")]
    OpenQuote(usize),
}

/// Parses all variables, in file order.
pub fn parse(text: &str) -> Result<Vec<Variable>, DotenvError> {
    statements(text).collect()
}

/// Parses one variable at a time. After an invalid name it goes on with the next line, but an
/// unterminated quote ends the file.
pub fn statements(text: &str) -> impl Iterator<Item = Result<Variable, DotenvError>> {
    let length = text.len();
    let mut rest = Cursor { text: text.strip_prefix('\u{feff}').unwrap_or(text), line: 1, length };
    std::iter::from_fn(move || rest.find_statement().then(|| rest.take_variable()))
}

pub fn is_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "_.-[]".contains(c))
}

/// Appends a definition.
pub fn append(text: &mut String, name: &str, value: &str) {
    text.extend([name, "=", &quote(value), "\n"]);
}

/// Returns the edit that gives a variable another value.
pub fn replace_value(content: &Content, value: &str) -> Edit {
    let needs_quotes = match content.tail {
        Tail::Nothing => false,
        Tail::Comment => value.is_empty(),
        Tail::Text => true,
    };
    Edit { span: content.span.clone(), text: format_value(value, needs_quotes) }
}

/// Returns a file's text after edits, which must not overlap.
pub fn apply(original: &str, mut edits: Vec<Edit>) -> Zeroizing<String> {
    edits.sort_by_key(|edit| edit.span.start);

    // Growing would leave a copy in memory.
    let added: usize = edits.iter().map(|edit| edit.text.len()).sum();
    let mut edited = Zeroizing::new(String::with_capacity(original.len() + added));
    let mut copied = 0;
    for Edit { span, text } in edits {
        edited.extend([original.get(copied..span.start).unwrap_or_default(), &text]);
        copied = span.end;
    }
    edited.push_str(original.get(copied..).unwrap_or_default());
    edited
}

/// Quotes a value as lightly as possible: not at all, with single quotes, or with double quotes.
pub fn quote(value: &str) -> Zeroizing<String> {
    format_value(value, false)
}

fn format_value(value: &str, needs_quotes: bool) -> Zeroizing<String> {
    // Reserve room for the two quotes, and for the longest escape in place of every byte. Growing
    // the string would leave a copy of the value in memory.
    let capacity = r"\0177".len() * value.len() + 2;
    let mut text = Zeroizing::new(String::with_capacity(capacity));

    if !needs_quotes && value.chars().all(|c| c.is_alphanumeric() || "_-.,:/@+=%".contains(c)) {
        text.push_str(value);
        return text;
    }

    // Single quotes keep the text as it is, including newlines. A single quote, a backslash or any
    // other control character needs double quotes.
    let needs_escapes =
        value.contains(['\'', '\\']) || value.contains(|c: char| c.is_control() && c != '\n');
    if !needs_escapes {
        text.extend(["'", value, "'"]);
        return text;
    }

    text.push('"');
    for c in value.chars() {
        match c {
            '"' | '\\' | '\n' | '\r' | '\t' => text.extend(c.escape_default()),
            // A single `$` would start a variable.
            '$' => text.push_str("$$"),
            _ if c.is_control() => {
                write!(text, "\\0{:03o}", u32::from(c)).expect("a string can grow");
            }
            _ => text.push(c),
        }
    }
    text.push('"');
    text
}

/// The remaining input and its line number.
struct Cursor<'a> {
    text: &'a str,
    line: usize,
    /// The length of the whole input.
    length: usize,
}

impl<'a> Cursor<'a> {
    fn offset(&self) -> usize {
        self.length - self.text.len()
    }

    /// Consumes and returns the next `bytes` bytes.
    fn take(&mut self, bytes: usize) -> &'a str {
        let (consumed, rest) = self.text.split_at_checked(bytes).unwrap_or((self.text, ""));
        self.line += consumed.matches('\n').count();
        self.text = rest;
        consumed
    }

    /// Advances to `end`, which must be a suffix of the remaining input.
    fn advance_to(&mut self, end: &str) {
        self.take(self.text.len().saturating_sub(end.len()));
    }

    /// Skips whitespace and comments, and returns whether any input remains.
    fn find_statement(&mut self) -> bool {
        loop {
            self.advance_to(self.text.trim_start());
            if !self.text.starts_with('#') {
                return !self.text.is_empty();
            }
            self.take(self.text.find('\n').unwrap_or(self.text.len()));
        }
    }

    fn take_variable(&mut self) -> Result<Variable, DotenvError> {
        let line = self.line;
        let exported = self.text.strip_prefix("export");
        if let Some(rest) = exported.filter(|rest| rest.starts_with([' ', '\t'])) {
            self.advance_to(rest.trim_start());
        }
        // A colon is also accepted as the separator, as in YAML.
        let name = self.take(self.text.find(['=', ':', '\n']).unwrap_or(self.text.len())).trim();
        let has_value = self.text.starts_with(['=', ':']);
        self.take(1);
        let value = has_value.then(|| self.take_value()).transpose();
        if value.is_err() {
            self.text = "";
        }
        if !is_name(name) {
            return Err(DotenvError::Name(line));
        }
        Ok(Variable { name: name.to_owned(), line, value: value? })
    }

    fn take_value(&mut self) -> Result<Content, DotenvError> {
        self.advance_to(self.text.trim_start_matches(|c: char| c.is_whitespace() && c != '\n'));
        let start = self.offset();

        let Some(quote) = self.text.chars().next().filter(|first| "'\"".contains(*first)) else {
            let line = self.take(self.text.find('\n').unwrap_or(self.text.len()));
            let value = line.split(" #").next().unwrap_or_default().trim_end();
            let mut content = Content::with_capacity(value.len());
            content.push(value);
            let tail = Tail::of(line.strip_prefix(value).unwrap_or_default());
            return Ok(Content { span: start..start + value.len(), tail, ..content });
        };

        let line = self.line;
        self.take(1);
        let length = find_closing_quote(self.text, quote).ok_or(DotenvError::OpenQuote(line))?;
        let quoted = self.take(length);
        self.take(1);

        let content =
            if quote == '"' { decode_double_quoted(quoted) } else { decode_single_quoted(quoted) };
        Ok(Content { span: start..self.offset(), tail: Tail::of(self.text), ..content })
    }
}

/// Returns the offset of the first unescaped `quote`.
fn find_closing_quote(text: &str, quote: char) -> Option<usize> {
    let mut is_escaped = false;
    let mut chars = text.char_indices();
    let end = chars.find(|(_, c)| {
        let is_end = *c == quote && !is_escaped;
        is_escaped = *c == '\\' && !is_escaped;
        is_end
    });
    end.map(|(offset, _)| offset)
}

/// Decodes a single-quoted value, in which only the quote itself can be escaped.
fn decode_single_quoted(quoted: &str) -> Content {
    let mut content = Content::with_capacity(quoted.len());
    for (number, part) in quoted.split("\\'").enumerate() {
        content.text.push_str(if number > 0 { "'" } else { "" });
        content.text.push_str(part);
    }
    content
}

/// Decodes a double-quoted value. An unknown escape sequence is kept as is, including its
/// backslash.
fn decode_double_quoted(quoted: &str) -> Content {
    let mut content = Content::with_capacity(quoted.len());
    let mut rest = quoted;
    while let Some((before, escape)) = rest.split_once('\\') {
        content.push(before);
        let (c, after) = decode_escape(escape).unwrap_or(('\\', escape));
        content.text.push(c);
        rest = after;
    }
    content.push(rest);
    content
}

/// Decodes one escape sequence, returning the character and the remaining input.
fn decode_escape(escape: &str) -> Option<(char, &str)> {
    let mut chars = escape.chars();
    let c = match chars.next()? {
        'a' => '\u{7}',
        'b' => '\u{8}',
        'f' => '\u{c}',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\u{b}',
        plain @ ('$' | '"' | '\\') => plain,
        '0' => return decode_octal(chars.as_str()),
        _ => return None,
    };
    Some((c, chars.as_str()))
}

fn decode_octal(digits: &str) -> Option<(char, &str)> {
    let (digits, rest) = digits.split_at_checked(3)?;
    let is_number = digits.bytes().all(|digit| digit.is_ascii_digit());
    let number = u8::from_str_radix(digits, 8).ok().filter(|_| is_number)?;
    Some((number.into(), rest))
}

impl Content {
    /// Creates an empty value with a fixed capacity, since reallocating would leave copies in
    /// memory.
    fn with_capacity(bytes: usize) -> Self {
        let text = Zeroizing::new(String::with_capacity(bytes));
        Self { text, has_variable: false, span: 0..0, tail: Tail::Nothing }
    }

    /// Appends `text`, in which `$$` is a literal `$` and any other `$` may start a variable
    /// reference.
    fn push(&mut self, text: &str) {
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('$') {
            self.text.push_str(before);
            self.text.push('$');
            let begins_name = |first: char| first.is_ascii_alphabetic() || "_{".contains(first);
            self.has_variable |= after.starts_with(begins_name);
            rest = after.strip_prefix('$').unwrap_or(after);
        }
        self.text.push_str(rest);
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::{Debug, Display};

    use static_assertions::assert_not_impl_any;

    use super::*;

    assert_not_impl_any!(Content: Debug, Display, Clone, PartialEq);

    /// Parses `text` into name-value pairs. A bare name has no value.
    fn read(text: &str) -> Result<Vec<(String, Option<String>)>, DotenvError> {
        let variables = parse(text)?.into_iter();
        let value = |content: Content| content.text.to_string();
        Ok(variables.map(|variable| (variable.name, variable.value.map(value))).collect())
    }

    #[test]
    fn new_value_does_not_run_into_the_rest_of_its_line() {
        for (text, value, expected) in [
            ("A='b'\nC=d", "x", "A=x\nC=d"),
            ("A='b' # c", "x", "A=x # c"),
            ("A=b # c", "", "A='' # c"),
            ("A='b'#c", "x", "A='x'#c"),
            ("A='b' C=d", "x", "A='x' C=d"),
        ] {
            let content = parse(text).unwrap().remove(0).value.unwrap();
            assert_eq!(*apply(text, vec![replace_value(&content, value)]), expected);
        }
    }

    #[test]
    fn values_parse_like_compose() {
        for (text, expected) in [
            ("A=b", "b"),
            ("A=", ""),
            ("A =b ", "b"),
            ("A= b\r\n", "b"),
            ("  export A=b", "b"),
            ("export\tA=b", "b"),
            ("\u{feff}A=b", "b"),
            ("A: b=c", "b=c"),
            ("A=b:c=", "b:c="),
            ("A=b # comment", "b"),
            ("A=b#c", "b#c"),
            ("A=b\\n", "b\\n"),
            ("A=it's", "it's"),
            ("A='b # c'", "b # c"),
            ("A='b' # comment", "b"),
            (r"A='b\n$C$$\\'", r"b\n$C$$\\"),
            (r"A='it\'s'", "it's"),
            ("A='b\nc'", "b\nc"),
            ("A=\"b # c\"#", "b # c"),
            ("A=\"-----BEGIN\nKEY-----\n\"", "-----BEGIN\nKEY-----\n"),
            (r#"A="b\nc\td\re""#, "b\nc\td\re"),
            (r#"A="\"b\" \\n 'c'""#, r#""b" \n 'c'"#),
            (r#"A="\a\b\f\v""#, "\u{7}\u{8}\u{c}\u{b}"),
            (r#"A="\0123\0351""#, "S\u{e9}"),
            (r#"A="\012 \0999 \0777 \x41 \q \'""#, r"\012 \0999 \0777 \x41 \q \'"),
            ("A=pa$$word", "pa$word"),
            (r#"A="pa\$word$$""#, "pa$word$"),
            ("A=pa$", "pa$"),
        ] {
            let expected = vec![("A".to_owned(), Some(expected.to_owned()))];
            assert_eq!(read(text), Ok(expected), "{text:?}");
        }
    }

    #[test]
    fn parses_bare_names_comments_and_line_numbers() {
        let text = "# one\n\nA=1\n  # two=2\nB\nexportC=3\nD.e-f='4' E=5\nF=\"6\n7\"\n#";
        let pairs = read(text).unwrap();
        let pairs: Vec<_> =
            pairs.iter().map(|(name, value)| (name.as_str(), value.as_deref())).collect();
        let expected = [
            ("A", Some("1")),
            ("B", None),
            ("exportC", Some("3")),
            ("D.e-f", Some("4")),
            ("E", Some("5")),
            ("F", Some("6\n7")),
        ];
        assert_eq!(pairs, expected);
        let lines: Vec<_> = parse(text).unwrap().iter().map(|variable| variable.line).collect();
        assert_eq!(lines, [3, 5, 6, 7, 7, 8]);
        assert_eq!(read("\n # nothing"), Ok(Vec::new()));
    }

    #[test]
    fn variable_references_are_kept_and_flagged() {
        for (value, text, expected) in [
            ("$B", "$B", true),
            ("a${B:-c}", "a${B:-c}", true),
            ("\"a $B\"", "a $B", true),
            (r#""\$$B""#, "$$B", true),
            ("'$B'", "$B", false),
            ("$$B", "$B", false),
            (r#""\$B""#, "$B", false),
            ("a$1", "a$1", false),
        ] {
            let variables = parse(&format!("A={value}")).unwrap_or_default();
            let content = variables.into_iter().next().and_then(|variable| variable.value);
            let content = content.map(|content| (content.text.to_string(), content.has_variable));
            assert_eq!(content, Some((text.to_owned(), expected)), "{value}");
        }
    }

    #[test]
    fn written_values_parse_unchanged() {
        let parts = [
            "", "a", " ", "#", "$", "$B", "'", "\"", "\\", "n", "\n", "\r", "\t", "\u{1b}",
            "\u{e9}", "1",
        ];
        for first in parts {
            for value in
                parts.iter().flat_map(|second| parts.map(|third| [first, second, third].concat()))
            {
                let mut text = String::new();
                append(&mut text, "A", &value);
                assert_eq!(read(&text), Ok(vec![("A".to_owned(), Some(value))]), "{text:?}");
            }
        }
    }

    #[test]
    fn errors_report_only_the_line_number() {
        for (text, expected) in [
            ("A=1\nhunter2!", DotenvError::Name(2)),
            ("A B=1", DotenvError::Name(1)),
            ("=1", DotenvError::Name(1)),
            ("A=1\nB=\"a\nb", DotenvError::OpenQuote(2)),
            ("A='b\\'", DotenvError::OpenQuote(1)),
            ("A=\"", DotenvError::OpenQuote(1)),
        ] {
            assert_eq!(read(text), Err(expected), "{text:?}");
        }
    }
}
