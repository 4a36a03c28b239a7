//! `consul` and `vault`: addresses and credentials. Missing values come from the environment, as in CTS.

use std::path::PathBuf;

use quorate_base::credential::{Credential, is_single_line, is_token};
use quorate_source::consul::settings::{Registration, Settings, Tls, Transport};
use quorate_source::vault;

use super::query::text;
use super::{ConfigContext, non_empty, secret};
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::consul::{RawClientTls, RawConsul, RawRegistration, RawTransport, RawVault};
use crate::read::Spanned;

/// Returns the configured value, or else the first of these environment variables that is set.
fn or_env(raw: Option<&Spanned<String>>, names: &[&str], config_context: &ConfigContext<'_>) -> String {
    if let Some(raw) = raw {
        return raw.value.clone();
    }
    names.iter().find_map(|name| env(name, config_context)).unwrap_or_default().to_owned()
}

fn env<'a>(name: &str, config_context: &ConfigContext<'a>) -> Option<&'a str> {
    config_context.env.get(name).map(String::as_str).filter(|value| !value.is_empty())
}

/// Parses a boolean environment variable as Go does. Returns `None` if it is unset or invalid.
fn env_bool(name: &str, config_context: &ConfigContext<'_>) -> Option<bool> {
    match env(name, config_context)? {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Resolves the Consul settings from the block and the environment.
pub(super) fn consul(
    raw: Option<&Spanned<RawConsul>>,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Settings {
    let empty_block = RawConsul::default();
    let raw = raw.map_or(&empty_block, |raw| &raw.value);
    let default = Settings::default();
    let address = or_env(raw.address.as_ref(), &["CONSUL_HTTP_ADDR"], config_context);
    let address = if address.is_empty() { default.address } else { address };
    let raw_tls = raw.tls.as_ref().map(|tls| &tls.value);
    let mut tls = tls(raw_tls, "CONSUL", config_context);
    tls.verify = raw_tls
        .and_then(|tls| tls.verify.as_ref())
        .map_or_else(|| env_bool("CONSUL_HTTP_SSL_VERIFY", config_context).unwrap_or(true), |verify| verify.value);
    let is_tls_implied = address.starts_with("https://") || env_bool("CONSUL_HTTP_SSL", config_context) == Some(true);
    let uses_tls = raw_tls
        .and_then(|tls| tls.enabled.as_ref())
        .map_or_else(|| raw_tls.is_some_and(has_tls_settings) || is_tls_implied, |enabled| enabled.value);
    let raw_registration = raw.service_registration.as_ref().map(|block| &block.value);
    Settings {
        address,
        token: token(raw, config_context, problems),
        kv_path: raw.kv_path.as_ref().map_or(default.kv_path, |path| path.value.clone()),
        auth: auth(raw, config_context, problems),
        leased_credentials: default.leased_credentials,
        namespace: env("CONSUL_NAMESPACE", config_context).unwrap_or_default().to_owned(),
        partition: env("CONSUL_PARTITION", config_context).unwrap_or_default().to_owned(),
        tls: uses_tls.then_some(tls),
        transport: transport(raw.transport.as_ref().map(|it| &it.value)),
        watch_connections: raw.watch_connections.as_ref().map(|it| usize::try_from(it.value).unwrap_or(usize::MAX)),
        require_acl_check: raw.require_acl_check.as_ref().is_some_and(|it| it.value),
        registration: registration(raw_registration, problems),
        own_service: service_name(raw_registration),
    }
}

fn token(raw: &RawConsul, config_context: &ConfigContext<'_>, problems: &mut Diagnostics) -> Credential {
    let token = match &raw.token {
        Some(token) => secret::credential(token, ("consul", "token"), true, is_token, config_context, problems),
        None => or_env(None, &["CONSUL_TOKEN", "CONSUL_HTTP_TOKEN"], config_context).into(),
    };
    let Some(file) = env("CONSUL_HTTP_TOKEN_FILE", config_context).filter(|_| token.expose().is_empty()) else {
        return token;
    };
    let path = config_context.path(file);
    let result = quorate_base::text_file::read_secret(&path);
    let token = Credential::from(result.as_ref().cloned().unwrap_or_default()).reread_from(path, is_token);
    if let Some(error) = result.err().filter(|_| token.expose().is_empty()) {
        let message = format!("the token file {file} from CONSUL_HTTP_TOKEN_FILE {error}");
        problems.add(Diagnostic::error(message).help("fix the file, or unset the variable"));
    }
    token
}

fn auth(
    raw: &RawConsul,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Option<(Credential, Credential)> {
    let Some(auth) = raw.auth.as_ref().map(|auth| &auth.value) else {
        let (user, password) = env("CONSUL_HTTP_AUTH", config_context)?.trim_matches('\r').split_once(':')?;
        return Some((user.into(), password.into()));
    };
    let has_credentials = non_empty(auth.username.as_ref()).or(non_empty(auth.password.as_ref())).is_some();
    let is_enabled = auth.enabled.as_ref().map_or(has_credentials, |enabled| enabled.value);
    let mut secret = |raw: Option<&Spanned<String>>, key: &str| {
        raw.map_or_default(|raw| {
            secret::credential(raw, ("consul", key), true, is_single_line, config_context, problems)
        })
    };
    is_enabled
        .then(|| (secret(auth.username.as_ref(), "auth.username"), secret(auth.password.as_ref(), "auth.password")))
}

/// Whether a field of the block is set, which turns TLS on.
fn has_tls_settings(tls: &RawClientTls) -> bool {
    tls.verify.is_some()
        || [&tls.ca_cert, &tls.ca_path, &tls.cert, &tls.key, &tls.server_name]
            .into_iter()
            .any(|raw| non_empty(raw.as_ref()).is_some())
}

fn tls(raw: Option<&RawClientTls>, prefix: &str, config_context: &ConfigContext<'_>) -> Tls {
    let text = |raw: Option<&Spanned<String>>, name: &str| {
        let text = or_env(raw, &[&format!("{prefix}_{name}")], config_context);
        (!text.is_empty()).then_some(text)
    };
    let path = |raw, name: &str| -> Option<PathBuf> { text(raw, name).map(|text| config_context.path(&text)) };
    Tls {
        verify: true,
        ca_cert: path(raw.and_then(|raw| raw.ca_cert.as_ref()), "CACERT"),
        ca_path: path(raw.and_then(|raw| raw.ca_path.as_ref()), "CAPATH"),
        cert: path(raw.and_then(|raw| raw.cert.as_ref()), "CLIENT_CERT"),
        key: path(raw.and_then(|raw| raw.key.as_ref()), "CLIENT_KEY"),
        server_name: text(raw.and_then(|raw| raw.server_name.as_ref()), "TLS_SERVER_NAME"),
    }
}

fn usize_or(raw: Option<&Spanned<u32>>, default: usize) -> usize {
    raw.map_or(default, |raw| usize::try_from(raw.value).unwrap_or(usize::MAX))
}

fn transport(raw: Option<&RawTransport>) -> Transport {
    let default = Transport::default();
    let Some(raw) = raw else { return default };
    let value_or = |raw: &Option<Spanned<_>>, default| raw.as_ref().map_or(default, |raw| raw.value);
    Transport {
        dial_keep_alive: value_or(&raw.dial_keep_alive, default.dial_keep_alive),
        dial_timeout: value_or(&raw.dial_timeout, default.dial_timeout),
        disable_keep_alives: raw.disable_keep_alives.as_ref().is_some_and(|raw| raw.value),
        idle_conn_timeout: value_or(&raw.idle_conn_timeout, default.idle_conn_timeout),
        max_idle_conns: usize_or(raw.max_idle_conns.as_ref(), default.max_idle_conns),
        max_idle_conns_per_host: usize_or(raw.max_idle_conns_per_host.as_ref(), default.max_idle_conns_per_host),
        tls_handshake_timeout: value_or(&raw.tls_handshake_timeout, default.tls_handshake_timeout),
    }
}

fn service_name(raw: Option<&RawRegistration>) -> String {
    let name = raw.and_then(|raw| raw.service_name.as_ref());
    name.map_or_else(|| Registration::default().service_name, |name| name.value.clone())
}

fn registration(raw: Option<&RawRegistration>, problems: &mut Diagnostics) -> Option<Registration> {
    let Some(raw) = raw else { return Some(Registration::default()) };
    let check = raw.default_check.as_ref().map(|check| &check.value);
    let address = check.and_then(|check| check.address.as_ref());
    let has_scheme = |text: &str| text.is_empty() || text.starts_with("http://") || text.starts_with("https://");
    if let Some(address) = address.filter(|it| !has_scheme(&it.value)) {
        let message = "default check address must include scheme (http or https)";
        let help = format!("for example \"http://{}\"", address.value);
        problems.add(Diagnostic::error(message).at(&address.span, "no scheme").help(help));
    }
    raw.enabled.as_ref().is_none_or(|enabled| enabled.value).then(|| Registration {
        service_name: service_name(Some(raw)),
        address: text(raw.address.as_ref()),
        namespace: text(raw.namespace.as_ref()),
        default_check: check.and_then(|check| check.enabled.as_ref()).is_none_or(|enabled| enabled.value),
        check_address: text(address),
    })
}

/// Resolves the Vault settings. Returns `None` if Vault is disabled or has no address.
pub(super) fn vault(
    block: Option<&Spanned<RawVault>>,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Option<vault::Settings> {
    let empty_block = RawVault::default();
    let raw = block.map_or(&empty_block, |raw| &raw.value);
    let address = or_env(raw.address.as_ref(), &["VAULT_ADDR"], config_context);
    if !raw.enabled.as_ref().map_or(!address.is_empty(), |enabled| enabled.value) {
        return None;
    }
    if let (true, Some(block)) = (address.is_empty() && raw.invalid_keys.is_empty(), block) {
        let diagnostic = Diagnostic::error("`vault` is enabled and has no `address`").at(&block.key, "no address here");
        problems.add(diagnostic.help("for example address = \"https://vault.example.com:8200\", or set VAULT_ADDR"));
    }
    let file = raw.vault_agent_token_file.as_ref().filter(|file| !file.value.is_empty());
    let token_path = file.map(|file| config_context.path(&file.value));
    let home = env("HOME", config_context).map(PathBuf::from);
    let configured_token = raw.token.as_ref().map(|token| {
        secret::credential(token, ("vault", "token"), false, vault::token::is_well_formed, config_context, problems)
    });
    let configured_token = configured_token.unwrap_or_default();
    let token = vault::token::token(
        token_path.as_deref(),
        configured_token,
        env("VAULT_TOKEN", config_context),
        home.as_deref(),
    );
    if let Some(Err(error)) = token_path.as_deref().map(quorate_base::text_file::read_secret) {
        let name = token_path.as_deref().map_or_default(quorate_base::text_file::name);
        let diagnostic = if error.is_not_found() {
            Diagnostic::warning(format!("`vault_agent_token_file` does not exist yet: {name}"))
                .help("the agent waits until Vault Agent has written it")
        } else {
            Diagnostic::error(format!("`vault_agent_token_file` cannot be read: {name} {error}"))
        };
        problems.add(match file {
            Some(file) => diagnostic.at(&file.span, "this file"),
            None => diagnostic,
        });
    }
    let raw_tls = raw.tls.as_ref().map(|tls| &tls.value);
    let mut tls = tls(raw_tls, "VAULT", config_context);
    tls.verify = raw_tls
        .and_then(|tls| tls.verify.as_ref())
        .map_or_else(|| env_bool("VAULT_SKIP_VERIFY", config_context) != Some(true), |verify| verify.value);
    // As in CTS. Vault Agent renews the token in its file itself.
    let renew_token =
        raw.renew_token.as_ref().map(|renew| renew.value).or_else(|| env_bool("VAULT_RENEW_TOKEN", config_context));
    let renew_token = renew_token.unwrap_or(token_path.is_none() && !token.expose().is_empty());
    Some(vault::Settings {
        renew_token,
        address,
        namespace: or_env(raw.namespace.as_ref(), &["VAULT_NAMESPACE"], config_context),
        token,
        token_file: token_path,
        unwrap_token: raw
            .unwrap_token
            .as_ref()
            .map_or_else(|| env_bool("VAULT_UNWRAP_TOKEN", config_context).unwrap_or(false), |unwrap| unwrap.value),
        tls,
        transport: transport(raw.transport.as_ref().map(|it| &it.value)),
    })
}
