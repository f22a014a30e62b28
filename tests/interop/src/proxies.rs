//! Helpers for running Envoy, nginx and HAProxy with the configurations in `deploy/`, in front of a minimal HTTP
//! backend.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use chancery_client::mtls;
use chancery_client::workload::{X509Svid, watch_x509};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::client::TlsStream;
use types::SpiffeId;

use agent_tests::eventually;

const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: application\r\n\r\n";
const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhello";

/// A proxy process that is stopped on drop. Its log is printed if the test fails.
pub struct Proxy {
    child: Child,
    log: PathBuf,
}

impl Proxy {
    /// Starts the proxy with its output redirected to a log file in `dir`.
    #[must_use]
    pub fn start(command: &mut Command, dir: &Path) -> Self {
        let log = dir.join("proxy.log");
        let output = std::fs::File::create(&log).expect("failed to create log file");
        let stderr = output.try_clone().expect("failed to clone log file handle");
        let child = command.stdin(Stdio::null()).stdout(output).stderr(stderr).spawn().expect("starts");
        Self { child, log }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // SIGTERM also stops the proxy's workers, which SIGKILL would leave running.
        let _result = kill_process(Pid::from_child(&self.child), Signal::TERM);
        self.child.wait().ok();
        if std::thread::panicking() {
            eprintln!("{}", std::fs::read_to_string(&self.log).unwrap_or_default());
        }
    }
}

/// Returns a port that no other test gets. The proxies cannot bind port 0, because they do not report their port.
#[must_use]
pub fn free_port() -> u16 {
    launcher::free_port().expect("a port should be free")
}

/// Starts a backend that responds to every request with "hello", and returns its port.
pub async fn start_backend() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let port = listener.local_addr().expect("bound").port();
    tokio::spawn(async move {
        while let Ok((mut connection, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut request = Vec::new();
                let mut chunk = [0; 4_096];
                while let Ok(bytes @ 1..) = connection.read(&mut chunk).await {
                    request.extend_from_slice(&chunk[..bytes]);
                    if request.ends_with(b"\r\n\r\n") {
                        request.clear();
                        connection.write_all(RESPONSE).await.ok();
                    }
                }
            });
        }
    });
    port
}

/// Copies a file from `deploy/` to `dir` with the given text replacements, and returns the path of the copy.
pub fn render_config(name: &str, dir: &Path, replacements: &[(&str, &str)]) -> PathBuf {
    let mut text = std::fs::read_to_string(crate::workspace_root().join("deploy").join(name))
        .expect("file should exist in deploy/");
    for (old, new) in replacements {
        assert!(text.contains(old), "`{old}` not found in {name}");
        text = text.replace(old, new);
    }
    let path = dir.join(Path::new(name).file_name().expect("path should have a file name"));
    std::fs::write(&path, text).expect("writes");
    path
}

/// Waits until the agent provides an SVID for `id`, and returns it.
pub async fn svid(socket: &Path, id: &SpiffeId) -> X509Svid {
    eventually("an SVID", || async {
        let state = watch_x509(socket).await.ok()?.next().await.ok()??;
        state.into_iter().find(|svid| svid.spiffe_id == id.to_string())
    })
    .await
}

/// A mutual TLS connection to a proxy on which a request has succeeded.
pub struct Connection(TlsStream<TcpStream>);

impl Connection {
    /// Connects with `svid`, requires the server to be `peer`, and sends one request. Returns `None` if either side
    /// rejects the connection.
    pub async fn open(svid: &X509Svid, peer: &SpiffeId, port: u16) -> Option<Self> {
        let tcp = TcpStream::connect(("127.0.0.1", port)).await.ok()?;
        let mut connection = Self(mtls::connect(svid, peer, tcp).await.ok()?.stream);
        connection.request_succeeds().await.then_some(connection)
    }

    /// Sends a request and returns whether it succeeded.
    pub async fn request_succeeds(&mut self) -> bool {
        request_succeeds(&mut self.0).await
    }

    /// Returns the proxy's certificate as DER.
    #[must_use]
    pub fn certificate(&self) -> Vec<u8> {
        self.0.get_ref().1.peer_certificates().expect("proxy should present a certificate")[0].to_vec()
    }
}

/// Sends a request on `stream` and returns whether the backend's response arrived.
pub async fn request_succeeds(stream: &mut (impl AsyncReadExt + AsyncWriteExt + Unpin)) -> bool {
    if stream.write_all(REQUEST).await.is_err() {
        return false;
    }
    let mut response = Vec::new();
    let mut chunk = [0; 4_096];
    while !response.ends_with(b"hello") {
        match stream.read(&mut chunk).await {
            Ok(bytes @ 1..) => response.extend_from_slice(&chunk[..bytes]),
            _ => return false,
        }
    }
    response.starts_with(b"HTTP/1.1 200")
}
