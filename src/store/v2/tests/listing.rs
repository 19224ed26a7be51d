//! Directories that are read in steps.

use super::{Feed, set};
use crate::v2::{EventNode, V2Listing, V2Path};

/// The API refuses a listing by this estimate of its memory.
#[test]
fn the_memory_of_a_listing_includes_its_nodes_and_their_json() {
    let mut feed = Feed::new();
    for name in 0..3 {
        feed.apply(set(&format!("/dir/{name}"), &"v".repeat(1000))).expect("the request is valid");
    }
    let listing = V2Listing::new(feed.view(), &V2Path::new("/dir"), false, feed.now);
    let mut listing = listing.unwrap().expect("it exists");
    assert_eq!(listing.step(2).unwrap(), None);
    assert!(listing.bytes() > 2000);
    assert!(listing.held_bytes() >= 2 * (listing.bytes() + size_of::<EventNode>()));
}
