//! Space-time diagrams of failures: as a table, as SVG, and as a page that steps through them.

use std::fmt::Write as _;

/// Returns the name of a replica: `a`, `b`, `c` and so on.
pub(crate) fn name(replica: usize) -> char {
    char::from(b'a' + replica as u8)
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// One step of a diagram.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Row {
    /// The description of the step.
    pub step: String,
    /// The replica that took it.
    pub at: Option<usize>,
    /// The replica from which it received something.
    pub from: Option<usize>,
    /// The value of each replica after it.
    pub values: Vec<String>,
}

impl Row {
    /// Creates a row.
    #[must_use]
    pub fn new(step: String, at: Option<usize>, from: Option<usize>, values: Vec<String>) -> Self {
        Self { step, at, from, values }
    }
}

/// The steps of a failure. The last one shows it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Diagram {
    /// The sentence that says what went wrong.
    pub headline: String,
    /// The steps.
    pub rows: Vec<Row>,
}

impl Diagram {
    /// Creates a diagram.
    #[must_use]
    pub fn new(headline: String, rows: Vec<Row>) -> Self {
        Self { headline, rows }
    }

    /// Returns the number of replicas up to the last that takes part.
    #[must_use]
    pub fn replicas(&self) -> usize {
        self.rows.iter().flat_map(|row| [row.at, row.from]).flatten().max().map_or(1, |last| last + 1)
    }

    /// Formats the steps, with a column for each replica. `>` marks the one that took a step, `~` the source of what it
    /// received, and `*` the step that fails. Of more than 150 steps it has the first and the last ten.
    #[must_use]
    pub fn table(&self) -> String {
        let is_shown = |number: usize| self.rows.len() <= 150 || number <= 10 || number + 10 > self.rows.len();
        let shown = || self.rows.iter().zip(1..).filter(|(_, number)| is_shown(*number));
        let width =
            |column: &dyn Fn(&Row) -> &str| shown().map(|(row, _)| column(row).chars().count()).fold(4, usize::max);
        let step_width = width(&|row| &row.step);
        let widths: Vec<usize> = (0..self.replicas()).map(|replica| width(&|row| &row.values[replica])).collect();
        let line = |mark: &str, step: &str, cell: &dyn Fn(usize) -> String| {
            let cells = widths.iter().enumerate().map(|(replica, width)| format!("  |{:1$}", cell(replica), width + 1));
            format!("{mark:>5} {step:step_width$}{}", cells.collect::<String>()).trim_end().to_owned() + "\n"
        };
        let rows = shown().map(|(row, number)| {
            let arrow = |replica| {
                if row.at == Some(replica) {
                    '>'
                } else if row.from == Some(replica) {
                    '~'
                } else {
                    ' '
                }
            };
            let mark = format!("{}{number:>4}", if number == self.rows.len() { '*' } else { ' ' });
            let gap = if is_shown(number + 1) { "" } else { "  ...\n" };
            line(&mark, &row.step, &|replica| format!("{}{}", arrow(replica), row.values[replica])) + gap
        });
        if self.rows.is_empty() {
            "(before the first step)\n".to_owned()
        } else {
            line("", "", &|replica| format!(" {}", name(replica))) + &rows.collect::<String>()
        }
    }

    /// Renders the diagram as SVG. Time runs to the right, each replica is a line, and messages connect the lines.
    #[must_use]
    pub fn to_svg(&self) -> String {
        const COLUMN: usize = 190;
        const ROW: usize = 90;
        let (width, height) = (COLUMN * (self.rows.len() + 1), ROW * self.replicas() + 70);
        let mut svg = format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" font-family=\"monospace\" font-size=\"12\">\n<rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n"
        );
        let y = |replica: usize| ROW * replica + 50;
        for replica in 0..self.replicas() {
            let (name, y) = (name(replica), y(replica));
            svg += &format!("<text x=\"8\" y=\"{y}\">{name}</text><path d=\"M24 {y}H{width}\" stroke=\"silver\"/>\n");
        }
        for (column, row) in self.rows.iter().enumerate() {
            let x = COLUMN * column + 60;
            let Some(at) = row.at else { continue };
            if let Some(from) = row.from.filter(|from| *from != at) {
                svg += &format!(
                    "<path d=\"M{} {}L{x} {}\" stroke=\"steelblue\"/>\n",
                    x.saturating_sub(40),
                    y(from),
                    y(at)
                );
            }
            let colour = if column + 1 == self.rows.len() { "crimson" } else { "black" };
            let (step, value) = (escaped(&row.step), escaped(&row.values[at]));
            svg += &format!("<circle cx=\"{x}\" cy=\"{}\" r=\"4\" fill=\"{colour}\"/>\n", y(at));
            svg += &format!("<text x=\"{x}\" y=\"{}\">{step}</text>\n", y(at) - 10);
            svg += &format!("<text x=\"{x}\" y=\"{}\" fill=\"{colour}\">{value}</text>\n", y(at) + 20);
        }
        svg + &format!(
            "<text x=\"8\" y=\"{}\" fill=\"crimson\">{}</text>\n</svg>\n",
            height - 15,
            escaped(&self.headline)
        )
    }

    /// Renders one HTML page, which loads nothing else, with buttons that step through the diagram.
    #[must_use]
    pub fn to_html(&self) -> String {
        let (mut rows, replicas) = (String::new(), 0..self.replicas());
        // Writing into a string does not fail.
        for (row, number) in self.rows.iter().zip(1..) {
            let class = |replica| {
                if row.at == Some(replica) {
                    "at"
                } else if row.from == Some(replica) {
                    "from"
                } else {
                    ""
                }
            };
            let cells =
                replicas.clone().map(|it| format!("<td class=\"{}\">{}</td>", class(it), escaped(&row.values[it])));
            let _ = writeln!(
                rows,
                "<tr><th>{number}</th><th>{}</th>{}</tr>",
                escaped(&row.step),
                cells.collect::<String>()
            );
        }
        let names: String = replicas.map(|replica| format!("<th>{}</th>", name(replica))).collect();
        let (head, tail) = include_str!("page.html").split_once("<!-- failure -->").unwrap_or_default();
        let headline = escaped(&self.headline);
        format!(
            "{head}<h1>{headline}</h1>\n<table><thead><tr><th></th><th>step</th>{names}</tr></thead>\n<tbody>\n{rows}</tbody></table>{tail}"
        )
    }
}
