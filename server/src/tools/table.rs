//! Text tables with aligned columns.

use std::io::Write as _;

use tabwriter::TabWriter;

use crate::base::cold;

/// A table with `N` columns; the first row is its heading.
pub(super) struct Table<const N: usize>(Vec<[String; N]>);

impl<const N: usize> Table<N> {
    pub(super) fn new(heading: [&str; N]) -> Self {
        Self(vec![heading.map(str::to_owned)])
    }

    pub(super) fn row(&mut self, cells: [String; N]) {
        self.0.push(cells);
    }

    /// Sorts the rows by a column.
    pub(super) fn sort_by_column(&mut self, column: usize) {
        cold::sort_by(&mut self.0[1..], &|a, b| a[column].cmp(&b[column]));
    }

    pub(super) fn rows(&self) -> usize {
        self.0.len() - 1
    }

    /// Formats the table as tab-separated values.
    pub(super) fn tab_separated(&self) -> String {
        self.0.iter().map(|row| row.join("\t") + "\n").collect()
    }
}

impl<const N: usize> std::fmt::Display for Table<N> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut aligned = TabWriter::new(Vec::new());
        aligned.write_all(self.tab_separated().as_bytes()).map_err(|_| std::fmt::Error)?;
        let aligned = aligned.into_inner().map_err(|_| std::fmt::Error)?;
        String::from_utf8_lossy(&aligned).lines().try_for_each(|line| writeln!(f, "{}", line.trim_end()))
    }
}

/// Prints to standard output, ignoring errors such as a closed pipe.
pub(super) fn print(text: impl std::fmt::Display) {
    let _ = write!(std::io::stdout(), "{text}");
}
