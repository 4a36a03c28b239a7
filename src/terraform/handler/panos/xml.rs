//! Reads the few values that a commit needs from the responses of the PAN-OS XML API.

use regex::Regex;

/// The entities that XML predefines. `&amp;` is last, so that its result is not decoded again.
const ENTITIES: [(&str, &str); 5] = [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&apos;", "'"), ("&amp;", "&")];

/// An XML API response.
pub(super) struct XmlResponse(pub(super) String);

impl XmlResponse {
    /// An attribute of `<response ..>`.
    pub(super) fn attribute(&self, name: &str) -> Option<String> {
        let head = self.0.split_once("<response")?.1.split_once('>')?.0;
        first_capture(&format!("\\b{name}\\s*=\\s*[\"']([^\"']+)[\"']"), head).map(str::to_owned)
    }

    /// The text of the first element of this name that contains nothing but text.
    pub(super) fn value(&self, name: &str) -> Option<String> {
        let pattern = format!(r"(?s)<{name}>\s*(<!\[CDATA\[.*?\]\]>|[^<\s][^<]*)");
        text_lines(first_capture(&pattern, &self.0)?).into_iter().next()
    }

    /// All text in the elements of this name, including nested `<line>` elements, as one line.
    pub(super) fn lines(&self, name: &str) -> String {
        let lines = first_capture(&format!("(?s)<{name}>(.*)</{name}>"), &self.0).map(text_lines).unwrap_or_default();
        if lines.is_empty() { "no message".to_owned() } else { lines.join(" | ") }
    }
}

fn first_capture<'a>(pattern: &str, text: &'a str) -> Option<&'a str> {
    Some(Regex::new(pattern).ok()?.captures(text)?.get(1)?.as_str())
}

/// The lines of text in an XML fragment, trimmed, without the empty ones.
fn text_lines(mut xml: &str) -> Vec<String> {
    let mut text = String::new();
    while !xml.is_empty() {
        if let Some(rest) = xml.strip_prefix("<![CDATA[") {
            let (data, rest) = rest.split_once("]]>").unwrap_or((rest, ""));
            text.push_str(data);
            xml = rest;
        } else if xml.starts_with('<') {
            text.push('\n');
            xml = xml.split_once('>').map_or("", |(_, rest)| rest);
        } else {
            let (data, rest) = xml.split_at(xml.find('<').unwrap_or(xml.len()));
            text.push_str(&ENTITIES.iter().fold(data.to_owned(), |data, (entity, plain)| data.replace(entity, plain)));
            xml = rest;
        }
    }
    text.lines().map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned).collect()
}

pub(super) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
