//! Finds the line of a field in a YAML or JSON document. `field` does the reverse.

use serde_saphyr::granit_parser::{Event, Parser};

/// A mapping or a list that the parser is in.
enum Container {
    /// The key whose value is being read, or `None` if a key comes next.
    Mapping(Option<String>),
    /// The index of the current item.
    List(usize),
}

/// A path with dots alone, and one at its end: `rules[0].name` becomes `rules.0.name.`.
fn dotted(field: &str) -> String {
    format!("{}.", field.replace('[', ".").replace(']', ""))
}

fn path_of(containers: &[Container]) -> String {
    let segment = |container: &Container| match container {
        Container::Mapping(key) => format!("{}.", key.as_deref().unwrap_or_default()),
        Container::List(index) => format!("{index}."),
    };
    containers.iter().map(segment).collect()
}

/// The line (from 1) of `field` in the first document of `text`. For a missing field, that of its nearest ancestor. `None`
/// if the document has no ancestor of the field either.
pub(super) fn line_of(text: &str, field: &str) -> Option<usize> {
    let (wanted, mut containers, mut line) = (dotted(field), Vec::new(), None);
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        let is_node = matches!(
            event,
            Event::Scalar(..) | Event::Alias(..) | Event::MappingStart(..) | Event::SequenceStart(..)
        );
        let mut is_key = false;
        if let (Event::Scalar(name, ..), Some(Container::Mapping(key @ None))) =
            (&event, containers.last_mut())
        {
            (*key, is_key) = (Some(name.to_string()), true);
        }
        let is_item = is_node && matches!(containers.last(), Some(Container::List(_)));
        if (is_key || is_item) && wanted.starts_with(&path_of(&containers)) {
            line = Some(span.start.line());
        }
        match event {
            Event::DocumentEnd => break,
            Event::MappingStart(..) => containers.push(Container::Mapping(None)),
            Event::SequenceStart(..) => containers.push(Container::List(0)),
            Event::MappingEnd | Event::SequenceEnd => {
                containers.pop();
                end_value(&mut containers);
            }
            _ if is_node && !is_key => end_value(&mut containers),
            _ => {}
        }
    }
    line
}

fn end_value(containers: &mut [Container]) {
    match containers.last_mut() {
        Some(Container::Mapping(key)) => *key = None,
        Some(Container::List(index)) => *index += 1,
        None => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_is_found_in_block_and_flow_style() {
        let text = "# comment\nmetadata:\n  annotations:\n    a.b/c: d\nspec:\n  rules:\n  - name: a\n  \
                    - {name: b,\n     ports: [1,\n       2]}\n---\nstatus: {}\n";
        for (field, line) in [
            ("metadata.annotations[a.b/c]", Some(4)),
            ("spec.rules", Some(6)),
            ("spec.rules[0].name", Some(7)),
            ("spec.rules[1].ports[1]", Some(10)),
            ("spec.rules[1].missing", Some(8)),
            ("spec.rulesets", Some(5)),
            ("status", None),
        ] {
            assert_eq!(line_of(text, field), line, "{field}");
        }
    }
}
