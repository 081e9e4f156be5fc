//! One page per problem code, with the built-in explanation and fix.

use crate::api_client::Refusal;
use crate::components::prose;
use crate::layout::{Page, Place};
use axum::extract::Path;
use axum::http::StatusCode;
use maud::{Markup, html};
use sealane_core::diagnostics::problem::{Code, Part};

/// Serves `/ui/problems/CODE`.
pub(crate) async fn page(Path(name): Path<String>) -> Result<Page, Refusal> {
    let missing = || Refusal::new(StatusCode::NOT_FOUND, "This server does not know that problem code.");
    let code = Code::named(&name).ok_or_else(missing)?;
    let content = render(&code.explained());
    Ok(Page { title: code.to_string(), place: Place::Problems, freshness: None, content })
}

fn render(parts: &[Part]) -> Markup {
    let is_list = |one: &Part, next: &Part| matches!((one, next), (Part::Item(_), Part::Item(_)));
    html! {
        @for group in parts.chunk_by(is_list) {
            @match group {
                [Part::Text(text)] => { p { (prose(text)) } }
                [Part::Example(lines)] => { pre.wide tabindex="0" { code { (lines) } } }
                items => { ul { @for item in items { @if let Part::Item(text) = item { li { (prose(text)) } } } } }
            }
        }
        p { a href="/ui/problems" { "Current problems" } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_explanation_has_its_paragraphs_lists_and_examples_and_stays_text() {
        let item = |text: &str| Part::Item(text.to_owned());
        let example = Part::Example("a <b>\n  c".to_owned());
        let html = render(&[Part::Text("run `x<y`".to_owned()), example, item("1"), item("2")]).into_string();
        let expected = "<p>run <code>x&lt;y</code></p><pre class=\"wide\" tabindex=\"0\"><code>a &lt;b&gt;\n  c</code></pre>\
                        <ul><li>1</li><li>2</li></ul>";
        assert!(html.starts_with(expected), "{html}");
    }
}
