//! The format of `observed-calls.pb`. Each workload is a message of its own, so that the whole list is never held as messages.

use super::{CallRecord, ObservedCalls, ObservedWorkload, SharedRecords};
use crate::index::WorkloadIdentity;
use crate::index::policy::PodLabels;
use prost::Message;
use sealane_core::time::Millis;
use sealane_proto::agent::v1 as wire;
use sealane_proto::convert::InvalidMessage;
use sealane_proto::convert::field::{list, name, optional_name, to_list};
use std::sync::Arc;

const FORMAT_VERSION: u32 = 1;

impl ObservedCalls {
    /// The content of the file, one message at a time.
    ///
    /// The iterator holds no calls, and gets those of one workload at a time from `calls_of`. With a snapshot of all
    /// workloads, every record that is updated during a slow write would be copied.
    pub fn encode<F>(&self, calls_of: F) -> impl Iterator<Item = Vec<u8>> + use<F>
    where
        F: Fn(&ObservedWorkload) -> SharedRecords,
    {
        let overflows = self.overflows.iter().map(|(workload, last)| wire::CallOverflow {
            workload: workload.as_ref().map(|workload| wire::Workload {
                namespace: workload.namespace.to_string(),
                service_account: workload.account.to_string(),
            }),
            last_ms: last.0,
        });
        let header = wire::ObservedCallsHeader {
            version: FORMAT_VERSION,
            started_ms: self.started.0,
            workloads: self.workloads.len() as u64,
            overflows: overflows.collect(),
        };
        let workloads = Vec::from_iter(self.workloads.keys().cloned());
        let workloads = workloads.into_iter().map(move |workload| {
            let records = calls_of(&workload);
            let (local_calls, calls): (Vec<&CallRecord>, Vec<_>) =
                records.iter().map(Arc::as_ref).partition(|record| record.call.is_local());
            let message = wire::WorkloadCalls {
                namespace: workload.namespace.to_string(),
                service_account: workload.account.as_ref().map(ToString::to_string),
                labels: workload
                    .labels
                    .iter()
                    .map(|(key, value)| (key.to_owned(), value.to_owned()))
                    .collect(),
                labels_unknown: workload.labels.is_unknown(),
                calls: to_list(calls),
                local_calls: to_list(local_calls),
            };
            message.encode_length_delimited_to_vec()
        });
        std::iter::once(header.encode_length_delimited_to_vec()).chain(workloads)
    }

    /// Reads the content of the file.
    ///
    /// # Errors
    /// Fails if it is truncated, invalid, or of another version.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, InvalidMessage> {
        let header: wire::ObservedCallsHeader = next_message(&mut bytes)?;
        if header.version != FORMAT_VERSION {
            return Err(InvalidMessage::new(
                "version",
                format!("must be {FORMAT_VERSION}, not {}", header.version),
            ));
        }
        let mut calls = ObservedCalls::new(Millis(header.started_ms));
        for overflow in header.overflows {
            calls.mark_overflow(
                overflow.workload.as_ref().map(identity).transpose()?,
                Millis(overflow.last_ms),
            );
        }
        for _ in 0..header.workloads {
            let message: wire::WorkloadCalls = next_message(&mut bytes)?;
            let workload = ObservedWorkload {
                namespace: name(&message.namespace, "namespace")?,
                account: optional_name(message.service_account.as_deref(), "service_account")?,
                labels: if message.labels_unknown { PodLabels::unknown() } else { message.labels.into() },
            };
            let local_calls = list(message.local_calls, "local_calls")?;
            for record in list::<CallRecord>(message.calls, "calls")?.into_iter().chain(local_calls) {
                calls.record(&workload, record);
            }
        }
        Ok(calls)
    }
}

fn next_message<M: Message + Default>(bytes: &mut &[u8]) -> Result<M, InvalidMessage> {
    M::decode_length_delimited(bytes).map_err(|error| InvalidMessage::new("", error.to_string()))
}

fn identity(workload: &wire::Workload) -> Result<WorkloadIdentity, InvalidMessage> {
    Ok(WorkloadIdentity {
        namespace: name(&workload.namespace, "namespace")?,
        account: name(&workload.service_account, "service_account")?,
    })
}
