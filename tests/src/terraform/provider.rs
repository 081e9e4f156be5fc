//! Fake Terraform providers for AWS, Google Cloud, Azure, Kubernetes and Helm, served on Unix sockets.
//!
//! Invariant: a fake provider knows each type's schema, and only the cloud behaviour listed in the `platform` module. Its
//! plan repeats the configuration, and it generates computed values on apply. It makes no network calls.

mod computed;
mod platform;

use super::packages::{PACKAGES, SchemaPackage};
use super::schema::{AttributeType, NestingMode, SchemaAttribute, SchemaBlock};
use super::value::{NULL, PathStep};
use anyhow::{Context, Result};
use computed::{ComputedStage, fill};
use platform::Platform;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use tempfile::TempDir;
use tokio::net::UnixListener;
use tokio::runtime::{Builder, Runtime};
use tokio_stream::StreamExt;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic)] // generated from the .proto file
mod wire {
    tonic::include_proto!("tfplugin6");
}

/// The default registry hosts of Terraform and OpenTofu.
const HOSTS: [&str; 2] = ["registry.terraform.io", "registry.opentofu.org"];

/// The running fake providers.
#[derive(Debug)]
pub struct FakeProviders {
    reattach: String,
    /// The Tokio runtime that serves the providers. It is `Some` until drop.
    runtime: Option<Runtime>,
    _sockets: TempDir,
}

impl FakeProviders {
    /// Starts the fake providers, with the types that the modules below a directory use.
    ///
    /// # Errors
    /// Fails if a schema is unavailable.
    pub fn start(modules: &Path) -> Result<Self> {
        let used = used(modules)?;
        let sockets = tempfile::tempdir().context("no temporary folder")?;
        let runtime =
            Builder::new_multi_thread().worker_threads(1).enable_all().build().context("no runtime")?;
        let mut schemas = serde_json::Map::new();
        for package in &PACKAGES {
            let provider = ProviderSchema::read(package, &used)?;
            let socket = sockets.path().join(package.provider);
            let listener = {
                let _inside = runtime.enter();
                UnixListener::bind(&socket)
                    .with_context(|| format!("cannot listen at {}", socket.display()))?
            };
            runtime.spawn(serve(Arc::new(provider), listener));
            for host in HOSTS {
                let reattach_config = json!({
                    "Protocol": "grpc",
                    "ProtocolVersion": 6,
                    "Pid": std::process::id(),
                    "Test": true,
                    "Addr": {"Network": "unix", "String": socket},
                });
                schemas.insert(format!("{host}/hashicorp/{}", package.provider), reattach_config);
            }
        }
        let reattach = Value::Object(schemas).to_string();
        Ok(FakeProviders { reattach, runtime: Some(runtime), _sockets: sockets })
    }

    /// The value of `TF_REATTACH_PROVIDERS` that points Terraform at the fakes.
    #[must_use]
    pub fn reattach(&self) -> &str {
        &self.reattach
    }
}

impl Drop for FakeProviders {
    /// Shuts the runtime down in the background, because a blocking shutdown would panic in an async test.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Terraform opens one connection for each configuration of a provider, so each connection gets its own instance.
async fn serve(provider: Arc<ProviderSchema>, listener: UnixListener) {
    while let Ok((stream, _)) = listener.accept().await {
        let instance = ProviderInstance { provider: Arc::clone(&provider), platform: OnceLock::new() };
        let server = Server::builder().add_service(wire::provider_server::ProviderServer::new(instance));
        let connection = tokio_stream::once(std::io::Result::Ok(stream)).chain(tokio_stream::pending());
        tokio::spawn(server.serve_with_incoming(connection));
    }
}

/// A Terraform block kind (`resource` or `data`) and a type name.
type UsedType = (String, String);

/// The types that the `.tf` files below a directory use.
fn used(folder: &Path) -> Result<BTreeSet<UsedType>> {
    let mut used = BTreeSet::new();
    for path in sealane_lab::repository::files(folder, &["tf"])? {
        let text =
            std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        used.extend(text.lines().filter_map(named));
    }
    Ok(used)
}

/// Parses the kind and type from a line such as `resource "aws_s3_bucket" "kept" {`.
fn named(line: &str) -> Option<UsedType> {
    let (kind, rest) = line.split_once(" \"")?;
    let (name, _) = rest.split_once('"')?;
    matches!(kind, "resource" | "data").then(|| (kind.to_owned(), name.to_owned()))
}

/// The schemas of one provider.
#[derive(Debug)]
struct ProviderSchema {
    configuration: SchemaBlock,
    resources: BTreeMap<String, SchemaBlock>,
    data: BTreeMap<String, SchemaBlock>,
}

/// One instance of a fake Terraform provider, for one provider configuration.
#[derive(Debug)]
struct ProviderInstance {
    provider: Arc<ProviderSchema>,
    platform: OnceLock<Platform>,
}

impl ProviderSchema {
    fn read(package: &SchemaPackage, used: &BTreeSet<UsedType>) -> Result<Self> {
        let prefix = format!("{}_", package.provider);
        let types = used.iter().filter_map(|(kind, name)| {
            let folder = name.strip_prefix(&prefix)?.replace('_', "-");
            let folder = if kind == "data" { format!("data-{}-{folder}", package.provider) } else { folder };
            Some((folder, (kind, name)))
        });
        let types: BTreeMap<String, (&String, &String)> = types.collect();
        let folders: Vec<String> = ["provider".to_owned()].into_iter().chain(types.keys().cloned()).collect();
        let mut provider = ProviderSchema {
            configuration: SchemaBlock::default(),
            resources: BTreeMap::new(),
            data: BTreeMap::new(),
        };
        for (folder, text) in package.read(&folders)? {
            let block =
                SchemaBlock::read(&text).with_context(|| format!("{folder} of {}", package.provider))?;
            match types.get(&folder) {
                None => provider.configuration = block,
                Some((kind, name)) if *kind == "data" => {
                    provider.data.insert((*name).clone(), block);
                }
                Some((_, name)) => {
                    provider.resources.insert((*name).clone(), block);
                }
            }
        }
        Ok(provider)
    }
}

type ValueResult = Result<Response<wire::Answer>, Status>;

/// Wraps an encoded value as a gRPC response.
fn answer(value: Result<Vec<u8>>) -> ValueResult {
    let msgpack = value.map_err(invalid_argument)?;
    Ok(Response::new(wire::Answer { value: Some(wire::Encoded { msgpack, json: Vec::new() }) }))
}

fn invalid_argument(error: anyhow::Error) -> Status {
    Status::invalid_argument(format!("{error:#}"))
}

fn attribute_path(path: &[PathStep]) -> wire::AttributePath {
    use wire::attribute_path::step::Selector;
    let steps = path.iter().map(|step| match *step {
        PathStep::Key(name) => Selector::AttributeName(name.to_owned()),
        PathStep::Index(index) => Selector::ElementKeyInt(index.into()),
    });
    wire::AttributePath { steps: steps.map(|it| wire::attribute_path::Step { selector: Some(it) }).collect() }
}

fn msgpack(value: Option<wire::Encoded>) -> Vec<u8> {
    value.unwrap_or_default().msgpack
}

/// Looks up the schema of a type.
fn known<'a>(types: &'a BTreeMap<String, SchemaBlock>, name: &str) -> Result<&'a SchemaBlock, Status> {
    types.get(name).ok_or_else(|| Status::not_found(format!("there is no type {name}")))
}

type EmptyResult = Result<Response<wire::Nothing>, Status>;

#[tonic::async_trait]
impl wire::provider_server::Provider for ProviderInstance {
    async fn get_provider_schema(
        &self,
        _: Request<wire::Nothing>,
    ) -> Result<Response<wire::Schemas>, Status> {
        let of = |types: &BTreeMap<String, SchemaBlock>| {
            types.iter().map(|(name, block)| (name.clone(), schema(block))).collect()
        };
        Ok(Response::new(wire::Schemas {
            provider: Some(schema(&self.provider.configuration)),
            resource_schemas: of(&self.provider.resources),
            data_source_schemas: of(&self.provider.data),
            server_capabilities: Some(wire::Capabilities { get_provider_schema_optional: true }),
        }))
    }

    async fn validate_provider_config(&self, _: Request<wire::Nothing>) -> EmptyResult {
        Ok(Response::new(wire::Nothing {}))
    }

    async fn validate_resource_config(&self, _: Request<wire::Nothing>) -> EmptyResult {
        Ok(Response::new(wire::Nothing {}))
    }

    async fn validate_data_resource_config(&self, _: Request<wire::Nothing>) -> EmptyResult {
        Ok(Response::new(wire::Nothing {}))
    }

    async fn configure_provider(&self, request: Request<wire::Configure>) -> EmptyResult {
        let platform = Platform::of(&msgpack(request.into_inner().config)).map_err(invalid_argument)?;
        if *self.platform.get_or_init(|| platform) != platform {
            return Err(Status::failed_precondition("two configurations share one connection"));
        }
        Ok(Response::new(wire::Nothing {}))
    }

    async fn stop_provider(&self, _: Request<wire::Nothing>) -> EmptyResult {
        Ok(Response::new(wire::Nothing {}))
    }

    async fn upgrade_resource_state(&self, request: Request<wire::Upgrade>) -> ValueResult {
        let json = request.into_inner().raw_state.unwrap_or_default().json;
        Ok(Response::new(wire::Answer { value: Some(wire::Encoded { msgpack: Vec::new(), json }) }))
    }

    async fn read_resource(&self, request: Request<wire::Read>) -> ValueResult {
        let message = request.into_inner();
        let platform = self.platform.get().copied().unwrap_or_default();
        answer(platform.refresh(&message.type_name, msgpack(message.current_state)))
    }

    async fn read_data_source(&self, request: Request<wire::ReadData>) -> ValueResult {
        let message = request.into_inner();
        let block = known(&self.provider.data, &message.type_name)?;
        let planned = fill(block, &msgpack(message.config), ComputedStage::Planned);
        let generated = planned.and_then(|planned| fill(block, &planned, ComputedStage::Applied));
        answer(generated.and_then(|generated| platform::read_data(&message.type_name, generated)))
    }

    async fn plan_resource_change(
        &self,
        request: Request<wire::Plan>,
    ) -> Result<Response<wire::PlannedChange>, Status> {
        let message = request.into_inner();
        let stage =
            if msgpack(message.prior_state) == NULL { ComputedStage::Planned } else { ComputedStage::Kept };
        let block = known(&self.provider.resources, &message.type_name)?;
        let planned = fill(block, &msgpack(message.proposed_new_state), stage).map_err(invalid_argument)?;
        let is_update = stage == ComputedStage::Kept && planned != NULL;
        let force_new = if is_update { platform::force_new(&message.type_name) } else { &[] };
        Ok(Response::new(wire::PlannedChange {
            planned_state: Some(wire::Encoded { msgpack: planned, json: Vec::new() }),
            requires_replace: force_new.iter().copied().map(attribute_path).collect(),
        }))
    }

    async fn apply_resource_change(&self, request: Request<wire::Apply>) -> ValueResult {
        let message = request.into_inner();
        answer(fill(
            known(&self.provider.resources, &message.type_name)?,
            &msgpack(message.planned_state),
            ComputedStage::Applied,
        ))
    }
}

fn schema(block: &SchemaBlock) -> wire::Schema {
    wire::Schema { block: Some(encoded(block)) }
}

fn encoded(block: &SchemaBlock) -> wire::Block {
    let nested = block.blocks.iter().map(|nested| wire::NestedBlock {
        type_name: nested.name.clone(),
        block: Some(encoded(&nested.block)),
        nesting: nesting(nested.mode).into(),
        min_items: nested.min_items,
        max_items: nested.max_items,
    });
    wire::Block { attributes: attributes(&block.attributes), block_types: nested.collect() }
}

fn attributes(attributes: &[SchemaAttribute]) -> Vec<wire::Attribute> {
    let encoded = attributes.iter().map(|attribute| {
        let (kind, nested_type) = match &attribute.shape {
            AttributeType::Plain(kind) => (kind.to_string().into_bytes(), None),
            AttributeType::Nested(mode, inner) => {
                let nesting = nesting(*mode).into();
                (Vec::new(), Some(wire::Object { attributes: self::attributes(inner), nesting }))
            }
        };
        wire::Attribute {
            name: attribute.name.clone(),
            r#type: kind,
            required: attribute.required,
            optional: attribute.optional,
            computed: attribute.computed,
            nested_type,
            write_only: attribute.write_only,
        }
    });
    encoded.collect()
}

fn nesting(mode: NestingMode) -> wire::Nesting {
    match mode {
        NestingMode::Single => wire::Nesting::Single,
        NestingMode::List => wire::Nesting::List,
        NestingMode::Set => wire::Nesting::Set,
        NestingMode::Map => wire::Nesting::Map,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_are_found_where_a_block_begins() {
        let found = |line: &str| named(line).map(|(kind, name)| format!("{kind} {name}"));
        assert_eq!(found("resource \"aws_s3_bucket\" \"kept\" {"), Some("resource aws_s3_bucket".to_owned()));
        assert_eq!(found("data \"aws_vpc\" \"this\" {"), Some("data aws_vpc".to_owned()));
        assert_eq!((found("variable \"name\" {"), found("  name = \"x\"")), (None, None));
    }
}
