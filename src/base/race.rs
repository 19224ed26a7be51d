//! Lets futures with different outputs race with each other.

/// Waits for `event`, and returns `value`. With it, a timeout or a stop has the same output type as
/// the work that it races with.
pub async fn after<T>(event: impl Future<Output = ()>, value: T) -> T {
    event.await;
    value
}
