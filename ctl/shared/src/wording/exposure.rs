//! Describes the items of an exposure report.

use coffer_core::time::Timestamp;
use coffer_proto::v1::{ExposureItem, ExposureSignature, ItemKind, ItemState};

/// Formats sorted version numbers, as in `v1-v3, v7`.
pub fn versions(numbers: &[u32]) -> String {
    let runs = numbers.chunk_by(|previous, next| previous.checked_add(1) == Some(*next));
    let runs = runs.filter_map(|run| match run {
        [first, .., last] => Some(format!("v{first}-v{last}")),
        _ => Some(format!("v{}", run.first()?)),
    });
    runs.collect::<Vec<_>>().join(", ")
}

pub fn holders(item: &ExposureItem) -> String {
    let named = item.holders.join(", ");
    match item.holder_count.saturating_sub(item.holders.len().try_into().unwrap_or(0)) {
        0 => named,
        others => format!("{named} and {others} more"),
    }
}

/// Says who closed an item and why, or nothing if it is open.
pub fn closure(item: &ExposureItem) -> String {
    let Some(ExposureSignature { by, at, note }) = &item.closed else { return String::new() };
    let action = match item.state() {
        ItemState::Removed if item.kind() == ItemKind::Access => "it was cut off again".to_owned(),
        ItemState::Removed => "it was gone".to_owned(),
        ItemState::Disabled => "Coffer disabled it".to_owned(),
        ItemState::Confirmed if !item.versions.is_empty() => {
            format!("{by} confirmed its revocation")
        }
        state => format!("{by} {state} it"),
    };
    let time = Timestamp::from_nanos((*at).try_into().unwrap_or(0)).to_second();
    format!("{action} at {time}{}{note}", if note.is_empty() { "" } else { ": " })
}
