//! Fits a table to a terminal without cutting a cell.
//!
//! The last column wraps. If that is not enough, long names get a line of their own, and then the last columns move
//! below their row.

use super::{Cell, GAP, NOTE_INDENT, Table};
use crate::cli::view::View;
use crate::cli::wrap::width;

pub(super) fn render(table: &Table, view: View) -> String {
    let widths = column_widths(&table.rows, view.width);
    let mut text = String::new();
    for (number, row) in table.rows.iter().enumerate() {
        text.push_str(&render_row(row, &widths, view));
        for (heading, cell) in table.rows[0].iter().zip(row).skip(widths.len()) {
            if number > 0 && !["", "-"].contains(&cell.text.as_str()) {
                let colon = if heading.text.is_empty() { "" } else { ": " };
                let note = format!("{}{colon}{}", heading.text.to_lowercase(), cell.text);
                text.push_str(&view.field("", NOTE_INDENT, cell.style, &note));
            }
        }
        text.push_str(&table.render_notes(number, view));
    }
    text
}

/// Returns the widths of the columns that fit side by side.
fn column_widths(rows: &[Vec<Cell>], available: usize) -> Vec<usize> {
    let cells = |column: usize| rows.iter().filter_map(move |row| row.get(column)).map(|cell| width(&cell.text));
    let mut widths: Vec<usize> = (0..rows[0].len()).map(|column| cells(column).max().unwrap_or(0)).collect();
    let fits = |widths: &[usize]| {
        let Some((last, others)) = widths.split_last() else { return true };
        let is_prose = rows[1..].iter().filter_map(|row| row.get(others.len())).any(|cell| cell.text.contains(' '));
        // A narrower column is too hard to read when it wraps.
        let last = if is_prose { (available * 3 / 8).min(*last) } else { *last };
        others.iter().sum::<usize>() + GAP.len() * others.len() + last <= available
    };
    if !fits(&widths) {
        widths[0] = cells(0).filter(|width| *width <= available / 4).max().unwrap_or(0);
    }
    while !fits(&widths) {
        widths.pop();
    }
    widths
}

fn render_row(row: &[Cell], widths: &[usize], view: View) -> String {
    let (mut text, mut start) = (String::new(), 0);
    for (column, (cell, column_width)) in row.iter().zip(widths).enumerate() {
        let end = start + column_width + GAP.len();
        if column + 1 == widths.len() {
            let lines = view.wrap(&cell.text, start, usize::MAX);
            if let Some((first, others)) = lines.split_first() {
                text.extend([&view.paint(cell.style, first), "\n", &view.labeled("", start, cell.style, others)]);
            }
        } else if width(&cell.text) > *column_width {
            text.extend([view.field("", 0, cell.style, &cell.text), " ".repeat(end)]);
        } else {
            text.extend([view.paint(cell.style, &cell.text), " ".repeat(end - start - width(&cell.text))]);
        }
        start = end;
    }
    format!("{}\n", text.trim_end())
}
