//! A whole federation on this machine: real processes of the real binary, on its own loopback addresses.
//!
//! Law: everything is done by commands that an operator could type, and everything is read from what the processes
//! themselves say. No process and no file outlives the one who started it: children die with their parent
//! (`PR_SET_PDEATHSIG`), the directory is removed with the [`LocalLab`], and by its [`cleanup`] when the run is killed. Not here: what is claimed or proved with it (`demo`, and the end-to-end tests).

pub mod cleanup;
pub mod cluster;
pub mod federation;
pub mod http;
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
