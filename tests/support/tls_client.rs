//! Clients of the TLS port.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::task::AbortOnDropHandle;

use super::in_time;

/// Trusts one authority, and asks for one name.
#[derive(Clone)]
pub struct TlsClient {
    config: ClientConfig,
    name: ServerName<'static>,
    is_slow: bool,
}

/// A plain port whose connections lead to a TLS port, so that every client of the tests can speak TLS.
pub struct Tunnel {
    /// Address of the plain port.
    pub address: SocketAddr,
    _task: AbortOnDropHandle<()>,
}

impl TlsClient {
    /// `authority` is a certificate in PEM, or several.
    pub fn new(authority: &str, name: &str) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(authority.as_bytes()).map(Result::unwrap));
        let mut config = trusting(roots);
        // Each handshake shows the certificate that the server has then.
        config.resumption = rustls::client::Resumption::disabled();
        Self { config, name: name.to_owned().try_into().unwrap(), is_slow: false }
    }

    /// Names these protocols in ALPN.
    pub fn naming(mut self, protocols: &[&str]) -> Self {
        self.config.alpn_protocols = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
        self
    }

    /// Takes a few small packets at a time, so that the socket of a server with much to send is always full.
    pub fn slow(self) -> Self {
        Self { is_slow: true, ..self }
    }

    /// Connects, and shakes hands.
    pub async fn connect(&self, address: SocketAddr) -> io::Result<TlsStream<TcpStream>> {
        let socket = TcpSocket::new_v4()?;
        if self.is_slow {
            socket.set_recv_buffer_size(8192)?;
            SockRef::from(&socket).set_tcp_mss(1000)?;
        }
        socket.set_nodelay(true)?;
        self.shake_hands(socket.connect(address).await?).await
    }

    /// Shakes hands on an open connection.
    pub async fn shake_hands(&self, tcp: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        in_time("a handshake", TlsConnector::from(Arc::new(self.config.clone())).connect(self.name.clone(), tcp)).await
    }

    /// The certificate that a port presents, if this client accepts it.
    pub async fn certificate(&self, address: SocketAddr) -> Option<CertificateDer<'static>> {
        Some(self.connect(address).await.ok()?.get_ref().1.peer_certificates()?[0].clone())
    }

    /// The whole response to a request on a new connection.
    pub async fn get(&self, address: SocketAddr, path: &str) -> io::Result<String> {
        let mut stream = self.connect(address).await?;
        stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").as_bytes()).await?;
        let mut response = String::new();
        in_time("a response", stream.read_to_string(&mut response)).await?;
        Ok(response)
    }

    /// Opens a tunnel to `target`.
    pub async fn tunnel(&self, target: SocketAddr) -> Tunnel {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let client = self.clone();
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((mut plain, _)) = listener.accept().await {
                let client = client.clone();
                connections.spawn(async move {
                    plain.set_nodelay(true)?;
                    copy_bidirectional(&mut plain, &mut client.connect(target).await?).await
                });
            }
        });
        Tunnel { address, _task: AbortOnDropHandle::new(task) }
    }
}

/// The settings of a client without a certificate of its own.
pub fn trusting(roots: RootCertStore) -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
    builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots).with_no_client_auth()
}
