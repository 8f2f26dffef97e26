//! The `#!lua` line of a script or library, and the flags that it declares.

use crate::base::resp::Reply;

/// The flags that a script or function may declare.
pub(crate) const FLAGS: &[&str] = &["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// Splits a script into its `#!lua` line, if any, and the rest.
pub(crate) fn header(source: &[u8]) -> Result<(String, &[u8]), Reply> {
    let Some(rest) = source.strip_prefix(b"#!") else { return Ok((String::new(), source)) };
    let end = rest.iter().position(|byte| *byte == b'\n').unwrap_or(rest.len());
    // Keep the newline, so that line numbers stay the same.
    let (line, rest) = rest.split_at(end);
    let line = String::from_utf8_lossy(line).into_owned();
    match line.split_whitespace().next() {
        Some(engine) if engine.eq_ignore_ascii_case("lua") => Ok((line, rest)),
        engine => {
            Err(Reply::error(format!("ERR Unexpected engine in script shebang: #!{}", engine.unwrap_or_default())))
        }
    }
}

/// Iterates over the flags in a `#!lua` line.
pub(crate) fn flags(line: &str) -> impl Iterator<Item = &str> {
    let lists = line.split_whitespace().filter_map(|option| option.strip_prefix("flags="));
    lists.flat_map(|list| list.split(',')).filter(|flag| !flag.is_empty())
}

/// Checks the line of a client's script. That of a function call has further options, which only a node may add.
pub(crate) fn check(source: &[u8]) -> Result<(), Reply> {
    if source.starts_with(b"#!") && !source.contains(&b'\n') {
        return Err(Reply::error("ERR Invalid script shebang"));
    }
    let (line, _) = header(source)?;
    if let Some(option) = line.split_whitespace().skip(1).find(|option| !option.starts_with("flags=")) {
        return Err(Reply::error(format!("ERR Unknown lua shebang option: {option}")));
    }
    let unknown = flags(&line).find(|flag| !FLAGS.contains(flag));
    unknown.map_or(Ok(()), |flag| Err(Reply::error(format!("ERR Unexpected flag in script shebang: {flag}"))))
}
