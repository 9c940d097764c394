//! Go templates, rendered per task as in Swarm. They can appear in secrets and configs created with
//! a template driver, in environment variables and in hostnames. The CLI's `--format` uses them
//! too.
//!
//! A secret's template is itself secret, so error messages never quote it.

mod format;
mod functions;
mod parse;
mod run;
mod scan;
mod value;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::id::TaskId;
use crate::limits::{TEMPLATE_DEPTH_MAX, TEMPLATE_QUICK_WORK_MAX, TEMPLATE_WORK_MAX};
use crate::number::saturate;
use crate::secret::Class;
use crate::service::task::TaskMetadata;
pub use format::{FormatError, FormatTemplate};
use parse::Node;
use run::Evaluator;
use value::Value;

/// The only supported template driver.
pub const DRIVER: &str = "golang";

/// The cost of parsing one byte, relative to the cost of copying it.
const PARSE_COST: usize = 4;

/// An error for an unknown template driver. Swarm accepts any name, and the tasks then fail to
/// start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown template driver: only {DRIVER} is supported")]
pub struct DriverError;

/// Returns whether a driver name marks a value as a template. An empty name means a plain value.
pub fn is_template_driver(driver: &str) -> Result<bool, DriverError> {
    if driver.is_empty() || driver == DRIVER { Ok(!driver.is_empty()) } else { Err(DriverError) }
}

/// A template error and its line number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} of a template: {fault}")]
pub struct TemplateError {
    pub line: u32,
    pub fault: Fault,
}

/// The kind of a template error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    #[error("'{{{{' is not closed by '}}}}'")]
    Unclosed,
    #[error("unterminated string or comment")]
    Unterminated,
    #[error("unexpected character between '{{{{' and '}}}}'")]
    Character,
    #[error("invalid number: only 64-bit integers are supported")]
    Number,
    #[error("invalid expression between '{{{{' and '}}}}'")]
    Expression,
    #[error("unexpected 'end' or 'else'")]
    End,
    #[error("'end' is missing")]
    NoEnd,
    #[error("'break' and 'continue' are only allowed inside 'range'")]
    Loop,
    #[error("there is no such function")]
    Function,
    #[error("there is no such variable")]
    Variable,
    #[error("no template with that name is defined")]
    Named,
    #[error(
        "there is no such field: use .Service.ID .Service.Name .Service.Labels .Node.ID .Node.Hostname .Node.Platform.OS .Node.Platform.Architecture .Task.ID .Task.Name .Task.Slot"
    )]
    Field,
    #[error(
        "the service has no such label; use {{{{index .Service.Labels \"NAME\"}}}} to get an empty string instead"
    )]
    Label,
    #[error("wrong number of arguments, or arguments given to a non-function")]
    Arguments,
    #[error("a value has the wrong type for this operation")]
    Kind,
    #[error("an index is out of range")]
    Range,
    #[error(
        "invalid 'printf' format: %s %v %d %x %X %q %t %c and %% are supported, and each verb needs one matching value"
    )]
    Format,
    #[error("no granted {0} has this target")]
    Target(Class),
    #[error("'secret', 'config' and 'env' can only be used in secrets and configs")]
    LookupNotAllowed,
    #[error("more than 65,536 tokens between '{{{{' and '}}}}'")]
    Tokens,
    #[error("nested more than {TEMPLATE_DEPTH_MAX} levels deep")]
    Deep,
    #[error("rendering the task's templates exceeds the limit of {} MiB of work", TEMPLATE_WORK_MAX >> 20)]
    Work,
}

/// The kind of external data that a template can look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TemplateLookup {
    /// The contents of one of the task's files, looked up by target.
    Value(Class),
    /// One of the task's environment variables.
    Variable,
}

/// A callback that resolves lookups. It returns `None` if the item does not exist.
pub type TemplateResolver<'a> = dyn FnMut(TemplateLookup, &str) -> Option<Vec<u8>> + 'a;

/// The work budget for rendering one task's templates.
pub struct WorkBudget {
    spent: Cell<usize>,
    limit: usize,
}

impl Default for WorkBudget {
    fn default() -> Self {
        Self { spent: Cell::new(0), limit: TEMPLATE_WORK_MAX }
    }
}

impl WorkBudget {
    /// Returns a budget that is small enough to spend on a shared thread.
    pub fn quick() -> Self {
        Self { limit: TEMPLATE_QUICK_WORK_MAX, ..Self::default() }
    }

    /// Returns whether a template has failed by exceeding the budget.
    pub fn is_exhausted(&self) -> bool {
        self.spent.get() > self.limit
    }

    fn spend(&self, bytes: usize) -> Result<(), Fault> {
        self.spent.set(self.spent.get().saturating_add(bytes));
        if self.is_exhausted() { Err(Fault::Work) } else { Ok(()) }
    }
}

/// The task and node data that is available to a template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TemplateData<'a> {
    pub task: TaskId,
    pub facts: &'a TaskMetadata,
    pub node_id: &'a str,
    pub hostname: &'a str,
    pub os: &'a str,
    pub architecture: &'a str,
}

/// A parsed template.
pub struct Template {
    nodes: Vec<Node>,
    named: BTreeMap<Vec<u8>, Vec<Node>>,
}

impl Template {
    /// Parses a template without charging a work budget.
    pub fn parse(text: &[u8]) -> Result<Self, TemplateError> {
        let (nodes, named) = parse::parse(scan::scan(text)?)?;
        Ok(Self { nodes, named })
    }

    /// Parses a template and charges the cost to `work`.
    pub fn parse_within(text: &[u8], work: &WorkBudget) -> Result<Self, TemplateError> {
        let spent = work.spend(text.len().saturating_mul(PARSE_COST));
        spent.map_err(|fault| TemplateError { line: 1, fault })?;
        Self::parse(text)
    }

    /// Renders the template. If `resolver` is `None`, the template can use the task's and node's
    /// fields, but not `secret`, `config` or `env`.
    pub fn render(
        &self,
        data: &TemplateData<'_>,
        resolver: Option<&mut TemplateResolver<'_>>,
        work: &WorkBudget,
    ) -> Result<Vec<u8>, TemplateError> {
        // Charge for the service's labels, because they are copied into the template's input.
        let labels = saturate::<usize>(data.facts.labels.memory_bytes());
        work.spend(labels).map_err(|fault| TemplateError { line: 1, fault })?;
        Evaluator::new(&self.named, resolver, work).render(&self.nodes, data.value())
    }
}

/// Renders a non-secret string, such as a variable or hostname, with lookups disabled.
pub fn render_text(
    text: &str,
    data: &TemplateData<'_>,
    work: &WorkBudget,
) -> Result<String, TemplateError> {
    if !text.contains("{{") {
        return Ok(text.to_owned());
    }
    let rendered = Template::parse_within(text.as_bytes(), work)?.render(data, None, work)?;
    Ok(String::from_utf8_lossy(&rendered).into_owned())
}

impl TemplateData<'_> {
    /// Builds the value of `.`, with the same fields as in Swarm.
    fn value(&self) -> Value {
        let Self { task: task_id, facts, node_id, hostname, os, architecture } = *self;

        // A global service's tasks have no slot, so the node's ID takes its place.
        let is_global = facts.slot == 0;
        let slot = if is_global { node_id.to_owned() } else { facts.slot.to_string() };

        let labels = facts.labels.as_map().iter();
        let labels = labels.map(|(key, value)| (key.clone(), Value::text(value))).collect();
        let service = Value::record([
            ("ID", Value::text(facts.service.as_str())),
            ("Name", Value::text(facts.service_name.as_str())),
            ("Labels", Value::Map(Arc::new(labels))),
        ]);

        let platform = [("Architecture", Value::text(architecture)), ("OS", Value::text(os))];
        let node = Value::record([
            ("ID", Value::text(node_id)),
            ("Hostname", Value::text(hostname)),
            ("Platform", Value::record(platform)),
        ]);

        let task = Value::record([
            ("ID", Value::text(task_id.as_str())),
            ("Name", Value::text(format!("{}.{slot}.{task_id}", facts.service_name))),
            ("Slot", Value::text(slot)),
        ]);

        Value::record([("Service", service), ("Node", node), ("Task", task)])
    }
}

#[cfg(test)]
mod tests;
