//! Limits the open connections of each client, so that one client cannot lock the others out. The gateway and the
//! listeners of the API use it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// A connection is counted until this is dropped.
pub type CountedConnection = Arc<()>;

/// The connections of each client. `K` identifies a client.
#[derive(smart_default::SmartDefault)]
pub struct ConnectionCounts<K>(Mutex<BTreeMap<K, CountedConnection>>);

impl<K: Ord> ConnectionCounts<K> {
    /// Counts a new connection. `None` if this client has `each_max` already, or all clients together `all_max`.
    pub fn take(&self, client: K, each_max: usize, all_max: usize) -> Option<CountedConnection> {
        let count = |connections: &CountedConnection| Arc::strong_count(connections) - 1;
        let mut clients = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        clients.retain(|_, connections| count(connections) > 0);
        let all: usize = clients.values().map(count).sum();
        let own = clients.entry(client).or_default();
        (all < all_max && count(own) < each_max).then(|| own.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strangers_cannot_take_all_connections() {
        let counts = ConnectionCounts::default();
        let take = |host: u8| counts.take(host, 2, 6);
        let mut places: Vec<_> = [1, 1, 1, 2, 2, 3, 3, 4].into_iter().filter_map(take).collect();
        assert_eq!(places.len(), 6);
        places.pop();
        assert!(take(1).is_none() && take(4).is_some());
        places.clear();
        assert!(take(5).is_some());
        assert_eq!(Vec::from_iter(counts.0.into_inner().unwrap().into_keys()), [5]);
    }
}
