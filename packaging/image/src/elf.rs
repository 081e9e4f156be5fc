//! Reads a program's loader and shared libraries from its ELF file.
//!
//! Supports only 64-bit little-endian Linux programs. Searches for shared objects in the default paths of the build
//! machine's loader, and ignores environment variables.

use anyhow::{Context, Result, bail, ensure};
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

/// The loader's default search path.
const LIBRARY_DIRS: [&str; 6] = [
    "/lib/x86_64-linux-gnu",
    "/usr/lib/x86_64-linux-gnu",
    "/lib/aarch64-linux-gnu",
    "/usr/lib/aarch64-linux-gnu",
    "/lib64",
    "/lib",
];
/// The size of a 64-bit ELF header, in bytes.
const ELF_HEADER_SIZE: u64 = 64;
/// The maximum number of shared objects per program, to bound the work on a corrupt file. Far above what Sealane's programs
/// need.
const MAX_OBJECTS: usize = 64;

/// The direct dependencies of one ELF file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ElfDependencies {
    /// The absolute path of the loader. `None` for a static program or a shared object.
    pub(crate) loader: Option<String>,
    /// The names of the required shared objects.
    pub(crate) objects: Vec<String>,
}

/// The files that a program needs, as a map from the absolute path in the image to the file on this machine. Empty for a
/// static program.
pub(crate) fn closure(program: &Path) -> Result<BTreeMap<String, PathBuf>> {
    let mut found = BTreeMap::new();
    let first = read(program)?;
    let mut waiting = VecDeque::from(first.objects);
    if let Some(loader) = first.loader {
        found.insert(loader.clone(), PathBuf::from(loader));
    }
    while let Some(name) = waiting.pop_front() {
        // Skip files that are already found. libc also lists the loader as a dependency, and the loader must keep the path
        // that the program names.
        if found.keys().any(|path| path.rsplit('/').next() == Some(name.as_str())) {
            continue;
        }
        ensure!(
            found.len() < MAX_OBJECTS,
            "{} needs more than {MAX_OBJECTS} shared objects",
            program.display()
        );
        let path =
            LIBRARY_DIRS.iter().map(|directory| Path::new(directory).join(&name)).find(|path| path.exists());
        let path = path.with_context(|| format!("{} needs {name}, which is not here", program.display()))?;
        waiting.extend(read(&path)?.objects);
        found.insert(path.to_string_lossy().into_owned(), path);
    }
    Ok(found)
}

fn read(path: &Path) -> Result<ElfDependencies> {
    let bytes = std::fs::read(path).with_context(|| format!("can not read {}", path.display()))?;
    dependencies(&bytes).with_context(|| format!("{} is no program for this kind of machine", path.display()))
}

/// A program's CPU architecture in OCI terms.
pub(crate) fn architecture(program: &Path) -> Result<&'static str> {
    let mut header = Vec::new();
    File::open(program)
        .and_then(|file| file.take(ELF_HEADER_SIZE).read_to_end(&mut header))
        .with_context(|| format!("can not read {}", program.display()))?;
    machine(&header)
        .with_context(|| format!("{} is not a Linux program for amd64 or arm64", program.display()))
}

fn machine(bytes: &[u8]) -> Result<&'static str> {
    ensure!(bytes.get(..4) == Some(b"\x7fELF"), "it has no header of an ELF file");
    match half(bytes, 18)? {
        62 => Ok("amd64"),
        183 => Ok("arm64"),
        other => bail!(
            "it is for a machine of the ELF number {other}, and images are made for 62 (amd64) and 183 (arm64)"
        ),
    }
}

const LOAD: u32 = 1;
const DYNAMIC: u32 = 2;
const INTERPRETER: u32 = 3;
const NEEDED: u64 = 1;
const STRINGS: u64 = 5;

/// An ELF program header: the segment's type, file offset, address and size.
struct ElfSegment {
    kind: u32,
    offset: u64,
    address: u64,
    size: u64,
}

/// Parses the dependencies of a program or shared object.
fn dependencies(bytes: &[u8]) -> Result<ElfDependencies> {
    ensure!(
        bytes.get(..6) == Some(b"\x7fELF\x02\x01"),
        "it has no header of a 64-bit little-endian ELF file"
    );
    let segments = segments(bytes)?;
    let loader = segments.iter().find(|s| s.kind == INTERPRETER);
    let loader = loader.map(|s| text(bytes, s.offset)).transpose()?;
    let Some(dynamic) = segments.iter().find(|s| s.kind == DYNAMIC) else {
        return Ok(ElfDependencies { loader, objects: Vec::new() });
    };
    let mut names = Vec::new();
    let mut strings = None;
    for at in (dynamic.offset..dynamic.offset.saturating_add(dynamic.size)).step_by(16) {
        match (word(bytes, at)?, word(bytes, at + 8)?) {
            (0, _) => break,
            (NEEDED, name) => names.push(name),
            (STRINGS, address) => strings = Some(address),
            _ => {}
        }
    }
    let Some(strings) = strings else { return Ok(ElfDependencies { loader, objects: Vec::new() }) };
    let holds =
        |s: &&ElfSegment| s.kind == LOAD && (s.address..s.address.saturating_add(s.size)).contains(&strings);
    let segment = segments.iter().find(holds).context("its strings are in no segment")?;
    let base = segment.offset + (strings - segment.address);
    let objects = names.into_iter().map(|name| text(bytes, base.saturating_add(name)));
    Ok(ElfDependencies { loader, objects: objects.collect::<Result<_>>()? })
}

fn segments(bytes: &[u8]) -> Result<Vec<ElfSegment>> {
    let table = word(bytes, 32)?;
    let (size, count) = (u64::from(half(bytes, 54)?), u64::from(half(bytes, 56)?));
    let segment = |at: u64| {
        let kind = word(bytes, at)? as u32;
        Ok(ElfSegment {
            kind,
            offset: word(bytes, at + 8)?,
            address: word(bytes, at + 16)?,
            size: word(bytes, at + 32)?,
        })
    };
    (0..count).map(|n| segment(table.saturating_add(n * size))).collect()
}

fn take<const N: usize>(bytes: &[u8], at: u64) -> Result<[u8; N]> {
    let at = usize::try_from(at).ok().filter(|at| *at < bytes.len()).context("it points behind its end")?;
    bytes[at..].first_chunk().copied().context("it points behind its end")
}

fn word(bytes: &[u8], at: u64) -> Result<u64> {
    Ok(u64::from_le_bytes(take(bytes, at)?))
}

fn half(bytes: &[u8], at: u64) -> Result<u16> {
    Ok(u16::from_le_bytes(take(bytes, at)?))
}

/// Reads a NUL-terminated string at an offset.
fn text(bytes: &[u8], at: u64) -> Result<String> {
    let rest = usize::try_from(at).ok().and_then(|at| bytes.get(at..)).context("it points behind its end")?;
    match rest.iter().take(4096).position(|b| *b == 0) {
        Some(end) => Ok(std::str::from_utf8(&rest[..end])?.to_owned()),
        None => bail!("a name in it has no end"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_test_itself_needs_a_loader_and_libc() {
        let found = closure(&std::env::current_exe().unwrap()).unwrap();
        let names = found.keys().filter_map(|path| path.rsplit('/').next()).collect::<Vec<_>>();
        assert!(names.contains(&"libc.so.6") && names.iter().any(|n| n.starts_with("ld-linux")), "{names:?}");
    }

    #[test]
    fn architecture_is_read_from_the_header() {
        let own = std::fs::read(std::env::current_exe().unwrap()).unwrap();
        assert_eq!(machine(&own).unwrap(), crate::architecture());
        let mut other = own[..64].to_vec();
        other[18..20].copy_from_slice(&183_u16.to_le_bytes());
        assert_eq!(machine(&other).unwrap(), "arm64");
        other[18..20].copy_from_slice(&243_u16.to_le_bytes());
        assert!(machine(&other).unwrap_err().to_string().contains("number 243"));
        assert!(machine(b"#!/bin/sh\n").is_err());
    }

    #[test]
    fn invalid_elf_is_rejected_without_reading_out_of_bounds() {
        assert!(dependencies(b"#!/bin/sh\n").is_err());
        let own = std::fs::read(std::env::current_exe().unwrap()).unwrap();
        for end in [6, 40, 64, 200, 700] {
            assert!(dependencies(&own[..end]).is_err(), "{end}");
        }
    }
}
