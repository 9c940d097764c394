//! The audit detail of an event that concerns a certificate or an ACME key.

use std::fmt;

const SEPARATOR: &str = " for ";

/// What happened, and to which names. The names come last, because a long detail is truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EventDetail<'a> {
    pub(crate) event: &'a str,
    pub(crate) names: Option<&'a str>,
}

impl<'a> EventDetail<'a> {
    pub(crate) fn parse(text: &'a str) -> Self {
        match text.rsplit_once(SEPARATOR) {
            Some((event, names)) => Self { event, names: Some(names) },
            None => Self { event: text, names: None },
        }
    }
}

impl fmt::Display for EventDetail<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.event)?;
        self.names.map_or(Ok(()), |names| write!(f, "{SEPARATOR}{names}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_survive_parsing_and_formatting() {
        for (text, event, names) in [
            ("created for a, b", "created", Some("a, b")),
            ("with profile for for a", "with profile for", Some("a")),
            ("revoked for ", "revoked", Some("")),
            ("registered", "registered", None),
        ] {
            let detail = EventDetail::parse(text);
            assert_eq!(detail, EventDetail { event, names }, "{text}");
            assert_eq!(detail.to_string(), text);
        }
    }
}
