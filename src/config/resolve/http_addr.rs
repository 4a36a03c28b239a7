//! `http_addr` and `port`: where the API listens.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use quorate_base::listener::Addr;
use quorate_base::tls::server::Tls;

use super::{ConfigContext, address};
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::RawRoot;
use crate::read::Spanned;
use crate::settings::{HTTP_ADDR, HTTP_PORT};
use crate::span::Format;

/// The maximum length of a Unix socket path.
pub(super) const SOCKET_PATH_MAX: usize = 107;

/// Resolves the API address. As in CTS, `port` alone changes only the port. Conflicting ports are an error.
pub(super) fn http_addr(
    raw: &RawRoot,
    tls: Option<&Tls>,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Addr {
    let port = raw.port.as_ref().map_or(HTTP_PORT, |port| port.value);
    let Some(text) = &raw.http_addr else { return SocketAddr::new(HTTP_ADDR.ip(), port).into() };
    if let Some(path) = text.value.strip_prefix("unix://") {
        return unix_socket(path, text, tls, config_context, problems);
    }
    let trimmed = text.value.trim_start_matches("http://");
    let addr = match address::socket(trimmed, IpAddr::V4(Ipv4Addr::LOCALHOST), port) {
        Ok(addr) => addr,
        Err(reason) => {
            problems.add(
                Diagnostic::error(format!("`http_addr` {:?} {reason}", text.value))
                    .at(&text.span, "expected an IP address and a port")
                    .help(format!("for example \"{HTTP_ADDR}\", or \"0.0.0.0:{HTTP_PORT}\" for all interfaces")),
            );
            return HTTP_ADDR.into();
        }
    };
    // The flag `-http-addr` replaces both.
    let is_flag = text.span.file.format == Format::Plain;
    if let Some(port) = raw.port.as_ref().filter(|port| port.value != addr.port() && !is_flag) {
        problems.add(
            Diagnostic::error(format!("`port` {} and `http_addr` {addr} specify different ports", port.value))
                .at(&port.span, "one port here")
                .at(&text.span, "another one here")
                .help("keep one of the two"),
        );
    }
    addr.into()
}

/// Validates a `unix://` API address. The socket's file permissions replace credentials and TLS.
fn unix_socket(
    path: &str,
    text: &Spanned<String>,
    tls: Option<&Tls>,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Addr {
    let absolute = config_context.path(path);
    let length = absolute.as_os_str().len();
    if path.is_empty() || path.ends_with('/') || path.contains('\0') {
        let diagnostic = Diagnostic::error("`http_addr` has no valid socket path").at(&text.span, "a path is missing");
        problems.add(diagnostic.help("for example \"unix:///run/quorate/api.sock\""));
    } else if length > SOCKET_PATH_MAX {
        let message = format!("the socket path is {length} bytes long, but the system allows {SOCKET_PATH_MAX}");
        problems
            .add(Diagnostic::error(message).at(&text.span, "too long").help("use a shorter directory, such as /run"));
    }
    if tls.is_some() {
        let message = "a Unix socket uses plain HTTP: its file permissions control access";
        let diagnostic = Diagnostic::error(message).at(&text.span, "conflicts with the `tls` block");
        problems.add(diagnostic.help("remove the `tls` block, or listen on a TCP address"));
    }
    Addr::Unix(absolute)
}
