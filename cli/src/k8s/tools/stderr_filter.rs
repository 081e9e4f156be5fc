//! Filters kubectl's standard error while a command runs in a pod. Everything is forwarded at once, except kubectl's own
//! lines.

use std::io::{ErrorKind, Read, Write};

/// The prefixes of the standard error lines that come from kubectl itself, not from the command in the pod.
const KUBECTL_LINE_PREFIXES: [&[u8]; 3] =
    [b"command terminated with exit code", b"Error from server (NotFound)", b"error: context "];
/// The maximum number of bytes buffered for a standard error line that may come from kubectl itself, not from the command in
/// the pod.
const MAX_LINE_LEN: usize = 4096;

/// Forwards text until EOF. Each of kubectl's own lines is replaced by the result of `rewrite`, or dropped for `None`.
pub(super) fn filter_stderr(
    mut stderr: impl Read,
    mut to: impl Write,
    rewrite: impl Fn(&str) -> Option<String>,
) {
    let (mut line, mut is_begun, mut bytes) = (Vec::new(), false, [0; MAX_LINE_LEN]);
    loop {
        let read = match stderr.read(&mut bytes) {
            Ok(0) => break,
            Ok(read) => read,
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(_) => break,
        };
        for piece in bytes[..read].split_inclusive(|byte| *byte == b'\n') {
            line.extend_from_slice(piece);
            let is_whole = piece.ends_with(b"\n");
            let may_be_own = !is_begun && line.len() < MAX_LINE_LEN && may_be_kubectl_line(&line);
            if may_be_own && !is_whole {
                continue;
            }
            let text = if may_be_own {
                let rewrite = rewrite(String::from_utf8_lossy(&line).trim_end());
                rewrite.map(|text| text + "\n").unwrap_or_default().into_bytes()
            } else {
                std::mem::take(&mut line)
            };
            // Ignore a closed standard error.
            let _ = to.write_all(&text);
            line.clear();
            is_begun = !is_whole;
        }
    }
    let _ = to.write_all(&line);
}

fn may_be_kubectl_line(line: &[u8]) -> bool {
    KUBECTL_LINE_PREFIXES.iter().any(|own| own.starts_with(line) || line.starts_with(own))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reader that returns these chunks.
    struct ChunkedReader(Vec<&'static str>);

    impl Read for ChunkedReader {
        fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
            if self.0.is_empty() {
                return Ok(0);
            }
            self.0.remove(0).as_bytes().read(into)
        }
    }

    #[test]
    fn only_kubectl_lines_are_rewritten() {
        let told = |pieces: &[&'static str]| {
            let mut told = Vec::new();
            let rewrite = |line: &str| {
                let told = line.strip_prefix("Error from server ").or_else(|| line.strip_prefix("error: "));
                told.map(str::to_owned)
            };
            filter_stderr(ChunkedReader(pieces.to_vec()), &mut told, rewrite);
            String::from_utf8(told).unwrap()
        };
        assert_eq!(
            told(&["sealane: no such service\ncomm", "and terminated with exit code 3\n"]),
            "sealane: no such service\n"
        );
        assert_eq!(told(&["Error from server (NotFound): a\n", "Sign in: "]), "(NotFound): a\nSign in: ");
        assert_eq!(told(&["error: con", "text \"a\"\nerror: b\n"]), "context \"a\"\nerror: b\n");
        assert_eq!(
            told(&["come", " in\nit said: ", "command terminated with exit code 3\n"]),
            "come in\nit said: command terminated with exit code 3\n"
        );
        assert_eq!(told(&["comm"]), "comm");
    }
}
