//! Compares the module of a deployment with the one that was rolled back. The coordinator cannot unpack modules.

use quorate_agent::handle::Message;
use quorate_base::runtime;
use quorate_core::registry::Source;
use quorate_core::revision::RevisionId;
use quorate_terraform::revision::have_same_code;

use super::call::LeaderContext;
use super::error::ApiResult;

/// The ID of the task's rolled-back revision, if the sent module differs from its module only in unused files.
pub(super) async fn find_matching_revision(
    context: &LeaderContext<'_>,
    source: &Source,
) -> ApiResult<Option<RevisionId>> {
    let Source::Uploaded { spec, module: Some(uploaded_module) } = source else { return Ok(None) };
    let Some(revision) = context.tasks.revisions.get(&spec.name).and_then(|task| task.rolled_back_revision()) else {
        return Ok(None);
    };
    let stored_content = context.handle.send(|reply| Message::ReadModule(revision.clone(), reply)).await?;
    let (key, uploaded_module) = (spec.name.to_string(), uploaded_module.clone());
    let compare =
        move || have_same_code(stored_content.packages.get(&key)?, uploaded_module.content.packages.get(&key)?).ok();
    let is_same = runtime::spawn_blocking(compare).await;
    Ok(revision.id().filter(|_| is_same == Some(true)))
}
