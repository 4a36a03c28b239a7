//! Creates, shows, revokes and rotates tokens on the leader. A secret is only returned when it is generated.

use actix_web::http::StatusCode;
use jiff::Timestamp;
use quorate_agent::access::{Authorizer, CreatedToken, NewToken, TokenStoreError};
use quorate_agent::handle::ApiResponse;
use quorate_core::access::{AnonymousPolicy, Identity, TokenRecord};
use quorate_core::definition::duration;

use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use crate::bodies::{TokenBody, TokenMade, TokenRevoked, TokenRole, TokenSelf, TokenText, TokenWanted, Tokens};

/// `GET /v1/tokens`.
pub(crate) fn list(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let authorizer = authorizer(context)?;
    let tokens =
        authorizer.token_table().tokens().iter().map(|(accessor, record)| token_body(accessor, record)).collect();
    Ok(json(StatusCode::OK, &Tokens { tokens, request_id: call.id() }))
}

/// `POST /v1/tokens`.
pub(crate) async fn create(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let authorizer = authorizer(context)?;
    let new_token = parse_request(call.body)?;
    Ok(created_response(call, StatusCode::CREATED, &authorizer.create(new_token, call.caller).await?))
}

/// `POST /v1/tokens/bootstrap`.
pub(crate) async fn bootstrap(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let authorizer = authorizer(context)?;
    Ok(created_response(call, StatusCode::CREATED, &authorizer.bootstrap(call.caller).await?))
}

/// `GET /v1/tokens/{accessor}`.
pub(crate) fn show(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let authorizer = authorizer(context)?;
    let (accessor, token_table) = (call.path_param, authorizer.token_table());
    let record = token_table.get(accessor).ok_or_else(|| TokenStoreError::NotFound(accessor.to_owned()))?;
    Ok(json(StatusCode::OK, &TokenText { token: token_body(accessor, record), request_id: call.id() }))
}

/// `DELETE /v1/tokens/{accessor}`.
pub(crate) async fn revoke(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let authorizer = authorizer(context)?;
    authorizer.revoke(call.path_param, call.caller).await?;
    let (revoked, request_id) = (call.path_param.to_owned(), call.id());
    Ok(json(StatusCode::OK, &TokenRevoked { revoked, request_id }))
}

/// `POST /v1/tokens/{accessor}/rotate`.
pub(crate) async fn rotate(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let authorizer = authorizer(context)?;
    Ok(created_response(call, StatusCode::OK, &authorizer.rotate(call.path_param, call.caller).await?))
}

/// Returns the authorizer, or an error if access control is disabled.
fn authorizer<'a>(context: &LeaderContext<'a>) -> Result<&'a Authorizer, TokenStoreError> {
    let authorizer = &context.handle.authorizer;
    if authorizer.rules().is_some() { Ok(authorizer) } else { Err(TokenStoreError::Disabled) }
}

impl From<TokenStoreError> for ApiError {
    fn from(error: TokenStoreError) -> Self {
        let status = match error {
            TokenStoreError::NotLeader => return Self::NotLeader,
            TokenStoreError::NotFound(_) => StatusCode::NOT_FOUND,
            TokenStoreError::Invalid(_) => StatusCode::BAD_REQUEST,
            TokenStoreError::Disabled | TokenStoreError::Conflict(_) => StatusCode::CONFLICT,
            TokenStoreError::LeadershipLost => StatusCode::GATEWAY_TIMEOUT,
        };
        Self::new(status, error)
    }
}

fn parse_request(body: &[u8]) -> ApiResult<NewToken> {
    let request: TokenWanted = serde_json::from_slice(body).map_err(|error| {
        ApiError::invalid(format!(
            "the request body must be like {{\"role\": \"read\", \"tasks\": [\"web-*\"], \"ttl\": \"720h\"}}: {error}"
        ))
    })?;
    let parse_seconds = |text: &String| {
        let ttl = duration::parse(text)
            .map_err(|_| ApiError::invalid(format!("ttl must be a duration such as 720h, not {text:?}")))?;
        i64::try_from(ttl.as_secs()).map_err(|_| ApiError::invalid(format!("the ttl {text:?} is too long")))
    };
    let ttl = request.ttl.as_ref().filter(|text| !text.is_empty()).map(parse_seconds).transpose()?;
    Ok(NewToken { role: request.role, tasks: request.tasks, description: request.description, ttl })
}

fn created_response(call: &Call<'_>, status: StatusCode, created: &CreatedToken) -> ApiResponse {
    let token = token_body(&created.accessor, &created.record);
    json(status, &TokenMade { token, secret: created.secret.reveal(), request_id: call.id() })
}

/// `GET /v1/tokens/self`: who the caller is, and what it may do. It works without access control too.
pub(crate) fn show_self(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResponse {
    let (authorizer, roles) = (&context.handle.authorizer, context.roles);
    let identity = &call.caller.identity;
    let token = match identity {
        Identity::Token(token) => {
            authorizer.token_table().get(&token.accessor).map(|record| token_body(&token.accessor, record))
        }
        _ => None,
    };
    let caller_roles = roles
        .identity_roles()
        .iter()
        .map(|scoped| TokenRole { role: scoped.role.as_str().to_owned(), tasks: scoped.tasks.patterns().to_vec() });
    let is_reader = call.caller.is_local_reader();
    let default_policy = authorizer.rules().map_or(AnonymousPolicy::Write, |rules| rules.default);
    let body = TokenSelf {
        kind: identity.kind().to_owned(),
        name: identity.to_string(),
        address: call.caller.address.clone(),
        agent: call.caller.agent.clone(),
        access: authorizer.rules().is_some(),
        anonymous: if is_reader { AnonymousPolicy::Read } else { default_policy }.into(),
        roles: if authorizer.rules().is_some() || is_reader { caller_roles.collect() } else { Vec::new() },
        token,
        request_id: call.id(),
    };
    json(StatusCode::OK, &body)
}

fn token_body(accessor: &str, record: &TokenRecord) -> TokenBody {
    let format_time = |seconds: i64| {
        let time = Timestamp::from_second(seconds).ok();
        time.map_or_else(String::new, |time| format!("{time:.0}"))
    };
    TokenBody {
        accessor: accessor.to_owned(),
        description: record.description.clone(),
        role: record.role.into(),
        tasks: record.tasks.clone(),
        created: format_time(record.created),
        created_by: record.created_by.clone(),
        expires: record.expires.map(format_time),
        last_used: record.used.map(format_time),
        rotated: record.rotated.map(format_time),
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::access::Role;

    use super::*;

    #[test]
    fn a_request_is_parsed_or_its_error_explained() {
        let body = br#"{"role": "operate", "tasks": ["web-*"], "description": "ci", "ttl": "1h30m"}"#;
        let expected = NewToken {
            role: Role::Operate,
            tasks: vec!["web-*".to_owned()],
            description: "ci".to_owned(),
            ttl: Some(5400),
        };
        assert_eq!(parse_request(body), Ok(expected));
        assert_eq!(parse_request(br#"{"role": "read"}"#).map(|it| (it.ttl, it.tasks.len())), Ok((None, 0)));
        for (body, part) in [
            (&br"{}"[..], "missing field `role`"),
            (br#"{"role": "god"}"#, "unknown variant `god`"),
            (br#"{"role": "read", "task": "x"}"#, "unknown field `task`"),
            (br#"{"role": "read", "ttl": "soon"}"#, "such as 720h, not \"soon\""),
            (br#"{"role": "read", "ttl": "-1h"}"#, "such as 720h"),
            (br"", "the request body must be like"),
        ] {
            let text = parse_request(body).unwrap_err().to_string();
            assert!(text.contains(part), "{text}");
        }
    }
}
