//! The id of an agent whose configuration has none: that of its data directory, else "cts-" and the host name.
//!
//! So an agent stays the same member when its host name changes, as that of a container does.

use quorate_agent::check;
use quorate_config::Settings;

/// Uses the stored id if none is configured. Returns a text for the operator if it is not the default. A directory that
/// cannot be read changes nothing here, because the agent opens it next and reports the error.
pub fn keep(settings: &mut Settings) -> Option<String> {
    if settings.metadata.is_id_given {
        return None;
    }
    let stored = check::stored_id(&settings.data_dir).filter(|stored| *stored != settings.id)?;
    let text = format!(
        "no `id` is configured: this agent keeps the id of its data directory, {stored} (the host name would give {}); if \
         this machine is a copy of that agent's, stop it and start it with an empty data_dir",
        settings.id
    );
    settings.id = stored;
    Some(text)
}
