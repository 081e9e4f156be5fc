//! Splits a file's text into objects: at document separators, at the boundaries of concatenated files, between JSON objects,
//! and between the items of a List. Each object is then parsed on its own, so an invalid one affects no other.

use super::encoding::MARK;
use super::yaml::{untyped, yaml};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::borrow::Cow;

/// How deeply Lists may be nested.
const DEEPEST: usize = 4;

/// The text of one object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Piece<'a> {
    /// The object's YAML or JSON text.
    pub(super) text: Cow<'a, str>,
    /// The position of its document in the file, from 1.
    pub(super) document: usize,
    /// The number of lines in the file before the object.
    pub(super) lines: usize,
    /// Its path within its document if that is a List, such as `items[0]`.
    pub(super) within: String,
}

/// Whether a text has no content: only whitespace, comments, directives, document markers or null.
fn is_blank(text: &str) -> bool {
    let says_nothing = |line: &str| {
        let line = line.trim();
        line.is_empty() || line.starts_with(['#', '%']) || matches!(line, "---" | "..." | "null" | "~")
    };
    text.lines().all(says_nothing)
}

/// Splits a text into its non-blank objects; `None` if there are more than `limit`.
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

/// The YAML documents of a text, which may consist of several concatenated files.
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

/// Splits a JSON document into its consecutive objects, each with the number of lines before it.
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

/// Incrementally counts the lines before successive substrings of a text.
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

/// Adds the items of a List, or else the piece itself.
fn unfold<'a>(piece: Piece<'a>, depth: usize, most: usize, pieces: &mut Vec<Piece<'a>>) {
    // Fast path: most documents are not Lists.
    let items = if piece.text.contains("List") && depth < DEEPEST { items(&piece.text) } else { None };
    // An object with a spec and no items is not an empty List: its kind, or the key `items`, is misspelled.
    let items = items.filter(|items| !items.is_empty() || !piece.text.contains("spec"));
    let Some(items) = items else { return pieces.push(piece) };
    for (at, Item { text, lines }) in items.into_iter().enumerate() {
        // Above the limit, further items need not be collected.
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
    /// The number of lines in the List before the item.
    lines: usize,
}

/// A List in a style that cannot be split by lines.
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

/// The items of a List; `None` for another kind, or if it cannot be parsed.
fn items(text: &str) -> Option<Vec<Item>> {
    if text.trim_start().starts_with('{')
        && let Ok(List::<&RawValue> { api_version, kind, items }) = serde_json::from_str(text)
    {
        let implied = Implied::of(&api_version, &kind)?;
        let mut lines = Lines::of(text);
        let item = |item: &RawValue| Item { text: implied.json(item.get()), lines: lines.before(item.get()) };
        return Some(items.unwrap_or_default().into_iter().map(item).collect());
    }
    // Leave JSON with comments unsplit, so that it is rejected as a whole.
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

/// The type that a List implies for items without a kind: a ServiceList holds Services.
struct Implied<'a> {
    api_version: &'a str,
    kind: &'a str,
}

impl<'a> Implied<'a> {
    fn of(api_version: &'a str, kind: &'a str) -> Option<Self> {
        Some(Implied { api_version, kind: kind.strip_suffix("List")? })
    }

    /// Adds the implied type to a JSON item that has no kind.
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

    /// Adds the implied type to a block-style item that has no kind.
    fn block(&self, item: Item) -> Item {
        let entries = entries(&item.text);
        let Some((_, first)) = entries.first().filter(|_| !self.kind.is_empty()) else { return item };
        if item.text.trim_start().starts_with('{') || entries.iter().any(|(key, _)| *key == "kind") {
            return item;
        }
        let indent = &first[..first.len() - first.trim_start().len()];
        let Implied { api_version, kind } = self;
        let text = format!("{indent}apiVersion: {api_version}\n{indent}kind: {kind}\n{}", item.text);
        // At least two lines precede any item, so this never saturates.
        Item { text, lines: item.lines.saturating_sub(2) }
    }
}

/// Splits a block-style List by lines; `None` for another style, or for damage outside the items.
fn in_lines(text: &str) -> Option<Vec<Item>> {
    let entries = entries(text);
    let value = |wanted: &str| only(&entries, wanted).and_then(scalar);
    let (api_version, kind) = (value("apiVersion")?, value("kind")?);
    let implied = Implied::of(&api_version, &kind)?;
    let block = only(&entries, "items")?;
    let (head, body) = block.split_at(block.find('\n').map_or(block.len(), |at| at + 1));
    // Do not split if there are anchors: one item may refer to another's.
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

/// Whether the text defines a YAML anchor: `key: &name` or `- &name`, but not a shell `&&`.
fn has_anchor(text: &str) -> bool {
    let is_one = |at: usize| {
        let name = text.as_bytes().get(at + 2);
        text[..at].ends_with([':', '-'])
            && name.is_some_and(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
    };
    text.match_indices(" &").any(|(at, _)| is_one(at))
}

/// The line of a comment in a JSON document. A YAML parser would take the comment as part of the next key, so an object
/// could lose its namespace and land in another one.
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
            // A URL also has two slashes, but no separator before them.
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

/// The top-level entries of a block-style mapping or multi-line JSON: each key with all its lines. It reads only
/// indentation, so it works on damaged text too.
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

/// The lines of a key that occurs exactly once.
pub(super) fn only<'a>(entries: &[(&str, &'a str)], wanted: &str) -> Option<&'a str> {
    let mut found = entries.iter().filter(|(key, _)| *key == wanted);
    found.next().filter(|_| found.next().is_none()).map(|(_, lines)| *lines)
}

/// The string value of an entry.
pub(super) fn scalar(entry: &str) -> Option<String> {
    let value = entry.split_once(':')?.1.trim();
    yaml(value.strip_suffix(',').unwrap_or(value)).ok()
}
