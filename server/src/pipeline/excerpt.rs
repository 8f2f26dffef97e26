//! As much of a command as the slow log shows. Each command in flight keeps one, so it is cheap to make.
//!
//! ```text
//! arguments:4 (length:4 bytes:min(length, 128)){min(arguments, 32)}      little-endian
//! ```

use replica::ByteString;
use smallvec::SmallVec;

use crate::base::telemetry::slow_log::{MAX_ARGUMENT_BYTES, MAX_ARGUMENTS};
use crate::pipeline::arguments::Arguments;
use crate::pipeline::redaction::{REDACTED, redacted};

pub(crate) type Excerpt = SmallVec<[u8; 48]>;

#[inline(never)]
pub(crate) fn excerpt(arguments: &Arguments<'_>) -> Excerpt {
    let kept = || arguments.skip(0).take(MAX_ARGUMENTS);
    let bytes: usize = kept().map(|argument| 4 + argument.len().min(MAX_ARGUMENT_BYTES)).sum();
    let mut excerpt = Excerpt::with_capacity(4 + bytes);
    excerpt.extend_from_slice(&(arguments.len() as u32).to_le_bytes());
    for argument in kept() {
        excerpt.extend_from_slice(&(argument.len() as u32).to_le_bytes());
        excerpt.extend_from_slice(&argument[..argument.len().min(MAX_ARGUMENT_BYTES)]);
    }
    excerpt
}

/// Returns the arguments without passwords, and says what was left out as Redis does.
pub(crate) fn shown_words(excerpt: &[u8]) -> Vec<Vec<u8>> {
    let Some((count, mut rest)) = excerpt.split_first_chunk() else { return Vec::new() };
    let count = u32::from_le_bytes(*count) as usize;
    let mut starts = Vec::new();
    let mut lengths = Vec::new();
    while let Some((length, after)) = rest.split_first_chunk() {
        let length = u32::from_le_bytes(*length) as usize;
        let Some((start, after)) = after.split_at_checked(length.min(MAX_ARGUMENT_BYTES)) else { break };
        starts.push(ByteString::from(start));
        lengths.push(length);
        rest = after;
    }

    let mut words = Vec::new();
    for (start, length) in redacted(&Arguments::kept(&starts)).into_iter().zip(lengths) {
        let mut word = start.to_vec();
        if length > MAX_ARGUMENT_BYTES && start != REDACTED {
            word.extend(format!("... ({} more bytes)", length - MAX_ARGUMENT_BYTES).bytes());
        }
        words.push(word);
    }
    if count > MAX_ARGUMENTS {
        words.truncate(MAX_ARGUMENTS - 1);
        words.push(format!("... ({} more arguments)", count - words.len()).into_bytes());
    }
    words
}
