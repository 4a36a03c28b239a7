//! Reads and writes the run journal.

use quorate_proto::message::Entry;

use super::{RUN, RUN_INPUTS, Undecodable, Values, legacy};
use crate::cluster::{ClusterVersion, Feature};
use crate::journal::{Journal, JournalEntry};

/// Reads the journal from `values`.
pub fn read(values: &Values, undecodable: &mut Undecodable) -> Journal {
    let mut journal = Journal(RUN.decode_all(values, undecodable));
    legacy::journal::fill_missing_fields(&mut journal, values, undecodable);
    for (task, inputs) in RUN_INPUTS.decode_all(values, undecodable) {
        if let Some(entry) = journal.0.get_mut(&task).filter(|entry| entry.run == inputs.run) {
            entry.inputs = Some(inputs);
        }
    }
    journal
}

/// Returns the writes that persist a journal entry.
pub fn entries(task: &str, entry: &JournalEntry, version: &ClusterVersion) -> Vec<Entry> {
    if !version.allows(Feature::ExtensibleRecords) {
        return legacy::journal::entries(task, entry);
    }
    let inputs = entry.inputs.as_ref().map(|inputs| RUN_INPUTS.put(task, inputs));
    [RUN.put(task, entry)].into_iter().chain(inputs).collect()
}

/// Marks the run in a `run/<task>` value as interrupted, preserving the encoding. Returns `None` if the run already
/// finished.
pub fn mark_interrupted(value: &[u8]) -> Option<Vec<u8>> {
    let entry = RUN.decode(value).filter(|entry| !entry.finished)?.into_finished(true);
    let is_legacy = legacy::journal::decode(value).is_some();
    if is_legacy { legacy::journal::run_entry("", &entry).value } else { RUN.put("", &entry).value }
}

#[cfg(test)]
mod tests {
    use quorate_proto::{BootNonce, Epoch, MemberId};

    use super::*;
    use crate::journal::{JournalStart, RunInputs, RunPlacement};
    use crate::task::RunId;

    /// Returns an entry whose epoch encodes to the first byte of a JSON object.
    fn local(run: u128) -> JournalEntry {
        JournalEntry::new(Epoch(b'{'.into()), RunId::from_u128(run), MemberId::new("a1").unwrap(), 10)
    }

    fn delegated(run: u128) -> JournalEntry {
        JournalEntry {
            placement: Some(RunPlacement { boot: BootNonce([3; 16]), max_overrun_ms: 9 }),
            start: Some(JournalStart { trigger: "schedule".to_owned(), at: 5, is_non_applying: false }),
            inputs: Some(RunInputs::new(RunId::from_u128(run), 2, [7; 32])),
            ..local(run)
        }
    }

    fn written(entry: &JournalEntry, number: u8) -> Values {
        let entries = entries("t", entry, &ClusterVersion { number, ..ClusterVersion::default() });
        entries.into_iter().map(|it| (it.key, it.value.unwrap())).collect()
    }

    #[test]
    fn an_entry_replaces_the_previous_one_in_every_storage_format() {
        for (before, after) in [(6, 6), (6, 7), (7, 6), (7, 7)] {
            for entry in [delegated(1).into_finished(true), delegated(2), local(2)] {
                let mut values = written(&delegated(1), before);
                values.extend(written(&entry, after));
                assert_eq!(Journal::read(&values).0["t"], entry, "from version {before} to {after}");
            }
        }
    }

    #[test]
    fn an_interrupted_entry_keeps_its_form_and_the_fields_of_a_later_release() {
        let entry = JournalEntry { unknown: serde_json::from_str(r#"{"later": 1}"#).unwrap(), ..delegated(1) };
        assert!(written(&entry, 7)["run/t"].ends_with(br#""later":1}"#));
        for version in [6, 7] {
            let expected = written(&entry.clone().into_finished(true), version).remove("run/t");
            assert_eq!(mark_interrupted(&written(&entry, version)["run/t"]), expected);
        }
    }
}
