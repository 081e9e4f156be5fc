//! Formats a list as its first names and a count of the rest.

use std::fmt::{self, Display, Formatter};

const NAMED: usize = 5;

/// The first names of a list of any length. It stores only the names it prints.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Few {
    named: Vec<String>,
    more: usize,
}

impl Few {
    /// Adds a name.
    pub fn add(&mut self, name: impl Display) {
        if self.named.len() < NAMED {
            self.named.push(name.to_string());
        } else {
            self.more += 1;
        }
    }

    /// Whether the list is empty.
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
