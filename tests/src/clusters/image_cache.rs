//! Packs the image of a program once, and keeps it in the tools' cache for all test processes.

use crate::{binary, oci, tools};
use anyhow::{Context, Result};
use sealane_trust::{sha256, sha256_parts};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// One whole test run uses four archives. The least recently used ones are evicted.
const MAX_ARCHIVES: usize = 6;

/// The archive of an image that has only this program.
///
/// # Errors
/// Fails if the program cannot be packed.
pub fn program_image(program: &Path, image_name: &str) -> Result<PathBuf> {
    let name = program.file_name().context("the program has no name")?.to_string_lossy();
    packed(&[program.to_owned()], image_name, |programs, archive| {
        oci::product::program(&name, &programs[0], vec![image_name.to_owned()])?.write(archive).map(drop)
    })
}

/// The archive of Sealane's image. For the programs of a release, it is the image that `./release` writes.
pub(super) fn product_image(binary: PathBuf, proxy: Option<PathBuf>, image_name: &str) -> Result<PathBuf> {
    let programs: Vec<PathBuf> = std::iter::once(binary).chain(proxy).collect();
    packed(&programs, image_name, |programs, archive| {
        oci::product::write(&programs[..1], &programs[1..], &[image_name.to_owned()], archive).map(drop)
    })
}

fn packed(
    programs: &[PathBuf],
    image_name: &str,
    pack: impl FnOnce(&[PathBuf], &Path) -> Result<()>,
) -> Result<PathBuf> {
    // The image's other files are compiled into this program, so another build of it packs again.
    let packer = fs::metadata("/proc/self/exe")?.modified()?;
    let mut hashes = vec![sha256(format!("{image_name} {packer:?}").as_bytes())];
    for program in programs {
        hashes
            .push(sha256(&fs::read(program).with_context(|| format!("cannot read {}", program.display()))?));
    }
    let key = tools::short_hash(&sha256_parts(hashes.iter()));
    get_or_write(&tools::cache()?.join("program-images"), &key, |archive| {
        let folders = programs.iter().map(|_| tempfile::tempdir()).collect::<Result<Vec<_>, _>>()?;
        let copies =
            programs.iter().zip(&folders).map(|(program, folder)| without_symbols(program, folder.path()));
        pack(&copies.collect::<Result<Vec<_>>>()?, archive)
    })
}

/// A stripped copy, or the program itself if that saves less than 1 %. `strip` would change a release's bytes, although it has no symbols.
fn without_symbols(program: &Path, folder: &Path) -> Result<PathBuf> {
    let copy = binary::stripped(program, folder);
    let is_smaller = fs::metadata(&copy)?.len() * 100 < fs::metadata(program)?.len() * 99;
    Ok(if is_smaller { copy } else { program.to_owned() })
}

fn get_or_write(folder: &Path, key: &str, write: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let lock = File::open(folder)?;
    rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive)?;
    let archive = folder.join(format!("{key}.tar"));
    if !archive.exists() {
        let unfinished = folder.join("unfinished");
        write(&unfinished)?;
        fs::rename(&unfinished, &archive)?;
    }
    File::open(&archive)?.set_modified(SystemTime::now())?;
    let mut archives = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        archives.push((entry.metadata()?.modified()?, entry.path()));
    }
    archives.sort();
    archives.iter().rev().skip(MAX_ARCHIVES).try_for_each(|(_, path)| fs::remove_file(path))?;
    Ok(archive)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_is_written_once_until_it_is_the_least_recently_used() {
        let folder = tempfile::tempdir().unwrap();
        let get = |key: usize, content: &str| {
            let archive = get_or_write(folder.path(), &key.to_string(), |path| Ok(fs::write(path, content)?));
            fs::read_to_string(archive.unwrap()).unwrap()
        };
        for key in (0..MAX_ARCHIVES).chain([0, MAX_ARCHIVES]) {
            get(key, "first");
        }
        assert_eq!([get(0, "second"), get(1, "second")], ["first", "second"]);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), MAX_ARCHIVES);
    }
}
