//! Orders the runs that a merge or a cursor reads together, by their next keys.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Ascending,
    Descending,
}

/// A priority queue with `(next key, number)` of each run that is not at its end. The last element is read next: it has the
/// first key in the direction of reading, and among equal keys the newest run, which has the highest number.
pub(crate) type RunQueue<'a> = Vec<(&'a [u8], usize)>;

/// Puts run `number` into `queue`, by its next `key`. Insertion sort is fast here: a large run often supplies the next key many
/// times in a row, and then each insertion takes one comparison.
#[inline(always)]
pub(crate) fn enqueue<'a>(
    queue: &mut RunQueue<'a>,
    key: &'a [u8],
    number: usize,
    direction: Direction,
) {
    let mut position = queue.len();
    queue.push((key, number));
    while position > 0 {
        let (other_key, other) = queue[position - 1];
        let order = match direction {
            Direction::Ascending => key.cmp(other_key),
            Direction::Descending => other_key.cmp(key),
        };
        if order.then(other.cmp(&number)).is_lt() {
            break;
        }
        queue.swap(position - 1, position);
        position -= 1;
    }
}
