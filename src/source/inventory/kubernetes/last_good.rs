//! Keeps the last good contents of a kubeconfig or service account, as [`quorate_base::credential`] does for one file.
//!
//! The server and its credentials are kept together, so that an old token is never sent to a new server.

use std::collections::BTreeMap;
use std::path::PathBuf;

use parking_lot::Mutex;
use quorate_base::credential::{LastGood, is_token};

use super::access::ClientConfig;
use crate::inventory::lister::{Failure, PollEnvironment};
use crate::inventory::settings::Kubernetes;

const VARIABLES: [&str; 4] = ["KUBECONFIG", "HOME", "KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT"];

/// What selects the files and the server: `kubeconfig`, `context` and the values of [`VARIABLES`].
type Selection = (Option<PathBuf>, Option<String>, [Option<String>; VARIABLES.len()]);

/// The values belong to the process, so that a reload keeps them.
static LAST_GOOD: Mutex<BTreeMap<Selection, LastGood<ClientConfig>>> = Mutex::new(BTreeMap::new());

/// Takes the result of reading the files. Returns it, unless it is unusable and an earlier one was usable.
pub(super) fn update(
    settings: &Kubernetes,
    environment: &dyn PollEnvironment,
    result: Result<ClientConfig, Failure>,
) -> Result<ClientConfig, Failure> {
    let selection =
        (settings.kubeconfig.clone(), settings.context.clone(), VARIABLES.map(|it| environment.variable(it)));
    let checked = result.clone().map_err(|failure| failure.to_string()).and_then(check);
    let mut values = LAST_GOOD.lock();
    let Some(last_good) = values.get_mut(&selection) else {
        values.extend(checked.map(|config| (selection, LastGood::new(config))));
        return result;
    };
    last_good.update("Kubernetes", checked);
    Ok(ClientConfig { file_error: last_good.error.clone(), ..last_good.value.clone() })
}

fn check(config: ClientConfig) -> Result<ClientConfig, String> {
    config.connection.inline.check().map_err(|error| error.to_string())?;
    let token = config.authorization.as_deref().and_then(|header| header.strip_prefix("Bearer "));
    if token.is_some_and(|token| token.is_empty() || !is_token(token)) {
        return Err("the token of the kubeconfig or service account is empty or malformed".to_owned());
    }
    Ok(config)
}
