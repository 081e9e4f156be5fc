//! Names in a sentence for people: some of them, and how many more there are.

use std::fmt::{self, Display, Formatter};

/// How many are named.
const NAMED: usize = 5;

/// The first of any number of names. It holds no more than it says.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Few {
    named: Vec<String>,
    more: usize,
}

impl Few {
    /// Takes in one more.
    pub fn add(&mut self, name: impl Display) {
        if self.named.len() < NAMED {
            self.named.push(name.to_string());
        } else {
            self.more += 1;
        }
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.named.is_empty()
    }
}

impl<T: Display> FromIterator<T> for Few {
    fn from_iter<I: IntoIterator<Item = T>>(names: I) -> Self {
        let mut few = Few::default();
        names.into_iter().for_each(|name| few.add(name));
        few
    }
}

impl Display for Few {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&self.named.join(", "))?;
        match self.more {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_many_names_the_first_are_said_and_how_many_more_there_are() {
        let said = |count: u8| (1..=count).collect::<Few>().to_string();
        assert_eq!(
            [said(0), said(2), said(5), said(7)],
            ["", "1, 2", "1, 2, 3, 4, 5", "1, 2, 3, 4, 5 and 2 more"]
        );
    }
}
