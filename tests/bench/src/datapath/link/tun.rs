//! Creates a TUN device with the `TUNSETIFF` ioctl, which none of our dependencies wraps.
#![allow(unsafe_code)]

use anyhow::{Context, Result};
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};
use std::ffi::c_int;
use std::fs::File;

const TUNSETIFF: Opcode = opcode::write::<c_int>(b'T', 202);
/// `IFF_TUN | IFF_NO_PI`: raw IP packets without a packet information header.
const TUN_FLAGS: u16 = 0x0001 | 0x1000;
/// The size of `struct ifreq`, and the offset of its flags. The interface name precedes the flags.
const IFREQ_SIZE: usize = 40;
const FLAGS_AT: usize = 16;

/// Creates the TUN device, which exists until the file is closed.
///
/// # Errors
/// Fails if the kernel refuses.
pub(super) fn create(name: &str) -> Result<File> {
    let file = File::options().read(true).write(true).open("/dev/net/tun");
    let file = file.context("can not open /dev/net/tun, which the link is made of")?;
    let mut request = [0u8; IFREQ_SIZE];
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[FLAGS_AT..FLAGS_AT + 2].copy_from_slice(&TUN_FLAGS.to_ne_bytes());
    // SAFETY: TUNSETIFF reads and writes a `struct ifreq`, which has the size and the layout of `request`, and keeps no
    // pointer to it.
    let made = unsafe { ioctl(&file, Updater::<{ TUNSETIFF }, _>::new(&mut request)) };
    made.context("can not make a network device")?;
    Ok(file)
}
