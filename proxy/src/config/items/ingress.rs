//! The items of a Gateway. A delta parses only the items that it changes, and the others keep their pointers.

use super::local::{self, LocalServiceItem};
use crate::authz::rate_limit::RateLimit;
use crate::tls::public::certified_key;
use imbl::OrdMap;
use rustls::sign::CertifiedKey;
use sealane_core::name::ServiceKey;
use sealane_ingress::config::{BackendTls, GatewayConfig, Listener, VirtualHost, VirtualHostKey};
use sealane_ingress::peer_trust::PeerTrust;
use sealane_ingress::router::{HostTables, index_tables};
use sealane_ingress::settings::IngressSettings;
use sealane_proto::InvalidMessage;
use sealane_proto::agent::v1 as wire;
use sealane_proto::convert::field;
use sealane_trust::sha256;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// An item with its message, which is kept for saving.
pub(crate) struct Item<M, T> {
    message: M,
    pub(crate) parsed: T,
}

impl<M, T> fmt::Debug for Item<M, T> {
    /// Shows nothing, because a message may have a private key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Item").finish_non_exhaustive()
    }
}

/// Items by their key. An invalid item is reported, and counts as absent.
type ItemMap<K, M, T> = OrdMap<K, Arc<Item<M, Result<T, InvalidMessage>>>>;

/// What is kept of a virtual host's message. A valid host is saved from its tables, so that its routes are in memory only once.
pub(crate) struct HostMessage {
    digest: [u8; 32],
    length: usize,
    /// The message if it is invalid, and otherwise empty.
    unparsed: Vec<u8>,
}

type HostItem = Item<HostMessage, Result<HostTables, InvalidMessage>>;

/// The listeners and settings.
pub(crate) struct GatewayItem {
    pub(crate) listeners: Arc<[Listener]>,
    pub(crate) settings: IngressSettings,
    pub(crate) trust: PeerTrust,
    pub(crate) is_missing: bool,
}

/// A Service of the Gateway's own cluster.
pub(crate) struct BackendItem {
    pub(crate) service: LocalServiceItem,
    /// The BackendTLSPolicies, by Service port.
    pub(crate) tls: BTreeMap<u16, BackendTls>,
}

/// All items of a Gateway. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct IngressItems {
    pub(crate) gateway: Arc<Item<Vec<u8>, GatewayItem>>,
    pub(crate) hosts: ItemMap<VirtualHostKey, HostMessage, HostTables>,
    pub(crate) certificates: ItemMap<String, wire::IngressCertificate, Arc<CertifiedKey>>,
    pub(crate) backends: ItemMap<ServiceKey, wire::IngressBackend, BackendItem>,
    rate_limit: Option<wire::RateLimit>,
    /// Whether the cluster is drained with `--gateways`.
    pub(crate) is_drained: bool,
}

/// The key of a virtual host, which can be read even if its tables are invalid.
#[derive(serde::Deserialize)]
struct KeyOnly {
    key: VirtualHostKey,
}

impl IngressItems {
    /// The items after a delta. A full delta deletes those that it lacks.
    ///
    /// # Errors
    /// Fails if the listeners, the settings or the key of an item are invalid.
    pub(crate) fn merge(
        previous: Option<&Self>,
        delta: wire::IngressDelta,
        is_full: bool,
    ) -> Result<Self, InvalidMessage> {
        let gateway = match (delta.gateway, previous) {
            (Some(sent), _) => {
                let message = if delta.keep_settings { with_settings_of(previous, &sent)? } else { sent };
                Arc::new(Item { parsed: gateway(&message)?, message })
            }
            (None, Some(previous)) => Arc::clone(&previous.gateway),
            (None, None) => return Err(InvalidMessage::new("ingress.gateway", "is missing")),
        };
        let kept = previous.filter(|_| !is_full).cloned();
        let (mut hosts, mut certificates, mut backends) =
            kept.map(|kept| (kept.hosts, kept.certificates, kept.backends)).unwrap_or_default();
        for key in &delta.deleted_virtual_hosts {
            hosts.remove(&json::<VirtualHostKey>(key, "ingress.deleted_virtual_hosts")?);
        }
        for name in &delta.deleted_certificates {
            certificates.remove(name);
        }
        for key in delta.deleted_backends {
            backends.remove(&field::inner::<ServiceKey>(key, "ingress.deleted_backends")?);
        }
        for message in delta.virtual_hosts {
            let KeyOnly { key } = json(&message, "ingress.virtual_hosts")?;
            let item = reuse_or_parse_host(previous.and_then(|it| it.hosts.get(&key)), &key, message);
            hosts.insert(key, item);
        }
        for message in delta.certificates {
            let (name, is_invalid_secret) = (message.name.clone(), message.chain.is_empty());
            let last = previous.and_then(|it| it.certificates.get(&name));
            let item = if is_invalid_secret {
                last.cloned()
            } else {
                Some(reuse_or_parse(last, message, certificate))
            };
            certificates.extend(item.map(|item| (name, item)));
        }
        for message in delta.backends {
            let key = message.service.as_ref().and_then(|service| service.service.clone());
            let key: ServiceKey = field::required(key, "ingress.backends.service")?;
            let item = reuse_or_parse(previous.and_then(|it| it.backends.get(&key)), message, |message| {
                backend(message).map_err(|error| error.within(&format!("ingress.backends[{key}]")))
            });
            backends.insert(key, item);
        }
        Ok(IngressItems {
            gateway,
            hosts,
            certificates,
            backends,
            rate_limit: delta.rate_limit,
            is_drained: delta.is_drained,
        })
    }

    /// The certificate of a Secret, if there is a valid one.
    pub(crate) fn certificate(&self, name: &str) -> Option<Arc<CertifiedKey>> {
        self.certificates.get(name)?.parsed.as_ref().ok().cloned()
    }

    pub(crate) fn rate_limit(&self) -> Option<Arc<RateLimit>> {
        RateLimit::from_wire(self.rate_limit.clone())
    }

    /// The error of the first invalid item.
    pub(crate) fn error(&self) -> Option<&InvalidMessage> {
        let hosts = self.hosts.values().map(|item| item.parsed.as_ref().err());
        let certificates = self.certificates.values().map(|item| item.parsed.as_ref().err());
        let backends = self.backends.values().map(|item| item.parsed.as_ref().err());
        hosts.chain(certificates).chain(backends).flatten().next()
    }

    /// Serializes the virtual hosts, one at a time.
    pub(crate) fn host_messages(&self) -> impl Iterator<Item = Vec<u8>> {
        self.hosts.iter().map(|(key, item)| {
            let Ok(tables) = &item.parsed else { return item.message.unparsed.clone() };
            let tables = tables.iter().map(|table| table.routes().clone()).collect();
            serde_json::to_vec(&VirtualHost { key: key.clone(), tables }).expect("it was parsed from JSON")
        })
    }

    /// The length of each virtual host's message, as it was received.
    pub(crate) fn host_message_lengths(&self) -> impl Iterator<Item = usize> {
        self.hosts.values().map(|item| item.message.length)
    }

    /// A full delta with all items but the virtual hosts. It includes the private keys.
    pub(crate) fn to_wire_without_hosts(&self) -> wire::IngressDelta {
        wire::IngressDelta {
            gateway: Some(self.gateway.message.clone()),
            certificates: self.certificates.values().map(|item| item.message.clone()).collect(),
            backends: self.backends.values().map(|item| item.message.clone()).collect(),
            rate_limit: self.rate_limit.clone(),
            is_drained: self.is_drained,
            ..wire::IngressDelta::default()
        }
    }
}

fn reuse_or_parse<M: PartialEq, T>(
    last: Option<&Arc<Item<M, T>>>,
    message: M,
    parse: impl FnOnce(&M) -> T,
) -> Arc<Item<M, T>> {
    match last {
        Some(last) if last.message == message => Arc::clone(last),
        _ => Arc::new(Item { parsed: parse(&message), message }),
    }
}

fn reuse_or_parse_host(
    last: Option<&Arc<HostItem>>,
    key: &VirtualHostKey,
    message: Vec<u8>,
) -> Arc<HostItem> {
    let (digest, length) = (sha256(&message), message.len());
    if let Some(last) = last.filter(|last| last.message.digest == digest) {
        return Arc::clone(last);
    }
    // A clone has no spare capacity, while each parsed list has room for at least four items.
    let parsed = json(&message, &format!("the routes of {}", key.hostname))
        .map(|host: VirtualHost| index_tables(VirtualHost::clone(&host)));
    let unparsed = if parsed.is_ok() { Vec::new() } else { message };
    Arc::new(Item { message: HostMessage { digest, length, unparsed }, parsed })
}

fn json<T: DeserializeOwned>(bytes: &[u8], name: &str) -> Result<T, InvalidMessage> {
    serde_json::from_slice(bytes)
        .map_err(|error| InvalidMessage::new(name, format!("cannot be read, so upgrade the proxy: {error}")))
}

/// Replaces the settings in a Gateway's message with those in use. A proxy without listeners may have only defaults.
fn with_settings_of(previous: Option<&IngressItems>, message: &[u8]) -> Result<Vec<u8>, InvalidMessage> {
    let field = "ingress.gateway";
    let in_use = previous.map(|items| &items.gateway.parsed).filter(|gateway| !gateway.listeners.is_empty());
    let reason = "has no settings, because the Gateway is not accepted: `sealane status` shows why";
    let settings = in_use.ok_or_else(|| InvalidMessage::new(field, reason))?.settings.clone();
    serde_json::to_vec(&GatewayConfig { settings, ..json(message, field)? })
        .map_err(|error| InvalidMessage::new(field, error.to_string()))
}

fn gateway(message: &[u8]) -> Result<GatewayItem, InvalidMessage> {
    let config: GatewayConfig = json(message, "ingress.gateway")?;
    let trust =
        PeerTrust::new(&config.settings).map_err(|error| InvalidMessage::new(&error.field, error.reason))?;
    Ok(GatewayItem {
        listeners: config.listeners.into(),
        settings: config.settings,
        trust,
        is_missing: config.is_missing,
    })
}

fn certificate(message: &wire::IngressCertificate) -> Result<Arc<CertifiedKey>, InvalidMessage> {
    certified_key(&message.chain, &message.key).map_err(|error| {
        InvalidMessage::new("ingress.certificates", format!("cannot use {}: {error}", message.name))
    })
}

fn backend(message: &wire::IngressBackend) -> Result<BackendItem, InvalidMessage> {
    let tls = message.tls.iter().map(|(port, bytes)| Ok((field::port(*port, "tls")?, json(bytes, "tls")?)));
    Ok(BackendItem {
        service: local::service(message.service.clone().unwrap_or_default())?,
        tls: tls.collect::<Result<_, InvalidMessage>>()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn delta(ports: &[u16], max_streams: u32, keep_settings: bool) -> wire::IngressDelta {
        let listener = |port| json!({"name": "web", "port": port, "protocol": "Http", "hostname": "", "certificates": []});
        let listeners = Vec::from_iter(ports.iter().map(listener));
        let config = json!({"listeners": listeners, "settings": {"maxStreams": max_streams}});
        wire::IngressDelta { gateway: Some(config.to_string().into()), keep_settings, ..Default::default() }
    }

    #[test]
    fn kept_settings_are_saved_and_never_replaced_with_defaults() {
        let first = |delta| IngressItems::merge(None, delta, true).unwrap();
        let keep =
            |previous: Option<&IngressItems>| IngressItems::merge(previous, delta(&[81], 100, true), true);
        let restored = first(keep(Some(&first(delta(&[80], 7, false)))).unwrap().to_wire_without_hosts());
        let gateway = &restored.gateway.parsed;
        assert_eq!((gateway.listeners[0].port, gateway.settings.max_streams), (81, 7));
        assert!(keep(None).is_err() && keep(Some(&first(delta(&[], 100, false)))).is_err());
    }
}
