//! Reads and writes the run journal.

use quorate_proto::message::Entry;

use super::{RUN, RUN_INPUTS, Undecodable, Values, legacy};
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
pub fn entries(task: &str, entry: &JournalEntry) -> Vec<Entry> {
    let inputs = entry.inputs.as_ref().map(|inputs| RUN_INPUTS.put(task, inputs));
    [RUN.put(task, entry)].into_iter().chain(inputs).collect()
}

/// Marks the run in a `run/<task>` value as interrupted. Returns `None` if the run already finished.
pub fn mark_interrupted(value: &[u8]) -> Option<Vec<u8>> {
    let entry = RUN.decode(value).filter(|entry| !entry.finished)?.into_finished(true);
    RUN.put("", &entry).value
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

    fn written(entry: &JournalEntry) -> Values {
        entries("t", entry).into_iter().map(|it| (it.key, it.value.unwrap())).collect()
    }

    #[test]
    fn an_entry_replaces_the_previous_one_in_every_storage_format() {
        for before in [legacy::recorded("journal"), written(&delegated(1))] {
            assert_eq!(Journal::read(&before).0["t"], delegated(1));
            for entry in [delegated(1).into_finished(true), delegated(2), local(2)] {
                let mut values = before.clone();
                values.extend(written(&entry));
                assert_eq!(Journal::read(&values).0["t"], entry);
            }
        }
    }

    #[test]
    fn an_interrupted_entry_keeps_its_fields_in_every_storage_format() {
        let later = JournalEntry { unknown: serde_json::from_str(r#"{"later": 1}"#).unwrap(), ..delegated(1) };
        for (mut values, entry) in [(legacy::recorded("journal"), delegated(1)), (written(&later), later)] {
            values.insert("run/t".to_owned(), mark_interrupted(&values["run/t"]).unwrap());
            assert_eq!(Journal::read(&values).0["t"], entry.into_finished(true));
        }
    }
}
