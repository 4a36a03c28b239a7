//! The UI at `/ui/`: static files that are embedded in the binary and call the serving agent's API.
//!
//! The files contain no cluster data, so they require no token. The UI fetches its data with the token that the user
//! signs in with. All URLs are relative, so the UI works behind a proxy that adds a path prefix.
//!
//! There is no build step or framework, and the content security policy forbids loading files from other hosts.

use std::sync::LazyLock;

use actix_web::http::{Method, StatusCode, header};
use actix_web::{HttpRequest, HttpResponse, HttpResponseBuilder};

/// The base path of the UI, which is also its `endpoint` label in metrics.
pub(super) const PATH: &str = "/ui";

/// The content security policy: only same-origin scripts, styles and requests, no inline scripts, and no framing.
const POLICY: &str =
    "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; object-src 'none'";

/// Makes browsers revalidate cached files, which can differ between agents and after an upgrade.
const CACHE_POLICY: &str = "no-cache";

struct File {
    name: &'static str,
    content_type: &'static str,
    text: &'static str,
}

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SVG: &str = "image/svg+xml";
const SCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! file {
    ($name:literal, $content_type:expr) => {
        File { name: $name, content_type: $content_type, text: include_str!(concat!("ui/", $name)) }
    };
}

/// The embedded files. The first entry is the index page.
const FILES: &[File] = &[
    file!("index.html", HTML),
    file!("style.css", CSS),
    file!("icon.svg", SVG),
    file!("app.js", SCRIPT),
    file!("api.js", SCRIPT),
    file!("ansi.js", SCRIPT),
    file!("dialogs.js", SCRIPT),
    file!("actions.js", SCRIPT),
    file!("diff.js", SCRIPT),
    file!("attention.js", SCRIPT),
    file!("cluster.js", SCRIPT),
    file!("contents.js", SCRIPT),
    file!("overview.js", SCRIPT),
    file!("pause.js", SCRIPT),
    file!("resources.js", SCRIPT),
    file!("runs.js", SCRIPT),
    file!("search.js", SCRIPT),
    file!("dom.js", SCRIPT),
    file!("listing.js", SCRIPT),
    file!("live.js", SCRIPT),
    file!("status.js", SCRIPT),
    file!("permissions.js", SCRIPT),
    file!("rollout.js", SCRIPT),
    file!("run.js", SCRIPT),
    file!("history.js", SCRIPT),
    file!("inputs.js", SCRIPT),
    file!("instances.js", SCRIPT),
    file!("rollback.js", SCRIPT),
    file!("state.js", SCRIPT),
    file!("task.js", SCRIPT),
    file!("tasks.js", SCRIPT),
    file!("durations.js", SCRIPT),
    file!("timeline.js", SCRIPT),
    file!("network.js", SCRIPT),
    file!("topology.js", SCRIPT),
    file!("graph.js", SCRIPT),
];

/// The entity tag of each file, in the order of [`FILES`].
static ETAGS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let tag = |file: &File| format!("\"{}\"", &blake3::hash(file.text.as_bytes()).to_hex()[..32]);
    FILES.iter().map(tag).collect()
});

/// Serves a UI file or redirect. Returns `None` if the request is not for the UI.
pub(super) fn respond(request: &HttpRequest) -> Option<HttpResponse> {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return None;
    }
    let name = match request.path() {
        // Clients other than browsers get the API response.
        "/" if accepts_html(request) => return Some(redirect_to_ui()),
        PATH => return Some(redirect_to_ui()),
        path => path.strip_prefix(PATH)?.strip_prefix('/')?,
    };
    let index = FILES.iter().position(|file| file.name == name || name.is_empty() && file.name == FILES[0].name)?;
    let (file, tag) = (&FILES[index], ETAGS.get(index)?);
    let is_cached = request.headers().get(header::IF_NONE_MATCH).is_some_and(|client_tags| {
        client_tags.to_str().is_ok_and(|client_tags| {
            client_tags.split(',').any(|client_tag| client_tag.trim().trim_start_matches("W/") == tag)
        })
    });
    let mut builder = response_builder(if is_cached { StatusCode::NOT_MODIFIED } else { StatusCode::OK });
    builder.insert_header((header::ETAG, tag.as_str()));
    if is_cached {
        return Some(builder.finish());
    }
    builder.insert_header((header::CONTENT_TYPE, file.content_type));
    Some(builder.body(file.text))
}

/// Whether the client is a browser. Browsers accept `text/html` explicitly, while other clients send `*/*`.
fn accepts_html(request: &HttpRequest) -> bool {
    let accept = request.headers().get(header::ACCEPT);
    accept.is_some_and(|accept| accept.to_str().is_ok_and(|accept| accept.contains("text/html")))
}

/// Redirects to the UI. The relative location works from both `/` and `/ui`, with any proxy path prefix.
fn redirect_to_ui() -> HttpResponse {
    let mut builder = response_builder(StatusCode::FOUND);
    builder.insert_header((header::LOCATION, "ui/")).insert_header((header::VARY, "Accept"));
    builder.finish()
}

fn response_builder(status: StatusCode) -> HttpResponseBuilder {
    let mut builder = HttpResponse::build(status);
    builder
        .insert_header((header::CACHE_CONTROL, CACHE_POLICY))
        .insert_header((header::CONTENT_SECURITY_POLICY, POLICY))
        .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"))
        .insert_header((header::X_FRAME_OPTIONS, "DENY"))
        .insert_header((header::REFERRER_POLICY, "no-referrer"))
        .insert_header(("cross-origin-opener-policy", "same-origin"));
    builder
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;

    #[test]
    fn the_ui_is_small_and_self_contained() {
        let bytes: usize = FILES.iter().map(|file| file.text.len()).sum();
        assert!(bytes < 205_000, "{bytes} bytes");
        for File { name, text, .. } in FILES {
            // The SVG namespace is an identifier, and is never fetched.
            let text = text.replace("http://www.w3.org/2000/svg", "");
            for word in ["http://", "https://", "innerHTML", "outerHTML", "insertAdjacentHTML", "eval(", "style=\""] {
                assert!(!text.contains(word), "{name} has {word}");
            }
        }
    }

    #[test]
    fn every_referenced_file_is_embedded() {
        for File { name, text, .. } in FILES {
            let quoted = text.split('"').skip(1).step_by(2).chain(text.split('"').step_by(2));
            let named = quoted.filter(|word| {
                let file = word.trim_prefix("./");
                [".js", ".css", ".svg"].iter().any(|end| file.ends_with(end)) && !file.contains([' ', '\n', '*'])
            });
            for word in named {
                let file = word.trim_prefix("./");
                assert!(FILES.iter().any(|file_here| file_here.name == file), "{name} references {word}");
            }
        }
    }

    #[test]
    fn only_browsers_are_redirected_to_the_ui() {
        let of = |method: Method, path: &str, accept: &str| {
            respond(&TestRequest::with_uri(path).method(method).insert_header(("accept", accept)).to_http_request())
                .map(|response| response.status().as_u16())
        };
        let browser = "text/html,application/xhtml+xml,*/*;q=0.8";
        assert_eq!(of(Method::GET, "/", browser), Some(302));
        assert_eq!(of(Method::GET, "/", "*/*"), None);
        assert_eq!(of(Method::GET, "/ui", "*/*"), Some(302));
        assert_eq!(of(Method::GET, "/ui/", "*/*"), Some(200));
        assert_eq!(of(Method::HEAD, "/ui/app.js", "*/*"), Some(200));
        for path in ["/ui/none.js", "/uix", "/ui//", "/ui/../v1/status", "/v1/status"] {
            assert_eq!(of(Method::GET, path, browser), None, "{path}");
        }
        assert_eq!(of(Method::POST, "/ui/", browser), None);
    }
}
