//! Tests of the notice about HTTP on undeclared ports.

use super::*;
use sealane_core::diagnostics::summary::UndeclaredHttpPort;
use sealane_core::testing::{export, port, spec};

#[test]
fn patch_names_the_exporter_or_the_local_cluster() {
    let mut bench = DiagnosisFixture::shop();
    bench
        .world
        .put("west", vec![put("shop/cart", export(spec(vec![port("http", 80), port("admin", 9191)])))]);
    bench.on_kubernetes("west");
    let seen = |service, port, http2, local| UndeclaredHttpPort { service: key(service), port, http2, local };
    bench.summary("east").undeclared_http = vec![
        seen("shop/cart", 9191, false, false),
        seen("shop/cart", 80, false, false),
        seen("shop/pay", 50, true, true),
    ];
    bench.summary("north").undeclared_http = vec![seen("shop/cart", 9191, false, false)];
    let found: Vec<_> = bench.problems().into_iter().map(|found| (found.severity, found.next_step)).collect();
    let expected = [
        r#"in cluster west, run `kubectl -n shop patch service cart -p '{"spec":{"ports":[{"port":9191,"appProtocol":"http"}]}}'`"#,
        "in the manifests of east, set `appProtocol: kubernetes.io/h2c` on port 50 of the Service",
    ];
    assert_eq!(found, expected.map(|step| (ProblemSeverity::Notice, step.to_owned())));
}
