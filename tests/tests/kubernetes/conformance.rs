//! Sealane's own tests for every row of the Multi-Cluster Services API conformance suite (R: required, O: optional), and for
//! behaviour that the suite does not test (X). All rows run in `flat`. The nightly tier also runs R and O in the environments below.
//! See docs/contributing/conformance.md.

#[path = "conformance/beyond.rs"]
pub(crate) mod beyond;
#[path = "conformance/cluster.rs"]
mod cluster;
#[path = "conformance/families.rs"]
pub(crate) mod families;
#[path = "conformance/fields.rs"]
pub(crate) mod fields;
#[path = "conformance/fixture.rs"]
mod fixture;
#[path = "conformance/lifecycle.rs"]
pub(crate) mod lifecycle;
#[path = "conformance/names.rs"]
pub(crate) mod names;
#[path = "conformance/nodes.rs"]
pub(crate) mod nodes;
#[path = "conformance/objects.rs"]
mod objects;
#[path = "conformance/runner.rs"]
mod runner;
#[path = "conformance/slices.rs"]
pub(crate) mod slices;
#[path = "conformance/traffic.rs"]
pub(crate) mod traffic;
#[path = "conformance/wait.rs"]
mod wait;

pub(crate) use runner::{EXISTING_CLUSTERS_ENV_VAR, existing_clusters, run};

/// Like `scenarios!`, with a first stage that has the rows R and O, slowest first. O7 depends on the topology.
macro_rules! scenarios_with_conformance_rows {
    (fixture: $fixture:ty = $start:expr; more_rows { $($rows:tt)* } $($stages:tt)*) => {
        use $crate::conformance::{fields, lifecycle, slices, traffic};

        sealane_tests::scenarios! {
            fixture: $fixture = $start;
            stage {
                fn r14_unexported_is_inaccessible(it) => run(it, lifecycle::r14_unexported_is_inaccessible);
                fn o11_only_the_exporter_answers(it) => run(it, traffic::o11_only_the_exporter_answers);
                fn o12_a_port_of_the_same_name_goes_to_its_cluster(it) => run(it, traffic::o12_a_port_of_the_same_name_goes_to_its_cluster);
                fn o13_each_port_goes_to_its_cluster(it) => run(it, traffic::o13_each_port_goes_to_its_cluster);
                fn r1_import_exists_while_a_cluster_exports(it) => run(it, lifecycle::r1_import_exists_while_a_cluster_exports);
                fn r2_cluster_ip_is_imported_everywhere(it) => run(it, lifecycle::r2_cluster_ip_is_imported_everywhere);
                fn r3_session_affinity_matches(it) => run(it, fields::r3_session_affinity_matches);
                fn r4_internal_traffic_policy_matches(it) => run(it, fields::r4_internal_traffic_policy_matches);
                fn r5_traffic_distribution_matches(it) => run(it, fields::r5_traffic_distribution_matches);
                fn r6_one_address_for_each_family(it) => run(it, fields::r6_one_address_for_each_family);
                fn r7_ports_match(it) => run(it, fields::r7_ports_match);
                fn r8_ports_are_united_and_the_difference_told(it) => run(it, fields::r8_ports_are_united_and_the_difference_told);
                fn r9_of_conflicting_ports_the_oldest_win(it) => run(it, fields::r9_of_conflicting_ports_the_oldest_win);
                fn r10_headless_is_imported_everywhere(it) => run(it, lifecycle::r10_headless_is_imported_everywhere);
                fn r11_headless_has_no_address(it) => run(it, lifecycle::r11_headless_has_no_address);
                fn r12_external_name_is_not_valid(it) => run(it, lifecycle::r12_external_name_is_not_valid);
                fn r13_conflicting_headlessness_is_told(it) => run(it, lifecycle::r13_conflicting_headlessness_is_told);
                fn o1_only_exported_labels_are_imported(it) => run(it, fields::o1_only_exported_labels_are_imported);
                fn o2_of_conflicting_labels_the_oldest_win(it) => run(it, fields::o2_of_conflicting_labels_the_oldest_win);
                fn o3_slices_are_labelled(it) => run(it, slices::o3_slices_are_labelled);
                fn o4_name_is_the_clusterset_address(it) => run(it, names::o4_name_is_the_clusterset_address);
                fn o5_name_has_one_srv_record(it) => run(it, names::o5_name_has_one_srv_record);
                fn o6_local_name_is_the_local_address(it) => run(it, names::o6_local_name_is_the_local_address);
                fn o8_each_stateful_pod_has_a_name(it) => run(it, names::o8_each_stateful_pod_has_a_name);
                fn o9_headless_has_an_srv_record_for_each_endpoint(it) => run(it, names::o9_headless_has_an_srv_record_for_each_endpoint);
                fn o10_exported_is_reached(it) => run(it, traffic::o10_exported_is_reached);
                $($rows)*
            }
            $($stages)*
        }
    };
}
pub(crate) use scenarios_with_conformance_rows;

/// The clusters of `clusters up 2`, in which users run the official suite.
mod default_clusters {
    use super::{names, run, runner};
    use sealane_tests::clusters::Environment;
    use sealane_tests::clusters::layout::Topology;

    scenarios_with_conformance_rows! {
        fixture: Environment = |env_dir| runner::default_clusters(env_dir, Topology::Flat);
        more_rows {
            fn o7_headless_name_is_all_ready_pods(it) => run(it, names::o7_headless_name_is_all_ready_pods);
        }
    }
}

/// Clusters in separate networks with the same addresses, connected by gateways.
mod through_gateways {
    use super::{names, run, runner};
    use sealane_tests::clusters::Environment;
    use sealane_tests::clusters::layout::Topology;

    scenarios_with_conformance_rows! {
        fixture: Environment = |env_dir| runner::default_clusters(env_dir, Topology::Networks);
        more_rows {
            fn o7_headless_name_leads_to_all_ready_pods(it) => run(it, names::o7_headless_name_leads_to_all_ready_pods);
        }
    }
}
