//! A whole federation on this machine: real processes of the real binary, on its own loopback addresses.
//!
//! Invariant: every action is a command that an operator could type, and all state is read from the processes
//! themselves. No process or file outlives its creator: children die with their parent (`PR_SET_PDEATHSIG`), and the
//! directory is removed with the lab, or by a guard process if the run is killed. The assertions are in the demo and
//! the end-to-end tests.

pub mod canary;
pub mod cleanup;
pub mod cluster;
pub mod federation;
pub mod http;
pub mod ingress;
pub mod inspect;
pub mod lab;
pub mod loopback;
pub mod manifests;
pub mod mtls_client;
pub mod pod;
pub mod process;
pub mod relay;
pub mod run_dir;
pub mod traffic;
pub mod wait;

pub use cluster::{LabCluster, LabClusterSpec};
pub use federation::LocalFederation;
pub use lab::LocalLab;
pub use loopback::LoopbackBlock;
pub use pod::{LocalPod, LocalPodSpec};
pub use process::{ChildProcess, ProcessLauncher};
pub use relay::RecordingRelay;
pub use traffic::{RequestTally, TrafficGenerator};
