//! The search order, and the defaults and limits of the settings.

use super::*;

#[test]
fn ndots_decides_whether_the_search_domains_come_first() {
    for (text, name, expected) in [
        ("domain old\nsearch Corp. .\noptions ndots:2 rotate", "a.b", "a.b.corp. a.b."),
        ("domain old\nsearch Corp. .\noptions ndots:2 rotate", "a.b.c", "a.b.c. a.b.c.corp."),
        ("search x . y", "a", "a.x. a. a.y."),
        ("search x", "a.", "a."),
        ("search x\ndomain y z\nsearch", "a", "a.y. a."),
        ("search x\noptions no-tld-query", "a", "a.x."),
        ("options no-tld-query", "a", "a."),
    ] {
        let names: Vec<_> = ResolvConf::parse(text).candidates(name).into_iter().map(|it| it.name).collect();
        assert_eq!(names.join(" "), expected, "{text}");
    }
}

#[test]
fn options_are_limited() {
    for (options, expected) in [
        ("unknown ndots", (1, 5, 2)),
        ("ndots:99 timeout:99 attempts:99", (15, 30, 5)),
        ("ndots:0 timeout:0 attempts:0", (0, 1, 1)),
        ("ndots:5 timeout:2s\noptions ndots:2", (2, 2, 2)),
    ] {
        let conf = ResolvConf::parse(&format!("options {options}"));
        assert_eq!((conf.ndots, conf.timeout.as_secs(), conf.attempts), expected, "{options}");
    }
}

#[test]
fn the_environment_completes_and_overrides_the_file() {
    for (text, local_domain, expected) in [
        ("", None, "nameserver 127.0.0.1\nsearch corp.test"),
        ("search x\noptions ndots:5", Some("y z"), "nameserver 127.0.0.1\nsearch y z"),
        ("search x", Some(""), "nameserver 127.0.0.1"),
        ("search x\nnameserver fe80::1%eth0", None, "nameserver [fe80::1%7]:53\nsearch x"),
    ] {
        let environment = ResolverEnvironment {
            local_domain: local_domain.map(str::to_owned),
            res_options: Some("ndots:3".to_owned()),
            hostname: "vm.corp.test".to_owned(),
            interface_index: |name| (name == "eth0").then_some(7),
        };
        let expected = ResolvConf { ndots: 3, ..ResolvConf::parse(expected) };
        assert_eq!(ResolvConf::of_process(text, &environment), expected, "{text}");
    }
}
