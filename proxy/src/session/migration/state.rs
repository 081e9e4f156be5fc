//! The state of one direction of a connection that migrates from a stream to a dedicated connection. Pure.
//!
//! Invariant: the sender leaves the stream once, after all its data there, and marks that with a trailer. The receiver reads
//! the stream to its end first. So nothing is lost or duplicated, and no offset is needed. A closed direction stays closed.

/// The path that one direction uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Way {
    /// The session stream.
    #[default]
    Stream,
    /// The dedicated connection.
    Own,
    /// The direction has ended.
    Over,
}

impl Way {
    /// Switches writes to the confirmed dedicated connection. Returns whether the stream must be ended with the migration
    /// trailer.
    pub(super) fn moves(&mut self) -> bool {
        let moves = *self == Way::Stream;
        if moves {
            *self = Way::Own;
        }
        moves
    }

    /// Handles EOF on the current path. `is_continued` is set if the migration trailer came with it.
    pub(super) fn ends(&mut self, is_continued: bool) {
        *self = if *self == Way::Stream && is_continued { Way::Own } else { Way::Over };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::VecDeque;

    /// A unit of data on a path.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Piece {
        Byte(u8),
        End { is_continued: bool },
    }

    /// One end of a connection, with the data that it has sent on its two paths.
    #[derive(Debug, Default)]
    struct End {
        says: Way,
        hears: Way,
        has_own: bool,
        stream: VecDeque<Piece>,
        own: VecDeque<Piece>,
        said: Vec<u8>,
        heard: Vec<u8>,
    }

    impl End {
        fn put(&mut self, piece: Piece) {
            match self.says {
                Way::Stream => self.stream.push_back(piece),
                Way::Own => self.own.push_back(piece),
                Way::Over => unreachable!("nothing is said after the end"),
            }
        }

        fn say(&mut self, byte: u8) {
            if self.says != Way::Over {
                self.put(Piece::Byte(byte));
                self.said.push(byte);
            }
        }

        fn end(&mut self) {
            if self.says != Way::Over {
                self.put(Piece::End { is_continued: false });
                self.says.ends(false);
            }
        }

        fn get_own(&mut self) {
            self.has_own = true;
            if self.says.moves() {
                self.stream.push_back(Piece::End { is_continued: true });
            }
        }

        fn hear(&mut self, other: &mut End) -> bool {
            let piece = match self.hears {
                Way::Stream => other.stream.pop_front(),
                Way::Own if self.has_own => other.own.pop_front(),
                Way::Own | Way::Over => None,
            };
            match piece {
                Some(Piece::Byte(byte)) => self.heard.push(byte),
                Some(Piece::End { is_continued }) => self.hears.ends(is_continued),
                None => return false,
            }
            true
        }
    }

    proptest! {
        #[test]
        fn all_that_is_said_is_heard_once_and_in_order_whenever_the_ends_move(
            steps in proptest::collection::vec((0u8..8, any::<bool>()), 0..200),
        ) {
            let (mut caller, mut called) = (End::default(), End::default());
            for (number, (step, is_caller)) in steps.into_iter().enumerate() {
                let (one, other) = match is_caller {
                    true => (&mut caller, &mut called),
                    false => (&mut called, &mut caller),
                };
                match step {
                    0 if number % 4 == 0 => one.end(),
                    // The caller confirms, and the called side receives that later.
                    1 if is_caller || other.has_own => one.get_own(),
                    2..=4 => { one.hear(other); }
                    _ => one.say(number as u8),
                }
            }
            if caller.has_own {
                called.get_own();
            }
            caller.end();
            called.end();
            while caller.hear(&mut called) || called.hear(&mut caller) {}
            prop_assert_eq!(&caller.heard, &called.said);
            prop_assert_eq!(&called.heard, &caller.said);
            prop_assert_eq!([caller.hears, called.hears, caller.says, called.says], [Way::Over; 4]);
            prop_assert!([&caller, &called].iter().all(|end| end.stream.is_empty() && end.own.is_empty()));
        }
    }
}
