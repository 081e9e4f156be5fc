//! Lets programs that use rustix run under valgrind.
//!
//! Valgrind unmaps the vDSO, and removes it from `/proc/self/auxv`, but not from the result of `prctl(PR_GET_AUXV)`. rustix prefers
//! that call, and then crashes: <https://github.com/bytecodealliance/rustix/issues/1559>. Without the call, it reads the file.
#![allow(unsafe_code)]

use anyhow::{Result, ensure};
use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W, seccomp_data, sock_filter, sock_fprog};
use std::mem::offset_of;

const PR_GET_AUXV: u32 = u32::from_be_bytes(*b"AUXV");

/// Makes `PR_GET_AUXV` fail in this process and its future children, as in a kernel that lacks it. Needs root in the user namespace.
pub(super) fn disable_prctl() -> Result<()> {
    let statement = |code: u32, k: u32| sock_filter { code: code as u16, jt: 0, jf: 0, k };
    let load = |offset: usize| statement(BPF_LD | BPF_W | BPF_ABS, offset as u32);
    let skip_unless = |value: u32, jf: u8| sock_filter { jf, ..statement(BPF_JMP | BPF_JEQ, value) };
    let mut filter = [
        load(offset_of!(seccomp_data, nr)),
        skip_unless(libc::SYS_prctl as u32, 3),
        load(offset_of!(seccomp_data, args)),
        skip_unless(PR_GET_AUXV, 1),
        statement(BPF_RET, libc::SECCOMP_RET_ERRNO | libc::EINVAL as u32),
        statement(BPF_RET, libc::SECCOMP_RET_ALLOW),
    ];
    let program = sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // SAFETY: `program` and `filter` outlive the call, which only reads them.
    let result = unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            libc::SECCOMP_FILTER_FLAG_TSYNC,
            &raw const program,
        )
    };
    ensure!(result == 0, "cannot install a seccomp filter: {}", std::io::Error::last_os_error());
    Ok(())
}
