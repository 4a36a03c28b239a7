//! Describes the credentials that the API requires, for the log line with its address.

use quorate_api::TrustedUsers;

/// Describes the API's authentication, as a suffix for a log message.
pub(super) fn describe_authentication(settings: &quorate_config::Settings, http: &quorate_api::Settings) -> String {
    let requires_client_cert = http.tls.as_ref().is_some_and(|tls| tls.client_cas.is_some());
    let certificate_note = if requires_client_cert { ", client certificate required" } else { "" };
    match &settings.api.access {
        Some(rules) => {
            format!(
                "{certificate_note}; access control is enabled, default {:?}, {} for the local administrator",
                rules.default.as_str(),
                http.admin_socket.display()
            )
        }
        _ if requires_client_cert => certificate_note.to_owned(),
        _ if http.trusted_users == TrustedUsers::RootAndSelf => {
            "; root and the agent's user have full access, and other local users may read".to_owned()
        }
        _ => " (no authentication)".to_owned(),
    }
}
