//! Validates `filter` expressions.

use quorate_source::filter::{Filter, check_grammar, consul_health_warning};

use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::read::Spanned;

/// Warns about a filter that Consul cannot parse. This is not an error, because a newer Consul may accept it.
pub(super) fn check(filter: Option<&Spanned<String>>, problems: &mut Diagnostics) {
    let Some(filter) = filter.filter(|filter| !filter.value.is_empty()) else { return };
    if let Err(error) = check_grammar(&filter.value) {
        let warning = Diagnostic::warning("Consul will reject this `filter`, so the task cannot run");
        problems.add(
            warning.at(&filter.span, error.problem).help("for example filter = \"Service.Tags contains \\\"prod\\\"\""),
        );
    }
}

/// Warns about a Consul filter for named services that fails to exclude critical instances.
pub(super) fn check_with_names(filter: Option<&Spanned<String>>, problems: &mut Diagnostics) {
    if let Some(filter) = filter
        && let Some(warning) = consul_health_warning(&filter.value)
    {
        problems.add(
            Diagnostic::warning(warning.problem)
                .at(&filter.span, "true if any check satisfies it")
                .help(warning.advice),
        );
    }
}

/// Warns about a Consul filter that selects different instances with `regexp` than with `names`.
pub(super) fn check_with_regexp(filter: Option<&Spanned<String>>, problems: &mut Diagnostics) {
    if let Some(filter) = filter.filter(|filter| filter.value.contains("Checks.Status")) {
        let message = "with `regexp`, this `filter` sees only passing instances, as in CTS; with `names` it would see \
                       those with warning and critical checks too";
        let warning = Diagnostic::warning(message).at(&filter.span, "a condition on `Checks.Status`");
        problems
            .add(warning.help("list the services in `names`, or remove the condition if passing instances are enough"));
    }
}

/// Rejects a filter that the agent cannot evaluate on an inventory's instances.
pub(super) fn check_for_inventory(filter: Option<&Spanned<String>>, problems: &mut Diagnostics) {
    let Some(filter) = super::non_empty(filter) else { return };
    let diagnostic = match Filter::compile(&filter.value).map(|compiled| compiled.warning()) {
        Ok(None) => return,
        Ok(Some(warning)) => Diagnostic::warning(warning.problem).help(warning.advice),
        Err(error) => Diagnostic::error(error.to_string()).help(error.advice),
    };
    problems.add(diagnostic.at(&filter.span, "in this filter"));
}
