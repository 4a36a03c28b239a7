use serde_json::json;

use super::SearchDecision::{Copy, Fail, Hold, Read, Use, UseAfterReset};
use super::*;
use crate::state::StateFile;

#[test]
fn the_task_directory_backend_is_trusted_only_if_it_matches_the_cluster_record() {
    let [old, new, third] = ["old", "new", "third"].map(|path| consul("a", path));
    let record = used(&old);
    let found = [
        (SearchLocation::RunBackend, LocationContents::Empty),
        (SearchLocation::Directory, state("one", 5)),
        (SearchLocation::Recorded, state("one", 5)),
    ];
    assert_eq!(next(&places(&record, &new, Some(&old)), &found), Copy(SearchLocation::Directory));
    for last in [None, Some(&new), Some(&third)] {
        let moving = SearchInputs { recorded: Some(old.clone()), ..places(&record, &new, last) };
        assert_eq!(next(&moving, &found), Copy(SearchLocation::Recorded));
        assert_eq!(next(&places(&record, &old, last), &[]), if last.is_some() { UseAfterReset } else { Use });
    }
}

#[test]
fn state_is_copied_only_if_it_exists_and_does_not_conflict() {
    let record = used(&consul("a", "old"));
    let moving = SearchInputs { recorded: Some(consul("a", "old")), ..places(&record, &consul("a", "new"), None) };
    for (own, recorded, expected) in [
        (state("one", 4), state("one", 5), Copy(SearchLocation::Recorded)),
        (state("two", 1), state("one", 5), Hold(SearchHoldReason::ConflictingStates)),
        (state("one", 5), LocationContents::Empty, Use),
        (LocationContents::Empty, LocationContents::Empty, Hold(SearchHoldReason::NotInEitherBackend)),
        (
            LocationContents::Empty,
            LocationContents::Unreadable,
            Fail(SearchFailure::RecordedStateUnreadable(SearchLocation::Recorded)),
        ),
        (
            LocationContents::Empty,
            LocationContents::Denied,
            Fail(SearchFailure::RecordedStateUnreadable(SearchLocation::Recorded)),
        ),
        (LocationContents::Unreadable, state("one", 5), Fail(SearchFailure::Unreadable(SearchLocation::RunBackend))),
    ] {
        assert_eq!(next(&moving, &[(SearchLocation::RunBackend, own), (SearchLocation::Recorded, recorded)]), expected);
    }
    assert_eq!(
        next(&SearchInputs { recorded: None, ..moving }, &[(SearchLocation::RunBackend, LocationContents::Empty)]),
        Hold(SearchHoldReason::Unreachable)
    );
}

#[test]
fn a_different_backend_address_must_return_the_latest_written_state_version() {
    let [first, second] = ["a", "b"].map(|address| consul(address, "p"));
    let record = used(&first);
    let with =
        |own| decide(&places(&record, &second, Some(&second)), &BTreeMap::from([(SearchLocation::RunBackend, own)]));
    assert_eq!(with(LocationContents::Empty).0, Hold(SearchHoldReason::Missing));
    assert_eq!(with(state("two", 9)).0, Hold(SearchHoldReason::Outdated));
    assert_eq!(with(state("one", 4)).0, Hold(SearchHoldReason::Outdated));
    let (decision, mut record) = with(state("one", 5));
    assert_eq!(decision, Use);
    let both = |record: &Workspace| [&first, &second].map(|own| next(&places(record, own, None), &[]));
    record.record_used(&second);
    record.record_written(&second, version("one", 5));
    assert_eq!(both(&record), [Use, Use], "the apply has changed nothing");
    record.record_written(&second, version("one", 6));
    assert_eq!(both(&record), [Read(SearchLocation::RunBackend), Use]);
    record.record_used(&consul("c", "p"));
    assert_eq!(
        both(&record),
        [Read(SearchLocation::RunBackend), Read(SearchLocation::RunBackend)],
        "the state was copied to another server"
    );
}

#[test]
fn the_recorded_address_must_have_the_recorded_version_or_a_later_one() {
    let own = consul("a", "p");
    let outline = |file: serde_json::Value| StateFile::read(file.to_string().as_bytes()).outline();
    let is_lost = |record: &Workspace, lineage: &str, serial: u64| {
        record.is_lost_at(&own, Some(&outline(json!({"lineage": lineage, "serial": serial, "resources": []}))))
    };
    let mut record = used(&own);
    assert!(record.is_lost_at(&own, None) && is_lost(&record, "one", 4) && is_lost(&record, "two", 6));
    assert!(!is_lost(&record, "one", 5) && !is_lost(&record, "one", 6), "an operator may empty a state");
    let mut dismissed = record.clone();
    dismissed.record_dismissed();
    record.record_destroyed();
    assert!(!record.is_lost_at(&own, None) && !dismissed.is_lost_at(&own, None));
}

#[test]
fn an_older_or_unrelated_state_at_the_recorded_address_is_not_copied() {
    let [old, new] = ["old", "new"].map(|path| consul("a", path));
    let record = used(&old);
    for (last_init, source) in [(Some(&old), SearchLocation::Directory), (None, SearchLocation::Recorded)] {
        let moving = SearchInputs { recorded: Some(old.clone()), ..places(&record, &new, last_init) };
        for found in [state("one", 4), state("two", 9)] {
            let contents = [(SearchLocation::RunBackend, LocationContents::Empty), (source, found)];
            assert_eq!(next(&moving, &contents), Hold(SearchHoldReason::NotInEitherBackend));
        }
    }
}

#[test]
fn a_state_in_another_cluster_stops_every_agent_until_it_is_pushed_or_given_up() {
    let mut record = Workspace::default();
    let with_evidence = SearchInputs { was_applied_in_other_cluster: true, ..with_consul_block(&record) };
    assert_eq!(next(&with_evidence, &[]), Fail(SearchFailure::LeftInOtherCluster), "the state of CTS is older");
    record.is_in_other_cluster = true;
    let new_machine = places(&record, &BackendAccess::CLUSTER, None);
    assert_eq!(next(&new_machine, &[]), Fail(SearchFailure::LeftInOtherCluster));
    assert_eq!(next(&SearchInputs { cluster: ClusterStorage::Current, ..new_machine }, &[]), Use);
    record.record_dismissed();
    let dismissed =
        SearchInputs { was_applied_in_other_cluster: true, ..places(&record, &BackendAccess::CLUSTER, None) };
    assert_eq!(next(&dismissed, &[]), Use);
}

#[test]
fn resources_from_before_the_upgrade_need_a_state() {
    let own = consul("a", "p");
    let mut record = Workspace::with_unknown_location();
    assert_eq!(next(&places(&record, &own, Some(&own)), &[]), Use);
    assert_eq!(
        next(&places(&record, &own, None), &[(SearchLocation::RunBackend, LocationContents::Empty)]),
        Hold(SearchHoldReason::Missing)
    );
    assert_eq!(next(&places(&record, &own, None), &[(SearchLocation::RunBackend, state("any", 1))]), Use);
    record.record_dismissed();
    assert_eq!(next(&places(&record, &own, None), &[]), Use);
}

#[test]
fn an_older_or_unrelated_state_is_rejected_after_migrating_out_of_the_cluster() {
    let record = Workspace::default();
    let moved = SearchInputs {
        cluster: ClusterStorage::MigratedOut(version("l", 5)),
        ..places(&record, &consul("a", "p"), None)
    };
    for (own, is_used) in [(state("l", 4), false), (state("l", 5), true), (state("l", 6), true), (state("m", 6), false)]
    {
        assert_eq!(
            next(&moved, &[(SearchLocation::RunBackend, own)]),
            if is_used { Use } else { Fail(SearchFailure::MigratedToUnknownLocation) }
        );
    }
}

#[test]
fn a_left_over_state_is_copied_once() {
    for place in [SearchLocation::Consul, SearchLocation::LegacyConsulPath] {
        let search = |record: &Workspace| {
            let places =
                SearchInputs { legacy_locations: vec![place], ..places(record, &empty_http_block(None), None) };
            decide(&places, &BTreeMap::from([(place, state("one", 1))]))
        };
        let (decision, record) = search(&Workspace::default());
        assert_eq!((decision, search(&record).0), (Copy(place), Use));
    }
}

#[test]
fn the_records_of_earlier_releases_keep_their_meaning() {
    let found = [(SearchLocation::Consul, state("two", 1)), (SearchLocation::ConsulKey, state("two", 1))];
    let imported = json!([{"lineage": "one", "serial": 1}]);
    for (stored, expected) in [
        (json!({}), Copy(SearchLocation::Consul)),
        (json!({"is_destroyed": true}), Copy(SearchLocation::Consul)),
        (json!({"imported": imported}), Use),
        (json!({"location": "cluster", "addresses": [""]}), Use),
    ] {
        let mut record: Workspace = serde_json::from_value(stored.clone()).unwrap();
        assert_eq!(next(&with_consul_block(&record), &found), expected, "{stored}");
        record.retire_imported();
        assert_eq!(next(&with_consul_block(&record), &found), expected, "{stored}");
        assert!(record.imported.is_empty());
    }
}

#[test]
fn an_import_is_listed_for_older_agents() {
    let found = BTreeMap::from([(SearchLocation::Consul, state("one", 1))]);
    let (_, record) = decide(&with_consul_block(&Workspace::default()), &found);
    assert_eq!(serde_json::to_value(record).unwrap()["imported"], json!([{"lineage": "one", "serial": 1}]));
}

#[test]
fn a_record_is_dropped_with_its_state_only_after_a_search_that_saw_everything() {
    use LocationContents::{Denied, Empty, Unreadable};
    use SearchLocation::{Consul, ConsulKey};
    for (has_block, key, expected, is_dropped) in [
        (true, Empty, None, true),
        (true, Denied, Some(Finding::Denied(ConsulKey)), false),
        (false, Empty, None, true),
        (false, state("one", 1), Some(Finding::Unimported), false),
        (false, Denied, None, false),
        (false, Unreadable, None, false),
    ] {
        let none = Workspace::default();
        let mut inputs = with_consul_block(&none);
        inputs.legacy_locations.retain(|it| has_block || *it != Consul);
        let mut found = BTreeMap::from([(ConsulKey, key)]);
        found.extend(has_block.then_some((Consul, Empty)));
        let (decision, mut record) = decide(&inputs, &found);
        assert_eq!((decision, findings(&inputs, &found)), (UseAfterReset, Vec::from_iter(expected)), "{found:?}");
        record.record_used(&BackendAccess::CLUSTER);
        record.record_removal();
        record.record_deleted();
        assert_eq!(record == none, is_dropped, "{found:?}");
    }
}

#[test]
fn a_denied_search_stops_only_a_task_without_a_state() {
    use LocationContents::{Denied, Empty, Unreadable};
    use SearchLocation::{Consul, ConsulKey, LegacyConsulPath};
    let stop = |location| SearchDecision::Fail(SearchFailure::Denied(location));
    let mut record = Workspace::default();
    let mut inputs = SearchInputs { stops_if_denied: true, ..with_consul_block(&record) };
    inputs.legacy_locations.push(LegacyConsulPath);
    let found = |consul, key| [(Consul, consul), (ConsulKey, key), (LegacyConsulPath, Denied)];
    assert_eq!(next(&inputs, &found(Denied, Denied)), stop(Consul));
    assert_eq!(next(&inputs, &found(Empty, Denied)), stop(ConsulKey));
    assert_eq!(next(&inputs, &found(Empty, Empty)), UseAfterReset, "most tokens cannot read the first release's path");
    let dismissed = SearchInputs { stops_if_denied: false, ..inputs.clone() };
    assert_eq!(next(&dismissed, &found(Denied, Denied)), UseAfterReset);
    assert_eq!(next(&SearchInputs { cluster: ClusterStorage::Current, ..inputs }, &found(Denied, Denied)), Use);

    // A validation has initialized the directory, and Consul is down.
    record.warnings.missing_permission = Some("key:read".to_owned());
    let inputs = SearchInputs { stops_if_denied: true, is_initialized: true, ..with_consul_block(&record) };
    assert_eq!(next(&inputs, &found(Unreadable, Unreadable)), SearchDecision::Fail(SearchFailure::Unreadable(Consul)));
}

#[test]
fn a_denied_search_is_repeated_until_the_task_has_its_own_state() {
    let mut record = Workspace::default();
    record.record_used(&BackendAccess::CLUSTER);
    record.warnings.missing_permission = Some("key:read".to_owned());
    let found = [(SearchLocation::Consul, state("one", 1)), (SearchLocation::ConsulKey, state("one", 1))];
    let inputs = SearchInputs { is_initialized: true, ..with_consul_block(&record) };
    assert_eq!(next(&inputs, &found), Copy(SearchLocation::Consul));
    assert_eq!(next(&SearchInputs { cluster: ClusterStorage::Current, ..inputs }, &found), Use);
}

#[test]
fn an_empty_name_uses_what_its_own_address_has() {
    let (own, other) = (consul("a", "own"), consul("a", "other"));
    let found = [(SearchLocation::RunBackend, state("two", 1)), (SearchLocation::Recorded, LocationContents::Empty)];
    for has_moved in [false, true] {
        let mut record = if has_moved { used(&other) } else { Workspace::default() };
        record.record_used(&own);
        record.record_destroyed();
        assert_eq!(next(&places(&record, &own, None), &[]), Use);
        let elsewhere = SearchInputs { recorded: Some(own.clone()), ..places(&record, &other, None) };
        assert_eq!(next(&elsewhere, &found), if has_moved { Hold(SearchHoldReason::OldCopy) } else { Use });
    }
}

#[test]
fn no_plan_is_made_with_the_resources_of_another_task() {
    let own = empty_http_block(Some("shared"));
    let record = used(&own);
    let found = [(SearchLocation::RunBackend, state("one", 5))];
    let owner = SearchInputs { is_initialized: true, ..places(&record, &own, Some(&own)) };
    assert_eq!(next(&owner, &found), Use);
    for cluster in [ClusterStorage::NeverStored, ClusterStorage::Current] {
        assert_eq!(
            next(&SearchInputs { task: "db", cluster, ..owner.clone() }, &found),
            Hold(SearchHoldReason::SharedWith("web".to_owned()))
        );
    }
    assert_eq!(next(&SearchInputs { task: "db", creates_plan: false, ..owner }, &[]), Use);
}

#[test]
fn a_changed_backend_url_in_the_environment_holds_the_task_if_state_is_missing() {
    let record = used(&empty_http_block(Some("old")));
    for own in [empty_http_block(Some("new")), empty_http_block(None)] {
        let places = SearchInputs { is_initialized: true, ..places(&record, &own, Some(&own)) };
        assert_eq!(
            next(&places, &[(SearchLocation::RunBackend, LocationContents::Empty)]),
            Hold(SearchHoldReason::Missing)
        );
    }
}

fn next(places: &SearchInputs<'_>, found: &[(SearchLocation, LocationContents)]) -> SearchDecision {
    decide(places, &found.iter().cloned().collect()).0
}

fn places<'a>(record: &'a Workspace, own: &BackendAccess, last: Option<&BackendAccess>) -> SearchInputs<'a> {
    let difference = if last == Some(own) { BackendDifference::None } else { BackendDifference::Other };
    SearchInputs {
        task: "web",
        record,
        run_backend: own.clone(),
        cluster: ClusterStorage::NeverStored,
        last_init: last.cloned().map(|access| LastInit { access, difference }),
        recorded: None,
        legacy_locations: Vec::new(),
        is_initialized: false,
        is_clustered: true,
        was_applied_in_other_cluster: false,
        creates_plan: true,
        stops_if_denied: false,
    }
}

fn with_consul_block(record: &Workspace) -> SearchInputs<'_> {
    let legacy_locations = vec![SearchLocation::Consul, SearchLocation::ConsulKey];
    SearchInputs { legacy_locations, ..places(record, &BackendAccess::CLUSTER, None) }
}

fn consul(address: &str, path: &str) -> BackendAccess {
    let key = BTreeMap::from([("path".to_owned(), path.to_owned())]);
    BackendAccess {
        location: Location::Backend { kind: "consul".to_owned(), key },
        address: address.to_owned(),
        url: None,
    }
}

fn empty_http_block(url: Option<&str>) -> BackendAccess {
    BackendAccess { location: Location::Cluster, address: String::new(), url: url.map(str::to_owned) }
}

fn version(lineage: &str, serial: u64) -> StateVersion {
    StateVersion { lineage: lineage.to_owned(), serial }
}

fn state(lineage: &str, serial: u64) -> LocationContents {
    let file = json!({"lineage": lineage, "serial": serial, "resources": [{"module": "module.web"}]}).to_string();
    LocationContents::State(StateFile::read(file.as_bytes()).outline())
}

fn used(access: &BackendAccess) -> Workspace {
    let mut record = Workspace::default();
    record.record_used(access);
    record.record_written(access, version("one", 5));
    record
}
