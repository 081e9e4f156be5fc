//! The tests against real Kubernetes: API servers on loopback, or whole clusters.
#![allow(clippy::unwrap_used)] // tests may panic with `unwrap`

#[path = "kubernetes/access.rs"]
mod access;
#[path = "kubernetes/admissions.rs"]
mod admissions;
#[path = "kubernetes/agent_fixture.rs"]
mod agent_fixture;
#[path = "kubernetes/any_pod.rs"]
mod any_pod;
#[path = "kubernetes/charts.rs"]
mod charts;
#[path = "kubernetes/clusters.rs"]
mod clusters;
#[path = "kubernetes/conformance.rs"]
mod conformance;
#[path = "kubernetes/control_plane.rs"]
mod control_plane;
#[path = "kubernetes/crds.rs"]
mod crds;
#[path = "kubernetes/databases.rs"]
mod databases;
#[path = "kubernetes/dns.rs"]
mod dns;
#[path = "kubernetes/encodings.rs"]
mod encodings;
#[path = "kubernetes/end_user_fixture.rs"]
mod end_user_fixture;
#[path = "kubernetes/enter.rs"]
mod enter;
#[path = "kubernetes/federated.rs"]
mod federated;
#[path = "kubernetes/first_call.rs"]
mod first_call;
#[path = "kubernetes/flat.rs"]
mod flat;
#[path = "kubernetes/foreign.rs"]
mod foreign;
#[path = "kubernetes/forward_proxy.rs"]
mod forward_proxy;
#[path = "kubernetes/history.rs"]
mod history;
#[path = "kubernetes/ingress.rs"]
mod ingress;
#[path = "kubernetes/inject.rs"]
mod inject;
#[path = "kubernetes/installed.rs"]
mod installed;
#[path = "kubernetes/joining.rs"]
mod joining;
#[path = "kubernetes/kind.rs"]
mod kind;
#[path = "kubernetes/lost_volume.rs"]
mod lost_volume;
#[path = "kubernetes/member.rs"]
mod member;
#[path = "kubernetes/networks.rs"]
mod networks;
#[path = "kubernetes/node_mode.rs"]
mod node_mode;
#[path = "kubernetes/outage.rs"]
mod outage;
#[path = "kubernetes/platforms.rs"]
mod platforms;
#[path = "kubernetes/port_forward.rs"]
mod port_forward;
#[path = "kubernetes/power.rs"]
mod power;
#[path = "kubernetes/pressure.rs"]
mod pressure;
#[path = "kubernetes/procedures.rs"]
mod procedures;
#[path = "kubernetes/rbac.rs"]
mod rbac;
#[path = "kubernetes/recording.rs"]
mod recording;
#[path = "kubernetes/rendered.rs"]
mod rendered;
#[path = "kubernetes/roots.rs"]
mod roots;
#[path = "kubernetes/routes.rs"]
mod routes;
#[path = "kubernetes/silent_nodes.rs"]
mod silent_nodes;
#[path = "kubernetes/sink.rs"]
mod sink;
#[path = "kubernetes/snapshot.rs"]
mod snapshot;
#[path = "kubernetes/source.rs"]
mod source;
#[path = "kubernetes/terraform_modules.rs"]
mod terraform_modules;
#[path = "kubernetes/tokens.rs"]
mod tokens;
#[path = "kubernetes/uninstall.rs"]
mod uninstall;
#[path = "kubernetes/upgrade.rs"]
mod upgrade;
#[path = "kubernetes/values.rs"]
mod values;
