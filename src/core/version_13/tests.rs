use std::time::Duration;

use quorate_proto::{BootNonce, MemberId, codec};

use super::*;
use crate::delegation::calls::ExecutorProcess;
use crate::hold::Hold;
use crate::ids::RunId;
use crate::state::StateCaller;

const RUN: RunId = RunId::from_u128(7);

#[test]
fn a_cancellation_keeps_its_reason_at_both_versions() {
    for reason in [CancelReason::Preempted, CancelReason::Requested("canceled by root".to_owned())] {
        let call = cancel(reason);
        assert_eq!([transfer(&call, 13), transfer(&call, 14)], [call.clone(), call]);
    }
}

#[test]
fn a_failure_keeps_its_kind_at_both_versions() {
    let init = WireOutcome::InitFailure("error tf-init for 'web': exit status 1".to_owned());
    for outcome in [init, WireOutcome::Failure("error tf-apply for 'web': exit status 1".to_owned())] {
        let call = ended(outcome);
        assert_eq!([transfer(&call, 13), transfer(&call, 14)], [call.clone(), call]);
    }
}

#[test]
fn unready_instances_are_dropped_at_version_13_and_failed_services_are_not() {
    use crate::definition::{FailedServices, UnreadyInstances};

    let stdout = "quorate-unready-instances: {\"web-3\": \"down\"}\nquorate-failed-services: {\"shop\": \"no\"}";
    let unready = UnreadyInstances::parse(stdout, str::to_owned).unwrap();
    let failed = FailedServices::parse(stdout, [], str::to_owned).unwrap();
    for (failed, old) in [(None, WireOutcome::Success), (Some(failed.clone()), WireOutcome::FailedServices(failed))] {
        let call = ended(WireOutcome::UnreadyInstances(unready.clone(), failed));
        assert_eq!([transfer(&call, 13), transfer(&call, 14)], [ended(old), call]);
    }
}

#[test]
fn at_version_14_the_wording_decides_nothing() {
    for call in [
        cancel(CancelReason::Requested(PREEMPTED.to_owned())),
        ended(WireOutcome::Failure("error tf-init for 'web', says a command".to_owned())),
        ended(WireOutcome::InitFailure("other words".to_owned())),
    ] {
        assert_eq!(transfer(&call, 14), call);
    }
    let reworded = Hold { text: "other words".to_owned(), ..unsaved_state() };
    let StateRequest::Hold(_, status) = transfer_hold(reworded, 14) else { panic!("not a hold") };
    assert_eq!(status.as_ref(), unsaved_state().push_status());
}

/// Release 0.9.0 reads the status from these words too.
#[test]
fn a_hold_has_its_push_status_in_its_text_at_version_13() {
    let StateRequest::Hold(_, status) = transfer_hold(unsaved_state(), 13) else { panic!("not a hold") };
    assert_eq!(status.as_ref(), unsaved_state().push_status());
}

#[test]
fn version_13_gets_the_variant_numbers_of_release_0_9_0() {
    let bytes = |call: &Call| codec::encode(&*write_call(call, &version(13))).unwrap();
    let preempted = bytes(&cancel(CancelReason::Preempted));
    assert_eq!(preempted, [&[8][..], &RUN.into_bytes(), &[18], b"another run is due", &[1, 3, 0]].concat());
    for outcome in
        [WireOutcome::Failure, WireOutcome::InitFailure, WireOutcome::ConnectFailure].map(|kind| kind("e".to_owned()))
    {
        assert!(bytes(&ended(outcome)).ends_with(&[4, 1, b'e', 0, 0, 0, 0]));
    }
    let request = write_state_call(hold_call(unsaved_state()), &version(13)).request;
    assert_eq!(codec::encode(&request).unwrap()[0], 13);
}

#[test]
fn a_reason_is_split_into_clauses_with_their_absent_members() {
    let reason = "no quorum: 1 of 3 voters are alive; missing: a2, a3; a1 gets no response from a2 at 10.0.0.2:8559";
    let clauses: Vec<_> = reason_clauses(reason).map(|clause| (clause.text, clause.absent.join(" "))).collect();
    let expected = [
        ("1 of 3 voters are alive", ""),
        ("missing: a2, a3", "a2 a3"),
        ("a1 gets no response from a2 at 10.0.0.2:8559", "a2"),
    ];
    assert_eq!(clauses, expected.map(|(text, absent)| (text.to_owned(), absent.to_owned())));
    assert_eq!(reason_clauses("").count(), 0);
}

#[test]
fn limit_errors_are_classified_and_distinguished_from_outages() {
    use Limit::{Connections, OpenFiles, RequestRate};
    for (error, expected) in [
        ("cannot reach Consul at c: Connection reset by peer (os error 104)", Some(Connections)),
        ("cannot reach Consul at c: connection closed before message completed", Some(Connections)),
        ("Unexpected response code: 429 (Your IP is issuing too many concurrent connections)", Some(Connections)),
        ("cannot reach Consul at c: operation was canceled: connection was not ready", Some(Connections)),
        ("Nomad at http://n answers 429 Too Many Requests for /v1/services", Some(Connections)),
        ("Nomad at http://n returned 429 Too Many Requests for /v1/services", Some(Connections)),
        ("Unexpected response code: 429 (slow down)", Some(RequestRate)),
        ("Unexpected response code: 500 (RPC rate limit exceeded)", Some(RequestRate)),
        ("Kubernetes at https://k answers 429 Too Many Requests", Some(RequestRate)),
        ("Kubernetes at https://k returned 429 Too Many Requests", Some(RequestRate)),
        ("Vault answered 429 for \"sys/capabilities-self\": quota", Some(RequestRate)),
        ("cannot reach Consul at c: Too many open files (os error 24)", Some(OpenFiles)),
        ("cannot reach Consul at c: No file descriptors available (os error 24)", Some(OpenFiles)),
        ("cannot reach Consul at c:4290: Connection refused (os error 111)", None),
        ("cannot reach Vault at v: Connection reset by peer (os error 104)", None),
        ("Unexpected response code: 403 (ACL not found)", None),
    ] {
        assert_eq!(limit(error), expected, "{error}");
    }
}

fn version(number: u8) -> ClusterVersion {
    ClusterVersion { number, ..ClusterVersion::default() }
}

/// Returns a call as its receiver reads it.
fn transfer(call: &Call, number: u8) -> Call {
    read_call(codec::decode_frame(&codec::encode(&*write_call(call, &version(number))).unwrap()).unwrap())
}

fn transfer_hold(hold: Hold, number: u8) -> StateRequest {
    let sent = codec::encode(&write_state_call(hold_call(hold), &version(number))).unwrap();
    read_state_call(codec::decode_frame(&sent).unwrap()).request
}

fn cancel(reason: CancelReason) -> Call {
    Call::Cancel { run: RUN, reason, grace: Some(Duration::from_secs(3)) }
}

fn ended(outcome: WireOutcome) -> Call {
    let from = ExecutorProcess { id: MemberId::new("a2").unwrap(), boot: BootNonce([1; 16]) };
    Call::Ended { from, run: RUN, attempt: 0, end: RunEnd { outcome, ..RunEnd::not_started(String::new()) } }
}

fn unsaved_state() -> Hold {
    Hold::unsaved_in_backend("web", RUN, &"a2", "/data/errored.tfstate", "tofu state push errored.tfstate")
}

fn hold_call(hold: Hold) -> StateCall {
    let push_status = hold.push_status().cloned();
    StateCall { task: "web".into(), caller: StateCaller::Operator, request: StateRequest::Hold(hold, push_status) }
}
