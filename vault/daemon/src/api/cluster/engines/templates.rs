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
use coffer_proto::swarmkit::{ContainerSpec, ValueReference};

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
    for key in &templates {
        let references =
            if key.class.is_secret() { &mut container.secrets } else { &mut container.configs };
        let is_match = |reference: &&mut ValueReference| reference.id == wire_id(*key);
        references
            .iter_mut()
            .filter(is_match)
            .for_each(|reference| reference.id = task_scoped_id(*key, id));
    }
    let originals: Vec<String> = template_fields(container).map(|(text, _)| text.clone()).collect();
    let is_variable: Vec<bool> =
        template_fields(container).map(|(_, is_variable)| is_variable).collect();
    let needs_values = !templates.is_empty() && task.reached < TaskState::Running;
    if !needs_values && !originals.iter().any(|text| text.contains("{{")) {
        return Ok(RenderedValues::new());
    }
    template_fields(container).for_each(|(text, _)| text.clear());
    let recipient =
        recipient(manager, id, node, task).ok_or("the task's node or service no longer exists")?;
    let values = decrypt_values(manager, task.files().filter(|_| needs_values))?;
    let task = task.clone();
    let rendered = recipient.render(move |renderer| {
        let texts = originals
            .iter()
            .zip(&is_variable)
            .map(|(text, is_variable)| render_and_escape(renderer, text, *is_variable));
        Ok::<_, RenderError>((
            texts.collect::<Result<Vec<_>, _>>()?,
            render_values(renderer, id, &task, &values)?,
        ))
    });
    let (literals, rendered) = rendered.await.map_err(|error| chain(&error))?;
    template_fields(container).zip(literals).for_each(|((text, _), literal)| *text = literal);
    Ok(rendered)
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
    let templates = values.iter().filter(|(_, value)| value.is_template);
    let render = |(key, value): (&ValueKey, _)| {
        Ok((
            (key.class, task_scoped_id(*key, id)),
            renderer.render_value(key.class, value, &granted_values)?.value,
        ))
    };
    templates.map(render).collect()
}
