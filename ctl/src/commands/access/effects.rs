//! Text and JSON formatting of gained and lost permissions.

use coffer_shared::wording::access::{format_permission, format_sample, objects};
use serde_json::{Value, json};

use super::display;
use crate::client::{Effect, Sample};
use crate::human;

/// Formats an effect, such as `alice, bob gain read on secret/shop-* until ... (today: shop-db)`.
pub(super) fn format_effect(effect: &Effect) -> String {
    let identities = effect.identities.clone().unwrap_or_default();
    let verb = if effect.is_gain { "gain" } else { "lose" };
    let suffix = if identities.count == 1 { "s" } else { "" };

    let mut period = match effect.from {
        None => String::new(),
        // The effect is delayed, but its start is not disclosed.
        Some(0) => " once a broader binding expires".to_owned(),
        Some(from) => format!(" from {}", human::rfc3339_seconds(from)),
    };
    if effect.is_gain && effect.until != 0 {
        period = format!("{period} until {}", human::rfc3339_seconds(effect.until));
    }

    let subject = format_sample(&identities);
    format!("{subject} {verb}{suffix} {}{period}{}", format_permission(effect), objects(effect))
}

/// Converts effects to JSON.
pub(super) fn effects_to_json(effects: &[Effect]) -> Value {
    let sample_json = |sample: &Sample| json!({"First": sample.first, "Count": sample.count, "CountTruncated": sample.is_truncated});
    let effect_json = |effect: &Effect| {
        json!({
            "Gain": effect.is_gain,
            "Identities": effect.identities.as_ref().map(sample_json),
            "Verbs": effect.verbs,
            "Kind": effect.kind,
            "Names": effect.names,
            "Except": effect.except,
            "Immediate": effect.from.is_none(),
            "From": display::expiry_field(effect.from.unwrap_or(0)),
            "Until": display::expiry_field(effect.until),
            "Objects": effect.objects.as_ref().map(sample_json),
        })
    };
    effects.iter().map(effect_json).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn effect_shows_identities_permission_period_and_objects() {
        let sample = |first: &str, count, is_truncated| {
            Some(Sample { first: vec![first.to_owned()], count, is_truncated })
        };
        let loss = Effect {
            identities: sample("ann", 1, false),
            verbs: vec!["read".to_owned()],
            kind: "audit".to_owned(),
            until: 2 * human::NS_PER_SEC,
            ..Effect::default()
        };
        assert_eq!(format_effect(&loss), "ann loses read on audit");
        let gain = Effect {
            is_gain: true,
            identities: sample("ann", 3, false),
            kind: "secret".to_owned(),
            names: "a-*".to_owned(),
            except: vec!["a-x".to_owned()],
            from: Some(human::NS_PER_SEC),
            objects: sample("a-y", 1_000, true),
            ..loss
        };
        assert_eq!(
            format_effect(&gain),
            "ann and 2 more gain read on secret/a-* except a-x from 1970-01-01T00:00:01Z \
             until 1970-01-01T00:00:02Z (today: a-y and over 999 more)"
        );
    }
}
