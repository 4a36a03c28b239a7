//! `tls` at the top level: the API's own certificate.

use quorate_base::tls::CaSource;
use quorate_base::tls::server::{Tls, TlsError};

use super::{ConfigContext, non_empty};
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::{RawApiTls, RawRoot};
use crate::read::Spanned;

/// Resolves the API's `tls` block, and validates its files. Returns `None` for plain HTTP, or after reporting an error.
pub(super) fn api_tls(raw: &RawRoot, config_context: &ConfigContext<'_>, problems: &mut Diagnostics) -> Option<Tls> {
    let block = raw.tls.as_ref()?;
    let tls = &block.value;
    let verify = tls.verify_incoming.as_ref().filter(|verify| verify.value);
    let has_files =
        [&tls.cert, &tls.key, &tls.ca_cert, &tls.ca_path].into_iter().any(|raw| non_empty(raw.as_ref()).is_some());
    if !tls.enabled.as_ref().map_or(has_files || verify.is_some(), |enabled| enabled.value)
        || !tls.invalid_keys.is_empty()
    {
        return None;
    }
    let ca_source = resolve_ca_source(tls, config_context, problems);
    if let (Some(verify), None) = (verify, &ca_source) {
        let message = "`verify_incoming` needs `ca_cert` or `ca_path`";
        let help = "specify the CA that signed the client certificates";
        problems.add(Diagnostic::error(message).at(&verify.span, "no CA to verify against").help(help));
    }
    if let (Some(ca_setting), None) = (non_empty(tls.ca_cert.as_ref()).or(non_empty(tls.ca_path.as_ref())), verify) {
        let message = "client certificates are not requested";
        let help = "set verify_incoming = true to require them, or remove this";
        problems.add(Diagnostic::warning(message).at(&ca_setting.key, "has no effect").help(help));
    }
    let (Some(cert), Some(key)) = (non_empty(tls.cert.as_ref()), non_empty(tls.key.as_ref())) else {
        let message = "key and cert are required if TLS is enabled on the CTS API";
        problems.add(Diagnostic::error(message).at(&block.key, "needs both `cert` and `key`"));
        return None;
    };
    let client_cas = match (verify, ca_source) {
        (Some(_), None) => return None,
        (verify, ca_source) => ca_source.filter(|_| verify.is_some()),
    };
    let settings = Tls { cert: config_context.path(&cert.value), key: config_context.path(&key.value), client_cas };
    if let Err(error) = settings.load() {
        problems.add(tls_diagnostic(&error, tls, cert));
        return None;
    }
    Some(settings)
}

fn resolve_ca_source(
    tls: &RawApiTls,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Option<CaSource> {
    match (non_empty(tls.ca_cert.as_ref()), non_empty(tls.ca_path.as_ref())) {
        (Some(file), directory) => {
            if let Some(directory) = directory {
                let message = "`ca_cert` and `ca_path` are both set: `ca_cert` is used";
                problems.add(Diagnostic::warning(message).at(&directory.key, "ignored").at(&file.key, "used"));
            }
            Some(CaSource::File(config_context.path(&file.value)))
        }
        (None, Some(directory)) => Some(CaSource::Directory(config_context.path(&directory.value))),
        (None, None) => None,
    }
}

fn tls_diagnostic(error: &TlsError, tls: &RawApiTls, cert: &Spanned<String>) -> Diagnostic {
    let setting = match error.key() {
        "key" => non_empty(tls.key.as_ref()),
        "ca_cert" => non_empty(tls.ca_cert.as_ref()),
        "ca_path" => non_empty(tls.ca_path.as_ref()),
        _ => None,
    };
    let diagnostic = Diagnostic::error(error.to_string()).at(&setting.unwrap_or(cert).span, "this one");
    match error {
        TlsError::KeyMismatch { .. } => {
            diagnostic.at(&cert.span, "and this one").help("configure a matching certificate and key")
        }
        TlsError::File(_) => diagnostic.help("paths are relative to the directory in which the agent is started"),
    }
}
