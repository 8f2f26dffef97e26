//! A key as people read it. `DOT.SHOW`, the channel `__merges__`, `dotted conflicts` and the pages all show this.
//!
//! Its texts are [escaped](excerpt) already, so they are safe in a terminal and in a status reply.

pub(crate) mod excerpt;

use crdt::ConflictKind;
use replica::{Context, Dot};
use serde::{Deserialize, Serialize};

/// The most dots that a line names.
const SHOWN_DOTS: usize = 3;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Description {
    /// Such as `string with 2 siblings`.
    pub(crate) summary: String,
    pub(crate) sections: Vec<Section>,
}

/// The values of one conflict, or those that are in none.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Section {
    pub(crate) title: String,
    pub(crate) rows: Vec<Row>,
    /// What the rows leave out.
    pub(crate) note: String,
    /// The command that resolves the conflict.
    pub(crate) hint: String,
    /// Whether it only gives the times and dots of what the summary says.
    pub(crate) is_detail: bool,
}

/// One value. Any of its parts may be empty.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Row {
    /// Its number among siblings, or its field, member, index or id.
    pub(crate) label: String,
    pub(crate) value: String,
    /// Such as `shown` or `hidden`, in a conflict.
    pub(crate) role: String,
    /// Such as `via a`, or `= 10 set via c, +1 via a`.
    pub(crate) origin: String,
    /// The Unix time of its last write.
    pub(crate) at_ms: Option<u64>,
    pub(crate) dots: Vec<String>,
}

/// One node's own copy of a key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OwnCopy {
    pub(crate) description: Description,
    /// The live dots of its first cells.
    pub(crate) dots: Vec<Dot>,
    /// Whether those are all cells.
    pub(crate) has_all_dots: bool,
    /// The clock of its partition.
    pub(crate) clock: Context,
}

/// Returns the role of the value with this index in its conflict.
pub(crate) fn role_of(index: usize) -> &'static str {
    if index == 0 { "shown" } else { "hidden" }
}

/// Returns the index of the value that stands for a removal, in a document's conflict of this kind. That value is `null`.
pub(crate) fn removal_among(kind: &str, values: usize) -> Option<usize> {
    if kind == ConflictKind::RemovedElement.name() {
        Some(0)
    } else if kind == ConflictKind::RemovedMember.name() {
        values.checked_sub(1)
    } else {
        None
    }
}

/// Formats a time in its largest unit, such as `12 s` or `3 h`.
pub(crate) fn duration(ms: u64) -> String {
    let seconds = ms / 1_000;
    for (size, unit) in [(86_400, "d"), (3_600, "h"), (60, "min")] {
        if seconds >= 2 * size {
            return format!("{} {unit}", seconds / size);
        }
    }
    format!("{seconds} s")
}

/// Joins the first few dots, and counts the others.
pub(crate) fn some_dots(dots: &[String]) -> String {
    if dots.len() <= SHOWN_DOTS {
        return dots.join(" ");
    }
    format!("{} and {} more", dots[..SHOWN_DOTS].join(" "), dots.len() - SHOWN_DOTS)
}

impl Row {
    fn columns(&self, now_ms: u64) -> [String; 5] {
        let origin = match self.at_ms {
            Some(at_ms) => format!("{}, {} ago", self.origin, duration(now_ms.saturating_sub(at_ms))),
            None => self.origin.clone(),
        };
        [self.label.clone(), self.value.clone(), self.role.clone(), origin, some_dots(&self.dots)]
    }

    /// Formats it as a part of a sentence.
    pub(crate) fn phrase(&self) -> String {
        let label = if self.role.is_empty() { self.label.as_str() } else { "" };
        let mut parts = vec![label, &self.value, &self.role, &self.origin];
        parts.retain(|part| !part.is_empty());
        parts.join(" ")
    }
}

/// Formats rows as indented lines with aligned columns.
pub(crate) fn table(rows: &[Row], now_ms: u64) -> Vec<String> {
    let rows: Vec<[String; 5]> = rows.iter().map(|row| row.columns(now_ms)).collect();
    let mut widths = [0; 5];
    for row in &rows {
        for (width, text) in widths.iter_mut().zip(row) {
            *width = text.chars().count().max(*width);
        }
    }
    let mut lines = Vec::new();
    for row in &rows {
        let mut line = String::new();
        for (text, width) in row.iter().zip(widths) {
            if width > 0 {
                line += &format!("  {text:width$}");
            }
        }
        lines.push(line.trim_end().to_owned());
    }
    lines
}

impl Section {
    pub(crate) fn of_rows(rows: Vec<Row>) -> Self {
        Self { rows, ..Self::default() }
    }

    pub(crate) fn lines(&self, now_ms: u64) -> Vec<String> {
        let mut lines = vec![self.title.clone()];
        lines.extend(table(&self.rows, now_ms));
        lines.push(self.note.clone());
        if !self.hint.is_empty() {
            lines.push(format!("to keep one: {}", self.hint));
        }
        lines.retain(|line| !line.is_empty());
        lines
    }

    /// Formats it as a part of one line, without times and dots.
    pub(crate) fn phrase(&self) -> String {
        let mut parts: Vec<String> = self.rows.iter().map(Row::phrase).collect();
        parts.push(self.note.clone());
        parts.retain(|part| !part.is_empty());
        if self.title.is_empty() || parts.is_empty() {
            return self.title.clone() + &parts.join("; ");
        }
        format!("{}: {}", self.title, parts.join("; "))
    }
}

impl Description {
    pub(crate) fn of_summary(summary: impl Into<String>) -> Self {
        Self { summary: summary.into(), sections: Vec::new() }
    }

    pub(crate) fn lines(&self, now_ms: u64) -> Vec<String> {
        let mut lines = vec![self.summary.clone()];
        for section in self.sections.iter().filter(|section| !section.is_detail) {
            lines.extend(section.lines(now_ms));
        }
        lines
    }

    /// Formats the summary and the first section as one line.
    pub(crate) fn phrase(&self) -> String {
        match self.sections.first() {
            Some(section) if !section.is_detail => format!("{}: {}", self.summary, section.phrase()),
            _ => self.summary.clone(),
        }
    }
}
