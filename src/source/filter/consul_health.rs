//! Finds filters that are meant to exclude critical instances, but do not when Consul evaluates them.
//!
//! In Consul, a comparison of `Checks.Status` is true if any check satisfies it, and the node's check usually passes.

use quorate_core::definition::Instance;

use super::comparison::Comparison;
use super::field::STATUS;
use super::{FilterWarning, syntax};

/// How many comparisons of other fields are tried as true and as false independently.
const OTHER_COMPARISONS_MAX: usize = 6;

/// Warns if a filter rejects an instance whose only check is critical, but selects it once a passing check is added.
pub fn consul_health_warning(text: &str) -> Option<FilterWarning> {
    // Without this text, the agent requests only passing instances.
    if !text.contains(STATUS) {
        return None;
    }
    let status_comparison = |raw: &_| Ok::<_, ()>(Comparison::compile(raw).ok().filter(Comparison::tests_status));
    let expression = syntax::parse(text).ok()?.try_map(status_comparison).ok()?;
    let others: Vec<_> =
        expression.leaves().into_iter().filter(|it| it.is_none()).take(OTHER_COMPARISONS_MAX).collect();
    let checks = ["critical", "passing"].map(|status| Instance { status: status.to_owned(), ..Instance::default() });
    // Each bit of `results` is the result of one of `others`.
    let selects = |checks: &[Instance], results: u32| {
        expression.evaluate(&|leaf| match leaf {
            Some(comparison) => checks.iter().any(|check| comparison.matches(check)),
            None => others.iter().position(|it| std::ptr::eq(*it, leaf)).is_none_or(|bit| results & (1 << bit) != 0),
        })
    };
    let is_misleading =
        (0..1 << others.len()).any(|results| selects(&checks, results) && !selects(&checks[..1], results));
    is_misleading.then(|| FilterWarning {
        problem: format!(
            "the `filter` also selects critical instances, because in Consul the node's passing check satisfies the \
             condition on `{STATUS}`"
        ),
        advice: format!(
            "write `not {STATUS} == critical` to get passing and warning instances, or remove the condition to get \
             only passing ones"
        ),
    })
}
