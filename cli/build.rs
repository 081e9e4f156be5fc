//! How the program is linked, and which files it has built in.

use std::error::Error;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// What Helm reads of a chart; the rest is for people.
const READ: [&str; 5] = ["Chart.yaml", "values.yaml", "values.schema.json", "templates", "files"];

/// The image that the built-in charts install where no value says anything of it, such as `registry.example.org/sealane:0.1.0`.
/// `./release --registry` states it.
const IMAGE: &str = "SEALANE_RELEASE_IMAGE";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    let target = |what: &str| std::env::var(format!("CARGO_CFG_TARGET_{what}")).unwrap_or_default();
    if target("OS") == "linux" && target("ENV") == "gnu" && reads_packed_relocations() {
        // The loader reads the whole table of relocations at every start: packed it is a tenth, which every sidecar saves.
        println!("cargo::rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
    }
    list_charts()
}

/// Whether the program is for this machine, and its glibc is 2.36 or newer. An older one refuses to start such a program, and the
/// linker does not look.
fn reads_packed_relocations() -> bool {
    let version = || {
        let said = Command::new("getconf").arg("GNU_LIBC_VERSION").output().ok()?.stdout;
        let said = String::from_utf8(said).ok()?;
        let mut numbers = said.trim().strip_prefix("glibc ")?.split('.').map(str::parse::<u32>);
        Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
    };
    std::env::var("HOST") == std::env::var("TARGET") && version() >= Some((2, 36))
}

/// Writes the list of the charts' files for `include!`.
fn list_charts() -> Result<(), Box<dyn Error>> {
    let charts = Path::new(&std::env::var("CARGO_MANIFEST_DIR")?).join("../charts").canonicalize()?;
    println!("cargo::rerun-if-changed={}", charts.display());
    println!("cargo::rerun-if-env-changed={IMAGE}");
    let image = std::env::var(IMAGE).ok().filter(|image| !image.is_empty());
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let mut files = Vec::new();
    for chart in std::fs::read_dir(&charts)? {
        let chart = chart?.path();
        for part in READ {
            collect(&chart.join(part), &mut files)?;
        }
    }
    files.sort();
    let mut text = String::from("static FILES: &[(&str, &str)] = &[\n");
    for file in &files {
        let name = file.strip_prefix(&charts)?;
        let from = match &image {
            Some(image) if name.ends_with("Chart.yaml") => released(file, &out.join(name), image)?,
            _ => file.clone(),
        };
        writeln!(text, "    ({name:?}, include_str!({from:?})),")?;
    }
    text.push_str("];\n");
    std::fs::write(out.join("charts.rs"), text)?;
    Ok(())
}

/// Writes a copy of a Chart.yaml that names the image, as `packaging/charts` does; gives where it is.
fn released(file: &Path, copy: &Path, image: &str) -> Result<PathBuf, Box<dyn Error>> {
    const ANNOTATIONS: &str = "\nannotations:\n";
    let text = std::fs::read_to_string(file)?;
    if !text.contains(ANNOTATIONS) {
        return Err(format!("{} has no annotations to name the image in", file.display()).into());
    }
    let named = text.replacen(ANNOTATIONS, &format!("{ANNOTATIONS}  sealane.dev/image: {image:?}\n"), 1);
    if let Some(folder) = copy.parent() {
        std::fs::create_dir_all(folder)?;
    }
    std::fs::write(copy, named)?;
    Ok(copy.to_owned())
}

/// A file, or all files below a folder; nothing where there is neither.
fn collect(path: &Path, files: &mut Vec<PathBuf>) -> Result<(), Box<dyn Error>> {
    if path.is_dir() {
        for entry in std::fs::read_dir(path)? {
            collect(&entry?.path(), files)?;
        }
    } else if path.is_file() {
        files.push(path.to_owned());
    }
    Ok(())
}
