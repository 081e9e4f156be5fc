//! The command-line arguments and subcommands.

mod examples;
mod help;
mod unused_globals;

use crate::backup::{self, BackupArgs, RestoreFromArgs};
use crate::commands::access::{self, AccessCommand};
use crate::commands::check::{self, CheckArgs};
use crate::commands::config_objects::{self, ConfigListArgs};
use crate::commands::diagnose::{self, DiagnoseArgs};
use crate::commands::drain::{self, DrainArgs};
use crate::commands::explain::{ExplainArgs, RequestArgs};
use crate::commands::history::HistoryArgs;
use crate::commands::mesh::MeshCommand;
use crate::commands::problem;
use crate::commands::proxies::{self, ProxiesArgs};
use crate::commands::stat::{self, StatArgs};
use crate::commands::status::StatusArgs;
use crate::commands::tap::{self, TapArgs};
use crate::commands::token::TokenCommand;
use crate::commands::transfer::{self, TransferArgs};
use crate::commands::ui::{self, UiArgs};
use crate::commands::upgrade::UpgradeArgs;
use crate::commands::users::{AdminCommand, OperatorCommand, ReaderCommand};
use crate::commands::wait::{self, WaitArgs};
use crate::commands::watch::WatchArgs;
use crate::commands::what_if::WhatIfArgs;
use crate::completion::{self, Shell};
use crate::controller::KubernetesCommand;
use crate::convert::{self, ConvertArgs};
use crate::dns::DnsCommand;
use crate::federation_root::FederationRootCommand;
use crate::install::cluster_add::AddArgs;
use crate::install::{self, InstallArgs};
use crate::options::{GlobalArgs, ServiceFromArgs};
use crate::uninstall::UninstallArgs;
use crate::validate::{self, ValidateArgs};
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Args as ClapArgs, CommandFactory, FromArgMatches, Parser, Subcommand};
use sealane_client::exit;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_diagnostics::problem::Code;
use sealane_log::LogArgs;
use sealane_runtime::key_exchange::PostQuantumArgs;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

cfg_select! {
    target_os = "linux" => {
        use sealane_capture::CaptureArgs;
        use sealane_demo::DemoArgs;
        use sealane_demo::echo_app::{AppArgs, call::CallArgs, sniff::OverhearArgs};
        use sealane_node::Args as NodeProxyArgs;
        use sealane_proxy::Args as ProxyArgs;
    }
    _ => {
        use crate::needs_linux::{
            UnparsedArgs as AppArgs, UnparsedArgs as CallArgs, UnparsedArgs as CaptureArgs, UnparsedArgs as DemoArgs,
            UnparsedArgs as NodeProxyArgs, UnparsedArgs as OverhearArgs, UnparsedArgs as ProxyArgs,
        };
    }
}

/// Connects clusters into one federation. Workloads in one cluster can call the services that other clusters export: by
/// name, encrypted, and with verified identities on both sides.
#[derive(Debug, Parser)]
#[command(name = "sealane", version, long_about = None, after_help = after_help())]
pub struct Args {
    /// The global options.
    #[command(flatten)]
    pub global: GlobalArgs,
    /// The key exchange option.
    #[command(flatten)]
    pub post_quantum: PostQuantumArgs,
    /// The subcommand.
    #[command(subcommand)]
    pub command: Command,
}

impl Args {
    /// Parses this process's command line. On an error, prints it and exits.
    #[must_use]
    pub fn read() -> Self {
        Args::try_read(&Vec::from_iter(std::env::args_os())).unwrap_or_else(|error| {
            let is_help = matches!(
                error.kind(),
                ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
            );
            let described = if is_help {
                help::lay_out(command_with_descriptions()).try_get_matches().err()
            } else {
                None
            };
            fix_suggestion(described.unwrap_or(error)).exit()
        })
    }

    /// Parses a command line, and rejects different credentials before and after the command name.
    fn try_read(line: &[OsString]) -> Result<Self, clap::Error> {
        let mut matches = Args::command().try_get_matches_from(line)?;
        let has_post_quantum_flag = matches.value_source("post_quantum") == Some(ValueSource::CommandLine);
        let args = Args::from_arg_matches_mut(&mut matches)?;
        if has_post_quantum_flag && args.command.deploys_components() {
            let message = "--post-quantum would not apply to the components that this command starts. For an installation, \
                           set the chart value postQuantum with --values. For local processes, set SEALANE_POST_QUANTUM\n";
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
        }
        args.command.check_options()?;
        // clap keeps only the last value of a global option, so parse the options before the command name separately.
        let root = PostQuantumArgs::augment_args(GlobalArgs::augment_args(clap::Command::new("sealane")))
            .allow_external_subcommands(true);
        let first = root.try_get_matches_from(line).ok().and_then(|mut m| m.remove_one::<PathBuf>("context"));
        match (first, &args.global.context) {
            (Some(first), Some(last)) if first != *last => {
                let message = format!(
                    "--credentials (or its alias --context) is given twice, as {} and {}: give only one\n",
                    first.display(),
                    last.display()
                );
                Err(clap::Error::raw(ErrorKind::ArgumentConflict, message))
            }
            _ => Ok(args),
        }
    }
}

/// Builds all commands, each with the description that the command list shows. Without this, clap would replace a deferred
/// command's description with the doc comment of its arguments struct.
#[must_use]
pub fn command_with_descriptions() -> clap::Command {
    let mut root = Args::command();
    let about = |command: &clap::Command| {
        let (short, long) = (command.get_about()?.clone(), command.get_long_about().cloned());
        Some((command.get_name().to_owned(), (short, long)))
    };
    let listed: BTreeMap<String, (StyledStr, Option<StyledStr>)> =
        root.get_subcommands().filter_map(about).collect();
    root.build();
    root.mut_subcommands(|command| match listed.get(command.get_name()) {
        Some((short, Some(long))) => command.about(short.clone()).long_about(long.clone()),
        Some((short, None)) => command.about(short.clone()).long_about(None),
        None => command,
    })
}

/// If clap suggests `--context` for an unknown `--kube-context`, suggests `--federation-context` instead: the user means a
/// kubeconfig context.
fn fix_suggestion(mut error: clap::Error) -> clap::Error {
    let has_context =
        |kind, text: &str| matches!(error.get(kind), Some(ContextValue::String(value)) if value == text);
    if has_context(ContextKind::InvalidArg, "--kube-context")
        && has_context(ContextKind::SuggestedArg, "--context")
    {
        let option = ContextValue::String("--federation-context".to_owned());
        let _former = error.insert(ContextKind::SuggestedArg, option);
    }
    error
}

fn after_help() -> String {
    format!("{}\n\n{}", examples::ALL, exit::HELP)
}

/// The subcommands.
// Arguments are defined lazily (`defer`), so that a sidecar, which runs in every pod, does not keep the argument definitions
// of all other commands in memory.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum Command {
    /// Run a whole federation on this machine and test that it works.
    #[command(args = unused_globals::none())]
    Demo(DemoArgs),
    /// Show problems, worst first, with cause and next step; then the servers, the leader and the clusters.
    #[command(after_help = examples::STATUS)]
    Status(StatusArgs),
    /// Explain a problem code: what it means, and how to fix it. Works offline.
    #[command(after_help = problem::HELP, args = unused_globals::but_output())]
    Problem {
        /// The code, as `sealane status` shows it.
        #[arg(value_parser = problem::code())]
        code: Code,
    },
    /// Show all clusters with their state, or one cluster in detail.
    #[command(after_help = examples::CLUSTERS)]
    Clusters {
        /// Show only this cluster, with all details.
        name: Option<ClusterName>,
        /// The watch options.
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Show all exported services with their exporters, endpoints and conflicts, or one service in detail.
    #[command(after_help = examples::SERVICES)]
    Services {
        /// Show only this service, with all details.
        #[arg(value_name = "NAMESPACE/NAME")]
        service: Option<ServiceKey>,
        /// The watch options.
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Show the endpoints and gateways that one cluster uses to call a service.
    #[command(after_help = examples::ENDPOINTS)]
    Endpoints {
        /// The service, and the calling cluster.
        #[command(flatten)]
        asked: ServiceFromArgs,
        /// The watch options.
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Explain the routing from one cluster to a service: every endpoint and gateway, used or not, with the reason. The command can
    /// also show which route rule matches a request, how the Gateways route a URL, or which pods the EgressPolicies allow to connect
    /// to an outside host.
    #[command(after_help = examples::EXPLAIN)]
    Explain {
        /// The service or the URL, and the calling cluster.
        #[command(flatten)]
        asked: ExplainArgs,
        /// The watch options.
        #[command(flatten)]
        watch: WatchArgs,
        /// The request to match.
        #[command(flatten)]
        request: RequestArgs,
    },
    /// Show the success rate, requests a second and latency of each service, route, caller, cluster, pod or status.
    #[command(after_help = stat::HELP)]
    Stat(StatArgs),
    /// Show the requests of a service as they happen, as seen by the client's and the server's proxy, in all clusters that allow
    /// taps.
    #[command(after_help = tap::HELP)]
    Tap(TapArgs),
    /// List the routes of all clusters, with their rules and conditions.
    #[command(after_help = config_objects::ROUTES_HELP)]
    Routes(ConfigListArgs),
    /// List the TrafficPolicies, AccessPolicies and EgressPolicies of all clusters, with their settings and conditions.
    #[command(after_help = config_objects::POLICIES_HELP)]
    Policies(ConfigListArgs),
    /// Check the health of servers, clusters, services and certificates; test a call from a cluster to a service; run
    /// preflight checks on a machine or cluster; or preview what meshing a namespace would change.
    #[command(after_help = check::HELP)]
    Check(Box<CheckArgs>),
    /// Create a support bundle: one file with the state, metrics and recent logs of all federation components.
    #[command(after_help = diagnose::HELP)]
    Diagnose(DiagnoseArgs),
    /// Show what changed in the federation, when, and by whom.
    #[command(after_help = examples::HISTORY)]
    History(HistoryArgs),
    /// Simulate how calls would be routed if clusters were down or drained, or if routes, policies, exports, gateways or endpoints changed.
    /// Changes nothing.
    #[command(after_help = examples::WHAT_IF)]
    WhatIf(WhatIfArgs),
    /// Write AccessPolicies and EgressPolicies from observed connections.
    #[command(subcommand, after_help = access::HELP)]
    Access(AccessCommand),
    /// Wait until routes, policies, exports, Gateways or a revision are in force in every cluster and proxy.
    #[command(after_help = wait::HELP)]
    Wait(WaitArgs),
    /// Check routes, policies and exports in files, and name the line and field of each error. Works offline.
    #[command(after_help = validate::HELP, args = unused_globals::but_output())]
    Validate(ValidateArgs),
    /// Convert the configuration of Istio, Linkerd, SMI or Consul to routes and policies, and report each difference in behavior.
    /// Works offline.
    #[command(after_help = convert::HELP, args = unused_globals::but_output())]
    Convert(ConvertArgs),
    /// List the sidecars, workers and gateways of a Kubernetes cluster with their versions, and show which are outdated.
    #[command(after_help = proxies::HELP, args = unused_globals::but_output())]
    Proxies(ProxiesArgs),
    /// Open the web UI: traffic, problems, the service graph, routes, clusters and changes.
    #[command(after_help = ui::HELP)]
    Ui(UiArgs),
    /// Create join tokens for clusters and servers.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Create, list and revoke administrators.
    #[command(subcommand)]
    Admin(AdminCommand),
    /// Create, list and revoke operators, who may tap, check and diagnose.
    #[command(subcommand)]
    Operator(OperatorCommand),
    /// Create, list and revoke read-only credentials.
    #[command(subcommand)]
    Reader(ReaderCommand),
    /// Add, drain and remove clusters, and transfer the ownership of their services.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Federate with SPIRE, Istio or another SPIFFE trust domain.
    #[command(subcommand)]
    Mesh(MeshCommand),
    /// Remove servers, and complete an upgrade.
    #[command(subcommand)]
    Server(ServerCommand),
    /// Write the federation's whole state to a file or a bucket.
    #[command(after_help = backup::HELP)]
    Backup(BackupArgs),
    /// Restore the first server of a lost federation from a backup.
    #[command(after_help = backup::RESTORE_HELP, args = unused_globals::none())]
    Restore(Box<RestoreFromArgs>),
    /// Show the versions of servers and clusters, and the order in which to upgrade them.
    #[command(after_help = examples::UPGRADE)]
    Upgrade(UpgradeArgs),
    /// Configure a Kubernetes cluster's DNS to resolve `clusterset.local` names.
    #[command(subcommand, args = unused_globals::but_output())]
    Dns(DnsCommand),
    /// Install federation servers on Kubernetes, or set up and run a server on this machine.
    #[command(args = unused_globals::none())]
    Federation(FederationArgs),
    /// Replace the federation's root certificate: in a planned rotation, or immediately after its key was stolen.
    #[command(subcommand, args = unused_globals::but_output())]
    FederationRoot(FederationRootCommand),
    /// Run a cluster's agent.
    ///
    /// It publishes the cluster's exports to the federation, brings imported services into the cluster, and configures the
    /// cluster's proxies.
    #[command(args = unused_globals::none())]
    Agent(sealane_agent::Args),
    /// Run a proxy: a sidecar or a gateway.
    ///
    /// A sidecar encrypts and authorizes the connections of one pod. A gateway forwards connections from other networks into
    /// its cluster.
    #[command(args = unused_globals::none())]
    Proxy(Box<ProxyArgs>),
    /// Remove all objects that Sealane's agents created in a Kubernetes cluster. Uninstalling the chart runs this
    /// automatically.
    #[command(after_help = crate::uninstall::HELP, args = unused_globals::none())]
    Uninstall(UninstallArgs),
    /// Commands that the Helm charts run.
    #[command(subcommand, args = unused_globals::none())]
    Kubernetes(KubernetesCommand),
    /// Print a shell completion script.
    #[command(after_help = completion::HELP, args = unused_globals::none())]
    Completion {
        /// The shell to print the script for.
        #[arg(value_enum)]
        shell: Shell,
    },
    /// Print the completions for the last word of a command line, for the scripts of `sealane completion`.
    #[command(name = "__complete", hide = true, args = unused_globals::none())]
    Complete {
        /// The words up to the cursor, without the program's name.
        #[arg(last = true)]
        words: Vec<String>,
    },
    /// Install the nftables rules that redirect a pod's connections to its sidecar. An init container of the pod runs this
    /// command.
    #[command(hide = true)]
    Capture(CaptureArgs),
    /// Run the node proxy, or wait for it. The chart's DaemonSet and the pods' init containers run this command.
    #[command(hide = true)]
    NodeProxy(Box<NodeProxyArgs>),
    /// Run the demo's sample application.
    #[command(hide = true)]
    App(AppArgs),
    /// Call the demo's application.
    #[command(hide = true)]
    Call(CallArgs),
    /// Relay traffic to a gateway, and search it for a text.
    #[command(hide = true)]
    Overhear(OverhearArgs),
    /// Remove the directory of a demo after the demo has exited.
    #[command(hide = true)]
    Guard {
        /// The run directory to remove when the parent process exits.
        directory: PathBuf,
    },
}

impl Command {
    /// Checks the combinations of options that depend on an argument's value.
    ///
    /// # Errors
    /// Fails with a usage error.
    pub fn check_options(&self) -> Result<(), clap::Error> {
        match self {
            Command::Explain { asked, request, .. } => {
                request.check_options(&asked.service, asked.from.as_ref())
            }
            Command::Check(args) => args.check_options(),
            Command::Stat(args) => args.check_options(),
            _ => Ok(()),
        }
    }

    /// Whether only the program for Linux has the command.
    pub(crate) fn needs_linux(&self) -> bool {
        matches!(
            self,
            Command::Demo(_)
                | Command::Proxy(_)
                | Command::Capture(_)
                | Command::NodeProxy(_)
                | Command::App(_)
                | Command::Call(_)
                | Command::Overhear(_)
                | Command::Guard { .. }
        )
    }

    /// Whether the command installs or starts other components, which do not get its flags.
    fn deploys_components(&self) -> bool {
        match self {
            Command::Federation(args) => matches!(args.command, FederationCommand::Install(_)),
            Command::Cluster(ClusterCommand::Add(_)) | Command::Demo(_) => true,
            _ => false,
        }
    }

    /// Whether the command supports `--output`, although it uses no administrator's context.
    #[must_use]
    pub fn has_format(&self) -> bool {
        match self {
            Command::Federation(args) => matches!(args.command, FederationCommand::Install(_)),
            Command::Dns(_)
            | Command::Admin(AdminCommand::Recover(_))
            | Command::FederationRoot(_)
            | Command::Mesh(MeshCommand::Add(_))
            | Command::Problem { .. }
            | Command::Proxies(_)
            | Command::Check(_)
            | Command::Convert(_)
            | Command::Validate(_) => true,
            _ => false,
        }
    }

    /// Whether the command queries the servers with an administrator's context. The global CLI options apply only to such
    /// commands.
    #[must_use]
    pub fn queries_servers(&self) -> bool {
        if let Command::Check(args) = self {
            return !args.pre && args.mesh.is_none();
        }
        if let Command::Admin(command) = self {
            return !matches!(command, AdminCommand::Recover(_));
        }
        matches!(
            self,
            Command::Status(_)
                | Command::Clusters { .. }
                | Command::Services { .. }
                | Command::Endpoints { .. }
                | Command::Explain { .. }
                | Command::History(_)
                | Command::WhatIf(_)
                | Command::Access(_)
                | Command::Wait(_)
                | Command::Stat(_)
                | Command::Routes(_)
                | Command::Policies(_)
                | Command::Tap(_)
                | Command::Ui(_)
                | Command::Token(_)
                | Command::Operator(_)
                | Command::Reader(_)
                | Command::Cluster(_)
                | Command::Mesh(MeshCommand::Show(_))
                | Command::Server(_)
                | Command::Backup(_)
                | Command::Diagnose(_)
                | Command::Upgrade(_)
        )
    }

    /// The watch options of a read command.
    #[must_use]
    pub fn watch(&self) -> WatchArgs {
        match self {
            Command::Status(StatusArgs { watch, .. })
            | Command::Stat(StatArgs { watch, .. })
            | Command::Clusters { watch, .. }
            | Command::Routes(ConfigListArgs { watch, .. })
            | Command::Policies(ConfigListArgs { watch, .. })
            | Command::Services { watch, .. }
            | Command::Endpoints { watch, .. }
            | Command::Explain { watch, .. } => *watch,
            _ => WatchArgs::default(),
        }
    }
}

/// Arguments of `sealane federation`.
#[derive(Debug, ClapArgs)]
#[command(version)]
pub struct FederationArgs {
    /// The subcommand.
    #[command(subcommand)]
    pub command: FederationCommand,
    /// Logging options.
    #[command(flatten)]
    pub log: LogArgs,
}

/// The subcommands for federation servers.
#[derive(Debug, Subcommand)]
pub enum FederationCommand {
    /// Install the servers of a new federation in a Kubernetes cluster, and wait until they respond.
    #[command(after_help = install::SERVERS_HELP)]
    Install(InstallArgs),
    /// The subcommands of `sealane-federation`.
    #[command(flatten)]
    Server(sealane_federation::args::ServerSubcommand),
}

/// Subcommands of `sealane cluster`.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Allow a cluster to join with its own ServiceAccount tokens, so that no secret has to be copied; and install Sealane
    /// in it.
    ///
    /// Without --kube-context, the command installs nothing, and prints the agent's join settings as values for the chart
    /// sealane-cluster. If the cluster was added before, the command updates its issuer and subject.
    /// `sealane cluster remove` revokes the cluster's permission to join.
    #[command(after_help = crate::install::cluster_add::HELP)]
    Add(Box<AddArgs>),
    /// Move calls away from a cluster, so that it can be upgraded or replaced. Shows a preview first.
    #[command(after_help = drain::HELP)]
    Drain(DrainArgs),
    /// End the drain of a cluster, so that it gets its calls again.
    #[command(after_help = drain::UNDRAIN_HELP)]
    Undrain {
        /// The drained cluster.
        name: ClusterName,
    },
    /// Make another exporter the owner of a cluster's services, so that its routes and policies take effect.
    #[command(after_help = transfer::HELP)]
    Transfer(TransferArgs),
    /// Let the leases of silent clusters expire. Use this when most clusters stopped sending heartbeats at once and really are gone.
    #[command(alias = "confirm-lapses", after_help = examples::EXPIRE_LEASES)]
    ExpireLeases,
    /// Remove a cluster from the federation: its agent is disconnected, and other clusters no longer see its services
    /// or trust its certificates.
    #[command(after_help = examples::REMOVE_CLUSTER)]
    Remove {
        /// The cluster to remove.
        name: ClusterName,
        /// Skip the confirmation prompt, which appears if the cluster is live and the command runs in a terminal.
        #[arg(long)]
        yes: bool,
    },
}

/// Subcommands of `sealane server`.
#[derive(Debug, Subcommand)]
pub enum ServerCommand {
    /// Complete an upgrade: allow the federation to use the features of the new version.
    #[command(after_help = examples::RAISE_VERSION)]
    RaiseVersion,
    /// Remove a server from the federation permanently.
    #[command(after_help = examples::REMOVE_SERVER)]
    Remove {
        /// The server's id, as `sealane status` shows it.
        #[arg(value_parser = server_id)]
        id: u64,
    },
}

fn server_id(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| "a server id is a number, which `sealane status` shows".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_client::output::OutputFormat;

    #[test]
    fn the_command_line_is_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn command_help_matches_its_description_in_the_list() {
        let about = |command: &clap::Command| command.get_about().map(ToString::to_string);
        let (plain, described) = (Args::command(), command_with_descriptions());
        for listed in plain.get_subcommands() {
            let name = listed.get_name();
            assert_eq!(described.find_subcommand(name).and_then(about), about(listed), "{name}");
        }
        let help = described.clone().try_get_matches_from(["sealane", "clusters", "--help"]).unwrap_err();
        assert!(help.to_string().starts_with("Show all clusters"), "{help}");
    }

    #[test]
    fn different_credentials_before_and_after_the_command_are_rejected() {
        let read = |line: &str| Args::try_read(&Vec::from_iter(line.split(' ').map(OsString::from)));
        let error = read("sealane --context a clusters --credentials b").unwrap_err().to_string();
        assert!(error.contains("is given twice, as a and b"), "{error}");
        for line in [
            "sealane --context a clusters --credentials a",
            "sealane --context a clusters",
            "sealane clusters --credentials a",
        ] {
            assert_eq!(read(line).unwrap().global.context, Some("a".into()), "{line}");
        }
    }

    #[test]
    fn post_quantum_flag_is_rejected_where_it_would_not_reach_the_components() {
        let read = |line: &str| Args::try_read(&Vec::from_iter(line.split(' ').map(OsString::from)));
        for line in ["sealane demo --post-quantum=off", "sealane --post-quantum=off demo"] {
            assert!(read(line).unwrap_err().to_string().contains("postQuantum"), "{line}");
        }
        read("sealane demo").unwrap();
        read("sealane proxy --role=gateway --inbound=127.0.0.1:0 --post-quantum=off").unwrap();
    }

    #[test]
    fn released_names_parse_as_the_new_ones_and_are_hidden() {
        for flag in ["--credentials", "--context"] {
            for line in [["sealane", flag, "admin", "status"], ["sealane", "status", flag, "admin"]] {
                assert_eq!(Args::parse_from(line).global.context, Some("admin".into()), "{line:?}");
            }
        }
        for name in ["expire-leases", "confirm-lapses"] {
            let command = Args::parse_from(["sealane", "cluster", name]).command;
            assert!(matches!(command, Command::Cluster(ClusterCommand::ExpireLeases)), "{name}");
        }
        let help = Args::try_parse_from(["sealane", "cluster", "--help"]).unwrap_err().to_string();
        for expected in ["--credentials", "SEALANE_CREDENTIALS", "expire-leases"] {
            assert!(help.contains(expected), "{expected}: {help}");
        }
        for hidden in ["--context", "SEALANE_CONTEXT", "confirm-lapses"] {
            assert!(!help.contains(hidden), "{hidden}: {help}");
        }
    }

    #[test]
    fn a_global_option_may_stand_anywhere() {
        for line in [["sealane", "-o", "json", "status"], ["sealane", "status", "-o", "json"]] {
            assert_eq!(Args::parse_from(line).global.output, OutputFormat::Json);
        }
    }

    #[test]
    fn kube_context_flag_suggests_federation_context() {
        let line = ["sealane", "status", "--kube-context", "east"];
        let value = fix_suggestion(Args::try_parse_from(line).unwrap_err()).to_string();
        assert!(value.contains("'--federation-context'") && !value.contains("'--context'"), "{value}");
    }

    #[test]
    fn options_that_would_be_ignored_are_rejected() {
        let refused = |line: &str| Args::try_parse_from(line.split(' ')).unwrap_err().to_string();
        for option in ["--exports shop", "--imports shop", "--identities shop", "--trust-domain a.test"] {
            let value = refused(&format!("sealane token create --server {option}"));
            assert!(value.contains("cannot be used with"), "{value}");
        }
        for command in ["token create --cluster east", "cluster add east --jwks keys"] {
            for option in ["--exports shop,other", "--imports=shop,other", "--identities=shop,other"] {
                let value = refused(&format!("sealane {command} {option}"));
                assert!(value.contains("for several patterns, repeat the option"), "{value}");
            }
        }
        let value = refused("sealane server remove server-1");
        assert!(value.contains("is a number, which `sealane status` shows"), "{value}");
        let value = refused("sealane proxy --log inf");
        assert!(value.contains("`inf` is not a log level"), "{value}");
    }

    #[test]
    fn offline_commands_hide_and_reject_global_options() {
        let mut command = Args::command();
        command.build();
        let at = |path: &[&str]| {
            path.iter().fold(&command, |c, name| c.find_subcommand(name).expect("there is one of the name"))
        };
        let globals = |path: &[&str]| {
            let visible = at(path).get_arguments().filter(|a| !a.is_hide_set()).map(|a| a.get_id().as_str());
            visible.filter(|id| ["context", "output", "consistent"].contains(id)).count()
        };
        assert_eq!((globals(&["status"]), globals(&["cluster", "add"])), (3, 3));
        // `federation install` has its own --output option.
        assert_eq!((globals(&["federation", "install"]), globals(&["problem"])), (1, 1));
        let line = ["sealane", "federation", "install", "--kube-context", "hub", "-o", "json"];
        let args = Args::try_parse_from(line).unwrap();
        assert!(args.command.has_format() && !args.command.queries_servers());
        let Command::Federation(FederationArgs { command: FederationCommand::Install(install), .. }) =
            args.command
        else {
            panic!("another command");
        };
        assert_eq!(install.output, OutputFormat::Json);
        let silent: [&[&str]; 7] = [
            &["demo"],
            &["federation", "run"],
            &["agent"],
            &["agent", "run"],
            &["proxy"],
            &["uninstall"],
            &["kubernetes", "enter"],
        ];
        for path in silent {
            assert_eq!(globals(path), 0, "{path:?}");
            for option in
                [&["--context", "east"][..], &["--credentials", "admin"], &["-o", "json"], &["--consistent"]]
            {
                let line = [&["sealane"], path, option].concat();
                let value = Args::try_parse_from(&line).unwrap_err().to_string();
                assert!([option[0], "--output"].iter().any(|name| value.contains(name)), "{line:?}: {value}");
            }
        }
        assert_eq!(globals(&["dns", "plan"]), 1);
        assert_eq!(
            Args::parse_from(["sealane", "dns", "plan", "-o", "json"]).global.output,
            OutputFormat::Json
        );
        assert!(Args::try_parse_from(["sealane", "dns", "plan", "--context", "east"]).is_err());
        let value =
            Args::try_parse_from(["sealane", "uninstall", "--context", "east"]).unwrap_err().to_string();
        assert!(value.contains("this command does not query the federation's servers"), "{value}");
    }
}
