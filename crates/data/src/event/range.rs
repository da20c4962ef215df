//! Ranges of groups.

use std::ops::{Bound, RangeInclusive};

use vipd_formats::types::GroupId;

/// The smallest range with all these groups.
pub fn range_of<'a>(ids: impl Iterator<Item = &'a GroupId>) -> GroupRange {
    let empty = NO_GROUP.into_inner();
    let (first, last) = ids.fold(empty, |(first, last), id| (first.min(*id), last.max(*id)));
    first..=last
}

/// The groups that an event may have changed. A step visits no others, so that it stays short with
/// hundreds of groups.
pub type GroupRange = RangeInclusive<GroupId>;

pub const EVERY_GROUP: GroupRange = GroupId::FIRST..=GroupId::NONE;
pub const NO_GROUP: GroupRange = GroupId::NONE..=GroupId::FIRST;

/// The bounds for a map of groups; the range may be empty.
pub fn within(range: &GroupRange) -> (Bound<GroupId>, Bound<GroupId>) {
    let end = if range.is_empty() { Bound::Excluded } else { Bound::Included };
    (Bound::Included(*range.start()), end(*range.start().max(range.end())))
}
