//! Tests commands whose output nobody reads, as in `sealane ... 2>&1 | head`.

use anyhow::Result;
use sealane_lab::binary;
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

/// Runs a command in a folder, which is also its `PATH`.
fn exit_code(folder: &Path, line: &str) -> Result<Option<i32>> {
    // Writes fail as on a closed pipe, even while another test's child process holds the reading end.
    let (output, _reader) = UnixStream::pair()?;
    output.shutdown(Shutdown::Write)?;
    let mut command = Command::new(binary::path()?);
    command.args(line.split(' ')).current_dir(folder).env("PATH", folder);
    Ok(command.stdout(OwnedFd::from(output.try_clone()?)).stderr(OwnedFd::from(output)).status()?.code())
}

/// An API server without objects. It forbids reading routes, which `uninstall` warns of halfway.
fn serve_empty_cluster(listener: &TcpListener) {
    for mut stream in listener.incoming().flatten() {
        let head: String = BufReader::new(&stream)
            .lines()
            .map_while(Result::ok)
            .take_while(|line| !line.is_empty())
            .collect();
        let failure = |code: u16, reason: &str| {
            (
                code,
                json!({"kind": "Status", "status": "Failure", "code": code, "reason": reason, "message": ""}),
            )
        };
        let (code, body) = match () {
            () if head.contains("/apis/gateway.networking.k8s.io/v1 ") => {
                let routes = json!({"name": "httproutes", "singularName": "", "kind": "HTTPRoute", "namespaced": true, "verbs": []});
                (200, json!({"groupVersion": "gateway.networking.k8s.io/v1", "resources": [routes]}))
            }
            () if head.contains("accessreviews") => {
                (201, json!({"metadata": {}, "spec": {}, "status": {"allowed": true}}))
            }
            () if head.contains("routes") => failure(403, "Forbidden"),
            () if head.contains("labelSelector") || head.contains("limit=") => {
                (200, json!({"metadata": {}, "items": []}))
            }
            () => failure(404, "NotFound"),
        };
        write!(stream, "HTTP/1.1 {code} \r\nConnection: close\r\n\r\n{body}").ok();
        // Closing with an unread request body would reset the connection.
        stream.shutdown(Shutdown::Write).and_then(|()| std::io::copy(&mut stream, &mut std::io::sink())).ok();
    }
}

#[test]
fn local_commands_keep_their_exit_code() -> Result<()> {
    let (folder, listener) = (tempfile::tempdir()?, TcpListener::bind("127.0.0.1:0")?);
    let config = json!({"current-context": "a", "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
        "users": [{"name": "a", "user": {}}], "clusters": [{"name": "a", "cluster": {"server": format!("http://{}", listener.local_addr()?)}}]});
    std::fs::write(folder.path().join("config"), config.to_string())?;
    std::thread::spawn(move || serve_empty_cluster(&listener));
    for (line, code) in [
        ("uninstall --kubeconfig config --yes", 0),
        ("uninstall --kubeconfig config", 0),
        ("--help", 0),
        ("completion bash", 0),
        ("problem no-majority", 0),
        ("validate -f missing.yaml", 1),
    ] {
        assert_eq!(exit_code(folder.path(), line)?, Some(code), "{line}");
    }
    Ok(())
}

#[test]
fn a_command_in_a_pod_finishes_and_a_stream_ends() -> Result<()> {
    let folder = tempfile::tempdir()?;
    // A shell writes the script, because a file cannot run while a child of this process has it open for writing.
    let create = r"printf '#!/bin/sh\necho begun\nexit 4\n' > kubectl && chmod +x kubectl";
    assert!(Command::new("sh").args(["-c", create]).current_dir(folder.path()).status()?.success());
    for (line, code) in [("cluster remove east --yes", 4), ("status --watch", 0), ("history --watch", 0)] {
        assert_eq!(
            exit_code(folder.path(), &format!("{line} --federation-context hub"))?,
            Some(code),
            "{line}"
        );
    }
    Ok(())
}
