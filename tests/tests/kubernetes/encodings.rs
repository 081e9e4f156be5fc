//! Tests kubeconfigs and Helm values that were saved on Windows, with the real kubectl, Helm and API server.

use anyhow::{Context, Result, ensure};
use sealane_tests::control_plane::{ControlPlane, PooledControlPlane, Shape, with_plane};
use sealane_tests::{skip, tools};
use serde_json::{Value, json};

fn utf16(text: &str) -> Vec<u8> {
    text.replace('\n', "\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// A copy of the kubeconfig with its CA in a separate file. Both files have a byte-order mark.
fn with_ca_file(plane: &ControlPlane, directory: &std::path::Path) -> Result<String> {
    let mut config: Value = serde_json::from_slice(&std::fs::read(plane.kubeconfig())?)?;
    let cluster = &mut config["clusters"][0]["cluster"];
    *cluster = json!({"server": cluster["server"], "certificate-authority": "ca.crt"});
    std::fs::write(
        directory.join("ca.crt"),
        format!("\u{feff}{}", std::fs::read_to_string(plane.authority())?),
    )?;
    Ok(format!("\u{feff}{config:#}\n"))
}

#[test]
fn kubeconfigs_and_values_are_read_in_every_encoding() {
    let name = "kubeconfigs_and_values_are_read_in_every_encoding";
    if let Some(reason) = tools::missing(&[&tools::HELM]) {
        return skip(name, &reason);
    }
    with_plane(name, async |lab| {
        let plane = PooledControlPlane::acquire(lab, Shape::new("hub", 1)).await?;
        let helm = tools::HELM.ready().await?;
        let tools = helm.parent().context("helm has no directory")?.display().to_string();
        let directory = lab.directory("windows")?;
        let (kubeconfig, values) = (directory.join("config"), directory.join("values.yaml"));
        std::fs::write(&values, utf16("\u{feff}global:\n  imageRegistry: registry.example.org\n"))?;
        let (config_path, values) = (kubeconfig.display().to_string(), values.display().to_string());
        let variables = [("PATH", tools), ("KUBECONFIG", format!("{config_path}.missing:{config_path}"))];
        let sealane = lab.launcher().with(&variables.map(|(name, value)| (name.to_owned(), value)));

        let plain = std::fs::read_to_string(plane.kubeconfig())?;
        let saved = [
            ("UTF-16", utf16(&format!("\u{feff}{plain}\n"))),
            ("UTF-16 without a mark", utf16(&plain)),
            ("a CA file with a mark", with_ca_file(&plane, &directory)?.into_bytes()),
        ];
        for (encoding, bytes) in saved {
            std::fs::write(&kubeconfig, bytes)?;
            // These commands pass the re-encoded kubeconfig and values files to Helm and kubectl.
            let install = ["federation", "install", "--kube-context=hub", "--expose=none", "--dry-run"];
            let plan =
                sealane.run(&[&install[..], &["--values", &values]].concat()).await.context(encoding)?;
            ensure!(plan.contains("image: registry.example.org/sealane:"), "{encoding}: {plan}");
            let proxies = sealane.output(&["proxies", "--kube-context=hub"]).await?;
            let stderr = String::from_utf8_lossy(&proxies.stderr);
            ensure!(stderr.contains("has no agent in the namespace"), "{encoding}: {stderr}");
            // This command reads the re-encoded kubeconfig with Sealane's own Kubernetes client.
            sealane.run(&["uninstall", "--kubeconfig", &config_path]).await.context(encoding)?;
        }
        Ok(())
    });
}
