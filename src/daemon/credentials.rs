//! Describes the credentials that the API requires, for the log line with its address.

/// The credentials that the API requires.
pub(super) fn required(settings: &quorate_config::Settings, http: &quorate_api::Settings) -> String {
    let certificates = http.tls.as_ref().is_some_and(|tls| tls.clients.is_some());
    let shows = if certificates { ", clients must show a certificate" } else { "" };
    match (&settings.api.access, &http.admin) {
        (Some(rules), Some(admin)) => {
            format!(
                "{shows}; access is controlled, default {:?}, {} for the local administrator",
                rules.default.as_str(),
                admin.display()
            )
        }
        _ if certificates => shows.to_owned(),
        _ => " (there are no credentials)".to_owned(),
    }
}
