//! Requests about Terraform state between an agent and the leader, in the form for control connections.

use std::time::Duration;

use quorate_proto::MemberId;
use quorate_proto::codec::{self, CodecError};

use crate::access::Caller;
use crate::peer::api_request::{ApiRequest, ApiResponse};
use crate::state::{StateAnswer, StateCall};

/// Path on which an agent asks the leader. Only over the control connection.
pub const PATH: &str = "/internal/state";
/// Timeout of the leader, which sends a state of up to 16 MiB to every voter.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// The request of `agent` to the leader.
pub(super) fn request(call: &StateCall, agent: &MemberId) -> Result<ApiRequest, CodecError> {
    let (method, target, body) = ("POST".to_owned(), PATH.to_owned(), codec::encode(call)?);
    Ok(ApiRequest { method, target, body, request_id: String::new(), caller: Caller::member(agent) })
}

/// Reads the leader's answer.
pub(super) fn answer(response: &ApiResponse, leader: &impl std::fmt::Display) -> StateAnswer {
    codec::decode_frame(&response.body)
        .unwrap_or_else(|error| StateAnswer::Unknown(format!("{leader} sent an answer that cannot be read: {error}")))
}
