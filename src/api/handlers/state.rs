//! Terraform state over HTTP: for runs (`runs`, Terraform's `http` backend on a listener of its own) and for people
//! (`/v1/cluster/state`, task paths that the leader answers).
//!
//! | method and path | |
//! |---|---|
//! | `GET /v1/cluster/state` | all tasks, without contents |
//! | `GET /v1/cluster/state/<task>[?version=N]` | a content, byte for byte |
//! | `PUT /v1/cluster/state/<task>[?force=true]` | puts a content in place; the task must exist, unless it is forced |
//! | `GET /v1/cluster/state/<task>/history` | one task, without contents |
//! | `POST /v1/cluster/state/<task>/restore?version=N` | an old version becomes the current one |
//! | `POST /v1/cluster/state/<task>/dismiss` | forgets what was set aside |

use actix_web::http::StatusCode;

use super::call::{Call, name_in_path};
use super::error::{JSON, Shape, json};
use super::query::form_pairs;
use crate::access::{Role, ScopedRoles};
use crate::agent::handle::{ApiRequest, ApiResponse, TasksSnapshot};
use crate::api::bodies::{StateChanged, States, TaskState};
use crate::api::routes::path::below;
use crate::state::{Caller, Request, StateAnswer, StateCall, StateService};

const COLLECTION: &str = "/v1/cluster/state";
/// How many similar names an error lists.
const SIMILAR_MAX: usize = 5;

/// Whether a path is one of the table above.
pub(crate) fn is_state_path(path: &str) -> bool {
    below(path, COLLECTION).is_some()
}

/// Answers an operator's request on the leader, with one call of `service`. A list has only the states that the caller
/// may see.
pub async fn answer(service: &dyn StateService, request: &ApiRequest, roles: &ScopedRoles) -> ApiResponse {
    let call = Call::new(request);
    match parse(&call) {
        Ok(asked) => {
            let mut answer = service.handle(asked).await;
            if let StateAnswer::Listed(states) = &mut answer {
                states.retain(|state| roles.allow_task(Role::Read, &state.task));
            }
            write(&call, answer)
        }
        Err((status, why)) => call.error(status, Shape::WithId, &why),
    }
}

/// Refuses to store a state for a task that does not exist, because its name may be a typing error. `force=true` allows
/// it, so that a state can be there before its task.
pub(crate) fn refuse_unknown_task(call: &Call<'_>, tasks: &TasksSnapshot, roles: &ScopedRoles) -> Option<ApiResponse> {
    let raw = below(call.path, COLLECTION).filter(|raw| call.method == "PUT" && !raw.contains('/'))?;
    // Errors in the name or in `force` are answered later.
    let name = name_in_path(call, raw).ok().filter(|name| !name.is_empty())?;
    if force(call) != Ok(false) || tasks.specs.iter().any(|spec| spec.name == name) {
        return None;
    }
    let known = tasks.specs.iter().map(|spec| spec.name.as_str()).filter(|task| roles.allow_task(Role::Read, task));
    let near = similar(&name, known);
    let near = if near.is_empty() { String::new() } else { format!("; similar names: {}", near.join(", ")) };
    let text = format!(
        "there is no task '{name}'{near}; force=true (-force) stores a state for a task that does not exist yet"
    );
    Some(call.error(StatusCode::NOT_FOUND, Shape::WithId, &text))
}

/// The names that were probably meant, the most similar first: a third of the letters differ, or one contains the other.
fn similar<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let word = name.to_ascii_lowercase();
    let distance = |task: &'a str| {
        let task_word = task.to_ascii_lowercase();
        let distance = strsim::damerau_levenshtein(&word, &task_word);
        let is_near = distance <= task.len().max(3) / 3 || task_word.contains(&word) || word.contains(&task_word);
        is_near.then_some((distance, task))
    };
    let mut near: Vec<(usize, &str)> = known.filter_map(distance).collect();
    near.sort_unstable();
    near.into_iter().take(SIMILAR_MAX).map(|(_, task)| task).collect()
}

/// The request of an operator.
fn parse(call: &Call<'_>) -> Result<StateCall, (StatusCode, String)> {
    let bad = |why: String| (StatusCode::BAD_REQUEST, why);
    let rest = below(call.path, COLLECTION).unwrap_or_default();
    let (raw, verb) = rest.split_once('/').unwrap_or((rest, ""));
    let task = name_in_path(call, raw).map_err(bad)?.into_owned();
    let request = match (call.method, task.as_str(), verb) {
        ("GET", "", "") => Request::List,
        ("GET", _, "") => Request::Get { version: version(call).map_err(bad)? },
        ("PUT", name, "") if !name.is_empty() => {
            Request::Push { content: call.body.to_vec(), force: force(call).map_err(bad)? }
        }
        ("GET", _, "history") => Request::Show,
        ("POST", _, "restore") => {
            let why = || "the parameter version is missing: restore?version=N (see history)".to_owned();
            Request::Restore { version: version(call).and_then(|number| number.ok_or_else(why)).map_err(bad)? }
        }
        ("POST", _, "dismiss") => Request::Dismiss,
        (_, _, "" | "history" | "restore" | "dismiss") => {
            let why = format!("'{}' is not a method of {}", call.method, call.path);
            return Err((StatusCode::METHOD_NOT_ALLOWED, why));
        }
        _ => return Err((StatusCode::NOT_FOUND, format!("there is no {}", call.path))),
    };
    Ok(StateCall { task, caller: Caller::Operator, request })
}

fn version(call: &Call<'_>) -> Result<Option<u64>, String> {
    let given = form_pairs(call.query).into_iter().find(|(key, _)| key == "version");
    given.map(|(_, text)| text.parse().map_err(|_| format!("version must be a number, not {text:?}"))).transpose()
}

fn force(call: &Call<'_>) -> Result<bool, String> {
    match form_pairs(call.query).into_iter().find(|(key, _)| key == "force") {
        None => Ok(false),
        Some((_, text)) => text.parse().map_err(|_| format!("force must be true or false, not {text:?}")),
    }
}

fn write(call: &Call<'_>, answer: StateAnswer) -> ApiResponse {
    let request_id = call.request_id.to_owned();
    match answer {
        StateAnswer::Content { content, .. } => {
            ApiResponse { status: 200, content_type: JSON.to_owned(), body: content }
        }
        StateAnswer::Done => json(StatusCode::OK, &StateChanged { request_id }),
        StateAnswer::Shown(summary) => json(StatusCode::OK, &TaskState { state: *summary, request_id }),
        StateAnswer::Listed(states) => json(StatusCode::OK, &States { states, request_id }),
        other => {
            let (status, why) = refusal(&other);
            call.error(status, Shape::WithId, &why)
        }
    }
}

/// Status and text for an answer that is not a success.
pub(crate) fn refusal(answer: &StateAnswer) -> (StatusCode, String) {
    match answer {
        StateAnswer::Content { .. } | StateAnswer::Done | StateAnswer::Shown(_) | StateAnswer::Listed(_) => {
            (StatusCode::OK, String::new())
        }
        StateAnswer::Nothing => (StatusCode::NOT_FOUND, "there is no such state, or no such version of it".to_owned()),
        StateAnswer::Locked { .. } => (StatusCode::LOCKED, "the state is locked by a run".to_owned()),
        StateAnswer::Fenced { why, .. } | StateAnswer::Conflict(why) => (StatusCode::CONFLICT, why.clone()),
        StateAnswer::Invalid(why) => (StatusCode::BAD_REQUEST, why.clone()),
        StateAnswer::NoLeader(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("no agent leads at the moment: {why}")),
        StateAnswer::Unknown(why) => (StatusCode::GATEWAY_TIMEOUT, why.clone()),
        StateAnswer::Unavailable(why) => (StatusCode::NOT_IMPLEMENTED, why.clone()),
        StateAnswer::Broken(why) => (StatusCode::INTERNAL_SERVER_ERROR, why.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::TaskSpec;
    use crate::task::spec::Work;

    fn request(method: &str, target: &str) -> ApiRequest {
        ApiRequest {
            method: method.to_owned(),
            target: target.to_owned(),
            body: b"x".to_vec(),
            request_id: String::new(),
            caller: crate::agent::handle::Caller::unknown(),
        }
    }

    fn parsed(method: &str, target: &str) -> Result<(String, Request), u16> {
        let request = request(method, target);
        parse(&Call::new(&request)).map(|call| (call.task, call.request)).map_err(|(status, _)| status.as_u16())
    }

    #[test]
    fn every_operator_request_is_parsed() {
        let ok = |task: &str, request| Ok((task.to_owned(), request));
        for (method, target, expected) in [
            ("GET", "/v1/cluster/state", ok("", Request::List)),
            ("GET", "/v1/cluster/state/fw", ok("fw", Request::Get { version: None })),
            ("GET", "/v1/cluster/state/fw?version=3", ok("fw", Request::Get { version: Some(3) })),
            ("PUT", "/v1/cluster/state/fw", ok("fw", Request::Push { content: b"x".to_vec(), force: false })),
            ("PUT", "/v1/cluster/state/fw?force=true", ok("fw", Request::Push { content: b"x".to_vec(), force: true })),
            ("GET", "/v1/cluster/state/fw/history", ok("fw", Request::Show)),
            ("POST", "/v1/cluster/state/fw/restore?version=2", ok("fw", Request::Restore { version: 2 })),
            ("POST", "/v1/cluster/state/fw/dismiss", ok("fw", Request::Dismiss)),
            ("POST", "/v1/cluster/state/fw/restore", Err(400)),
            ("GET", "/v1/cluster/state/fw?version=x", Err(400)),
            ("PUT", "/v1/cluster/state/fw?force=maybe", Err(400)),
            ("PUT", "/v1/cluster/state", Err(405)),
            ("DELETE", "/v1/cluster/state/fw", Err(405)),
            ("GET", "/v1/cluster/state/fw/else", Err(404)),
            ("GET", "/v1/cluster/state/a%2Fb", Err(400)),
        ] {
            assert_eq!(parsed(method, target), expected, "{method} {target}");
        }
    }

    #[test]
    fn a_state_for_an_unknown_task_must_be_forced() {
        let spec = |name: &str| std::sync::Arc::new(TaskSpec::new(name, Work::Command { argv: Vec::new() }));
        let tasks = TasksSnapshot { specs: vec![spec("fw"), spec("web")], ..TasksSnapshot::default() };
        let refused = |method: &str, target: &str| {
            let request = request(method, target);
            let refused = refuse_unknown_task(&Call::new(&request), &tasks, &ScopedRoles::everything())?;
            Some((refused.status, String::from_utf8(refused.body).unwrap()))
        };
        let (status, text) = refused("PUT", "/v1/cluster/state/wep").unwrap();
        assert!(status == 404 && text.contains("there is no task 'wep'; similar names: web; force=true"), "{text}");
        for (method, target) in [
            ("PUT", "/v1/cluster/state/web"),
            ("PUT", "/v1/cluster/state/wep?force=true"),
            ("GET", "/v1/cluster/state/wep"),
            ("POST", "/v1/cluster/state/wep/dismiss"),
        ] {
            assert_eq!(refused(method, target), None, "{method} {target}");
        }
    }

    #[test]
    fn names_that_were_probably_meant_are_similar() {
        let known = ["firewall", "firewall-2", "web", "wall", "db"];
        let near = |name: &str| similar(name, known.into_iter());
        assert_eq!(near("firewal"), ["firewall", "firewall-2"]);
        assert_eq!(near("Web"), ["web"]);
        assert_eq!(near("fire"), ["firewall", "firewall-2"]);
        assert!(near("nosuch").is_empty());
    }

    #[test]
    fn state_paths_are_recognised() {
        for (path, is) in [
            ("/v1/cluster/state", true),
            ("/v1/cluster/state/fw/history", true),
            ("/v1/cluster/states", false),
            ("/v1/state/fw", false),
        ] {
            assert_eq!(is_state_path(path), is, "{path}");
        }
    }
}
