//! Applies a Consul filter to the worst status of an instance.
//!
//! In Consul, a comparison of `Checks.Status` is true if any check satisfies it, and the node's check usually passes. So
//! `Checks.Status != critical` also selects critical instances, which the agent then drops.

use quorate_core::definition::Instance;

use super::FilterWarning;
use super::comparison::Comparison;
use super::field::STATUS;
use super::syntax::{self, Expression};

/// How many comparisons of other fields are tried as true and as false independently.
const OTHER_COMPARISONS_MAX: usize = 6;

/// The comparisons of `Checks.Status` in a filter. Only Consul can evaluate the others.
#[derive(Debug)]
pub(crate) struct HealthFilter(Expression<Option<Comparison>>);

impl HealthFilter {
    /// Returns `None` if the filter does not test the status, or is invalid.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if !text.contains(STATUS) {
            return None;
        }
        let status_comparison = |raw: &_| Ok::<_, ()>(Comparison::compile(raw).ok().filter(Comparison::tests_status));
        syntax::parse(text).ok()?.try_map(status_comparison).ok().map(Self)
    }

    /// Whether an instance's status fails the filter, whatever the other comparisons yield.
    pub(crate) fn rejects(&self, instance: &Instance) -> bool {
        !self.0.can_be(true, &|leaf| leaf.as_ref().map(|comparison| comparison.matches(instance)))
    }
}

/// Warns if a filter is meant to exclude critical instances, but an `or` keeps the agent from dropping them.
pub fn consul_health_warning(text: &str) -> Option<FilterWarning> {
    let filter = HealthFilter::parse(text)?;
    let expression = &filter.0;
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
    let is_misleading = !filter.rejects(&checks[0])
        && (0..1 << others.len()).any(|results| selects(&checks, results) && !selects(&checks[..1], results));
    is_misleading.then(|| FilterWarning {
        problem: format!(
            "the `filter` also selects critical instances, because the condition on `{STATUS}` is part of an `or`, and \
             in Consul the node's passing check satisfies it"
        ),
        advice: format!(
            "write `not {STATUS} == critical` to get passing and warning instances, or remove the condition to get \
             only passing ones"
        ),
    })
}
