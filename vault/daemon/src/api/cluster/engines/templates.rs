//! Renders the templates of a stock engine's task on the manager.
//!
//! The engine would evaluate them without any limits, so it only receives the results. Secrets and
//! configs become plain values specific to the task, and strings are escaped so that the engine's
//! own template pass leaves them unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coffer_agent::templates::{GrantedValue, Recipient, RenderError, Renderer, TemplateNode};
use coffer_agent::{Value, Values};
use coffer_core::id::{NodeId, TaskId};
use coffer_core::secret::Class;
use coffer_core::service::assignment::{Assignment, ValueKey};
use coffer_core::service::task::TaskState;
use coffer_manager::Manager;
use coffer_os::error_chain::chain;
use coffer_proto::swarmkit::ContainerSpec;

use crate::api::cluster::task_message::wire_id;

/// A task's rendered secrets and configs, by class and ID.
pub(in crate::api) type RenderedValues = BTreeMap<(Class, String), Value>;

/// Returns whether a value is a template, which must be rendered before it is sent to an engine.
pub(in crate::api) fn is_template(manager: &Manager, key: ValueKey) -> bool {
    manager.consensus().with_state(|state| {
        state.of_class(key.class).get(key.object).is_some_and(|object| object.is_template)
    })
}

/// Renders the templates in a task's container spec. On failure, every string that could be a
/// template is left empty.
pub(in crate::api) async fn render_templates(
    manager: &Arc<Manager>,
    id: TaskId,
    node: NodeId,
    task: &Assignment,
    container: &mut ContainerSpec,
) -> Result<RenderedValues, String> {
    let templates: Vec<_> = task.files().filter(|key| is_template(manager, *key)).collect();
    scope_references(container, &templates, id);

    // The engine needs the values only until the task is running.
    let needs_values = !templates.is_empty() && task.reached < TaskState::Running;
    if !needs_values && !template_fields(container).any(|(text, _)| text.contains("{{")) {
        return Ok(RenderedValues::new());
    }

    // Take the strings out first, so that the engine never gets an unrendered one.
    let originals: Vec<_> = template_fields(container)
        .map(|(text, is_variable)| (std::mem::take(text), is_variable))
        .collect();
    let recipient =
        recipient(manager, id, node, task).ok_or("the task's node or service no longer exists")?;
    let values =
        if needs_values { decrypt_values(manager, task.files())? } else { BTreeMap::new() };

    let task = task.clone();
    let rendering = recipient.render(move |renderer| {
        let mut literals = Vec::new();
        for (text, is_variable) in &originals {
            literals.push(render_and_escape(renderer, text, *is_variable)?);
        }
        Ok::<_, RenderError>((literals, render_values(renderer, id, &task, &values)?))
    });
    let (literals, rendered) = rendering.await.map_err(|error| chain(&error))?;

    for ((text, _), literal) in template_fields(container).zip(literals) {
        *text = literal;
    }
    Ok(rendered)
}

/// Points a container's references to templates at the task's own rendered copies.
fn scope_references(container: &mut ContainerSpec, templates: &[ValueKey], task: TaskId) {
    for key in templates {
        let references =
            if key.class.is_secret() { &mut container.secrets } else { &mut container.configs };
        for reference in references.iter_mut().filter(|reference| reference.id == wire_id(*key)) {
            reference.id = task_scoped_id(*key, task);
        }
    }
}

fn task_scoped_id(key: ValueKey, task: TaskId) -> String {
    format!("{}.{task}", wire_id(key))
}

/// Returns every string that an engine treats as a template, and whether it is a `NAME=VALUE` pair.
fn template_fields(container: &mut ContainerSpec) -> impl Iterator<Item = (&mut String, bool)> {
    let mounts = container.mounts.iter_mut().flat_map(|mount| {
        let options = mount.volume_options.iter_mut().flat_map(|volume| {
            let driver_options =
                volume.driver_config.iter_mut().flat_map(|driver| driver.options.values_mut());
            volume.labels.values_mut().chain(driver_options)
        });
        [&mut mount.source, &mut mount.target].into_iter().chain(options)
    });
    let plain = mounts.chain([&mut container.hostname]).map(|text| (text, false));
    plain.chain(container.env.iter_mut().map(|entry| (entry, true)))
}

/// Renders a string, and escapes anything in the result that would start a template action.
fn render_and_escape(
    renderer: &Renderer<'_>,
    text: &str,
    is_variable: bool,
) -> Result<String, RenderError> {
    let name_end = text.find('=').filter(|_| is_variable).map_or(0, |index| index + 1);
    let (name, template) = text.split_at(name_end);
    Ok(format!("{name}{}", renderer.render_text(template)?.replace("{{", r#"{{"{{"}}"#)))
}

fn recipient(manager: &Manager, id: TaskId, node: NodeId, task: &Assignment) -> Option<Recipient> {
    manager.consensus().with_state(|state| {
        let node = state.node(node)?;
        Some(Recipient {
            task: id,
            spec: task.spec.clone()?,
            facts: task.facts.clone(),
            node: TemplateNode { node_id: node.id.to_string(), hostname: node.hostname.clone() },
            platform: Some((node.machine.os.clone(), node.machine.architecture.clone())),
        })
    })
}

fn decrypt_values(
    manager: &Arc<Manager>,
    keys: impl Iterator<Item = ValueKey>,
) -> Result<BTreeMap<ValueKey, Value>, String> {
    let sealed = Values::Sealed(Arc::clone(manager));
    let mut values = BTreeMap::new();
    let mut reader = sealed.reader();
    for key in keys.collect::<BTreeSet<_>>() {
        values.extend(reader.get(key).map_err(|error| chain(&error))?.map(|value| (key, value)));
    }
    Ok(values)
}

fn render_values(
    renderer: &Renderer<'_>,
    id: TaskId,
    task: &Assignment,
    values: &BTreeMap<ValueKey, Value>,
) -> Result<RenderedValues, RenderError> {
    let grants = renderer.spec().grants.iter().zip(&task.versions).enumerate();
    let granted_values = grants.filter_map(|(position, (grant, version))| {
        let key = grant.key((*version)?);
        let value = values.get(&key).filter(|_| grant.is_file())?;
        Some(GrantedValue { position, grant, version: key.version, value })
    });
    let granted_values: Vec<_> = granted_values.collect();

    let mut rendered = RenderedValues::new();
    for (key, template) in values.iter().filter(|(_, value)| value.is_template) {
        let value = renderer.render_value(key.class, template, &granted_values)?.value;
        rendered.insert((key.class, task_scoped_id(*key, id)), value);
    }
    Ok(rendered)
}
