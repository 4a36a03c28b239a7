//! Converts OpenMetrics to the older text format of Prometheus (0.0.4). Only the lines above the samples differ.
//!
//! `promtool check metrics` and collectors that do not know OpenMetrics read this one.

/// The `Content-Type` of the older format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Converts the text. A counter's `HELP` and `TYPE` lines have the `_total` suffix only in the older format.
pub(super) fn from_openmetrics(openmetrics: &str) -> String {
    let mut out = String::with_capacity(openmetrics.len());
    let mut help = None;
    for line in openmetrics.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            // `HELP` precedes `TYPE`, but the metric name depends on the type.
            help = rest.split_once(' ');
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            let suffix = if kind == "counter" { "_total" } else { "" };
            if let Some((help_name, text)) = help.take().filter(|(help_name, _)| *help_name == name) {
                push_line(&mut out, &["# HELP ", help_name, suffix, " ", text]);
            }
            push_line(&mut out, &["# TYPE ", name, suffix, " ", kind]);
        } else if !line.starts_with("# ") {
            push_line(&mut out, &[line]);
        }
    }
    out
}

fn push_line(out: &mut String, parts: &[&str]) {
    for part in parts {
        out.push_str(part);
    }
    out.push('\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_get_the_total_suffix_and_the_eof_marker_is_removed() {
        let openmetrics = "# HELP a_b Help of it.\n# TYPE a_b counter\na_b_total{x=\"# EOF\"} 1\n# HELP c Other.\n\
            # TYPE c gauge\n# UNIT c seconds\nc 0.5\n# EOF\n";
        let classic = "# HELP a_b_total Help of it.\n# TYPE a_b_total counter\na_b_total{x=\"# EOF\"} 1\n# HELP c Other.\n\
            # TYPE c gauge\nc 0.5\n";
        assert_eq!(from_openmetrics(openmetrics), classic);
    }
}
