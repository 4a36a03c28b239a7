//! Reads the few values that a commit needs from the responses of the PAN-OS XML API.

use roxmltree::{Document, Node};

/// An XML API response. Malformed XML has no values.
pub(super) struct XmlResponse(pub(super) String);

impl XmlResponse {
    /// An attribute of `<response ..>`.
    pub(super) fn attribute(&self, name: &str) -> Option<String> {
        let document = Document::parse(self.0.trim()).ok()?;
        let response = document.descendants().find(|node| node.has_tag_name("response"))?;
        response.attribute(name).filter(|value| !value.is_empty()).map(str::to_owned)
    }

    /// The first line of text that is directly in an element of this name.
    pub(super) fn value(&self, name: &str) -> Option<String> {
        self.text_lines(|text| text.parent().is_some_and(|parent| parent.has_tag_name(name))).into_iter().next()
    }

    /// All text in the elements of this name, including nested `<line>` elements, as one line.
    pub(super) fn lines(&self, name: &str) -> String {
        let lines = self.text_lines(|text| text.ancestors().any(|ancestor| ancestor.has_tag_name(name)));
        if lines.is_empty() { "no message".to_owned() } else { lines.join(" | ") }
    }

    /// The lines of the selected text nodes, trimmed, without the empty ones.
    fn text_lines(&self, is_selected: impl Fn(&Node<'_, '_>) -> bool) -> Vec<String> {
        let Ok(document) = Document::parse(self.0.trim()) else { return Vec::new() };
        let texts = document.descendants().filter(Node::is_text).filter(is_selected).filter_map(|node| node.text());
        texts.flat_map(str::lines).map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned).collect()
    }
}

pub(super) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
