//! Searches for a linearization of a history, using Wing and Gong's algorithm with Lowe's memoization.
//!
//! At each step, the next call may be any that was sent before the first response among the remaining calls. Each
//! combination of placed calls and resulting object is tried once. Calls without a response may be placed or omitted.

use std::collections::BTreeSet;

use super::{Call, Object};

/// The maximum number of calls in one history.
pub(crate) const LONGEST: usize = 128;

/// Checks whether some order of effects explains all responses. Otherwise returns the longest explained part in
/// human-readable form.
pub(crate) fn check(history: &[Call]) -> Result<(), String> {
    assert!(history.len() <= LONGEST, "a history of {} calls is too long", history.len());
    let mut calls: Vec<&Call> = history.iter().collect();
    calls.sort_by_key(|call| call.requested_at);
    let required: u128 = bits(calls.iter().map(|call| call.response.is_some()));
    let mut tried: BTreeSet<(u128, Object)> = BTreeSet::new();
    let mut open = vec![(0_u128, Object::default())];
    let (mut best, mut best_object) = (0_u128, Object::default());
    while let Some((placed, object)) = open.pop() {
        if placed & required == required {
            return Ok(());
        }
        if !tried.insert((placed, object)) {
            continue;
        }
        if (placed & required).count_ones() > (best & required).count_ones() {
            (best, best_object) = (placed, object);
        }
        let is_unplaced = |i: &usize| placed & (1 << i) == 0;
        let first_response_at = (0..calls.len()).filter(is_unplaced).filter_map(|i| Some(calls[i].response?.0)).min();
        // Unanswered calls are pushed first, so that they are tried last.
        let mut next: Vec<usize> = (0..calls.len())
            .filter(is_unplaced)
            .filter(|i| first_response_at.is_none_or(|at| calls[*i].requested_at <= at))
            .collect();
        next.sort_by_key(|i| (calls[*i].response.is_some(), std::cmp::Reverse(*i)));
        for i in next {
            let (response, after) = calls[i].op.apply(object);
            match calls[i].response {
                Some((_, observed)) if observed != response => {}
                // A call without a response and without an effect explains nothing.
                None if after == object => {}
                _ => open.push((placed | (1 << i), after)),
            }
        }
    }
    let stuck: Vec<String> = (0..calls.len())
        .filter(|i| best & (1 << i) == 0 && calls[*i].response.is_some())
        .take(4)
        .map(|i| format!("{:?}", calls[i]))
        .collect();
    Err(format!("no order explains the answers: at best the object is {best_object:?} before {}", stuck.join(" or ")))
}

fn bits(flags: impl Iterator<Item = bool>) -> u128 {
    flags.enumerate().filter(|(_, set)| *set).fold(0, |all, (i, _)| all | (1 << i))
}
