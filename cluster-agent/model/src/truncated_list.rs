//! Formats a list as its first names and a count of the rest.

use std::fmt::{self, Display, Formatter};

const MAX_LISTED_NAMES: usize = 5;

/// The first names of a list of any length. It stores only the names it prints.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TruncatedList {
    named: Vec<String>,
    more: usize,
}

impl TruncatedList {
    /// Adds a name to the list. Beyond the limit, it is only counted.
    pub fn add(&mut self, name: impl Display) {
        if self.named.len() < MAX_LISTED_NAMES {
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

impl<T: Display> FromIterator<T> for TruncatedList {
    fn from_iter<I: IntoIterator<Item = T>>(names: I) -> Self {
        let mut list = TruncatedList::default();
        names.into_iter().for_each(|name| list.add(name));
        list
    }
}

impl Display for TruncatedList {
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
    fn long_list_shows_first_names_and_count() {
        let format = |count: u8| (1..=count).collect::<TruncatedList>().to_string();
        assert_eq!(
            [format(0), format(2), format(5), format(7)],
            ["", "1, 2", "1, 2, 3, 4, 5", "1, 2, 3, 4, 5 and 2 more"]
        );
    }
}
