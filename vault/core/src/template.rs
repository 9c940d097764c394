//! Go's templates, as Swarm fills them in for each task: in secrets and configs that were made with a template
//! driver, in environments, and in host names.
//!
//! The template of a secret is a secret: no message quotes anything of it.

mod functions;
mod parse;
mod run;
mod scan;
mod value;

use std::cell::Cell;
use std::collections::BTreeMap;

use crate::id::TaskId;
use crate::limits::{TEMPLATE_DEPTH_MAX, TEMPLATE_QUICK_WORK_MAX, TEMPLATE_WORK_MAX};
use crate::secret::Class;
use crate::service::task::Facts;
use parse::Node;
use run::Run;
use value::Value;

/// The only driver there is.
pub const DRIVER: &str = "golang";

/// Parsing a byte costs this many times as much as copying it.
const PARSE_COST: usize = 4;

/// A driver of templates that is none. Swarm takes any, and no task starts then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("there is one template driver: {DRIVER}")]
pub struct DriverError;

/// Whether a value is a template, by the name of its driver; none is named for other values.
pub fn is_wanted(driver: &str) -> Result<bool, DriverError> {
    if driver.is_empty() || driver == DRIVER { Ok(!driver.is_empty()) } else { Err(DriverError) }
}

/// What is wrong with a template, and in which of its lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} of a template: {fault}")]
pub struct TemplateError {
    pub line: u32,
    pub fault: Fault,
}

/// What is wrong with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    #[error("'{{{{' is not closed by '}}}}'")]
    Unclosed,
    #[error("a text or a comment does not end")]
    Endless,
    #[error("something between '{{{{' and '}}}}' is no part of an expression")]
    Character,
    #[error("numbers are whole and have 64 bits at most")]
    Number,
    #[error("what stands between '{{{{' and '}}}}' is no expression")]
    Expression,
    #[error("'end' or 'else' belongs to nothing")]
    End,
    #[error("'end' is missing")]
    NoEnd,
    #[error("'break' and 'continue' are for 'range'")]
    Loop,
    #[error("there is no such function")]
    Function,
    #[error("there is no such variable")]
    Variable,
    #[error("no template was defined by that name")]
    Named,
    #[error(
        "there is no such field: use .Service.ID .Service.Name .Service.Labels .Node.ID .Node.Hostname .Node.Platform.OS .Node.Platform.Architecture .Task.ID .Task.Name .Task.Slot"
    )]
    Field,
    #[error(
        "the service has no such label; {{{{index .Service.Labels \"NAME\"}}}} gives nothing then"
    )]
    Label,
    #[error("only functions take arguments, and each a certain number of them")]
    Arguments,
    #[error("something cannot be done with a value of this kind")]
    Kind,
    #[error("an index is out of range")]
    Range,
    #[error("'printf' knows %s %v %d %x %X %q %t %c and %%, and wants a value for each")]
    Format,
    #[error("no {0} of the task has this target")]
    Target(Class),
    #[error("'secret', 'config' and 'env' are for secrets and configs alone")]
    Elsewhere,
    #[error("it has more than 65,536 words and signs between '{{{{' and '}}}}'")]
    Tokens,
    #[error("it is nested deeper than {TEMPLATE_DEPTH_MAX} times")]
    Deep,
    #[error("to fill in all templates of the task takes more than {} MiB of work", TEMPLATE_WORK_MAX >> 20)]
    Work,
}

/// What a template may ask for beside its task's facts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asked {
    /// The content of a file of the task, by its target.
    Value(Class),
    /// A variable of the task's environment.
    Variable,
}

/// Who answers that. Nothing is said of what is not there.
pub type Answers<'a> = dyn FnMut(Asked, &str) -> Option<Vec<u8>> + 'a;

/// What it has cost so far to fill in templates of one task.
pub struct Effort {
    spent: Cell<usize>,
    limit: usize,
}

impl Default for Effort {
    fn default() -> Self {
        Self { spent: Cell::new(0), limit: TEMPLATE_WORK_MAX }
    }
}

impl Effort {
    /// Returns an allowance that is small enough to spend on a thread that others share.
    pub fn quick() -> Self {
        Self { limit: TEMPLATE_QUICK_WORK_MAX, ..Self::default() }
    }

    /// Returns whether a template has failed for lack of allowance.
    pub fn is_exhausted(&self) -> bool {
        self.spent.get() > self.limit
    }

    fn spend(&self, bytes: usize) -> Result<(), Fault> {
        self.spent.set(self.spent.get().saturating_add(bytes));
        if self.is_exhausted() { Err(Fault::Work) } else { Ok(()) }
    }
}

/// What a template may say of its task and node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject<'a> {
    pub task: TaskId,
    pub facts: &'a Facts,
    pub node_id: &'a str,
    pub hostname: &'a str,
    pub os: &'a str,
    pub architecture: &'a str,
}

/// A template that reads.
pub struct Template {
    nodes: Vec<Node>,
    named: BTreeMap<Vec<u8>, Vec<Node>>,
}

impl Template {
    /// Reads a template.
    pub fn parse(text: &[u8]) -> Result<Self, TemplateError> {
        let (nodes, named) = parse::parse(scan::scan(text)?)?;
        Ok(Self { nodes, named })
    }

    /// Reads a template, and counts that as work.
    pub fn parse_within(text: &[u8], work: &Effort) -> Result<Self, TemplateError> {
        let spent = work.spend(text.len().saturating_mul(PARSE_COST));
        spent.map_err(|fault| TemplateError { line: 1, fault })?;
        Self::parse(text)
    }

    /// Fills it in. Without `answers` it has the subject alone.
    pub fn fill(
        &self,
        subject: &Subject<'_>,
        answers: Option<&mut Answers<'_>>,
        work: &Effort,
    ) -> Result<Vec<u8>, TemplateError> {
        // The subject has a copy of the labels.
        let labels = usize::try_from(subject.facts.labels.memory_bytes()).unwrap_or(usize::MAX);
        work.spend(labels).map_err(|fault| TemplateError { line: 1, fault })?;
        Run::of(&self.named, answers, work).fill(&self.nodes, subject.value())
    }
}

/// Fills in a text that is no secret and asks for nothing: a variable, a name.
pub fn fill_text(
    text: &str,
    subject: &Subject<'_>,
    work: &Effort,
) -> Result<String, TemplateError> {
    if !text.contains("{{") {
        return Ok(text.to_owned());
    }
    let filled = Template::parse_within(text.as_bytes(), work)?.fill(subject, None, work)?;
    Ok(String::from_utf8_lossy(&filled).into_owned())
}

impl Subject<'_> {
    fn value(&self) -> Value {
        let Self { task, facts, node_id, hostname, os, architecture } = *self;
        let is_global = facts.slot == 0;
        let slot = if is_global { node_id.to_owned() } else { facts.slot.to_string() };
        let name = format!("{}.{slot}.{task}", facts.service_name);
        let labels = facts.labels.as_map().iter();
        let labels = labels.map(|(key, value)| (key.clone(), Value::text(value.as_str())));
        let platform =
            [("Architecture", Value::text(architecture)), ("OS", Value::text(os))].to_vec();
        let service = [
            ("ID", Value::text(facts.service.to_string())),
            ("Name", Value::text(facts.service_name.as_str())),
            ("Labels", Value::Map(labels.collect::<BTreeMap<_, _>>().into())),
        ];
        let node = [
            ("ID", Value::text(node_id)),
            ("Hostname", Value::text(hostname)),
            ("Platform", Value::Record(platform.into())),
        ];
        let task = [
            ("ID", Value::text(task.to_string())),
            ("Name", Value::text(name)),
            ("Slot", Value::text(slot)),
        ];
        let parts = [("Service", service), ("Node", node), ("Task", task)];
        let parts = parts.map(|(name, fields)| (name, Value::Record(fields.to_vec().into())));
        Value::Record(parts.to_vec().into())
    }
}

#[cfg(test)]
mod tests;
