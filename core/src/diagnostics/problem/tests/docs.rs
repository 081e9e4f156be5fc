//! Checks docs/troubleshoot/problems.md, to which every problem links.

use super::*;

#[test]
fn every_code_has_its_section_in_docs_and_every_section_its_code() {
    let page = include_str!("../../../../../docs/troubleshoot/problems.md");
    let mut sections: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("### ")).collect();
    let mut codes: Vec<&str> = Code::ALL.iter().map(|code| code.as_str()).collect();
    sections.sort_unstable();
    codes.sort_unstable();
    assert_eq!(sections, codes);
}
