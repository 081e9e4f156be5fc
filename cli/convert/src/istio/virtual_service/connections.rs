//! The `tcp` and `tls` rules become TCPRoutes and TLSRoutes.

use super::conditions::{applies, is_complete};
use super::{destinations, is_untouched};
use crate::field::Field;
use crate::output::Output;
use crate::routes::RouteParent;
use std::collections::BTreeSet;

/// The first rule that matches the port gets all its connections.
pub(super) fn convert_tcp<'a>(output: &mut Output<'a>, rules: &[Field<'a>], parent: &RouteParent) {
    for rule in rules {
        let alternatives = rule.get("match").items();
        let met = alternatives.iter().filter(|it| applies(it, parent) && is_complete(it, false));
        if met.count() > 0 || alternatives.is_empty() {
            let backends = destinations(output, rule, parent);
            return output.add_connection_route(rule, parent, parent.hostnames(), &backends);
        }
    }
}

/// In Envoy as among TLSRoutes, the most specific server name wins. A repeated name belongs to its first rule.
pub(super) fn convert_tls<'a>(output: &mut Output<'a>, rules: &[Field<'a>], parent: &RouteParent) {
    let mut taken = BTreeSet::new();
    for rule in rules {
        let mut server_names = Vec::new();
        for alternative in rule.get("match").items() {
            let names = alternative.get("sniHosts").texts();
            if applies(&alternative, parent) && is_complete(&alternative, false) {
                let names = names.into_iter().map(str::to_ascii_lowercase);
                server_names.extend(names.filter(|name| taken.insert(name.clone())));
            }
        }
        if !server_names.is_empty() {
            let backends = destinations(output, rule, parent);
            output.add_connection_route(rule, parent, &server_names, &backends);
        }
    }
}

/// Reports unknown fields, and the rules that gave no route for any host.
pub(super) fn report_unused(rules: &Field<'_>) {
    for rule in rules.items() {
        rule.allow_only(&["match", "route"]);
        if is_untouched(&rule.get("route")) {
            rule.accept();
            rule.warn("is left out: it applies to no port. A tls rule needs a port declared as tls or https, and a tcp rule one that is neither these nor HTTP");
        }
    }
}
