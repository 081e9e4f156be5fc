//! A file's text, cut into that of each object: at the lines between documents, where a further file was appended, between
//! JSON objects, and between the items of a List. So each object stands alone, and a bad one spoils no other.

use super::encoding::MARK;
use super::yaml::{untyped, yaml};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::borrow::Cow;

/// How deep a List may be within another.
const DEEPEST: usize = 4;

/// The text of one object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Piece<'a> {
    /// The text.
    pub(super) text: Cow<'a, str>,
    /// The place of its document in the file, from 1.
    pub(super) document: usize,
    /// How many lines of the file are before it.
    pub(super) lines: usize,
    /// Which item it is of its document, where that is a List, as a path: `items[0]`.
    pub(super) within: String,
}

/// Whether a text says nothing: it is empty, or has comments, directives and ends of documents alone.
fn is_blank(text: &str) -> bool {
    let says_nothing = |line: &str| {
        let line = line.trim();
        line.is_empty() || line.starts_with(['#', '%']) || matches!(line, "---" | "..." | "null" | "~")
    };
    text.lines().all(says_nothing)
}

/// Every piece of a text that says something; `None` where they are more than so many.
pub(super) fn pieces(text: &str, most: usize) -> Option<Vec<Piece<'_>>> {
    let (mut pieces, mut lines) = (Vec::new(), Lines::of(text));
    for (at, document) in documents(text).into_iter().enumerate() {
        if at >= most {
            return None;
        }
        let lines = lines.before(document);
        for (text, before) in objects(document) {
            let piece = Piece {
                text: Cow::Borrowed(text),
                document: at + 1,
                lines: lines + before,
                within: String::new(),
            };
            unfold(piece, 0, most, &mut pieces);
        }
        if pieces.len() > most {
            return None;
        }
    }
    Some(pieces)
}

/// The documents of all files that were put together to this one.
fn documents(text: &str) -> Vec<&str> {
    let mut documents = Vec::new();
    for file in text.split(MARK) {
        let (mut start, mut at, first) = (0, 0, documents.len());
        for line in file.split_inclusive('\n') {
            if is_separator(line) {
                if documents.len() > first || !file[start..at].trim().is_empty() {
                    documents.push(&file[start..at]);
                }
                start = at + 3;
            }
            at += line.len();
        }
        documents.extend(Some(&file[start..]).filter(|rest| !rest.trim().is_empty()));
    }
    documents
}

fn is_separator(line: &str) -> bool {
    let after = line.strip_prefix("---");
    after.is_some_and(|rest| rest.trim().is_empty() || rest.starts_with([' ', '\t', '#']))
}

/// A document of JSON may have several objects, one after the other. With each, how many lines are before it.
fn objects(document: &str) -> Vec<(&str, usize)> {
    let whole = || vec![(document, 0)];
    if is_blank(document) {
        return Vec::new();
    }
    if !document.trim_start().starts_with('{') {
        return whole();
    }
    let found: Result<Vec<&RawValue>, _> = serde_json::Deserializer::from_str(document).into_iter().collect();
    let Ok(found) = found else { return whole() };
    let mut lines = Lines::of(document);
    found.into_iter().map(|object| (object.get(), lines.before(object.get()))).collect()
}

/// Counts the lines of a text before parts of it that come one after the other.
struct Lines<'a> {
    text: &'a str,
    seen: usize,
    lines: usize,
}

impl<'a> Lines<'a> {
    fn of(text: &'a str) -> Self {
        Lines { text, seen: 0, lines: 0 }
    }

    fn before(&mut self, part: &str) -> usize {
        let start = part.as_ptr().addr() - self.text.as_ptr().addr();
        self.lines += self.text[self.seen..start].matches('\n').count();
        self.seen = start;
        self.lines
    }
}

/// Adds the items of a List, and anything else as it is.
fn unfold<'a>(piece: Piece<'a>, depth: usize, most: usize, pieces: &mut Vec<Piece<'a>>) {
    // Most documents are none, and are not looked at twice.
    let items = if piece.text.contains("List") && depth < DEEPEST { items(&piece.text) } else { None };
    // An object with a spec and no items is not an empty List: its kind, or the key `items`, is misspelled.
    let items = items.filter(|items| !items.is_empty() || !piece.text.contains("spec"));
    let Some(items) = items else { return pieces.push(piece) };
    for (at, Item { text, lines }) in items.into_iter().enumerate() {
        // Those that are too many are not needed to see that they are.
        if is_blank(&text) || pieces.len() > most {
            continue;
        }
        let dot = if piece.within.is_empty() { "" } else { "." };
        let within = format!("{}{dot}items[{at}]", piece.within);
        let item =
            Piece { text: Cow::Owned(text), document: piece.document, lines: piece.lines + lines, within };
        unfold(item, depth + 1, most, pieces);
    }
}

/// One item of a List, as a document of its own.
struct Item {
    text: String,
    /// How many lines of the List are before it.
    lines: usize,
}

/// A List in a style that is not cut by its lines.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", bound = "T: Deserialize<'de>")]
struct List<T> {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    kind: String,
    #[serde(default = "Option::default")]
    items: Option<Vec<T>>,
}

/// The items of a List; `None` for anything else, and where it can not be read.
fn items(text: &str) -> Option<Vec<Item>> {
    if text.trim_start().starts_with('{')
        && let Ok(List::<&RawValue> { api_version, kind, items }) = serde_json::from_str(text)
    {
        let implied = Implied::of(&api_version, &kind)?;
        let mut lines = Lines::of(text);
        let item = |item: &RawValue| Item { text: implied.json(item.get()), lines: lines.before(item.get()) };
        return Some(items.unwrap_or_default().into_iter().map(item).collect());
    }
    // It stays whole, and is refused so.
    if comment(text).is_some() {
        return None;
    }
    in_lines(text).or_else(|| {
        let List::<serde_json::Value> { api_version, kind, items } = untyped(text).ok()?;
        let implied = Implied::of(&api_version, &kind)?;
        let item = |item: serde_json::Value| Item { text: implied.json(&item.to_string()), lines: 0 };
        Some(items.unwrap_or_default().into_iter().map(item).collect())
    })
}

/// What the items of a List are that do not say it themselves: a ServiceList holds Services.
struct Implied<'a> {
    api_version: &'a str,
    kind: &'a str,
}

impl<'a> Implied<'a> {
    fn of(api_version: &'a str, kind: &'a str) -> Option<Self> {
        Some(Implied { api_version, kind: kind.strip_suffix("List")? })
    }

    /// An item in JSON that says its kind.
    fn json(&self, item: &str) -> String {
        #[derive(Deserialize)]
        struct Own {
            kind: Option<serde::de::IgnoredAny>,
        }
        let Implied { api_version, kind } = self;
        let is_silent = || serde_json::from_str::<Own>(item).is_ok_and(|own| own.kind.is_none());
        match item.trim_start().strip_prefix('{') {
            Some(rest) if !kind.is_empty() && is_silent() => {
                let comma = if rest.trim_start().starts_with('}') { "" } else { "," };
                format!("{{\"apiVersion\": \"{api_version}\", \"kind\": \"{kind}\"{comma}{rest}")
            }
            _ => item.to_owned(),
        }
    }

    /// An item in block style that says its kind.
    fn block(&self, item: Item) -> Item {
        let entries = entries(&item.text);
        let Some((_, first)) = entries.first().filter(|_| !self.kind.is_empty()) else { return item };
        if item.text.trim_start().starts_with('{') || entries.iter().any(|(key, _)| *key == "kind") {
            return item;
        }
        let indent = &first[..first.len() - first.trim_start().len()];
        let Implied { api_version, kind } = self;
        let text = format!("{indent}apiVersion: {api_version}\n{indent}kind: {kind}\n{}", item.text);
        // There are more lines than these two before any item.
        Item { text, lines: item.lines.saturating_sub(2) }
    }
}

/// The items of a List in block style, as their lines are; `None` for another style, and for damage outside of them.
fn in_lines(text: &str) -> Option<Vec<Item>> {
    let entries = entries(text);
    let value = |wanted: &str| only(&entries, wanted).and_then(scalar);
    let (api_version, kind) = (value("apiVersion")?, value("kind")?);
    let implied = Implied::of(&api_version, &kind)?;
    let block = only(&entries, "items")?;
    let (head, body) = block.split_at(block.find('\n').map_or(block.len(), |at| at + 1));
    // What one item names by an anchor may stand in another one.
    if !is_blank(head.split_once(':')?.1) || has_anchor(block) {
        return None;
    }
    let before = Lines::of(text).before(body);
    let (mut items, mut outermost): (Vec<Item>, _) = (Vec::new(), None);
    for (at, line) in body.split_inclusive('\n').enumerate() {
        let rest = line.trim_start_matches(' ');
        let indent = line.len() - rest.len();
        let begins =
            rest.strip_prefix('-').filter(|rest| rest.is_empty() || rest.starts_with([' ', '\r', '\n']));
        match (begins, items.last_mut()) {
            (Some(rest), _) if *outermost.get_or_insert(indent) == indent => {
                items.push(Item { text: format!("{} {rest}", &line[..indent]), lines: before + at });
            }
            (_, Some(item)) => item.text.push_str(line),
            (_, None) if is_blank(line) => {}
            (_, None) => return None,
        }
    }
    Some(items.into_iter().map(|item| implied.block(item)).collect())
}

/// Whether something is named by an anchor: `key: &name` or `- &name`, and no `&&` of a command.
fn has_anchor(text: &str) -> bool {
    let is_one = |at: usize| {
        let name = text.as_bytes().get(at + 2);
        text[..at].ends_with([':', '-'])
            && name.is_some_and(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
    };
    text.match_indices(" &").any(|(at, _)| is_one(at))
}

/// The line of a comment in JSON, which has none. Whoever reads the text as YAML takes the comment for a part of the next key, and
/// so an object without its namespace for one of another namespace.
pub(super) fn comment(text: &str) -> Option<usize> {
    let bytes = text.as_bytes();
    if !text.trim_start().starts_with('{') {
        return None;
    }
    let (mut quote, mut at) = (None, 0);
    while let Some(byte) = bytes.get(at) {
        match (quote, byte) {
            (Some(b'"'), b'\\') => at += 1,
            (Some(open), close) if open == *close => quote = None,
            (None, b'"' | b'\'') => quote = Some(*byte),
            // An address has two as well, and no space before.
            (None, b'/') if matches!(bytes.get(at + 1), Some(b'/' | b'*')) => {
                let is_apart = |before: &u8| before.is_ascii_whitespace() || b"{}[],".contains(before);
                if at == 0 || bytes.get(at - 1).is_some_and(is_apart) {
                    return Some(text[..at].matches('\n').count() + 1);
                }
            }
            _ => {}
        }
        at += 1;
    }
    None
}

/// The outermost entries of a mapping in block style, or of JSON in lines: each key with all its lines. Reads indentation only,
/// and so also what is damaged.
pub(super) fn entries(text: &str) -> Vec<(&str, &str)> {
    let text = text.trim_start_matches(['\r', '\n']);
    let text = text.trim_start().strip_prefix('{').unwrap_or(text);
    let (mut begun, mut outermost, mut at) = (Vec::new(), None, 0);
    for line in text.split_inclusive('\n') {
        let body = line.trim();
        let indent = line.len() - line.trim_start().len();
        let goes_on = body == "-" || body.starts_with("- ") || body.starts_with(['}', ']']);
        if !is_blank(body) && !goes_on && indent <= *outermost.get_or_insert(indent) {
            let key = body.split_once(':').map_or(body, |(key, _)| key);
            begun.push((key.trim().trim_matches(['"', '\'']), at));
        }
        at += line.len();
    }
    let ends: Vec<usize> = begun.iter().skip(1).map(|(_, at)| *at).chain([text.len()]).collect();
    begun.into_iter().zip(ends).map(|((key, start), end)| (key, &text[start..end])).collect()
}

/// The lines of a key that is there once.
pub(super) fn only<'a>(entries: &[(&str, &'a str)], wanted: &str) -> Option<&'a str> {
    let mut found = entries.iter().filter(|(key, _)| *key == wanted);
    found.next().filter(|_| found.next().is_none()).map(|(_, lines)| *lines)
}

/// The text that is the value of an entry.
pub(super) fn scalar(entry: &str) -> Option<String> {
    let value = entry.split_once(':')?.1.trim();
    yaml(value.strip_suffix(',').unwrap_or(value)).ok()
}
