//! `nomad`, `kubernetes` and `http_sd` in an inventory.

use quorate_base::secret::SecretString;
use quorate_core::definition::spec::{Inherit, RunEnv};
use quorate_source::inventory::parse_address;
use quorate_source::inventory::settings::{HttpSd, Kubernetes, Nomad, TOKEN_VARIABLE, Tls};

use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::inventory::{RawHttpSd, RawInventory, RawKubernetes, RawNomad, RawTls};
use crate::read::Spanned;
use crate::resolve::{ConfigContext, non_empty, parse_choice};

/// Completes the `run_env` of a built-in inventory with the agent's environment and the configured token.
pub(super) fn environment(raw: &RawInventory, mut env: RunEnv) -> RunEnv {
    let token = [
        raw.nomad.as_ref().map(|it| &it.value.token),
        raw.kubernetes.as_ref().map(|it| &it.value.token),
        raw.http_sd.as_ref().map(|it| &it.value.authorization),
    ];
    env.set.extend(text(token.into_iter().flatten().flatten().next()).map(|it| (TOKEN_VARIABLE.to_owned(), it)));
    env.inherit.get_or_insert(Inherit::All);
    env
}

pub(super) fn nomad(raw: &RawNomad, config_context: &ConfigContext<'_>, problems: &mut Diagnostics) -> Nomad {
    Nomad {
        address: address(raw.address.as_ref(), problems),
        namespace: namespace(raw.namespace.as_ref(), problems),
        region: text(raw.region.as_ref()),
        tls: tls(raw.tls.as_ref(), config_context, problems),
    }
}

pub(super) fn kubernetes(
    raw: &RawKubernetes,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Kubernetes {
    let lists_nodes = raw.node_port.as_ref().is_some_and(|it| it.value);
    if !lists_nodes && let Some(kind) = &raw.node_address {
        let diagnostic = Diagnostic::error("`node_address` needs `node_port`").at(&kind.key, "pods are listed");
        problems.add(diagnostic.help("add node_port = true"));
    }
    if let Some(port) = raw.port.as_ref().filter(|port| port.value.parse::<u16>().is_ok()) {
        let diagnostic = Diagnostic::warning("`port` selects a port by its name").at(&port.span, "a number");
        problems.add(diagnostic.help("for example port = \"http\""));
    }
    let kinds = ["InternalIP", "ExternalIP"].map(|kind| (kind, kind));
    Kubernetes {
        address: address(raw.address.as_ref(), problems),
        namespace: namespace(raw.namespace.as_ref(), problems),
        kubeconfig: text(raw.kubeconfig.as_ref()).map(|file| config_context.path(&file)),
        context: text(raw.context.as_ref()),
        label_selector: text(raw.label_selector.as_ref()),
        port: raw.port.as_ref().map(|name| name.value.clone()),
        node_address: lists_nodes
            .then(|| parse_choice(raw.node_address.as_ref(), "node_address", &kinds, "InternalIP", problems)),
        tls: tls(raw.tls.as_ref(), config_context, problems),
    }
}

pub(super) fn http_sd(
    block: &Spanned<RawHttpSd>,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> HttpSd {
    let raw = &block.value;
    let url = address(raw.url.as_ref(), problems);
    if url.is_none() && !raw.invalid_keys.contains(&"url") {
        let diagnostic = Diagnostic::error("`http_sd` needs a `url`").at(&block.key, "no `url` here");
        problems.add(diagnostic.help("for example url = \"https://cmdb.example.com/targets\""));
    }
    if let Some(name) = &raw.name {
        if name.value.trim().is_empty() {
            let diagnostic =
                Diagnostic::error("`name` in `http_sd` is empty").at(&name.span, "expected a service name");
            problems.add(diagnostic.help("for example name = \"web\""));
        } else if let Some(label) = non_empty(raw.name_label.as_ref()) {
            let diagnostic = Diagnostic::error("`http_sd` takes only one of `name` and `name_label`");
            let help =
                "keep `name` if all targets belong to one service, or `name_label` to read each name from a label";
            problems.add(diagnostic.at(&label.key, "`name` is set too").help(help));
        }
    }
    HttpSd {
        url: url.unwrap_or_default(),
        name: raw.name.as_ref().map(|name| name.value.trim().to_owned()),
        name_label: text(raw.name_label.as_ref()).unwrap_or_else(|| "job".to_owned()),
        address_label: text(raw.address_label.as_ref()),
        tls: tls(raw.tls.as_ref(), config_context, problems),
    }
}

fn text(raw: Option<&Spanned<String>>) -> Option<String> {
    non_empty(raw).map(|raw| raw.value.clone())
}

fn address(raw: Option<&Spanned<String>>, problems: &mut Diagnostics) -> Option<SecretString> {
    let raw = non_empty(raw)?;
    if let Err(error) = parse_address(&raw.value) {
        problems.add(Diagnostic::error(error.to_string()).at(&raw.span, "expected https://HOST:PORT"));
    }
    Some(raw.value.as_str().into())
}

fn namespace(raw: Option<&Spanned<String>>, problems: &mut Diagnostics) -> Option<String> {
    let raw = raw?;
    if raw.value.is_empty() || !raw.value.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)) {
        let diagnostic = Diagnostic::error(format!("{:?} is not a single namespace name", raw.value));
        let help = "define one inventory per namespace: when listing all namespaces, a missing permission can look \
                    like an empty result";
        problems.add(diagnostic.at(&raw.span, "expected letters, digits and `-`").help(help));
    }
    Some(raw.value.clone())
}

fn tls(block: Option<&Spanned<RawTls>>, config_context: &ConfigContext<'_>, problems: &mut Diagnostics) -> Tls {
    let Some(block) = block else { return Tls::default() };
    let raw = &block.value;
    let path = |raw: &Option<Spanned<String>>| text(raw.as_ref()).map(|file| config_context.path(&file));
    if path(&raw.cert).is_some() != path(&raw.key).is_some() && raw.invalid_keys.is_empty() {
        problems
            .add(Diagnostic::error("`cert` and `key` in `tls` must be set together").at(&block.key, "one is missing"));
    }
    Tls {
        verify: raw.verify.as_ref().map(|it| it.value),
        ca_cert: path(&raw.ca_cert),
        ca_path: path(&raw.ca_path),
        cert: path(&raw.cert),
        key: path(&raw.key),
        server_name: text(raw.server_name.as_ref()),
    }
}
