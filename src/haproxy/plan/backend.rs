//! The text of a file that has one `backend` section.
//!
//! A file is bytes. Each character here is one byte, as in Latin-1, so that the operator's lines keep any encoding.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use super::add_server::has_check;
use super::ids::{self, RunningIds};
use super::input::{Pool, is_managed, number};
use super::owner;
use super::words::{split, statement, unquote};
use crate::options::ALL;

/// Starts the first line of a generated file. Its task and its template follow as JSON.
pub(crate) const GENERATED_PREFIX: &str = "# quorate-haproxy @all";
pub(crate) const BYTE_ORDER_MARK: &str = "\u{ef}\u{bb}\u{bf}";
/// Ends the line of a server that has not passed a check yet.
const NEW_MARK: &str = " # new";
const SECTIONS: &str = "acme backend cache crt-store defaults fcgi-app frontend global healthcheck http-errors listen \
                        log-forward log-profile mailers peers program resolvers ring traces userlist";

/// Who wrote a file's own lines. Each kind of call rejects the files of the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Operator,
    Template,
}

#[derive(Debug, Clone)]
pub(crate) struct Backend {
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    /// What the file has now. It is empty for a text that was never saved.
    pub(crate) saved: String,
    /// The lines that the operator or the template wrote, with their endings.
    pub(crate) lines: Vec<String>,
    /// There is at most one, unless the file was edited.
    pub(crate) owner_comments: Vec<String>,
    /// This program's servers before the call.
    pub(crate) previous: BTreeMap<String, ServerLine>,
    /// Whether an added server is new until its check passes. Only a task reads the report about it.
    pub(crate) marks_additions: bool,
    /// Whether this call has enabled a server in HAProxy.
    pub(crate) has_added: bool,
    servers: BTreeMap<String, ServerLine>,
}

/// The options that this program keeps in a server's line.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ServerLine {
    pub(crate) id: Option<u64>,
    pub(crate) weight: Option<u64>,
    /// Whether no check has passed since the server was added.
    pub(crate) is_new: bool,
}

impl Backend {
    /// Parses the text of the backend's file.
    pub(crate) fn from_file(name: &str, path: &Path, text: String, origin: Origin) -> Result<Self, String> {
        if Origin::of(&text) != origin {
            let fact = if origin == Origin::Template { "was not generated" } else { "is generated" };
            let path = path.display();
            return Err(format!("{path} {fact} by {ALL}, so it was not changed. Use another name, or delete it"));
        }
        if text.starts_with(BYTE_ORDER_MARK) {
            let path = path.display();
            return Err(format!("{path} starts with a byte order mark, which HAProxy rejects. Save it without one"));
        }
        let backend = Self::parse(name, path, &text, path)?;
        Ok(Self { saved: text, ..backend })
    }

    /// Parses a text for the file at `path`. Errors name its `source`.
    pub(crate) fn parse(name: &str, path: &Path, text: &str, source: &Path) -> Result<Self, String> {
        let mut backend = Self {
            name: name.to_owned(),
            path: path.to_owned(),
            saved: String::new(),
            lines: Vec::new(),
            owner_comments: Vec::new(),
            previous: BTreeMap::new(),
            marks_additions: false,
            has_added: false,
            servers: BTreeMap::new(),
        };
        let source = source.display();
        let mut statements = text.split_inclusive('\n').map(statement).filter(|(keyword, _)| !keyword.is_empty());
        if statements.next().is_none_or(|(keyword, argument)| keyword != "backend" || argument != name) {
            return Err(format!("{source} must start with `backend {name}`. Put that whole section in it"));
        }
        let mut has_begun = false;
        for line in text.split_inclusive('\n') {
            let (keyword, argument) = statement(line);
            if has_begun && keyword != "server" && SECTIONS.split(' ').any(|section| section == keyword) {
                return Err(format!("{source} has a second section, `{keyword}`. Move that section to another file"));
            }
            has_begun |= !keyword.is_empty();
            if keyword == "server" && is_managed(&argument) {
                backend.previous.insert(argument.into_owned(), ServerLine::parse(line));
            } else if line.trim_start_matches([' ', '\t']).starts_with(owner::PREFIX) {
                backend.owner_comments.push(line.trim_matches([' ', '\t', '\r', '\n']).to_owned());
            } else {
                backend.lines.push(line.to_owned());
            }
        }
        Ok(backend)
    }

    /// The servers from the last [`Self::set_servers`].
    pub(crate) fn servers(&self) -> &BTreeMap<String, ServerLine> {
        &self.servers
    }

    /// Replaces this program's servers, and gives them IDs that the `running` servers do not have.
    pub(crate) fn set_servers(&mut self, pool: &Pool, running: &RunningIds<'_>) {
        let added = ServerLine { is_new: self.marks_additions && has_check(self), ..ServerLine::default() };
        let previous = |name: &String| self.previous.get(name).copied().unwrap_or(added);
        let saved: Vec<_> = pool.keys().map(|name| (name.as_str(), previous(name).id)).collect();
        let own_servers = self.find("server").chain(self.find("server-template"));
        let ids = ids::assign(&saved, own_servers.filter_map(|line| ServerLine::parse(line).id).collect(), running);
        let line = |((name, weight), id): ((&String, &Option<u64>), u64)| {
            (name.clone(), ServerLine { id: Some(id), weight: weight.or(previous(name).weight), ..previous(name) })
        };
        self.servers = pool.iter().zip(ids).map(line).collect();
    }

    pub(crate) fn new_servers(&self) -> impl Iterator<Item = &String> {
        self.servers.iter().filter(|(_, server)| server.is_new).map(|(name, _)| name)
    }

    /// Removes the mark of a new server.
    pub(crate) fn confirm(&mut self, name: &str) {
        if let Some(server) = self.servers.get_mut(name) {
            server.is_new = false;
        }
    }

    /// Returns what the file should have.
    pub(crate) fn text(&self) -> String {
        let mut text = self.lines.concat();
        let newline = if self.lines[0].ends_with("\r\n") { "\r\n" } else { "\n" };
        // HAProxy rejects a file without a final one.
        if !text.ends_with('\n') {
            text += newline;
        }
        text.extend(self.owner_comments.iter().flat_map(|comment| ["    ", comment, newline]));
        // The servers go last, because `default-server` applies only to the lines below it.
        for (name, server) in &self.servers {
            text.extend(["    server ", name, " ", name]);
            for (option, value) in [("id", server.id), ("weight", server.weight)] {
                if let Some(value) = value {
                    _ = write!(text, " {option} {value}");
                }
            }
            text.extend([if server.is_new { NEW_MARK } else { "" }, newline]);
        }
        text
    }

    /// Returns the operator's lines with this keyword.
    pub(crate) fn find(&self, keyword: &str) -> impl Iterator<Item = &str> {
        self.lines.iter().map(String::as_str).filter(move |line| line_has_keyword(line, keyword))
    }

    pub(crate) fn cookie_warning(&self) -> Option<String> {
        let is_dynamic = split(self.find("cookie").last()?).skip(2).any(|word| unquote(word) == "dynamic");
        (!is_dynamic).then(|| {
            format!(
                "only a dynamic cookie keeps clients on these servers. Use `cookie NAME insert dynamic` and \
                 `dynamic-cookie-key` in {}, and reload HAProxy",
                self.path.display()
            )
        })
    }
}

fn line_has_keyword(line: &str, keyword: &str) -> bool {
    split(line).next().is_some_and(|first| unquote(first) == keyword)
}

impl Origin {
    pub(crate) fn of(text: &str) -> Self {
        if text.starts_with(GENERATED_PREFIX) { Self::Template } else { Self::Operator }
    }
}

impl ServerLine {
    fn parse(line: &str) -> Self {
        let mut server = Self { is_new: line.trim_end().ends_with(NEW_MARK), ..Self::default() };
        let mut words = split(line).skip(3).map(unquote).peekable();
        while let Some(option) = words.next() {
            match (&*option, words.peek().and_then(|value| number(value))) {
                ("id", Some(id)) => server.id = Some(id),
                ("weight", Some(weight)) => server.weight = Some(weight),
                _ => {}
            }
        }
        server
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns the backend `web` with these lines.
    pub(crate) fn web(lines: &str) -> Backend {
        read(&format!("backend web\n{lines}")).unwrap()
    }

    fn read(text: &str) -> Result<Backend, String> {
        Backend::from_file("web", Path::new("web.cfg"), text.to_owned(), Origin::Operator)
    }

    #[test]
    fn a_file_must_have_exactly_its_own_section() {
        for (text, message) in [
            ("", "must start with `backend web`"),
            ("backend api\n", "must start with `backend web`"),
            ("backend web\nbackend api\n", "has a second section, `backend`"),
            ("backend web\n'healthcheck' probe\n", "has a second section, `healthcheck`"),
            ("backend web\nuserlist admins\n", "has a second section, `userlist`"),
            ("\u{ef}\u{bb}\u{bf}backend web\n", "byte order mark"),
            ("# quorate-haproxy @all {}\nbackend web\n", "is generated by @all"),
        ] {
            assert!(read(text).unwrap_err().contains(message), "{text:?}");
        }
    }

    #[test]
    fn other_lines_keep_every_byte() {
        let head = "# caf\u{e9} \u{85} it's\r\n\r\nbackend\tweb # pool\r\n\t# server 127.0.1.7:8080 127.0.1.7:8080\r\n";
        let tail = "\tserver sorry 127.0.1.99:8080 backup\r\n# the end";
        let mut backend = read(&format!("{head}\tserver 127.0.1.8:8080 127.0.1.8:8080 weight 2\r\n{tail}")).unwrap();
        backend.set_servers(&[("127.0.1.1:8080".to_owned(), None)].into(), &RunningIds::new());
        assert_eq!(backend.text(), format!("{head}{tail}\r\n    server 127.0.1.1:8080 127.0.1.1:8080 id 715607\r\n"));
    }

    #[test]
    fn a_server_keeps_its_id_and_without_a_new_weight_its_weight() {
        let mut backend = web("server ::1:1 ::1:1 \"id\" 7 weight 3 # id 5\nserver ::1:2 ::1:2 id 8 weight 3\n");
        backend.set_servers(&[("::1:1".to_owned(), None), ("::1:2".to_owned(), Some(0))].into(), &RunningIds::new());
        let servers = "    server ::1:1 ::1:1 id 7 weight 3\n    server ::1:2 ::1:2 id 8 weight 0\n";
        assert_eq!(backend.text(), format!("backend web\n{servers}"));
    }

    #[test]
    fn an_added_server_is_new_until_it_is_confirmed_if_it_has_a_check_and_a_task() {
        let pool = ["::1:1", "::1:2", "::1:3"].map(|name| (name.to_owned(), None)).into();
        let servers = "server ::1:1 ::1:1 id 1\nserver ::1:2 ::1:2 id 2 # new\r\n";
        for (options, marks_additions, count) in [("check", true, 2), ("check", false, 1), ("check no-check", true, 1)]
        {
            let mut backend = Backend { marks_additions, ..web(&format!("default-server {options}\n{servers}")) };
            backend.set_servers(&pool, &RunningIds::new());
            assert_eq!(backend.new_servers().collect::<Vec<_>>(), ["::1:2", "::1:3"][..count]);
            assert!(backend.text().contains("    server ::1:2 ::1:2 id 2 # new\n"));
            backend.confirm("::1:2");
            assert_eq!(backend.text().matches("# new").count(), count - 1);
        }
    }

    #[test]
    fn only_a_static_cookie_gets_a_warning() {
        for (line, warns) in [
            ("cookie ROUTE insert indirect nocache # dynamic", true),
            ("cookie dynamic insert", true),
            ("cookie ROUTE insert dynamic", false),
            ("# cookie ROUTE insert", false),
        ] {
            assert_eq!(web(line).cookie_warning().is_some(), warns, "{line}");
        }
    }
}
