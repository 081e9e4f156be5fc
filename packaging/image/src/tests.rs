//! Tests that write whole OCI archives and read them back.

use super::layer::LayerTree;
use super::*;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::collections::BTreeMap;
use std::process::Command;

fn pause(name: &str) -> OciImage {
    let tree = LayerTree::new()
        .file("pause", 0o755, "not a program")
        .directory("tmp", 0o1777)
        .symlink("bin/nc", "nc.openbsd");
    OciImage {
        names: vec![name.to_owned()],
        entrypoint: vec!["/pause".to_owned()],
        user: "65532:65532".to_owned(),
        layers: vec![tree.into()],
        ..OciImage::default()
    }
}

fn archive(image: &OciImage) -> (Vec<u8>, String) {
    let mut bytes = Vec::new();
    let digest = image.write_to(&mut bytes).unwrap();
    (bytes, digest)
}

/// Unpacks an archive with the system's `tar`.
fn unpacked(bytes: &[u8]) -> BTreeMap<String, Vec<u8>> {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("image.tar");
    std::fs::write(&file, bytes).unwrap();
    let run = |args: &[&str]| {
        let out = Command::new("tar").arg("-f").arg(&file).args(args).output().unwrap();
        assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
        out.stdout
    };
    let names = String::from_utf8(run(&["-t"])).unwrap();
    names.lines().map(|name| (name.to_owned(), run(&["-xO", name]))).collect()
}

#[test]
fn archive_is_independent_of_insertion_order() {
    let name = "docker.io/library/pause:1";
    let other = OciImage {
        layers: vec![
            LayerTree::new()
                .symlink("/bin/nc", "nc.openbsd")
                .directory("tmp", 0o1777)
                .file("/pause", 0o755, "not a program")
                .into(),
        ],
        ..pause(name)
    };
    assert_eq!(archive(&pause(name)), archive(&other));
    let changed = OciImage { user: "0:0".to_owned(), ..pause(name) };
    assert_ne!(archive(&pause(name)).1, archive(&changed).1);
    // The image name does not affect the digest.
    assert_eq!(archive(&pause(name)).1, archive(&pause("example.org/pause:2")).1);
}

#[test]
fn images_in_one_archive_keep_their_digests_and_share_their_layer() {
    let first = pause("docker.io/library/pause:1");
    let second = OciImage { entrypoint: Vec::new(), ..pause("docker.io/library/shell:2") };
    let mut bytes = Vec::new();
    write_together_to(&[first.clone(), second.clone()], &mut bytes).unwrap();
    let files = unpacked(&bytes);
    let index: Value = serde_json::from_slice(&files["index.json"]).unwrap();
    let entries = index["manifests"].as_array().unwrap().iter();
    let found: Vec<Value> = entries
        .map(|entry| json!([entry["annotations"]["io.containerd.image.name"], entry["digest"]]))
        .collect();
    assert_eq!(found, [&first, &second].map(|image| json!([image.names[0], archive(image).1])));
    // The archive has five blobs: two manifests, two configs and one shared layer.
    assert_eq!(files.keys().filter(|name| name.starts_with("blobs/")).count(), 5);
}

#[test]
fn every_digest_matches_its_blob() {
    let (bytes, digest) = archive(&pause("docker.io/library/pause:1"));
    let files = unpacked(&bytes);
    for (name, content) in files.iter().filter(|(name, _)| name.starts_with("blobs/")) {
        assert_eq!(*name, format!("blobs/sha256/{}", HEXLOWER.encode(&Sha256::digest(content))));
    }
    let read = |name: &str| serde_json::from_slice::<Value>(&files[name]).unwrap();
    let blob = |id: &Value| format!("blobs/sha256/{}", id.as_str().unwrap().trim_start_matches("sha256:"));
    let entry = &read("index.json")["manifests"][0];
    assert_eq!(entry["digest"], digest);
    assert_eq!(
        entry["annotations"],
        json!({"io.containerd.image.name": "docker.io/library/pause:1", "org.opencontainers.image.ref.name": "1"})
    );
    let manifest = read(&blob(&entry["digest"]));
    let config = read(&blob(&manifest["config"]["digest"]));
    let layer = &manifest["layers"][0];
    assert_eq!(files[&blob(&layer["digest"])].len() as u64, layer["size"].as_u64().unwrap());
    let expected = json!({
        "architecture": architecture(),
        "os": "linux",
        "config": {"Entrypoint": ["/pause"], "User": "65532:65532"},
        // Layers are not compressed, so a layer's `diff_id` equals its digest.
        "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]},
    });
    assert_eq!(config, expected);
}

#[test]
fn multi_platform_image_has_one_name() {
    let of = |architecture: &str| OciImage {
        architecture: architecture.to_owned(),
        ..pause("docker.io/library/pause:1")
    };
    let written = |images: &[OciImage]| {
        let mut bytes = Vec::new();
        let digest = write_platforms_to(images, &mut bytes).unwrap();
        (bytes, digest)
    };
    let (bytes, digest) = written(&[of("amd64"), of("arm64")]);
    // The order of the images does not affect the archive.
    assert_eq!((bytes.clone(), digest.clone()), written(&[of("arm64"), of("amd64")]));
    let files = unpacked(&bytes);
    let read = |name: &str| serde_json::from_slice::<Value>(&files[name]).unwrap();
    let blob = |id: &Value| read(&format!("blobs/{}", id.as_str().unwrap().replace(':', "/")));
    let index = read("index.json");
    assert_eq!(index["manifests"].as_array().unwrap().len(), 1);
    assert_eq!(
        (&index["manifests"][0]["digest"], &index["manifests"][0]["mediaType"]),
        (&json!(digest), &json!(INDEX))
    );
    let list = blob(&index["manifests"][0]["digest"]);
    let found = list["manifests"].as_array().unwrap().iter().map(|entry| {
        let config = blob(&blob(&entry["digest"])["config"]["digest"]);
        (entry["platform"]["architecture"].clone(), config["architecture"].clone())
    });
    assert_eq!(found.collect::<Vec<_>>(), ["amd64", "arm64"].map(|a| (json!(a), json!(a))));
    assert!(write_platforms_to(&[of("amd64"), of("amd64")], &mut Vec::new()).is_err());
}

#[test]
fn a_failed_write_keeps_the_previous_archive() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("image.tar");
    std::fs::write(&path, "previous").unwrap();
    assert!(write_platforms(&[], &path).is_err());
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "previous");
    assert_eq!(folder.path().read_dir().unwrap().count(), 1);
}

#[test]
fn unqualified_image_name_is_rejected() {
    for bad in [
        "sealane",
        "sealane:1",
        "library/sealane:1",
        "docker.io/library/sealane",
        "localhost:5000/sealane",
        "",
    ] {
        assert!(check_full_name(bad).is_err(), "{bad}");
    }
    for good in ["docker.io/library/sealane:0.1.0", "localhost:5000/sealane:1", "registry.example.org/a/b:c"]
    {
        check_full_name(good).unwrap();
    }
}

#[test]
fn program_runs_in_its_image_root_alone() {
    let binary = std::env::current_exe().unwrap();
    let image = product::image(&binary, Some(&binary), vec![product::default_name()]).unwrap();
    let root = tempfile::tempdir().unwrap();
    for layer in &image.layers {
        let mut tar = Command::new("tar")
            .arg("-x")
            .arg("-C")
            .arg(root.path())
            .stdin(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        tar.stdin.take().unwrap().write_all(&layer.to_tar().unwrap()).unwrap();
        assert!(tar.wait().unwrap().success());
    }
    assert!(root.path().join("sealane-proxy").is_file());
    for name in ["LICENSE", "THIRD-PARTY-NOTICES"] {
        let packed = std::fs::read(root.path().join("usr/share/doc/sealane").join(name)).unwrap();
        assert!(
            packed == std::fs::read(sealane_lab::repository::root().join(name)).unwrap(),
            "{name} differs"
        );
    }
    // `unshare -r` lets any user change the root where the kernel allows user namespaces.
    let run = Command::new("unshare")
        .args(["-r", "chroot"])
        .arg(root.path())
        .args(["/sealane", "--list"])
        .output()
        .unwrap();
    if !run.status.success() && String::from_utf8_lossy(&run.stderr).contains("unshare") {
        return sealane_lab::skip("program_runs_in_its_image_root_alone", "unshare -r is not allowed here");
    }
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    assert!(
        String::from_utf8_lossy(&run.stdout).contains("program_runs_in_its_image_root_alone"),
        "it did not list its tests"
    );
}

#[test]
fn ca_bundle_parses_to_the_public_roots() {
    let bundle = product::ca_bundle();
    let parsed = CertificateDer::pem_slice_iter(bundle.as_bytes()).collect::<Result<Vec<_>, _>>().unwrap();
    assert_eq!(parsed, webpki_root_certs::TLS_SERVER_ROOT_CERTS);
}
