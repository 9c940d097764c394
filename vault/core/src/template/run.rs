//! Evaluates a template within a work budget.

use std::collections::BTreeMap;

use super::functions::{self, Function};
use super::parse::{Base, BlockKind, ControlBlock, Node, Operand, Pipe};
use super::value::{Value, json_entries};
use super::{Fault, TemplateError, TemplateLookup, TemplateResolver, WorkBudget};
use crate::limits::{GRANTS_MAX, TEMPLATE_DEPTH_MAX};

/// The fixed cost of a step, in addition to the bytes that it copies.
const STEP: usize = 64;
/// The maximum number of comparisons in a map lookup.
const LOOKUP_STEPS: usize = 32;
/// The cost of escaping one byte, relative to the cost of copying it. One byte may expand to
/// several.
const ESCAPE_COST: usize = 16;

/// The control flow after evaluating a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flow {
    Normal,
    Break,
    Continue,
}

/// A chain of fields that could not be followed, and the value that lacks the next of them.
pub(super) struct MissingField<'a> {
    pub path: &'a [String],
    pub parent: Value,
}

pub(super) struct Evaluator<'a, 'b> {
    named: &'a BTreeMap<Vec<u8>, Vec<Node>>,
    resolver: Option<&'a mut TemplateResolver<'b>>,
    /// The variables in scope, newest last. The first is the unnamed `$`, which holds the
    /// template's input.
    variables: Vec<(&'a str, Value)>,
    out: Vec<u8>,
    work: &'a WorkBudget,
    depth: usize,
    /// The line being evaluated, for error messages.
    line: u32,
    /// The details of a failed field access. They quote the template, so only `--format` may show
    /// them.
    pub missing_field: Option<MissingField<'a>>,
}

impl<'a, 'b> Evaluator<'a, 'b> {
    pub(super) fn new(
        named: &'a BTreeMap<Vec<u8>, Vec<Node>>,
        resolver: Option<&'a mut TemplateResolver<'b>>,
        work: &'a WorkBudget,
    ) -> Self {
        Self {
            named,
            resolver,
            variables: Vec::new(),
            out: Vec::new(),
            work,
            depth: 0,
            line: 1,
            missing_field: None,
        }
    }

    pub(super) fn render(
        &mut self,
        nodes: &'a [Node],
        root: Value,
    ) -> Result<Vec<u8>, TemplateError> {
        self.variables.push(("", root.clone()));
        self.walk(nodes, &root)?;
        Ok(std::mem::take(&mut self.out))
    }

    fn spend(&mut self, bytes: usize) -> Result<(), Fault> {
        self.work.spend(bytes.saturating_add(STEP))
    }

    /// Deducts the cost of comparing `name` with `others` names from the work budget.
    fn spend_on_name(&mut self, name: &[u8], others: usize) -> Result<(), Fault> {
        self.spend(name.len().saturating_add(1).saturating_mul(others))
    }

    /// Evaluates nodes until one of them breaks or continues a loop. The variables that they
    /// declare go out of scope afterward.
    fn walk(&mut self, nodes: &'a [Node], dot: &Value) -> Result<Flow, TemplateError> {
        let scope_start = self.variables.len();
        let mut flow = Flow::Normal;
        for node in nodes {
            match node {
                Node::Text(text) => {
                    let line = self.line;
                    self.spend(text.len()).map_err(|fault| TemplateError { line, fault })?;
                    self.out.extend(text);
                }
                Node::Value(pipe) => {
                    self.line = pipe.line;
                    self.print_or_assign(pipe, dot).map_err(|fault| pipe.error(fault))?;
                }
                Node::Choice(block) => flow = self.eval_block(block, dot)?,
                Node::Call { name, with, line } => {
                    self.call_named(name, with.as_ref(), *line, dot)?;
                }
                Node::Break => flow = Flow::Break,
                Node::Continue => flow = Flow::Continue,
            }
            if flow != Flow::Normal {
                break;
            }
        }

        self.variables.truncate(scope_start);
        Ok(flow)
    }

    /// Evaluates nodes one nesting level deeper.
    fn walk_nested(
        &mut self,
        nodes: &'a [Node],
        dot: &Value,
        line: u32,
    ) -> Result<Flow, TemplateError> {
        self.depth = self.depth.saturating_add(1);
        if self.depth > TEMPLATE_DEPTH_MAX {
            return Err(TemplateError { line, fault: Fault::Deep });
        }
        let flow = self.walk(nodes, dot)?;
        self.depth = self.depth.saturating_sub(1);
        Ok(flow)
    }

    fn print_or_assign(&mut self, pipe: &'a Pipe, dot: &Value) -> Result<(), Fault> {
        let value = self.eval_commands(&pipe.commands, dot)?;
        match pipe.names.as_slice() {
            [] => {
                self.spend(value.estimated_size())?;
                value.print(&mut self.out);
                Ok(())
            }
            [name] => self.set_variable(name, value, pipe.is_new),
            _ => Err(Fault::Expression),
        }
    }

    fn set_variable(&mut self, name: &'a str, value: Value, is_new: bool) -> Result<(), Fault> {
        self.spend_on_name(name.as_bytes(), self.variables.len())?;
        if is_new {
            self.variables.push((name, value));
            return Ok(());
        }
        let variable = self.variables.iter_mut().rfind(|(existing, _)| *existing == name);
        variable.ok_or(Fault::Variable)?.1 = value;
        Ok(())
    }

    /// Evaluates an `if`, `with` or `range` block.
    fn eval_block(&mut self, block: &'a ControlBlock, dot: &Value) -> Result<Flow, TemplateError> {
        let ControlBlock { kind, pipe, then, otherwise } = block;
        let scope_start = self.variables.len();
        let value = self.eval_commands(&pipe.commands, dot).map_err(|fault| pipe.error(fault))?;
        if *kind == BlockKind::Range {
            return self.eval_range(block, &value, dot);
        }

        if let Some(name) = pipe.names.first() {
            self.set_variable(name, value.clone(), pipe.is_new)
                .map_err(|fault| pipe.error(fault))?;
        }

        let flow = if value.is_true() {
            let inner_dot = if *kind == BlockKind::With { &value } else { dot };
            self.walk_nested(then, inner_dot, pipe.line)?
        } else {
            self.walk_nested(otherwise, dot, pipe.line)?
        };

        self.variables.truncate(scope_start);
        Ok(flow)
    }

    /// Evaluates a `range` block's body for each element, or its `else` branch if there is none.
    fn eval_range(
        &mut self,
        block: &'a ControlBlock,
        collection: &Value,
        dot: &Value,
    ) -> Result<Flow, TemplateError> {
        let ControlBlock { pipe, then, otherwise, .. } = block;
        // The elements are produced lazily, because `range N` can ask for far more of them than
        // the work budget allows.
        let items: Box<dyn Iterator<Item = (Value, Value)>> = match collection {
            Value::Nil => Box::new(std::iter::empty()),
            Value::Number(limit) => {
                Box::new((0..*limit).map(|index| (Value::Number(index), Value::Number(index))))
            }
            Value::Map(map) => {
                Box::new(map.iter().map(|(key, value)| (Value::text(key), value.clone())))
            }
            Value::Json(json) => Box::new(json_entries(json).into_iter()),
            Value::Bool(_) | Value::Text(_) | Value::Record(_) => {
                return Err(pipe.error(Fault::Kind));
            }
        };

        let scope_start = self.variables.len();
        let mut is_empty = true;
        for (key, value) in items {
            is_empty = false;
            self.set_loop_variables(pipe, key, &value).map_err(|fault| pipe.error(fault))?;
            let flow = self.walk_nested(then, &value, pipe.line)?;
            self.variables.truncate(scope_start);
            if flow == Flow::Break {
                break;
            }
        }

        // The `else` branch is outside this loop, so a `break` in it applies to an enclosing one.
        if is_empty { self.walk_nested(otherwise, dot, pipe.line) } else { Ok(Flow::Normal) }
    }

    /// Sets the variables of `range $value := ...` or `range $key, $value := ...`.
    fn set_loop_variables(
        &mut self,
        pipe: &'a Pipe,
        key: Value,
        value: &Value,
    ) -> Result<(), Fault> {
        self.spend(key.estimated_size())?;
        if let [key_name, _] = pipe.names.as_slice() {
            self.set_variable(key_name, key, pipe.is_new)?;
        }
        let Some(value_name) = pipe.names.last() else { return Ok(()) };
        self.set_variable(value_name, value.clone(), pipe.is_new)
    }

    fn call_named(
        &mut self,
        name: &[u8],
        argument: Option<&'a Pipe>,
        line: u32,
        dot: &Value,
    ) -> Result<(), TemplateError> {
        let error = |fault| TemplateError { line, fault };
        let argument = argument.map(|pipe| self.eval_commands(&pipe.commands, dot)).transpose();
        let argument = argument.map_err(error)?.unwrap_or(Value::Nil);
        self.spend_on_name(name, LOOKUP_STEPS.min(self.named.len())).map_err(error)?;
        let nodes = self.named.get(name).ok_or_else(|| error(Fault::Named))?;
        // The called template cannot see the caller's variables.
        let outer_variables = std::mem::replace(&mut self.variables, vec![("", argument.clone())]);
        self.walk_nested(nodes, &argument, line)?;
        self.variables = outer_variables;
        Ok(())
    }

    fn eval_commands(&mut self, commands: &'a [Vec<Operand>], dot: &Value) -> Result<Value, Fault> {
        let mut last = None;
        for command in commands {
            last = Some(self.eval_command(command, dot, last)?);
        }
        last.ok_or(Fault::Expression)
    }

    fn eval_command(
        &mut self,
        operands: &'a [Operand],
        dot: &Value,
        last: Option<Value>,
    ) -> Result<Value, Fault> {
        let (first, rest) = operands.split_first().ok_or(Fault::Expression)?;
        let Base::Function(function) = first.base else {
            let is_alone = rest.is_empty() && last.is_none();
            return if is_alone { self.eval_operand(first, dot) } else { Err(Fault::Arguments) };
        };
        if !first.fields.is_empty() {
            return Err(Fault::Expression);
        }
        if let Function::And | Function::Or = function {
            return self.short_circuit(function == Function::Or, rest, last, dot);
        }
        let values = rest.iter().map(|operand| self.eval_operand(operand, dot));
        let mut values = values.collect::<Result<Vec<_>, _>>()?;
        values.extend(last);
        self.call(function, &values)
    }

    /// Evaluates `and` or `or`, short-circuiting at the first value that decides the result.
    fn short_circuit(
        &mut self,
        stop_on: bool,
        operands: &'a [Operand],
        last: Option<Value>,
        dot: &Value,
    ) -> Result<Value, Fault> {
        let mut value = None;
        for operand in operands {
            let next = self.eval_operand(operand, dot)?;
            if next.is_true() == stop_on {
                return Ok(next);
            }
            value = Some(next);
        }
        last.or(value).ok_or(Fault::Arguments)
    }

    fn eval_operand(&mut self, operand: &'a Operand, dot: &Value) -> Result<Value, Fault> {
        self.spend(0)?;
        let base = match &operand.base {
            Base::Dot => dot.clone(),
            Base::Variable(name) => {
                self.spend_on_name(name.as_bytes(), self.variables.len())?;
                let variable = self.variables.iter().rfind(|(existing, _)| existing == name);
                variable.ok_or(Fault::Variable)?.1.clone()
            }
            Base::Function(function) => self.call(*function, &[])?,
            Base::Value(value) => value.clone(),
            Base::Commands(commands) => self.eval_commands(commands, dot)?,
        };
        operand.fields.iter().try_fold(base, |value, name| {
            self.spend_on_name(name.as_bytes(), LOOKUP_STEPS)?;
            value.field(name).inspect_err(|_| {
                self.missing_field =
                    Some(MissingField { path: &operand.fields, parent: value.clone() });
            })
        })
    }

    /// Calls a function, and charges its arguments and its result to the work budget.
    fn call(&mut self, function: Function, values: &[Value]) -> Result<Value, Fault> {
        let input_bytes = values.iter().map(Value::estimated_size).fold(0, usize::saturating_add);
        let escaping = [Function::Html, Function::Js, Function::UrlQuery, Function::Printf];
        let cost_per_byte = if escaping.contains(&function) { ESCAPE_COST } else { 1 };
        self.spend(input_bytes.saturating_mul(cost_per_byte))?;

        // The separator is repeated, so pay for that before the result is allocated.
        if let (Function::Join, [separator, words @ ..]) = (function, values) {
            self.spend(separator.estimated_size().saturating_mul(words.len()))?;
        }

        let result = match function.lookup() {
            Some(lookup) => Value::text(self.look_up(lookup, values)?),
            None => functions::call(function, values)?,
        };
        self.spend(result.estimated_size())?;
        Ok(result)
    }

    /// Returns the contents of a secret, a config or a variable. An unset variable is empty.
    fn look_up(&mut self, lookup: TemplateLookup, values: &[Value]) -> Result<Vec<u8>, Fault> {
        let [Value::Text(name)] = values else { return Err(Fault::Arguments) };
        self.spend_on_name(name, GRANTS_MAX / LOOKUP_STEPS)?;

        let resolver = self.resolver.as_mut().ok_or(Fault::LookupNotAllowed)?;
        let contents = resolver(lookup, str::from_utf8(name).unwrap_or_default());
        match lookup {
            TemplateLookup::Value(class) => contents.ok_or(Fault::Target(class)),
            TemplateLookup::Variable => Ok(contents.unwrap_or_default()),
        }
    }
}

impl Pipe {
    fn error(&self, fault: Fault) -> TemplateError {
        TemplateError { line: self.line, fault }
    }
}
