//! The state of one direction of a connection that migrates from a stream to a dedicated connection. Pure.
//!
//! Invariant: the sender switches from the stream to the dedicated connection once, and ends its data on the stream with a
//! trailer. The receiver reads the stream to its end first. So nothing is lost or duplicated, and no offset is needed. A
//! closed direction stays closed.

/// The path that one direction of a connection uses: the session stream or the dedicated connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum DirectionPath {
    /// The session stream.
    #[default]
    Stream,
    /// The dedicated connection.
    Dedicated,
    /// This direction of the connection is closed.
    Closed,
}

impl DirectionPath {
    /// Switches writes to the confirmed dedicated connection. Returns whether the stream must be ended with the migration
    /// trailer.
    pub(super) fn migrate(&mut self) -> bool {
        let moves = *self == DirectionPath::Stream;
        if moves {
            *self = DirectionPath::Dedicated;
        }
        moves
    }

    /// Handles EOF on the session stream or dedicated connection. `is_continued` is set if the stream ended with the
    /// migration trailer; the direction then continues on the dedicated connection.
    pub(super) fn end(&mut self, is_continued: bool) {
        *self = if *self == DirectionPath::Stream && is_continued {
            DirectionPath::Dedicated
        } else {
            DirectionPath::Closed
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::VecDeque;

    /// In the test model, one item sent on the session stream or the dedicated connection: a byte, or the end of the data.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum ModelFrame {
        Byte(u8),
        End { is_continued: bool },
    }

    /// In the test model, one end of a connection, with the data that it has sent on the session stream and on the dedicated
    /// connection.
    #[derive(Debug, Default)]
    struct ModelEnd {
        write_path: DirectionPath,
        read_path: DirectionPath,
        has_dedicated: bool,
        stream: VecDeque<ModelFrame>,
        dedicated: VecDeque<ModelFrame>,
        sent: Vec<u8>,
        received: Vec<u8>,
    }

    impl ModelEnd {
        fn put(&mut self, piece: ModelFrame) {
            match self.write_path {
                DirectionPath::Stream => self.stream.push_back(piece),
                DirectionPath::Dedicated => self.dedicated.push_back(piece),
                DirectionPath::Closed => unreachable!("nothing is said after the end"),
            }
        }

        fn send(&mut self, byte: u8) {
            if self.write_path != DirectionPath::Closed {
                self.put(ModelFrame::Byte(byte));
                self.sent.push(byte);
            }
        }

        fn end(&mut self) {
            if self.write_path != DirectionPath::Closed {
                self.put(ModelFrame::End { is_continued: false });
                self.write_path.end(false);
            }
        }

        fn get_dedicated(&mut self) {
            self.has_dedicated = true;
            if self.write_path.migrate() {
                self.stream.push_back(ModelFrame::End { is_continued: true });
            }
        }

        fn receive(&mut self, other: &mut ModelEnd) -> bool {
            let piece = match self.read_path {
                DirectionPath::Stream => other.stream.pop_front(),
                DirectionPath::Dedicated if self.has_dedicated => other.dedicated.pop_front(),
                DirectionPath::Dedicated | DirectionPath::Closed => None,
            };
            match piece {
                Some(ModelFrame::Byte(byte)) => self.received.push(byte),
                Some(ModelFrame::End { is_continued }) => self.read_path.end(is_continued),
                None => return false,
            }
            true
        }
    }

    proptest! {
        #[test]
        fn migration_delivers_all_bytes_once_and_in_order(
            steps in proptest::collection::vec((0u8..8, any::<bool>()), 0..200),
        ) {
            let (mut caller, mut called) = (ModelEnd::default(), ModelEnd::default());
            for (number, (step, is_caller)) in steps.into_iter().enumerate() {
                let (one, other) = match is_caller {
                    true => (&mut caller, &mut called),
                    false => (&mut called, &mut caller),
                };
                match step {
                    0 if number % 4 == 0 => one.end(),
                    // The caller switches to the dedicated connection first. The called side can switch only after that.
                    1 if is_caller || other.has_dedicated => one.get_dedicated(),
                    2..=4 => { one.receive(other); }
                    _ => one.send(number as u8),
                }
            }
            if caller.has_dedicated {
                called.get_dedicated();
            }
            caller.end();
            called.end();
            while caller.receive(&mut called) || called.receive(&mut caller) {}
            prop_assert_eq!(&caller.received, &called.sent);
            prop_assert_eq!(&called.received, &caller.sent);
            prop_assert_eq!([caller.read_path, called.read_path, caller.write_path, called.write_path], [DirectionPath::Closed; 4]);
            prop_assert!([&caller, &called].iter().all(|end| end.stream.is_empty() && end.dedicated.is_empty()));
        }
    }
}
