//! The phrases in the reason for having no leader that `quorate status` omits because it shows them elsewhere.
//!
//! The reason is one string in the API. Released agents send these phrases too, so new wording needs a new constant.

/// Starts the reason if too few voters are alive.
pub(crate) const NO_QUORUM: &str = "no quorum: ";
/// Starts the clause that lists the missing voters.
pub(crate) const MISSING: &str = "missing: ";
/// Precedes the list of unresponsive members and seeds.
pub(crate) const NO_RESPONSE: &str = " no response from ";

/// Returns the reason for a sentence that already says whether there is a quorum.
pub fn explanation(reason: &str) -> &str {
    if reason.is_empty() { "an election is in progress" } else { reason.trim_start_matches(NO_QUORUM) }
}

/// Returns the [`explanation`] without the clauses that only list members that are shown elsewhere. `is_shown` gets a
/// member's ID or gossip address.
pub fn explanation_without(reason: &str, is_shown: impl Fn(&str) -> bool) -> String {
    let is_repeated = |clause: &str| {
        let members = clause.strip_prefix(MISSING).or_else(|| Some(clause.split_once(NO_RESPONSE)?.1));
        members.is_some_and(|list| list.split(", ").all(|it| is_shown(it.split_once(" at ").map_or(it, |(id, _)| id))))
    };
    explanation(reason).split("; ").filter(|clause| !is_repeated(clause)).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_released_clause_is_omitted_only_if_all_its_members_are_shown() {
        let reason =
            "no quorum: 1 of 3 voters are alive; missing: a2, a3; a1 gets no response from a2 at 10.0.0.2:8559";
        assert_eq!(explanation_without(reason, |_| true), "1 of 3 voters are alive");
        assert_eq!(explanation_without(reason, |id| id == "a2"), "1 of 3 voters are alive; missing: a2, a3");
        assert_eq!(explanation_without(reason, |_| false), explanation(reason));
    }
}
