//! `coffer volume ls`, `ps` and `inspect`.

use std::collections::BTreeSet;

use coffer_core::service::container_name::{ContainerName, Owner};
use coffer_core::service::volume::ROOTS_FILE;
use coffer_core::words::truncated_list;
use coffer_proto::spec::{Environment, Grant};
use coffer_proto::v1::{
    HeldCertificates, HeldVersion, HolderState, Volume, VolumeHolder, VolumeNode, VolumePlacement,
    VolumeState,
};
use serde_json::{Value, json};

use super::setup::DRIVER_HINT;
use crate::client::{CallError, Client, Labels};
use crate::commands::for_each;
use crate::exit::{self, Failure};
use crate::host::Host;
use crate::human::rfc3339_seconds;
use crate::inspect::InspectFormat;
use crate::listing::{Column, Format, Listing, Row, hidden, shown};
use crate::page::{Page, Tone};
use crate::{natural_order, out};

const COLUMNS: &[Column] = &[
    shown("Name", "NAME"),
    shown("Files", "FILES"),
    shown("Nodes", "NODES"),
    shown("State", "STATE"),
    shown("Placement", "PLACEMENT").optional(),
    hidden("Secrets", "SECRETS"),
    hidden("Configs", "CONFIGS"),
    hidden("Certificates", "CERTIFICATES"),
];

const HOLDER_COLUMNS: &[Column] = &[
    shown("Volume", "VOLUME"),
    shown("Node", "NODE"),
    shown("Name", "NAME"),
    shown("Holds", "HOLDS"),
    shown("State", "STATE"),
    hidden("Reason", "REASON"),
    shown("OnRotation", "ON ROTATION").optional(),
    hidden("Kind", "KIND"),
    hidden("Secrets", "SECRETS"),
];

/// The maximum number of holders or files that a message lists.
const ITEMS_SHOWN_MAX: usize = 20;
/// The maximum number of nodes listed in a hint.
const NODES_NAMED_MAX: usize = 5;
/// The width beyond which a list in a table is replaced by a count.
const CELL_WIDTH_MAX: usize = 24;

pub(crate) fn name_of(volume: &Volume) -> &str {
    volume.spec.as_ref().map_or("", |spec| &spec.name)
}

pub(crate) fn environment(volume: &Volume) -> Environment {
    volume.spec.as_ref().and_then(|spec| spec.environment.clone()).unwrap_or_default()
}

/// Explains how a container gets a volume. For a volume with variables, it also lists the files
/// that are not variables, and warns if others can add variables.
pub(super) fn usage(volume: &Volume) -> String {
    let name = name_of(volume);
    let Environment { folders, has_variables, fixed_names, .. } = environment(volume);
    if !has_variables {
        let mount = format!("volume-driver=coffer,src={name},dst=/run/secrets");
        return format!("To use it:\n  docker run --mount {mount} IMAGE");
    }

    let mut paragraphs = vec![compose_usage(name)];

    // The folders and objects whose writers choose the names of variables.
    let mut sources = folders;
    let mut only_files = Vec::new();
    for file in files(volume) {
        if file.has_field_variables {
            sources.push(file.source);
        } else if file.variable.is_empty() {
            only_files.push(file.path);
        }
    }

    if !only_files.is_empty() {
        let list = truncated_list(&only_files, ITEMS_SHOWN_MAX);
        paragraphs.push(format!("These are only files, not variables: {list}"));
    }
    if !sources.is_empty() && fixed_names.is_empty() {
        paragraphs.push(format!(
            "Anyone who can write to {} may be able to run code in the app.\n\
             To ignore names that are added later, run: coffer volume update --fixed-names {name}",
            sources.join(" or ")
        ));
    }
    paragraphs.join("\n\n")
}

/// Explains how a Compose service gets the variables of the volume called `name`.
fn compose_usage(name: &str) -> String {
    format!(
        "Each of its hosts needs 'coffer volume setup-docker' once.
If the folder is a Compose service's whole environment, replace its env_file: with:

    runtime: coffer
    volumes: [\"{name}:/run/secrets\"]
    labels: [coffer.on-rotation=restart]

Add this at the top level:

volumes:
  {name}: {{driver: coffer, name: {name}}}

These variables override environment: and -e, but Compose cannot use them for ${{NAME}} in
its file. If the app needs that, use 'coffer import compose' instead. For Podman, Swarm and
systemd, see 'coffer volume create --help'."
    )
}

async fn sorted_volumes(client: &Client) -> Result<Vec<Volume>, CallError> {
    let mut volumes = client.list_volumes().await?;
    volumes.sort_by(|a, b| natural_order::compare(name_of(a), name_of(b)));
    Ok(volumes)
}

pub(super) async fn list(host: &Host, quiet: bool, format: Option<&str>) -> Result<(), Failure> {
    let format = Format::parse(format, quiet)?;
    let client = Client::connect(host).await?;
    let mut volumes = sorted_volumes(&client).await?;
    for volume in volumes.iter_mut().filter(|_| !quiet) {
        // The volume may just have been removed.
        if let Ok(details) = client.inspect_volume(&volume.id).await {
            *volume = Volume { holders: Vec::new(), ..details };
        }
    }
    Listing { columns: COLUMNS, rows: volumes.iter().map(row).collect() }.print(&format)?;
    if format == Format::Table {
        print_driver_hint(&volumes);
    }
    Ok(())
}

fn row(volume: &Volume) -> Row {
    let files = files(volume);
    let sources = |kind| {
        let matching = files.iter().filter(|file| file.kind == kind);
        matching.map(|file| file.source.as_str()).collect::<Vec<_>>().join(", ")
    };
    let paths: Vec<_> = files.iter().map(|file| file.path.clone()).collect();
    let (rules, noun) = placement(volume);
    let cells = vec![
        name_of(volume).to_owned(),
        if volume.is_hidden { "(hidden)".to_owned() } else { list_or_count(&paths, "file") },
        format!("{}/{}", volume.ready_nodes, volume.total_nodes),
        volume.state().to_string(),
        list_or_count(&rules, noun),
        sources("secret"),
        sources("config"),
        sources("certificate"),
    ];
    Row { cells, labels: Labels::new(), mark: "" }
}

fn list_or_count(items: &[String], noun: &str) -> String {
    match items.join(", ") {
        list if list.len() <= CELL_WIDTH_MAX => list,
        _ if items.len() == 1 => format!("1 {noun}"),
        _ => format!("{} {noun}s", items.len()),
    }
}

fn stored_placement(volume: &Volume) -> VolumePlacement {
    volume.spec.as_ref().and_then(|spec| spec.placement.clone()).unwrap_or_default()
}

/// Returns a volume's nodes or constraints, and the noun for one of them.
fn placement(volume: &Volume) -> (Vec<String>, &'static str) {
    let placement = stored_placement(volume);
    let hostname = |id: String| {
        volume.nodes.iter().find(|node| node.id == id).map_or(id, |node| node.hostname.clone())
    };
    let noun = if placement.constraints.is_empty() { "node" } else { "constraint" };
    let rules: Vec<_> =
        placement.nodes.into_iter().map(hostname).chain(placement.constraints).collect();
    (if rules.is_empty() { vec!["all nodes".to_owned()] } else { rules }, noun)
}

/// A file in a volume, or a certificate's directory.
#[derive(Default)]
struct Entry {
    path: String,
    kind: &'static str,
    source: String,
    /// The version of a secret or config, or the profile of a certificate.
    selector: String,
    variable: String,
    /// Whether each field of the secret becomes a variable.
    has_field_variables: bool,
}

/// Lists a volume's secrets and configs, and then its certificates and trusted roots.
fn files(volume: &Volume) -> Vec<Entry> {
    let spec = volume.spec.clone().unwrap_or_default();
    let field_sources = environment(volume).field_sources;
    let grants = spec.grants.into_iter().map(|grant| {
        // Only a secret that is granted whole, and not as one variable, has its fields expanded.
        let has_field_variables = grant.field.is_empty()
            && grant.variable.is_empty()
            && field_sources.iter().any(|source| source.secret == grant.secret);
        let kind = grant.class_word();
        let Grant { name, field, target: path, version: selector, variable, .. } = grant;
        let source = if field.is_empty() { name } else { format!("{name} (field {field})") };

        Entry { path, kind, source, selector, variable, has_field_variables }
    });

    let certificates = spec.certificates.into_iter().map(|grant| Entry {
        path: format!("{}/", grant.target),
        kind: "certificate",
        source: grant.target,
        selector: grant.profile,
        ..Entry::default()
    });

    let roots = spec.has_roots.then(|| Entry {
        path: ROOTS_FILE.to_owned(),
        kind: "roots",
        source: "workload CA".to_owned(),
        selector: "current".to_owned(),
        ..Entry::default()
    });

    grants.chain(certificates).chain(roots).collect()
}

/// Lists the nodes on which Docker's volume driver is disabled. This is not an error, because
/// systemd units and Podman can use volumes without it.
pub(super) fn print_driver_hint(volumes: &[Volume]) {
    let holders = volumes.iter().flat_map(|volume| &volume.holders);
    let of_podman =
        holders.filter(|holder| ContainerName::parse(&holder.name).owner != Owner::Docker);
    let with_podman: BTreeSet<_> = of_podman.map(|holder| &holder.node_hostname).collect();

    let nodes = volumes.iter().flat_map(|volume| &volume.nodes);
    let nodes = nodes.filter(|node| node.state() == VolumeState::Ready && !node.serves_docker);
    let nodes = nodes.filter(|node| !with_podman.contains(&node.hostname));
    let names: BTreeSet<_> = nodes.map(|node| out::printable(&node.hostname)).collect();
    if !names.is_empty() {
        let text = format!(
            "Docker cannot mount volumes on {}. On those nodes, {DRIVER_HINT}. This is not needed for systemd units or Podman.",
            truncated_list(&Vec::from_iter(names), NODES_NAMED_MAX)
        );
        out::notice("", &text);
    }
}

/// Explains the first few nodes that do not have a volume's newest files.
pub(super) fn warn_about_nodes(volume: &Volume) {
    let behind = volume.nodes.iter().filter(|node| node.state() != VolumeState::Ready);
    for node in behind.take(NODES_NAMED_MAX) {
        out::notice("warning: ", &format!("volume {} on {}", name_of(volume), describe_node(node)));
    }
}

pub(super) fn describe_holder(
    VolumeHolder { name, node_hostname, reason, .. }: &VolumeHolder,
) -> String {
    format!("{name} on {node_hostname}: {reason}")
}

/// Says how many holders have a change, and which are stale.
pub(super) fn print_outcome(volume: &Volume) -> Result<(), Failure> {
    let (stale, current): (Vec<_>, Vec<_>) =
        volume.holders.iter().partition(|holder| holder.state() == HolderState::Stale);
    for holder in stale.iter().take(ITEMS_SHOWN_MAX) {
        out::notice("stale: ", &describe_holder(holder));
    }
    for warning in &volume.warnings {
        out::notice("warning: ", warning);
    }
    Ok(out::progress(format_args!(
        "Volume {}: {} of {} containers and units have the change.",
        name_of(volume),
        current.len(),
        volume.holders.len()
    ))?)
}

pub(super) fn describe_node(node @ VolumeNode { hostname, error, .. }: &VolumeNode) -> String {
    match node.state() {
        VolumeState::Failed => {
            format!("{hostname}: failed, and any files stay as they were: {error}")
        }
        VolumeState::Retained => {
            format!("{hostname}: retained for its holders, but no longer updated")
        }
        VolumeState::Down => {
            format!("{hostname}: the node is down, and is updated when it returns")
        }
        state => format!("{hostname}: {state}"),
    }
}

/// Lists the containers and systemd units that use volumes, and warns if the list may be
/// incomplete. Without `references`, it covers every volume.
pub(super) async fn list_holders(
    host: &Host,
    format: Option<&str>,
    mut references: Vec<String>,
) -> Result<(), Failure> {
    let format = Format::parse(format, false)?;
    let client = Client::connect(host).await?;
    if references.is_empty() {
        references.extend(sorted_volumes(&client).await?.into_iter().map(|volume| volume.id));
    }

    let mut volumes = Vec::new();
    for reference in &references {
        volumes.push(client.inspect_volume(reference).await?);
    }

    let rows = volumes.iter().flat_map(holder_rows).collect();
    Listing { columns: HOLDER_COLUMNS, rows }.print(&format)?;
    if format == Format::Table {
        holder_reasons(&volumes).print()?;
    }

    // The set removes warnings that several volumes share.
    for text in volumes.iter().flat_map(warnings).collect::<BTreeSet<_>>() {
        out::notice("warning: ", &text);
    }
    if format == Format::Table {
        let troubled = [VolumeState::Failed, VolumeState::Retained];
        for volume in volumes.iter().filter(|volume| troubled.contains(&volume.state())) {
            warn_about_nodes(volume);
        }
        print_driver_hint(&volumes);
    }
    Ok(())
}

/// Explains the states of the first few holders, the most serious first.
fn holder_reasons(volumes: &[Volume]) -> Page {
    let holders = volumes.iter().flat_map(|volume| &volume.holders);
    let mut explained: Vec<_> = holders.filter(|holder| !holder.reason.is_empty()).collect();
    explained.sort_by_key(|holder| match holder.state() {
        HolderState::Failing => 0,
        HolderState::Delivered => 2,
        _ => 1,
    });

    let mut page = Page::for_stdout();
    for holder in explained.iter().take(ITEMS_SHOWN_MAX) {
        page.entry(Tone::Plain, "- ", &describe_holder(holder));
    }
    page
}

fn warnings(volume: &Volume) -> Vec<String> {
    let failure = Some(&volume.restart_failure).filter(|reason| !reason.is_empty());
    let failure = failure
        .map(|reason| format!("restarts for volume {} have stopped: {reason}", name_of(volume)));
    let ahead = volume.nodes.iter().filter(|node| node.held.iter().any(|held| held.version == 0));
    let lost = ahead.take(NODES_NAMED_MAX).map(|node| {
        let copy = format!("volume {} on {}", name_of(volume), node.hostname);
        format!("{copy} has values that the cluster has lost: see 'coffer status'")
    });
    volume.blind_spots.iter().chain(&volume.warnings).cloned().chain(failure).chain(lost).collect()
}

fn version_names(held: &[HeldVersion]) -> Vec<String> {
    let describe = |held: &HeldVersion| {
        let name = if held.name.is_empty() { &held.id } else { &held.name };
        if held.version == 0 { format!("{name}@lost") } else { format!("{name}@{}", held.version) }
    };
    Vec::from_iter(held.iter().map(describe).collect::<BTreeSet<_>>())
}

fn holder_rows(volume: &Volume) -> Vec<Row> {
    let mut holders = volume.holders.clone();
    holders.sort_by(|a, b| {
        natural_order::compare(&a.node_hostname, &b.node_hostname)
            .then_with(|| natural_order::compare(&a.name, &b.name))
    });
    holders.iter().map(|holder| holder_row(volume, holder)).collect()
}

/// Builds a holder's row, with its cells in the order of `HOLDER_COLUMNS`. If the list of its
/// versions is too wide, the `HOLDS` cell has a count instead. `SECRETS` always has the full list.
fn holder_row(volume: &Volume, holder: &VolumeHolder) -> Row {
    let mut versions = version_names(&holder.held);
    // The certificates count as one version, as they do in `holder.outdated`.
    if holder.certificates() != HeldCertificates::Unspecified {
        versions.push(format!("{} certificate", holder.certificates()));
    }

    let list = versions.join(", ");
    let summary = match holder.outdated {
        _ if list.len() <= CELL_WIDTH_MAX => list.clone(),
        0 => format!("{} current", versions.len()),
        outdated => format!("{outdated} of {} outdated", versions.len()),
    };

    let cells = vec![
        name_of(volume).to_owned(),
        holder.node_hostname.clone(),
        holder.name.clone(),
        summary,
        holder.state().to_string(),
        holder.reason.clone(),
        holder.on_rotation().to_string(),
        holder.kind().to_string(),
        list,
    ];
    Row { cells, labels: Labels::new(), mark: "" }
}

pub(super) async fn inspect(
    host: &Host,
    is_pretty: bool,
    format: Option<&str>,
    references: &[String],
) -> Result<(), Failure> {
    let format = InspectFormat::parse(format)?;
    let client = Client::connect(host).await?;
    let (volumes, errors) =
        for_each::find(references, async |reference| client.inspect_volume(reference).await).await;
    out::text(if is_pretty {
        volumes.iter().map(pretty).collect::<Vec<_>>().join("\n")
    } else {
        format.render(volumes.iter().map(to_json).collect())?
    })?;
    exit::combine_errors(errors)
}

fn selector_name(entry: &Entry) -> &'static str {
    if entry.kind == "certificate" { "Profile" } else { "Version" }
}

/// Converts a volume to the JSON that `inspect` prints. `Files` is null if the volume is hidden.
fn to_json(volume: &Volume) -> Value {
    let placement = stored_placement(volume);
    let Environment { folders, has_variables, allowed, fixed_names, placeholder_tag, .. } =
        environment(volume);
    let entries: Value = files(volume).into_iter().map(file_json).collect();

    json!({
        "ID": volume.id,
        "Name": name_of(volume),
        "Version": { "Index": volume.version_index },
        "CreatedAt": rfc3339_seconds(volume.created_at),
        "UpdatedAt": rfc3339_seconds(volume.updated_at),
        "State": volume.state().word(),
        "Placement": { "Nodes": placement.nodes, "Constraints": placement.constraints },
        "Folders": folders,
        "Env": has_variables,
        "Placeholders": !placeholder_tag.is_empty(),
        "Allowed": allowed,
        "FixedNames": fixed_names,
        "Files": (!volume.is_hidden).then_some(entries),
        "Nodes": volume.nodes.iter().map(node_json).collect::<Value>(),
        "Holders": volume.holders.iter().map(holder_json).collect::<Value>(),
        "Warnings": warnings(volume),
    })
}

fn file_json(file: Entry) -> Value {
    json!({
        "Path": file.path,
        "Kind": file.kind,
        "Source": file.source,
        "Variable": file.variable,
        selector_name(&file): file.selector,
    })
}

fn node_json(node: &VolumeNode) -> Value {
    json!({
        "ID": node.id,
        "Hostname": node.hostname,
        "State": node.state().word(),
        "Error": node.error,
        "ServesDocker": node.serves_docker,
        "Holds": version_names(&node.held),
    })
}

fn holder_json(holder: &VolumeHolder) -> Value {
    json!({
        "Node": holder.node_hostname,
        "Kind": holder.kind().word(),
        "Name": holder.name,
        "OnRotation": holder.on_rotation().word(),
        "State": holder.state().word(),
        "Reason": holder.reason,
        "Holds": version_names(&holder.held),
        "Certificates": holder.certificates().word(),
    })
}

/// Formats a volume for `inspect --pretty`, leaving out the sections that are empty.
fn pretty(volume: &Volume) -> String {
    let Environment { folders, allowed, fixed_names, placeholder_tag, .. } = environment(volume);
    let (rules, _noun) = placement(volume);
    let mut lines = vec![
        format!("ID:        {}", volume.id),
        format!("Name:      {}", name_of(volume)),
        format!("State:     {}", volume.state()),
        format!("Placement: {}", rules.join(", ")),
    ];

    let remark = if fixed_names.is_empty() { "" } else { ", with fixed names" };
    let folders_title = format!("Folders{remark}:");
    // A volume with a tag shows no files: its secrets only fill in a Compose app's placeholders.
    let files_title =
        if placeholder_tag.is_empty() { "Files:" } else { "Values for placeholders:" };
    let mut holders = Vec::new();
    for holder in &volume.holders {
        holders.push(format!("{} {} on {}", holder.kind(), holder.name, holder.node_hostname));
    }

    let sections = [
        (folders_title.as_str(), folders),
        ("Allowed:", allowed),
        (files_title, files(volume).iter().map(|file| describe_file(file, remark)).collect()),
        ("Nodes:", volume.nodes.iter().map(describe_node).collect()),
        ("Holders:", holders),
        ("Warnings:", warnings(volume)),
    ];

    for (title, items) in sections.into_iter().filter(|(_, items)| !items.is_empty()) {
        lines.push(title.to_owned());
        lines.extend(items.iter().map(|item| format!("  {item}")));
    }
    lines.iter().map(|line| out::printable(line) + "\n").collect()
}

/// Says where a file comes from. `fields_remark` follows the mention of its fields, if any.
fn describe_file(file: &Entry, fields_remark: &str) -> String {
    let Entry { path, kind, source, selector, variable, .. } = file;
    let text =
        format!("{path}: {kind} {source}, {} {selector}", selector_name(file).to_lowercase());
    if file.has_field_variables {
        format!("{text}, its fields as variables{fields_remark}")
    } else if variable.is_empty() {
        text
    } else {
        format!("{text}, variable {variable}")
    }
}
