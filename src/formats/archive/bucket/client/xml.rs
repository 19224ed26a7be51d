//! The XML of a response, as a tree.
//!
//! Namespaces are ignored, as AWS' tools ignore them: servers that speak S3 use several, or none.

use xmlparser::{ElementEnd, Reference, Stream, Token, Tokenizer};

/// Most levels of elements. S3's responses have five at most.
const DEPTH_MAX: usize = 32;
/// Most elements of a document. A listing of 1,000 objects has some 12,000.
const ELEMENTS_MAX: usize = 1 << 20;

#[derive(Default)]
pub(super) struct Element {
    /// The name without the prefix of its namespace.
    pub(super) name: String,
    pub(super) text: String,
    children: Vec<Element>,
}

impl Element {
    /// The root of an XML document. Fails if the document is incomplete. No error quotes it, since
    /// it may have AWS keys.
    pub(super) fn parse(body: &[u8]) -> Result<Self, String> {
        let text = String::from_utf8_lossy(body);
        // A server may send spaces before the declaration, to keep the connection open while it
        // works.
        let text = text.trim_start_matches('\u{feff}').trim_start();
        let mut open_elements: Vec<Self> = Vec::new();
        let mut element_count = 0;
        for token in Tokenizer::from(text) {
            match token.map_err(|error| format!("its XML is invalid at {}", error.pos()))? {
                Token::ElementStart { local, .. } => {
                    element_count += 1;
                    if open_elements.len() == DEPTH_MAX || element_count > ELEMENTS_MAX {
                        return Err("its XML has too many elements".to_owned());
                    }
                    open_elements.push(Self { name: local.to_string(), ..Self::default() });
                }
                // The `>` of a start tag. The next arm has `/>` and end tags.
                Token::ElementEnd { end: ElementEnd::Open, .. } => {}
                Token::ElementEnd { end, .. } => {
                    let Some(ended) = open_elements.pop() else { break };
                    if matches!(end, ElementEnd::Close(_, name) if name.as_str() != ended.name) {
                        break;
                    }
                    let Some(parent) = open_elements.last_mut() else { return Ok(ended) };
                    parent.children.push(ended);
                }
                Token::Text { text } => append_text(&mut open_elements, &unescape(&text)),
                Token::Cdata { text, .. } => append_text(&mut open_elements, &text),
                _ => {}
            }
        }
        Err("it has no complete XML document".to_owned())
    }

    pub(super) fn children(&self, name: &'static str) -> impl Iterator<Item = &Self> {
        self.children.iter().filter(move |child| child.name == name)
    }

    pub(super) fn child(&self, name: &'static str) -> Option<&Self> {
        self.children(name).next()
    }

    /// The text of the first child called `name`, without white space around it. `None` if it is
    /// missing or empty.
    pub(super) fn value(&self, name: &'static str) -> Option<&str> {
        Some(self.child(name)?.text.trim()).filter(|text| !text.is_empty())
    }
}

/// Appends text to the innermost open element.
fn append_text(open_elements: &mut [Element], text: &str) {
    if let Some(element) = open_elements.last_mut() {
        element.text.push_str(text);
    }
}

/// Replaces references such as `&amp;` and `&#34;`. Any other `&` stays.
fn unescape(mut text: &str) -> String {
    let mut plain = String::new();
    while let Some(position) = text.find('&') {
        plain.push_str(&text[..position]);
        let mut stream = Stream::from(&text[position..]);
        if let Ok(Reference::Char(character)) = stream.consume_reference() {
            plain.push(character);
            text = &text[position + stream.pos()..];
        } else {
            plain.push('&');
            text = &text[position + 1..];
        }
    }
    plain + text
}
