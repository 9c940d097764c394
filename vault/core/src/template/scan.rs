//! Splits a template into plain text and tokenized `{{ }}` actions.

use super::functions::Function;
use super::{Fault, TemplateError};
use crate::number::saturate;

/// A run of plain text, or an action between `{{` and `}}`.
pub(super) enum Piece<'a> {
    Text(&'a [u8]),
    Action { line: u32, tokens: Vec<Token> },
}

#[derive(Clone, Debug)]
pub(super) struct Token {
    pub kind: Kind,
    /// Whether the token is preceded by whitespace.
    pub has_space: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Dot,
    /// `.Name`
    Field(String),
    /// `$name`. The name is empty for a bare `$`.
    Variable(String),
    Word(String),
    /// A function that only `--format` has. The scanner itself never returns this.
    Function(Function),
    Text(Vec<u8>),
    Number(i64),
    Declare,
    Assign,
    Comma,
    Pipe,
    Open,
    Close,
}

/// The maximum number of tokens in a template. It is limited because a syntax tree uses about a
/// hundred times as much memory as the source text of its tokens.
const TOKENS_MAX: usize = 65_536;

/// The result of scanning an action.
struct Action {
    /// The action's tokens, or `None` if the action is a comment.
    tokens: Option<Vec<Token>>,
    /// Whether the whitespace after the action is trimmed.
    trims: bool,
}

/// Splits a template into pieces. As in Go, `{{- ` and ` -}}` remove the whitespace next to them.
pub(super) fn scan(text: &[u8]) -> Result<Vec<Piece<'_>>, TemplateError> {
    let mut scanner = Scanner { rest: text, line: 1 };
    let mut pieces = Vec::new();
    let mut token_count = 0_usize;

    while let Some(length) = find(scanner.rest, b"{{") {
        let mut plain = scanner.take(length);
        scanner.take(b"{{".len());
        // Without the space, the `-` could be the sign of a number, as in `{{-3}}`.
        if matches!(scanner.rest, [b'-', next, ..] if is_space(*next)) {
            scanner.take(b"- ".len());
            plain = trim_end(plain);
        }
        pieces.push(Piece::Text(plain));

        let line = scanner.line;
        let action = scanner.scan_action().map_err(|fault| TemplateError { line, fault })?;
        if action.trims {
            scanner.take_while(is_space);
        }

        // The action itself counts as one, so that the number of comments is limited too.
        let action_len = action.tokens.as_ref().map_or(0, Vec::len);
        token_count = token_count.saturating_add(action_len).saturating_add(1);
        if token_count > TOKENS_MAX {
            return Err(TemplateError { line, fault: Fault::Tokens });
        }
        pieces.extend(action.tokens.map(|tokens| Piece::Action { line, tokens }));
    }

    pieces.push(Piece::Text(scanner.rest));
    Ok(pieces)
}

fn find(text: &[u8], needle: &[u8]) -> Option<usize> {
    text.windows(needle.len()).position(|window| window == needle)
}

fn is_space(byte: u8) -> bool {
    b" \t\r\n".contains(&byte)
}

/// Removes trailing whitespace. Unlike `trim_ascii_end`, it keeps form feeds, as Go does.
fn trim_end(text: &[u8]) -> &[u8] {
    let last = text.iter().rposition(|byte| !is_space(*byte));
    last.and_then(|last| text.get(..=last)).unwrap_or_default()
}

struct Scanner<'a> {
    rest: &'a [u8],
    line: u32,
}

impl<'a> Scanner<'a> {
    fn take(&mut self, length: usize) -> &'a [u8] {
        let (head, rest) = self.rest.split_at_checked(length).unwrap_or((self.rest, &[]));
        self.rest = rest;
        let lines = head.split(|byte| *byte == b'\n').skip(1).count();
        self.line = self.line.saturating_add(saturate::<u32>(lines));
        head
    }

    fn next(&mut self) -> Option<u8> {
        self.take(1).first().copied()
    }

    fn take_if(&mut self, prefix: &[u8]) -> bool {
        let has_prefix = self.rest.starts_with(prefix);
        if has_prefix {
            self.take(prefix.len());
        }
        has_prefix
    }

    fn take_while(&mut self, predicate: impl Fn(u8) -> bool) -> &'a [u8] {
        let length = self.rest.iter().position(|byte| !predicate(*byte));
        self.take(length.unwrap_or(self.rest.len()))
    }

    /// Scans what follows `{{`, up to and including `}}`.
    fn scan_action(&mut self) -> Result<Action, Fault> {
        if self.take_if(b"/*") {
            let end = find(self.rest, b"*/").ok_or(Fault::Unterminated)?;
            self.take(end.saturating_add(b"*/".len()));

            // Nothing may come between a comment and the end of its action.
            let trims = self.take_if(b" -}}");
            if !trims && !self.take_if(b"}}") {
                return Err(Fault::Unclosed);
            }
            return Ok(Action { tokens: None, trims });
        }

        let mut tokens = Vec::new();
        loop {
            let has_space = !self.take_while(is_space).is_empty();
            let trims = has_space && self.take_if(b"-}}");
            if trims || self.take_if(b"}}") {
                return Ok(Action { tokens: Some(tokens), trims });
            }

            tokens.push(Token { kind: self.scan_token()?, has_space });
            if tokens.len() > TOKENS_MAX {
                return Err(Fault::Tokens);
            }
        }
    }

    /// Scans the next token of an action. Any space before it must have been consumed.
    fn scan_token(&mut self) -> Result<Kind, Fault> {
        let first = self.rest.first().copied().ok_or(Fault::Unclosed)?;
        if is_name_byte(first) && !first.is_ascii_digit() {
            return self.scan_name().map(Kind::Word);
        }
        if matches!(self.rest, [b'0'..=b'9', ..] | [b'+' | b'-', b'0'..=b'9', ..]) {
            return self.scan_number().map(Kind::Number);
        }

        self.take(1);
        Ok(match first {
            b'|' => Kind::Pipe,
            b'(' => Kind::Open,
            b')' => Kind::Close,
            b',' => Kind::Comma,
            b'=' => Kind::Assign,
            b':' if self.take_if(b"=") => Kind::Declare,
            b'$' => Kind::Variable(self.scan_name()?),
            b'.' if self.rest.first().copied().is_some_and(is_name_byte) => {
                Kind::Field(self.scan_name()?)
            }
            b'.' => Kind::Dot,
            b'"' => Kind::Text(self.scan_quoted(b'"')?),
            b'\'' => {
                // As in Go, a character constant is a number.
                let text = String::from_utf8(self.scan_quoted(b'\'')?).ok();
                let c: char = text.and_then(|text| text.parse().ok()).ok_or(Fault::Character)?;
                Kind::Number(u32::from(c).into())
            }
            b'`' => {
                // A raw string has no escapes. It must be followed by its closing backquote.
                let raw = self.take_while(|byte| byte != b'`').to_vec();
                self.next().ok_or(Fault::Unterminated)?;
                Kind::Text(raw)
            }
            _ => return Err(Fault::Character),
        })
    }

    fn scan_name(&mut self) -> Result<String, Fault> {
        let name = self.take_while(is_name_byte).to_vec();
        String::from_utf8(name).map_err(|_| Fault::Character)
    }

    fn scan_number(&mut self) -> Result<i64, Fault> {
        let sign = if b"+-".contains(self.rest.first().unwrap_or(&0)) { self.take(1) } else { b"" };
        let digits = self.take_while(|byte| is_name_byte(byte) || byte == b'.');
        let digits = digits.iter().filter(|byte| **byte != b'_').map(|byte| char::from(*byte));
        let digits = digits.collect::<String>().to_ascii_lowercase();
        let radixes = [("0x", 16), ("0o", 8), ("0b", 2)];
        let prefixed =
            radixes.iter().find_map(|(prefix, radix)| Some((digits.strip_prefix(prefix)?, *radix)));
        let octal = digits.strip_prefix('0').filter(|rest| !rest.is_empty()).map(|rest| (rest, 8));
        let (digits, radix) = prefixed.or(octal).unwrap_or((&digits, 10));
        let sign = if sign == b"-" { "-" } else { "" };
        i64::from_str_radix(&format!("{sign}{digits}"), radix).map_err(|_| Fault::Number)
    }

    /// Scans a quoted string with Go's escape sequences.
    fn scan_quoted(&mut self, quote: u8) -> Result<Vec<u8>, Fault> {
        let mut text = Vec::new();
        loop {
            match self.next() {
                None | Some(b'\n') => return Err(Fault::Unterminated),
                Some(byte) if byte == quote => return Ok(text),
                Some(b'\\') => self.scan_escape(&mut text)?,
                Some(byte) => text.push(byte),
            }
        }
    }

    /// Scans what follows a backslash, and appends the bytes that it stands for.
    fn scan_escape(&mut self, text: &mut Vec<u8>) -> Result<(), Fault> {
        let code = self.next().ok_or(Fault::Unterminated)?;
        let byte = match code {
            b'a' => 0x07, // bell
            b'b' => 0x08, // backspace
            b'f' => 0x0c, // form feed
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'v' => 0x0b, // vertical tab
            b'\\' | b'"' | b'\'' => code,
            // `\xNN` is one byte in hexadecimal, which need not be valid UTF-8.
            b'x' => u8::try_from(self.scan_digits(2, 16)?).map_err(|_| Fault::Character)?,
            b'0'..=b'3' => {
                // This is the first of three octal digits, which holds the byte's top two bits.
                let high_bits = u32::from(code.saturating_sub(b'0')) << 6;
                u8::try_from(high_bits | self.scan_digits(2, 8)?).map_err(|_| Fault::Character)?
            }
            b'u' | b'U' => {
                // `\uNNNN` and `\UNNNNNNNN` are code points, which can take several bytes.
                let length = if code == b'u' { 4 } else { 8 };
                let c = char::from_u32(self.scan_digits(length, 16)?).ok_or(Fault::Character)?;
                text.extend(c.encode_utf8(&mut [0; 4]).bytes());
                return Ok(());
            }
            _ => return Err(Fault::Character),
        };
        text.push(byte);
        Ok(())
    }

    /// Scans a number of exactly `length` digits in base `radix`.
    fn scan_digits(&mut self, length: usize, radix: u32) -> Result<u32, Fault> {
        let digits = self.take(length);
        let are_digits = digits.iter().all(u8::is_ascii_alphanumeric) && digits.len() == length;
        let digits = std::str::from_utf8(digits).ok().filter(|_| are_digits);
        let number = digits.and_then(|digits| u32::from_str_radix(digits, radix).ok());
        number.ok_or(Fault::Character)
    }
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}
