//! By which way each direction of a connection goes on that began as a stream and moves to a connection of its own. Pure.
//!
//! Law: who speaks leaves the stream once, behind all that it said there, and says so. Who hears reads the stream to its end first.
//! So nothing is lost, nothing comes twice, and no offset is needed. A direction that had ended stays ended.

/// Where a direction goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Way {
    /// By the stream.
    #[default]
    Stream,
    /// By the connection of its own.
    Own,
    /// Nowhere: it has ended.
    Over,
}

impl Way {
    /// The other end knows the connection of its own: what is said from now on goes there. Says whether the stream has to end with
    /// the word for it.
    pub(super) fn moves(&mut self) -> bool {
        let moves = *self == Way::Stream;
        if moves {
            *self = Way::Own;
        }
        moves
    }

    /// All was said or heard that goes by this way, with or without the word that it goes on.
    pub(super) fn ends(&mut self, is_continued: bool) {
        *self = if *self == Way::Stream && is_continued { Way::Own } else { Way::Over };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::VecDeque;

    /// What one end puts on a way.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Piece {
        Byte(u8),
        End { is_continued: bool },
    }

    /// One end of a connection, with what it has put on its two ways.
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
                    // The caller says the word, and the called side hears it some time later.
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
