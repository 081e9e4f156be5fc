//! The subcommands that run beside an agent: `rotate-root` and `workload-token`.

use crate::args::{RotateRootArgs, WorkloadTokenArgs};
use anyhow::bail;
use sealane_agent_identity::token_grant::TokenSubject;
use sealane_agent_identity::workload::{await_agent, make_workload_token, write_workload_token};
use std::io::Write;
use std::path::Path;

pub(super) async fn rotate_root(args: RotateRootArgs) -> anyhow::Result<()> {
    await_agent(&args.dir).await?;
    let lines = match args.status {
        true => vec![sealane_agent_identity::root_rotation::command::progress(&args.dir).await?],
        false => sealane_agent_identity::root_rotation::command::rotate(&args.dir, args.now).await?,
    };
    lines.iter().try_for_each(|line| print_result(line))
}

/// Prints what a command has done. A closed pipe does not make that a failure.
fn print_result(line: &str) -> anyhow::Result<()> {
    match writeln!(std::io::stdout(), "{line}") {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

pub(super) async fn workload_token(args: WorkloadTokenArgs) -> anyhow::Result<()> {
    let claim = match (&args.namespace, &args.service_account) {
        _ if args.gateway => TokenSubject::Gateway,
        (Some(namespace), Some(account)) => TokenSubject::workload(namespace, account),
        _ => bail!("specify --namespace and --service-account, or --gateway"),
    };
    await_agent(&args.dir).await?;
    if args.out == Path::new("-") {
        let mut token = make_workload_token(&args.dir, claim, args.ttl).await?;
        token.push(b'\n');
        return Ok(std::io::stdout().lock().write_all(&token)?);
    }
    write_workload_token(&args.dir, claim, args.ttl, &args.out).await?;
    let (out, seconds) = (args.out.display(), args.ttl.as_secs());
    print_result(&format!("wrote {out} (single use, valid for at most {seconds} s)"))
}
