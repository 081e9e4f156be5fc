//! How the pod `writer` reads what each system has acknowledged, and what its members have.

use super::{MEMBERS, pod_name};
use anyhow::{Result, ensure};
use sealane_tests::clusters::NamespaceClient;
use std::collections::BTreeSet;

pub(super) const SYSTEMS: [System; 3] = [System::Etcd, System::Postgresql, System::Redis];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum System {
    Etcd,
    Postgresql,
    Redis,
}

/// The numbers that were written.
type Writes = BTreeSet<u64>;

impl System {
    /// The name of its manifest, StatefulSet and Service.
    pub(super) fn name(self) -> &'static str {
        match self {
            System::Etcd => "etcd",
            System::Postgresql => "postgresql",
            System::Redis => "redis",
        }
    }

    pub(super) async fn acknowledged(self, writer: NamespaceClient<'_>) -> Result<Writes> {
        numbers(writer, &format!("cat /tmp/{}", self.name())).await
    }

    /// Checks that each member has all acknowledged writes. Redis replicates asynchronously, so it needs only the latest.
    pub(super) async fn check_members(
        self,
        writer: NamespaceClient<'_>,
        acknowledged: &Writes,
    ) -> Result<()> {
        let required = match self {
            System::Etcd | System::Postgresql => acknowledged.clone(),
            System::Redis => acknowledged.last().copied().into_iter().collect(),
        };
        for member in MEMBERS.into_iter().filter(|(_, ordinal)| self != System::Postgresql || *ordinal == 0) {
            let host = pod_name(self.name(), member);
            let stored = numbers(writer, &self.read_command(&host)).await?;
            let missing = Vec::from_iter(required.difference(&stored));
            ensure!(missing.is_empty(), "{host} lacks the acknowledged writes {missing:?}");
            if self == System::Redis {
                let quorum = format!("timeout 10 redis-cli -h {host} -p 26379 sentinel ckquorum main");
                let answer = writer.shell("writer", "writer", &quorum).await?;
                ensure!(answer.starts_with("OK 3 usable Sentinels"), "{host}: {answer}");
            }
        }
        Ok(())
    }

    /// A command that prints the numbers that one member has.
    fn read_command(self, host: &str) -> String {
        match self {
            // The range from and to the byte 0 is all keys. Each key is a line.
            System::Etcd => format!(
                r#"curl -sSf -m 10 {host}:2379/v3/kv/range -d '{{"key": "AA==", "range_end": "AA==", "keys_only": true}}' |
                   grep -o '"key":"[^"]*' | cut -c 8- | base64 -d"#
            ),
            System::Postgresql => {
                format!(
                    "timeout 10 /usr/lib/postgresql/*/bin/psql -h {host} -U postgres -Atc 'select number from writes'"
                )
            }
            System::Redis => format!("timeout 10 redis-cli -e -h {host} smembers writes"),
        }
    }
}

async fn numbers(writer: NamespaceClient<'_>, script: &str) -> Result<Writes> {
    let output = writer.shell("writer", "writer", script).await?;
    Ok(output.split_whitespace().map(str::parse).collect::<Result<_, _>>()?)
}
