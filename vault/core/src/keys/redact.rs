//! Extracts an error message from the output of a program that has seen a key. The program may have
//! printed the key in any encoding, and a locked manager does not even know the key, so searching
//! for it is not an option. Instead, only ordinary words are kept.

/// The maximum number of words in a message.
const WORDS_MAX: usize = 24;
/// The maximum length of a word. Every encoding of a key is more than twice as long.
const WORD_BYTES_MAX: usize = 15;
/// The only words with several capital letters that are kept.
const ACRONYMS: &[&str] = &["HTTP", "JWE", "KMS", "PCR", "TCTI", "TLS", "TPM", "TPM2", "URL"];

/// The setting that the TPM's recipe asks for.
const TPM_SETTING: &str = "SupplementaryGroups=tss";

/// Returns the last line that consists mostly of ordinary words, with `[...]` in place of the rest.
pub fn last_message(output: &[u8]) -> Option<String> {
    let lines = output.rsplit(|byte| *byte == b'\n');
    lines.filter_map(|line| str::from_utf8(line).ok()).find_map(redact)
}

fn redact(line: &str) -> Option<String> {
    let words = || line.split_whitespace().take(WORDS_MAX);
    if words().filter(|word| is_ordinary(word)).count() < words().count().div_ceil(2).max(2) {
        return None;
    }
    let redacted = words().map(|word| if is_ordinary(word) { word } else { "[...]" });
    let mut redacted: Vec<_> = redacted.collect();
    redacted.dedup();
    Some(redacted.join(" "))
}

fn is_ordinary(word: &str) -> bool {
    let bare = word.trim_matches(['.', ',', ':', ';', '!', '(', ')', '\'', '"']);
    let is_word = bare.strip_prefix(|c: char| c.is_ascii_alphabetic()).is_some_and(|rest| {
        !rest.is_empty() && rest.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'-' | b'\''))
    });
    let is_hex = bare.bytes().all(|byte| byte.is_ascii_hexdigit());
    word == TPM_SETTING
        || word.len() <= WORD_BYTES_MAX
            && (is_word && !is_hex
                || matches!(bare, "a" | "be" | "bad")
                || ACRONYMS.contains(&bare))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ordinary_words_are_kept() {
        for (output, expected) in [
            ("", None),
            ("first line\nFailed to unseal with TPM2.\n\n", Some("Failed to unseal with TPM2.")),
            ("/bin/x: 3: systemd-creds: not found", Some("[...] systemd-creds: not found")),
            ("bad key SWMKEY-1-AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8", Some("bad key [...]")),
            ("bad key abcdefghijklmnopqrstuvwxyz", Some("bad key [...]")),
            (
                "no device\nab cd ef 53 fe\nq w M K z y\n83 87 77\nBgcI CQoL\nxwdh",
                Some("no device"),
            ),
            ("no \x1b[2Jsuch device", Some("no [...] device")),
        ] {
            assert_eq!(last_message(output.as_bytes()).as_deref(), expected, "{output}");
        }
    }
}
