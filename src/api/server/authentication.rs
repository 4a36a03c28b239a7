//! Authenticates a request by its token, certificate or socket, and checks the caller's permission.

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use actix_web::http::header::AUTHORIZATION;
use quorate_agent::handle::{ApiRequest, Caller, Handle};
use quorate_core::access::{Identity, Locked, Secret, TokenError, TokenIdentity, UNKNOWN_UID, UnknownToken};

use super::caller::is_local_administrator;
use super::forward;
use super::response::ServerResponse;
use crate::handlers::access::{AccessDenied, authorize};
use crate::handlers::error::ApiError;
use crate::routes::Operation;
use crate::{ApiContext, FollowerRequests, limits};

/// The header that Consul clients use for a token.
const CONSUL_TOKEN_HEADER: &str = "x-consul-token";

/// Checks a request before its body is read. Stores the identity in `caller` as far as it is known, also after a
/// rejection.
pub(crate) async fn check_request(
    request: &HttpRequest,
    context: &ApiContext,
    operation: &Operation,
    caller: &mut Caller,
) -> Result<(), AccessDenied> {
    let authorizer = &context.handle.authorizer;
    let Some(rules) = authorizer.rules() else { return authorize_caller(context, operation, caller) };
    if operation.is_read_only && rules.open.contains(request.path()) {
        return Ok(());
    }
    // The local administrator needs no token, so a wrong one must not lock it out.
    let text = if is_local_administrator(request, context) { None } else { token(request)? };
    let Some(text) = text else { return authorize_caller(context, operation, caller) };
    let address = request.peer_addr().map(|peer| peer.ip());
    let secret = Secret::parse(&text);
    let token_id = secret.as_ref().map_or_else(|_| short_hash(&text), |secret| secret.hash().short());
    let record_failure = || address.into_iter().for_each(|address| authorizer.record_failure(address, token_id));
    if let Some(address) = address {
        authorizer.check_lockout(address, token_id).map_err(|Locked(remaining)| AccessDenied::LockedOut(remaining))?;
    }
    let hash = match secret {
        Ok(secret) => secret.hash(),
        Err(error) => {
            record_failure();
            return Err(AccessDenied::invalid_token(&error.to_string()));
        }
    };
    let (accessor, description) = (String::new(), String::new());
    caller.identity = Identity::Token(TokenIdentity { hash, accessor, description });
    if authorizer.admit(caller).is_err() {
        // The token may be new, created on another agent.
        let may_be_new = !address.is_some_and(|address| authorizer.recently_failed(address, token_id));
        let cluster = context.handle.cluster();
        let is_follower = cluster.high_availability && !cluster.is_leader;
        // The leader checks a forwarded request again.
        let is_forwarded = operation.route.requires_leader() && context.follower_requests == FollowerRequests::Forward;
        if may_be_new && is_follower && is_forwarded {
            return match query_leader(&context.handle, caller).await {
                Ok(()) => Ok(()),
                Err(denial) => {
                    if matches!(denial, AccessDenied::Unauthenticated(_)) {
                        record_failure();
                    }
                    Err(denial)
                }
            };
        }
        if may_be_new && is_follower {
            tokio::time::sleep(limits::UNKNOWN_TOKEN_TIMEOUT).await;
        }
    }
    let outcome = authorizer.admit(caller);
    match (&outcome, address) {
        (Ok(_), Some(address)) => authorizer.record_success(address, token_id),
        (Ok(_), None) => {}
        (Err(UnknownToken), _) => record_failure(),
    }
    authorize_caller(context, operation, caller)
}

/// Checks the permission of a known caller.
fn authorize_caller(context: &ApiContext, operation: &Operation, caller: &mut Caller) -> Result<(), AccessDenied> {
    let (identity, roles) = context.handle.authorizer.admit(caller)?;
    caller.identity = identity;
    let permission = operation.required_permission();
    authorize(caller, &roles, &permission).map_err(|denial| match (&caller.identity, &context.admin_socket) {
        // This may be root already, so `sudo` would not help.
        (Identity::Socket { uid: UNKNOWN_UID, .. }, Some(socket)) => AccessDenied::Forbidden(format!(
            "this request requires {permission}, but the kernel does not tell the agent which user sent it. Root and \
             the agent's user have full access with -http-addr unix://{}",
            socket.display()
        )),
        _ => denial,
    })
}

/// Asks the leader about a token that this agent does not know. This happens before the body is read, so that attackers
/// cannot make two agents store their data.
async fn query_leader(handle: &Handle, caller: &Caller) -> Result<(), AccessDenied> {
    let request = ApiRequest {
        method: "GET".to_owned(),
        target: "/v1/tokens/self".to_owned(),
        body: Vec::new(),
        request_id: uuid::Uuid::new_v4().to_string(),
        caller: caller.clone(),
    };
    let operation = Operation::from_forwarded(&request);
    let ServerResponse { response, retry_after, .. } = forward::send(handle, &operation, request).await;
    match response.status {
        200 => Ok(()),
        401 => Err(UnknownToken.into()),
        status => {
            let error = ApiError::from_response(&response).unwrap_or_else(|| {
                let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
                ApiError::new(status, "the leader did not respond to the token lookup")
            });
            Err(AccessDenied::Unverified { error, retry_after })
        }
    }
}

/// The token of the request, if there is one. Other kinds of `Authorization` are ignored.
fn token(request: &HttpRequest) -> Result<Option<String>, AccessDenied> {
    let read_header = |name: &str| -> Result<Option<String>, AccessDenied> {
        let Some(value) = request.headers().get(name) else { return Ok(None) };
        let text = value.to_str().map_err(|_| AccessDenied::invalid_token(&TokenError::MissingPrefix.to_string()))?;
        Ok(Some(text.trim().to_owned()))
    };
    let bearer = read_header(AUTHORIZATION.as_str())?.and_then(|text| {
        let (scheme, token) = text.split_once(' ')?;
        scheme.eq_ignore_ascii_case("bearer").then(|| token.trim().to_owned())
    });
    let consul = read_header(CONSUL_TOKEN_HEADER)?;
    Ok(bearer.or(consul).filter(|token| !token.is_empty()))
}

/// Returns a short hash, to distinguish strings without storing them.
fn short_hash(text: &str) -> u64 {
    blake3::hash(text.as_bytes()).as_bytes().iter().take(8).fold(0, |acc, byte| (acc << 8) | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;

    fn sent(headers: &[(&'static str, &str)]) -> Result<Option<String>, AccessDenied> {
        let request = headers.iter().fold(TestRequest::get(), |request, header| request.insert_header(*header));
        token(&request.to_http_request())
    }

    #[test]
    fn the_token_is_read_from_the_authorization_or_consul_token_header() {
        assert_eq!(sent(&[]), Ok(None));
        assert_eq!(sent(&[("authorization", "Bearer qrt_1")]), Ok(Some("qrt_1".to_owned())));
        assert_eq!(sent(&[("authorization", "bearer  qrt_1 ")]), Ok(Some("qrt_1".to_owned())));
        assert_eq!(sent(&[("x-consul-token", "qrt_2")]), Ok(Some("qrt_2".to_owned())));
        assert_eq!(
            sent(&[("authorization", "Bearer qrt_1"), ("x-consul-token", "qrt_2")]),
            Ok(Some("qrt_1".to_owned()))
        );
        assert_eq!(
            sent(&[("authorization", "Basic cm9vdDo="), ("x-consul-token", "qrt_2")]),
            Ok(Some("qrt_2".to_owned()))
        );
        assert_eq!(sent(&[("authorization", "Basic cm9vdDo=")]), Ok(None));
        assert_eq!(sent(&[("authorization", "Bearer ")]), Ok(None));
        assert!(sent(&[("authorization", "Bearer \u{e9}")]).is_err());
    }
}
