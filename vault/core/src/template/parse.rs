//! Parses template tokens into a syntax tree.

use std::collections::BTreeMap;

use super::functions::Function;
use super::scan::{Kind, Piece, Token};
use super::value::Value;
use super::{Fault, TemplateError};
use crate::limits::TEMPLATE_DEPTH_MAX;

/// A node in a template's syntax tree.
pub(super) enum Node {
    Text(Box<[u8]>),
    /// A pipeline whose result is printed or assigned to a variable.
    Value(Pipe),
    Choice(Box<ControlBlock>),
    /// A call to a named template.
    Call {
        name: Vec<u8>,
        with: Option<Pipe>,
        line: u32,
    },
    Break,
    Continue,
}

/// An `if`, `with` or `range` block.
pub(super) struct ControlBlock {
    pub kind: BlockKind,
    pub pipe: Pipe,
    pub then: Vec<Node>,
    pub otherwise: Vec<Node>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BlockKind {
    If,
    With,
    Range,
}

/// A pipeline, in which each command receives the previous command's result.
pub(super) struct Pipe {
    pub line: u32,
    /// The variables that receive the result.
    pub names: Vec<String>,
    /// Whether the variables are declared (`:=`) rather than assigned.
    pub is_new: bool,
    pub commands: Vec<Vec<Operand>>,
}

/// A value followed by a chain of field accesses.
pub(super) struct Operand {
    pub base: Base,
    pub fields: Vec<String>,
}

pub(super) enum Base {
    Dot,
    Variable(String),
    Function(Function),
    Value(Value),
    Commands(Vec<Vec<Operand>>),
}

/// The terminator of a list of nodes.
enum Terminator {
    EndOfInput,
    End,
    /// An `else`, with its line and the tokens that follow the keyword.
    Else(u32, Vec<Token>),
}

type NamedTemplates = BTreeMap<Vec<u8>, Vec<Node>>;

pub(super) fn parse(pieces: Vec<Piece<'_>>) -> Result<(Vec<Node>, NamedTemplates), TemplateError> {
    let mut parser = Parser {
        pieces: pieces.into_iter(),
        named: NamedTemplates::new(),
        depth: 0,
        loops: 0,
        line: 1,
    };
    match parser.parse_list()? {
        (nodes, Terminator::EndOfInput) => Ok((nodes, parser.named)),
        (_, Terminator::End | Terminator::Else(..)) => Err(parser.error(Fault::End)),
    }
}

struct Parser<'a> {
    pieces: std::vec::IntoIter<Piece<'a>>,
    named: NamedTemplates,
    depth: usize,
    /// The number of enclosing `range` blocks.
    loops: usize,
    line: u32,
}

impl Parser<'_> {
    fn error(&self, fault: Fault) -> TemplateError {
        TemplateError { line: self.line, fault }
    }

    /// Parses nodes up to an `end`, an `else` or the end of the text, and returns which it was.
    fn parse_list(&mut self) -> Result<(Vec<Node>, Terminator), TemplateError> {
        self.depth = self.depth.saturating_add(1);
        if self.depth > TEMPLATE_DEPTH_MAX {
            return Err(self.error(Fault::Deep));
        }

        let mut nodes = Vec::new();
        let terminator = loop {
            match self.pieces.next() {
                None => break Terminator::EndOfInput,
                Some(Piece::Text(text)) => nodes.push(Node::Text(text.into())),
                Some(Piece::Action { line, tokens }) => {
                    self.line = line;
                    match split_keyword(&tokens) {
                        Some(("end", [])) => break Terminator::End,
                        Some(("else", rest)) => break Terminator::Else(line, rest.to_vec()),
                        _ => nodes.extend(self.parse_action(&tokens)?),
                    }
                }
            }
        };

        self.depth = self.depth.saturating_sub(1);
        Ok((nodes, terminator))
    }

    /// Parses one action, including its body if it has one. A `define` yields no node.
    fn parse_action(&mut self, tokens: &[Token]) -> Result<Option<Node>, TemplateError> {
        Ok(Some(match split_keyword(tokens) {
            Some(("if", rest)) => self.parse_block(BlockKind::If, rest)?,
            Some(("with", rest)) => self.parse_block(BlockKind::With, rest)?,
            Some(("range", rest)) => self.parse_block(BlockKind::Range, rest)?,
            Some(("define", [Token { kind: Kind::Text(name), .. }])) => {
                self.define(name)?;
                return Ok(None);
            }
            Some(("block", [Token { kind: Kind::Text(name), .. }, argument @ ..])) => {
                // A block defines a template and calls it. Save the line of the call first, because
                // parsing the body advances `self.line`.
                let line = self.line;
                let with = Some(self.parse_pipeline(argument)?);
                self.define(name)?;
                Node::Call { name: name.clone(), with, line }
            }
            Some(("template", [Token { kind: Kind::Text(name), .. }, argument @ ..])) => {
                let with =
                    if argument.is_empty() { None } else { Some(self.parse_pipeline(argument)?) };
                Node::Call { name: name.clone(), with, line: self.line }
            }
            Some(("break" | "continue", [])) if self.loops == 0 => {
                return Err(self.error(Fault::Loop));
            }
            Some(("break", [])) => Node::Break,
            Some(("continue", [])) => Node::Continue,
            _ => Node::Value(self.parse_pipeline(tokens)?),
        }))
    }

    fn define(&mut self, name: &[u8]) -> Result<(), TemplateError> {
        let loops = std::mem::take(&mut self.loops);
        let nodes = self.parse_until_end()?;
        self.loops = loops;
        self.named.insert(name.to_vec(), nodes);
        Ok(())
    }

    fn parse_until_end(&mut self) -> Result<Vec<Node>, TemplateError> {
        match self.parse_list()? {
            (nodes, Terminator::End) => Ok(nodes),
            (_, Terminator::EndOfInput) => Err(self.error(Fault::NoEnd)),
            (_, Terminator::Else(..)) => Err(self.error(Fault::End)),
        }
    }

    fn parse_block(&mut self, kind: BlockKind, tokens: &[Token]) -> Result<Node, TemplateError> {
        let pipe = self.parse_pipeline(tokens)?;
        let loops = self.loops;
        self.loops = loops.saturating_add((kind == BlockKind::Range).into());
        let (then, terminator) = self.parse_list()?;
        self.loops = loops;
        let otherwise = match terminator {
            Terminator::End => Vec::new(),
            Terminator::EndOfInput => return Err(self.error(Fault::NoEnd)),
            Terminator::Else(line, tokens) => {
                self.line = line;
                self.parse_else(kind, &tokens)?
            }
        };
        Ok(Node::Choice(Box::new(ControlBlock { kind, pipe, then, otherwise })))
    }

    /// Parses an `else` branch, which may be an `else if` or `else with`.
    fn parse_else(
        &mut self,
        kind: BlockKind,
        tokens: &[Token],
    ) -> Result<Vec<Node>, TemplateError> {
        let (next_kind, rest) = match split_keyword(tokens) {
            _ if tokens.is_empty() => return self.parse_until_end(),
            Some(("if", rest)) if kind != BlockKind::Range => (BlockKind::If, rest),
            Some(("with", rest)) if kind != BlockKind::Range => (BlockKind::With, rest),
            _ => return Err(self.error(Fault::Expression)),
        };
        // Each chained branch nests one level deeper.
        self.depth = self.depth.saturating_add(1);
        let choice = self.parse_block(next_kind, rest)?;
        self.depth = self.depth.saturating_sub(1);
        Ok(vec![choice])
    }

    fn parse_pipeline(&self, tokens: &[Token]) -> Result<Pipe, TemplateError> {
        let (names, is_new, rest) = split_assignment(tokens);
        let commands = match parse_commands(rest, 0) {
            Ok((commands, [])) => commands,
            Ok(_) => return Err(self.error(Fault::Expression)),
            Err(fault) => return Err(self.error(fault)),
        };
        Ok(Pipe { line: self.line, names, is_new, commands })
    }
}

/// Splits off an action's leading keyword.
fn split_keyword(tokens: &[Token]) -> Option<(&str, &[Token])> {
    match tokens {
        [Token { kind: Kind::Word(word), .. }, rest @ ..] => Some((word, rest)),
        _ => None,
    }
}

fn split_assignment(tokens: &[Token]) -> (Vec<String>, bool, &[Token]) {
    let kind_at = |index: usize| tokens.get(index).map(|token| &token.kind);
    let Some(Kind::Variable(first)) = kind_at(0) else { return (Vec::new(), false, tokens) };
    let (names, operator_index) = match (kind_at(1), kind_at(2)) {
        (Some(Kind::Comma), Some(Kind::Variable(second))) => {
            (vec![first.clone(), second.clone()], 3)
        }
        _ => (vec![first.clone()], 1),
    };

    match tokens.get(operator_index..) {
        Some([Token { kind: Kind::Declare, .. }, rest @ ..]) => (names, true, rest),
        Some([Token { kind: Kind::Assign, .. }, rest @ ..]) => (names, false, rest),
        _ => (Vec::new(), false, tokens),
    }
}

/// Parses commands up to the end or a closing parenthesis, and returns them with the remaining
/// tokens, which include that parenthesis. `depth` is the number of enclosing parentheses.
fn parse_commands(
    mut tokens: &[Token],
    depth: usize,
) -> Result<(Vec<Vec<Operand>>, &[Token]), Fault> {
    if depth > TEMPLATE_DEPTH_MAX {
        return Err(Fault::Deep);
    }

    let mut commands = Vec::new();
    loop {
        let mut operands = Vec::new();
        while tokens.first().is_some_and(|token| !matches!(token.kind, Kind::Pipe | Kind::Close)) {
            let (operand, rest) = parse_operand(tokens, depth)?;
            operands.push(operand);
            tokens = rest;
        }
        if operands.is_empty() {
            return Err(Fault::Expression);
        }
        commands.push(operands);

        match tokens {
            [Token { kind: Kind::Pipe, .. }, rest @ ..] => tokens = rest,
            _ => return Ok((commands, tokens)),
        }
    }
}

/// Parses one operand with its field accesses, and returns it with the remaining tokens.
fn parse_operand(tokens: &[Token], depth: usize) -> Result<(Operand, &[Token]), Fault> {
    let (first, mut rest) = tokens.split_first().ok_or(Fault::Expression)?;
    let mut fields = Vec::new();
    let base = match &first.kind {
        Kind::Dot => Base::Dot,
        // `.Name` is short for a field access on `.`.
        Kind::Field(name) => {
            fields.push(name.clone());
            Base::Dot
        }
        Kind::Variable(name) => Base::Variable(name.clone()),
        Kind::Text(text) => Base::Value(Value::text(text.as_slice())),
        Kind::Number(number) => Base::Value(Value::Number(*number)),
        Kind::Word(word) => match word.as_str() {
            "true" | "false" => Base::Value(Value::Bool(word == "true")),
            "nil" => Base::Value(Value::Nil),
            word => Base::Function(Function::parse(word).ok_or(Fault::Function)?),
        },
        Kind::Function(function) => Base::Function(*function),
        Kind::Open => {
            let (inner, after) = parse_commands(rest, depth.saturating_add(1))?;
            // Skip the closing parenthesis. If no tokens remain, it is missing.
            rest = after.get(1..).ok_or(Fault::Expression)?;
            Base::Commands(inner)
        }
        Kind::Declare | Kind::Assign | Kind::Comma | Kind::Pipe | Kind::Close => {
            return Err(Fault::Expression);
        }
    };

    // After a space, a field is a new operand: `.A.B` is one, but `.A .B` are two.
    while let [Token { kind: Kind::Field(name), has_space: false }, after @ ..] = rest {
        fields.push(name.clone());
        rest = after;
    }
    Ok((Operand { base, fields }, rest))
}
