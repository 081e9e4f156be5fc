//! Lets equal values share one allocation. Zones, port names and namespaces repeat in millions of endpoints.
//!
//! The cache decides only where a name is stored, never its value.

use std::cell::RefCell;

/// A shared string. Its pointer takes 8 bytes, half as many as `Arc<str>`.
pub use arcstr::ArcStr;

const CACHE_SLOTS: usize = 256;

thread_local! {
    /// The last name with each hash.
    static RECENT: RefCell<[Option<ArcStr>; CACHE_SLOTS]> = const { RefCell::new([const { None }; CACHE_SLOTS]) };
}

/// The text as a shared string. It is usually the same allocation as in this thread's last call with this text.
#[must_use]
pub fn intern(text: &str) -> ArcStr {
    let hash = text.bytes().fold(0_usize, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
    RECENT.with_borrow_mut(|recent| match &mut recent[hash % CACHE_SLOTS] {
        Some(name) if **name == *text => name.clone(),
        slot => slot.insert(text.into()).clone(),
    })
}

/// Replaces a reference-counted value with an equal one, which frees the former.
pub fn share_if_equal<T: PartialEq + Clone>(value: &mut T, other: &T) {
    if value == other {
        value.clone_from(other);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_name_is_shared_and_colliding_names_keep_their_text() {
        assert!(ArcStr::ptr_eq(&intern("eu-central-1a"), &intern("eu-central-1a")));
        for name in (0..4 * CACHE_SLOTS).map(|number| number.to_string()) {
            assert_eq!(intern(&name), name);
        }
    }
}
