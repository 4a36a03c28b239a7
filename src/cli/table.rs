//! Aligned tables. Unlike a table library, this strips control characters, gives rows notes, and has two layouts.
//!
//! In a pipe, the widest column is shortened until the table fits [`WIDTH`] columns, and shortened cells end with `…`.
//! On a terminal, nothing is shortened: see [`terminal`].

mod terminal;

use quorate_cluster::text::abbreviate;

use super::color::{Style, clean};
use super::view::View;

/// Maximum width of piped output, in columns.
pub(super) const WIDTH: usize = 100;

/// The separator between columns.
const GAP: &str = "  ";

const NOTE_INDENT: usize = 4;

/// No column is made narrower than this.
const COLUMN_WIDTH_MIN: usize = 6;

/// A styled table cell.
#[derive(Debug, Clone)]
pub(super) struct Cell {
    text: String,
    style: Style,
}

impl Cell {
    /// Appends a remark in parentheses.
    pub(super) fn with_remark(self, remark: &str) -> Self {
        cell(self.style, format!("{} ({remark})", self.text))
    }
}

/// Creates a cell, removing control characters from `text`.
pub(super) fn cell(style: Style, text: impl AsRef<str>) -> Cell {
    Cell { text: clean(text.as_ref()), style }
}

/// Creates an unstyled cell.
pub(super) fn plain(text: impl AsRef<str>) -> Cell {
    cell(Style::Plain, text)
}

/// Indented text below a row.
#[derive(Debug)]
struct Note {
    content: Cell,
    /// The maximum number of lines in a pipe, or `None` for a line that is never wrapped.
    max_lines: Option<usize>,
}

impl Note {
    fn render(&self, view: View) -> String {
        let Cell { text, style } = &self.content;
        let lines = self.max_lines.map_or_else(|| vec![text.clone()], |max| view.wrap(text, NOTE_INDENT, max));
        view.labeled("", NOTE_INDENT, *style, &lines)
    }
}

/// A table with a header row and optional notes below each row.
#[derive(Debug)]
pub(super) struct Table {
    rows: Vec<Vec<Cell>>,
    /// Notes, each with the index of the row that it follows.
    notes: Vec<(usize, Note)>,
    /// Only the last column is shortened, even if the table is then too wide.
    truncate_last_only: bool,
    /// Number of columns added by [`Self::append_column`].
    appended_columns: usize,
}

impl Table {
    /// Creates an empty table with these column headings.
    pub(super) fn new(headings: &[&str]) -> Self {
        Self {
            rows: vec![headings.iter().map(|text| cell(Style::Heading, text)).collect()],
            notes: Vec::new(),
            truncate_last_only: false,
            appended_columns: 0,
        }
    }

    /// Truncates only the last column, so that names in the others can be copied.
    pub(super) fn truncate_last_column_only(self) -> Self {
        Self { truncate_last_only: true, ..self }
    }

    pub(super) fn row(&mut self, cells: Vec<Cell>) {
        self.rows.push(cells);
    }

    /// Adds a last column, with one cell per row. It may extend past [`WIDTH`], so that it never truncates the values
    /// that scripts read from the other columns.
    pub(super) fn append_column(&mut self, heading: &str, cells: Vec<Cell>) {
        for (row, cell) in self.rows.iter_mut().zip(std::iter::once(cell(Style::Heading, heading)).chain(cells)) {
            row.push(cell);
        }
        self.appended_columns += 1;
    }

    /// Adds an indented note below the last row, which a pipe limits to a maximum number of lines.
    pub(super) fn note(&mut self, style: Style, text: &str, max_lines: usize) {
        self.notes.push((self.rows.len() - 1, Note { content: cell(style, text), max_lines: Some(max_lines) }));
    }

    /// Adds note lines that are already sanitized and wrapped.
    pub(super) fn lines(&mut self, style: Style, lines: Vec<String>) {
        for line in lines {
            self.notes.push((self.rows.len() - 1, Note { content: Cell { text: line, style }, max_lines: None }));
        }
    }

    /// Removes and returns the notes, each labeled with the first cell of its row.
    pub(super) fn take_notes(&mut self) -> String {
        let mut text = String::new();
        for notes in std::mem::take(&mut self.notes).chunk_by(|previous, next| previous.0 == next.0) {
            text.extend([&self.rows[notes[0].0][0].text, ":\n"]);
            text.extend(notes.iter().map(|(_, note)| note.render(View::PIPED)));
        }
        text
    }

    /// Removes the columns with these headings if the view leaves out details.
    pub(super) fn hide_details(&mut self, view: View, headings: &[&str]) {
        while view.is_brief()
            && let Some(column) = self.rows[0].iter().position(|it| headings.contains(&it.text.as_str()))
        {
            for row in &mut self.rows {
                row.remove(column);
            }
        }
    }

    fn render_notes(&self, row: usize, view: View) -> String {
        self.notes.iter().filter(|(number, _)| *number == row).map(|(_, note)| note.render(view)).collect()
    }

    pub(super) fn render(&self, view: View) -> String {
        if view.is_terminal {
            return terminal::render(self, view);
        }
        let widths = self.widths();
        let mut text = String::new();
        for (number, row) in self.rows.iter().enumerate() {
            let last = row.iter().rposition(|cell| !cell.text.is_empty()).unwrap_or(0);
            for (column, cell) in row.iter().enumerate().take(last + 1) {
                let truncated = abbreviate(&cell.text, widths[column]);
                let pad = if column == last { 0 } else { widths[column] - truncated.chars().count() };
                text.push_str(if column == 0 { "" } else { GAP });
                text.push_str(&view.paint(cell.style, &truncated));
                text.push_str(&" ".repeat(pad));
            }
            text.push('\n');
            text.push_str(&self.render_notes(number, view));
        }
        text
    }

    fn widths(&self) -> Vec<usize> {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let mut widths: Vec<usize> = (0..columns)
            .map(|column| {
                let cells = self.rows.iter().filter_map(|row| row.get(column));
                cells.map(|cell| cell.text.chars().count()).max().unwrap_or(0)
            })
            .collect();
        let columns = columns - self.appended_columns;
        let available_width = WIDTH.saturating_sub(GAP.len() * columns.saturating_sub(1));
        let first_shrinkable = if self.truncate_last_only { columns - 1 } else { 0 };
        while widths[..columns].iter().sum::<usize>() > available_width {
            match widths[first_shrinkable..columns].iter_mut().max() {
                Some(widest) if *widest > COLUMN_WIDTH_MIN => *widest -= 1,
                _ => break,
            }
        }
        widths
    }
}

/// A flag as `yes` or `no`.
pub(super) fn yes_no(flag: bool) -> &'static str {
    if flag { "yes" } else { "no" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_appended_column_truncates_nothing() {
        let mut table = Table::new(&["A"]).truncate_last_column_only();
        table.row(vec![plain("x".repeat(WIDTH))]);
        table.append_column("B", vec![plain("needs approval")]);
        assert!(table.render(View::PIPED).ends_with("x  needs approval\n"));
    }

    #[test]
    fn columns_are_aligned_without_trailing_whitespace() {
        let mut table = Table::new(&["ID", "STATE", "NOTE"]);
        table.row(vec![plain("a"), plain("suspect"), plain("")]);
        table.row(vec![plain("longer"), plain("up"), plain("x")]);
        table.note(Style::Bad, "why\nnot", 3);
        let expected = "ID      STATE    NOTE\na       suspect\nlonger  up       x\n    why not\n";
        assert_eq!(table.render(View::PIPED), expected);
    }

    #[test]
    fn the_widest_column_shrinks() {
        let mut table = Table::new(&["A", "B"]);
        table.row(vec![plain("x".repeat(300)), plain("short")]);
        let text = table.render(View::PIPED);
        assert!(text.lines().all(|line| line.chars().count() <= WIDTH), "{text}");
        assert!(text.contains("…  short"));
    }

    #[test]
    fn color_does_not_move_columns() {
        let mut table = Table::new(&["A", "B"]);
        table.row(vec![cell(Style::Bad, "x"), plain("y")]);
        assert_eq!(table.render(View { has_color: true, ..View::PIPED }).lines().last(), Some("\x1b[31mx\x1b[0m  y"));
    }
}
