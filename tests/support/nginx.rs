//! A real nginx that terminates TLS in front of a client port, configured as the manual recommends.

use std::net::SocketAddr;
use std::process::Stdio;

use tokio::process::{Child, Command};

use super::tls::{Authority, TlsFiles};
use super::{free_address, is_open};

/// A running nginx, which is killed when this value is dropped.
pub struct Nginx {
    /// The `wss://` URL for clients. The proxy also serves the node under the path `/relay`.
    pub url: String,
    _process: Child,
    _files: TlsFiles,
}

impl Nginx {
    /// Starts nginx in front of `node`, with a certificate that `authority` issues.
    pub async fn start(authority: &Authority, node: SocketAddr) -> Self {
        let files = TlsFiles::with(&authority.certify("127.0.0.1"), &authority.pem());
        let address = free_address();
        let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|of| format!("{of}_temp_path {of};"));
        let folders = folders.concat();
        let config = format!(
            "daemon off; master_process off; pid nginx.pid; error_log error.log; events {{}}
            http {{
                access_log off; {folders}
                server {{
                    listen {address} ssl http2;
                    ssl_protocols TLSv1.2 TLSv1.3; ssl_certificate cert.pem; ssl_certificate_key key.pem;
                    proxy_http_version 1.1;
                    proxy_set_header Upgrade $http_upgrade;
                    proxy_set_header Connection upgrade;
                    proxy_set_header X-Forwarded-For $remote_addr;
                    location / {{ proxy_pass http://{node}; }}
                    location /relay/ {{ proxy_pass http://{node}/; }}
                }}
            }}"
        );
        files.write("nginx.conf", &config);
        let mut command = Command::new("nginx");
        command.args(["-p", &files.path(""), "-c", &files.path("nginx.conf")]);
        let process = command.stdin(Stdio::null()).kill_on_drop(true).spawn().expect("nginx is on PATH");
        is_open(address).await;
        Self { url: format!("wss://{address}"), _process: process, _files: files }
    }
}
