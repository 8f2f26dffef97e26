//! Converts the errors of scripts into replies.

use std::fmt;

use crate::scripts::cache::sha1_hex;
use crate::scripts::limits::MEMORY_BYTES;

/// Returns whether the interpreter failed to allocate.
pub(super) fn is_memory_error(why: &mlua::Error) -> bool {
    match why {
        mlua::Error::CallbackError { cause, .. } => is_memory_error(cause),
        other => matches!(other, mlua::Error::MemoryError(_)),
    }
}

pub(crate) fn message(why: &mlua::Error) -> String {
    match why {
        mlua::Error::RuntimeError(text) => text.lines().next().unwrap_or_default().to_owned(),
        mlua::Error::CallbackError { cause, .. } => message(cause),
        mlua::Error::ExternalError(why) => why.to_string(),
        mlua::Error::MemoryError(_) => format!("not enough memory: a script may use {MEMORY_BYTES} bytes"),
        other => other.to_string().lines().next().unwrap_or_default().to_owned(),
    }
}

/// Returns an error's message as a script that catches it sees it.
pub(super) fn caught_message(why: &mlua::Error) -> String {
    let text = message(why);
    text.strip_prefix("runtime error: ").unwrap_or(&text).to_owned()
}

/// An error that a script raised. It starts with an error code: the script's own, if it raised a table. The location
/// of a failed command follows.
#[derive(Debug)]
pub(super) struct Raised(pub(crate) String, pub(crate) Option<String>);

impl std::error::Error for Raised {}

impl fmt::Display for Raised {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Returns the error reply for a failed script. If a command failed, it starts with that command's error.
pub(crate) fn error_text(why: &mlua::Error, source: &[u8], function: Option<&str>) -> String {
    if let mlua::Error::SyntaxError { message, .. } = why {
        return format!("ERR Error compiling script (new function): {}", message.lines().next().unwrap_or_default());
    }
    let raised = if let mlua::Error::ExternalError(why) = why { why.downcast_ref::<Raised>() } else { None };
    let text = raised.map_or_else(|| format!("ERR {}", caught_message(why)), |Raised(text, _)| text.clone());
    let (kind, name) = function.map_or_else(|| ("script", sha1_hex(source)), |name| ("function", name.to_owned()));
    let location = raised.and_then(|Raised(_, place)| place.as_ref()).unwrap_or(&text);
    let line = location.split_once(&format!("user_{kind}:")).and_then(|(_, rest)| rest.split(':').next());
    let line = line.filter(|line| line.bytes().all(|byte| byte.is_ascii_digit())).unwrap_or("1");
    format!("{text} script: {name}, on @user_{kind}:{line}.")
}
