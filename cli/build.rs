//! Sets linker options, and embeds the Helm charts.

use std::error::Error;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The parts of a chart that Helm reads. The rest is documentation.
const CHART_PARTS: [&str; 5] = ["Chart.yaml", "values.yaml", "values.schema.json", "templates", "files"];

/// The build-time environment variable with the default container image of the embedded Helm charts, such as
/// `registry.example.org/sealane:0.5.0`. `./release --registry` sets it.
const IMAGE_ENV_VAR: &str = "SEALANE_RELEASE_IMAGE";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    let target = |what: &str| std::env::var(format!("CARGO_CFG_TARGET_{what}")).unwrap_or_default();
    if target("OS") == "linux" && target("ENV") == "gnu" && reads_packed_relocations() {
        // Pack the binary's relocations: the dynamic loader reads the whole relocation table at every start. Packing cuts
        // the table to a tenth, which benefits every sidecar.
        println!("cargo::rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
    }
    list_charts()
}

/// Whether this is a native build with glibc 2.36 or newer. An older glibc refuses to start a program with packed
/// relocations, and the linker does not check.
fn reads_packed_relocations() -> bool {
    let version = || {
        let stdout = Command::new("getconf").arg("GNU_LIBC_VERSION").output().ok()?.stdout;
        let stdout = String::from_utf8(stdout).ok()?;
        let mut numbers = stdout.trim().strip_prefix("glibc ")?.split('.').map(str::parse::<u32>);
        Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
    };
    std::env::var("HOST") == std::env::var("TARGET") && version() >= Some((2, 36))
}

/// Generates the list of chart files that the binary embeds with `include!`.
fn list_charts() -> Result<(), Box<dyn Error>> {
    let charts = Path::new(&std::env::var("CARGO_MANIFEST_DIR")?).join("../charts").canonicalize()?;
    println!("cargo::rerun-if-changed={}", charts.display());
    println!("cargo::rerun-if-env-changed={IMAGE_ENV_VAR}");
    let image = std::env::var(IMAGE_ENV_VAR).ok().filter(|image| !image.is_empty());
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let mut files = Vec::new();
    for chart in std::fs::read_dir(&charts)? {
        let chart = chart?.path();
        for part in CHART_PARTS {
            collect(&chart.join(part), &mut files)?;
        }
    }
    files.sort();
    let mut text = String::from("static FILES: &[(&str, &str)] = &[\n");
    for file in &files {
        let name = file.strip_prefix(&charts)?;
        let from = match &image {
            Some(image) if name.ends_with("Chart.yaml") => {
                write_chart_with_image(file, &out.join(name), image)?
            }
            _ => file.clone(),
        };
        writeln!(text, "    ({name:?}, include_str!({from:?})),")?;
    }
    text.push_str("];\n");
    std::fs::write(out.join("charts.rs"), text)?;
    Ok(())
}

/// Writes a copy of a Chart.yaml with the container image added as an annotation, as `packaging/charts` does, and returns
/// its path.
fn write_chart_with_image(file: &Path, copy: &Path, image: &str) -> Result<PathBuf, Box<dyn Error>> {
    const ANNOTATIONS: &str = "\nannotations:\n";
    let text = std::fs::read_to_string(file)?;
    if !text.contains(ANNOTATIONS) {
        return Err(format!("{} has no annotations section to add the image to", file.display()).into());
    }
    let named = text.replacen(ANNOTATIONS, &format!("{ANNOTATIONS}  sealane.dev/image: {image:?}\n"), 1);
    if let Some(folder) = copy.parent() {
        std::fs::create_dir_all(folder)?;
    }
    std::fs::write(copy, named)?;
    Ok(copy.to_owned())
}

/// Collects a file, or all files below a directory. A missing path is skipped.
fn collect(path: &Path, files: &mut Vec<PathBuf>) -> Result<(), Box<dyn Error>> {
    if path.is_dir() {
        for entry in std::fs::read_dir(path)? {
            let entry = entry?;
            // Editors and the Finder leave hidden files, such as `.DS_Store`.
            if !entry.file_name().as_encoded_bytes().starts_with(b".") {
                collect(&entry.path(), files)?;
            }
        }
    } else if path.is_file() {
        files.push(path.to_owned());
    }
    Ok(())
}
