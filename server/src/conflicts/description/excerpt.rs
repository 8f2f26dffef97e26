//! Shortens and escapes users' bytes, so that a terminal shows them as they are and interprets nothing.

/// Returns about the first `max_chars` characters. Control characters and invalid bytes are escaped, and so are quotes and
/// backslashes unless they are in `verbatim`. Also returns whether that is all of the text.
fn escape_start(text: &[u8], max_chars: usize, verbatim: &[char]) -> (String, bool) {
    let is_continuation = |at: usize| text.get(at).is_some_and(|byte| byte & 0xc0 == 0x80);
    let mut end = text.len().min(4 * max_chars);
    loop {
        // A cut inside a character would show as invalid bytes.
        let boundary = (end.saturating_sub(3)..=end).rfind(|at| !is_continuation(*at)).unwrap_or(end);
        let escaped = escape(&text[..boundary], verbatim);
        let chars = escaped.chars().count();
        if chars <= max_chars {
            return (escaped, boundary == text.len());
        }
        end = end * max_chars / chars;
    }
}

fn escape(text: &[u8], verbatim: &[char]) -> String {
    let is_special = |character: char| character.is_ascii_control() || verbatim.contains(&character);
    let mut escaped = String::new();
    for chunk in text.utf8_chunks() {
        for piece in chunk.valid().split_inclusive(is_special) {
            let before = piece.strip_suffix(is_special).unwrap_or(piece);
            escaped.extend(before.escape_debug());
            let last = &piece[before.len()..];
            if last.starts_with(verbatim) {
                escaped += last;
            } else {
                // redis-cli reads `\x1b` back, and not `\u{1b}`.
                escaped += &last.as_bytes().escape_ascii().to_string();
            }
        }
        escaped += &chunk.invalid().escape_ascii().to_string();
    }
    escaped
}

fn rest_of(text: &[u8], is_whole: bool) -> String {
    if is_whole { String::new() } else { format!(".. ({} bytes)", text.len()) }
}

/// Formats the start of a text in quotes, followed by its size if there is more.
pub(crate) fn quoted(text: &[u8], max_chars: usize) -> String {
    let (start, is_whole) = escape_start(text, max_chars, &['\'']);
    format!("\"{start}\"{}", rest_of(text, is_whole))
}

/// Formats the start of a text that needs no quotes, such as a number, a path or JSON.
pub(crate) fn unquoted(text: &[u8], max_chars: usize) -> String {
    let (start, is_whole) = escape_start(text, max_chars, &['\'', '"', '\\']);
    start + &rest_of(text, is_whole)
}

/// Formats a value so that it shows where it differs from the most similar of some others. `format` is [`quoted`] or [`unquoted`].
pub(crate) fn differing<'v>(
    text: &[u8],
    others: impl Iterator<Item = &'v [u8]>,
    max_chars: usize,
    format: fn(&[u8], usize) -> String,
) -> String {
    let common = |other: &[u8]| text.iter().zip(other).take_while(|(own, theirs)| own == theirs).count();
    let same_bytes = others.filter(|other| *other != text).map(common).max().unwrap_or(0);
    // Escapes take room, so little of what is equal may stand before the difference.
    let lead = max_chars / 4;
    if same_bytes <= 2 * lead || escape_start(text, max_chars, &[]).1 {
        return format(text, max_chars);
    }
    let start = (same_bytes - lead..same_bytes).find(|at| text[*at] & 0xc0 != 0x80).unwrap_or(same_bytes);
    format!("from byte {start}: {}", format(&text[start..], max_chars))
}

/// Returns whether a text can be told from what surrounds it without quotes.
fn is_word(text: &[u8]) -> bool {
    !text.is_empty() && text.iter().all(|byte| byte.is_ascii_alphanumeric() || b":_-./{}@".contains(byte))
}

/// Formats a key or a field, in quotes only if it needs them.
pub(crate) fn name(text: &[u8], max_chars: usize) -> String {
    if is_word(text) { unquoted(text, max_chars) } else { quoted(text, max_chars) }
}

/// Returns the pattern under which a summary counts a key: up to its first separator, or else up to its first digit.
pub(crate) fn pattern_of(key: &[u8]) -> Vec<u8> {
    let separator = key.iter().position(|byte| b":/".contains(byte)).map(|at| at + 1);
    match separator.or_else(|| key.iter().position(u8::is_ascii_digit)) {
        Some(end) => [&key[..end], b"*"].concat(),
        None => key.to_vec(),
    }
}

/// Formats a text so that redis-cli reads it back as one argument. Returns `None` if that is longer than `max_chars`.
pub(crate) fn argument(text: &[u8], max_chars: usize) -> Option<String> {
    if text.len() > max_chars {
        return None;
    }
    let escaped = text.escape_ascii().to_string();
    let argument = if is_word(text) { escaped } else { format!("\"{escaped}\"") };
    (argument.len() <= max_chars).then_some(argument)
}

#[cfg(test)]
mod tests {
    use super::{argument, name, quoted, unquoted};

    #[test]
    fn excerpts_of_any_bytes_are_short_and_have_no_control_characters() {
        let pieces: [&[u8]; 10] = [
            b"a",
            b"\r\n",
            b"\x1b[2J",
            b"\xff",
            b"\x80",
            b"\"",
            b"\\",
            "é".as_bytes(),
            "\u{202e}".as_bytes(),
            b"\xc2\x9b",
        ];
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..2_000 {
            let text: Vec<u8> = (0..rng.usize(..60)).flat_map(|_| pieces[rng.usize(..pieces.len())]).copied().collect();
            for shown in
                [quoted(&text, 20), unquoted(&text, 20), name(&text, 20), argument(&text, 20).unwrap_or_default()]
            {
                assert!(shown.chars().count() <= 20 + "\"\".. (240 bytes)".len(), "{shown}");
                assert!(!shown.contains(|it: char| it.is_control() || it == '\u{202e}'), "{shown:?}");
            }
        }
    }

    #[test]
    fn excerpt_keeps_readable_text_and_cuts_between_characters() {
        assert_eq!(quoted("it's \"Zoë\"".as_bytes(), 20), r#""it's \"Zoë\"""#);
        assert_eq!(quoted("ééééé".as_bytes(), 3), "\"ééé\".. (10 bytes)");
        assert_eq!(unquoted(br#"{"a":"b\n"}"#, 20), r#"{"a":"b\n"}"#);
        assert_eq!(argument(b"a b\xff", 20).unwrap(), r#""a b\xff""#);
    }
}
