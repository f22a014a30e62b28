//! Divides the limit on open files between storage and the node's listeners.

use config::ConnectionSettings;
use daemon::ConnectionLimiter;

use crate::limits::{
    CONNECTION_IDLE_TIMEOUT, CONNECTIONS_MAX, CONNECTIONS_PER_ADDRESS_MAX, HTTP_IDLE_TIMEOUT, LOCAL_CONNECTIONS_MAX,
    NODE_RESERVED_FILES_MIN, PEER_CONNECTIONS_MAX,
};

/// The connection limiters of the node's listeners. The peer port has a fixed cap, which `raft` applies.
#[derive(Debug)]
pub struct Limiters {
    /// For the API port.
    pub api: ConnectionLimiter,
    /// For the web port and the plain HTTP port for CRLs.
    pub web: ConnectionLimiter,
    /// For the health port.
    pub health: ConnectionLimiter,
    /// For the admin socket.
    pub admin: ConnectionLimiter,
}

impl Limiters {
    /// Creates the limiters for a process that may open `open_files` files, and logs their caps.
    ///
    /// # Errors
    /// Returns a message if `settings` asks for more connections than `open_files` allows.
    pub fn new(open_files: usize, settings: ConnectionSettings) -> Result<Self, String> {
        let [api, web, health, admin] = capacities(open_files, settings.max.unwrap_or(CONNECTIONS_MAX));
        if let Some(max) = settings.max.filter(|max| *max > api) {
            return Err(format!(
                "`connections.max` is {max}, but the limit of {open_files} open files allows only {api}: lower the \
                 setting, or raise RLIMIT_NOFILE (`LimitNOFILE=` in systemd, `ulimit -n`)"
            ));
        }
        let per_address = settings.per_address.unwrap_or(CONNECTIONS_PER_ADDRESS_MAX);
        let peer = PEER_CONNECTIONS_MAX;
        tracing::info!(open_files, api, web, health, admin, peer, per_address, "connection limits");
        let grpc = CONNECTION_IDLE_TIMEOUT.to_std();
        let http = HTTP_IDLE_TIMEOUT.to_std();
        let limiter = |name, capacity, idle| ConnectionLimiter::new(name, capacity, CONNECTIONS_PER_ADDRESS_MAX, idle);
        Ok(Self {
            api: ConnectionLimiter::new("api listener", api, per_address, grpc),
            web: limiter("web listener", web, http),
            health: limiter("health listener", health, http),
            admin: limiter("admin socket", admin, grpc),
        })
    }
}

/// Returns the connection caps of the API, web, health and admin listeners.
fn capacities(open_files: usize, api_max: usize) -> [usize; 4] {
    let reserved = NODE_RESERVED_FILES_MIN.max(open_files / 8);
    let available = open_files.saturating_sub(reserved + PEER_CONNECTIONS_MAX);
    let web = CONNECTIONS_MAX.min(available / 8);
    let local = LOCAL_CONNECTIONS_MAX.min(available / 16);
    [api_max.min(available - web - 2 * local), web, local, local]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::NODE_OPEN_FILES_MIN;

    #[test]
    fn connections_never_use_reserved_file_descriptors() {
        for open_files in [NODE_OPEN_FILES_MIN, 1_024, 4_096, 16_384, 1 << 20, usize::MAX] {
            let capacities = capacities(open_files, CONNECTIONS_MAX);
            assert!(capacities.iter().all(|capacity| *capacity >= 8), "{capacities:?}");
            assert!(capacities.iter().sum::<usize>() + PEER_CONNECTIONS_MAX + NODE_RESERVED_FILES_MIN <= open_files);
        }
        assert_eq!(capacities(1_024, CONNECTIONS_MAX), [480, 80, 40, 40]);
        assert_eq!(capacities(16_384, CONNECTIONS_MAX)[0], CONNECTIONS_MAX);
    }

    #[test]
    fn configured_cap_must_fit_in_the_open_files() {
        assert_eq!(capacities(60_000, 40_000)[0], 40_000);
        let settings = ConnectionSettings { max: Some(40_000), per_address: None };
        assert!(Limiters::new(60_000, settings).is_ok());
        let error = Limiters::new(16_384, settings).expect_err("too few open files");
        assert!(error.contains("`connections.max` is 40000") && error.contains("RLIMIT_NOFILE"), "{error}");
    }
}
