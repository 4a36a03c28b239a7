//! Reads kubeconfig files. As in `kubectl`, the first file that defines a name takes precedence, and paths are relative
//! to their file's directory. Errors never include values, because most are secrets.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_base::http_client::with_default_scheme;
use quorate_base::tls::{Inline, Pem};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::access::{self, ClientConfig, bearer, read_pem};
use super::credential::ExecPlugin;
use super::yaml;
use crate::inventory::client::{Connection, basic_auth_header, nullable};
use crate::inventory::lister::Failure;
use crate::inventory::settings::Tls;

/// The cluster extension that is passed to credential plugins.
const EXEC_EXTENSION: &str = "client.authentication.k8s.io/exec";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct File {
    #[serde(skip)]
    path: PathBuf,
    #[serde(deserialize_with = "nullable")]
    current_context: String,
    #[serde(deserialize_with = "nullable")]
    contexts: Vec<Named<Context>>,
    #[serde(deserialize_with = "nullable")]
    clusters: Vec<Named<Cluster>>,
    #[serde(deserialize_with = "nullable")]
    users: Vec<Named<User>>,
}

#[derive(Default, Deserialize)]
#[serde(default, bound = "T: Default + Deserialize<'de>")]
struct Named<T> {
    #[serde(deserialize_with = "nullable")]
    name: String,
    #[serde(deserialize_with = "nullable", alias = "context", alias = "cluster", alias = "user", alias = "extension")]
    value: T,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Context {
    #[serde(deserialize_with = "nullable")]
    cluster: String,
    #[serde(deserialize_with = "nullable")]
    user: String,
    #[serde(deserialize_with = "nullable")]
    namespace: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Cluster {
    #[serde(deserialize_with = "nullable")]
    server: String,
    #[serde(deserialize_with = "nullable")]
    tls_server_name: String,
    #[serde(deserialize_with = "yaml::boolean")]
    insecure_skip_tls_verify: bool,
    #[serde(deserialize_with = "nullable")]
    certificate_authority: String,
    #[serde(deserialize_with = "nullable")]
    certificate_authority_data: String,
    #[serde(deserialize_with = "nullable")]
    proxy_url: String,
    #[serde(deserialize_with = "nullable")]
    extensions: Vec<Named<Value>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct User {
    #[serde(deserialize_with = "nullable")]
    token: String,
    #[serde(rename = "tokenFile", deserialize_with = "nullable")]
    token_file: String,
    #[serde(deserialize_with = "nullable")]
    client_certificate: String,
    #[serde(deserialize_with = "nullable")]
    client_certificate_data: String,
    #[serde(deserialize_with = "nullable")]
    client_key: String,
    #[serde(deserialize_with = "nullable")]
    client_key_data: String,
    #[serde(deserialize_with = "nullable")]
    username: String,
    #[serde(deserialize_with = "nullable")]
    password: String,
    #[serde(rename = "as", deserialize_with = "nullable")]
    as_name: String,
    #[serde(deserialize_with = "nullable")]
    as_uid: String,
    #[serde(deserialize_with = "nullable")]
    as_groups: Vec<String>,
    exec: Option<Exec>,
    auth_provider: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Exec {
    #[serde(deserialize_with = "nullable")]
    api_version: String,
    #[serde(deserialize_with = "nullable")]
    command: String,
    #[serde(deserialize_with = "nullable")]
    args: Vec<String>,
    #[serde(deserialize_with = "nullable")]
    env: Vec<Named<String>>,
    #[serde(deserialize_with = "yaml::boolean")]
    provide_cluster_info: bool,
}

/// Returns the connection settings and credentials of `context`, or else of the current context.
pub(super) fn read(paths: &[PathBuf], context: Option<&str>) -> Result<ClientConfig, Failure> {
    let files = paths.iter().map(|path| File::read(path)).collect::<Result<Vec<_>, _>>()?;
    let current_context = files.iter().map(|file| file.current_context.as_str()).find(|name| !name.is_empty());
    let Some(name) = context.or(current_context) else {
        return Err(Failure::new("the kubeconfig has no current context").with_advice("set `context`"));
    };
    let (_, context) = find(&files, "context", name, |file| &file.contexts)?;
    let (file, cluster) = find(&files, "cluster", &context.cluster, |file| &file.clusters)?;
    let connection = file.connection(cluster)?;
    let mut config = ClientConfig { connection, namespace: non_empty(&context.namespace), ..ClientConfig::default() };
    if !context.user.is_empty() {
        let (file, user) = find(&files, "user", &context.user, |file| &file.users)?;
        file.add_user(user, cluster, &mut config)?;
    }
    Ok(config)
}

fn find<'a, T>(
    files: &'a [File],
    kind: &str,
    name: &str,
    list: impl Fn(&'a File) -> &'a Vec<Named<T>>,
) -> Result<(&'a File, &'a T), Failure> {
    let entry = files.iter().find_map(|file| Some((file, &list(file).iter().find(|it| it.name == name)?.value)));
    entry.ok_or_else(|| Failure::new(format_args!("no kubeconfig has the {kind} {name:?}")))
}

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

impl File {
    fn read(path: &Path) -> Result<Self, Failure> {
        let file: Self = yaml::parse(&access::read(path)?)
            .map_err(|error| Failure::new(format_args!("the kubeconfig {} {error}", path.display())))?;
        Ok(Self { path: path.to_owned(), ..file })
    }

    fn connection(&self, cluster: &Cluster) -> Result<Connection, Failure> {
        let ca_certs = self.pem(&cluster.certificate_authority_data, &cluster.certificate_authority)?;
        Ok(Connection {
            address: with_default_scheme(&cluster.server, "https"),
            tls: Tls {
                verify: Some(!cluster.insecure_skip_tls_verify),
                server_name: non_empty(&cluster.tls_server_name),
                ..Tls::default()
            },
            inline: Inline { ca_pem: ca_certs, identity: None },
            proxy: non_empty(&cluster.proxy_url),
            ..Connection::default()
        })
    }

    fn add_user(&self, user: &User, cluster: &Cluster, config: &mut ClientConfig) -> Result<(), Failure> {
        if user.auth_provider.is_some() {
            return Err(self.invalid("has `auth-provider`, which is not supported").with_advice("use `exec`"));
        }
        let certificate = self.pem(&user.client_certificate_data, &user.client_certificate)?;
        let key = self.pem(&user.client_key_data, &user.client_key)?;
        if certificate.is_some() && key.is_none() {
            return Err(self.invalid("has a client certificate without its key"));
        }
        let connection = &mut config.connection;
        connection.inline.identity = certificate.zip(key);
        connection.headers.extend(non_empty(&user.as_name).map(|name| ("impersonate-user", name)));
        connection.headers.extend(non_empty(&user.as_uid).map(|uid| ("impersonate-uid", uid)));
        connection.headers.extend(user.as_groups.iter().map(|group| ("impersonate-group", group.clone())));
        if !user.token_file.is_empty() {
            let token = access::read(&self.resolve_path(&user.token_file));
            config.authorization = Some(bearer(&token.or_else(|failure| non_empty(&user.token).ok_or(failure))?));
        } else if !user.token.is_empty() {
            config.authorization = Some(bearer(&user.token));
        } else if !user.username.is_empty() {
            config.authorization = Some(basic_auth_header(&format!("{}:{}", user.username, user.password)));
        } else if let Some(exec) = &user.exec {
            config.plugin = Some(self.exec_plugin(exec, cluster, connection.inline.ca_pem.as_ref()));
        }
        Ok(())
    }

    fn exec_plugin(&self, exec: &Exec, cluster: &Cluster, ca_certs: Option<&Pem>) -> ExecPlugin {
        let mut request =
            json!({"apiVersion": exec.api_version, "kind": "ExecCredential", "spec": {"interactive": false}});
        if exec.provide_cluster_info {
            request["spec"]["cluster"] = json!({
                "server": cluster.server,
                "tls-server-name": cluster.tls_server_name,
                "insecure-skip-tls-verify": cluster.insecure_skip_tls_verify,
                "certificate-authority-data": ca_certs.map(|pem| STANDARD.encode(pem.text.expose())),
                "proxy-url": cluster.proxy_url,
                "config": cluster.extensions.iter().find(|it| it.name == EXEC_EXTENSION).map(|it| &it.value),
            });
        }
        let command =
            if exec.command.contains('/') { self.resolve_path(&exec.command) } else { PathBuf::from(&exec.command) };
        let plugin_env = exec.env.iter().map(|it| (it.name.clone(), it.value.clone()));
        ExecPlugin {
            argv: [command.display().to_string()].into_iter().chain(exec.args.iter().cloned()).collect(),
            variables: plugin_env.chain([("KUBERNETES_EXEC_INFO".to_owned(), request.to_string())]).collect(),
            server: cluster.server.clone(),
        }
    }

    /// Loads a certificate or key from base64 data, or else from a file.
    fn pem(&self, encoded: &str, file: &str) -> Result<Option<Pem>, Failure> {
        if encoded.is_empty() {
            return non_empty(file).map(|file| read_pem(&self.resolve_path(&file))).transpose();
        }
        let bytes = STANDARD.decode(encoded.split_whitespace().collect::<String>());
        let bytes = bytes.map_err(|_| self.invalid("has a certificate or key that is not base64"))?;
        Ok(Some(Pem { origin: self.path.clone(), text: String::from_utf8_lossy(&bytes).as_ref().into() }))
    }

    fn resolve_path(&self, path: &str) -> PathBuf {
        self.path.with_file_name("").join(path)
    }

    fn invalid(&self, problem: &str) -> Failure {
        Failure::new(format_args!("the kubeconfig {} {problem}", self.path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str = "
current-context: shop
clusters: null
contexts:
- {name: shop, context: {cluster: east, user: robot, namespace: shop}}
- {name: login, context: {cluster: east, user: person}}
users:
- name: robot
  user:
    tokenFile: token
";
    const SECOND: &str = "
current-context: login
clusters:
- name: east
  cluster: {server: 'https://east.example.com', certificate-authority-data: UEVN}
users:
- {name: robot, user: {token: other}}
- {name: person, user: {exec: {command: bin/login, args: [--port, 8000], env: null}}}
";

    #[test]
    fn yaml_is_read_as_kubectl_reads_it() {
        for cluster in [
            "{server: a, proxy-url: null, tls-server-name: ~, insecure-skip-tls-verify: null}",
            "{server: a, insecure-skip-tls-verify: no}\n---\n",
            "{server: a}\n---\nclusters: []",
            "{server: b, server: a}",
            "{<<: [{server: a}, {server: b}]}",
            "{<<: {server: b}, server: a}",
        ] {
            let file: File = yaml::parse(&format!("users: [{{user: null}}]\nclusters:\n- cluster: {cluster}")).unwrap();
            let Connection { address, proxy, tls, .. } = file.connection(&file.clusters[0].value).unwrap();
            assert_eq!(
                (&*address, proxy, tls.server_name, tls.verify),
                ("https://a", None, None, Some(true)),
                "{cluster}"
            );
        }
        for empty in ["", "# nothing", "---\n", "null"] {
            assert!(yaml::parse::<File>(empty).unwrap().clusters.is_empty());
        }
    }

    #[test]
    fn the_first_definition_wins_and_paths_are_relative_to_their_file() {
        let dir = tempfile::tempdir().unwrap();
        let files = [("first", FIRST), ("second", SECOND), ("token", "hunter2\n")].map(|(name, text)| {
            std::fs::write(dir.path().join(name), text).unwrap();
            dir.path().join(name)
        });
        let config = read(&files[..2], None).unwrap();
        assert_eq!(config.authorization.as_deref(), Some("Bearer hunter2"));
        assert_eq!(config.namespace.as_deref(), Some("shop"));
        assert_eq!(config.connection.inline.ca_pem.unwrap().text.expose(), "PEM");
        let program = read(&files[..2], Some("login")).unwrap().plugin.unwrap();
        assert_eq!(program.argv, [dir.path().join("bin/login").to_str().unwrap(), "--port", "8000"]);

        let error = |files: &[PathBuf]| read(files, None).err().unwrap().to_string();
        assert_eq!(error(&files[..1]), "no kubeconfig has the cluster \"east\"");
        assert!(error(&files[2..]).ends_with("token is invalid at line 1 column 1"));
    }
}
