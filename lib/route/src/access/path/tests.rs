use super::*;
use crate::access::request_path::trailing_escape;
use proptest::prelude::*;

fn allows(pattern: &str, path: &str) -> bool {
    PathPattern::parse(pattern).unwrap().surely_matches(&RequestPath::new(path.as_bytes()))
}

/// Case 43.
#[test]
fn prefix_refuses_paths_that_some_server_resolves_outside_it() {
    let refused = [
        "/public/../admin",
        "/public/%2e%2e/admin",
        "/public/..;/admin",
        "/public/..%2Fadmin",
        "/public/.%2E",
        "/public/%252e%252e/admin",
        "/public/%%32%65./admin",
        "/public/..\\admin",
        "/public/a%5c..%5c..%5cadmin",
        "/public/..%3bx/admin",
        "/public/..%00a/admin",
        "/public/%00../admin",
        "/public/..%20/admin",
        "/public/.%09./admin",
        "/public/..#/a",
        "/public/%u002e%u002e/admin",
        "/public/%c0%ae%c0%ae%c0%afadmin",
        "/admin/../public/a",
        "/public",
        "/publicity",
        "/Public/a",
        "/public;x/a",
        "/%70ublic/a",
        "//public/a",
        "public/a",
        "*",
        "",
    ];
    for path in refused {
        assert!(!allows("/public/*", path), "{path}");
    }
    let rests =
        ["", "a%2Fb", "a/b.c", "a..b", "..a", ".well-known", "./a", "a;v=..", "a//b", "100%", "%C3%A4"];
    for rest in rests {
        assert!(allows("/public/*", &format!("/public/{rest}")), "{rest}");
    }
}

#[test]
fn exact_pattern_matches_only_its_own_bytes_and_the_root_prefix_matches_every_path() {
    let paths = ["/shop.Cart/Get", "/shop.Cart/Get/", "/shop.Cart/Get;a", "/shop.Cart/%47et", "/a/../b", "*"];
    assert_eq!(paths.map(|path| allows("/shop.Cart/Get", path)), [true, false, false, false, false, false]);
    assert_eq!(paths.map(|path| allows("/*", path)), [true, true, true, true, true, false]);
}

#[test]
fn ambiguous_patterns_are_rejected() {
    use PathPatternError::{Character, Relative, Segment, TooLong, Wildcard};
    let long = format!("/{}", "a".repeat(MAX_PATH_LENGTH));
    let table = [
        ("", Relative),
        ("public/*", Relative),
        ("/pub*lic", Wildcard),
        ("/*/a", Wildcard),
        ("/a%2Fb", Character('%')),
        ("/a;b", Character(';')),
        ("/a?b", Character('?')),
        ("//", Segment),
        ("/a//*", Segment),
        ("/a/../*", Segment),
        ("/a/.", Segment),
        (&long, TooLong),
    ];
    for (text, error) in table {
        assert_eq!(PathPattern::parse(text), Err(error), "{text}");
    }
    for text in
        ["/", "*", "/ä", "/public*", "/a/", "/.well-known/*", "/v1/things:list", &long[..MAX_PATH_LENGTH]]
    {
        assert!(PathPattern::parse(text).is_ok(), "{text}");
    }
}

fn may_match(pattern: &str, path: &str) -> bool {
    PathPattern::parse(pattern).unwrap().may_match(&RequestPath::new(path.as_bytes()))
}

#[test]
fn path_may_match_under_any_reading_but_not_under_none() {
    for path in [
        "/admin",
        "/Admin/",
        "//admin",
        "/%61dmin",
        "/a/../admin",
        "/./admin;v=1",
        "/admin.",
        "/admin%00.css",
        "/admin%a0",
        "/admin\u{a0}",
        "/admin\u{feff}",
        "//host/admin",
        "/\\host/admin",
        "http://host/admin",
        "/adm%C4%B1n",
    ] {
        assert!(may_match("/admin", path) && may_match("/admin/*", path), "{path}");
    }
    assert!(may_match("/admin/*", "/admin\\users") && !may_match("/admin", "/admin/users"));
    for path in ["/", "/administrator", "/public/admin", "/public/admin;v=1", "/a/../b"] {
        assert!(!may_match("/admin", path) && !may_match("/admin/*", path), "{path}");
    }
}

/// One step that some server applies to a path.
fn apply_step(path: &str, step: u8) -> String {
    let replace =
        |pairs: &[(&str, &str)]| pairs.iter().fold(path.to_owned(), |p, (from, to)| p.replace(from, to));
    let segments = || path.split('/');
    match step {
        0 => replace(&[("%2e", "."), ("%2E", ".")]),
        1 => replace(&[("%2F", "/"), ("%5c", "\\"), ("%3b", ";"), ("%20", " "), ("%3f", "?")]),
        2 => replace(&[("%25", "%")]),
        3 => replace(&[("\\", "/")]),
        4 => replace(&[("//", "/")]),
        5 => segments().map(|segment| segment.split(';').next().unwrap()).collect::<Vec<_>>().join("/"),
        6 => segments().map(str::trim).collect::<Vec<_>>().join("/"),
        7 => path.split([';', '?', '#']).next().unwrap().to_owned(),
        _ => {
            let mut resolved = Vec::new();
            for segment in segments().skip(1) {
                match segment {
                    "." => {}
                    ".." => drop(resolved.pop()),
                    name => resolved.push(name),
                }
            }
            format!("/{}", resolved.join("/"))
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4096))]

    #[test]
    fn no_reading_of_an_allowed_path_leaves_the_prefix(
        rest in r"(a|/|/|\.|\.\.|%2e|%2E|%252e|%2F|%252F|\\|%5c|;|%3b|%20|%3f|#|%|2e){0,8}",
        steps in prop::collection::vec(0..10_u8, 0..8),
    ) {
        let path = format!("/public/{rest}");
        if allows("/public/*", &path) {
            let reading = steps.into_iter().chain([8]).fold(path, |path, step| apply_step(&path, step));
            prop_assert!(format!("{reading}/").starts_with("/public/"), "{reading}");
        }
    }

    #[test]
    fn path_may_match_each_of_its_readings(
        path in r"/(a|b|/|/|\.|\.\.|%2e|%252e|%2F|\\|%5c|;|%3b|%20|%3f|#){0,8}",
        steps in prop::collection::vec(0..10_u8, 0..8),
    ) {
        let reading = steps.into_iter().fold(path.clone(), |path, step| apply_step(&path, step));
        if PathPattern::parse(&reading).is_ok() {
            let prefix = format!("{}/*", reading.rsplit_once('/').unwrap().0);
            prop_assert!(may_match(&reading, &path) && may_match(&prefix, &path), "{reading}");
        }
    }

    #[test]
    fn path_without_two_dots_in_any_spelling_is_allowed(rest in r"([a-z]|/|%2F|;|%20|[a-z]\.[a-z]){0,12}") {
        let path = format!("/public/{rest}");
        prop_assert!(allows("/public/*", &path));
    }

    #[test]
    fn decoding_any_bytes_leaves_no_escape(bytes in prop::collection::vec(prop::sample::select(&b"%25u0ec\xc0\xa5"[..]), 0..24)) {
        let decoded = decode_fully(&bytes);
        prop_assert!((0..=decoded.len()).all(|end| trailing_escape(&decoded[..end]).is_none()));
    }
}
