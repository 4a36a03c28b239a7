//! Flags that override the configuration files.
//!
//! The flags are converted to a virtual file named "command line", so they get the same validation and diagnostics.

use super::diagnostic::Diagnostics;
use super::raw::RawRoot;
use super::span::{SourceFile, Span};
use super::tree::{Entry, Kind, Object, Value};

/// Command-line flags, which take precedence over all configuration files. `None` and empty mean unset.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Overrides {
    /// `-id`
    pub id: Option<String>,
    /// `-role`
    pub role: Option<String>,
    /// `-http-addr`
    pub http_addr: Option<String>,
    /// `-gossip-addr`: `bind` of `gossip`.
    pub gossip_addr: Option<String>,
    /// `-advertise`
    pub advertise: Option<String>,
    /// `-join`, repeated or comma-separated. Replaces the list from the configuration files.
    pub join: Vec<String>,
    /// `-expect`
    pub expect: Option<u16>,
    /// `-data-dir`
    pub data_dir: Option<String>,
    /// `-working-dir`
    pub working_dir: Option<String>,
    /// `-log-level`
    pub log_level: Option<String>,
    /// `-log-format`
    pub log_format: Option<String>,
    /// `-leadership`
    pub leadership: Option<String>,
    /// `-profile`
    pub profile: Option<String>,
    /// `-encrypt-file`
    pub encrypt_file: Option<String>,
}

impl Overrides {
    /// Whether no flags are set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Parses the flags as if they were the last configuration file.
    pub(super) fn to_raw(&self, problems: &mut Diagnostics) -> RawRoot {
        let expect = self.expect.map(|expect| expect.to_string());
        let root_flags = [
            ("id", "-id", &self.id),
            ("role", "-role", &self.role),
            ("http_addr", "-http-addr", &self.http_addr),
            ("data_dir", "-data-dir", &self.data_dir),
            ("working_dir", "-working-dir", &self.working_dir),
            ("log_level", "-log-level", &self.log_level),
            ("log_format", "-log-format", &self.log_format),
        ];
        let gossip_flags = [
            ("bind", "-gossip-addr", &self.gossip_addr),
            ("advertise", "-advertise", &self.advertise),
            ("expect", "-expect", &expect),
            ("leadership", "-leadership", &self.leadership),
            ("profile", "-profile", &self.profile),
            ("encrypt_file", "-encrypt-file", &self.encrypt_file),
        ];
        // First build the text with the positions of its words, then the tree that points into it.
        let mut command_line = CommandLine { text: "quorate start".to_owned(), flags: Vec::new() };
        for (key, flag, value) in root_flags {
            command_line.push(false, key, flag, value.as_deref());
        }
        for (key, flag, value) in gossip_flags {
            command_line.push(true, key, flag, value.as_deref());
        }
        let seeds = self.join.iter().flat_map(|list| list.split(',')).map(str::trim).filter(|seed| !seed.is_empty());
        seeds.for_each(|seed| command_line.push(true, "join", "-join", Some(seed)));
        RawRoot::from_object(&command_line.into_tree(), "", problems)
    }
}

/// A flag and its value: whether it belongs to `gossip`, its key, and the positions of flag and value.
type FlagSpan = (bool, &'static str, (usize, usize), (usize, usize));

struct CommandLine {
    text: String,
    flags: Vec<FlagSpan>,
}

impl CommandLine {
    fn push(&mut self, is_gossip: bool, key: &'static str, flag: &str, value: Option<&str>) {
        let Some(value) = value else { return };
        let start = self.text.len() + 1;
        self.text.push(' ');
        self.text.push_str(flag);
        self.text.push(' ');
        let value_start = self.text.len();
        self.text.push_str(value);
        self.flags.push((is_gossip, key, (start, start + flag.len()), (value_start, self.text.len())));
    }

    fn into_tree(self) -> Object {
        let file = SourceFile::command_line(self.text);
        let span = |(start, end): (usize, usize)| Span::new(&file, start..end);
        let text = |range: (usize, usize)| file.text.get(range.0..range.1).unwrap_or_default().to_owned();
        let (mut root, mut gossip) = (Object::default(), Object::default());
        let mut join: Option<(Span, Vec<Value>)> = None;
        for (is_gossip, key, flag, value_range) in self.flags {
            let value = Value { span: span(value_range), kind: Kind::Text(text(value_range)) };
            if key == "join" {
                join.get_or_insert_with(|| (span(flag), Vec::new())).1.push(value);
                continue;
            }
            let entry = Entry { key: key.to_owned(), key_span: span(flag), is_label: false, value };
            if is_gossip { gossip.entries.push(entry) } else { root.entries.push(entry) }
        }
        if let Some((key_span, seeds)) = join {
            let value = Value { span: key_span.clone(), kind: Kind::List(seeds) };
            gossip.entries.push(Entry { key: "join".to_owned(), key_span, is_label: false, value });
        }
        if let Some(block_span) = gossip.entries.first().map(|entry| entry.key_span.clone()) {
            let nest = |key: &str, inner: Object| Object {
                entries: vec![Entry {
                    key: key.to_owned(),
                    key_span: block_span.clone(),
                    is_label: false,
                    value: Value { span: block_span.clone(), kind: Kind::Object(inner) },
                }],
            };
            let nested = nest("high_availability", nest("cluster", nest("gossip", gossip)));
            root.entries.extend(nested.entries);
        }
        root
    }
}
