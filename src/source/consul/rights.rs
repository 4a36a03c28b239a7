//! Finds out whether an empty or shrunken answer is the truth.
//!
//! Consul does not refuse a list that a token may not read. It leaves the entries out and answers 200. Since 1.11 a
//! header says so, but not to the anonymous token, not from the streaming backend, and also if only entries of no
//! interest are hidden. So the agent asks Consul for the rights of its token:
//!
//! - for each service, node and key that has vanished from an answer, or since the last run of a former leader;
//! - for the subject of the query, if its first answer is empty and no run has seen anything.
//!
//! What no leader has seen does not count, so a token may be limited to some services, nodes or keys.

use std::fmt;
use std::sync::Arc;

use reqwest::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};

use super::answer::Content;
use super::client::{Client, READ_TIMEOUT};
use super::error::ConsulError;
use super::plan::{self, Compiled};
use super::request::{Endpoint, Scope};
use crate::task::consul_query::{CatalogQuery, ConsulQuery, RegexpQuery};
use crate::task::{Data, Seen};

/// The endpoint with which Consul's web page asks for its rights. It needs none itself.
const AUTHORIZE: [&str; 4] = ["v1", "internal", "acl", "authorize"];
/// Consul answers for this many rights in one request.
pub(super) const BATCH: usize = 64;
/// How many missing rights an error names.
const NAMED_MAX: usize = 3;

/// The right to read something. An empty name stands for everything that has no rule of its own.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Right {
    Service(String),
    Node(String),
    Key(String),
}

impl Right {
    fn parts(&self) -> (&'static str, &str) {
        match self {
            Self::Service(name) => ("service", name),
            Self::Node(name) => ("node", name),
            Self::Key(name) => ("key", name),
        }
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (resource, name) = self.parts();
        write!(f, "{resource}:read for {name:?}")
    }
}

/// What an answer is compared with.
#[derive(Debug, Clone, Default)]
pub(super) enum Before {
    #[default]
    Nothing,
    /// The names that the last runs have seen, under any leader.
    Run(Arc<Seen>),
    /// The last answer that counted.
    Answer(Arc<Data>),
}

impl Before {
    pub(super) fn is_empty(&self) -> bool {
        match self {
            Self::Nothing => true,
            Self::Run(seen) => seen.is_empty(),
            Self::Answer(data) => data.is_empty(),
        }
    }

    /// The rights that this proves and the answer does not. `None`: there is nothing to compare.
    fn vanished(&self, data: &Data) -> Option<Vec<Right>> {
        match self {
            Self::Nothing => None,
            Self::Run(seen) => Some(of(&seen.without(&Seen::of(data)))),
            Self::Answer(old) => Some(of(&Seen::of(old).without(&Seen::of(data)))),
        }
    }
}

/// An answer that may lack hidden entries.
#[derive(Debug, Clone)]
pub(super) struct Inquiry {
    pub(super) query: ConsulQuery,
    pub(super) before: Before,
    pub(super) data: Arc<Data>,
    /// Consul has said that it left out instances or keys of this query.
    pub(super) is_filtered: bool,
}

/// Why an answer counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Clearance {
    /// Consul has no ACLs.
    NoAcls,
    /// The token has the rights.
    Allowed,
}

/// Whether the answer counts only after [`verify`].
pub(super) fn is_doubtful(query: &ConsulQuery, before: &Before, data: &Data) -> bool {
    // Consul refuses a single key with 403.
    let is_list = !matches!(query, ConsulQuery::Kv(query) if !query.recurse);
    is_list && before.vanished(data).map_or_else(|| data.is_empty(), |rights| !rights.is_empty())
}

/// The rights to read these names.
pub(super) fn of(seen: &Seen) -> Vec<Right> {
    let services = seen.services.iter().cloned().map(Right::Service);
    let nodes = seen.nodes.iter().cloned().map(Right::Node);
    services.chain(nodes).chain(seen.keys.iter().cloned().map(Right::Key)).collect()
}

/// With these rights, an empty first answer counts.
pub(super) fn for_all_of(query: &ConsulQuery) -> Vec<Right> {
    let needs_nodes = matches!(query, ConsulQuery::Service(_) | ConsulQuery::Services(_));
    subjects(query).into_iter().chain(needs_nodes.then(|| Right::Node(String::new()))).collect()
}

/// Asks Consul. Any error means that the answer must not be used.
pub(super) async fn verify(client: &Client, inquiry: &Inquiry) -> Result<Clearance, ConsulError> {
    let Inquiry { query, before, data, is_filtered } = inquiry;
    let scope = plan::catalog(query).scope();
    let needs_nodes = matches!(query, ConsulQuery::Service(_) | ConsulQuery::Services(_));
    let hides_all = || {
        let what = if needs_nodes { "node:read or service:read for all instances" } else { "key:read for all keys" };
        client.hidden(format!("{what} that exist"))
    };
    if let Some(vanished) = before.vanished(data) {
        let Some(denied) = denied(client, &scope, &vanished).await? else { return Ok(Clearance::NoAcls) };
        if !denied.is_empty() {
            return Err(lacks(client, &denied));
        }
        let is_blind = *is_filtered && matches!(before, Before::Run(_)) && data.is_empty();
        return if is_blind { Err(hides_all()) } else { Ok(Clearance::Allowed) };
    }
    let (subjects, any_node) = (subjects(query), Right::Node(String::new()));
    let denied = denied(client, &scope, &for_all_of(query)).await?;
    if let Some(denied) = &denied {
        if subjects.iter().all(|right| denied.contains(right)) {
            let (ConsulQuery::Services(RegexpQuery { regexp, .. }) | ConsulQuery::Catalog(CatalogQuery { regexp, .. })) =
                query
            else {
                return Err(lacks(client, &subjects));
            };
            if listed(client, query).await?.is_none() {
                return Err(client.hidden(format!("service:read for the services that match {regexp:?}")));
            }
        }
        if denied.contains(&any_node) && !sees_nodes(client, query).await? {
            return Err(client.hidden("node:read for the nodes of the instances".to_owned()));
        }
    }
    if *is_filtered {
        return Err(hides_all());
    }
    Ok(if denied.is_some() { Clearance::Allowed } else { Clearance::NoAcls })
}

/// One of these rights shows that the token is meant for the query.
fn subjects(query: &ConsulQuery) -> Vec<Right> {
    match query {
        ConsulQuery::Service(query) => vec![Right::Service(query.name.clone())],
        ConsulQuery::Kv(query) => vec![Right::Key(query.path.clone())],
        ConsulQuery::Services(RegexpQuery { regexp, .. }) | ConsulQuery::Catalog(CatalogQuery { regexp, .. }) => {
            words(regexp).into_iter().map(Right::Service).collect()
        }
    }
}

/// The literal parts of a regexp. Rules name services or their prefixes, and `^web-.*` is for the prefix `web-`. A
/// regexp without such a part is for all services.
fn words(regexp: &str) -> Vec<String> {
    let mut text = String::new();
    let mut letters = regexp.chars();
    while let Some(letter) = letters.next() {
        let skip_to = |letters: &mut std::str::Chars<'_>, ends: &str| letters.find(|it| ends.contains(*it)).and(None);
        let literal = match letter {
            '\\' => letters.next().filter(|escaped| "-_.".contains(*escaped)),
            '[' => skip_to(&mut letters, "]"),
            '{' => skip_to(&mut letters, "}"),
            '(' if letters.as_str().starts_with('?') => skip_to(&mut letters, ":)>"),
            _ => Some(letter).filter(|it| it.is_alphanumeric() || "-_".contains(*it)),
        };
        text.push(literal.unwrap_or(' '));
    }
    let words: Vec<String> = text.split_whitespace().map(ToOwned::to_owned).collect();
    if words.is_empty() { vec![String::new()] } else { words }
}

/// A service of the query that the token sees in the catalog. The catalog does not depend on health or on nodes.
async fn listed(client: &Client, query: &ConsulQuery) -> Result<Option<String>, ConsulError> {
    let [catalog, ..] = plan::sentinels(&plan::catalog(query).scope());
    let Content::Catalog(names) = client.ask(&catalog).await? else { return Ok(None) };
    let compiled = Compiled::new(query)?;
    let is_meant = |name: &&String| match query {
        ConsulQuery::Service(query) => query.name.eq_ignore_ascii_case(name),
        _ => compiled.matches(name),
    };
    Ok(names.keys().find(is_meant).cloned())
}

/// Whether a token that may read only some nodes sees an instance of the query, healthy or not. If there is no
/// instance, any node will do.
async fn sees_nodes(client: &Client, query: &ConsulQuery) -> Result<bool, ConsulError> {
    let scope = plan::catalog(query).scope();
    let endpoint = match listed(client, query).await? {
        Some(name) => Endpoint::Service { scope, name, filter: String::new(), passing: false },
        None => Endpoint::Nodes(scope),
    };
    let (status, body) = client.exchange(client.get(&endpoint, None), &endpoint).await?;
    if status.is_success() { Ok(body.trim_ascii() != b"[]") } else { Err(client.refusal(status, &body)) }
}

/// Those of the rights that the token lacks. `None`: Consul has no ACLs.
pub(super) async fn denied(
    client: &Client,
    scope: &Scope,
    rights: &[Right],
) -> Result<Option<Vec<Right>>, ConsulError> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Decision {
        allow: bool,
    }
    if client.has_no_acls() {
        return Ok(None);
    }
    let mut url = client.url(&AUTHORIZE);
    if !scope.datacenter.is_empty() {
        url.query_pairs_mut().append_pair("dc", &scope.datacenter);
    }
    let mut denied = Vec::new();
    for batch in rights.chunks(BATCH) {
        let questions: Vec<Value> = batch.iter().map(|right| question(client, scope, right)).collect();
        let request = client.request(Method::POST, url.clone()).timeout(READ_TIMEOUT).json(&questions);
        let (status, body) = client.exchange(request, &Endpoint::Leader).await?;
        if !status.is_success() {
            if says_no_acls(status, &body) || is_without_acls(client).await {
                client.note_no_acls();
                return Ok(None);
            }
            return Err(ConsulError::Rights(Box::new(client.refusal(status, &body))));
        }
        let decisions = serde_json::from_slice::<Vec<Decision>>(&body).ok().filter(|all| all.len() == batch.len());
        let decisions = decisions.ok_or_else(|| ConsulError::Answer {
            path: format!("/{}", AUTHORIZE.join("/")),
            why: "it has no decision for each right".to_owned(),
        })?;
        denied.extend(batch.iter().zip(decisions).filter(|(_, it)| !it.allow).map(|(right, _)| right.clone()));
    }
    Ok(Some(denied))
}

fn question(client: &Client, scope: &Scope, right: &Right) -> Value {
    let (resource, name) = right.parts();
    let mut question = json!({"Resource": resource, "Segment": name, "Access": "read"});
    for (parameter, value) in client.key_scope() {
        question[if parameter == "ns" { "Namespace" } else { "Partition" }] = value.into();
    }
    if !scope.namespace.is_empty() {
        question["Namespace"] = scope.namespace.as_str().into();
    }
    question
}

/// Asks an endpoint of the documented API, for a Consul behind a gateway that passes only those, or only `GET`.
async fn is_without_acls(client: &Client) -> bool {
    let request = client.request(Method::GET, client.url(&["v1", "acl", "token", "self"])).timeout(READ_TIMEOUT);
    client.exchange(request, &Endpoint::Leader).await.is_ok_and(|(status, body)| says_no_acls(status, &body))
}

fn says_no_acls(status: StatusCode, body: &[u8]) -> bool {
    status == StatusCode::UNAUTHORIZED && String::from_utf8_lossy(body).contains("ACL support disabled")
}

pub(super) fn lacks(client: &Client, rights: &[Right]) -> ConsulError {
    let mut named: Vec<String> = rights.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    if rights.len() > NAMED_MAX {
        named.push(format!("and {} more", rights.len() - NAMED_MAX));
    }
    client.hidden(named.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::Instance;

    #[test]
    fn only_rights_that_the_new_answer_does_not_prove_are_asked_for() {
        let data = |all: &[(&str, &str)]| {
            let one = |(name, node): &(&str, &str)| Instance {
                name: (*name).into(),
                node: (*node).into(),
                ..Instance::default()
            };
            Data::Services(all.iter().map(one).collect::<Vec<_>>().into())
        };
        let seen = data(&[("web", "a"), ("web", "b"), ("db", "a")]);
        for before in [Before::Run(Seen::of(&seen).into()), Before::Answer(seen.into())] {
            assert_eq!(before.vanished(&data(&[("web", "b"), ("db", "a")])).unwrap(), []);
            let expected = [Right::Service("db".into()), Right::Node("b".into())];
            assert_eq!(before.vanished(&data(&[("web", "a"), ("web", "c"), ("web", "d")])).unwrap(), expected);
        }
    }

    #[test]
    fn the_words_of_a_regexp_are_its_literal_parts() {
        assert_eq!(words(r"(?i)^(?:web|db)-[a-z]{2}\d+$"), ["web", "db", "-"]);
        assert_eq!(words(r"^team\-a.*"), ["team-a"]);
        assert_eq!(words(".*"), [""]);
    }
}
