//! What a forward proxy answers when it is asked for a tunnel.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_runtime::fuzz::proxy_answer(bytes));
