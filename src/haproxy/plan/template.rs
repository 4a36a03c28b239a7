//! The templates of `@all`. A template is a backend without its `backend` line.

use std::path::PathBuf;

use super::backend::BYTE_ORDER_MARK;
use super::text::quoted;
use super::words::statement;

/// Stands for the service's name in lower case.
pub(crate) const PLACEHOLDER: &str = "{{service}}";

#[derive(Debug)]
pub(crate) struct Template {
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    pub(crate) exists: bool,
    /// The lines, each of which ends in a line feed, or why they cannot be used.
    pub(crate) text: Result<String, String>,
}

/// The result of reading a template's file.
#[derive(Debug)]
pub(crate) enum Content {
    Text(String),
    Missing,
    /// With the reason.
    Unreadable(String),
}

impl Template {
    /// `read` is called only for a valid name, which cannot leave the directory.
    pub(crate) fn new(name: &str, path: PathBuf, read: impl FnOnce(&PathBuf) -> Content) -> Self {
        let content = if is_name(name) { read(&path) } else { Content::Missing };
        let exists = !matches!(content, Content::Missing);
        let missing = format!("there is no template {}", quoted(name));
        let text = match content {
            Content::Missing if !is_name(name) => {
                Err(format!("{missing}: a name has only letters, digits, `.`, `-` and `_`"))
            }
            Content::Missing => Err(format!("{missing}. Correct the name, or create {}", path.display())),
            Content::Unreadable(reason) => Err(reason),
            Content::Text(text) => {
                let text = text.trim_prefix(BYTE_ORDER_MARK).replace("\r\n", "\n").replace('\r', "\n");
                if text.lines().any(|line| statement(line).0 == "backend") {
                    let path = path.display();
                    Err(format!("{path} has a `backend` line. Remove it, because the program writes that line"))
                } else {
                    Ok(format!("{}\n", text.trim_suffix('\n')))
                }
            }
        };
        Self { name: name.to_owned(), path, exists, text }
    }
}

/// Whether a service or a template can have this name. It becomes part of a path, of the configuration and of commands.
pub(crate) fn is_name(name: &str) -> bool {
    (1..=128).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_endings_and_a_byte_order_mark_do_not_change_the_text() {
        for text in ["a\nb\n", "a\r\nb\r\n", "a\rb\r", "a\nb", "\u{ef}\u{bb}\u{bf}a\nb\n"] {
            let template = Template::new("default", PathBuf::new(), |_| Content::Text(text.to_owned()));
            assert_eq!(template.text.unwrap(), "a\nb\n");
        }
    }

    #[test]
    fn an_invalid_name_reads_no_file() {
        for name in ["", "../templates/default", "/etc/passwd", "a\0", "[\"default\"]", &"x".repeat(129)] {
            let template = Template::new(name, PathBuf::new(), |_| panic!("{name:?} was read"));
            assert!(template.text.unwrap_err().contains("there is no template"));
        }
    }
}
