//! Applies a Consul filter to the worst status of an instance.
//!
//! In Consul, a comparison of `Checks.Status` is true if any check satisfies it, and the node's check usually passes. So
//! `Checks.Status != critical` also selects critical instances, which the agent then drops.
//!
//! Consul must also return the failing instances, so the agent evaluates the terms that would hide them.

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

    /// Returns the filter to send to Consul: without the `and` terms that test only the status and accept `passing`.
    pub(crate) fn for_consul(text: &str) -> String {
        let is_local = |term: &&str| {
            Self::parse(term)
                .is_some_and(|term| term.accepts_passing() && term.0.leaves().iter().all(|it| it.is_some()))
        };
        let (local, remote): (Vec<_>, Vec<_>) = syntax::and_terms(text).into_iter().partition(is_local);
        if local.is_empty() { text.to_owned() } else { remote.join(" and ") }
    }

    /// Whether Consul may omit an instance because it started to fail, which looks like a deregistration.
    pub(crate) fn hides_failures(text: &str) -> bool {
        Self::parse(&Self::for_consul(text)).is_some_and(|filter| filter.accepts_passing())
    }

    /// Whether the filter can select a passing instance.
    pub(crate) fn accepts_passing(&self) -> bool {
        self.accepts(["passing"])
    }

    /// Whether an instance whose checks have these statuses can satisfy the filter, as Consul evaluates it.
    pub(crate) fn accepts<'a>(&self, statuses: impl IntoIterator<Item = &'a str>) -> bool {
        let checks: Vec<_> = statuses.into_iter().map(with_status).collect();
        self.0
            .can_be(true, &|leaf| leaf.as_ref().map(|comparison| checks.iter().any(|check| comparison.matches(check))))
    }
}

fn with_status(status: &str) -> Instance {
    Instance { status: status.to_owned(), ..Instance::default() }
}

/// Warns if a filter is meant to exclude critical instances, but an `or` keeps the agent from dropping them.
pub fn consul_health_warning(text: &str) -> Option<FilterWarning> {
    let filter = HealthFilter::parse(text)?;
    let expression = &filter.0;
    let others: Vec<_> =
        expression.leaves().into_iter().filter(|it| it.is_none()).take(OTHER_COMPARISONS_MAX).collect();
    let checks = ["critical", "passing"].map(with_status);
    // Each bit of `results` is the result of one of `others`.
    let selects = |checks: &[Instance], results: u32| {
        expression.evaluate(&|leaf| match leaf {
            Some(comparison) => checks.iter().any(|check| comparison.matches(check)),
            None => others.iter().position(|it| std::ptr::eq(*it, leaf)).is_none_or(|bit| results & (1 << bit) != 0),
        })
    };
    let is_misleading = filter.accepts(["critical"])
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
